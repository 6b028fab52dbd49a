//! Reads segments, which are mapped files or buffers in memory.
//!
//! Opening validates the header, the directory and all indexes; blocks are validated when they are read.
//! Files are mapped because a query of two blocks in each of thirty files would otherwise need sixty system
//! calls, more than its time budget allows. The drawback: an I/O error in a mapping ends the process with
//! SIGBUS. The files are immutable and never truncated, so only a failing disk can cause that.

use std::fs::File;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use memmap2::Mmap;

use ec_blocks::Family;

use super::block::BLOCK_ROWS;
use super::{Directory, Header, Meta, Ranks, Rows, TableInfo, VERSION, read_header};
use crate::error::{Error, Result};
use crate::key::Key;

enum Bytes {
    Mapped(Mmap),
    Owned(Vec<u8>),
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Mapped(map) => map,
            Self::Owned(bytes) => bytes,
        }
    }
}

pub(crate) struct Segment {
    bytes: Bytes,
    path: PathBuf,
    meta: Meta,
    tables: Vec<TableInfo>,
}

impl Segment {
    /// Maps a file and validates everything except its blocks.
    pub(crate) fn open(path: &Path) -> Result<Arc<Self>> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        if file.metadata().map_err(Error::io("read the size of", path))?.len() == 0 {
            return Err(Error::damaged(path, "the file is empty"));
        }
        #[allow(unsafe_code, reason = "files are immutable once renamed into place, and the directory is locked")]
        let map = unsafe { Mmap::map(&file) }.map_err(Error::io("map", path))?;
        Self::check(Bytes::Mapped(map), path)
    }

    /// Opens a segment that was built in memory.
    pub(crate) fn from_memory(bytes: Vec<u8>) -> Result<Arc<Self>> {
        Self::check(Bytes::Owned(bytes), Path::new("(memory)"))
    }

    fn check(bytes: Bytes, path: &Path) -> Result<Arc<Self>> {
        let meta = parse_header(&bytes, path)?;
        let Directory { tables } =
            Directory::read(&bytes).ok_or_else(|| Error::damaged(path, "its directory is missing or damaged"))?;
        let segment = Self { bytes, path: path.into(), meta, tables };
        for table in &segment.tables {
            segment
                .check_index(table)
                .ok_or_else(|| Error::damaged(path, format!("the index of its /{} table is damaged", table.level)))?;
        }
        Ok(Arc::new(segment))
    }

    fn check_index(&self, table: &TableInfo) -> Option<()> {
        let key_bytes = usize::from(table.family.bits() / 8);
        let at = usize::try_from(table.index_at).ok()?;
        let length = (table.blocks as usize).checked_mul(key_bytes + 3 * table.word_bytes())?;
        let bytes = self.bytes.get(at..at.checked_add(length)?)?;
        (crc32c::crc32c(bytes) == super::u32_at(&self.bytes, at + length)?).then_some(())
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn tables(&self) -> &[TableInfo] {
        &self.tables
    }

    /// Length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn table<K: TableKey>(self: &Arc<Self>, part: u16, level: u8) -> Option<Table<K>> {
        // Tables are sorted by part.
        let from = self.tables.partition_point(|table| table.part < part);
        let mut of_part = self.tables[from..].iter().take_while(|table| table.part == part);
        let info = *of_part.find(|table| table.level == level && table.family.bits() == K::BITS)?;
        Some(Table { segment: Arc::clone(self), info, key: std::marker::PhantomData })
    }

    /// Validates every block against the indexes. Returns the number of rows in the address tables.
    pub(crate) fn verify(self: &Arc<Self>) -> Result<u64> {
        let mut rows = 0;
        for info in &self.tables {
            let found = if info.family.bits() == 32 {
                Table::<u32> { segment: Arc::clone(self), info: *info, key: std::marker::PhantomData }.verify()?
            } else {
                Table::<u128> { segment: Arc::clone(self), info: *info, key: std::marker::PhantomData }.verify()?
            };
            if info.level == info.family.bits() {
                rows += found;
            }
        }
        if self.meta.kind.is_packed() {
            self.verify_sums()?;
        }
        Ok(rows)
    }

    /// Checks that the first part of a packed segment is the sum of the others.
    fn verify_sums(&self) -> Result<()> {
        for family in [Family::V4, Family::V6] {
            let tables = self.tables.iter().filter(|table| table.family == family && table.level == family.bits());
            let (rollup, parts) = tables.fold((0_i64, 0_i64), |(rollup, parts), table| match table.part {
                0 => (rollup.wrapping_add(table.total), parts),
                _ => (rollup, parts.wrapping_add(table.total)),
            });
            if rollup != parts {
                let what = format!("its sum over {family} is {rollup}, but its windows or days add up to {parts}");
                return Err(Error::damaged(self.path(), what));
            }
        }
        Ok(())
    }
}

fn parse_header(bytes: &[u8], path: &Path) -> Result<Meta> {
    match read_header(bytes) {
        Header::Meta(meta) => Ok(*meta),
        Header::Version(found) => Err(Error::Version { path: path.into(), found, known: VERSION }),
        Header::Damaged => Err(Error::damaged(path, "it does not begin like a segment")),
    }
}

/// The keys for which segments have tables.
pub(crate) trait TableKey: Key {}
impl TableKey for u32 {}
impl TableKey for u128 {}

/// Decoded blocks of dictionaries (the first parts of packed segments). Cursors that read several days of a
/// month need the same blocks, so the cursors of a merge share this cache.
pub(crate) struct DictionaryCache<K> {
    ranks: Ranks,
    slots: Vec<CachedBlock<K>>,
}

struct CachedBlock<K> {
    file: u64,
    level: u8,
    block: usize,
    rows: Rows<K>,
}

/// The ranks of one block span about eight blocks of the dictionary, and queries usually read few series.
const CACHED_BLOCKS: usize = 32;

impl<K: Key> Default for DictionaryCache<K> {
    fn default() -> Self {
        Self { ranks: Ranks::default(), slots: Vec::new() }
    }
}

impl<K: TableKey> DictionaryCache<K> {
    /// Memory when it is full.
    pub(crate) const fn bytes() -> usize {
        size_of::<Self>() + CACHED_BLOCKS * size_of::<CachedBlock<K>>()
    }

    /// The slot with a block of a table, which is read if necessary.
    fn slot(&mut self, table: &Table<K>, block: usize) -> Result<usize> {
        if self.slots.is_empty() {
            let empty = || CachedBlock { file: 0, level: 0, block: usize::MAX, rows: Rows::default() };
            self.slots.resize_with(CACHED_BLOCKS, empty);
        }
        let (file, level) = (table.segment.meta.id, table.info.level);
        // Spreads the blocks of up to four files over the slots.
        let at = (block + file as usize % 4 * 8) % CACHED_BLOCKS;
        let slot = &mut self.slots[at];
        if (slot.file, slot.level, slot.block) != (file, level, block) {
            slot.block = usize::MAX;
            table.read_plain(block, &mut slot.rows)?;
            (slot.file, slot.level, slot.block) = (file, level, block);
        }
        Ok(at)
    }
}

#[derive(Clone)]
pub(crate) struct Table<K> {
    segment: Arc<Segment>,
    info: TableInfo,
    key: std::marker::PhantomData<K>,
}

impl<K: TableKey> Table<K> {
    pub(crate) fn info(&self) -> &TableInfo {
        &self.info
    }

    pub(crate) fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    pub(crate) fn blocks(&self) -> usize {
        self.info.blocks as usize
    }

    fn column(&self, skip_bytes: usize) -> usize {
        self.info.index_at as usize + self.blocks() * skip_bytes
    }

    pub(crate) fn first(&self, block: usize) -> K {
        K::read(&self.segment.bytes[self.column(0) + block * K::BYTES..])
    }

    fn word(&self, column: usize, block: usize) -> u64 {
        let bytes = self.info.word_bytes();
        let at = self.column(K::BYTES + column * bytes) + block * bytes;
        let word = match self.info.narrow {
            true => super::u32_at(&self.segment.bytes, at).map(u64::from),
            false => super::u64_at(&self.segment.bytes, at),
        };
        // Opening has validated that the index lies inside the file.
        word.unwrap_or(0)
    }

    pub(crate) fn max(&self, block: usize) -> i64 {
        self.word(1, block) as i64
    }

    /// The sum of all counts before a block. For the number of blocks, this is the total.
    pub(crate) fn sum_before(&self, block: usize) -> i64 {
        if block >= self.blocks() { self.info.total } else { self.word(2, block) as i64 }
    }

    /// The last block whose first key is at most `key`, or block 0. Only this block can contain the key, and
    /// the rows of later blocks are greater.
    pub(crate) fn block_of(&self, key: K) -> usize {
        let (mut low, mut high) = (0, self.blocks());
        while low < high {
            let middle = low + (high - low) / 2;
            if self.first(middle) <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.saturating_sub(1)
    }

    /// Decodes a block. The keys of a ranked table come from `dictionary`.
    pub(crate) fn read(&self, block: usize, rows: &mut Rows<K>, dictionary: &mut DictionaryCache<K>) -> Result<()> {
        if !self.info.ranked {
            return self.read_plain(block, rows);
        }
        self.read_ranks(block, rows, &mut dictionary.ranks)?;
        let keys_table = self.dictionary()?;
        let (keys, mut done) = (rows.keys_mut(), 0);
        // Copies the keys per dictionary block, so that each is looked up once.
        while let Some(rank) = dictionary.ranks.as_slice().get(done) {
            let at = *rank as usize / BLOCK_ROWS;
            if at >= keys_table.blocks() {
                return Err(self.damaged_block(block));
            }
            let slot = dictionary.slot(&keys_table, at)?;
            let known = dictionary.slots[slot].rows.keys();
            let inside = dictionary.ranks.as_slice()[done..].iter().map(|rank| *rank as usize);
            for (key, rank) in keys[done..].iter_mut().zip(inside.take_while(|rank| rank / BLOCK_ROWS == at)) {
                *key = *known.get(rank % BLOCK_ROWS).ok_or_else(|| self.damaged_block(block))?;
                done += 1;
            }
        }
        Ok(())
    }

    fn read_plain(&self, block: usize, rows: &mut Rows<K>) -> Result<()> {
        let at = usize::try_from(self.word(0, block)).ok();
        let read = at.and_then(|at| rows.read(&self.segment.bytes, at, self.first(block), self.info.coding));
        read.ok_or_else(|| self.damaged_block(block))
    }

    /// Decodes a block of a ranked table, but not its keys.
    pub(crate) fn read_ranks(&self, block: usize, rows: &mut Rows<K>, ranks: &mut Ranks) -> Result<()> {
        let at = usize::try_from(self.word(0, block)).ok();
        let read = at.and_then(|at| rows.read_ranked(&self.segment.bytes, at, ranks, self.info.coding));
        read.ok_or_else(|| self.damaged_block(block))
    }

    /// The dictionary of a ranked table.
    pub(crate) fn dictionary(&self) -> Result<Self> {
        let table = self.segment.table(0, self.info.level).filter(|table| !table.info.ranked);
        table.ok_or_else(|| Error::damaged(self.segment.path(), "the rollup of its windows or days is missing"))
    }

    /// The number of keys below `key`, or with `inclusive` at most `key`. The table must not be ranked.
    /// `rows` is a scratch buffer.
    pub(crate) fn rank_of(&self, key: K, inclusive: bool, rows: &mut Rows<K>) -> Result<u32> {
        if self.blocks() == 0 {
            return Ok(0);
        }
        let block = self.block_of(key);
        self.read_plain(block, rows)?;
        let inside = rows.keys().partition_point(|other| *other < key || (inclusive && *other == key));
        // All blocks except the last are full.
        Ok((block * BLOCK_ROWS + inside) as u32)
    }

    fn damaged_block(&self, block: usize) -> Error {
        Error::damaged(self.segment.path(), format!("block {block} of its /{} table is damaged", self.info.level))
    }

    fn verify(&self) -> Result<u64> {
        let (mut rows, mut dictionary) = (Rows::default(), DictionaryCache::default());
        let (mut total, mut count, mut last) = (0_i64, 0, None);
        let mismatch = |what: &str, block: usize| {
            Err(Error::damaged(self.segment.path(), format!("{what} block {block} of /{}", self.info.level)))
        };
        for block in 0..self.blocks() {
            if self.sum_before(block) != total {
                return mismatch("the running sum is wrong before", block);
            }
            self.read(block, &mut rows, &mut dictionary)?;
            if rows.keys().first() != Some(&self.first(block)) {
                return mismatch("the index is wrong for", block);
            }
            let ascending = rows.keys().is_sorted_by(|a, b| a < b) && last.is_none_or(|last| last < rows.keys()[0]);
            if !ascending {
                return mismatch("the order is wrong in", block);
            }
            if rows.counts().iter().max() != Some(&self.max(block)) {
                return mismatch("the maximum is wrong for", block);
            }
            last = rows.keys().last().copied();
            total = rows.counts().iter().fold(total, |sum, count| sum.wrapping_add(*count));
            count += rows.keys().len() as u64;
        }
        if total != self.info.total || count != self.info.rows {
            return mismatch("the total is wrong after", self.blocks());
        }
        Ok(count)
    }
}
