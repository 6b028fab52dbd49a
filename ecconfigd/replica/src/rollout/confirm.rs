//! Commits that are reverted unless they are confirmed in time.
//!
//! A request first announces that its commit needs a confirmation, by the idempotency key. The time begins with
//! the entry of the commit, so it also runs if the commit has cut off its author, and the leader.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::released_texts::RevertReason;
use ec_wire::units::HumanDuration;
use repos::{Change, Oid};

use super::carried;
use super::step::set_reverts;
use crate::entry::{Author, ConfirmationRecord, IdempotencyKey, NodeName, Op, RepoName, RevertRecord, Rollout};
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
    /// The account that has committed it, and `Name <mail>`.
    pub user: String,
    pub author: String,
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

/// The key by which a push that moves `main` to this commit is announced.
pub(crate) fn key_of_push(repo: &RepoName, commit: Oid) -> String {
    format!("push {repo} {commit}")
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

/// The commit for whose confirmation a rollout in its last ring waits. It does not wait for other subclusters, which
/// may be frozen: their rings ask for a confirmation of their own, and without it the commit is reverted
/// here, too.
pub(super) fn owed_by_last_ring<'a>(view: &'a View, rollout: &Rollout) -> Option<&'a ConfirmationRecord> {
    let mut asked = view.reverts.confirmations.iter().filter(|confirmation| confirmation.deadline_clock_ms.is_some());
    asked.find(|confirmation| rollout.is_in_last_ring() && is_in(confirmation, rollout))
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
        None if stays(view, subcluster, repo, revision) => Arrival::InRing,
        None => Arrival::Waiting,
    }
}

/// Whether a stopped rollout may have left a revision on some nodes.
fn stays(view: &View, subcluster: &RepoName, repo: &RepoName, revision: u64) -> bool {
    let mut reached = carried::staying(view, subcluster).filter_map(|(_, staying)| staying.reached.get(repo));
    reached.any(|head| revision <= head.revision)
}

fn arrivals<'a>(view: &'a View, confirmation: &'a ConfirmationRecord) -> impl Iterator<Item = (&'a RepoName, Arrival)> {
    confirmation.revisions.iter().flat_map(move |(repo, revision)| {
        let concerned = view.targets.keys().filter(move |name| repo.is_global() || *name == repo);
        concerned.map(move |name| (name, arrival(view, name, repo, *revision)))
    })
}

/// Whether the time of a commit runs: it does not while another rollout comes first.
pub(crate) fn has_begun(view: &View, confirmation: &ConfirmationRecord) -> bool {
    arrivals(view, confirmation).any(|(_, arrival)| arrival != Arrival::Waiting)
}

/// How long a revision may still wait for its confirmation. `None` also if it was confirmed in the rings so far.
pub(crate) fn confirm_within(view: &View, repo: &RepoName, revision: u64) -> Option<HumanDuration> {
    let found = waiting_in(view, repo, revision)?;
    let left_ms = found.deadline_clock_ms?.saturating_sub(view.clock_now_ms());
    let left_ms = if has_begun(view, found) && !found.is_paused() { left_ms } else { found.within_ms };
    Some(HumanDuration::from_secs(left_ms.div_ceil(1000)))
}

/// A node that has taken a commit back by itself. A report counts for the node's own subcluster and `global` only.
fn cut_off<'a>(view: &'a View, confirmation: &ConfirmationRecord) -> Option<&'a NodeName> {
    let has_taken_back = |node: &NodeName, repo: &RepoName, revision: u64| {
        let follows = view.nodes.get(node).is_some_and(|record| repo.is_global() || record.subcluster == *repo);
        follows && view.went_back[node].iter().any(|back| back.repo == repo.as_str() && back.revision == revision)
    };
    let mut nodes = view.went_back.keys();
    nodes.find(|node| confirmation.revisions.iter().any(|(repo, revision)| has_taken_back(node, repo, *revision)))
}

fn why_cut_off(node: &NodeName) -> String {
    format!("{node} has lost the servers with it, and has rolled back by itself.")
}

/// Turns confirmations that are due into reverts, and those of commits that have cut a node off.
pub(super) fn expire(view: &View, clock_ms: u64, spared: &[&ConfirmationRecord]) -> Option<Vec<Op>> {
    let is_due = |confirmation: &ConfirmationRecord| {
        let runs = confirmation.revisions.is_empty() || has_begun(view, confirmation);
        let is_late = runs && confirmation.deadline_clock_ms.is_some_and(|deadline| deadline <= clock_ms);
        (is_late && !spared.iter().any(|one| **one == *confirmation)) || cut_off(view, confirmation).is_some()
    };
    if !view.reverts.confirmations.iter().any(is_due) {
        return None;
    }
    let mut record = view.reverts.as_ref().clone();
    let (due, left): (Vec<_>, Vec<_>) = record.confirmations.into_iter().partition(is_due);
    record.confirmations = left;
    for confirmation in due.into_iter().filter(|confirmation| !confirmation.revisions.is_empty()) {
        let within = HumanDuration::from_millis(confirmation.within_ms).to_string();
        let late = || RevertReason::Unconfirmed { within: &within }.to_string();
        record.reverts.push(as_revert(&confirmation, cut_off(view, &confirmation).map_or_else(late, why_cut_off)));
    }
    Some(vec![set_reverts(view, record)])
}

fn as_revert(confirmation: &ConfirmationRecord, why: String) -> RevertRecord {
    let range = |(repo, revision): (&RepoName, &u64)| (repo.clone(), (revision - 1, *revision));
    RevertRecord { ranges: confirmation.revisions.iter().map(range).collect(), why, obstacle: None }
}

/// The commit that waits for its confirmation in this revision.
pub(crate) fn waiting_in<'a>(view: &'a View, repo: &RepoName, revision: u64) -> Option<&'a ConfirmationRecord> {
    view.reverts.confirmations.iter().find(|found| found.revisions.get(repo) == Some(&revision))
}

/// The commit that a user means who names none: their own, or else the only one that waits in these repositories.
pub(crate) fn meant<'a>(
    view: &'a View,
    user: &str,
    counts: impl Fn(&RepoName) -> bool,
) -> Result<Option<&'a ConfirmationRecord>> {
    let waiting = view.reverts.confirmations.iter().filter(|found| found.revisions.keys().any(&counts));
    let (own, others): (Vec<_>, Vec<_>) = waiting.partition(|found| found.user == user);
    match if own.is_empty() { others } else { own }.as_slice() {
        [] => Ok(None),
        [one] => Ok(Some(one)),
        several => {
            let names = several.iter().map(|found| describe(found)).collect::<Vec<_>>().join(", ");
            Err(Error::NotPossible(format!("several commits wait for a confirmation: {names}; name the revision")))
        }
    }
}

/// `r4 of default by Name <mail>`.
pub(super) fn describe(confirmation: &ConfirmationRecord) -> String {
    let revisions = confirmation.revisions.iter().map(|(repo, revision)| format!("r{revision} of {repo}"));
    format!("{} by {}", revisions.collect::<Vec<_>>().join(" and "), confirmation.author)
}

/// Confirms a commit that waits for it. One that has cut a node off is refused: its author may have got in again only
/// because that node went back.
pub(crate) fn confirm(view: &View, found: &ConfirmationRecord) -> Result<(Op, Confirmed)> {
    if let Some(node) = cut_off(view, found) {
        return Err(Error::NotPossible(format!("{} is being reverted: {}", describe(found), why_cut_off(node))));
    }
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
    let ConfirmationRecord { revisions, user, author, .. } = found.clone();
    Ok((op, Confirmed { revisions, to_come, user, author }))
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
                "`eccfg confirm {revision} --repo {repo}` keeps it, `eccfg rollout abort {revision} --repo {repo}` reverts it"
            );
            let repo = repo.to_string();
            let mistake = ec_wire::Mistake { repo, file, line: 0, column: 0, message, hint: Some(hint) };
            return Err(Error::Refused { mistakes: vec![mistake] });
        }
    }
    Ok(())
}
