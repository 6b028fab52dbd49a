//! Whether units run with files that the agent only takes over.
//!
//! Invariant: a running unit counts as outdated only with evidence. Where the agent cannot tell, it restarts nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use agent_machine::systemctl;
use agent_machine::unit::Unit;

use super::proof::start_of;
use super::{units_of_files, with_instances};
use crate::note::Note;

/// The files that need no restart, each with the time of its last change.
type Loaded = BTreeMap<PathBuf, Option<SystemTime>>;

/// True if the service's `reload` has nothing to do for these files. `units` are those that it restarts. Without any, it
/// is that of the recipe `systemd`, which finds out from [`without_loaded`] what it may skip.
///
/// systemd must not have been told to read the files since they were compared.
pub fn have_loaded(service: &str, units: &[String], paths: &[String]) -> bool {
    let mut names = units_of_files(paths);
    names.extend(units.iter().cloned());
    let mut due = names.clone();
    due.retain(|name| needs_reload(name, units, paths));
    if units.is_empty() && !due.is_empty() {
        note_loaded(service, &due, paths);
    }
    !names.is_empty() && due.is_empty()
}

/// Leaves out the files that were in effect when the agent took them over, and have not changed since.
pub(super) fn without_loaded(service: &str, mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
    let loaded: Loaded = note_of(service).read().unwrap_or_default();
    paths.retain(|path| loaded.get(path) != Some(&change_of(path)));
    paths
}

/// Returns the files that a running service has not loaded. The services are these units, and those of the files.
pub fn changed_since_start(units: &[String], paths: &[String]) -> BTreeSet<String> {
    let mut names = units_of_files(paths);
    names.extend(units.iter().cloned());
    let mut changed = BTreeSet::new();
    for name in &names {
        let mut running = with_instances(std::slice::from_ref(name)).unwrap_or_default();
        running.retain(|unit| unit.get("SubState") == "running" && unit.get("Id").ends_with(".service"));
        changed.extend(running.iter().flat_map(|unit| unloaded(name, unit, paths)));
    }
    changed
}

/// `restarted` are the units that the service's `reload` names.
fn needs_reload(name: &String, restarted: &[String], paths: &[String]) -> bool {
    let is_due = |unit: &Unit| match unit.get("ActiveState") {
        "active" | "reloading" | "refreshing" => !unloaded(name, unit, paths).is_empty(),
        _ if !restarted.is_empty() => restarted.contains(name),
        "inactive" => has_missed_its_start(unit),
        _ => true,
    };
    with_instances(std::slice::from_ref(name)).map_or(true, |units| units.iter().any(is_due))
}

/// A unit that has run was stopped on purpose, or is a job that has ended.
fn has_missed_its_start(unit: &Unit) -> bool {
    let is_wanted = !unit.get("WantedBy").is_empty() || !unit.get("RequiredBy").is_empty();
    is_wanted && unit.get("InactiveExitTimestampMonotonic") == "0"
}

/// Returns the files that have changed in a later second than that of a unit's start, and those that systemd has not
/// read. The unit is `name`, or one of its instances.
fn unloaded(name: &str, unit: &Unit, paths: &[String]) -> Vec<String> {
    let start = start_of(unit);
    let is_unread = is_unread(unit);
    let mut found = Vec::new();
    for path in paths.iter().filter(|path| !path.contains(".wants/")) {
        let owners = owners_of(path);
        // A file from the future says only that the clock was set back.
        let changed = change_of(Path::new(path)).filter(|changed| *changed <= SystemTime::now());
        let is_later = changed.zip(start).is_some_and(|(changed, start)| changed >= start);
        // Any unit may read a file that belongs to none.
        if (owners.is_empty() && is_later) || (owners.contains(name) && (is_later || is_unread)) {
            found.push(path.clone());
        }
    }
    found
}

/// One outdated or failed unit must not get the others restarted.
fn note_loaded(service: &str, due: &BTreeSet<String>, paths: &[String]) {
    let changed = changed_since_start(&[], paths);
    let loaded = paths.iter().filter(|path| owners_of(path).is_disjoint(due) && !changed.contains(*path));
    let loaded: Loaded = loaded.map(|path| (PathBuf::from(path), change_of(Path::new(path)))).collect();
    note_of(service).write(&loaded);
}

fn note_of(service: &str) -> Note {
    Note::new(&format!("{service}.adopted"))
}

fn owners_of(path: &String) -> BTreeSet<String> {
    units_of_files(std::slice::from_ref(path))
}

/// A copy can keep its time of modification, but not this one.
fn change_of(path: &Path) -> Option<SystemTime> {
    let both = [std::fs::metadata(path).ok()?, std::fs::symlink_metadata(path).ok()?];
    let (seconds, nanoseconds) = both.iter().map(|file| (file.ctime(), file.ctime_nsec())).max()?;
    Some(UNIX_EPOCH + Duration::new(seconds.try_into().ok()?, nanoseconds.try_into().ok()?))
}

/// Whether a unit's files have changed since systemd read them. From release 255 on, systemd says that of all units after
/// any `enable --no-reload`. The root slice has no file, so it shows whether the answer means anything.
fn is_unread(unit: &Unit) -> bool {
    needs_daemon_reload(unit.get("Id")) && !needs_daemon_reload("-.slice")
}

fn needs_daemon_reload(unit: &str) -> bool {
    systemctl::property(unit, "NeedDaemonReload").is_ok_and(|value| value == "yes")
}
