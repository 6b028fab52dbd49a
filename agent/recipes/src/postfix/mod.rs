//! Postfix. A reload lets open sessions go on, so it is restarted only where a reload cannot work.

mod config;
mod listeners;
mod spool;
mod tables;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use agent_core::RecipeProperties;
use agent_machine::error::{Error, Result, fail, fail_on};
use agent_machine::program::{print, run, run_on_terminal};
use agent_machine::{files, processes};

use crate::recipe::Recipe;
use crate::shared::probe::{DIALOGUE, Daemon};
use crate::shared::smtp;
use crate::step::{Kind, Step};
use config::Config;

const CONFIG_FILES: [&str; 2] = ["main.cf", "master.cf"];
/// A note that the last `verify` got no answer. After one of its daemons has died at its start, Postfix does not start
/// that one again for a minute, not even after a reload.
const THROTTLED: &str = "throttled";
/// On Debian, it fills the chroot. The unit runs it only at the start.
const CHROOT_SCRIPT: &str = "/usr/lib/postfix/configure-instance.sh";

pub(crate) struct Postfix;

impl Recipe for Postfix {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties { has_spool: true, ..RecipeProperties::default() }
    }

    fn check(&self, step: &Step) -> Result {
        let config = Config::read()?;
        let warnings = run_on_terminal(&["postfix", "check"])?;
        let is_reconfigured = step.listed().any(|file| CONFIG_FILES.contains(&files::name(file)));
        if is_reconfigured {
            check_readable(&Path::new(config.get("config_directory")).join("main.cf"))?;
            check_restrictions(&config)?;
        }
        tables::named_in(&config)
            .iter()
            .filter(|table| is_reconfigured || table.is_changed(step))
            .try_for_each(|table| table.check(step))?;
        // Each of the programs that it calls repeats them.
        warnings.lines().collect::<BTreeSet<&str>>().into_iter().for_each(print);
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        let config = Config::read()?;
        tables::named_in(&config).iter().try_for_each(|table| table.update(step))?;
        if step.kind != Kind::Build {
            let can_reload = master(&config).is_ok_and(|master| listeners::can_reload(&config, master.listeners()));
            if can_reload {
                update_chroot(&config, step)?;
            }
            step.load(!can_reload || step.note(THROTTLED).read::<bool>() == Some(true))?;
            step.note(THROTTLED).remove();
        }
        tables::remove_orphans(step)
    }

    fn restart(&self, step: &Step) -> Result {
        self.reload(step)
    }

    fn build(&self, step: &Step) -> Result {
        self.reload(step)
    }

    fn probe(&self, step: &Step) -> Result {
        let config = Config::read()?;
        notice_edits(&config, step);
        let result = master(&config).and_then(|master| master.when_due(step, || talk(&config, &master, step)));
        step.explained("postfix*", result)
    }

    fn has_proof(&self) -> bool {
        false
    }

    /// `spool` is for a soft check of DuraVIP. It fails while Postfix refuses mail for lack of space.
    fn own_step(&self, step: &Step) -> Result {
        if step.name == "spool" { fail_on(self.spool_shortage()?) } else { Err(Error::Usage) }
    }

    fn spool_shortage(&self) -> Result<Option<String>> {
        spool::spool_shortage()
    }
}

/// Each new daemon of Postfix reads the files, so an edit or a deleted table counts without a reload.
fn notice_edits(config: &Config, step: &Step) {
    let paths = files::entries(config.get("config_directory"));
    let times: Vec<SystemTime> = paths.iter().filter_map(|path| files::modified(path)).collect();
    let (note, state) = (step.note("files"), (times.len(), times.iter().copied().fold(UNIX_EPOCH, Ord::max)));
    if note.read::<(usize, SystemTime)>() != Some(state) {
        note.write(&state);
        step.note(DIALOGUE).remove();
    }
}

fn talk(config: &Config, master: &Daemon, step: &Step) -> Result {
    for service in config.inet_services() {
        let Some(port) = listeners::port_of(service) else { continue };
        master.must_listen_on(port)?;
        let hosts = listeners::hosts_of(config, service);
        let its =
            master.listeners().iter().filter(|one| one.address.port() == port && hosts.contains(&one.address.ip()));
        let address = its.filter(|_| config.greets(service)).find_map(|listener| listener.reachable());
        let Some(address) = address else { continue };
        let result = smtp::talk(address, config.get("myhostname"), step.kind == Kind::Verify);
        if step.kind == Kind::Verify && matches!(result, Err(Error::Silent { .. })) {
            step.note(THROTTLED).write(&true);
        }
        result?;
    }
    step.note(THROTTLED).remove();
    Ok(())
}

fn master(config: &Config) -> Result<Daemon> {
    let id = files::text(Path::new(config.get("queue_directory")).join("pid/master.pid"));
    let mut masters = processes::named(&["master"]);
    // Only root can read the file.
    masters.retain(|master| master.id.to_string() == id.trim() || !nix::unistd::geteuid().is_root());
    Daemon::of("Postfix", masters)
}

/// `sendmail` reads the file as the user who sends a mail.
fn check_readable(main: &Path) -> Result {
    if files::is_private(main) && !files::is_private(&files::before_update(main)) {
        return fail("every user must be able to read main.cf, or sendmail fails; put secrets into a table");
    }
    Ok(())
}

/// Postfix notices a misspelt restriction only when a client reaches it, and `verify` stops at `permit_mynetworks`. No
/// command lists the names that a release knows, but its SMTP server has each as a string.
fn check_restrictions(config: &Config) -> Result {
    let program = files::text(Path::new(config.get("daemon_directory")).join("smtpd"));
    let is_known = |name: &str| program.contains(&format!("{}\0", name.to_ascii_lowercase()));
    if !is_known("reject_unauth_destination") {
        return Ok(());
    }
    let unknown = config.restrictions().into_iter().filter(|(_, name)| !is_known(name));
    fail_on(unknown.map(|(setting, name)| format!("{setting}: unknown smtpd restriction \"{name}\"")))
}

/// Daemons in the chroot read a copy of the directories with trusted certificates.
fn update_chroot(config: &Config, step: &Step) -> Result {
    let is_stale = |directory: &str| {
        let copy = format!("{}{directory}", config.get("queue_directory"));
        Path::new(directory).is_dir()
            && (!Path::new(&copy).exists() || step.listed().any(|file| file.starts_with(directory)))
    };
    let directories = [config.get("smtp_tls_CApath"), config.get("smtpd_tls_CApath")];
    if Path::new(CHROOT_SCRIPT).exists() && directories.into_iter().any(is_stale) {
        // From Debian 13 on, only Postfix itself may call the script.
        run(&[CHROOT_SCRIPT, "-"]).or_else(|_| run(&["postfix", "check"]))?;
    }
    Ok(())
}
