//! Checks the changed files with `systemd-analyze verify`. The machine may have others that are not valid.
//!
//! That program prints advice and mistakes alike. A mistake is a unit that cannot start, or a line that is ignored.

use std::collections::BTreeSet;
use std::path::Path;

use agent_machine::error::{Error, Result, fail, fail_on};
use agent_machine::files;
use agent_machine::program::{Output, attempt, print, run};

use super::change::{Change, template_of, type_of};
use crate::step::Step;

pub(super) fn check(step: &Step) -> Result {
    let directories = run(&["systemd-analyze", "unit-paths"])?.stdout;
    let scratch = tempfile::tempdir().map_err(|error| Error::file("write to", &std::env::temp_dir(), error))?;
    let (mut units, mut stand_ins) = (BTreeSet::new(), BTreeSet::new());
    for path in step.listed() {
        match Change::of(path) {
            Change::Unit(name) | Change::DropIn(name) if is_loadable(name, &directories) => {
                units.extend([name.to_owned()])
            }
            // systemd reads a drop-in only for a unit.
            Change::DropIn(name) if path.exists() => {
                let file = scratch.path().join(stand_in(name));
                std::fs::write(&file, "[Unit]\n").map_err(|error| Error::file("write", &file, error))?;
                stand_ins.insert(file.display().to_string());
            }
            _ => {}
        }
    }
    verify(&stand_ins, step)?;
    match verify(&units, step)? {
        Some(output) if !output.is_success => return fail(output.stderr),
        Some(output) => output.stderr.lines().filter(|line| is_about_change(line, step)).for_each(print),
        None => {}
    }
    let is_unit_file = |path: &Path| matches!(Change::of(path), Change::Unit(_) | Change::DropIn(_));
    for path in step.listed().filter(|path| is_unit_file(path) && files::is_private(path)) {
        print(&format!("warning: systemd shows {} to every user; put secrets into an EnvironmentFile", path.display()));
    }
    Ok(())
}

/// Fails if a line of a changed file is ignored.
fn verify(units: &BTreeSet<String>, step: &Step) -> Result<Option<Output>> {
    if units.is_empty() {
        return Ok(None);
    }
    let mut argv = vec!["systemd-analyze", "verify", "--man=no", "--"];
    argv.extend(units.iter().map(String::as_str));
    let output = attempt(&argv)?;
    let is_ignored = |line: &&str| is_about_change(line, step) && line.to_ascii_lowercase().contains("ignoring");
    fail_on(output.stderr.lines().filter(is_ignored).collect::<BTreeSet<&str>>())?;
    Ok(Some(output))
}

fn is_about_change(line: &str, step: &Step) -> bool {
    line.split_once(':').is_some_and(|(file, _)| step.lists(Path::new(file)))
}

/// True if the unit has a file, and is not masked.
fn is_loadable(name: &str, directories: &str) -> bool {
    let find = |name: &str| directories.lines().find_map(|directory| Path::new(directory).join(name).metadata().ok());
    find(name).or_else(|| find(&template_of(name))).is_some_and(|file| file.len() > 0)
}

/// The name of a unit to which the drop-ins of this directory apply.
fn stand_in(directory: &str) -> String {
    match directory.rsplit_once('.') {
        Some((stem, _)) if !stem.ends_with('-') => directory.to_owned(),
        prefix => format!("{}any.{}", prefix.unwrap_or_default().0, type_of(directory)),
    }
}
