//! The machine's own files: those that neither the agent nor a package has written.
//!
//! Invariant: with `existing = "keep"`, no step of a service runs while the update would change or remove such a file
//! without an operator's consent. So they are looked for before any prerequisite.

use std::collections::BTreeMap;
use std::sync::Arc;

use config_documents::schema::databases::role_of_password;
use ec_wire::name_lists::many_names;
use ec_wire::remedies::{WOULD_LOAD, WOULD_RECONFIGURE, WOULD_REPLACE, WOULD_SET_PASSWORD, WOULD_START};
use ec_wire::{FailureCause, StepReport};

use super::{Context, Step, checks, files, takeover};
use crate::Refusal;
use crate::refusal::{blame, warning_step};
use crate::transition::Course;
use crate::work::files::{Clash, FileWork, OwnFile, OwnSearch};

/// The files that one warning names. Servers shorten long warnings.
const NAMES_PER_WARNING: usize = 5;

pub(super) fn guard(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = takeover::classify(cx);
    steps.push(Step::listing("", search));
    steps
}

fn search(cx: &mut Context<'_>) -> Vec<Step> {
    let mut layers = files::layers(cx);
    layers.is_limited &= cx.run.from.is_declared_like(&cx.run.to);
    let search = OwnSearch {
        from: cx.run.transition.from.clone(),
        to: cx.run.transition.to.clone(),
        plan: Arc::clone(&cx.run.to),
        layers,
        sources: cx.ledger.footprint.sources.keys().cloned().collect(),
        takeovers: cx.run.takeovers.clone(),
        // A repair says nothing about the target that waits.
        is_remembered: cx.run.course() == Course::Update,
        // A refusal in a ring reverts the commit, and the operator decides afterwards.
        outlasts_target: cx.run.transition.in_rings,
    };
    vec![Step::of_node(FileWork::FindOwn(Box::new(search))).found(judge)]
}

/// An installation of packages may have taken minutes.
pub(super) fn guard_again(cx: &mut Context<'_>) -> Vec<Step> {
    if cx.memory.got_packages.is_empty() { Vec::new() } else { search(cx) }
}

fn judge(cx: &mut Context<'_>, found: Vec<OwnFile>) {
    if cx.run.course() == Course::Trial {
        found.iter().for_each(|file| name_in_trial(cx, file));
    }
    let kept: Vec<&OwnFile> = found.iter().filter(|file| is_kept(cx, file)).collect();
    let Some(service) = kept.iter().map(|file| &file.service).min() else { return };
    let mut by_clash: BTreeMap<Clash, Vec<&str>> = BTreeMap::new();
    for file in kept.iter().filter(|file| file.service == *service) {
        by_clash.entry(file.clash).or_default().push(&file.path);
    }
    let reasons: Vec<String> = by_clash.iter().map(|(clash, paths)| reason(*clash, paths)).collect();
    let why = format!("{service} waits, because {}", reasons.join(", and "));
    cx.refuse(Refusal::new(why, blame(service, FailureCause::Edits)).transient());
}

fn reason(clash: Clash, paths: &[&str]) -> String {
    let files = if paths.len() == 1 { "file" } else { "files" };
    let names = many_names(paths);
    match clash {
        Clash::Replaced => format!("{WOULD_REPLACE} {files} {names}"),
        Clash::Reconfigured => format!("{WOULD_RECONFIGURE} {names}"),
        Clash::Unloaded => format!("{WOULD_LOAD} {files} {names} for the first time"),
        Clash::Started => format!("{WOULD_START} {files} {names}"),
        Clash::Password => {
            let roles: Vec<&str> = paths.iter().filter_map(|path| role_of_password(path)).collect();
            format!("{WOULD_SET_PASSWORD} {}", many_names(&roles))
        }
    }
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
    if file.clash != Clash::Replaced {
        return;
    }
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

/// Warns of the files that a revert or a return has left as they were, because their originals are not saved.
pub(super) fn report_lost(cx: &mut Context<'_>) -> Vec<Step> {
    for (service, paths) in &cx.run.compared.lost_originals {
        let paths: Vec<&str> = paths.iter().map(|path| path.as_str()).collect();
        let warning = |some| format!("not reverted, because no copy of the original is saved: {}", many_names(some));
        let warnings: Vec<String> = paths.chunks(NAMES_PER_WARNING).map(warning).collect();
        cx.run.reports.push(warning_step(service, "files", &warnings));
    }
    Vec::new()
}

fn by_service<'f>(files: impl Iterator<Item = &'f OwnFile>) -> BTreeMap<&'f str, Vec<&'f str>> {
    let mut paths: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for file in files {
        paths.entry(&file.service).or_default().push(&file.path);
    }
    paths
}
