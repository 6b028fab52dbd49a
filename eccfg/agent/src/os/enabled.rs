//! Which units a boot starts. The links are read directly, because `systemctl list-unit-files` lacks instances.

use std::collections::BTreeSet;
use std::path::Path;

const OF_MACHINE: &str = "/etc/systemd/system";
/// Packages can enable a timer for good.
const OF_PACKAGES: [&str; 2] =
    ["/usr/lib/systemd/system/timers.target.wants", "/lib/systemd/system/timers.target.wants"];

pub(crate) fn units() -> BTreeSet<String> {
    let mut units = BTreeSet::new();
    for name in names_in(Path::new(OF_MACHINE)) {
        if name.ends_with(".wants") || name.ends_with(".requires") {
            units.extend(names_in(&Path::new(OF_MACHINE).join(name)));
        }
    }
    units.extend(OF_PACKAGES.iter().flat_map(|directory| names_in(Path::new(directory))));
    // A template runs only as an instance.
    units.retain(|name| !name.contains("@."));
    units
}

/// Returns the name of the file that an instance such as `a@b.service` comes from.
pub(crate) fn file_of(unit: &str) -> String {
    match (unit.split_once('@'), unit.rsplit_once('.')) {
        (Some((stem, _)), Some((_, kind))) => format!("{stem}@.{kind}"),
        _ => unit.to_owned(),
    }
}

/// Whether systemd reads a file only at `daemon-reload`.
pub(crate) fn is_unit_file(path: &str) -> bool {
    let directories = ["/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"];
    directories.iter().any(|above| path.strip_prefix(above).is_some_and(|rest| rest.starts_with("/systemd/system/")))
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
