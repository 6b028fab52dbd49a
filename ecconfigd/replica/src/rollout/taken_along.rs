//! Commits that the cluster has reverted only because a failed one could not be reverted alone. All of it blocks.

use crate::entry::{CarriedRecord, RepoName, RevisionRecord};
use crate::error::Result;
use crate::revisions::history::{open_changes, why_reverted};
use crate::revisions::revert;
use crate::state::{State, View};

/// Revisions that are remembered for one subcluster. With one more, the oldest goes.
const KEPT: usize = 100;

/// A commit against which nothing speaks, and whose change is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenAlong {
    pub repo: RepoName,
    pub revision: u64,
    /// `Name <mail>`.
    pub author: String,
}

pub(super) fn remember(record: &mut CarriedRecord, revisions: impl IntoIterator<Item = (RepoName, u64)>) {
    record.taken_along.extend(revisions);
    record.taken_along.drain(..record.taken_along.len().saturating_sub(KEPT));
}

/// Returns those that have not been committed again.
pub(crate) fn taken_along(state: &State, view: &View) -> Result<Vec<TakenAlong>> {
    let mut found = Vec::new();
    for (repo, revision) in view.carried.values().flat_map(|record| &record.taken_along) {
        let Some(record) = state.revision(repo, *revision)? else { continue };
        if why_reverted(state, view, repo, *revision)?.is_some() && !is_committed_again(state, view, &record)? {
            found.push(TakenAlong { repo: repo.clone(), revision: *revision, author: record.author });
        }
    }
    Ok(found)
}

fn is_committed_again(state: &State, view: &View, record: &RevisionRecord) -> Result<bool> {
    let conflicts = match revert::reverted(state, view, &record.repo, std::slice::from_ref(record))? {
        Ok(inverse) => return Ok(!inverse.changes.is_empty()),
        Err(conflicts) => conflicts,
    };
    // It has built on the failed commit, so it can return only in another form.
    let later = open_changes(state, view, &record.repo, (record.revision, u64::MAX))?;
    let mut paths = later.iter().flat_map(|later| &later.paths);
    Ok(paths.any(|path| conflicts.iter().any(|conflict| conflict.path.to_string() == *path)))
}
