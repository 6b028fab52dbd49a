//! The revisions of a repository, as readers of its history need them.

use std::sync::{Arc, OnceLock};

use redb::{Database, ReadOnlyTable, ReadableDatabase as _};
use repos::{Oid, Revisions, RevisionsError};

use super::db::{State, StateError, TABLE};
use super::keys;
use super::records::decode;
use crate::entry::RepoName;

type Table = ReadOnlyTable<&'static [u8], &'static [u8]>;

struct StoredRevisions {
    /// A log looks up every commit, and beginning a transaction costs more than a lookup.
    table: OnceLock<Table>,
    /// Keeps the table readable if a repair replaces the database.
    db: Arc<Database>,
    state: Arc<State>,
    repo: RepoName,
}

impl State {
    /// For [`repos::Reader::with_revisions`]. The numbers are read in one transaction, which begins with the first
    /// lookup. It keeps the database from reusing pages, so the reader must not outlive its request.
    pub(crate) fn revisions_for_reader(self: &Arc<Self>, repo: &RepoName) -> Box<dyn Revisions> {
        Box::new(StoredRevisions {
            table: OnceLock::new(),
            db: self.db.load_full(),
            state: Arc::clone(self),
            repo: repo.clone(),
        })
    }
}

impl StoredRevisions {
    fn read_number(&self, commit: Oid) -> Result<Option<u64>, StateError> {
        let key = keys::commit(&self.repo, commit);
        let found = self.table()?.get(key.as_slice())?;
        found.map(|value| decode(&key, value.value())).transpose()
    }

    fn table(&self) -> Result<&Table, StateError> {
        if let Some(table) = self.table.get() {
            return Ok(table);
        }
        let table = self.db.begin_read()?.open_table(TABLE)?;
        Ok(self.table.get_or_init(|| table))
    }
}

impl Revisions for StoredRevisions {
    fn number(&self, commit: Oid) -> Result<Option<u64>, RevisionsError> {
        Ok(self.read_number(commit)?)
    }

    fn commit_before(&self, number: u64) -> Result<Option<Oid>, RevisionsError> {
        Ok(self.state.commit_before(&self.repo, number)?)
    }
}
