//! The steps of built-in recipes that are more than one command: `eccfg recipe-step RECIPE STEP [UNIT…]`.
//!
//! The agent runs them like any command of a service, so timeouts, the namespace of a check and the masking of output
//! apply. It also decides whether a unit is reloaded, started or left alone, and names the step accordingly.
//!
//! Invariants: a reload is idempotent, and also serves a rollback. A probe connects only to sockets that the service's
//! own processes listen on. A refusal by the service's policy is an answer, and no failure.

mod bind;
mod chrony;
mod error;
mod includes;
mod logins;
mod machine;
mod mail;
mod nftables;
mod opendkim;
mod openssh;
pub(crate) mod paths;
mod postfix;
mod postgresql;
mod probe;
mod prometheus;
mod proof;
mod quadlet;
mod rsyslog;
mod smtp;
mod startup;
mod step;
mod sysctl;
mod systemd;
mod unbound;
mod web;

use std::ffi::{OsStr, OsString};

use ec_wire::error::Chain;

pub(crate) use error::Error as StepError;
use error::{Error, Result};
pub(crate) use logins::{LISTS_OF_PEOPLE, displaced_keys};
pub(crate) use machine::journal::{last_lines, own_lines};
pub(crate) use machine::note::notes_directory;
pub(crate) use machine::packaged;
pub(crate) use machine::processes::from_ticks;
use machine::program::print;
pub(crate) use machine::program::{attempt as attempt_program, run as run_program, run_with_input};
pub(crate) use machine::sockets::ports_of_units;
pub(crate) use nftables::{AddedRules, Rules};
pub(crate) use postfix::spool_shortage;
pub(crate) use postgresql::{files_awaiting_restart, has_other_password};
pub(crate) use proof::has_proof;
pub(crate) use quadlet::{CRASHED, may_take_over_container, unloaded_by_containers};
use step::{Kind, Step};
pub(crate) use systemd::decide::is_restartable;
pub(crate) use systemd::{FSTAB, changed_since_start, failed_units, have_loaded, is_down, units_of_files};

/// The hidden command of `eccfg`.
pub const NAME: &str = config_plan::reload::RECIPE_STEP;

/// True for a command line that begins with `eccfg recipe-step`.
fn is_step(argv: &[impl AsRef<OsStr>]) -> bool {
    matches!(argv, [program, command, ..] if program.as_ref() == "eccfg" && command.as_ref() == NAME)
}

/// Lets the running program execute a step. The `eccfg` on the `PATH` may be of another release, or missing.
pub(crate) fn resolved(argv: &[impl AsRef<OsStr>]) -> Vec<OsString> {
    let own = is_step(argv).then(|| OsString::from("/proc/self/exe"));
    own.into_iter().chain(argv.iter().map(|word| word.as_ref().to_owned())).collect()
}

/// Runs the hidden command with the arguments after its name. Returns the exit status.
pub fn run(args: &[OsString]) -> u8 {
    let words: Vec<String> = args.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    match Step::from_process(&words).and_then(|step| dispatch(&step)) {
        Ok(()) => 0,
        Err(error) => {
            print(&Chain(&error).to_string());
            error.status()
        }
    }
}

fn dispatch(step: &Step) -> Result {
    use Kind::{Build, Check, Fetch, Health, Prove, Reload, Restart, Roles, Servers, Spool, Verify};
    match (step.recipe.as_str(), step.kind) {
        ("apache", Reload) => web::reload_apache(step),
        ("apache", Verify | Health) => web::probe_apache(step),
        ("bind", Check) => bind::check(step),
        ("bind", Reload) => bind::reload(step),
        ("bind", Verify | Health) => bind::probe(step),
        ("chrony", Check) => chrony::check(step),
        ("chrony", Reload) => chrony::reload(step),
        ("dovecot", Verify | Health) => mail::probe_dovecot(step),
        ("exim", Reload) => mail::reload_exim(step),
        ("exim", Verify | Health) => mail::probe_exim(step),
        ("haproxy", Verify | Health) => web::probe_haproxy(step),
        ("haproxy", Servers) => web::list_servers(),
        ("logins", Check) => logins::check(step),
        ("logins", Reload) => logins::reload(step),
        ("logins", Verify | Health) => logins::probe(step),
        ("nftables", Verify | Health) => nftables::probe(),
        ("nginx", Verify | Health) => web::probe_nginx(step),
        ("opendkim", Check) => opendkim::check(step),
        ("opendkim", Reload | Restart) => opendkim::reload(step),
        ("opendkim", Verify | Health) => opendkim::probe(),
        ("openssh", Reload) => openssh::reload(step),
        ("openssh", Verify | Health) => openssh::probe(step),
        (paths::NAME, Check) => paths::check(&step.units),
        ("postfix", Check) => postfix::check(step),
        ("postfix", Reload | Restart | Build) => postfix::reload(step),
        ("postfix", Verify | Health) => postfix::probe(step),
        ("postfix", Spool) => postfix::check_spool(),
        ("postgresql", Check) => postgresql::check(step),
        ("postgresql", Reload) => postgresql::reload(step),
        ("postgresql", Restart) => postgresql::start(step),
        ("postgresql", Roles) => postgresql::restore_roles(step),
        ("postgresql", Verify | Health) => postgresql::probe(step),
        ("quadlet", Check) => quadlet::check(step),
        ("quadlet", Fetch) => quadlet::fetch(step),
        ("quadlet", Reload) => quadlet::reload(step),
        ("quadlet", Verify | Health) => quadlet::probe(step),
        ("rsyslog", Verify | Health) => rsyslog::probe(step),
        ("sysctl", Check) => sysctl::check(step),
        ("sysctl", Reload) => sysctl::reload(step),
        ("sysctl", Verify | Health) => sysctl::probe(step),
        ("systemd", Check) => systemd::check(step),
        ("systemd", Reload) => systemd::reload(step),
        ("systemd", Verify | Health) => systemd::probe(step),
        ("unbound", Check) => unbound::check(step),
        ("unbound", Reload | Restart) => unbound::reload(step),
        ("unbound", Verify | Health) => unbound::probe(),
        (_, Prove) => proof::prove(step),
        (_, Restart) => step.load(true),
        (_, Build) => Ok(()),
        _ => Err(Error::Usage),
    }
}
