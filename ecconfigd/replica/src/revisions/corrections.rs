//! Whether a later revision has corrected an earlier one, by changing its lines. All of it blocks.

use std::collections::BTreeSet;

use repos::{Draft, MergeMode};

use super::revert::{tree_at, undo};
use super::trees::paths_of;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::state::{State, View};

/// Returns the first of the `later` revisions, which come newest first, that has changed a file in which lines of a revision are
/// gone.
pub(crate) fn correction_of(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
    later: impl Iterator<Item = u64>,
) -> Result<Option<u64>> {
    let mut later = later.peekable();
    let Some(&newest) = later.peek() else { return Ok(None) };
    let overwritten = overwritten_paths(state, view, repo, revision, newest)?;
    if overwritten.is_empty() {
        return Ok(None);
    }
    for candidate in later {
        let Some(record) = state.revision(repo, candidate)? else { continue };
        if paths_of(state, view, &record)?.iter().any(|path| overwritten.contains(path)) {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// Returns the files that would change if a revision were applied once more on a later one.
///
/// Unlike a conflict of its revert, that also finds a correction which restores the former lines.
fn overwritten_paths(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
    later: u64,
) -> Result<BTreeSet<String>> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let without = tree_at(state, &draft, repo, revision - 1)?;
    let with = tree_at(state, &draft, repo, revision)?;
    let present = tree_at(state, &draft, repo, later)?;
    // Lines that a revert can take out and put back are intact, even if a neighbouring variable has changed.
    if let Ok(undone) = undo(&mut draft, repo, present, (with, without))?
        && undo(&mut draft, repo, undone, (without, with))?.is_ok_and(|redone| redone == present)
    {
        return Ok(BTreeSet::new());
    }
    let merge = draft.merge(Some(without), present, with, &MergeMode::Theirs).map_err(Error::internal)?;
    let merged = merge.tree.expect("a merge that takes one side has a tree");
    let changes = draft.changes(Some(present), merged).map_err(Error::internal)?;
    Ok(changes.iter().map(|change| change.path.to_string()).collect())
}
