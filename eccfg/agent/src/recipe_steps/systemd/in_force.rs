//! Whether units run with files that the agent only takes over.

use std::os::unix::fs::MetadataExt as _;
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

fn has_loaded(name: &String, must_run: bool, paths: &[String]) -> bool {
    // Any unit may read a file that belongs to none. A link that enables a unit is not read.
    let is_its = |path: &&String| {
        let owners = units_of_files(std::slice::from_ref(path));
        !path.contains(".wants/") && (owners.is_empty() || owners.contains(name))
    };
    let changed = paths.iter().filter(is_its).map(|path| change_of(path)).max();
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
