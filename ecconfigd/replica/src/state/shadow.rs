//! A copy-on-write view of a database's file, for a second redb to verify it while the first one uses it.
//!
//! redb verifies checksums only when it opens a file, and it writes while doing so: it marks the file as not
//! cleanly closed, and repairs what it can. Here it reads from the file and writes to memory. The durable
//! pages do not change before the next durable commit. All other pages may, and the check does not read them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use ec_wire::sync::locked;
use redb::{BackendError, StorageBackend};

/// A file, and the blocks that were written over it.
#[derive(Debug)]
pub(super) struct Shadow {
    file: File,
    /// The file's size when it was opened; it may grow.
    file_bytes: u64,
    length: AtomicU64,
    /// Whole blocks by number. A check writes the header and a few pages.
    written: Mutex<BTreeMap<u64, Box<[u8; BLOCK]>>>,
}

const BLOCK: usize = 4096;

impl Shadow {
    pub(super) fn open(path: &Path) -> io::Result<Shadow> {
        let file = File::open(path)?;
        let file_bytes = file.metadata()?.len();
        Ok(Shadow { file, file_bytes, length: AtomicU64::new(file_bytes), written: Mutex::default() })
    }

    fn written(&self) -> MutexGuard<'_, BTreeMap<u64, Box<[u8; BLOCK]>>> {
        locked(&self.written)
    }

    /// Reads from the file, and zeros after its end.
    fn read_file(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let in_file = usize::try_from(self.file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX).min(out.len());
        let (in_file, after_end) = out.split_at_mut(in_file);
        after_end.fill(0);
        self.file.read_exact_at(in_file, offset)
    }
}

/// Splits a range at block boundaries: block number, range in the block, range in the buffer.
fn blocks(offset: u64, bytes: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let begin = usize::try_from(at % BLOCK as u64).ok()?;
        let count = (BLOCK - begin).min(bytes - done);
        let part = (at / BLOCK as u64, begin..begin + count, done..done + count);
        done += count;
        (count > 0).then_some(part)
    })
}

impl StorageBackend for Shadow {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.length.load(Ordering::SeqCst))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset + out.len() as u64 > self.length.load(Ordering::SeqCst) {
            return Err(BackendError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        self.read_file(offset, out)?;
        let written = self.written();
        for (block, in_block, in_buffer) in blocks(offset, out.len()) {
            if let Some(bytes) = written.get(&block) {
                out[in_buffer].copy_from_slice(&bytes[in_block]);
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.length.store(length, Ordering::SeqCst);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut written = self.written();
        for (block, in_block, in_buffer) in blocks(offset, data.len()) {
            let bytes = match written.entry(block) {
                Entry::Occupied(bytes) => bytes.into_mut(),
                Entry::Vacant(vacant) => {
                    let mut bytes = Box::new([0; BLOCK]);
                    self.read_file(block * BLOCK as u64, bytes.as_mut_slice())?;
                    vacant.insert(bytes)
                }
            };
            bytes[in_block].copy_from_slice(&data[in_buffer]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reads_see_writes_and_the_file_is_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let content: Vec<u8> = (0..10_000_u32).map(|number| number as u8).collect();
        std::fs::write(&path, &content).unwrap();
        let shadow = Shadow::open(&path).unwrap();
        shadow.set_len(20_000).unwrap();
        let mut expected = content.clone();
        expected.resize(20_000, 0);
        for (offset, bytes) in [(0, 3), (4090, 12), (9_990, 5_000), (19_999, 1)] {
            shadow.write(offset as u64, &vec![0xee; bytes]).unwrap();
            expected[offset..offset + bytes].fill(0xee);
        }
        let mut all = vec![1; 20_000];
        shadow.read(0, &mut all).unwrap();
        assert_eq!(all, expected);
        let mut part = vec![1; 6_000];
        shadow.read(4_095, &mut part).unwrap();
        assert_eq!(part, expected[4_095..10_095]);
        assert!(shadow.read(19_999, &mut [0; 2]).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), content);
    }
}
