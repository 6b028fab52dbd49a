//! Whether units run with files that the agent only takes over.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::proof::start_of;
use super::{units_of_files, with_instances};
use crate::recipe_steps::machine::program::run;
use crate::unit::Unit;

/// True if these units, and those of the files, have started after the last change of their files. False if in doubt.
/// systemd must not have been told to read the files since they were compared.
pub(crate) fn have_loaded(units: &[String], paths: &[String]) -> bool {
    let mut names = units_of_files(paths);
    names.extend(units.iter().cloned());
    !names.is_empty() && names.iter().all(|name| has_loaded(name, units.contains(name), paths))
}

/// Returns the files that have changed in a later second than that in which a running service has started. The services
/// are these units, and those of the files.
pub(crate) fn changed_since_start(units: &[String], paths: &[String]) -> BTreeSet<String> {
    let mut names = units_of_files(paths);
    names.extend(units.iter().cloned());
    let mut changed = BTreeSet::new();
    for name in &names {
        let mut running = with_instances(std::slice::from_ref(name)).unwrap_or_default();
        running.retain(|unit| unit.get("SubState") == "running" && unit.get("Id").ends_with(".service"));
        let Some(start) = running.iter().filter_map(start_of).min() else { continue };
        let is_later = |path: &&String| Path::new(path).exists() && change_of(path) > start + Duration::from_secs(1);
        changed.extend(paths.iter().filter(|path| may_read(name, path)).filter(is_later).cloned());
    }
    changed
}

/// Any unit may read a file that belongs to none. A link that enables a unit is not read.
fn may_read(unit: &str, path: &String) -> bool {
    let owners = units_of_files(std::slice::from_ref(path));
    !path.contains(".wants/") && (owners.is_empty() || owners.contains(unit))
}

fn has_loaded(name: &String, must_run: bool, paths: &[String]) -> bool {
    let changed = paths.iter().filter(|path| may_read(name, path)).map(|path| change_of(path)).max();
    let is_current = |unit: &Unit| match unit.get("ActiveState") {
        "active" => start_of(unit) >= changed && knows_files(unit),
        "inactive" => !must_run && unit.get("WantedBy").is_empty() && unit.get("RequiredBy").is_empty(),
        _ => false,
    };
    with_instances(std::slice::from_ref(name)).is_ok_and(|units| units.iter().all(is_current))
}

/// Returns a time that [`start_of`] reaches only for a start in a later second. A copy can keep its time of modification,
/// but not this one.
fn change_of(path: &str) -> SystemTime {
    let both = std::fs::metadata(path).ok().zip(std::fs::symlink_metadata(path).ok());
    let seconds = both.and_then(|(file, link)| u64::try_from(file.ctime().max(link.ctime())).ok());
    seconds.map_or_else(SystemTime::now, |seconds| UNIX_EPOCH + Duration::from_secs(seconds)) + Duration::from_secs(2)
}

fn knows_files(unit: &Unit) -> bool {
    let shown = run(&["systemctl", "show", "--value", "--property=NeedDaemonReload", "--", unit.get("Id")]);
    shown.is_ok_and(|shown| shown.stdout.trim() == "no")
}
