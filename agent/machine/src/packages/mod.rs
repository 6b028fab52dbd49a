//! Installs and removes packages with apt or dnf. Each change is simulated first, and refused if it would do harm.
//!
//! Invariant: the package database says what an installation has achieved, and no exit status does.

mod apt;
mod copies;
mod dnf;
mod metapackages;
mod removal;
mod run;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use agent_core::work::prerequisites::Order;
use config_documents::recipes::system;
use config_documents::schema::prerequisites::Package;
use ec_wire::NOT_FOUND_STATUS;

pub use self::copies::Copies;
pub use self::metapackages::represented_by;
use self::run::Ran;
use super::{Obstacle, has_program};

/// The lines about sources that a message quotes. The first one may be about a source that does not matter.
const QUOTED_LINES: usize = 3;

/// What differs between apt and dnf.
pub trait Manager: Sync {
    fn database(&self) -> Database;
    /// Whether an installed version is the one that a service names.
    fn is_version(&self, installed: &str, named: &str) -> bool;
    fn is_lower(&self, version: &str, than: &str) -> bool;
    fn files_of(&self, package: &str) -> Vec<String>;
    /// What an installed package requires directly. Each requirement is a list of alternatives.
    fn requirements_of(&self, package: &str) -> Vec<Vec<String>>;
    /// Whether the lists have a package of exactly this name. It asks no source.
    fn is_listed(&self, name: &str) -> bool;
    /// The packages that an upgrade leaves alone.
    fn held(&self) -> BTreeSet<String>;
    /// The command that holds or releases the packages which are appended to it.
    fn holding(&self, is_held: bool) -> &'static str;
    /// Returns those of these installed packages that leave once no other package needs them.
    fn automatic(&self, packages: &BTreeSet<String>) -> BTreeSet<String>;
    /// The command that makes the packages stay which are appended to it.
    fn marking_wanted(&self) -> &'static str;
    /// The configuration files of an installed package, each with the name that a removal gives to an edited one.
    fn renamed_configuration(&self, _package: &str) -> Vec<(String, String)> {
        Vec::new()
    }

    /// The command line that reads the lists of packages anew.
    fn refreshing(&self) -> String;
    /// The same for only the sources that the files in a directory declare.
    fn refreshing_only(&self, directory: &Path) -> String;
    /// The command lines that complete an interrupted installation.
    fn repairing(&self, database: &Database) -> Vec<String>;
    fn installing(&self, packages: &[String], mode: Mode) -> String;
    /// Keeps the packages' configuration and their dependencies.
    fn removing(&self, packages: &[String], mode: Mode) -> String;
    /// The command lines that download an installed package to the current directory: its version, and else a later one.
    fn downloading(&self, package: &str, version: &str) -> [String; 2];
    /// Asks no source, and removes nothing.
    fn installing_files(&self, files: &[String]) -> String;
    /// `None` if the simulation has found no way.
    fn read_simulation(&self, ran: &Ran) -> Option<Simulation>;
    fn is_busy(&self, line: &str) -> bool;
    /// Whether a line of output says that a source cannot be reached.
    fn is_unreachable(&self, line: &str) -> bool;
    /// Whether a line of output says that a source's key is wrong or missing, although the command may have succeeded.
    fn is_wrong_key(&self, line: &str) -> bool;
    /// Whether a line of output says that a source has no valid signature, for whatever reason.
    fn is_unsigned(&self, line: &str) -> bool {
        self.is_wrong_key(line)
    }
    /// Returns a warning for each script that has failed without a trace in the database.
    fn failed_scripts(&self, _output: &str) -> Vec<String> {
        Vec::new()
    }
    /// The line of output that says why a command has failed.
    fn reason<'o>(&self, output: &'o str) -> Option<&'o str>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Simulate,
    Install,
    /// The simulation has shown only removals that are allowed.
    Replace,
}

#[derive(Debug, Default)]
pub struct Database {
    /// The installed packages.
    pub versions: BTreeMap<String, String>,
    /// The other names that they provide, each with its packages.
    providers: BTreeMap<String, BTreeSet<String>>,
    /// Those whose installation has begun and not ended.
    pub unfinished: BTreeSet<String>,
    /// Those of them that have to be unpacked again.
    torn: BTreeSet<String>,
}

/// What an installation or a removal does.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Simulation {
    pub removed: BTreeSet<String>,
    /// They get another version.
    changed: BTreeSet<String>,
    added: BTreeSet<String>,
}

#[derive(Default)]
struct Needs {
    /// The entries that have to be installed.
    unmet: Vec<String>,
    /// One for each entry whose provider stays.
    warnings: Vec<String>,
}

/// One installation.
#[derive(Clone)]
pub struct Transaction {
    pub order: Order,
    /// For each command.
    pub timeout: Duration,
}

/// Returns the package manager of this machine. Debian can have both.
pub fn manager() -> &'static dyn Manager {
    let is_fedora = system::names().iter().any(|name| name == "fedora" || name == "rhel");
    if (is_fedora && has_program("dnf")) || (!has_program("apt-get") && has_program("rpm")) {
        &dnf::Dnf
    } else {
        &apt::Apt
    }
}

impl Database {
    /// Whether the very package of an entry of `packages` is installed.
    pub fn has(&self, entry: &str, manager: &dyn Manager) -> bool {
        let Package { name, version, .. } = Package::of(entry);
        match (self.versions.get(name), version) {
            (Some(installed), Some(named)) => manager.is_version(installed, named),
            (None, Some(_)) => false,
            (installed, None) => installed.is_some(),
        }
    }

    /// Whether an installed package provides the name of an entry without a version.
    pub fn provides(&self, entry: &str) -> bool {
        self.providers.contains_key(entry)
    }

    /// Whether an entry is a name that an installed package provides, and that no package has as its own.
    fn is_virtual(&self, entry: &str, manager: &dyn Manager) -> bool {
        self.provides(entry) && !self.versions.contains_key(entry) && !manager.is_listed(entry)
    }

    fn meets(&self, entry: &str, manager: &dyn Manager) -> bool {
        self.has(entry, manager) || self.is_virtual(entry, manager)
    }

    fn add<'n>(&mut self, name: &str, version: &str, provided: impl Iterator<Item = &'n str>) {
        self.versions.insert(name.to_owned(), version.to_owned());
        for other in provided {
            self.providers.entry(other.to_owned()).or_default().insert(name.to_owned());
        }
    }
}

/// Fails while an installation runs, even one that only downloads so far. It may be that of an agent which has ended.
pub fn must_be_idle(timeout: Duration) -> Result<(), Obstacle> {
    run_unless_busy(manager(), &manager().installing(&[], Mode::Install), timeout).map(drop)
}

/// Returns the command lines that complete what a power cut or another program has left.
pub fn repairs() -> Vec<String> {
    let manager = manager();
    manager.repairing(&manager.database())
}

/// Runs the [`repairs`]. A package that cannot be completed stays as it is.
pub fn repair(timeout: Duration) -> Result<(), Obstacle> {
    for line in repairs() {
        tracing::info!(line, "completing an installation of packages");
        run_unless_busy(manager(), &line, timeout)?;
    }
    Ok(())
}

/// Marks these packages, or their providers, as installed on purpose. A failure does not hold up an update.
pub fn mark_wanted(names: &BTreeSet<String>, timeout: Duration) -> Result<(), Obstacle> {
    let manager = manager();
    let database = manager.database();
    let installed: BTreeSet<String> = names.iter().flat_map(|name| metapackages::satisfying(name, &database)).collect();
    let automatic = if installed.is_empty() { Vec::new() } else { Vec::from_iter(manager.automatic(&installed)) };
    if automatic.is_empty() {
        return Ok(());
    }
    let line = format!("{} {}", manager.marking_wanted(), automatic.join(" "));
    let ran = run_unless_busy(manager, &line, timeout)?;
    if !ran.is_success() {
        tracing::warn!(line, output = ran.tail(), "a declared package still counts as a dependency");
    }
    Ok(())
}

impl Transaction {
    /// Returns what the installation would do, unless it must not happen.
    pub fn simulate(&self) -> Result<Simulation, Obstacle> {
        let manager = manager();
        let database = manager.database();
        // Only fresh lists show that no package has a name.
        let refreshes =
            self.order.refreshes || self.order.packages.iter().any(|entry| database.is_virtual(entry, manager));
        let mut refreshed = refreshes.then(|| self.run(&manager.refreshing())).transpose()?;
        let unmet = self.needs(&database)?.unmet;
        if unmet.is_empty() {
            return self.judge_sources(refreshed).map(|()| Simulation::default());
        }
        let line = manager.installing(&unmet, Mode::Simulate);
        let mut ran = self.run(&line)?;
        // A new machine has no lists.
        if manager.read_simulation(&ran).is_none() && refreshed.is_none() {
            refreshed = Some(self.run(&manager.refreshing())?);
            ran = self.run(&line)?;
        }
        match manager.read_simulation(&ran) {
            Some(simulation) => self.refuse_harm(&simulation, &database).map(|()| simulation),
            None => Err(self.explain(&ran, refreshed.as_ref(), &manager.database().unfinished)),
        }
    }

    /// `replaces`: the simulation has shown removals. Returns warnings.
    pub fn install(&self, replaces: bool) -> Result<Vec<String>, Obstacle> {
        let manager = manager();
        let before = manager.database();
        let Needs { unmet, mut warnings } = self.needs(&before)?;
        if unmet.is_empty() {
            return Ok(warnings);
        }
        let mode = if replaces { Mode::Replace } else { Mode::Install };
        let line = manager.installing(&unmet, mode);
        let mut ran = self.run(&line)?;
        // Old lists name files that have left the mirror.
        if !ran.is_success() && unreachable(manager, &ran).is_some() {
            Self { order: Order { refreshes: true, ..self.order.clone() }, timeout: self.timeout }.simulate()?;
            ran = self.run(&line)?;
        }
        let after = manager.database();
        if unmet.iter().all(|entry| after.meets(entry, manager)) {
            // Only now, because a package may bring a source's key. That of a later service may still do so.
            if let Err(Obstacle::Refused { why, .. }) = self.judge_keys() {
                warnings.push(format!("a source of this service was ignored: {why}"));
            }
            warnings.extend(manager.failed_scripts(&ran.output));
            return Ok(warnings);
        }
        let is_own = |name: &&String| !before.unfinished.contains(*name) || self.names().contains(name.as_str());
        let own: Vec<&str> = after.unfinished.iter().filter(is_own).map(String::as_str).collect();
        if own.is_empty() || ran.has_timed_out() {
            return Err(self.explain(&ran, None, &after.unfinished));
        }
        let why = format!(
            "installing {} has left {} unfinished: {}",
            self.order.packages.join(" "),
            own.join(", "),
            self.reason(&ran)
        );
        Err(Obstacle::Refused { why, output: ran.tail() })
    }

    /// Finds what the entries of the order still need.
    fn needs(&self, database: &Database) -> Result<Needs, Obstacle> {
        let mut needs = Needs::default();
        for entry in self.order.packages.iter().filter(|entry| !database.meets(entry, manager())) {
            match self.kept_provider(entry, database)? {
                Some(provider) => needs.warnings.push(format!(
                    "{provider} stays in place of {entry}, which it provides; `replaces` can allow its removal"
                )),
                None => needs.unmet.push(entry.clone()),
            }
        }
        Ok(needs)
    }

    /// Returns the installed variant of a package, such as `sudo-ldap` for `sudo`, unless the order may remove it.
    fn kept_provider(&self, entry: &str, database: &Database) -> Result<Option<String>, Obstacle> {
        let Some(providers) = database.providers.get(entry) else { return Ok(None) };
        let ran = self.run(&manager().installing(&[entry.to_owned()], Mode::Simulate))?;
        let removed = manager().read_simulation(&ran).unwrap_or_default().removed;
        Ok(providers.intersection(&removed).find(|name| !self.order.removable.contains(*name)).cloned())
    }

    fn refuse_harm(&self, simulation: &Simulation, database: &Database) -> Result<(), Obstacle> {
        let mut harms: Vec<String> =
            simulation.removed.difference(&self.order.removable).map(|name| format!("remove {name}")).collect();
        let hint = if harms.is_empty() { "" } else { "; `replaces` can allow a removal" };
        harms.extend(simulation.changed.intersection(&self.guarded(database)).map(|name| format!("upgrade {name}")));
        if harms.is_empty() {
            return Ok(());
        }
        Err(Obstacle::refused(format!("installing {} would {}{hint}", self.order.packages.join(" "), harms.join(", "))))
    }

    /// Returns the packages that must keep their versions.
    fn guarded(&self, database: &Database) -> BTreeSet<String> {
        let ordered = self.names();
        let mut guarded = self.order.fixed.clone();
        for name in self.order.fixed.iter().filter(|name| !ordered.contains(name.as_str())) {
            guarded.extend(represented_by(name, database));
        }
        guarded.retain(|name| !ordered.contains(name.as_str()));
        guarded
    }

    /// Decides whose fault a failure is. `broken` are the packages that were unfinished before.
    fn explain(&self, ran: &Ran, refreshed: Option<&Ran>, broken: &BTreeSet<String>) -> Obstacle {
        let manager = manager();
        if ran.status == Some(NOT_FOUND_STATUS) {
            let names = self.order.packages.join(" ");
            return Obstacle::refused(format!("this system has neither apt nor dnf; install {names} on it"));
        }
        let mut why = self.reason(ran);
        if let Some(lines) = unreachable(manager, ran) {
            return Obstacle::Unreachable(format!("a source of packages does not answer: {lines}"));
        }
        if let Some(refreshed) = refreshed {
            let timeout = refreshed.has_timed_out().then(|| "timed out".to_owned());
            if let Some(lines) = unreachable(manager, refreshed).or(timeout) {
                return Obstacle::Unreachable(format!("{why}, and a source of packages does not answer: {lines}"));
            }
            if !refreshed.is_success() && self.reason(refreshed) != why {
                why = format!("{why}; {}", self.reason(refreshed));
            }
        }
        let foreign: Vec<&str> =
            broken.iter().map(String::as_str).filter(|name| !self.names().contains(name)).collect();
        if !foreign.is_empty() && !ran.has_timed_out() {
            return Obstacle::Temporary(format!("the broken package {} is in the way: {why}", foreign.join(", ")));
        }
        Obstacle::Refused { why, output: ran.tail() }
    }

    fn reason(&self, ran: &Ran) -> String {
        if ran.has_timed_out() {
            return format!("ended after its timeout of {:?}", self.timeout);
        }
        let last = ran.output.lines().rfind(|line| !line.trim().is_empty());
        run::masked(manager().reason(&ran.output).or(last).unwrap_or("it has printed nothing").trim())
    }

    fn names(&self) -> BTreeSet<&str> {
        self.order.packages.iter().map(|entry| Package::of(entry).name).collect()
    }

    fn run(&self, line: &str) -> Result<Ran, Obstacle> {
        run_unless_busy(manager(), line, self.timeout)
    }
}

fn run_unless_busy(manager: &dyn Manager, line: &str, timeout: Duration) -> Result<Ran, Obstacle> {
    run_in(Path::new("/"), manager, line, timeout)
}

fn run_in(directory: &Path, manager: &dyn Manager, line: &str, timeout: Duration) -> Result<Ran, Obstacle> {
    let ran = run::change(directory, line, timeout);
    let ran = ran.map_err(|error| Obstacle::Temporary(format!("cannot run {line}: {error}")))?;
    if !ran.is_success() && ran.output.lines().any(|line| manager.is_busy(line)) {
        Err(Obstacle::Busy)
    } else {
        Ok(ran)
    }
}

/// Returns what a command has printed about the sources that it cannot reach, if anything.
fn unreachable(manager: &dyn Manager, ran: &Ran) -> Option<String> {
    let lines = ran.output.lines().filter(|line| manager.is_unreachable(line));
    let quoted: Vec<&str> = lines.map(str::trim).take(QUOTED_LINES).collect();
    (!quoted.is_empty()).then(|| run::masked(&quoted.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_sources_are_found_in_long_output() {
        let progress = "Hit:1 http://mirror.example stable InRelease\n".repeat(1000);
        let old = "W: Failed to fetch http://old.example/InRelease  Could not resolve 'old.example'";
        let misspelt = "E: The repository 'http://shop.example stabel Release' does not have a Release file.";
        let ran = Ran { status: Some(100), output: format!("{old}\n{progress}{misspelt}\n{progress}") };
        assert_eq!(unreachable(&apt::Apt, &ran), Some(format!("{old}; {misspelt}")));
        assert_eq!(unreachable(&apt::Apt, &Ran { status: Some(0), output: progress }), None);
    }
}
