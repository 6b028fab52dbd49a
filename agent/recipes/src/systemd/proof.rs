//! Whether the running units have the installed files. This applies to the units of all services.
//!
//! A unit has loaded each of its files that is older than its start. A note keeps their digests. So a file that is
//! written again with the same content, as by a rollback, still counts as loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::unit::Unit;
use ec_wire::timestamps;
use sha2::{Digest as _, Sha256};

use super::change::type_of;
use super::decide::{ends_by_itself, is_inactive, is_spared, is_wrapper_of_package};
use super::start_files::StartFiles;
use super::{ignored, is_failing, mounts, overrides, settings, timers, with_instances};
use crate::nftables::is_firewall;
use crate::note::Note;
use crate::step::Step;

/// The beginnings of the keys that a running unit follows after `daemon-reload`.
const FOLLOWED: [&str; 12] = [
    "ExecReload",
    "ExecStop",
    "Restart",
    "Timeout",
    "Kill",
    "SuccessExitStatus",
    "StartLimit",
    "MemoryMax",
    "MemoryHigh",
    "CPUQuota",
    "CPUWeight",
    "TasksMax",
];

/// By file.
type Digests = BTreeMap<PathBuf, String>;

/// What one start of a unit has loaded.
#[derive(serde::Serialize, serde::Deserialize)]
struct Loaded {
    invocation: String,
    digests: Digests,
}

pub(super) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let units = with_instances(&step.units)?;
    let mut found = mounts::prove(&units, step);
    for unit in units.iter().filter(|unit| unit.get("LoadState") == "loaded") {
        let id = unit.get("Id");
        found.extend(overrides::find(id, &settings::of_unit(unit), &step.installed));
        found.extend(ignored::exports(unit, step));
        if type_of(id) == "timer" {
            found.extend(timers::without_next_run(unit, step)?);
        }
        if is_wrapper_of_package(unit) {
            found.extend(ignored::settings_of_wrapper(unit, &units, &step.installed));
            continue;
        }
        // The next start has the files. Restarting the firewall would remove the rules of all programs.
        let can_be_outdated = matches!(type_of(id), "service" | "socket") && !is_firewall(id);
        if !can_be_outdated || is_inactive(unit) || unit.is_oneshot() || ends_by_itself(unit, &units) {
            continue;
        }
        let start_files = StartFiles::of(unit);
        let mut outdated = outdated_files(unit, &start_files);
        // It may have failed within the second before its files were taken back.
        if step.undoes.is_some() && is_failing(unit) {
            outdated.extend(step.listed().filter(|file| start_files.contains(file)).map(Path::to_owned));
        }
        let may_restart = type_of(id) == "service" && !is_spared(unit, &units) && nix::unistd::geteuid().is_root();
        for file in outdated {
            let real = file.canonicalize().unwrap_or_else(|_| file.clone());
            if !step.installed.contains(&file) && !step.installed.contains(&real) && !step.lists(&file) {
                continue;
            }
            let restarts = may_restart && start_files.contains(&file);
            found.push(Discrepancy {
                cause: if restarts { Cause::NeedsRestart } else { Cause::NotLoaded },
                subject: id.to_owned(),
                committed: String::new(),
                message: format!("{id} reads {} only at its start, and has started before it changed", file.display()),
                files: BTreeSet::from([file]),
                remedy: format!("run `systemctl restart {id}`"),
            });
        }
    }
    Ok(found)
}

/// Returns the files that have changed, come or gone since the unit's start.
fn outdated_files(unit: &Unit, start_files: &StartFiles) -> BTreeSet<PathBuf> {
    let Some(started) = start_of(unit) else { return BTreeSet::new() };
    let present = digests(unit, start_files);
    let note = Note::new(&format!("{}.loaded", unit.get("Id")));
    let invocation = unit.get("InvocationID").to_owned();
    let noted = note.read::<Loaded>().filter(|noted| noted.invocation == invocation);
    let loaded = noted.unwrap_or_else(|| {
        let mut loaded = Loaded { invocation, digests: present.clone() };
        loaded.digests.retain(|file, _| is_older(file, started));
        note.write(&loaded);
        loaded
    });
    let all = present.keys().chain(loaded.digests.keys());
    all.filter(|file| present.get(*file) != loaded.digests.get(*file)).cloned().collect()
}

/// A file from the future says only that the clock was set back.
fn is_older(file: &Path, started: SystemTime) -> bool {
    files::modified(file).is_some_and(|modified| modified <= started || modified > SystemTime::now())
}

fn digests(unit: &Unit, start_files: &StartFiles) -> Digests {
    let mut contents: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    // A generator writes its units anew at each `daemon-reload`, so their source stands for them.
    let source = unit.get("SourcePath");
    for setting in settings::of_unit(unit) {
        let is_followed = FOLLOWED.iter().any(|start| setting.key.starts_with(start));
        if matches!(setting.section.as_str(), "Service" | "Socket") && !is_followed {
            let is_generated = !source.is_empty() && setting.file == Path::new(unit.get("FragmentPath"));
            let file = if is_generated { source.into() } else { setting.file };
            contents.entry(file).or_default().extend(format!("{}={}\n", setting.key, setting.value).bytes());
        }
    }
    for file in start_files.existing() {
        let content = std::fs::read(&file).unwrap_or_default();
        contents.insert(file, content);
    }
    contents.into_iter().map(|(file, content)| (file, hex::encode(Sha256::digest(content)))).collect()
}

/// Returns the end of the second in which the unit has last started.
pub(super) fn start_of(unit: &Unit) -> Option<SystemTime> {
    let keys = ["InactiveExitTimestamp", "ExecMainStartTimestamp"];
    Some(keys.iter().filter_map(|key| parse_time(unit.get(key))).max()? + Duration::from_secs(1))
}

/// Reads `Thu 2026-01-01 09:00:00 UTC`.
fn parse_time(text: &str) -> Option<SystemTime> {
    let (_weekday, time) = text.strip_suffix(" UTC")?.split_once(' ')?;
    timestamps::parse(&format!("{time}Z"))?.try_into().ok()
}
