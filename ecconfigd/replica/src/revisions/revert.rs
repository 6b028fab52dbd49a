//! Takes the change of a revision out of a later tree, by a merge. So later commits that changed other lines stay.

use repos::{Conflict, Draft, Oid, Reader};

use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::merge::{self, Sides};
use crate::state::{State, View};

/// Whether a revision can be reverted without a conflict, and that changes something. Blocks.
pub(crate) fn can_revert(state: &State, view: &View, repo: &RepoName, revision: u64) -> Result<bool> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let tree_at = |revision| tree_at(state, &draft, repo, revision);
    let newest = tree_at(known.record.head.revision)?;
    let change = (tree_at(revision)?, tree_at(revision - 1)?);
    Ok(undo(&mut draft, repo, newest, change)?.is_ok_and(|reverted| reverted != newest))
}

/// The tree of a revision. That of revision 0 is empty.
pub(crate) fn tree_at(state: &State, reader: &Reader, repo: &RepoName, revision: u64) -> Result<Oid> {
    match state.revision(repo, revision).map_err(Error::internal)? {
        Some(record) => reader.tree_of(record.commit).map_err(Error::internal),
        None if revision == 0 => Ok(Oid::EMPTY_TREE),
        None => Err(Error::internal(format!("revision {revision} of {repo} has no record"))),
    }
}

/// Takes a change out of a tree. The change is given by the trees with and without it.
pub(crate) fn undo(
    draft: &mut Draft,
    repo: &RepoName,
    tree: Oid,
    (with, without): (Oid, Oid),
) -> Result<std::result::Result<Oid, Vec<Conflict>>> {
    let merge = merge::of_revert(draft, repo, Sides { base: Some(with), newest: tree, changed: without })?;
    Ok(merge.tree.ok_or(merge.conflicts))
}
