//! What the agent knows about programs. Each program has a folder, which implements [`Recipe`].
//!
//! A step that is more than one command is `eccfg recipe-step RECIPE STEP [UNIT…]`. The agent runs it like any command
//! of a service, so timeouts, the namespace of a check and the masking of output apply. The agent also decides whether
//! a unit is reloaded, started or left alone, and names the step accordingly.
//!
//! Invariants: a reload is idempotent, and also serves a rollback. A probe connects only to sockets that the service's
//! own processes listen on. A refusal by the service's policy is an answer, and no failure.

mod apache;
mod bind;
mod chrony;
mod dovecot;
mod exim;
mod haproxy;
mod logins;
pub mod nftables;
mod nginx;
mod note;
mod opendkim;
mod openssh;
pub mod paths;
mod postfix;
mod postgresql;
mod prometheus;
mod quadlet;
mod recipe;
mod rsyslog;
mod shared;
mod step;
mod sysctl;
mod systemd;
mod unbound;

use std::ffi::{OsStr, OsString};
use std::io::Write as _;

use agent_core::Prover;
use agent_machine::error::{Error, Result};
use agent_machine::program::print;
use ec_wire::error::Chain;

pub use self::logins::LISTS_OF_PEOPLE;
pub use self::note::notes_directory;
pub use self::postgresql::has_other_password;
pub use self::quadlet::{CRASHED, may_take_over_container, starts_containers};
pub use self::recipe::{ProofProperties, Recipe};
use self::step::{Kind, Step};
pub use self::systemd::{
    FSTAB, changed_since_start, failed_units, have_loaded, is_down, is_restartable, units_of_files,
};

/// The hidden command of `eccfg`.
pub const NAME: &str = config_documents::reload::RECIPE_STEP;

/// All recipes that have code. The others consist only of their defaults in `config/documents/src/recipes/`.
const RECIPES: &[(&str, &dyn Recipe)] = &[
    ("apache", &apache::Apache),
    ("bind", &bind::Bind),
    ("chrony", &chrony::Chrony),
    ("dovecot", &dovecot::Dovecot),
    ("exim", &exim::Exim),
    ("haproxy", &haproxy::HaProxy),
    ("logins", &logins::Logins),
    ("nftables", &nftables::Nftables),
    ("nginx", &nginx::Nginx),
    ("opendkim", &opendkim::OpenDkim),
    ("openssh", &openssh::OpenSsh),
    (paths::NAME, &paths::Paths),
    ("postfix", &postfix::Postfix),
    ("postgresql", &postgresql::PostgreSql),
    ("prometheus", &prometheus::Prometheus),
    ("quadlet", &quadlet::Quadlets),
    ("rsyslog", &rsyslog::Rsyslog),
    (sysctl::NAME, &sysctl::Sysctl),
    (systemd::NAME, &systemd::Systemd),
    ("unbound", &unbound::Unbound),
];

pub fn find(name: &str) -> Option<&'static dyn Recipe> {
    RECIPES.iter().find(|(known, _)| *known == name).map(|(_, recipe)| *recipe)
}

/// Returns `None` for a recipe without a proof.
pub fn prover(name: &str) -> Option<Prover> {
    match name {
        systemd::NAME => Some(Prover::Units),
        sysctl::NAME => Some(Prover::Kernel),
        _ => find(name)?.has_proof().then(|| Prover::Recipe(name.to_owned())),
    }
}

/// Returns the name of a prover's recipe.
pub fn name_of(prover: &Prover) -> &str {
    match prover {
        Prover::Units => systemd::NAME,
        Prover::Kernel => sysctl::NAME,
        Prover::Recipe(name) => name,
    }
}

/// Lets the running program execute a step. The `eccfg` on the `PATH` may be of another release, or missing.
pub fn resolved(argv: &[impl AsRef<OsStr>]) -> Vec<OsString> {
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

/// True for a command line that begins with `eccfg recipe-step`.
fn is_step(argv: &[impl AsRef<OsStr>]) -> bool {
    matches!(argv, [program, command, ..] if program.as_ref() == "eccfg" && command.as_ref() == NAME)
}

/// Stands in for a recipe without code, whose units can still be restarted.
struct Unlisted;

impl Recipe for Unlisted {}

fn dispatch(step: &Step) -> Result {
    let recipe = find(&step.recipe).unwrap_or(&Unlisted);
    match step.kind {
        Kind::Check => recipe.check(step),
        Kind::Fetch => recipe.fetch(step),
        Kind::Reload => recipe.reload(step),
        Kind::Restart => recipe.restart(step),
        Kind::Build => recipe.build(step),
        Kind::Verify | Kind::Health => recipe.probe(step),
        Kind::Prove if prover(&step.recipe).is_none() => Err(Error::Usage),
        Kind::Prove => print_proof(recipe, step),
        Kind::Own => recipe.own_step(step),
    }
}

/// Prints the discrepancies as JSON.
fn print_proof(recipe: &dyn Recipe, step: &Step) -> Result {
    let mut found = recipe.prove(step)?;
    found.retain(|one| one.files.is_empty() || one.files.iter().any(|file| step.changes(file)));
    let json = serde_json::to_string_pretty(&found).map_err(|error| Error::Service(error.to_string()))?;
    let _ = writeln!(std::io::stdout(), "{json}");
    Ok(())
}
