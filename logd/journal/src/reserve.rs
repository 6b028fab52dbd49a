//! The last bytes of a disk, which journals, archives and counts leave to the machine's services.
//!
//! Invariants:
//! * At the reserve, a journal grows by its allowance at most. What its subscribers consume can be written again, so a
//!   journal that is being delivered goes on.
//! * No unread record is removed for the sake of the reserve.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::{JournalError, Result};
use crate::journal::Journal;

/// The reserve is a twentieth of the disk, within these bounds. A tiny disk keeps a quarter.
const MIN_RESERVE_BYTES: u64 = 4 << 20;
const MAX_RESERVE_BYTES: u64 = 1 << 30;
/// Enough for the lines between two checkpoints of a busy log.
const MAX_ALLOWANCE_BYTES: u64 = 16 << 20;
/// How much is written, and for how long, without measuring again. On a network file system, that is a round trip.
const MAX_CREDIT_BYTES: u64 = 8 << 20;
const CREDIT_LIFETIME: Duration = Duration::from_secs(1);

/// The free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free_bytes: u64,
    pub reserve_bytes: u64,
}

impl Space {
    /// Measures the file system of a directory. One that reports no size counts as unlimited.
    pub fn of(dir: &Path) -> Self {
        let Some(disk) = nix::sys::statvfs::statvfs(dir).ok().filter(|disk| disk.blocks() > 0) else {
            return Self { free_bytes: u64::MAX, reserve_bytes: 0 };
        };
        let total_bytes = disk.blocks().saturating_mul(disk.fragment_size());
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        Self { free_bytes, reserve_bytes: reserve_of(total_bytes) }
    }

    /// The free bytes beyond the reserve.
    pub fn usable_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// Shrinks with the free space, so that many journals together leave some.
    fn allowance_bytes(self) -> u64 {
        (self.reserve_bytes / 8).min(self.free_bytes / 4).min(MAX_ALLOWANCE_BYTES)
    }
}

fn reserve_of(total_bytes: u64) -> u64 {
    (total_bytes / 20).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES).min(total_bytes / 4)
}

/// Keeps one journal out of the reserve. Its writer calls [`Reserve::admit`] before each append.
#[derive(Debug, Default)]
pub struct Reserve {
    credit_bytes: u64,
    measured: Option<Instant>,
    /// The journal's size from which the allowance counts. It is zero after a start at the reserve, so that a restart
    /// grants no further allowance.
    base_bytes: u64,
}

impl Reserve {
    /// Fails with [`JournalError::DiskFull`] if so many bytes have to wait.
    pub fn admit(&mut self, journal: &Journal, bytes: u64) -> Result<()> {
        let has_credit = self.measured.is_some_and(|measured| measured.elapsed() < CREDIT_LIFETIME);
        if has_credit && bytes < self.credit_bytes {
            self.credit_bytes -= bytes;
            self.base_bytes += bytes;
            return Ok(());
        }
        let space = Space::of(journal.dir());
        self.measured = Some(Instant::now());
        // Other journals on the disk have credits, too.
        self.credit_bytes = (space.usable_bytes().saturating_sub(bytes) / 8).min(MAX_CREDIT_BYTES);
        if bytes < space.usable_bytes() {
            self.base_bytes = journal.size_bytes() + bytes;
            return Ok(());
        }
        self.admit_at_reserve(journal, bytes, space)
    }

    fn admit_at_reserve(&mut self, journal: &Journal, bytes: u64, space: Space) -> Result<()> {
        // Only a sealed segment is removed when it is consumed.
        journal.seal_beyond(space.allowance_bytes() / 4)?;
        // No new segment begins while appends are refused, and so none would expire.
        journal.apply_retention()?;
        let size_bytes = journal.size_bytes();
        self.base_bytes = self.base_bytes.min(size_bytes);
        if size_bytes - self.base_bytes < space.allowance_bytes() && bytes <= space.free_bytes / 2 {
            return Ok(());
        }
        let source = std::io::Error::new(std::io::ErrorKind::StorageFull, "the disk is full but for its reserve");
        Err(JournalError::DiskFull { path: journal.dir().into(), source })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::options::Options;

    #[test]
    fn reserve_fits_the_disk() {
        let sizes_mib = [4, 64, 1_000, 1 << 20];
        assert_eq!(sizes_mib.map(|mib: u64| reserve_of(mib << 20) >> 20), [1, 4, 50, 1_024]);
    }

    #[test]
    fn delivered_journal_goes_on_at_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path(), Options::default()).unwrap();
        journal.subscribe("manager").unwrap();
        let space = Space { free_bytes: 400_000, reserve_bytes: 800_000 };
        let mut reserve = Reserve::default();
        let mut fill = || {
            let mut records = 0;
            while reserve.admit_at_reserve(&journal, 10_000, space).is_ok() {
                journal.append(&[b'x'; 10_000]).unwrap();
                records += 1;
            }
            records
        };
        assert_eq!(fill(), 10);
        assert_eq!(journal.first().unwrap(), 1, "no record is removed");
        journal.checkpoint("manager", journal.synced()).unwrap();
        assert_eq!(fill(), 9, "the open segment keeps one record");
    }
}
