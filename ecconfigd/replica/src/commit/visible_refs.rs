//! Which references a client with limits sees: `main`, and those whose changes it may read, such as its own branches.
//!
//! The name of a branch often says what is changed there, so one with hidden files is as hidden as these are.

use std::collections::HashSet;

use repos::{ObjectKind, Oid, Reader, RefMap, RefName, RepoPath};

use super::access::own_files;
use super::build::BatchBuilder;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::state::RepoView;

/// Whether a client may read a file.
type Reads<'a> = &'a dyn Fn(&RepoPath) -> bool;

/// The references of a repository that a client sees. The reader must know the revisions.
pub fn visible_refs(refs: &RefMap, main: &RefName, reader: &Reader, reads: Reads<'_>) -> Result<RefMap> {
    let head = refs.get(main).copied().unwrap_or(Oid::NULL);
    // Read once: a repository may have thousands of tags.
    let has_others = refs.len() > usize::from(!head.is_null());
    let history = if has_others && !head.is_null() { reader.ancestors(head, &[]) } else { Ok(Vec::new()) };
    let history: HashSet<Oid> = history.map_err(Error::internal)?.into_iter().collect();
    let mut visible = RefMap::new();
    for (name, tip) in refs {
        if name == main || is_visible(reader, head, *tip, &|commit| Ok(history.contains(&commit)), reads)? {
            visible.insert(name.clone(), *tip);
        }
    }
    Ok(visible)
}

/// A merged branch has no changes of its own any more, so the step to its last commit decides, as for a tag.
fn is_visible(
    reader: &Reader,
    main: Oid,
    tip: Oid,
    is_merged: &dyn Fn(Oid) -> repos::Result<bool>,
    reads: Reads<'_>,
) -> Result<bool> {
    let (commit, kind) = reader.peel(tip).map_err(Error::internal)?;
    if kind != ObjectKind::Commit {
        return Ok(false);
    }
    let paths: Vec<RepoPath> = if is_merged(commit).map_err(Error::internal)? {
        last_changes(reader, commit).map_err(Error::internal)?
    } else {
        own_files(reader, main, commit)?.into_keys().collect()
    };
    Ok(!paths.is_empty() && paths.iter().all(reads))
}

fn last_changes(reader: &Reader, commit: Oid) -> repos::Result<Vec<RepoPath>> {
    let before = reader.predecessor(commit)?.map(|before| reader.tree_of(before)).transpose()?;
    Ok(reader.changes(before, reader.tree_of(commit)?)?.into_iter().map(|change| change.path).collect())
}

impl BatchBuilder {
    /// Whether the client may learn that a repository has this reference.
    pub(super) fn sees_ref(&self, repo: &RepoName, view: &RepoView, reader: &Reader, name: &RefName) -> Result<bool> {
        let Some(tip) = view.refs.get(name).copied() else { return Ok(true) };
        if self.client.reads_all(repo) || *name == view.record.head_ref {
            return Ok(true);
        }
        let main = view.record.head.commit;
        let is_merged = |commit| if main.is_null() { Ok(false) } else { reader.is_ancestor(commit, main) };
        is_visible(reader, main, tip, &is_merged, &|path| self.client.reads(repo, path))
    }
}
