//! A segment: one file of the log.
//!
//! ```text
//!  0  8 bytes  "ECLOGSEG"
//!  8  u32      version (1)
//! 12  u32      CRC32C of bytes 0..12 and 16..32
//! 16  u64      the segment's number, also its file name
//! 24  u64      sequence number of its first record
//! 32           records
//! ```
//!
//! A segment is preallocated, so that a sync writes data and no file size.
//!
//! Invariant: a segment is created, and synced with its header, only after its predecessor is full and
//! synced. So a damaged record can be a torn write only at the end of the last segment; anywhere else it is
//! bit rot.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::{Whence, lseek};

use super::LogError;
use super::record::{self, Frame, Invalid};

const MAGIC: &[u8; 8] = b"ECLOGSEG";
const VERSION: u32 = 1;
pub(super) const HEADER_BYTES: u64 = 32;

#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: File,
    pub(super) path: PathBuf,
}

/// The content of a segment.
pub(super) struct Scan {
    /// The records with their offsets.
    pub(super) records: Vec<(u64, Frame)>,
    /// The offset of the next record.
    pub(super) end: u64,
    /// Length of the torn write after `end`, which is zeroed now.
    pub(super) torn_bytes: u64,
    /// The first record's sequence number, by the header.
    pub(super) first_sequence: u64,
    pub(super) next_sequence: u64,
}

fn header(number: u64, first_sequence: u64) -> [u8; HEADER_BYTES as usize] {
    let mut out = [0; HEADER_BYTES as usize];
    out[..8].copy_from_slice(MAGIC);
    out[8..12].copy_from_slice(&VERSION.to_le_bytes());
    out[16..24].copy_from_slice(&number.to_le_bytes());
    out[24..32].copy_from_slice(&first_sequence.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&out[..12]), &out[16..]);
    out[12..16].copy_from_slice(&crc.to_le_bytes());
    out
}

/// The segments in a directory, ordered by number.
pub(super) fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(".seg"));
        if let Some(number) = number.and_then(|number| number.parse().ok()) {
            found.push((number, path));
        }
    }
    found.sort();
    Ok(found)
}

impl Segment {
    /// Creates a segment of at least this size, and syncs it and its directory entry.
    pub(super) fn create(dir: &Path, number: u64, first_sequence: u64, bytes: u64) -> io::Result<Segment> {
        let path = dir.join(format!("{number:016}.seg"));
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path)?;
        preallocate(&file, bytes)?;
        file.write_all_at(&header(number, first_sequence), 0)?;
        file.sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(Segment { number, file, path })
    }

    pub(super) fn open(number: u64, path: &Path) -> io::Result<Segment> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Segment { number, file, path: path.to_owned() })
    }

    /// Reads all records. In the last segment, removes a torn write from the end.
    ///
    /// Returns `None` for a last segment whose creation a crash interrupted: nothing in it was acknowledged.
    pub(super) fn scan(&self, last: bool) -> Result<Option<Scan>, LogError> {
        let (bytes, used) = self.contents().map_err(|e| self.io("read", e))?;
        let Some(first_sequence) = self.check_header(&bytes, used, last)? else { return Ok(None) };
        let mut next_sequence = first_sequence;
        let mut at = HEADER_BYTES as usize;
        let mut records = Vec::new();
        let invalid = loop {
            match record::decode(bytes.get(at..).unwrap_or_default()) {
                Ok(frame) if frame.sequence == next_sequence => {
                    next_sequence += 1;
                    let offset = at as u64;
                    at += frame.bytes;
                    records.push((offset, frame));
                }
                // An intact record with another sequence number does not continue this log.
                Ok(_) => break Invalid::Damaged,
                Err(invalid) => break invalid,
            }
        };
        self.check_end(&bytes, at..used, invalid, next_sequence, last)?;
        let torn_bytes = if last { self.zero_tail(&bytes, used, at)? } else { 0 };
        Ok(Some(Scan { records, end: at as u64, torn_bytes, first_sequence, next_sequence }))
    }

    /// Reads the whole file. Returns it with the end of its last piece that is not all zeros.
    ///
    /// Most of a new segment is preallocated space. Holes known to the file system are not read, other zeros
    /// are compared and not copied, so neither takes memory.
    fn contents(&self) -> io::Result<(Vec<u8>, usize)> {
        const PIECE: usize = 64 << 10;
        static ZEROS: [u8; PIECE] = [0; PIECE];
        let length = usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?;
        // Readahead would fill the page cache with the space after the last record, megabytes at a time, and
        // keep the processor from other threads.
        posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM)?;
        let (mut bytes, mut piece) = (vec![0; length], vec![0; PIECE]);
        let (mut at, mut used) = (0, 0);
        while let Some(begin) = self.next_data(at, length)? {
            let read = self.file.read_at(&mut piece[..PIECE.min(length - begin)], begin as u64)?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            at = begin + read;
            if piece[..read] != ZEROS[..read] {
                bytes[begin..at].copy_from_slice(&piece[..read]);
                used = at;
            }
        }
        posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_NORMAL)?;
        Ok((bytes, used))
    }

    /// The next offset that may hold data other than zeros, as far as the file system knows (lseek(2),
    /// `SEEK_DATA`).
    fn next_data(&self, at: usize, length: usize) -> io::Result<Option<usize>> {
        let offset = i64::try_from(at).map_err(io::Error::other)?;
        match lseek(&self.file, offset, Whence::SeekData) {
            Ok(found) => Ok(usize::try_from(found).ok().filter(|found| *found < length)),
            Err(Errno::ENXIO) => Ok(None),
            // The file system does not support it.
            Err(Errno::EINVAL | Errno::EOPNOTSUPP) => Ok((at < length).then_some(at)),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns the first record's sequence number, or `None` as [`Segment::scan`] does.
    fn check_header(&self, bytes: &[u8], used: usize, last: bool) -> Result<Option<u64>, LogError> {
        let found = bytes.get(..HEADER_BYTES as usize).unwrap_or_default();
        let number = |at: usize| found.get(at..at + 8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
        if let Some(first_sequence) = number(24) {
            if found == header(self.number, first_sequence) {
                return Ok(Some(first_sequence));
            }
            let version = u32::from_le_bytes([found[8], found[9], found[10], found[11]]);
            let crc = crc32c::crc32c_append(crc32c::crc32c(&found[..12]), &found[16..]);
            if found[..8] == *MAGIC && found[12..16] == crc.to_le_bytes() && version != VERSION {
                return Err(LogError::Version { path: self.path.clone(), version });
            }
        }
        // Without a record that was synced, the crash came before the header was.
        if last && record::highest_synced_in(bytes, HEADER_BYTES as usize..used).is_none() {
            return Ok(None);
        }
        Err(LogError::Damaged { path: self.path.clone(), offset: 0, what: "its header is damaged".into() })
    }

    /// Returns an error unless the invalid record after the last valid one is free space or a torn write.
    fn check_end(
        &self,
        bytes: &[u8],
        rest: Range<usize>,
        invalid: Invalid,
        next_sequence: u64,
        last: bool,
    ) -> Result<(), LogError> {
        let offset = rest.start as u64;
        let damaged = |what: String| Err(LogError::Damaged { path: self.path.clone(), offset, what });
        match invalid {
            Invalid::Unknown { kind, version } => {
                return Err(LogError::UnknownRecord { path: self.path.clone(), offset, kind, version });
            }
            Invalid::Malformed(error) => return damaged(format!("a record does not decode: {error}")),
            Invalid::Unwritten if !last => return Ok(()),
            Invalid::Damaged if !last => return damaged("a record is damaged and later segments follow".into()),
            Invalid::Unwritten | Invalid::Damaged => {}
        }
        // In the last segment a later record decides: it states up to where the log was synced when it was
        // written.
        match record::highest_synced_in(bytes, rest) {
            Some(synced) if synced >= next_sequence => {
                damaged(format!("record {next_sequence} is damaged although it was synced: later records say so"))
            }
            _ => Ok(()),
        }
    }

    /// Zeroes a torn write after the end, so that it is never read as records. Returns its length.
    fn zero_tail(&self, bytes: &[u8], used: usize, at: usize) -> Result<u64, LogError> {
        if bytes.len() < at {
            // The file ends within the padding of the last record.
            self.file.set_len(at as u64).map_err(|e| self.io("extend", e))?;
        }
        let tail = bytes.get(at..used).unwrap_or_default();
        let Some(last) = last_nonzero(tail) else { return Ok(0) };
        let torn = last + 1;
        self.file.write_all_at(&vec![0; torn], at as u64).map_err(|e| self.io("truncate", e))?;
        self.file.sync_all().map_err(|e| self.io("sync", e))?;
        Ok(torn as u64)
    }

    pub(super) fn io(&self, action: &'static str, source: io::Error) -> LogError {
        LogError::Io { action, path: self.path.clone(), source }
    }
}

fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut end = bytes.len();
    while end >= ZEROS.len() && bytes[end - ZEROS.len()..end] == ZEROS {
        end -= ZEROS.len();
    }
    bytes[..end].iter().rposition(|b| *b != 0)
}

/// Allocates the blocks now, so that a full disk fails here and not in a later append.
fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    let length = i64::try_from(bytes).map_err(io::Error::other)?;
    match nix::fcntl::fallocate(file, nix::fcntl::FallocateFlags::empty(), 0, length) {
        Ok(()) => Ok(()),
        // Not every file system can; a sparse file is correct too, only slower.
        Err(Errno::EOPNOTSUPP) => file.set_len(bytes),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Skipping holes loses no data.
        #[test]
        #[ignore = "release tier"]
        fn contents_equal_the_file(
            pieces in proptest::collection::vec((0_u64..1_000_000, 1_usize..200_000, any::<u8>()), 0..8),
        ) {
            const SIZE: u64 = 1 << 20;
            let dir = tempfile::tempdir().unwrap();
            let segment = Segment::create(dir.path(), 1, 1, SIZE).unwrap();
            for (at, length, byte) in pieces {
                let length = length.min(usize::try_from(SIZE - at).unwrap());
                segment.file.write_all_at(&vec![byte; length], at).unwrap();
            }
            for synced in [false, true] {
                if synced {
                    segment.file.sync_all().unwrap();
                }
                let whole = std::fs::read(&segment.path).unwrap();
                let (bytes, used) = segment.contents().unwrap();
                prop_assert!(bytes == whole, "synced: {synced}");
                let end = whole.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                prop_assert!((end..end + (64 << 10)).contains(&used), "{used} of {end}");
            }
        }
    }
}
