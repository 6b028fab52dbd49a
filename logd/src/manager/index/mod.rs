//! The search index beside a completed file: where its blocks are, the times of their lines, and which tokens they
//! may have.
//!
//! ```text
//! DIR/.NAME.index    for each section: the times of each of its blocks, and the filter of its tokens
//!                    the table, in postcard
//!                    u64 time of the first line · u32 length and u32 CRC32C of the table · "LOGIDX01"
//! ```
//! Invariant: an index only saves work. Its filters and its offsets in the file count only while the file has the
//! length and the time for which it was made, and a part with a wrong checksum excludes nothing.

pub mod build;
mod packed_times;
pub mod timeline;
pub mod tokens;

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use tokens::BUCKET_BYTES;

/// The text of a block, up to the end of the line there. It is the least that a search decompresses.
const BLOCK_BYTES: usize = 1 << 20;
/// The blocks that share a filter. Most tokens are in all of them, and are stored once.
const SECTION_BLOCKS: usize = 8;
const MAGIC: &[u8; 8] = b"LOGIDX01";
const TRAILER_BYTES: usize = 24;

/// The path of the index of a file, by its name before compression.
pub fn index_path(plain: &Path) -> PathBuf {
    let name = plain.file_name().unwrap_or_default().to_string_lossy();
    plain.with_file_name(format!(".{name}.index"))
}

/// Identifies the state of a file: its length and its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Stamp(u64, i64, i64);

impl Stamp {
    fn of(file: &Metadata) -> Self {
        Self(file.len(), file.mtime(), file.mtime_nsec())
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Table {
    stamp: Stamp,
    /// It is of a compressed file, whose `.times` has lost most entries.
    is_final: bool,
    blocks: Vec<Block>,
    /// One for each section; without buckets if the section may have any token.
    filters: Vec<Filter>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Block {
    text_bytes: u64,
    /// The offset in the compressed file at which decompression can begin.
    entry: Option<u64>,
    earliest_us: u64,
    latest_us: u64,
    /// Offset, length and CRC32C of its times.
    times: (u64, u32, u32),
}

#[derive(Debug, Serialize, Deserialize)]
struct Filter {
    offset: u64,
    buckets: u32,
    probes: u8,
}

/// An open index.
#[derive(Debug)]
struct Index {
    file: File,
    first_us: u64,
    table: Table,
}

impl Index {
    /// `None` if there is none that can be used.
    fn open(plain: &Path) -> Option<Self> {
        let file = File::open(index_path(plain)).ok()?;
        let end = file.metadata().ok()?.len().checked_sub(TRAILER_BYTES as u64)?;
        let trailer = read_at(&file, end, TRAILER_BYTES).ok().filter(|trailer| trailer.ends_with(MAGIC))?;
        let first_us = u64::from_le_bytes(trailer[..8].try_into().ok()?);
        let bytes = u32::from_le_bytes(trailer[8..12].try_into().ok()?);
        let table = read_at(&file, end.checked_sub(bytes.into())?, bytes as usize).ok()?;
        if trailer[12..16] != crc32c::crc32c_append(crc32c::crc32c(&table), &trailer[..8]).to_le_bytes() {
            return None;
        }
        Some(Self { file, first_us, table: postcard::from_bytes(&table).ok()? })
    }

    fn is_of(&self, file: &Metadata) -> bool {
        self.table.stamp == Stamp::of(file)
    }

    fn text_bytes(&self) -> u64 {
        self.table.blocks.iter().map(|block| block.text_bytes).sum()
    }

    /// False if a token is certainly not in a section.
    fn may_have(&self, section: usize, token: u64) -> bool {
        let Some(filter) = self.table.filters.get(section).filter(|filter| filter.buckets > 0) else { return true };
        let offset = filter.offset + tokens::bucket_of(token, filter.buckets.into()) * BUCKET_BYTES as u64;
        let mut bucket = [0; BUCKET_BYTES];
        self.file.read_exact_at(&mut bucket, offset).is_err() || tokens::may_have(&bucket, token, filter.probes)
    }

    /// The lines of a block at which the time changes; `None` if they are damaged.
    fn times(&self, block: &Block) -> Option<Vec<(u64, u64)>> {
        let (offset, bytes, sum) = block.times;
        let packed = read_at(&self.file, offset, bytes as usize).ok().filter(|packed| crc32c::crc32c(packed) == sum)?;
        packed_times::unpack(&packed)
    }
}

/// What ends an index.
fn ending(table: &Table, first_us: u64) -> io::Result<Vec<u8>> {
    let table = postcard::to_vec(table).map_err(io::Error::other)?;
    let bytes = u32::try_from(table.len()).map_err(io::Error::other)?;
    let sum = crc32c::crc32c_append(crc32c::crc32c(&table), &first_us.to_le_bytes());
    Ok([&table[..], &first_us.to_le_bytes(), &bytes.to_le_bytes(), &sum.to_le_bytes(), MAGIC].concat())
}

fn read_at(file: &File, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut out = vec![0; bytes];
    file.read_exact_at(&mut out, offset)?;
    Ok(out)
}
