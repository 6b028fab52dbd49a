//! What systemd reports about the units of quadlets.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use agent_machine::error::Result;
use agent_machine::systemctl;
use agent_machine::unit::Unit;

use super::definition::Quadlet;
use crate::systemd::change::template_of;
use crate::systemd::distinct_units;

const PROPERTIES: &str = "--property=Id,Type,RemainAfterExit,LoadState,ActiveState,SubState,Job,FragmentPath,SourcePath,\
    ExecStart,WantedBy,RequiredBy,UpheldBy,BoundBy,ConsistsOf,TriggeredBy,Result,NRestarts,ExecMainStatus,RuntimeMaxUSec,\
    ConditionResult,ConditionTimestampMonotonic,InactiveExitTimestampMonotonic,ActiveExitTimestampMonotonic,\
    ExecMainExitTimestampMonotonic,RestartUSec,StartLimitIntervalUSec,StartLimitBurst";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Running,
    /// It starts, stops, or waits for its next start.
    Changing,
    Failed,
    /// It has ended by itself, without an error.
    Exited,
    Stopped,
    /// A condition keeps it from starting on this machine.
    Skipped,
    NeverStarted,
}

impl State {
    pub(super) fn of(unit: &Unit) -> State {
        let main_exit = number(unit, "ExecMainExitTimestampMonotonic");
        match unit.get("ActiveState") {
            "active" | "reloading" => State::Running,
            "activating" | "deactivating" => State::Changing,
            _ if !unit.get("Job").is_empty() => State::Changing,
            _ if unit.has_failed() => State::Failed,
            _ if unit.get("ConditionResult") == "no" && number(unit, "ConditionTimestampMonotonic") > 0 => {
                State::Skipped
            }
            _ if number(unit, "InactiveExitTimestampMonotonic") == 0 => State::NeverStarted,
            _ if main_exit > 0 && main_exit <= number(unit, "ActiveExitTimestampMonotonic") => State::Exited,
            _ => State::Stopped,
        }
    }

    pub(super) fn is_up(self) -> bool {
        matches!(self, State::Running | State::Changing)
    }
}

/// A quadlet with its unit. A template has one for each instance.
pub(super) struct Instance {
    pub(super) quadlet: Quadlet,
    pub(super) unit: Unit,
}

impl Instance {
    pub(super) fn all_of(quadlets: &[&Quadlet]) -> Result<Vec<Instance>> {
        let named = |name: &str| quadlets.iter().find(|quadlet| quadlet.unit == name).copied();
        let mut instances = Vec::new();
        for unit in show(quadlets.iter().map(|quadlet| &quadlet.unit))? {
            let id = unit.get("Id").to_owned();
            if let Some(quadlet) = named(&id).or_else(|| named(&template_of(&id))) {
                instances.push(Instance { quadlet: Quadlet { unit: id, ..quadlet.clone() }, unit });
            }
        }
        Ok(instances)
    }

    pub(super) fn state(&self) -> State {
        State::of(&self.unit)
    }

    /// True if systemd has another file for the unit, or a mask.
    pub(super) fn is_overridden(&self) -> bool {
        let is_own = Path::new(self.unit.get("SourcePath")) == self.quadlet.source || lacks_source_path(&self.unit);
        self.unit.get("LoadState") != "not-found" && !is_own
    }
}

/// True for a generated unit that does not name its source, as the networks and volumes of Podman 4.
pub(super) fn lacks_source_path(unit: &Unit) -> bool {
    unit.get("SourcePath").is_empty() && Path::new(unit.get("FragmentPath")).starts_with("/run/systemd/generator")
}

/// The name of a template stands for its instances.
pub(super) fn show(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<Unit>> {
    let patterns: Vec<String> = names.into_iter().map(|name| name.as_ref().replace("@.", "@*.")).collect();
    if patterns.is_empty() {
        return Ok(Vec::new());
    }
    let mut arguments = vec!["show", "--all", PROPERTIES, "--"];
    arguments.extend(patterns.iter().map(String::as_str));
    Ok(distinct_units(systemctl::run(&arguments)?.stdout.split_terminator("\n\n")))
}

/// True if a running unit or a reached target asks for this unit, so that a boot would have started it.
pub(super) fn is_wanted(unit: &Unit) -> Result<bool> {
    Ok(show(related(unit, &["WantedBy", "RequiredBy", "UpheldBy"]))?.iter().any(|other| State::of(other).is_up()))
}

/// Adds the running units that systemd stops together with these.
pub(super) fn with_dependents(names: &[String]) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut next = names.to_vec();
    while !next.is_empty() {
        for unit in show(std::mem::take(&mut next))? {
            if State::of(&unit).is_up() && found.insert(unit.get("Id").to_owned()) {
                next.extend(related(&unit, &["RequiredBy", "BoundBy", "ConsistsOf"]));
            }
        }
    }
    Ok(found)
}

pub(super) fn related(unit: &Unit, properties: &[&str]) -> Vec<String> {
    properties.iter().flat_map(|property| unit.get(property).split_whitespace()).map(str::to_owned).collect()
}

/// When its present run began, by the clock of the file systems. Long ago if that is unknown.
pub(super) fn started(unit: &Unit) -> SystemTime {
    // systemd makes this link for journald. Its monotonic times do not fit the uptime that an LXC machine shows.
    let link = format!("/run/systemd/units/invocation:{}", unit.get("Id"));
    let time = std::fs::symlink_metadata(link).and_then(|metadata| metadata.modified());
    // The clock may have been set back.
    time.ok().filter(|time| *time <= SystemTime::now()).unwrap_or(UNIX_EPOCH)
}

pub(super) fn age(unit: &Unit) -> Duration {
    started(unit).elapsed().unwrap_or_default()
}

/// A rollback restores a file with its former time of modification, so this uses the inode's time of change.
pub(super) fn has_changed_since(path: &Path, time: SystemTime) -> bool {
    [path.metadata(), path.symlink_metadata()].into_iter().any(|metadata| {
        let Ok(metadata) = metadata else { return true };
        let seconds = Duration::from_secs(metadata.ctime().unsigned_abs());
        UNIX_EPOCH + seconds + Duration::from_nanos(metadata.ctime_nsec().unsigned_abs()) >= time
    })
}

/// True if the unit would run this command. Words with variables are not compared.
/// Nor is the order, which may differ between two runs of the generator.
pub(super) fn is_command_of(unit: &Unit, command: &str) -> bool {
    let (_, rest) = unit.get("ExecStart").split_once("argv[]=").unwrap_or_default();
    let declared = rest.split(" ; ignore_errors=").next().unwrap_or_default();
    if !declared.contains('$') {
        return sorted_words(declared) == sorted_words(command);
    }
    declared.split(' ').all(|word| word.contains('$') || command.split(' ').any(|other| other == word))
}

fn sorted_words(command: &str) -> Vec<&str> {
    let mut words: Vec<&str> = command.split(' ').collect();
    words.sort_unstable();
    words
}

pub(super) fn number(unit: &Unit, property: &str) -> u64 {
    unit.get(property).parse().unwrap_or_default()
}
