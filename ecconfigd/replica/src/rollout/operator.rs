//! What operators do with rollouts: pause, resume, promote, skip holds, abort.

use std::collections::BTreeMap;

use super::assessment::Halt;
use super::status::why_blocked;
use super::step::{Ranges, is_blocked, set, set_reverts, untried, without};
use super::stopping::stop;
use super::{carried, confirm};
use crate::entry::{Op, Phase, RepoName, RevertRecord, Rollout, RolloutRecord};
use crate::error::{Error, Result};
use crate::revisions::history::{open_changes, other_parts, why_reverted};
use crate::revisions::undoing;
use crate::state::{State, View};

/// The revisions that an abort has the cluster revert, by repository.
pub type Aborted = BTreeMap<RepoName, Vec<u64>>;

/// Whether the leader is about to begin a rollout of a repository, as right after a commit.
pub(crate) fn is_about_to_begin(view: &View, repo: &RepoName) -> bool {
    view.rollouts.iter().filter(|(name, _)| *name == repo || repo.is_global()).any(|(name, record)| {
        let is_behind = view.targets[name].record.repos != view.target_heads(name);
        is_behind && record.running().is_none() && !is_blocked(view, name) && view.carried_pause(name).is_none()
    })
}

/// The subclusters with a running rollout of a repository.
fn running_of<'a>(view: &'a View, repo: &RepoName) -> Vec<(&'a RepoName, &'a RolloutRecord, &'a Rollout)> {
    let all = view.rollouts.iter().filter_map(|(name, record)| Some((name, record.as_ref(), record.running()?)));
    all.filter(|(name, _, rollout)| concerns(repo, name, rollout)).collect()
}

/// Whether a command for a repository means the rollout of this subcluster.
fn concerns(repo: &RepoName, subcluster: &RepoName, rollout: &Rollout) -> bool {
    let (after, upto) = rollout.range(repo);
    subcluster == repo || after < upto
}

fn change_phase(view: &View, repo: &RepoName, change: impl Fn(&mut Rollout)) -> Vec<Op> {
    let changed = running_of(view, repo).into_iter().map(|(name, record, rollout)| {
        let mut rollout = rollout.clone();
        change(&mut rollout);
        set(name, record, rollout, None)
    });
    changed.collect()
}

/// No further ring begins.
pub(crate) fn pause(view: &View, repo: &RepoName, by: &str) -> Vec<Op> {
    change_phase(view, repo, |rollout| rollout.phase = Phase::Paused { by: by.to_owned() })
}

/// Whether a revert of this repository waits for an operator. None does while another may still clear its way.
fn is_stuck(view: &View, revert: &RevertRecord, repo: &RepoName) -> bool {
    revert.obstacle.is_some() && revert.ranges.contains_key(repo) && untried(view).is_none()
}

/// The changes that [`resume`] makes final. Blocks.
pub(crate) fn kept_by_resume(state: &State, view: &View, repo: &RepoName) -> Result<Vec<(RepoName, u64)>> {
    let mut kept = Vec::new();
    for revert in view.reverts.reverts.iter().filter(|revert| is_stuck(view, revert, repo)) {
        for (repo, range) in &revert.ranges {
            let changes = open_changes(state, view, repo, *range).map_err(Error::internal)?;
            kept.extend(changes.into_iter().map(|change| (repo.clone(), change.revision)));
        }
    }
    Ok(kept)
}

/// Goes on after a pause, or without a revert that conflicts.
pub(crate) fn resume(view: &View, repo: &RepoName) -> Vec<Op> {
    let is_stuck = |revert: &RevertRecord| is_stuck(view, revert, repo);
    let mut ops = Vec::new();
    for (name, record, rollout) in running_of(view, repo) {
        let mut resumed = Rollout { phase: Phase::Running, ..rollout.clone() };
        // The ring's time may have run out while its nodes were silent.
        if matches!(rollout.phase, Phase::Paused { .. }) {
            resumed.ring_clock_ms = view.clock_now_ms();
        }
        ops.push(set(name, record, resumed, None));
    }
    for (name, record) in view.rollouts.iter() {
        if record.newest.as_ref().is_some_and(|rollout| concerns(repo, name, rollout)) {
            let mut resumed = carried::of(view, name);
            resumed.paused_by = None;
            resumed.fallen_silent.clear();
            ops.extend(carried::set(view, name, resumed));
        }
    }
    if view.reverts.reverts.iter().any(is_stuck) {
        ops.push(without(view, is_stuck));
    }
    ops
}

/// Goes on to the next ring at once, whatever the nodes of the present one report.
pub(crate) fn promote(view: &View, repo: &RepoName, by: &str) -> Result<Vec<Op>> {
    let running = running_of(view, repo);
    let mut awaited = running.iter().map(|(_, _, rollout)| confirm::owed_by_last_ring(view, rollout));
    // Of the rollouts of `global`, some may be able to go on.
    if let Some(Some(first)) = awaited.next()
        && awaited.all(|other| other.is_some())
    {
        let (repo, revision) = first.revisions.first_key_value().expect("a rollout brings it");
        return Err(Error::NotPossible(format!(
            "the last ring waits for the confirmation of {}; `eccfg confirm {revision} --repo {repo}` keeps that commit",
            confirm::describe(first)
        )));
    }
    Ok(change_phase(view, repo, |rollout| {
        let newest = rollout.active() - 1;
        rollout.rings[newest].promoted_by = Some(by.to_owned());
    }))
}

/// Ends the holds of the rollouts that bring a revision, which must bring nothing but reverts to states that were not
/// reverted themselves. Each ring still has to become healthy. Blocks.
pub(crate) fn skip_holds(state: &State, view: &View, repo: &RepoName, revision: u64) -> Result<Vec<Op>> {
    let mut ops = Vec::new();
    for (name, record, rollout) in running_of(view, repo) {
        if rollout.brings(repo, revision) {
            require_reverts(state, view, rollout)?;
            let mut rollout = rollout.clone();
            rollout.rings.iter_mut().for_each(|ring| ring.hold_ms = 0);
            ops.push(set(name, record, rollout, None));
        }
    }
    Ok(ops)
}

fn require_reverts(state: &State, view: &View, rollout: &Rollout) -> Result<()> {
    let subcluster = rollout.target.repos.keys().find(|repo| !repo.is_global()).map_or("global", RepoName::as_str);
    let promote = format!("`eccfg rollout promote --repo {subcluster}` ends one hold");
    let refuse = |why: String, repo: &RepoName, revision: u64| {
        let abort = format!("`eccfg rollout abort {revision} --repo {repo}` reverts r{revision}");
        Err(Error::NotPossible(format!(
            "the rollout in {subcluster} brings r{revision} of {repo}, {why}; {promote}, and {abort}"
        )))
    };
    for repo in rollout.target.repos.keys() {
        let mut unproven = Vec::new();
        for change in open_changes(state, view, repo, rollout.range(repo)).map_err(Error::internal)? {
            let undone = undoing::undone_by(state, view, &change, change.revision.saturating_sub(undoing::SEARCHED))?;
            let Some(restored) = undone.first().map(|oldest| oldest - 1) else {
                unproven.push(change.revision);
                continue;
            };
            if let Some(why) = why_reverted(state, view, repo, restored).map_err(Error::internal)? {
                return refuse(format!("a return to r{restored}, which has failed: {why}"), repo, change.revision);
            }
            unproven.retain(|revision| !undone.contains(revision));
            if !undoing::is_revert_of(state, view, repo, &undone)? {
                unproven.push(change.revision);
            }
        }
        if let Some(revision) = unproven.first() {
            return refuse("which is no revert".to_owned(), repo, *revision);
        }
    }
    Ok(())
}

/// Has the cluster revert a revision that waits for its confirmation or has not passed all rings. Without a revision,
/// that is what the running rollout brings, or else the commit that the user means. No operations if there is nothing
/// to abort. Blocks.
pub(crate) fn abort(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: Option<u64>,
    by: &str,
) -> Result<(Vec<Op>, Aborted)> {
    let why = format!("aborted by {by}");
    let ops = match (revision, running_of(view, repo).first()) {
        (Some(revision), _) => revert_one(state, view, repo, revision, why)?,
        (None, Some((name, _, rollout))) => {
            let mut waiting = view.reverts.confirmations.iter().filter(|found| found.revisions.contains_key(repo));
            if let Some(other) = waiting.find(|found| !confirm::is_in(found, rollout)) {
                let (upto, other) = (rollout.range(repo).1, confirm::describe(other));
                let both = format!("r{upto} of {repo} is in its rings, and {other} waits for a confirmation");
                return Err(Error::NotPossible(format!("{both}; name the revision")));
            }
            stop(state, view, name, &Halt::because(why))?
        }
        (None, None) => match confirm::meant(view, by, |other| other == repo)? {
            Some(found) => revert_one(state, view, repo, found.revisions[repo], why)?,
            None => Vec::new(),
        },
    };
    let mut aborted = Aborted::new();
    let records = ops.iter().filter_map(|op| if let Op::SetReverts { record, .. } = op { Some(record) } else { None });
    let added = records.flat_map(|record| &record.reverts[view.reverts.reverts.len()..]);
    for (repo, range) in added.flat_map(|revert| &revert.ranges) {
        let changes = open_changes(state, view, repo, *range).map_err(Error::internal)?;
        aborted.entry(repo.clone()).or_default().extend(changes.iter().map(|change| change.revision));
    }
    Ok((ops, aborted))
}

/// Records the revert of one commit. The leader then stops the rollouts that bring it, and the next ones bring the rest.
fn revert_one(state: &State, view: &View, repo: &RepoName, revision: u64, why: String) -> Result<Vec<Op>> {
    let change = open_changes(state, view, repo, (revision.saturating_sub(1), revision)).map_err(Error::internal)?;
    let mut of_targets = view.targets.values().filter_map(|target| target.record.repos.get(repo));
    let is_final =
        of_targets.all(|head| head.revision >= revision) && confirm::waiting_in(view, repo, revision).is_none();
    if let Some(owed) = view.reverts.reverts.iter().find(|revert| revert.includes(repo, revision)) {
        let running = || format!("r{revision} of {repo} is being reverted already");
        return Err(Error::NotPossible(why_blocked(owed).unwrap_or_else(running)));
    }
    if let Some(why) = why_reverted(state, view, repo, revision).map_err(Error::internal)? {
        return Err(Error::NotPossible(format!("r{revision} of {repo} is reverted already: {why}")));
    }
    if change.is_empty() && running_of(view, repo).iter().any(|(_, _, rollout)| rollout.brings(repo, revision)) {
        let whole = "`eccfg rollout abort` without a revision reverts the changes that its rollout brings";
        return Err(Error::NotPossible(format!("r{revision} of {repo} is the cluster's own commit; {whole}")));
    }
    if change.is_empty() || is_final {
        return Ok(Vec::new());
    }
    let mut record = view.reverts.as_ref().clone();
    let mut parts = other_parts(state, &change).map_err(Error::internal)?;
    parts.insert((repo.clone(), revision));
    parts.extend(confirm::waiting_in(view, repo, revision).into_iter().flat_map(|found| found.revisions.clone()));
    record.confirmations.retain(|found| found.revisions.get(repo) != Some(&revision));
    let ranges: Ranges = parts.into_iter().map(|(repo, revision)| (repo, (revision - 1, revision))).collect();
    record.reverts.push(RevertRecord { ranges, why, obstacle: None });
    Ok(vec![set_reverts(view, record)])
}
