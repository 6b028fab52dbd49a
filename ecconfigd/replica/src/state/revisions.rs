//! The revisions of a repository, as readers of its history need them.
//!
//! A log looks up every commit, and one lookup in the table costs as much as reading several consecutive records. So
//! each lookup also reads ahead. A long walk soon has all numbers in memory, and a short one reads few of them.

use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _};
use repos::{Oid, Revisions, RevisionsError};

use super::db::{State, StateError, TABLE};
use super::keys;
use super::records::{damaged, decode};
use crate::entry::RepoName;

type Table = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// The records that each lookup in the table reads ahead.
const READ_AHEAD: usize = 16;
/// These take 4 MiB. Further commits are looked up one by one.
const MAX_LOADED: usize = 1 << 17;

struct StoredRevisions {
    /// `None` before the first lookup.
    numbers: Mutex<Option<Numbers>>,
    /// Keeps the table readable if a repair replaces the database.
    db: Arc<Database>,
    state: Arc<State>,
    repo: RepoName,
}

impl State {
    /// The newest revision at which `main` pointed to a commit.
    pub fn revision_of(&self, repo: &RepoName, commit: Oid) -> Result<Option<u64>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        read_number(&table, repo, commit)
    }

    /// For [`repos::Reader::with_revisions`]. The numbers are read in one transaction, which begins with the first
    /// lookup. It keeps the database from reusing pages, so the reader must not outlive its request.
    pub(crate) fn revisions_for_reader(self: &Arc<Self>, repo: &RepoName) -> Box<dyn Revisions> {
        Box::new(StoredRevisions {
            numbers: Mutex::new(None),
            db: self.db.load_full(),
            state: Arc::clone(self),
            repo: repo.clone(),
        })
    }
}

impl StoredRevisions {
    fn begin(&self) -> Result<Numbers, StateError> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        Ok(Numbers::new(table, self.repo.clone()))
    }
}

impl Revisions for StoredRevisions {
    fn number(&self, commit: Oid) -> Result<Option<u64>, RevisionsError> {
        let mut numbers = locked(&self.numbers);
        if let Some(begun) = numbers.as_mut() {
            return Ok(begun.look_up(commit)?);
        }
        Ok(numbers.insert(self.begin()?).look_up(commit)?)
    }

    fn commit_before(&self, number: u64) -> Result<Option<Oid>, RevisionsError> {
        Ok(self.state.commit_before(&self.repo, number)?)
    }
}

/// The numbers of a repository's commits in one transaction.
struct Numbers {
    table: Table,
    repo: RepoName,
    /// The repository's first records, without gaps. The table sorts them by commit.
    loaded: Vec<(Oid, u64)>,
    is_complete: bool,
}

impl Numbers {
    fn new(table: Table, repo: RepoName) -> Self {
        Self { table, repo, loaded: Vec::new(), is_complete: false }
    }

    fn look_up(&mut self, commit: Oid) -> Result<Option<u64>, StateError> {
        if self.is_complete || self.loaded.last().is_some_and(|(last, _)| commit <= *last) {
            let index = self.loaded.binary_search_by_key(&commit, |(id, _)| *id).ok();
            return Ok(index.map(|index| self.loaded[index].1));
        }
        if self.loaded.len() < MAX_LOADED {
            self.read_ahead()?;
        }
        read_number(&self.table, &self.repo, commit)
    }

    fn read_ahead(&mut self) -> Result<(), StateError> {
        let prefix = keys::commits(&self.repo);
        let mut range = keys::prefix(&prefix);
        if let Some((last, _)) = self.loaded.last() {
            // This is the smallest key after that of `last`.
            range.start = keys::commit(&self.repo, *last);
            range.start.push(0);
        }
        let wanted = self.loaded.len() + READ_AHEAD;
        for item in self.table.range(range.start.as_slice()..range.end.as_slice())?.take(READ_AHEAD) {
            let (key, value) = item?;
            let key = key.value();
            let id: [u8; 20] = key[prefix.len()..].try_into().map_err(|_| damaged(key, "not a commit id"))?;
            self.loaded.push((Oid::from_bytes(id), decode(key, value.value())?));
        }
        self.is_complete = self.loaded.len() < wanted;
        Ok(())
    }
}

fn read_number(table: &Table, repo: &RepoName, commit: Oid) -> Result<Option<u64>, StateError> {
    let key = keys::commit(repo, commit);
    let found = table.get(key.as_slice())?;
    found.map(|value| decode(&key, value.value())).transpose()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::state::records::encode;

    /// The keys of the first repository lie between those of the others.
    const REPOS: [&str; 3] = ["east", "east-a", "east0"];

    /// Each step moves a repository, given by its index, to a commit.
    fn database_with(history: &[(usize, u8)]) -> Database {
        let db = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let transaction = db.begin_write().unwrap();
        let mut table = transaction.open_table(TABLE).unwrap();
        for (number, (repo, commit)) in (1_u64..).zip(history) {
            let repo: RepoName = REPOS[*repo].parse().unwrap();
            let key = keys::commit(&repo, Oid::from_bytes([*commit; 20]));
            table.insert(key.as_slice(), encode(&number).as_slice()).unwrap();
        }
        drop(table);
        transaction.commit().unwrap();
        db
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn random_histories_match_single_lookups(
            history in prop::collection::vec((0..REPOS.len(), any::<u8>()), 0..200),
            lookups in prop::collection::vec(any::<u8>(), 0..8),
        ) {
            let db = database_with(&history);
            let table = db.begin_read().unwrap().open_table(TABLE).unwrap();
            let mut numbers = Numbers::new(table, REPOS[0].parse().unwrap());
            for byte in lookups.into_iter().chain(0..=u8::MAX) {
                let commit = Oid::from_bytes([byte; 20]);
                let expected = read_number(&numbers.table, &numbers.repo, commit).unwrap();
                prop_assert_eq!(numbers.look_up(commit).unwrap(), expected);
            }
            let own: BTreeSet<&(usize, u8)> = history.iter().filter(|(repo, _)| *repo == 0).collect();
            prop_assert_eq!(numbers.loaded.len(), own.len());
        }
    }
}
