//! The machine's own files: those that neither the agent nor a package has written.
//!
//! Invariant: with `existing = "keep"`, no step of a service runs while the update would change or remove such a file
//! without an operator's consent. So they are looked for before any prerequisite.

use std::collections::BTreeMap;
use std::sync::Arc;

use config_documents::schema::databases::role_of_password;
use ec_wire::FailureCause;
use ec_wire::name_lists::many_names;
use ec_wire::remedies::{WOULD_LOAD, WOULD_RECONFIGURE, WOULD_REPLACE, WOULD_SET_PASSWORD, WOULD_START};

use super::{Change, Plans, Takeovers, files, sources, takeover};
use crate::machine::Context;
use crate::refusal::blame;
use crate::transition::{Course, Transition};
use crate::work::files::{Clash, OwnFile, OwnSearch};
use crate::{Halt, Refusal, Setback};

/// The files that one warning names. Servers shorten long warnings.
const NAMES_PER_WARNING: usize = 5;

/// Returns what the first installations take over.
pub(super) async fn guard(cx: &mut Context<'_>, plans: &Plans) -> Result<Takeovers, Setback> {
    let takeovers = takeover::classify(cx, plans).await?;
    search(cx, plans, &takeovers).await?;
    Ok(takeovers)
}

/// An installation of packages may have taken minutes.
pub(super) async fn guard_again(cx: &mut Context<'_>, plans: &Plans, takeovers: &Takeovers) -> Result<(), Setback> {
    if cx.memory.got_packages.is_empty() { Ok(()) } else { search(cx, plans, takeovers).await }
}

async fn search(cx: &mut Context<'_>, plans: &Plans, takeovers: &Takeovers) -> Result<(), Setback> {
    let mut layers = files::layers(cx, &plans.transition);
    layers.is_limited &= plans.from.is_declared_like(&plans.to);
    let search = OwnSearch {
        from: plans.transition.from.clone(),
        to: plans.transition.to.clone(),
        plan: Arc::clone(&plans.to),
        layers,
        sources: sources::paths(&cx.ledger.footprint, None).into_iter().collect(),
        takeovers: takeovers.clone(),
        // A repair says nothing about the target that waits.
        is_remembered: plans.course() == Course::Update,
        // A refusal in a ring may pin the commit, and the operator decides afterwards.
        outlasts_target: plans.transition.in_rings,
    };
    let found = cx.find_own(search).await?;
    if plans.course() == Course::Trial {
        found.iter().for_each(|file| name_in_trial(cx, plans, file));
    }

    let kept: Vec<&OwnFile> = found.iter().filter(|file| is_kept(cx, plans, file)).collect();
    let Some(service) = kept.iter().map(|file| &file.service).min() else { return Ok(()) };
    let mut by_clash: BTreeMap<Clash, Vec<&str>> = BTreeMap::new();
    for file in kept.iter().filter(|file| file.service == *service) {
        by_clash.entry(file.clash).or_default().push(&file.path);
    }
    let reasons: Vec<String> = by_clash.iter().map(|(clash, paths)| reason(*clash, paths)).collect();
    let why = format!("{service} waits, because {}", reasons.join(", and "));
    Err(Refusal::new(why, blame(service, FailureCause::Edits)).transient().into())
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
fn is_kept(cx: &Context<'_>, plans: &Plans, file: &OwnFile) -> bool {
    let revert = plans.transition.reverted.services.get(&file.service);
    let is_reverted =
        revert.is_some_and(|revert| file.has_returned || (file.was_installed && revert.files.contains(&file.path)));
    cx.memory.settings.keeps_own_files && !file.is_discarded && !is_reverted
}

fn name_in_trial(cx: &mut Context<'_>, plans: &Plans, file: &OwnFile) {
    let OwnFile { service, path, .. } = file;
    if file.clash != Clash::Replaced {
        return;
    }
    let fate =
        if is_kept(cx, plans, file) { "stays until it is adopted or discarded" } else { "would be saved and replaced" };
    cx.account.remark_once(service, format!("this machine's own file {path} {fate}"));
}

/// Warns of the files that the update has replaced.
pub(super) async fn report(cx: &mut Context<'_>, transition: &Transition) -> Result<(), Halt> {
    let replaced = cx.note_replaced(files::layers(cx, transition).untouched).await?;
    let mut by_service: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for file in &replaced {
        by_service.entry(&file.service).or_default().push(&file.path);
    }
    for (service, paths) in by_service {
        warn(cx, service, "saved and replaced this machine's own", &paths);
    }
    Ok(())
}

/// Warns of the files that a revert or a return has left as they were, because their originals are not saved.
pub(super) fn report_lost(cx: &mut Context<'_>, change: &Change<'_>) {
    for (service, paths) in &change.compared.lost_originals {
        let paths: Vec<&str> = paths.iter().map(|path| path.as_str()).collect();
        warn(cx, service, "not reverted, because no copy of the original is saved:", &paths);
    }
}

fn warn(cx: &mut Context<'_>, service: &str, what: &str, paths: &[&str]) {
    let warnings: Vec<String> =
        paths.chunks(NAMES_PER_WARNING).map(|some| format!("{what} {}", many_names(some))).collect();
    cx.account.warn(service, "files", &warnings);
}
