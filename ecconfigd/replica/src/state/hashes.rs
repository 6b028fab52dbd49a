//! The hashes that replicas compare: a running hash at each index, and digests of the whole table at some
//! indexes.
//!
//! The running hash covers every write since the beginning, so a single difference shows in all later values.
//! It does not detect a record that was damaged on disk. The digest does, since it reads all records. Its
//! read transaction starts after every entry with a tick, which all replicas apply at the same index; it is
//! computed later, concurrently with new entries.
//!
//! ```text
//! running hash   SHA-256 of: the hash before · u64 index · u64 term · each write of the entry, in order:
//!                u8 (0 remove, 1 put, 2 the checksum of a chunk) · u64 length, key · u64 length, value
//! digest         SHA-256 of: u64 length, key · u64 length, value of each row in order; it is not stored
//! ```

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard};

use ec_wire::sync::locked;
use redb::{ReadTransaction, ReadableTable as _};
use sha2::{Digest as _, Sha256};

use super::db::{State, StateError, TABLE};
use super::records::damaged;

/// Running hashes that are kept: some seconds of the heaviest load, while members compare every second.
const MAX_HASHES: usize = 8192;
/// Digests that are kept: members compute them within a minute of each other.
const MAX_DIGESTS: usize = 16;

pub(crate) type Hash = [u8; 32];

/// The newest hashes by log index, in ascending order.
#[derive(Default)]
pub(super) struct Hashes {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    hashes: VecDeque<(u64, Hash)>,
    digests: VecDeque<(u64, Hash)>,
    /// The next digest to compute.
    due: Option<(u64, ReadTransaction)>,
}

impl Hashes {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        locked(&self.inner)
    }

    /// Adds the running hashes of entries that were applied.
    pub(super) fn add(&self, applied: impl IntoIterator<Item = (u64, Hash)>) {
        let mut inner = self.lock();
        for item in applied {
            let last = inner.hashes.back().map(|(index, _)| *index);
            assert!(
                last.is_none_or(|last| last < item.0),
                "hashes are added in the order of the log: lookups search by it"
            );
            if inner.hashes.len() == MAX_HASHES {
                inner.hashes.pop_front();
            }
            inner.hashes.push_back(item);
        }
    }

    /// Starts over after the whole state was replaced.
    pub(super) fn restart(&self, at: Option<(u64, Hash)>) {
        *self.lock() = Inner { hashes: at.into_iter().collect(), ..Inner::default() };
    }

    /// Schedules a digest of the table at an index. Replaces one that was not computed yet.
    pub(super) fn schedule_digest(&self, index: u64, table: ReadTransaction) {
        self.lock().due = Some((index, table));
    }
}

fn find(all: &VecDeque<(u64, Hash)>, index: u64) -> Option<Hash> {
    let at = all.binary_search_by_key(&index, |(index, _)| *index).ok()?;
    all.get(at).map(|(_, hash)| *hash)
}

impl State {
    /// The running hash at an index, if it is recent.
    pub(crate) fn hash_at(&self, index: u64) -> Option<Hash> {
        find(&self.hashes.lock().hashes, index)
    }

    /// The digest at an index, if it is recent.
    pub(crate) fn digest_at(&self, index: u64) -> Option<Hash> {
        find(&self.hashes.lock().digests, index)
    }

    /// The highest index with a digest.
    pub(crate) fn newest_digest(&self) -> Option<u64> {
        self.hashes.lock().digests.back().map(|(index, _)| *index)
    }

    /// Computes the scheduled digest, if there is one, and returns its index. An error means that the table
    /// is damaged. Blocks.
    pub(crate) fn compute_digest(&self) -> Result<Option<u64>, StateError> {
        let Some((index, read)) = self.hashes.lock().due.take() else { return Ok(None) };
        // Damaged pages can make redb panic.
        let digest = catch_unwind(AssertUnwindSafe(|| digest(&read)));
        let digest = digest.unwrap_or_else(|_| Err(damaged(b"", "the table cannot be read")))?;
        let mut inner = self.hashes.lock();
        // A snapshot may have been installed in the meantime, and a newer digest computed.
        if inner.digests.back().is_none_or(|(newest, _)| *newest < index) {
            if inner.digests.len() == MAX_DIGESTS {
                inner.digests.pop_front();
            }
            inner.digests.push_back((index, digest));
        }
        Ok(Some(index))
    }
}

fn digest(read: &ReadTransaction) -> Result<Hash, StateError> {
    let mut hash = Sha256::new();
    for item in read.open_table(TABLE)?.iter()? {
        let (key, value) = item?;
        for field in [key.value(), value.value()] {
            hash.update((field.len() as u64).to_le_bytes());
            hash.update(field);
        }
    }
    Ok(hash.finalize().into())
}

#[cfg(test)]
impl State {
    /// Makes the running hash differ, as if another entry had been applied.
    pub(crate) fn corrupt_hash(&self) {
        let _applying = locked(&self.apply);
        let mut view = self.view().as_ref().clone();
        view.hash[0] ^= 1;
        self.hashes.restart(Some((view.applied_index(), view.hash)));
        self.view.store(std::sync::Arc::new(view));
    }

    /// Inserts a record that no entry wrote.
    pub(crate) fn corrupt_table(&self) {
        let _applying = locked(&self.apply);
        let mut write = self.db.load().begin_write().expect("the database can be written");
        // Durable with the next checkpoint, like all other writes.
        write.set_durability(redb::Durability::None).expect("nothing is written yet");
        let key: &[u8] = b"user/nobody";
        write.open_table(TABLE).expect("it has the table").insert(key, key).expect("it takes a row");
        write.commit().expect("it can be written");
    }
}
