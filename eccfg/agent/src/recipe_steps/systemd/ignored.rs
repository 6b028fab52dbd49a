//! Committed lines that systemd reads, and that reach no process.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use eccfg_agent_core::{Cause, Discrepancy};

use super::settings;
use super::start_files::StartFiles;
use crate::recipe_steps::machine::files;
use crate::unit::Unit;

/// Finds the first line of each `EnvironmentFile` that begins with the shell's `export`.
pub(super) fn exports(unit: &Unit, installed: &BTreeSet<PathBuf>) -> Vec<Discrepancy> {
    let mut found = Vec::new();
    for file in StartFiles::environment_of(unit).existing().iter().filter(|file| installed.contains(*file)) {
        let text = files::text(file);
        if let Some(at) = text.lines().position(|line| line.trim_start().starts_with("export ") && line.contains('=')) {
            found.push(not_loaded(file, at + 1, "systemd ignores this line", "remove `export`".to_owned()));
        }
    }
    found
}

/// Finds a setting for processes in a unit that only wraps others.
pub(super) fn settings_of_wrapper(unit: &Unit, installed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
    let all = settings::of_unit(unit);
    let mut own = all.iter().filter(|setting| installed.contains(&setting.file));
    let setting = own.find(|setting| setting.section == "Service" && !setting.key.starts_with("Exec"))?;
    let problem = format!("{} only starts other units, which do not get {}", unit.get("Id"), setting.key);
    Some(not_loaded(&setting.file, setting.line, &problem, format!("set it for {}", unit.get("ConsistsOf"))))
}

fn not_loaded(file: &Path, line: usize, problem: &str, remedy: String) -> Discrepancy {
    Discrepancy {
        cause: Cause::NotLoaded,
        subject: file.display().to_string(),
        committed: String::new(),
        files: BTreeSet::from([file.to_owned()]),
        message: format!("{}:{line}: {problem}", file.display()),
        remedy,
    }
}
