//! The revisions of a repository, as readers of its history need them.

use std::sync::Arc;

use repos::{Oid, Revisions, RevisionsError};

use super::db::State;
use crate::entry::RepoName;

struct StoredRevisions {
    state: Arc<State>,
    repo: RepoName,
}

impl State {
    /// For [`repos::Reader::with_revisions`].
    pub(crate) fn revisions_for_reader(self: &Arc<Self>, repo: &RepoName) -> Box<dyn Revisions> {
        Box::new(StoredRevisions { state: Arc::clone(self), repo: repo.clone() })
    }
}

impl Revisions for StoredRevisions {
    fn number(&self, commit: Oid) -> Result<Option<u64>, RevisionsError> {
        Ok(self.state.revision_of(&self.repo, commit)?)
    }

    fn commit_before(&self, number: u64) -> Result<Option<Oid>, RevisionsError> {
        Ok(self.state.commit_before(&self.repo, number)?)
    }
}
