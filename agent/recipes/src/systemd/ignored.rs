//! Committed lines that systemd reads, and that reach no process.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::unit::Unit;
use agent_machine::{files, processes};

use super::settings;
use super::start_files::StartFiles;
use crate::step::Step;

/// Finds the first line of each `EnvironmentFile` that begins with the shell's `export`.
///
/// A script of the unit may read the same file, which does not always show. So this raises no lasting finding.
pub(super) fn exports(unit: &Unit, step: &Step) -> Vec<Discrepancy> {
    let mut found = Vec::new();
    for file in StartFiles::environment_of(unit).existing() {
        if !step.lists(&file) || unit.get("ExecStart").contains(&*file.to_string_lossy()) {
            continue;
        }
        let environment = unit.get("MainPID").parse().map(processes::environment).unwrap_or_default();
        if let Some(at) = files::text(&file).lines().position(|line| is_lost_export(line, &environment)) {
            found.push(not_loaded(&file, at + 1, "systemd ignores this line", "remove `export`".to_owned()));
        }
    }
    found
}

fn is_lost_export(line: &str, environment: &HashMap<OsString, OsString>) -> bool {
    let Some((head, _)) = line.split_once('=') else { return false };
    let ["export", name] = head.split_whitespace().collect::<Vec<_>>()[..] else { return false };
    !environment.contains_key(OsStr::new(name))
}

/// Finds a setting for processes in a unit that only wraps others, unless one of those has the setting too.
pub(super) fn settings_of_wrapper(unit: &Unit, units: &[Unit], installed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
    let mut own = settings::of_unit(unit);
    own.retain(|setting| installed.contains(&setting.file) && setting.section == "Service");
    // The other settings apply to that command.
    if own.iter().any(|setting| setting.key.starts_with("Exec")) {
        return None;
    }
    let names: Vec<&str> = unit.get("ConsistsOf").split(' ').collect();
    for member in units.iter().filter(|other| names.contains(&other.get("Id"))) {
        let its = settings::of_unit(member);
        own.retain(|setting| !its.iter().any(|other| other.key == setting.key && other.value == setting.value));
    }
    let setting = own.first()?;
    let problem = format!("{} only starts other units, which do not get {}", unit.get("Id"), setting.key);
    Some(not_loaded(&setting.file, setting.line, &problem, format!("set it for {}", unit.get("ConsistsOf"))))
}

pub(super) fn not_loaded(file: &Path, line: usize, problem: &str, remedy: String) -> Discrepancy {
    Discrepancy {
        cause: Cause::NotLoaded,
        subject: file.display().to_string(),
        committed: String::new(),
        files: BTreeSet::from([file.to_owned()]),
        message: format!("{}:{line}: {problem}", file.display()),
        remedy,
    }
}
