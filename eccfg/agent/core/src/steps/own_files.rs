//! The machine's own files: those that neither the agent nor a package has written.
//!
//! Invariant: with `existing = "keep"`, no step of a service runs while the update would change or remove such a file
//! without an operator's consent. So they are looked for before any prerequisite.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_api::name_lists::many_names;
use cluster_api::{FailureCause, StepReport};

use super::{Context, Step, checks, files};
use crate::refusal::{blame, warning_step};
use crate::transition::Course;
use crate::work::files::{FileWork, OwnFile, OwnSearch};
use crate::work::units::{UnitState, UnitWork};
use crate::{Refusal, Service};

/// The files that one warning names. Servers shorten long warnings.
const NAMES_PER_WARNING: usize = 5;

pub(super) fn guard(cx: &mut Context<'_>) -> Vec<Step> {
    let mut layers = files::layers(cx);
    layers.is_limited &= cx.run.from.is_declared_like(&cx.run.to);
    let search = OwnSearch {
        from: cx.run.transition.from.clone(),
        to: cx.run.transition.to.clone(),
        plan: Arc::clone(&cx.run.to),
        layers,
        sources: cx.ledger.footprint.sources.keys().cloned().collect(),
        // A repair says nothing about the target that waits.
        is_remembered: cx.run.course() == Course::Update,
        // A refusal in a ring reverts the commit, and the operator decides afterwards.
        outlasts_target: cx.run.transition.in_rings,
    };
    vec![Step::of_node(FileWork::FindOwn(Box::new(search))).found(judge)]
}

/// An installation of packages may have taken minutes.
pub(super) fn guard_again(cx: &mut Context<'_>) -> Vec<Step> {
    if cx.memory.got_packages.is_empty() { Vec::new() } else { guard(cx) }
}

fn judge(cx: &mut Context<'_>, found: Vec<OwnFile>) {
    if cx.run.course() == Course::Trial {
        found.iter().for_each(|file| name_in_trial(cx, file));
    }
    let kept = by_service(found.iter().filter(|file| is_kept(cx, file)));
    let Some((service, paths)) = kept.first_key_value() else { return };
    let files = if paths.len() == 1 { "file" } else { "files" };
    let why = format!("{service} waits, because it would replace this machine's own {files} {}", many_names(paths));
    cx.refuse(Refusal::new(why, blame(service, FailureCause::Edits)).transient());
}

/// A repair by hand does not block a revert. A file from before the node joined does, also if the reverted commit is older.
fn is_kept(cx: &Context<'_>, file: &OwnFile) -> bool {
    let revert = cx.run.transition.reverted.services.get(&file.service);
    let is_reverted =
        revert.is_some_and(|revert| file.has_returned || (file.was_installed && revert.files.contains(&file.path)));
    cx.memory.settings.keeps_own_files && !file.is_discarded && !is_reverted
}

fn name_in_trial(cx: &mut Context<'_>, file: &OwnFile) {
    let OwnFile { service, path, .. } = file;
    let fate = if is_kept(cx, file) { "stays until it is adopted or discarded" } else { "would be saved and replaced" };
    let output = format!("this machine's own file {path} {fate}");
    let service = service.clone();
    checks::report_once(cx, StepReport { service, step: "check".into(), ok: true, exit: None, duration_ms: 0, output });
}

/// Warns of the files that the update has replaced.
pub(super) fn report(cx: &mut Context<'_>) -> Vec<Step> {
    vec![Step::of_node(FileWork::NoteReplaced(files::layers(cx).untouched)).found(|cx, replaced: Vec<OwnFile>| {
        for (service, paths) in by_service(replaced.iter()) {
            let warning = |some| format!("saved and replaced this machine's own {}", many_names(some));
            let warnings: Vec<String> = paths.chunks(NAMES_PER_WARNING).map(warning).collect();
            cx.run.reports.push(warning_step(service, "files", &warnings));
        }
    })]
}

/// Says how a first installation changes units that the machine had. Added files can do that as much as replaced ones.
pub(super) fn warn_of_takeover(cx: &mut Context<'_>, service: &str, units: &[UnitState]) {
    if !cx.memory.settings.keeps_own_files || cx.run.from.runs(service) {
        return;
    }
    let added: Vec<&str> = cx.run.compared.added.get(service).into_iter().flatten().map(|path| path.as_str()).collect();
    let mut warnings = Vec::new();
    for unit in units.iter().filter(|unit| !cx.ledger.footprint.units.contains_key(&unit.name)) {
        if unit.is_running && !added.is_empty() {
            warnings.push(format!(
                "{} ran here before, and now has the repository's {}",
                unit.name,
                many_names(&added)
            ));
        } else if unit.is_disabled
            && !unit.is_running
            && added.is_empty()
            && cx.run.compared.installed.contains(service)
        {
            warnings.push(format!("{} was stopped and disabled here, and is started", unit.name));
        }
    }
    if !warnings.is_empty() {
        cx.run.reports.push(warning_step(service, "files", &warnings));
    }
}

fn by_service<'f>(files: impl Iterator<Item = &'f OwnFile>) -> BTreeMap<&'f str, Vec<&'f str>> {
    let mut paths: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for file in files {
        paths.entry(&file.service).or_default().push(&file.path);
    }
    paths
}

/// Finds the services whose units run with the very files already. Taking those over needs no restart.
pub(super) fn find_in_force(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| may_be_in_force(cx, service)) {
        let name = service.name.clone();
        let work = UnitWork::HaveLoaded { service: name.clone(), units: service.reloaded_units.clone() };
        steps.push(Step::of(&service.name, work).found(|cx, have_loaded: bool| {
            cx.run.in_force.extend(have_loaded.then_some(name));
        }));
    }
    steps
}

/// Whether only its installed files could need a restart.
fn may_be_in_force(cx: &Context<'_>, service: &Service) -> bool {
    let name = &service.name;
    let has_set_up = cx.run.reports.iter().any(|report| report.service == *name && report.step == "setup");
    let has_other_causes =
        has_set_up || !service.paths.is_empty() || cx.ledger.footprint.memberships.contains_key(name);
    let is_redeclared = cx.run.from.runs(name) && cx.run.difference.redeclared.contains(name);
    service.only_restarts() && !has_other_causes && !is_redeclared && !cx.ledger.unverified.contains_key(name)
}
