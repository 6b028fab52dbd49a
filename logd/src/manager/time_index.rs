//! An index from offsets to times beside each aggregated file, by which several files can be merged in time
//! order.
//!
//! ```text
//! DIR/.NAME.times    entries of 16 bytes: u64 offset of a line, u64 time in microseconds since 1970, little-endian
//! ```
//! An entry applies to its line and the following ones, up to the next entry. The index is not synced:
//! entries that a crash loses only make the order coarser. The last entry has the offset of the file's end, which
//! shows a later truncation. Offsets refer to the uncompressed file, so the
//! index stays valid when the file is compressed. The [search index](super::index) of a compressed file has the same
//! times in less space; only a few entries remain here then, for releases that do not read the search index.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// The resolution: lines within this time share an entry.
const RESOLUTION_US: u64 = 50_000;
/// Times are rounded down to this. The digits below it would take a third of the search index.
const UNIT_US: u64 = 1_000;
pub(super) const ENTRY_BYTES: u64 = 16;

/// The path of a file's index.
pub fn index_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.times"))
}

/// The index of a file that is being written.
#[derive(Debug)]
pub struct TimeIndex {
    file: File,
    length: u64,
    /// The time of the newest entry.
    last_us: Option<u64>,
    pending: Vec<u8>,
}

impl TimeIndex {
    /// Opens or creates the index of a file of this length. Entries beyond it belong to lines that were
    /// truncated, and are removed.
    pub fn open(path: &Path, file_length: u64, mode: u32) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(mode).open(index_path(path))?;
        let mut length = file.metadata()?.len() / ENTRY_BYTES * ENTRY_BYTES;
        let mut last_us = None;
        while length > 0 {
            let mut entry = [0; ENTRY_BYTES as usize];
            file.read_exact_at(&mut entry, length - ENTRY_BYTES)?;
            let (offset, time_us) = parse(&entry);
            if offset < file_length {
                last_us = Some(time_us);
                break;
            }
            length -= ENTRY_BYTES;
        }
        file.set_len(length)?;
        Ok(Self { file, length, last_us, pending: Vec::new() })
    }

    /// Records the time of the line at `offset`.
    pub fn add(&mut self, offset: u64, time_us: u64) {
        let time_us = time_us - time_us % UNIT_US;
        if self.last_us.is_none_or(|last_us| time_us.abs_diff(last_us) >= RESOLUTION_US) {
            self.pending.extend_from_slice(&offset.to_le_bytes());
            self.pending.extend_from_slice(&time_us.to_le_bytes());
            self.last_us = Some(time_us);
        }
    }

    /// Writes the new entries, and one for the end of the file. The next call overwrites that.
    pub fn flush(&mut self, file_length: u64) -> io::Result<()> {
        let Some(last_us) = self.last_us else { return Ok(()) };
        let added_bytes = self.pending.len() as u64;
        self.pending.extend_from_slice(&file_length.to_le_bytes());
        self.pending.extend_from_slice(&last_us.to_le_bytes());
        self.file.write_all_at(&self.pending, self.length)?;
        self.length += added_bytes;
        self.pending.clear();
        Ok(())
    }
}

pub(super) fn parse(entry: &[u8]) -> (u64, u64) {
    let number =
        |at: usize| entry.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    (number(0), number(8))
}

/// Parses the whole entries among these bytes.
pub(super) fn parse_all(bytes: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    bytes.as_chunks::<{ ENTRY_BYTES as usize }>().0.iter().map(|entry| parse(entry))
}

/// All entries of a file's index, sorted by offset; empty if it has none.
pub fn read(path: &Path) -> Vec<(u64, u64)> {
    let bytes = std::fs::read(index_path(path)).unwrap_or_default();
    parse_all(&bytes).collect()
}

/// True if the first line of a file has a time. It has none if logd only appended to the file of another program.
pub(super) fn covers_start(path: &Path) -> bool {
    let mut entry = [0; ENTRY_BYTES as usize];
    let read = File::open(index_path(path)).and_then(|file| file.read_exact_at(&mut entry, 0));
    read.is_ok() && parse(&entry).0 == 0
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn appended_file_has_no_time_at_start() {
        let dir = tempfile::tempdir().unwrap();
        for length in [0_u64, 7] {
            let path = dir.path().join(length.to_string());
            let mut times = TimeIndex::open(&path, length, 0o640).unwrap();
            times.add(length, 1_000_000);
            times.flush(length + 5).unwrap();
            assert_eq!(covers_start(&path), length == 0);
        }
    }

    #[test]
    fn entries_of_truncated_lines_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let mut times = TimeIndex::open(&path, 0, 0o640).unwrap();
        for (offset, time_us) in [(0, 1_000_000), (10, 1_000_001), (20, 2_000_000), (30, 3_000_000)] {
            times.add(offset, time_us);
        }
        times.flush(35).unwrap();
        times.flush(40).unwrap();
        assert_eq!(read(&path), [(0, 1_000_000), (20, 2_000_000), (30, 3_000_000), (40, 3_000_000)]);
        let mut times = TimeIndex::open(&path, 30, 0o640).unwrap();
        times.add(30, 4_000_000);
        times.flush(50).unwrap();
        assert_eq!(read(&path), [(0, 1_000_000), (20, 2_000_000), (30, 4_000_000), (50, 4_000_000)]);
    }
}
