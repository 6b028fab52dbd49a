//! Segments: immutable files of sorted rows, with their format, writer and reader.
//!
//! A segment has tables of addresses and of prefixes. The *level* of a table is the prefix length of its
//! keys; 32 and 128 are the addresses. Tables are sorted by key and divided into blocks. The index stores for
//! each block its first key, offset, maximum count, and the sum of all counts before it. So the sum of any
//! range reads at most two blocks, and a search for the largest counts skips blocks of small ones.
//!
//! ```text
//! "ECCIDRSG" · u32 version · u32 length of the metadata · metadata (`meta`) · u32 CRC32C of all before
//! blocks of all tables (`block`), in the order in which they filled
//! index of each table
//! directory: an entry of 32 bytes per table
//! u64 offset of the directory · u32 its length · u32 its CRC32C · "ECCIDREN"
//!
//! index:  the first key of each block (4 or 16 bytes) · their offsets (u64) · their largest counts (i64)
//!         · the sums of all counts before them (i64) · u32 CRC32C of the index; narrow: four bytes each
//! entry:  u16 part · u8 family (4, 6; with 0x80 ranked, 0x40 plane frames, 0x20 narrow index) · u8 level
//!         · u32 blocks · u64 rows · u64 offset of the index · i64 sum of all counts
//! ```
//!
//! An address occurs once per part, and never with a count of zero, except in the first part of packed
//! segments. That has every address of the others: they are ranked tables, whose keys are positions in it.
//! Prefixes above the addresses (24; 64 and 48) have tables only in sums. A window has a part per node, a sum
//! over days has one.

pub(crate) mod bits;
mod block;
mod meta;
mod reader;
mod writer;

pub(crate) use block::{Coding, Ranks, Rows};
pub use meta::SegmentKind;
pub(crate) use meta::{Meta, Part, read_text, write_text};
pub(crate) use reader::{DictionaryCache, Segment, Table, TableKey};
pub(crate) use writer::{LEVELS_V4, LEVELS_V6, SegmentWriter, WriteError};

use ec_blocks::Family;

/// The newest version that this build reads. Packed days have version 2 and packed months version 3. All
/// other segments still have version 1, whose format has not changed.
pub(crate) const VERSION: u32 = 3;

pub(crate) const MAGIC: &[u8; 8] = b"ECCIDRSG";
const END_MAGIC: &[u8; 8] = b"ECCIDREN";

/// The offset, length and checksum of the directory, and the closing magic.
const FOOTER_BYTES: usize = 24;

// The index and the footer follow the last block, so the slack that the frames need is always there.
const _: () = assert!(FOOTER_BYTES >= bits::SLACK, "frames are read by whole words");

/// A directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TableInfo {
    pub(crate) part: u16,
    pub(crate) family: Family,
    /// The prefix length of the keys.
    pub(crate) level: u8,
    /// The rows store the ranks of their keys in the first part's table of the same level.
    pub(crate) ranked: bool,
    pub(crate) coding: Coding,
    /// Offsets, maxima and sums in the index have four bytes instead of eight.
    pub(crate) narrow: bool,
    pub(crate) blocks: u32,
    pub(crate) rows: u64,
    pub(crate) index_at: u64,
    pub(crate) total: i64,
}

impl TableInfo {
    /// Length of an offset, maximum or sum in the index.
    fn word_bytes(&self) -> usize {
        if self.narrow { 4 } else { 8 }
    }
}

const ENTRY_BYTES: usize = 32;

/// Flags in the byte of the address family: ranked table, plane frames, narrow index.
const RANKED: u8 = 0x80;
const PLANES: u8 = 0x40;
const NARROW_INDEX: u8 = 0x20;

struct Directory {
    tables: Vec<TableInfo>,
}

impl Directory {
    /// The directory and the footer. `at` is the offset of the directory.
    fn write(&self, at: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.tables.len() * ENTRY_BYTES + FOOTER_BYTES);
        for table in &self.tables {
            out.extend_from_slice(&table.part.to_le_bytes());
            let family = if table.family == Family::V4 { 4 } else { 6 };
            let planes = table.coding == Coding::Planes;
            let flags = [(table.ranked, RANKED), (planes, PLANES), (table.narrow, NARROW_INDEX)];
            let flags = flags.iter().filter(|(set, _)| *set).fold(0, |flags, (_, flag)| flags | flag);
            out.extend_from_slice(&[family | flags, table.level]);
            out.extend_from_slice(&table.blocks.to_le_bytes());
            out.extend_from_slice(&table.rows.to_le_bytes());
            out.extend_from_slice(&table.index_at.to_le_bytes());
            out.extend_from_slice(&table.total.to_le_bytes());
        }
        let length = out.len() as u32;
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&at.to_le_bytes());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(END_MAGIC);
        out
    }

    /// Parses the directory at the end of a file.
    fn read(data: &[u8]) -> Option<Self> {
        let footer = data.get(data.len().checked_sub(FOOTER_BYTES)?..)?;
        if &footer[16..] != END_MAGIC {
            return None;
        }
        let at = usize::try_from(u64_at(footer, 0)?).ok()?;
        let length = u32_at(footer, 8)? as usize;
        let bytes = data.get(at..at.checked_add(length)?)?;
        if at + length + FOOTER_BYTES != data.len() || crc32c::crc32c(bytes) != u32_at(footer, 12)? {
            return None;
        }
        let mut tables = Vec::with_capacity(length / ENTRY_BYTES);
        for entry in bytes.chunks(ENTRY_BYTES) {
            let has = |flag| entry[2] & flag != 0;
            let family = match entry.get(2)? & !(RANKED | PLANES | NARROW_INDEX) {
                4 => Family::V4,
                6 => Family::V6,
                _ => return None,
            };
            tables.push(TableInfo {
                part: u16::from_le_bytes([entry[0], entry[1]]),
                family,
                level: *entry.get(3).filter(|level| **level <= family.bits())?,
                ranked: has(RANKED),
                coding: if has(PLANES) { Coding::Planes } else { Coding::Frames },
                narrow: has(NARROW_INDEX),
                blocks: u32_at(entry, 4)?,
                rows: u64_at(entry, 8)?,
                index_at: u64_at(entry, 16)?,
                total: u64_at(entry, 24)? as i64,
            });
        }
        Some(Self { tables })
    }
}

/// Magic, version, length of the metadata, metadata, checksum.
fn header(meta: &Meta) -> Vec<u8> {
    let mut body = Vec::new();
    meta.write(&mut body);
    let mut out = Vec::with_capacity(body.len() + 20);
    out.extend_from_slice(MAGIC);
    let version: u32 = match meta.kind {
        SegmentKind::PackedMonth => 3,
        SegmentKind::PackedDay => 2,
        _ => 1,
    };
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&body);
    out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
    out
}

/// The result of parsing the start of a file.
enum Header {
    Meta(Box<Meta>),
    /// A newer build wrote the file.
    Version(u32),
    Damaged,
}

fn read_header(data: &[u8]) -> Header {
    let parse = || {
        if data.get(..8)? != MAGIC {
            return None;
        }
        let version = u32_at(data, 8)?;
        if !(1..=VERSION).contains(&version) {
            return Some(Header::Version(version));
        }
        let end = 16_usize.checked_add(u32_at(data, 12)? as usize)?;
        let mut at = 16;
        if crc32c::crc32c(data.get(..end)?) != u32_at(data, end)? {
            return None;
        }
        Meta::read(&data[..end], &mut at).map(|meta| Header::Meta(Box::new(meta)))
    };
    parse().unwrap_or(Header::Damaged)
}

pub(crate) fn u32_at(data: &[u8], at: usize) -> Option<u32> {
    let bytes = data.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
}

pub(crate) fn u64_at(data: &[u8], at: usize) -> Option<u64> {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(data.get(at..at.checked_add(8)?)?);
    Some(u64::from_le_bytes(bytes))
}
