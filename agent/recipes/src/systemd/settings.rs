//! The lines of a unit's files. `systemctl show` names the files, but neither the origin of a value nor the credentials.

use std::path::{Path, PathBuf};

use agent_machine::files;
use agent_machine::unit::Unit;

#[derive(Debug)]
pub(super) struct Setting {
    pub(super) section: String,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) file: PathBuf,
    pub(super) line: usize,
}

/// Returns the unit's file and its drop-ins, in the order in which systemd applies them.
pub(super) fn files_of(unit: &Unit) -> Vec<PathBuf> {
    ["FragmentPath", "DropInPaths"].iter().flat_map(|key| unit.get(key).split_whitespace()).map(PathBuf::from).collect()
}

pub(super) fn of_unit(unit: &Unit) -> Vec<Setting> {
    files_of(unit).iter().flat_map(|file| parse(file, &files::text(file))).collect()
}

pub(super) fn parse(file: &Path, text: &str) -> Vec<Setting> {
    let mut settings: Vec<Setting> = Vec::new();
    let mut section = "";
    for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if text.starts_with(['#', ';']) {
            continue;
        }
        if let Some(continued) = settings.last_mut().filter(|last| last.value.ends_with('\\')) {
            continued.value.pop();
            continued.value = format!("{} {text}", continued.value.trim_end());
        } else if text.starts_with('[') {
            section = text.trim_matches(['[', ']']);
        } else if let Some((key, value)) = text.split_once('=') {
            let key = key.trim().to_owned();
            let value = value.trim().to_owned();
            settings.push(Setting { section: section.to_owned(), key, value, file: file.to_owned(), line });
        }
    }
    settings
}
