//! Commits that are reverted unless they are confirmed in time.
//!
//! A request first announces that its commit needs a confirmation, by the idempotency key. The time begins with
//! the entry of the commit, so it also runs if the commit has cut off its author, and the leader.

use std::collections::{BTreeMap, BTreeSet};

use cluster::units::HumanDuration;
use repos::Change;

use super::step::set_reverts;
use crate::entry::{Author, ConfirmationRecord, IdempotencyKey, Op, RepoName, RevertRecord, RevertsRecord, Rollout};
use crate::error::{Error, Result};
use crate::state::{State, View};

/// How long an announced commit may take.
const ANNOUNCED_MS: u64 = 60 * 60 * 1000;

/// The result of a confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// By repository.
    pub revisions: BTreeMap<RepoName, u64>,
    /// Subclusters in which rings are still to come. The time begins anew there.
    pub to_come: Vec<RepoName>,
}

/// Announces a commit that needs a confirmation.
pub(crate) fn announce(view: &View, author: &Author, key: &str, within_ms: u64) -> Op {
    let mut record = view.reverts.as_ref().clone();
    record.confirmations.retain(|known| (&known.user, known.key.as_str()) != (&author.user, key));
    record.confirmations.push(ConfirmationRecord {
        user: author.user.clone(),
        key: key.to_owned(),
        author: author.to_string(),
        within_ms,
        revisions: BTreeMap::new(),
        deadline_clock_ms: Some(view.clock_now_ms().saturating_add(ANNOUNCED_MS)),
    });
    set_reverts(view, record)
}

/// Whether the commit of a request needs a confirmation.
pub(crate) fn is_announced(view: &View, key: &IdempotencyKey) -> bool {
    view.reverts.confirmations.iter().any(|known| (&known.user, &known.key) == (&key.user, &key.key))
}

/// Withdraws the announcement of a commit that has not happened.
pub(crate) fn forget(view: &View, author: &Author, key: &str) -> Option<Op> {
    let is_its = |known: &ConfirmationRecord| {
        (&known.user, known.key.as_str()) == (&author.user, key) && known.revisions.is_empty()
    };
    view.reverts.confirmations.iter().any(is_its).then(|| remove(view, is_its))
}

fn remove(view: &View, is_done: impl Fn(&ConfirmationRecord) -> bool) -> Op {
    let mut record = view.reverts.as_ref().clone();
    record.confirmations.retain(|known| !is_done(known));
    set_reverts(view, record)
}

pub(super) fn is_in(confirmation: &ConfirmationRecord, rollout: &Rollout) -> bool {
    confirmation.revisions.iter().any(|(repo, revision)| rollout.brings(repo, *revision))
}

/// Whether a rollout waits for the confirmation of a commit. It does not wait for other subclusters, which
/// may be frozen: their rings ask for a confirmation of their own, and without it the commit is reverted
/// here, too.
pub(super) fn is_owed(view: &View, rollout: &Rollout) -> bool {
    let is_asked = |confirmation: &ConfirmationRecord| confirmation.deadline_clock_ms.is_some();
    view.reverts.confirmations.iter().any(|confirmation| is_asked(confirmation) && is_in(confirmation, rollout))
}

/// The time of each commit in a rollout begins anew with each ring.
pub(super) fn begin_anew(view: &View, rollout: &Rollout, clock_ms: u64) -> Option<Op> {
    restart_some(view, clock_ms, |confirmation| is_in(confirmation, rollout))
}

/// Restarts the time of commits that were confirmed before all nodes had them, if the others got them without a
/// ring: their subcluster has lost its policy or its nodes. Otherwise the rollouts would wait for ever.
pub(super) fn restart(view: &View, clock_ms: u64) -> Option<Op> {
    restart_some(view, clock_ms, |confirmation| {
        confirmation.deadline_clock_ms.is_none()
            && arrivals(view, confirmation).all(|(_, arrival)| arrival == Arrival::Everywhere)
    })
}

fn restart_some(view: &View, clock_ms: u64, selects: impl Fn(&ConfirmationRecord) -> bool) -> Option<Op> {
    if !view.reverts.confirmations.iter().any(&selects) {
        return None;
    }
    let mut record = view.reverts.as_ref().clone();
    for confirmation in record.confirmations.iter_mut().filter(|confirmation| selects(confirmation)) {
        confirmation.deadline_clock_ms = Some(clock_ms.saturating_add(confirmation.within_ms));
    }
    Some(set_reverts(view, record))
}

/// How far a revision has got in a subcluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Arrival {
    Waiting,
    InRing,
    Everywhere,
}

fn arrival(view: &View, subcluster: &RepoName, repo: &RepoName, revision: u64) -> Arrival {
    let known = view.targets[subcluster].record.repos.get(repo);
    if known.is_some_and(|head| head.revision >= revision) {
        return Arrival::Everywhere;
    }
    let rollout = view.rollouts.get(subcluster).and_then(|record| record.newest.as_ref());
    match rollout.filter(|rollout| rollout.is_running() && rollout.brings(repo, revision)) {
        Some(rollout) if rollout.is_in_last_ring() => Arrival::Everywhere,
        Some(_) => Arrival::InRing,
        None => Arrival::Waiting,
    }
}

fn arrivals<'a>(view: &'a View, confirmation: &'a ConfirmationRecord) -> impl Iterator<Item = (&'a RepoName, Arrival)> {
    confirmation.revisions.iter().flat_map(move |(repo, revision)| {
        let concerned = view.targets.keys().filter(move |name| repo.is_global() || *name == repo);
        concerned.map(move |name| (name, arrival(view, name, repo, *revision)))
    })
}

/// Whether the time of a commit runs: it does not while another rollout comes first.
fn has_begun(view: &View, confirmation: &ConfirmationRecord) -> bool {
    arrivals(view, confirmation).any(|(_, arrival)| arrival != Arrival::Waiting)
}

/// How long a revision may still wait for its confirmation. `None` also if it was confirmed in the rings so far.
pub(crate) fn confirm_within(view: &View, repo: &RepoName, revision: u64) -> Option<HumanDuration> {
    let found = view.reverts.confirmations.iter().find(|found| found.revisions.get(repo) == Some(&revision))?;
    let left_ms = found.deadline_clock_ms?.saturating_sub(view.clock_now_ms());
    let left_ms = if has_begun(view, found) { left_ms } else { found.within_ms };
    Some(HumanDuration::from_secs(left_ms.div_ceil(1000)))
}

/// Turns confirmations that are due into reverts.
pub(super) fn expire(view: &View, clock_ms: u64) -> Option<Vec<Op>> {
    let is_due = |confirmation: &ConfirmationRecord| {
        (confirmation.revisions.is_empty() || has_begun(view, confirmation))
            && confirmation.deadline_clock_ms.is_some_and(|deadline| deadline <= clock_ms)
    };
    if !view.reverts.confirmations.iter().any(is_due) {
        return None;
    }
    let mut record = view.reverts.as_ref().clone();
    let (due, left): (Vec<_>, Vec<_>) = record.confirmations.into_iter().partition(is_due);
    record.confirmations = left;
    for confirmation in due.into_iter().filter(|confirmation| !confirmation.revisions.is_empty()) {
        let within = HumanDuration::from_millis(confirmation.within_ms);
        record.reverts.push(as_revert(&confirmation, format!("It was not confirmed within {within}.")));
    }
    Some(vec![set_reverts(view, record)])
}

fn as_revert(confirmation: &ConfirmationRecord, why: String) -> RevertRecord {
    let range = |(repo, revision): (&RepoName, &u64)| (repo.clone(), (revision - 1, *revision));
    RevertRecord { ranges: confirmation.revisions.iter().map(range).collect(), why, obstacle: None }
}

/// Reverts the commits of a repository that wait for their confirmation.
pub(super) fn revert_now(view: &View, repo: &RepoName, why: &str) -> Option<Op> {
    let mut record: RevertsRecord = view.reverts.as_ref().clone();
    let (aborted, left): (Vec<_>, Vec<_>) =
        record.confirmations.into_iter().partition(|confirmation| confirmation.revisions.contains_key(repo));
    record.confirmations = left;
    record.reverts.extend(aborted.iter().map(|confirmation| as_revert(confirmation, why.to_owned())));
    (!aborted.is_empty()).then(|| set_reverts(view, record))
}

/// Confirms the commit of a revision, or the newest one that waits for it. `None` if there is none.
pub(crate) fn confirm(view: &View, repo: &RepoName, revision: Option<u64>) -> Option<(Op, Confirmed)> {
    let waits = |confirmation: &&ConfirmationRecord| match (confirmation.revisions.get(repo), revision) {
        (Some(known), Some(wanted)) => *known == wanted,
        (known, None) => known.is_some(),
        (None, _) => false,
    };
    let found =
        view.reverts.confirmations.iter().filter(waits).max_by_key(|found| found.revisions.get(repo).copied())?;
    let incomplete = arrivals(view, found).filter(|(_, arrival)| *arrival != Arrival::Everywhere);
    let mut to_come: Vec<RepoName> = incomplete.map(|(name, _)| name.clone()).collect();
    to_come.sort();
    to_come.dedup();
    let op = if to_come.is_empty() {
        remove(view, |known| known == found)
    } else {
        let mut record = view.reverts.as_ref().clone();
        for known in record.confirmations.iter_mut().filter(|known| *known == found) {
            known.deadline_clock_ms = None;
        }
        set_reverts(view, record)
    };
    Some((op, Confirmed { revisions: found.revisions.clone(), to_come }))
}

/// Refuses a change of paths that a commit has changed which waits for its confirmation: its revert would conflict.
pub(crate) fn check_unconfirmed(
    state: &State,
    view: &View,
    author: &Author,
    repo: &RepoName,
    changes: &[Change],
) -> Result<()> {
    if author.is_cluster() || changes.is_empty() {
        return Ok(());
    }
    for confirmation in &view.reverts.confirmations {
        let Some(revision) = confirmation.revisions.get(repo) else { continue };
        let Some(record) = state.revision(repo, *revision).map_err(Error::internal)? else { continue };
        let unconfirmed: BTreeSet<&str> = record.paths.iter().map(String::as_str).collect();
        let path = changes
            .iter()
            .map(|change| change.path.to_string())
            .find(|path| record.paths_truncated || unconfirmed.contains(path.as_str()));
        if let Some(file) = path {
            let message = format!("revision {revision} by {} has changed it and is not confirmed yet", record.author);
            let hint = format!(
                "`eccfg confirm {revision} --repo {repo}` keeps it, `eccfg rollout abort --repo {repo}` reverts it"
            );
            let repo = repo.to_string();
            let finding = cluster::api::Finding { repo, file, line: 0, column: 0, message, hint: Some(hint) };
            return Err(Error::Refused { findings: vec![finding] });
        }
    }
    Ok(())
}
