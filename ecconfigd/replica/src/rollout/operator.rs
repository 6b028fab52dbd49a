//! What operators do with rollouts: pause, resume, promote, abort.

use super::confirm;
use super::history::open_changes;
use super::step::{running, set, stop, without};
use crate::entry::{Op, Phase, RepoName, RevertRecord, Rollout, RolloutRecord};
use crate::error::{Error, Result};
use crate::state::{State, View};

/// The subclusters with a running rollout of a repository.
fn running_of<'a>(view: &'a View, repo: &RepoName) -> Vec<(&'a RepoName, &'a RolloutRecord, &'a Rollout)> {
    let concerns = |name: &RepoName, rollout: &Rollout| {
        let (after, upto) = rollout.range(repo);
        name == repo || after < upto
    };
    let all = view.rollouts.iter().filter_map(|(name, record)| Some((name, record.as_ref(), running(record)?)));
    all.filter(|(name, _, rollout)| concerns(name, rollout)).collect()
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

/// Whether a revert of this repository waits for an operator.
fn is_stuck(revert: &RevertRecord, repo: &RepoName) -> bool {
    revert.obstacle.is_some() && revert.ranges.contains_key(repo)
}

/// The changes that [`resume`] makes final. Blocks.
pub(crate) fn kept_by_resume(state: &State, view: &View, repo: &RepoName) -> Result<Vec<(RepoName, u64)>> {
    let mut kept = Vec::new();
    for revert in view.reverts.reverts.iter().filter(|revert| is_stuck(revert, repo)) {
        for (repo, range) in &revert.ranges {
            let changes = open_changes(state, view, repo, *range).map_err(Error::internal)?;
            kept.extend(changes.into_iter().map(|change| (repo.clone(), change.revision)));
        }
    }
    Ok(kept)
}

/// Goes on after a pause, or without a revert that conflicts.
pub(crate) fn resume(view: &View, repo: &RepoName) -> Vec<Op> {
    let is_stuck = |revert: &RevertRecord| is_stuck(revert, repo);
    let mut ops = change_phase(view, repo, |rollout| rollout.phase = Phase::Running);
    if view.reverts.reverts.iter().any(is_stuck) {
        ops.push(without(view, is_stuck));
    }
    ops
}

/// Goes on to the next ring at once, whatever the nodes of the present one report.
pub(crate) fn promote(view: &View, repo: &RepoName, by: &str) -> Vec<Op> {
    change_phase(view, repo, |rollout| {
        let newest = rollout.active() - 1;
        rollout.rings[newest].promoted_by = Some(by.to_owned());
    })
}

/// Stops the rollouts of a repository, or ends the wait for a confirmation: the change is reverted. Blocks.
pub(crate) fn abort(state: &State, view: &View, repo: &RepoName, by: &str) -> Result<Vec<Op>> {
    let why = format!("aborted by {by}");
    match running_of(view, repo).first() {
        Some((name, ..)) => stop(state, view, name, &why),
        None => Ok(confirm::revert_now(view, repo, &why).into_iter().collect()),
    }
}
