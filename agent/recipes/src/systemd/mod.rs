//! The units in `/etc/systemd/system`.
//!
//! Invariant: only the update's list of changed files decides which units are touched. systemd's own
//! `NeedDaemonReload` cannot: since release 255 it is true for all units after any `enable --no-reload`.

pub(crate) mod change;
mod check;
mod decide;
mod ignored;
mod in_effect;
mod mounts;
mod overrides;
mod proof;
mod settings;
mod start_files;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_core::{Discrepancy, RecipeProperties};
use agent_machine::error::{Result, fail_on};
use agent_machine::systemctl;
use agent_machine::unit::Unit;

use crate::recipe::{ProofProperties, Recipe};
use crate::step::{Kind, Step};
use change::{Change, DIRECTORY};
pub use decide::is_restartable;
pub use in_effect::{changed_since_start, have_loaded};
pub use mounts::FSTAB;

pub(crate) const NAME: &str = "systemd";
const PROPERTIES: &str = "--property=Id,Names,Type,RemainAfterExit,LoadState,ActiveState,SubState,FragmentPath,\
    DropInPaths,EnvironmentFiles,Accept,Triggers,WantedBy,RequiredBy,RefuseManualStart,RefuseManualStop,Result,\
    ReloadResult,InvocationID,SourcePath,ExecMainStatus,RuntimeMaxUSec,InactiveExitTimestampMonotonic,\
    InactiveExitTimestamp,ExecMainStartTimestamp,ActiveExitTimestampMonotonic,\
    ExecStart,MainPID,Where,ConsistsOf,ExecMainExitTimestampMonotonic,StateChangeTimestampMonotonic";
const PATTERNS: [&str; 6] = ["*.service", "*.socket", "*.timer", "*.path", "*.target", "*.mount"];

pub(crate) struct Systemd;

impl Recipe for Systemd {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties { only_restarts: true, ..RecipeProperties::default() }
    }

    fn check(&self, step: &Step) -> Result {
        check::check(step)
    }

    fn reload(&self, step: &Step) -> Result {
        let paths = changed_paths(step);
        step.note("changed").write(&paths);
        let paths = in_effect::without_loaded(&step.service, paths);
        let changes: Vec<Change<'_>> = paths.iter().map(|path| Change::of(path)).collect();
        // A rollback has to start again what this reload stops.
        let note = step.note("stopped");
        let mut owed: BTreeSet<String> = note.read().unwrap_or_default();
        systemctl::daemon_reload()?;
        let units = show(names_in(&changes).into_iter().chain(owed.iter().map(String::as_str)))?;
        let actions = decide::actions(&changes, &units, &owed);
        owed.extend(actions.stop.iter().cloned());
        note.write(&owed);

        for unit in units.iter().filter(|unit| actions.remount.iter().any(|id| id == unit.get("Id"))) {
            mounts::remount(unit, step)?;
        }
        systemctl::act(&["stop"], &actions.stop)?;
        // systemd refuses a start after five others within ten seconds.
        let _ = systemctl::act(
            &["reset-failed"],
            &[&actions.stop[..], &actions.restart_sockets[..], &actions.restart[..]].concat(),
        );
        for (verb, units) in [
            (&["restart"][..], &actions.restart_sockets),
            (&["restart"][..], &actions.restart),
            (&["start", "--no-block"][..], &actions.begin),
        ] {
            systemctl::act(verb, units)?;
            owed.retain(|unit| !units.contains(unit));
            note.write(&owed);
        }
        Ok(())
    }

    fn probe(&self, step: &Step) -> Result {
        let paths = if step.kind == Kind::Verify { changed_paths(step) } else { Vec::new() };
        let changes: Vec<Change<'_>> = paths.iter().map(|path| Change::of(path)).collect();
        let counts = |unit: &&Unit| {
            let since = Duration::from_micros(unit.get("StateChangeTimestampMonotonic").parse().unwrap_or_default());
            match step.kind {
                Kind::Verify => decide::is_concerned(&changes, unit) && Some(since) >= step.reloaded,
                _ => has_own_files(unit),
            }
        };
        // Reading all units would keep systemd busy.
        let listed = systemctl::active_states(&["--state=failed,activating"])?;
        let units = properties(listed.keys().map(String::as_str).collect())?;
        let failed = units.iter().filter(|unit| is_failing(unit)).filter(counts).map(|unit| unit.get("Id"));
        fail_on(failed.map(|id| format!("{id} has failed; `journalctl -u {id}` may say why")))
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        proof::prove(step)
    }

    fn proof_properties(&self) -> ProofProperties {
        ProofProperties { shared_directory: Some(DIRECTORY), ..ProofProperties::default() }
    }
}

/// Returns the units and templates that these files belong to.
pub fn units_of_files(paths: &[String]) -> BTreeSet<String> {
    let mut units = BTreeSet::new();
    for path in paths {
        if let Change::Unit(name) | Change::DropIn(name) | Change::Link(name) = Change::of(Path::new(path))
            && name.contains('.')
            && !name.contains("-.")
        {
            units.insert(name.to_owned());
        }
    }
    units
}

/// Returns those of these units and their instances that have failed, or whose reload has.
pub fn failed_units(names: &[String]) -> Vec<String> {
    let mut units = with_instances(names).unwrap_or_default();
    units.retain(|unit| is_failing(unit) || !matches!(unit.get("ReloadResult"), "" | "success"));
    units.iter().map(|unit| unit.get("Id").to_owned()).collect()
}

/// Whether a unit, or one that it wraps, has failed.
pub fn is_down(name: &str) -> bool {
    with_instances(&[name.to_owned()]).unwrap_or_default().iter().any(is_failing)
}

fn is_failing(unit: &Unit) -> bool {
    unit.get("ActiveState") == "failed" || unit.get("SubState").starts_with("auto-restart")
}

/// Returns these units with their instances, such as the clusters of `postgresql`, and the sockets of templates.
fn with_instances(names: &[String]) -> Result<Vec<Unit>> {
    let mut patterns = Vec::new();
    for name in names {
        match name.split_once("@.") {
            Some((stem, kind)) => patterns.extend([format!("{stem}@*.{kind}"), format!("{stem}.socket")]),
            None => patterns.push(name.clone()),
        }
    }
    let mut units = properties(patterns.iter().map(String::as_str).collect())?;
    let wrappers = units.iter().filter(|unit| unit.get("Type") == "oneshot");
    let members = properties(wrappers.flat_map(|unit| unit.get("ConsistsOf").split_whitespace()).collect())?;
    units.extend(members);
    Ok(units)
}

/// A full disk can cost a rollback its list. That has the same files as the last reload's.
fn changed_paths(step: &Step) -> Vec<PathBuf> {
    match &step.changed {
        Some(changed) => changed.iter().cloned().collect(),
        None => step.note("changed").read().unwrap_or_default(),
    }
}

fn has_own_files(unit: &Unit) -> bool {
    let is_own = |path: &str| matches!(Change::of(Path::new(path)), Change::DropIn(name) if name.contains('.'));
    Path::new(unit.get("FragmentPath")).starts_with(DIRECTORY) || unit.get("DropInPaths").split(' ').any(is_own)
}

fn names_in<'a>(changes: &[Change<'a>]) -> Vec<&'a str> {
    let name = |change: &Change<'a>| match *change {
        Change::Unit(name) | Change::Link(name) if !name.contains("@.") => Some(name),
        _ => None,
    };
    changes.iter().filter_map(name).collect()
}

/// These units, and those that run or have failed.
fn show<'a>(named: impl Iterator<Item = &'a str>) -> Result<Vec<Unit>> {
    let mut names: Vec<&str> = named.collect();
    names.extend(PATTERNS);
    properties(names)
}

pub(super) fn properties(names: Vec<&str>) -> Result<Vec<Unit>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let shown = systemctl::run_in_utc(&[vec!["show", PROPERTIES, "--"], names].concat())?.stdout;
    Ok(distinct_units(shown.split("\n\n")))
}

/// Parses the paragraphs of `systemctl show`, in which a unit occurs once for each name that selects it.
pub(crate) fn distinct_units<'a>(paragraphs: impl Iterator<Item = &'a str>) -> Vec<Unit> {
    let by_id: BTreeMap<String, Unit> =
        paragraphs.map(Unit::parse).map(|unit| (unit.get("Id").to_owned(), unit)).collect();
    by_id.into_values().collect()
}
