//! A database file that grows only when something is written to it.
//!
//! redb extends and syncs its file in the middle of a transaction, under a lock that every reader needs. On a disk that
//! hangs, that would block all async threads, and the server could not even say what is wrong. Here both steps wait
//! for the next write, which is usually that of a checkpoint.
//!
//! Invariants: a new length is durable before any later write begins. After a sync, all earlier writes are durable.

use std::ops::Bound;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ec_wire::sync::locked;
use redb::{BackendError, StorageBackend};

#[derive(Debug)]
pub(super) struct LateGrowth<B> {
    file: B,
    /// The length that the file has yet to get, or 0. Changes only under the lock.
    owed_bytes: AtomicU64,
    /// Whether the file has changed since its last sync.
    is_dirty: Mutex<bool>,
}

impl<B: StorageBackend> LateGrowth<B> {
    pub(super) fn new(file: B) -> Self {
        // A process that was killed may have left unsynced writes.
        Self { file, owed_bytes: AtomicU64::new(0), is_dirty: Mutex::new(true) }
    }

    fn owed(&self) -> Option<u64> {
        Some(self.owed_bytes.load(Ordering::SeqCst)).filter(|bytes| *bytes > 0)
    }

    /// The caller holds the lock.
    fn grow(&self) -> Result<(), BackendError> {
        if let Some(bytes) = self.owed() {
            self.file.set_len(bytes)?;
            self.file.sync_data()?;
            self.owed_bytes.store(0, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Changes the file, once it has its length.
    fn change(&self, change: impl FnOnce(&B) -> Result<(), BackendError>) -> Result<(), BackendError> {
        let mut is_dirty = locked(&self.is_dirty);
        self.grow()?;
        *is_dirty = true;
        change(&self.file)
    }
}

impl<B: StorageBackend> StorageBackend for LateGrowth<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.owed().map_or_else(|| self.file.len(), Ok)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if self.owed().is_some() && offset + out.len() as u64 > self.file.len()? {
            let _changing = locked(&self.is_dirty);
            self.grow()?;
        }
        self.file.read(offset, out)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        if bytes <= self.len()? {
            // Synced here, or the next growth would have to wait for the disk.
            self.change(|file| file.set_len(bytes))?;
            return self.sync_data();
        }
        let _changing = locked(&self.is_dirty);
        self.owed_bytes.store(bytes, Ordering::SeqCst);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut is_dirty = locked(&self.is_dirty);
        if *is_dirty {
            self.file.sync_data()?;
            *is_dirty = false;
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|file| file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use redb::backends::FileBackend;
    use redb::{Database, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition};

    use super::*;

    const TABLE: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("values");

    #[test]
    fn only_a_durable_commit_extends_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let backend = LateGrowth::new(FileBackend::new(file.reopen().unwrap()));
        let db = Database::builder().create_with_backend(backend).unwrap();
        let before = std::fs::read(file.path()).unwrap();
        let value = vec![7_u8; 2 * before.len()];
        let mut write = db.begin_write().unwrap();
        write.set_durability(Durability::None).unwrap();
        write.open_table(TABLE).unwrap().insert(1, value.as_slice()).unwrap();
        write.commit().unwrap();
        assert!(std::fs::read(file.path()).unwrap() == before, "the file is untouched");

        db.begin_write().unwrap().commit().unwrap();
        let crashed = tempfile::NamedTempFile::new().unwrap();
        std::fs::copy(file.path(), crashed.path()).unwrap();
        let reopened = Database::open(crashed.path()).unwrap();
        let table = reopened.begin_read().unwrap().open_table(TABLE).unwrap();
        assert!(table.get(1).unwrap().unwrap().value() == value.as_slice(), "the value is durable");
    }
}
