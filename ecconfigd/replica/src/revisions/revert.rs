//! The commit that reverts revisions on top of the newest ones.
//!
//! Each revision is reverted by a merge of its own, newest first. So commits of the cluster in between stay, as do
//! later commits that changed other lines.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::MemoryFiles;
use ec_wire::RevisionSpec;
use repos::{Change, Conflict, Content, Draft, Oid, Reader, RepoPath, TreeChange};

use super::history::{Reverted, open_changes};
use crate::entry::{Author, Head, RepoName, RevertRecord, RevisionRecord};
use crate::error::{Error, Result};
use crate::merge::{self, Sides};
use crate::request::{CommitRequest, RepoChange};
use crate::state::{State, View};
use crate::tree_files::in_working_copy;

/// The largest file that a revert restores; what is in a repository has passed the gate's limit.
pub(crate) const MAX_FILE_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) enum Prepared {
    /// There is nothing to revert any more.
    Done,
    Commit(CommitRequest),
    /// It conflicts with later changes.
    Blocked(String),
}

/// Blocks.
pub(crate) fn prepare(state: &State, view: &View, revert: &RevertRecord) -> Result<Prepared> {
    let (mut repos, mut trailers, mut titles) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut authors = Vec::new();
    for (repo, (after, upto)) in &revert.ranges {
        let changes = open_changes(state, view, repo, (*after, *upto)).map_err(Error::internal)?;
        let Some(newest) = changes.last() else { continue };
        titles.push(match changes.len() {
            1 => format!("revision {} of {repo}", newest.revision),
            _ => format!("revisions {} to {} of {repo}", changes[0].revision, newest.revision),
        });
        match reverted(state, view, repo, &changes)? {
            Ok(changes) if changes.changes.is_empty() => {}
            Ok(changes) => drop(repos.insert(repo.clone(), changes)),
            Err(conflicts) => {
                // As in a working copy.
                let shown = |conflict: &Conflict| match repo.is_global() {
                    true => format!("{repo}/{}", conflict.path),
                    false => conflict.path.to_string(),
                };
                let paths: Vec<String> = conflicts.iter().map(shown).collect();
                return Ok(Prepared::Blocked(format!("later commits have changed {}", paths.join(", "))));
            }
        }
        authors.extend(changes.iter().map(|change| format!("r{} of {repo} by {}", change.revision, change.author)));
        trailers.push(Reverted { repo: repo.clone(), after: *after, upto: *upto }.to_string());
    }
    if repos.is_empty() {
        return Ok(Prepared::Done);
    }
    let message =
        [format!("Revert {}", titles.join(" and ")), revert.why.clone(), authors.join("\n"), trailers.join("\n")]
            .join("\n\n")
            + "\n";
    let author = Author::of_cluster(&view.cluster);
    Ok(Prepared::Commit(CommitRequest::new(author, message, repos)))
}

/// Whether a revision can be reverted without a conflict, and that changes something. Blocks.
pub(crate) fn can_revert(state: &State, view: &View, repo: &RepoName, revision: u64) -> Result<bool> {
    let records = state.revisions(repo, revision, revision)?;
    Ok(reverted(state, view, repo, &records)?.is_ok_and(|change| !change.changes.is_empty()))
}

/// The changes that revert these revisions, oldest first, on the repository's head.
pub(crate) fn reverted(
    state: &State,
    view: &View,
    repo: &RepoName,
    revisions: &[RevisionRecord],
) -> Result<std::result::Result<RepoChange, Vec<Conflict>>> {
    let head = view.head(repo).ok_or_else(|| Error::no_repo(repo))?;
    reverted_on(state, view, repo, revisions, head)
}

/// The same on any later revision.
pub(crate) fn reverted_on(
    state: &State,
    view: &View,
    repo: &RepoName,
    revisions: &[RevisionRecord],
    head: Head,
) -> Result<std::result::Result<RepoChange, Vec<Conflict>>> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let newest = draft.tree_of(head.commit).map_err(Error::internal)?;
    let mut tree = newest;
    for record in revisions.iter().rev() {
        let tree_at = |revision| tree_at(state, &draft, repo, revision);
        let change = (tree_at(record.revision)?, tree_at(record.revision - 1)?);
        match undo(&mut draft, repo, tree, change)? {
            Ok(merged) => tree = merged,
            Err(conflicts) => return Ok(Err(conflicts)),
        }
    }
    let changes = draft.changes(Some(newest), tree).map_err(Error::internal)?;
    Ok(Ok(RepoChange { base: RevisionSpec::Number(head.revision), changes: with_contents(&draft, &changes)? }))
}

/// Returns the files in which a later revision has lines again that `record` had replaced. Those are the files that
/// change if `record` is applied once more. Returns none if that conflicts.
pub(crate) fn restored_paths(
    state: &State,
    view: &View,
    record: &RevisionRecord,
    later: u64,
) -> Result<BTreeSet<RepoPath>> {
    let repo = &record.repo;
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let tree_at = |revision| tree_at(state, &draft, repo, revision);
    let present = tree_at(later)?;
    let inverse = (tree_at(record.revision - 1)?, tree_at(record.revision)?);
    let repeated = undo(&mut draft, repo, present, inverse)?.unwrap_or(present);
    let changes = draft.changes(Some(present), repeated).map_err(Error::internal)?;
    Ok(changes.into_iter().map(|change| change.path).collect())
}

/// The revisions of a repository that the cluster may still revert, or that some nodes of a subcluster do not have.
pub(crate) fn revertible(state: &State, view: &View, subcluster: &RepoName, repo: &RepoName) -> Result<BTreeSet<u64>> {
    // The rollout of any subcluster can revert a revision of `global`.
    let targets = view.targets.iter().filter(|(name, _)| repo.is_global() || *name == subcluster);
    let everywhere = targets.filter_map(|(_, target)| Some(target.record.repos.get(repo)?.revision)).min();
    let owed = view.reverts.reverts.iter().filter_map(|revert| revert.ranges.get(repo).copied());
    let unconfirmed = view.reverts.confirmations.iter().filter_map(|waiting| waiting.revisions.get(repo));
    let mut revisions: BTreeSet<u64> = unconfirmed.copied().collect();
    for range in owed.chain(everywhere.map(|revision| (revision, u64::MAX))) {
        revisions.extend(open_changes(state, view, repo, range)?.iter().map(|record| record.revision));
    }
    Ok(revisions)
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

/// A difference as changes that need no objects.
pub(crate) fn with_contents(reader: &Reader, changes: &[Change]) -> Result<Vec<TreeChange>> {
    // A file may take the place of a directory.
    let (deleted, written): (Vec<&Change>, Vec<&Change>) = changes.iter().partition(|change| change.new.is_none());
    let deleted = deleted.into_iter().map(|change| Ok(TreeChange::Delete { path: change.path.clone() }));
    let written =
        written.into_iter().filter_map(|change| Some((&change.path, change.new?))).map(|(path, (mode, id))| {
            let data = reader.blob(id, MAX_FILE_BYTES).map_err(Error::internal)?;
            Ok(TreeChange::Put { path: path.clone(), mode: Some(mode), content: Content::Bytes(data.into()) })
        });
    deleted.chain(written).collect()
}

/// Returns the files that these changes write, and all paths that they write or delete, as in a working copy.
pub(crate) fn in_memory<'a>(
    changes: impl Iterator<Item = (&'a RepoName, &'a RepoChange)>,
) -> (MemoryFiles, Vec<String>) {
    let mut written = MemoryFiles::default();
    let mut changed = Vec::new();
    for (repo, change) in changes {
        for change in &change.changes {
            match change {
                TreeChange::Put { path, content: Content::Bytes(data), .. } => {
                    written.0.insert(in_working_copy(repo, path), data.to_vec());
                    changed.push(in_working_copy(repo, path));
                }
                TreeChange::Delete { path } => changed.push(in_working_copy(repo, path)),
                _ => unreachable!("a revert only writes bytes and deletes"),
            }
        }
    }
    (written, changed)
}
