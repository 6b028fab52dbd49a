//! A service without its last file would fail, or run with defaults. That is mostly a mistake, such as a misspelt
//! directory. So only a retirement may remove that file, or a revert that returns to a time before the service had files.
//!
//! Invariant: the verdict depends on the history alone, and not on which of its revisions the node has seen.

use std::sync::Arc;

use ec_wire::FailureCause;

use super::{Context, Step};
use crate::refusal::blame;
use crate::revisions::revision_in;
use crate::work::queries::{Query, Removal};
use crate::{Heads, Refusal, Service};

/// How many commits are searched beyond those that the node lacks. An older removal of files is forgiven.
const SEARCHED_COMMITS: u64 = 200;

/// Guards the services that the plan leaves without files.
pub(super) fn guard_plan(cx: &mut Context<'_>) -> Vec<Step> {
    let is_emptied = |old: &&Arc<Service>| cx.run.to.get(&old.name).is_some_and(|new| loses_files(old, new));
    cx.run.from.running().filter(is_emptied).map(|old| guard(old.name.clone())).collect()
}

/// The last file may give way to an edit, and a service that has only edits may lose them.
fn loses_files(old: &Service, new: &Service) -> bool {
    !old.lacks_files && (new.is_idle || (new.lacks_files && new.declared_files == old.declared_files))
}

/// Guards the services whose installed files all leave, although they still install directories.
pub(super) fn guard_installed(cx: &mut Context<'_>) -> Vec<Step> {
    let installs = |name: &&String| cx.run.to.get(name).is_some_and(|service| !service.directories().is_empty());
    cx.run.compared.emptied.difference(&cx.run.may_empty).filter(installs).cloned().map(guard).collect()
}

fn guard(service: String) -> Step {
    Step::listing("", |cx| {
        let transition = &cx.run.transition;
        if !transition.reverted.services.contains_key(&service) && !retires(cx, &service) {
            return refuse(cx, &service, false);
        }
        let runs = transition.from.of(&service);
        let target = transition.to.of(&service).clone();
        // A stopped rollout and a restore take commits back without a commit.
        let is_lower = target.iter().any(|(repo, head)| head.revision < revision_in(runs, repo));
        let is_reverted = is_lower || !transition.reverted.forked.is_empty();
        let lacked =
            target.iter().map(|(repo, head)| head.revision.saturating_sub(revision_in(runs, repo))).sum::<u64>();
        trace(cx, service, target, lacked + SEARCHED_COMMITS, is_reverted)
    })
}

/// Asks why a service has no file at some revisions. `is_reverted`: a revert has led back to them.
fn trace(cx: &Context<'_>, service: String, at: Heads, commits: u64, is_reverted: bool) -> Vec<Step> {
    // A service that becomes idle also loses its rules for absent files.
    let counts_absent = cx.run.to.get(&service).is_some_and(|new| new.is_idle);
    let query = Query::Removal { service: service.clone(), at, commits, counts_absent };
    vec![Step::of_node(query).then(move |cx, removal| match removal {
        Removal::Revert(earlier) => trace(cx, service, earlier, SEARCHED_COMMITS, true),
        Removal::Nothing | Removal::WithService if is_reverted => allow(cx, service),
        Removal::WithService if retires(cx, &service) => allow(cx, service),
        _ => refuse(cx, &service, is_reverted),
    })]
}

/// Whether the removal of a service takes its files. It may have been declared again since, without any.
fn retires(cx: &Context<'_>, service: &str) -> bool {
    cx.run.from.get(service).is_some_and(|old| old.retires)
}

fn allow(cx: &mut Context<'_>, service: String) -> Vec<Step> {
    cx.run.may_empty.insert(service);
    Vec::new()
}

fn refuse(cx: &mut Context<'_>, service: &str, is_reverted: bool) -> Vec<Step> {
    let advice = if is_reverted {
        ", and had files before the reverted commit; commit a file for it"
    } else if cx.memory.settings.local.contains(service) {
        "; remove its `install` from agent.toml to keep what is there"
    } else {
        "; remove it from services.toml to keep its files, except those with secrets"
    };
    let why = format!("{service} would be left without any file{advice}");
    cx.refuse(Refusal::new(why, blame(service, FailureCause::Change)));
    Vec::new()
}
