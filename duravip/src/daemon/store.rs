//! Durable storage of a voter's state: incarnation, term, vote and electorate, in one small file that is
//! replaced atomically.
//!
//! ```text
//! "ECVIPST1" · u32 CRC32C of the rest · postcard of duravip_core::HardState
//! ```
//!
//! The next state is written over the blocks of `state.next`, which then changes places with `state`. So a
//! full disk, of which all members may suffer at once, does not prevent votes.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use duravip_core::HardState;
use ec_daemon::os::files::{self, FileError};
use nix::fcntl::{AT_FDCWD, FallocateFlags, RenameFlags, fallocate, renameat2};

const MAGIC: &[u8; 8] = b"ECVIPST1";
/// The magic number without its last digit, which is the format's version.
const NAME: &[u8; 7] = b"ECVIPST";
/// A few hundred bytes, plus 12 per pinned address.
const LIMIT_BYTES: u64 = 16 << 20;
/// Space reserved for the next state: that of 5,000 pinned addresses.
const RESERVED_BYTES: i64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is damaged; move it away to start as a voter that lost its disk", path.display())]
    Damaged { path: PathBuf },
    #[error("{} has version {version}, this build knows 1: it was written by a newer duravip, run that", path.display())]
    Version { path: PathBuf, version: char },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    next: PathBuf,
}

impl Store {
    pub fn in_dir(dir: &Path) -> Self {
        Self { path: dir.join("state"), next: dir.join("state.next") }
    }

    /// Reads the state of the previous process; `None` in a new directory.
    pub fn load(&self) -> Result<Option<HardState>, StoreError> {
        let Some(bytes) = files::read_limited(&self.path, LIMIT_BYTES)? else { return Ok(None) };
        let damaged = || StoreError::Damaged { path: self.path.clone() };
        let (head, body) = bytes.split_at_checked(12).ok_or_else(damaged)?;
        if head[..7] == *NAME && head[..8] != *MAGIC {
            return Err(StoreError::Version { path: self.path.clone(), version: head[7].into() });
        }
        let sound = &head[..8] == MAGIC && head[8..] == crc32c::crc32c(body).to_le_bytes();
        if !sound {
            return Err(damaged());
        }
        postcard::from_bytes(body).map(Some).map_err(|_| damaged())
    }

    /// Replaces the state; durable when this returns.
    pub fn save(&self, stored: &HardState) -> Result<(), StoreError> {
        let body = postcard::to_vec(stored).expect("plain records always encode");
        let mut bytes = MAGIC.to_vec();
        bytes.extend(crc32c::crc32c(&body).to_le_bytes());
        bytes.extend(body);
        self.write_next(&bytes).map_err(|source| StoreError::Write { path: self.next.clone(), source })?;
        let exchanged = renameat2(AT_FDCWD, &self.next, AT_FDCWD, &self.path, RenameFlags::RENAME_EXCHANGE);
        if exchanged.is_err() {
            // There is no state yet, or the file system cannot exchange files.
            files::rename(&self.next, &self.path)?;
        }
        files::sync_dir(self.path.parent().unwrap_or(Path::new(".")))?;
        // Best effort: without a reservation the next state needs free space.
        let _ = self.open_next().map(|next| fallocate(next, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, RESERVED_BYTES));
        Ok(())
    }

    /// Syncs a write that changes no state, to measure the disk.
    pub fn probe(&self) -> io::Result<()> {
        let next = self.open_next()?;
        next.write_all_at(MAGIC, 0)?;
        next.sync_all()
    }

    fn open_next(&self) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.next)
    }

    /// Writes and syncs the next state. The length is set last, since that frees the reserved blocks behind
    /// it.
    fn write_next(&self, bytes: &[u8]) -> io::Result<()> {
        let next = self.open_next()?;
        next.write_all_at(bytes, 0)?;
        next.set_len(bytes.len() as u64)?;
        next.sync_all()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use duravip_core::{Electorate, Incarnation, MemberId, Version};

    fn state() -> HardState {
        HardState {
            reserved_term: 23,
            incarnation: Incarnation(7),
            term: 3,
            voted_for: Some(MemberId(9)),
            electorate: Electorate::new([MemberId(9), MemberId(10)]),
            electorate_version: Version::ZERO,
            admin: Default::default(),
            longest_timing: None,
        }
    }

    #[test]
    fn a_released_state_has_reserved_no_terms() {
        let mut body = postcard::to_vec(&state()).unwrap();
        body.pop();
        assert_eq!(postcard::from_bytes(&body), Ok(HardState { reserved_term: 0, ..state() }));
    }

    #[test]
    #[ignore = "release tier"]
    fn a_full_disk_takes_the_next_state() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("disk");
        let _disk = lab::Tmpfs::mount(&dir, 512 << 10);
        let store = Store::in_dir(&dir);
        store.save(&state()).unwrap();
        let fill = File::create(dir.join("fill")).unwrap();
        let filled = (0..).find_map(|block| fill.write_all_at(&[1; 1024], block * 1024).err()).unwrap();
        assert_eq!(filled.kind(), io::ErrorKind::StorageFull);
        for term in 4..10 {
            let mut next = HardState { term, ..state() };
            next.admin.drained.extend((0..term * 20).map(MemberId));
            store.save(&next).unwrap();
            assert_eq!(store.load().unwrap(), Some(next));
        }
    }

    #[test]
    fn state_round_trips_and_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_dir(dir.path());
        assert_eq!(store.load().unwrap(), None);
        let stored = state();
        store.save(&stored).unwrap();
        assert_eq!(store.load().unwrap(), Some(stored));
        let mut bytes = std::fs::read(&store.path).unwrap();
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            std::fs::write(&store.path, &bytes).unwrap();
            match store.load() {
                Err(StoreError::Damaged { .. }) => assert_ne!(at, 7, "the digit of the version"),
                Err(error @ StoreError::Version { .. }) => {
                    let words = error.to_string();
                    assert!(at == 7 && words.contains("state has version 0, this build knows 1"), "byte {at}: {words}");
                }
                other => panic!("byte {at}: {other:?}"),
            }
            bytes[at] ^= 1;
        }
    }
}
