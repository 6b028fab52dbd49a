//! How the cluster reverts deployments.
//!
//! Invariant: a revert leads to the tree of a commit of the source. A deployment contains the earlier ones, so reverting
//! only one of them would make a tree that the source never had.
//!
//! All of it blocks.

use std::collections::BTreeSet;

use super::step::set_reverts;
use crate::entry::{DeploymentRecord, Op, RepoName, RevertRecord, RevisionRecord, Rollout};
use crate::error::Result;
use crate::revisions::history::{open_changes, why_reverted};
use crate::revisions::revert::can_revert;
use crate::state::{State, View};

/// Whether the cluster has reverted a deployment.
pub(crate) fn is_taken_back(state: &State, view: &View, repo: &RepoName, record: &DeploymentRecord) -> Result<bool> {
    Ok(why_reverted(state, view, repo, record.brought_by)?.is_some())
}

/// The revisions after this one that users have made, and that the cluster has not reverted. Oldest first.
pub(crate) fn changes_after(state: &State, view: &View, repo: &RepoName, after: u64) -> Result<Vec<RevisionRecord>> {
    Ok(open_changes(state, view, repo, (after, u64::MAX))?)
}

/// Returns the revisions of the deployments that a rollout brings.
pub(super) fn brought_by(state: &State, view: &View, rollout: &Rollout) -> Result<Vec<(RepoName, u64)>> {
    let mut found = Vec::new();
    for repo in rollout.target.repos.keys() {
        let (after, upto) = rollout.range(repo);
        let open = open_deployments(state, view, repo, after)?;
        found.extend(open.range(..=upto).map(|revision| (repo.clone(), *revision)));
    }
    Ok(found)
}

/// If a revert takes a deployment back, returns the operation that has a later deployment reverted first.
pub(super) fn revert_later_one(state: &State, view: &View, revert: &RevertRecord) -> Result<Option<Op>> {
    // An operator mends a revert that is blocked with a later deployment.
    if revert.obstacle.is_some() {
        return Ok(None);
    }
    for (repo, (after, upto)) in &revert.ranges {
        let open = open_deployments(state, view, repo, *after)?;
        if open.first().is_none_or(|oldest| oldest > upto) {
            continue;
        }
        for revision in open.range(upto + 1..).rev() {
            let is_owed = view.reverts.reverts.iter().any(|owed| owed.includes(repo, *revision));
            if !is_owed && can_revert(state, view, repo, *revision)? {
                return Ok(Some(revert_first(view, repo, *revision, &revert.why)));
            }
        }
    }
    Ok(None)
}

fn revert_first(view: &View, repo: &RepoName, revision: u64, why: &str) -> Op {
    let mut record = view.reverts.as_ref().clone();
    record.confirmations.retain(|waiting| waiting.revisions.get(repo) != Some(&revision));
    let ranges = [(repo.clone(), (revision - 1, revision))].into();
    record.reverts.insert(0, RevertRecord { ranges, why: why.to_owned(), obstacle: None });
    set_reverts(view, record)
}

/// The revisions after this one that are deployments, and that the cluster has not reverted.
fn open_deployments(state: &State, view: &View, repo: &RepoName, after: u64) -> Result<BTreeSet<u64>> {
    let mut open = BTreeSet::new();
    let mut next = state.newest_deployment(repo)?;
    while let Some(record) = next.filter(|record| record.head.revision > after) {
        if record.brought_by > after && !is_taken_back(state, view, repo, &record)? {
            open.insert(record.brought_by);
        }
        next = state.deployment_before(repo, &record)?;
    }
    Ok(open)
}
