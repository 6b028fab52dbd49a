//! A service without its last file would fail, or run with defaults. That is mostly a mistake, such as a misspelt
//! directory. So only a retirement may remove that file, or a revert that returns to a time before the service had files.
//!
//! Invariant: the verdict depends on the history alone, and not on which of its revisions the node has seen.

use std::collections::BTreeSet;

use ec_wire::FailureCause;

use super::{Change, Plans};
use crate::machine::Context;
use crate::refusal::blame;
use crate::revisions::revision_in;
use crate::work::files::Removal;
use crate::{Refusal, Service, Setback};

/// How many commits are searched beyond those that the node lacks. An older removal of files is forgiven.
const SEARCHED_COMMITS: u64 = 200;

/// Guards the services that the plan leaves without files. Returns those that may lose them.
pub(super) async fn guard_plan(cx: &mut Context<'_>, plans: &Plans) -> Result<BTreeSet<String>, Setback> {
    let mut may_empty = BTreeSet::new();
    for old in plans.from.running() {
        if plans.to.get(&old.name).is_some_and(|new| loses_files(old, new)) {
            guard(cx, plans, &old.name).await?;
            may_empty.insert(old.name.clone());
        }
    }
    Ok(may_empty)
}

/// The last file may give way to an edit, and a service that has only edits may lose them.
fn loses_files(old: &Service, new: &Service) -> bool {
    !old.lacks_files && (new.is_idle || (new.lacks_files && new.declared_files == old.declared_files))
}

/// Guards the services whose installed files all leave, although they still install directories.
pub(super) async fn guard_installed(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    may_empty: &BTreeSet<String>,
) -> Result<(), Setback> {
    for name in change.compared.emptied.difference(may_empty) {
        if change.plans.to.get(name).is_some_and(|service| !service.directories().is_empty()) {
            guard(cx, change.plans, name).await?;
        }
    }
    Ok(())
}

async fn guard(cx: &mut Context<'_>, plans: &Plans, service: &str) -> Result<(), Setback> {
    // The removal of a service that retires takes its files. It may have been declared again since, without any.
    let retires = plans.from.get(service).is_some_and(|old| old.retires);
    if !plans.reverts(service) && !retires {
        return Err(refusal(cx, service, false).into());
    }
    let runs = plans.transition.from.of(service);
    let mut at = plans.transition.to.of(service).clone();
    // A stopped rollout and a restore take commits back without a commit.
    let is_lower = at.iter().any(|(repo, head)| head.revision < revision_in(runs, repo));
    let mut is_reverted = is_lower || !plans.transition.reverted.forked.is_empty();
    let lacked: u64 = at.iter().map(|(repo, head)| head.revision.saturating_sub(revision_in(runs, repo))).sum();
    let mut commits = lacked + SEARCHED_COMMITS;
    // A service that becomes idle also loses its rules for absent files.
    let counts_absent = plans.to.get(service).is_some_and(|new| new.is_idle);

    // Ask why it has no file, and again before each revert that has led there.
    loop {
        match cx.find_removal(service, &at, commits, counts_absent).await? {
            Removal::Revert(earlier) => {
                at = earlier;
                commits = SEARCHED_COMMITS;
                is_reverted = true;
            }
            Removal::Nothing | Removal::WithService if is_reverted => return Ok(()),
            Removal::WithService if retires => return Ok(()),
            _ => return Err(refusal(cx, service, is_reverted).into()),
        }
    }
}

fn refusal(cx: &Context<'_>, service: &str, is_reverted: bool) -> Refusal {
    let advice = if is_reverted {
        ", and had files before the reverted commit; commit a file for it"
    } else if cx.memory.settings.local.contains(service) {
        "; remove its `install` from agent.toml to keep what is there"
    } else {
        "; remove it from services.toml to keep its files, except those with secrets"
    };
    let why = format!("{service} would be left without any file{advice}");
    Refusal::new(why, blame(service, FailureCause::Change))
}
