//! Reading sorted tables: a cursor over one, a k-way merge over many, and range sums from the index.
//!
//! A cursor can shorten keys while it reads, so that the address table of a small window also serves as its
//! /24 table. A merge adds the counts of equal keys per column; a column is a series, or a union of several.

mod parts;
mod sums;

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use crate::context::ExecContext;
use crate::error::Result;
use crate::key::Key;
use crate::segment::{DictionaryCache, Ranks, Rows, Table, TableKey};

pub(crate) use parts::{Part, address_cursors, sum_all};
pub(crate) use sums::SortedSums;

/// Whether the counts of a table are added or subtracted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    Plus,
    Minus,
}

/// Reads the rows of a table from a first to a last key.
///
/// Invariant: `head` and `count` are the current row, or `head` is `END`.
pub(crate) struct Cursor<'a, K: Key> {
    table: Table<K>,
    context: &'a ExecContext<'a>,
    /// Bits by which keys are shortened.
    shift: u8,
    sign: Sign,
    rows: Box<Rows<K>>,
    dictionary: Rc<RefCell<DictionaryCache<K>>>,
    block: usize,
    /// Index of the current row in `rows`. If keys are shortened, of the first row after those that the
    /// current key sums.
    at: usize,
    /// End of the rows of this block that are in the range.
    stop: usize,
    last: K,
    head: K::Head,
    count: i64,
}

/// Memory that a cursor needs, without the table.
pub(crate) const fn cursor_bytes<K: Key>() -> usize {
    size_of::<Rows<K>>() + size_of::<Cursor<'static, K>>()
}

impl<'a, K: TableKey> Cursor<'a, K> {
    /// `level` is the prefix length of the returned keys, at most that of the table. Cursors of the same
    /// merge share `dictionary`.
    pub(crate) fn new(
        table: Table<K>,
        level: u8,
        sign: Sign,
        dictionary: &Rc<RefCell<DictionaryCache<K>>>,
        context: &'a ExecContext<'a>,
    ) -> Self {
        let shift = table.info().level - level;
        let (rows, dictionary, block) = (Box::default(), Rc::clone(dictionary), usize::MAX);
        Self {
            table,
            context,
            shift,
            sign,
            rows,
            dictionary,
            block,
            at: 0,
            stop: 0,
            last: K::default(),
            head: K::END,
            count: 0,
        }
    }

    /// Moves to the first key that is at least `first`; the range includes `last`. Both are keys of the
    /// cursor's level.
    pub(crate) fn seek(&mut self, first: K, last: K) -> Result<()> {
        self.close();
        let first = K::from_u128(first.to_u128() << self.shift);
        self.last = K::from_u128(last.to_u128() << self.shift | ((1_u128 << self.shift) - 1));
        if self.table.blocks() == 0 {
            return Ok(());
        }
        self.load(self.table.block_of(first))?;
        self.at = self.rows.keys().partition_point(|key| *key < first);
        self.settle()
    }

    /// Ends the range.
    fn close(&mut self) {
        (self.head, self.count) = (K::END, 0);
        (self.at, self.stop) = (0, 0);
    }

    /// The current key.
    #[inline]
    fn head(&self) -> K::Head {
        self.head
    }

    /// Moves to the next row.
    #[inline]
    fn advance(&mut self) -> Result<()> {
        if self.shift == 0 {
            self.at += 1;
            if self.at < self.stop {
                self.head = self.rows.keys()[self.at].head();
                self.count = self.rows.counts()[self.at];
                return Ok(());
            }
        }
        self.settle()
    }

    /// Moves to the next row if `hit`, without a branch on it: which cursors hold the lowest key is random,
    /// so the processor would mispredict it.
    #[inline]
    fn advance_on(&mut self, hit: bool) -> Result<()> {
        if self.shift > 0 {
            return if hit { self.advance() } else { Ok(()) };
        }
        self.at += usize::from(hit);
        if self.at < self.stop {
            self.head = self.rows.keys()[self.at].head();
            self.count = self.rows.counts()[self.at];
            Ok(())
        } else if hit {
            self.settle()
        } else {
            Ok(())
        }
    }

    /// Loads the row at `at` into `head` and `count`, or the sum of all rows with the same shortened key.
    fn settle(&mut self) -> Result<()> {
        if !self.has_row()? {
            self.close();
            return Ok(());
        }
        let above = self.rows.keys()[self.at].shift_right(self.shift);
        (self.head, self.count) = (above.head(), self.rows.counts()[self.at]);
        if self.shift == 0 {
            return Ok(());
        }
        self.at += 1;
        while self.has_row()? && self.rows.keys()[self.at].shift_right(self.shift) == above {
            self.count = self.count.wrapping_add(self.rows.counts()[self.at]);
            self.at += 1;
        }
        Ok(())
    }

    /// True if there is a row at `at`, which may load the next block.
    #[inline]
    fn has_row(&mut self) -> Result<bool> {
        if self.at < self.stop {
            return Ok(true);
        }
        let next = self.block.wrapping_add(1);
        if self.stop < self.rows.keys().len() || next >= self.table.blocks() || self.table.first(next) > self.last {
            return Ok(false);
        }
        self.load(next)?;
        self.at = 0;
        Ok(self.stop > 0)
    }

    /// The last key that is certainly read with the current block and the next one; `None` at the end.
    fn after_next_block(&self) -> Option<K> {
        let following = self.block.wrapping_add(2);
        let has_more = following < self.table.blocks();
        (self.at < self.stop).then(|| if has_more { self.table.first(following) } else { self.last })
    }

    /// Appends the rows up to a key, and moves behind them. The cursor must not shorten keys.
    fn take_up_to(&mut self, limit: K, rows: &mut Vec<(K, i64)>) -> Result<()> {
        while self.at < self.stop {
            let (keys, counts) = (&self.rows.keys()[self.at..self.stop], &self.rows.counts()[self.at..self.stop]);
            let taken =
                if keys.last() <= Some(&limit) { keys.len() } else { keys.partition_point(|key| *key <= limit) };
            rows.extend(keys[..taken].iter().copied().zip(counts[..taken].iter().copied()));
            self.at += taken;
            if self.at < self.stop || !self.has_row()? {
                break;
            }
        }
        Ok(())
    }

    fn load(&mut self, block: usize) -> Result<()> {
        if self.block != block {
            self.context.record_block(self.table.segment().meta().id)?;
            self.block = usize::MAX;
            self.table.read(block, &mut self.rows, &mut self.dictionary.borrow_mut())?;
            if self.sign == Sign::Minus {
                self.rows.negate();
            }
            self.block = block;
        }
        let keys = self.rows.keys();
        self.stop = match keys.last() {
            Some(highest) if *highest > self.last => keys.partition_point(|key| *key <= self.last),
            _ => keys.len(),
        };
        Ok(())
    }
}

/// Up to this number, the lowest key is found by a linear scan without unpredictable branches; more cursors
/// use a heap.
const MAX_SCANNED_CURSORS: usize = 32;

/// A k-way merge of tables over ascending key ranges.
pub(crate) struct Merge<'a, K: Key> {
    cursors: Vec<(Cursor<'a, K>, usize)>,
    /// The cursors' current keys, contiguous for the scan.
    heads: Vec<K::Head>,
    heap: BinaryHeap<Reverse<(K::Head, u32)>>,
    ranges: std::vec::IntoIter<(K, K)>,
}

impl<'a, K: TableKey> Merge<'a, K> {
    /// Each cursor is paired with its column. `ranges` are ascending and do not overlap.
    pub(crate) fn new(cursors: Vec<(Cursor<'a, K>, usize)>, ranges: Vec<(K, K)>) -> Result<Self> {
        let heads = vec![K::END; cursors.len()];
        let mut merge = Self { cursors, heads, heap: BinaryHeap::new(), ranges: Vec::new().into_iter() };
        merge.restart(ranges)?;
        Ok(merge)
    }

    /// Reads other ranges with the same cursors.
    pub(crate) fn restart(&mut self, ranges: Vec<(K, K)>) -> Result<()> {
        self.ranges = ranges.into_iter();
        self.next_range().map(drop)
    }

    fn next_range(&mut self) -> Result<bool> {
        self.heap.clear();
        let Some((first, last)) = self.ranges.next() else {
            self.cursors.iter_mut().for_each(|(cursor, _)| cursor.close());
            self.heads.fill(K::END);
            return Ok(false);
        };
        let many = self.cursors.len() > MAX_SCANNED_CURSORS;
        for (index, (cursor, _)) in self.cursors.iter_mut().enumerate() {
            cursor.seek(first, last)?;
            self.heads[index] = cursor.head();
            if many && cursor.head() != K::END {
                self.heap.push(Reverse((cursor.head(), index as u32)));
            }
        }
        Ok(true)
    }

    /// The next key with a nonzero count in any column. `counts` receives one count per column.
    #[inline]
    pub(crate) fn next(&mut self, counts: &mut [i64]) -> Result<Option<K>> {
        loop {
            let found = if self.cursors.len() > MAX_SCANNED_CURSORS {
                self.next_by_heap(counts)?
            } else {
                self.next_by_scan(counts)?
            };
            match found {
                Some(key) if counts.iter().any(|count| *count != 0) => return Ok(Some(key)),
                Some(_) => {}
                None if self.next_range()? => {}
                None => return Ok(None),
            }
        }
    }

    #[inline]
    fn next_by_scan(&mut self, counts: &mut [i64]) -> Result<Option<K>> {
        let lowest = self.heads.iter().copied().min().unwrap_or(K::END);
        if lowest == K::END {
            return Ok(None);
        }
        counts.fill(0);
        for (head, (cursor, column)) in self.heads.iter_mut().zip(&mut self.cursors) {
            let hit = *head == lowest;
            counts[*column] = counts[*column].saturating_add(if hit { cursor.count } else { 0 });
            cursor.advance_on(hit)?;
            *head = cursor.head();
        }
        Ok(K::from_head(lowest))
    }

    fn next_by_heap(&mut self, counts: &mut [i64]) -> Result<Option<K>> {
        let Some(Reverse((lowest, _))) = self.heap.peek().copied() else { return Ok(None) };
        counts.fill(0);
        while let Some(mut top) = self.heap.peek_mut()
            && top.0.0 == lowest
        {
            let (cursor, column) = &mut self.cursors[top.0.1 as usize];
            counts[*column] = counts[*column].saturating_add(cursor.count);
            cursor.advance()?;
            if cursor.head() == K::END {
                std::collections::binary_heap::PeekMut::pop(top);
            } else {
                top.0.0 = cursor.head();
            }
        }
        Ok(K::from_head(lowest))
    }
}

/// Sums of key ranges from the running sums in the index, which reads at most two blocks per range.
pub(crate) struct RangeSums<'a, K> {
    rows: Box<Rows<K>>,
    ranks: Ranks,
    /// The ranks of the last range's bounds in the dictionary of a packed file. Windows of a day are usually
    /// summed over the same range one after the other.
    cached_ranks: [Option<CachedRank<K>>; 2],
    context: &'a ExecContext<'a>,
}

#[derive(Clone, Copy)]
struct CachedRank<K> {
    file: u64,
    level: u8,
    key: K,
    rank: u32,
}

impl<'a, K: TableKey> RangeSums<'a, K> {
    pub(crate) fn new(context: &'a ExecContext<'a>) -> Self {
        Self { rows: Box::default(), ranks: Ranks::default(), cached_ranks: [None, None], context }
    }

    /// The sum of the counts of the keys from `first` to `last`, inclusive.
    pub(crate) fn sum(&mut self, table: &Table<K>, first: K, last: K) -> Result<i64> {
        let blocks = table.blocks();
        if blocks == 0 || last < table.first(0) {
            return Ok(0);
        }
        let low = table.block_of(first);
        let high = table.block_of(last);
        let whole = last.to_u128() == u128::MAX >> (128 - u32::from(table.info().level).max(1));
        let from_start = first <= table.first(low);
        // The sum of a range is the running sum at its end minus that at its start.
        let mut below = table.sum_before(low);
        let mut loaded = None;
        if !from_start {
            self.load(table, low)?;
            loaded = Some(low);
            let at = self.position(table, first, false)?;
            below = sum_with(below, &self.rows.counts()[..at]);
        }
        if whole {
            return Ok(table.sum_before(blocks).wrapping_sub(below));
        }
        if loaded != Some(high) {
            self.load(table, high)?;
        }
        let at = self.position(table, last, true)?;
        Ok(sum_with(table.sum_before(high), &self.rows.counts()[..at]).wrapping_sub(below))
    }

    /// The number of rows of the loaded block whose key is below `key`, or with `inclusive` at most `key`.
    /// Blocks of a ranked table store no keys, so their ranks are compared.
    fn position(&mut self, table: &Table<K>, key: K, inclusive: bool) -> Result<usize> {
        if !table.info().ranked {
            return Ok(self.rows.keys().partition_point(|other| *other < key || (inclusive && *other == key)));
        }
        let (file, slot) = (table.segment().meta().id, usize::from(inclusive));
        let level = table.info().level;
        let rank = match self.cached_ranks[slot] {
            Some(known) if (known.file, known.level) == (file, level) && known.key == key => known.rank,
            _ => {
                self.context.record_block(file)?;
                // A buffer of its own, because `self.rows` holds the loaded block.
                let rank = table.dictionary()?.rank_of(key, inclusive, &mut Box::default())?;
                self.cached_ranks[slot] = Some(CachedRank { file, level, key, rank });
                rank
            }
        };
        Ok(self.ranks.as_slice().partition_point(|other| *other < rank))
    }

    fn load(&mut self, table: &Table<K>, block: usize) -> Result<()> {
        self.context.record_block(table.segment().meta().id)?;
        if table.info().ranked {
            return table.read_ranks(block, &mut self.rows, &mut self.ranks);
        }
        table.read(block, &mut self.rows, &mut DictionaryCache::default())
    }
}

fn sum_with(sum: i64, counts: &[i64]) -> i64 {
    counts.iter().fold(sum, |sum, count| sum.wrapping_add(*count))
}
