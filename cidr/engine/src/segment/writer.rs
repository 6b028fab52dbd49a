//! Writes segments sequentially.
//!
//! Full blocks are written at once, whichever table they belong to. The indexes stay in memory (0.11 bytes
//! per row) and follow at the end. So memory does not depend on the covered time, and the writer never seeks.

use std::io::{self, Write};

use ec_blocks::Family;

use super::block::{BLOCK_ROWS, Coding, write_block, write_ranked_block};
use super::meta::Meta;
use super::{Directory, SegmentKind, TableInfo};
use crate::key::Key;

/// Levels of the prefix tables.
pub(crate) const LEVELS_V4: [u8; 1] = [24];
/// The same for IPv6, longest first.
pub(crate) const LEVELS_V6: [u8; 2] = [64, 48];

/// Limit of the sum of all absolute counts, in a packed segment per part, so that all range sums are exact.
const MAX_TOTAL: u128 = 1 << 62;

#[derive(Debug, derive_more::From)]
pub(crate) enum WriteError {
    #[from]
    Io(io::Error),
    /// The counts exceed [`MAX_TOTAL`].
    TooLarge,
}

/// Tracks the offset in the output.
struct CountingWriter<W> {
    out: W,
    at: u64,
}

impl<W: Write> CountingWriter<W> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.at += bytes.len() as u64;
        Ok(())
    }
}

struct TableBuilder<K> {
    level: u8,
    keys: Vec<K>,
    /// The ranks of `keys` in the dictionary, if the table is ranked.
    ranks: Option<Vec<u32>>,
    coding: Coding,
    counts: Vec<i64>,
    firsts: Vec<K>,
    offsets: Vec<u64>,
    maxima: Vec<i64>,
    sums: Vec<i64>,
    rows: u64,
    total: i64,
    scratch: Vec<u8>,
}

impl<K: Key> TableBuilder<K> {
    fn new(level: u8, layout: TableLayout) -> Self {
        Self {
            level,
            keys: Vec::with_capacity(BLOCK_ROWS),
            ranks: layout.ranked.then(|| Vec::with_capacity(BLOCK_ROWS)),
            coding: layout.coding,
            counts: Vec::with_capacity(BLOCK_ROWS),
            firsts: Vec::new(),
            offsets: Vec::new(),
            maxima: Vec::new(),
            sums: Vec::new(),
            rows: 0,
            total: 0,
            scratch: Vec::new(),
        }
    }

    fn push<W: Write>(
        &mut self,
        key: K,
        count: i64,
        dictionary: &mut DictionaryKeys<K>,
        out: &mut CountingWriter<W>,
    ) -> io::Result<()> {
        if self.keys.len() == BLOCK_ROWS {
            self.flush(out)?;
        }
        self.keys.push(key);
        self.counts.push(count);
        match &mut self.ranks {
            Some(ranks) => ranks.push(dictionary.rank(key)),
            None => dictionary.push(key),
        }
        Ok(())
    }

    fn flush<W: Write>(&mut self, out: &mut CountingWriter<W>) -> io::Result<()> {
        let Some(first) = self.keys.first() else { return Ok(()) };
        self.firsts.push(*first);
        self.offsets.push(out.at);
        self.maxima.push(self.counts.iter().copied().max().unwrap_or(0));
        self.sums.push(self.total);
        self.scratch.clear();
        match &mut self.ranks {
            None => write_block(&mut self.scratch, &self.keys, &self.counts, self.coding),
            Some(ranks) => {
                write_ranked_block(&mut self.scratch, ranks, &self.counts, self.coding);
                ranks.clear();
            }
        }
        out.put(&self.scratch)?;
        self.rows += self.keys.len() as u64;
        self.total = self.counts.iter().fold(self.total, |sum, count| sum.wrapping_add(*count));
        self.keys.clear();
        self.counts.clear();
        Ok(())
    }

    /// Writes the index and returns the directory entry.
    fn finish<W: Write>(&mut self, part: u16, out: &mut CountingWriter<W>) -> io::Result<TableInfo> {
        self.flush(out)?;
        let mut index = std::mem::take(&mut self.scratch);
        index.clear();
        self.firsts.iter().for_each(|first| first.write(&mut index));
        let fits = |column: &[i64]| column.iter().all(|value| u32::try_from(*value).is_ok());
        let narrow =
            self.coding == Coding::Planes && u32::try_from(out.at).is_ok() && fits(&self.maxima) && fits(&self.sums);
        let bytes = if narrow { 4 } else { 8 };
        self.offsets.iter().for_each(|offset| index.extend_from_slice(&offset.to_le_bytes()[..bytes]));
        for column in [&self.maxima, &self.sums] {
            column.iter().for_each(|value| index.extend_from_slice(&value.to_le_bytes()[..bytes]));
        }
        index.extend_from_slice(&crc32c::crc32c(&index).to_le_bytes());
        let index_at = out.at;
        out.put(&index)?;
        let family = if K::BITS == 32 { Family::V4 } else { Family::V6 };
        let blocks = self.firsts.len() as u32;
        let (level, ranked, coding) = (self.level, self.ranks.is_some(), self.coding);
        let (rows, total) = (self.rows, self.total);
        Ok(TableInfo { part, family, level, ranked, coding, narrow, blocks, rows, index_at, total })
    }
}

/// The layout of the tables of a part.
#[derive(Debug, Clone, Copy)]
struct TableLayout {
    /// The part has tables of prefixes in addition to that of the addresses.
    levels: bool,
    /// The keys are stored as ranks in the first part.
    ranked: bool,
    /// Rows with a count of zero are kept, because other parts refer to their keys.
    zeros: bool,
    coding: Coding,
}

impl TableLayout {
    fn of(kind: SegmentKind, part: u16, with_levels: bool) -> Self {
        let ranked = kind.is_packed() && part > 0;
        match kind {
            SegmentKind::PackedMonth => Self { levels: true, ranked, zeros: part == 0, coding: Coding::Planes },
            SegmentKind::PackedDay => Self { levels: part == 0, ranked, zeros: part == 0, coding: Coding::Frames },
            _ => Self { levels: with_levels, ranked, zeros: false, coding: Coding::Frames },
        }
    }
}

/// The table of a prefix level with its last row, which is still growing.
type Level<K> = (TableBuilder<K>, Option<(K, i64)>);

/// The tables of one part and family.
struct LevelTables<K> {
    addresses: TableBuilder<K>,
    levels: Vec<Level<K>>,
    last: Option<K>,
    /// The prefix tables keep rows with a count of zero.
    zeros: bool,
}

impl<K: Key> LevelTables<K> {
    fn new(levels: &[u8], layout: TableLayout, zeros: bool) -> Self {
        let levels = if layout.levels { levels } else { &[] };
        let levels = levels.iter().map(|level| (TableBuilder::new(*level, layout), None)).collect();
        Self { addresses: TableBuilder::new(K::BITS, layout), levels, last: None, zeros }
    }

    fn push<W: Write>(
        &mut self,
        key: K,
        count: i64,
        dictionary: &mut Dictionary<K>,
        out: &mut CountingWriter<W>,
    ) -> io::Result<()> {
        assert!(self.last.is_none_or(|last| last < key), "rows must ascend, but {key:?} follows {:?}", self.last);
        self.last = Some(key);
        self.addresses.push(key, count, &mut dictionary.addresses, out)?;
        for ((table, open), dictionary) in self.levels.iter_mut().zip(&mut dictionary.levels) {
            let above = key.shift_right(K::BITS - table.level);
            match open {
                Some((at, sum)) if *at == above => *sum = sum.wrapping_add(count),
                _ => {
                    let done = open.replace((above, count));
                    if let Some((at, sum)) = done.filter(|(_, sum)| *sum != 0 || self.zeros) {
                        table.push(at, sum, dictionary, out)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn finish<W: Write>(
        mut self,
        part: u16,
        dictionary: &mut Dictionary<K>,
        out: &mut CountingWriter<W>,
        done: &mut Vec<TableInfo>,
    ) -> io::Result<()> {
        if self.last.is_none() {
            return Ok(());
        }
        done.push(self.addresses.finish(part, out)?);
        for ((table, open), dictionary) in self.levels.iter_mut().zip(&mut dictionary.levels) {
            if let Some((at, sum)) = open.take().filter(|(_, sum)| *sum != 0 || self.zeros) {
                table.push(at, sum, dictionary, out)?;
            }
            done.push(table.finish(part, out)?);
        }
        Ok(())
    }
}

/// The keys of the first part of a packed segment, to which the other parts refer by rank.
struct Dictionary<K> {
    addresses: DictionaryKeys<K>,
    levels: Vec<DictionaryKeys<K>>,
}

impl<K: Key> Dictionary<K> {
    fn new(kind: SegmentKind, levels: &[u8]) -> Self {
        let keys = |enabled| DictionaryKeys { enabled, keys: Vec::new(), at: 0 };
        let levels = levels.iter().map(|_| keys(kind == SegmentKind::PackedMonth)).collect();
        Self { addresses: keys(kind.is_packed()), levels }
    }

    fn restart(&mut self) {
        self.addresses.at = 0;
        self.levels.iter_mut().for_each(|level| level.at = 0);
    }
}

const RANK_STEP: usize = 16;

/// The keys of a dictionary table, held in memory with 4 or 16 bytes each.
struct DictionaryKeys<K> {
    enabled: bool,
    keys: Vec<K>,
    /// The rank of the last lookup. The keys of a part ascend, so the next one follows it.
    at: usize,
}

impl<K: Key> DictionaryKeys<K> {
    fn push(&mut self, key: K) {
        if self.enabled {
            self.keys.push(key);
        }
    }

    fn rank(&mut self, key: K) -> u32 {
        // The rows of a window are far apart in a day: whole steps are skipped, and the last one has no
        // branches.
        while self.keys.get(self.at + RANK_STEP).is_some_and(|other| *other <= key) {
            self.at += RANK_STEP;
        }
        let step = &self.keys[self.at..self.keys.len().min(self.at + RANK_STEP)];
        self.at += step.iter().map(|other| usize::from(*other < key)).sum::<usize>();
        assert!(self.keys.get(self.at) == Some(&key), "the first part lacks the key {key:?} of another part");
        self.at as u32
    }
}

/// Writes a segment. Rows come in ascending order, for each part first IPv4, then IPv6. The first part of a
/// packed segment is the rollup. It contains every address of the other parts, even if its counts add up to
/// zero.
pub(crate) struct SegmentWriter<W> {
    out: CountingWriter<W>,
    kind: SegmentKind,
    with_levels: bool,
    part: u16,
    v4: LevelTables<u32>,
    v6: LevelTables<u128>,
    dictionary_v4: Dictionary<u32>,
    dictionary_v6: Dictionary<u128>,
    tables: Vec<TableInfo>,
    magnitude: u128,
    /// The largest sum of absolute counts among the finished parts of a packed segment.
    max_magnitude: u128,
    rows: u64,
}

impl<W: Write> SegmentWriter<W> {
    /// `with_levels` adds prefix tables. A window of a few thousand rows has none, because its addresses are
    /// rolled up while reading.
    pub(crate) fn new(out: W, meta: &Meta, with_levels: bool) -> io::Result<Self> {
        let mut out = CountingWriter { out, at: 0 };
        out.put(&super::header(meta))?;
        let kind = meta.kind;
        let (v4, v6) = level_tables(kind, 0, with_levels);
        let (dictionary_v4, dictionary_v6) = (Dictionary::new(kind, &LEVELS_V4), Dictionary::new(kind, &LEVELS_V6));
        let (tables, part) = (Vec::new(), 0);
        Ok(Self {
            out,
            kind,
            with_levels,
            part,
            v4,
            v6,
            dictionary_v4,
            dictionary_v6,
            tables,
            magnitude: 0,
            max_magnitude: 0,
            rows: 0,
        })
    }

    /// True if the current part keeps rows with a count of zero.
    fn keeps_zeros(&self) -> bool {
        TableLayout::of(self.kind, self.part, self.with_levels).zeros
    }

    /// Adds a row. Zero counts are omitted, except in parts that keep them.
    pub(crate) fn v4(&mut self, key: u32, count: i64) -> io::Result<()> {
        if count == 0 && !self.keeps_zeros() {
            return Ok(());
        }
        debug_assert!(self.v6.last.is_none(), "IPv4 comes before IPv6");
        self.record_row(count);
        self.v4.push(key, count, &mut self.dictionary_v4, &mut self.out)
    }

    /// Adds an IPv6 row, after all IPv4 rows of the part.
    pub(crate) fn v6(&mut self, key: u128, count: i64) -> io::Result<()> {
        if count == 0 && !self.keeps_zeros() {
            return Ok(());
        }
        self.record_row(count);
        self.v6.push(key, count, &mut self.dictionary_v6, &mut self.out)
    }

    fn record_row(&mut self, count: i64) {
        self.magnitude += u128::from(count.unsigned_abs());
        self.rows += 1;
    }

    /// Ends a part. The following rows belong to the next one.
    pub(crate) fn end_part(&mut self) -> io::Result<()> {
        let (v4, v6) = level_tables(self.kind, self.part + 1, self.with_levels);
        std::mem::replace(&mut self.v4, v4).finish(
            self.part,
            &mut self.dictionary_v4,
            &mut self.out,
            &mut self.tables,
        )?;
        std::mem::replace(&mut self.v6, v6).finish(
            self.part,
            &mut self.dictionary_v6,
            &mut self.out,
            &mut self.tables,
        )?;
        if self.kind.is_packed() {
            self.max_magnitude = self.max_magnitude.max(std::mem::take(&mut self.magnitude));
            self.dictionary_v4.restart();
            self.dictionary_v6.restart();
        }
        self.part += 1;
        Ok(())
    }

    /// Ends the segment. Returns the output, its length and the number of rows.
    pub(crate) fn finish(mut self) -> Result<(W, u64, u64), WriteError> {
        if self.v4.last.is_some() || self.v6.last.is_some() {
            self.end_part()?;
        }
        if self.magnitude.max(self.max_magnitude) > MAX_TOTAL {
            return Err(WriteError::TooLarge);
        }
        let footer = Directory { tables: self.tables }.write(self.out.at);
        self.out.put(&footer)?;
        Ok((self.out.out, self.out.at, self.rows))
    }
}

fn level_tables(kind: SegmentKind, part: u16, with_levels: bool) -> (LevelTables<u32>, LevelTables<u128>) {
    let layout = TableLayout::of(kind, part, with_levels);
    // Only packed months have ranked prefix tables, which need every prefix in the first part.
    let zeros = layout.zeros && kind == SegmentKind::PackedMonth;
    (LevelTables::new(&LEVELS_V4, layout, zeros), LevelTables::new(&LEVELS_V6, layout, zeros))
}
