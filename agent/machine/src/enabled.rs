//! Which units a boot starts. The links are read directly, because `systemctl list-unit-files` lacks instances.
//!
//! An init script counts as the unit that systemd generates from it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const OF_MACHINE: &str = "/etc/systemd/system";
/// Packages can enable a timer for good.
const OF_PACKAGES: [&str; 2] =
    ["/usr/lib/systemd/system/timers.target.wants", "/lib/systemd/system/timers.target.wants"];
/// Each has a directory `systemd/system`.
const UNIT_ROOTS: [&str; 5] = ["/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"];
const SCRIPT_DIRECTORIES: [&str; 2] = ["/etc/init.d/", "/etc/rc.d/init.d/"];
/// The runlevels that systemd maps to the targets of an ordinary boot.
const RUNLEVELS: [&str; 4] = ["/etc/rc2.d", "/etc/rc3.d", "/etc/rc4.d", "/etc/rc5.d"];

pub fn units() -> BTreeSet<String> {
    let mut units = enabled_scripts();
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

/// Returns the unit that a file of a package defines.
pub fn unit_of(path: &str) -> Option<String> {
    if let Some(script) = SCRIPT_DIRECTORIES.iter().find_map(|directory| path.strip_prefix(directory)) {
        return unit_of_script(script);
    }
    let (_, name) = path.split_once("/systemd/system/").filter(|(root, _)| UNIT_ROOTS.contains(root))?;
    let is_directory = [".d", ".wants", ".requires"].iter().any(|suffix| name.ends_with(suffix));
    (!name.contains('/') && !is_directory).then(|| name.to_owned())
}

/// Returns whether a boot starts the init script of a unit. `None` if the unit comes from no init script.
pub(crate) fn is_script_enabled(unit: &str) -> Option<bool> {
    script_of(unit).map(|_| enabled_scripts().contains(unit))
}

/// Returns the units in `Required-Start` of a unit's init script. systemd makes only an order of them.
pub fn required_by_script(unit: &str) -> Vec<String> {
    let text = script_of(unit).and_then(|script| std::fs::read_to_string(script).ok()).unwrap_or_default();
    let names = text.lines().find_map(|line| line.strip_prefix("# Required-Start:")).unwrap_or_default();
    names.split_whitespace().map(|name| format!("{name}.service")).collect()
}

/// Returns the name of the file that an instance such as `a@b.service` comes from.
pub fn file_of(unit: &str) -> String {
    match (unit.split_once('@'), unit.rsplit_once('.')) {
        (Some((stem, _)), Some((_, kind))) => format!("{stem}@.{kind}"),
        _ => unit.to_owned(),
    }
}

/// Whether systemd reads a file only at `daemon-reload`.
pub fn is_unit_file(path: &str) -> bool {
    UNIT_ROOTS.iter().any(|above| path.strip_prefix(above).is_some_and(|rest| rest.starts_with("/systemd/system/")))
}

fn enabled_scripts() -> BTreeSet<String> {
    let links = RUNLEVELS.iter().flat_map(|directory| names_in(Path::new(directory)));
    // A link such as `S01exim4` starts its script.
    links.filter_map(|link| unit_of_script(link.strip_prefix('S')?.get(2..)?)).collect()
}

/// `None` if systemd ignores the script, because a unit file has its name.
fn unit_of_script(script: &str) -> Option<String> {
    let unit = format!("{}.service", script.trim_suffix(".sh"));
    let has_file = UNIT_ROOTS.iter().any(|root| Path::new(root).join("systemd/system").join(&unit).exists());
    (!has_file).then_some(unit)
}

fn script_of(unit: &str) -> Option<PathBuf> {
    let name = unit.strip_suffix(".service")?;
    unit_of_script(name)?;
    let paths = SCRIPT_DIRECTORIES.map(|directory| [format!("{directory}{name}"), format!("{directory}{name}.sh")]);
    paths.into_iter().flatten().map(PathBuf::from).find(|path| path.is_file())
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
