//! The checks that belong to paths: `eccfg recipe-step paths check PATH…`. They apply whichever service changes the file.
//!
//! Each check runs on the staged files. If it finds anything, it runs again on the files that are in place, so that only
//! what the change itself breaks is an error. A path may have been deleted. A missing tool finds nothing.

mod cron;
mod flaw;
mod fstab;
mod hosts;
mod links;
mod scripts;
mod sshd;
mod sudo;

use std::path::Path;

use agent_core::MachinePath;
use agent_machine::error::{Result, fail};
use agent_machine::files;
use agent_machine::program::print;
use config_documents::reload::RECIPE_STEP;

use self::flaw::{Flaw, Severity};
use crate::recipe::Recipe;
use crate::shared::is_altered;
use crate::shared::sshd::config::MAIN as SSHD_CONFIG;
use crate::step::Step;

/// Takes the place of a recipe's name in the command.
pub(crate) const NAME: &str = "paths";
/// One line of a report has to name all bad files.
const MOST_FLAWS_PER_FILE: usize = 3;

type Check = fn(&Path) -> Vec<Flaw>;

/// A check applies to its path, and to all files below it.
const CHECKS: [(&str, Check); 15] = [
    (sudo::MAIN, sudo::check),
    (sudo::DIRECTORY, sudo::check),
    ("/etc/crontab", cron::check_table),
    ("/etc/cron.d", cron::check_drop_in),
    ("/etc/cron.hourly", cron::check_script),
    ("/etc/cron.daily", cron::check_script),
    ("/etc/cron.weekly", cron::check_script),
    ("/etc/cron.monthly", cron::check_script),
    ("/etc/cron.yearly", cron::check_script),
    ("/etc/fstab", fstab::check),
    ("/etc/hosts", hosts::check),
    (SSHD_CONFIG, sshd::check),
    ("/etc/ssh/sshd_config.d", sshd::check),
    ("/usr/local/bin", scripts::check),
    ("/usr/local/sbin", scripts::check),
];

pub fn has_check(path: &str) -> bool {
    check_of(Path::new(path)).is_some()
}

/// Returns the command line that checks these paths.
pub fn command(paths: &[MachinePath]) -> Vec<String> {
    let words = ["eccfg", RECIPE_STEP, NAME, "check"].into_iter().chain(paths.iter().map(MachinePath::as_str));
    words.map(str::to_owned).collect()
}

pub(crate) struct Paths;

impl Recipe for Paths {
    /// Prints a line for each warning, and fails with a line for each error.
    fn check(&self, step: &Step) -> Result {
        let paths = &step.units;
        let mut suspects: Vec<Suspect<'_>> = paths.iter().filter_map(|path| Suspect::at(Path::new(path))).collect();
        let new_links: Vec<&str> =
            paths.iter().map(String::as_str).filter(|path| is_new_link(Path::new(path))).collect();
        let mut flaws: Vec<Flaw> = new_links.iter().filter_map(|link| links::check(Path::new(link))).collect();
        let needs_former = !suspects.is_empty() || !new_links.is_empty();
        // From here on, this process and its tools see the agent's files.
        if needs_former && std::os::unix::fs::chroot(files::before_update(Path::new("/"))).is_ok() {
            suspects.iter_mut().for_each(Suspect::check_former);
            flaws.extend(links::replaced_files(&new_links));
        }

        flaws.extend(suspects.iter().flat_map(Suspect::caused_flaws));
        flaws.sort();
        flaws.dedup();
        let (errors, warnings): (Vec<Flaw>, Vec<Flaw>) = flaws.into_iter().partition(Flaw::is_error);
        print(&lines(&warnings));
        if errors.is_empty() { Ok(()) } else { fail(lines(&errors)) }
    }

    fn has_proof(&self) -> bool {
        false
    }
}

fn check_of(path: &Path) -> Option<Check> {
    CHECKS.iter().find(|(checked, _)| path.starts_with(checked)).map(|(_, check)| *check)
}

fn lines(flaws: &[Flaw]) -> String {
    flaws.iter().map(Flaw::to_string).collect::<Vec<_>>().join("\n")
}

/// A changed path whose check has found something.
struct Suspect<'p> {
    path: &'p Path,
    check: Check,
    flaws: Vec<Flaw>,
    /// What the check finds without the change, if that is known.
    former: Option<Vec<Flaw>>,
}

impl<'p> Suspect<'p> {
    fn at(path: &'p Path) -> Option<Self> {
        let check = check_of(path)?;
        let mut flaws = check(path);
        // Another changed file answers for itself.
        flaws.retain(|flaw| flaw.file == path || !is_altered(&flaw.file));
        (!flaws.is_empty()).then_some(Self { path, check, flaws, former: None })
    }

    fn check_former(&mut self) {
        self.former = Some((self.check)(self.path));
    }

    /// Returns the flaws to report, errors first.
    fn caused_flaws(&self) -> Vec<Flaw> {
        let former = self.former.as_deref().unwrap_or_default();
        // One error can hide others from a tool, so its correction must not be blamed for them.
        let was_sound = self.former.is_some() && !former.iter().any(Flaw::is_error);
        let mut caused = Vec::new();
        for flaw in &self.flaws {
            let is_old = former.iter().any(|known| known.is_same(flaw));
            if flaw.file != self.path {
                caused.extend((was_sound && !is_old).then(|| flaw.caused_by(self.path)));
            } else if !is_old {
                caused.push(flaw.clone());
            } else if flaw.is_error() {
                caused.push(Flaw { severity: Severity::Warning, ..flaw.clone() });
            }
        }
        caused.sort();
        caused.dedup();
        caused.truncate(MOST_FLAWS_PER_FILE);
        caused
    }
}

fn is_new_link(path: &Path) -> bool {
    path.is_symlink() && path.read_link().ok() != files::before_update(path).read_link().ok()
}
