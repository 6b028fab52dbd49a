//! Searches the history for the credentials of a change. The gate refuses only those that no revision has had.
//!
//! Invariants: only files that the client may read are searched, or the client could test guesses of other passwords. The
//! search runs only for a change that would be refused otherwise, and ends when everything is found.

use std::collections::HashSet;

use config_plan::credentials::Unseen;
use repos::{Mode, Oid, Reader, RepoPath};

use super::build::BatchBuilder;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::revisions;

/// These bound the time of a refusal to seconds. What lies beyond them counts as new.
const SEARCHED_REVISIONS: u64 = 10_000;
const SEARCHED_BYTES: u64 = 256 << 20;

/// Removes what a revision of any repository has had from a set. Lines move between `global` and the subclusters.
pub(super) fn search(builder: &BatchBuilder, unseen: &mut Unseen) -> Result<()> {
    // Nothing may hold up the cluster's own commits.
    if builder.client.actor.client().is_none() {
        unseen.clear();
    }
    for (repo, view) in builder.view.repos.iter() {
        let reader = view.store.reader().map_err(Error::internal)?;
        let mut search =
            Search { builder, repo, reader: &reader, unseen: &mut *unseen, seen: HashSet::new(), read_bytes: 0 };
        search.in_replaced_files(view.record.head.revision)?;
        // Large files of the past must not keep the present ones from being read.
        search.read_bytes = 0;
        search.in_present_files(view.record.head.revision)?;
    }
    Ok(())
}

struct Search<'a> {
    builder: &'a BatchBuilder,
    repo: &'a RepoName,
    reader: &'a Reader,
    unseen: &'a mut Unseen,
    seen: HashSet<Oid>,
    read_bytes: u64,
}

impl Search<'_> {
    /// The newest revision comes first, because most reverts are of that one.
    fn in_replaced_files(&mut self, newest: u64) -> Result<()> {
        for revision in (newest.saturating_sub(SEARCHED_REVISIONS) + 1..=newest).rev() {
            if self.has_ended() {
                break;
            }
            let before = self.tree_at(revision - 1)?;
            for change in self.reader.changes(Some(before), self.tree_at(revision)?).map_err(Error::internal)? {
                self.in_file(&change.path, change.old)?;
            }
        }
        Ok(())
    }

    fn in_present_files(&mut self, newest: u64) -> Result<()> {
        if self.has_ended() {
            return Ok(());
        }
        for change in self.reader.changes(None, self.tree_at(newest)?).map_err(Error::internal)? {
            self.in_file(&change.path, change.new)?;
        }
        Ok(())
    }

    fn in_file(&mut self, path: &RepoPath, version: Option<(Mode, Oid)>) -> Result<()> {
        let (Some(name), Some((mode, id))) = (path.as_str(), version) else { return Ok(()) };
        if self.has_ended() || !mode.is_file() || !self.builder.client.reads(self.repo, path) || !self.seen.insert(id) {
            return Ok(());
        }
        let data = self.reader.blob(id, u64::MAX).map_err(Error::internal)?;
        self.read_bytes += data.len() as u64;
        self.unseen.remove_those_in(name, &data);
        Ok(())
    }

    fn tree_at(&self, revision: u64) -> Result<Oid> {
        revisions::tree_at(&self.builder.state, self.reader, self.repo, revision)
    }

    fn has_ended(&self) -> bool {
        self.unseen.is_empty() || self.read_bytes > SEARCHED_BYTES
    }
}
