//! The open sources of a query: range sums from indexes, merges that skip irrelevant regions, and rollups to
//! any prefix length.

use std::rc::Rc;
use std::sync::Arc;

use ec_blocks::Block;

use super::QueryError;
use crate::context::ExecContext;
use crate::merge::{Cursor, Merge, Part, RangeSums, Sign, address_cursors, cursor_bytes};
use crate::segment::{DictionaryCache, LEVELS_V4, LEVELS_V6, Segment, Table, TableKey};
use crate::store::build_in_memory;

/// A column with more sources is merged in memory first: each cursor holds up to 7 KiB.
const MAX_CURSORS: usize = 256;

/// The sources of all columns, for one address family.
pub(crate) struct Sources<'a, K> {
    columns: Vec<Vec<Part>>,
    /// The same counts from fewer tables, for walks: those of the first columns less those of the second ones.
    difference: Option<[Vec<Vec<Part>>; 2]>,
    /// The addresses that count, as ascending ranges.
    ranges: Vec<(K, K)>,
    context: &'a ExecContext<'a>,
    /// Memory reserved for merged segments and cursors, released on drop.
    held_bytes: usize,
}

impl<K> Drop for Sources<'_, K> {
    fn drop(&mut self) {
        self.context.release(self.held_bytes);
    }
}

impl<'a, K: TableKey> Sources<'a, K> {
    pub(crate) fn new(columns: Vec<Vec<Part>>, block: Block, exclude: &[Block], context: &'a ExecContext<'a>) -> Self {
        Self { columns, difference: None, ranges: ranges_of(block, exclude), context, held_bytes: 0 }
    }

    /// Sets other sources with the same counts, for walks. Bounds still come from the first ones: those of a
    /// difference would need the least count of each block.
    pub(crate) fn set_difference(&mut self, added: Vec<Vec<Part>>, subtracted: Vec<Vec<Part>>) {
        self.difference = Some([added, subtracted]);
    }

    pub(crate) fn columns(&self) -> usize {
        self.columns.len()
    }

    pub(crate) fn context(&self) -> &'a ExecContext<'a> {
        self.context
    }

    /// The shortest stored prefix length that can serve rows of `length` bits without splitting an excluded
    /// block.
    pub(crate) fn level_for(&self, length: u8) -> u8 {
        let levels: &[u8] = if K::BITS == 32 { &LEVELS_V4 } else { &LEVELS_V6 };
        let fits = |level: &&u8| {
            let host = (1_u128 << (K::BITS - **level)) - 1;
            let whole = |(first, last): &(K, K)| first.to_u128() & host == 0 && last.to_u128() & host == host;
            **level >= length && self.ranges.iter().all(whole)
        };
        levels.iter().filter(fits).min().copied().unwrap_or(K::BITS)
    }

    /// The intersection of the query's ranges with `first` to `last`, as keys of a level.
    pub(crate) fn ranges_at(&self, level: u8, first: K, last: K) -> Vec<(K, K)> {
        let cut = self.ranges.iter().filter(|range| range.0 <= last && range.1 >= first);
        let shift = K::BITS - level;
        cut.map(|range| (range.0.max(first).shift_right(shift), range.1.min(last).shift_right(shift))).collect()
    }

    /// The first and the last address that count, or none if everything is excluded.
    pub(crate) fn bounds(&self) -> Option<(K, K)> {
        Some((self.ranges.first()?.0, self.ranges.last()?.1))
    }

    /// Sums all addresses from `first` to `last` per column. Reusing `range_sums` saves lookups if the next
    /// range is the same.
    pub(crate) fn sum(
        &self,
        range_sums: &mut RangeSums<'a, K>,
        first: K,
        last: K,
        sums: &mut [i64],
    ) -> Result<(), QueryError> {
        sums.fill(0);
        let level = self.level_for_range(first, last);
        for (column, sources) in self.columns.iter().enumerate() {
            for (segment, part) in sources {
                let (table, level) = match segment.table::<K>(*part, level) {
                    Some(table) => (table, level),
                    None => match segment.table::<K>(*part, K::BITS) {
                        Some(table) => (table, K::BITS),
                        None => continue,
                    },
                };
                for (first, last) in self.ranges_at(level, first, last) {
                    sums[column] = sums[column].saturating_add(range_sums.sum(&table, first, last)?);
                }
            }
        }
        Ok(())
    }

    fn level_for_range(&self, first: K, last: K) -> u8 {
        let span = first.to_u128() ^ last.to_u128();
        let aligned = span.bit_width() as u8;
        self.level_for(K::BITS - aligned.min(K::BITS))
    }

    /// Prepares for merging. Sources are merged in memory if a column has too many of them or, with
    /// `exactly`, if they lack a table of that level.
    pub(crate) fn prepare(&mut self, exactly: Option<u8>) -> Result<(), QueryError> {
        let has_table = |(segment, part): &Part| {
            let table = |level| segment.table::<K>(*part, level).is_some();
            exactly.is_none_or(|level| table(level) || !table(K::BITS))
        };
        self.difference = self.difference.take().filter(|all| all.iter().flatten().flatten().all(has_table));
        for column in 0..self.columns.len() {
            if let Some(level) = exactly {
                let has = |part: &Part| part.0.table::<K>(part.1, level).is_some();
                let (ready, lacking): (Vec<_>, Vec<_>) = std::mem::take(&mut self.columns[column])
                    .into_iter()
                    .filter(|part| part.0.table::<K>(part.1, K::BITS).is_some())
                    .partition(has);
                self.columns[column] = ready;
                if !lacking.is_empty() {
                    let merged = self.merge_in_memory(lacking)?;
                    self.columns[column].push((merged, 0));
                }
            }
            if self.columns[column].len() > MAX_CURSORS {
                let all = std::mem::take(&mut self.columns[column]);
                let merged = self.merge_in_memory(all)?;
                self.columns[column].push((merged, 0));
            }
        }
        // After a merge in memory there may be fewer tables than in the difference, for which no memory is reserved.
        let tables = self.columns.iter().flatten().count();
        self.difference = self.difference.take().filter(|all| all.iter().flatten().flatten().count() < tables);
        let all = || self.columns.iter().flatten();
        let ranked = all().any(|(segment, part)| *part > 0 && segment.meta().kind.is_packed());
        let walk_bytes = all().count() * cursor_bytes::<K>() + if ranked { DictionaryCache::<K>::bytes() } else { 0 };
        self.reserve(walk_bytes)?;
        self.held_bytes += walk_bytes;
        Ok(())
    }

    /// Merges any number of sources into one segment.
    fn merge_in_memory(&mut self, mut sources: Vec<Part>) -> Result<Arc<Segment>, QueryError> {
        loop {
            let rest = sources.split_off(sources.len().min(MAX_CURSORS));
            let merged = self.merge_few(&sources)?;
            if rest.is_empty() {
                return Ok(merged);
            }
            sources = rest;
            sources.push((merged, 0));
        }
    }

    fn merge_few(&mut self, sources: &[Part]) -> Result<Arc<Segment>, QueryError> {
        // The result is at most as large as its sources, and a growing buffer temporarily needs twice its
        // size.
        let guess = sources.iter().map(|(segment, _)| segment.len()).sum::<usize>() * 2;
        let guess = guess.min(self.context.available() / 2).max(1 << 12);
        self.reserve(guess)?;
        let (context, ranges) = (self.context, self.ranges.clone());
        let meta = crate::store::in_memory_meta();
        let merged = build_in_memory(&meta, |file| {
            let io = |source| crate::error::Error::Io { action: "write", path: "(memory)".into(), source };
            let cursors = address_cursors::<K>(sources, context).map(|cursor| (cursor, 0));
            let mut merge = Merge::new(cursors.collect(), ranges)?;
            let mut count = [0];
            while let Some(key) = merge.next(&mut count)? {
                match K::BITS {
                    32 => file.v4(key.to_u128() as u32, count[0]).map_err(io)?,
                    _ => file.v6(key.to_u128(), count[0]).map_err(io)?,
                }
            }
            Ok(())
        })?;
        self.context.release(guess);
        self.reserve(merged.len())?;
        self.held_bytes += merged.len();
        Ok(merged)
    }

    fn reserve(&self, bytes: usize) -> Result<(), QueryError> {
        self.context.reserve(bytes).map_err(|_| QueryError::MemoryLimit { limit_bytes: self.context.memory_limit() })
    }

    /// The tables of a level with their columns. Sources without this level contribute their addresses.
    fn tables(columns: &[Vec<Part>], level: u8) -> impl Iterator<Item = (Table<K>, usize)> {
        let columns = columns.iter().enumerate();
        let parts = columns.flat_map(|(column, parts)| parts.iter().map(move |part| (part, column)));
        let table = move |segment: &Arc<Segment>, part| {
            segment.table::<K>(part, level).or_else(|| segment.table::<K>(part, K::BITS))
        };
        parts.filter_map(move |((segment, part), column)| Some((table(segment, *part)?, column)))
    }

    /// Merges the keys of `level`, which comes from [`level_for`](Self::level_for).
    pub(crate) fn walk(&self, level: u8, ranges: Vec<(K, K)>) -> Result<Merge<'a, K>, QueryError> {
        let dictionary = Rc::default();
        let cursors = |columns: &[Vec<Part>], sign| {
            let tables = Self::tables(columns, level);
            let cursor = |table| Cursor::new(table, level, sign, &dictionary, self.context);
            tables.map(|(table, column)| (cursor(table), column)).collect::<Vec<_>>()
        };
        let mut all = cursors(self.difference.as_ref().map_or(&self.columns, |[added, _]| added), Sign::Plus);
        if let Some([_, subtracted]) = &self.difference {
            all.extend(cursors(subtracted, Sign::Minus));
        }
        Ok(Merge::new(all, ranges)?)
    }

    /// Splits the query's ranges at the block boundaries of the largest table. Each region gets an upper
    /// bound for the counts of the first column.
    ///
    /// A bound is never negative, because an address may be missing from a table, which counts as zero.
    pub(crate) fn regions(&self, level: u8) -> Result<Vec<Region<K>>, QueryError> {
        let tables: Vec<Table<K>> =
            Self::tables(&self.columns, level).filter(|(_, column)| *column == 0).map(|(table, _)| table).collect();
        let Some((low, high)) = self.bounds() else { return Ok(Vec::new()) };
        let ranges = self.ranges_at(level, low, high);
        let widest = tables.iter().max_by_key(|table| table.blocks()).filter(|table| table.blocks() > 0);
        let pieces = widest.map_or(0, Table::blocks) + ranges.len();
        self.reserve(pieces * size_of::<Region<K>>())?;
        let mut regions = Vec::new();
        for (first, last) in ranges {
            cut(widest, first, last, &mut regions);
        }
        for table in tables.iter().filter(|table| table.blocks() > 0) {
            raise_bounds(table, &mut regions);
        }
        self.context.release(pieces * size_of::<Region<K>>());
        Ok(regions)
    }
}

/// A range of keys and an upper bound for each count of the first column in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Region<K> {
    pub(crate) bound: i64,
    pub(crate) first: K,
    pub(crate) last: K,
}

fn cut<K: TableKey>(table: Option<&Table<K>>, first: K, last: K, regions: &mut Vec<Region<K>>) {
    let mut start = first;
    if let Some(table) = table {
        let mut block = table.block_of(first) + 1;
        while block < table.blocks() && table.first(block) <= last {
            let next = table.first(block);
            if next > start {
                regions.push(Region { bound: 0, first: start, last: K::from_u128(next.to_u128() - 1) });
                start = next;
            }
            block += 1;
        }
    }
    regions.push(Region { bound: 0, first: start, last });
}

fn raise_bounds<K: TableKey>(table: &Table<K>, regions: &mut [Region<K>]) {
    let mut block = regions.first().map_or(0, |region| table.block_of(region.first));
    for region in regions {
        while block + 1 < table.blocks() && table.first(block + 1) <= region.first {
            block += 1;
        }
        let mut most = 0;
        let mut at = block;
        while at < table.blocks() && table.first(at) <= region.last {
            most = most.max(table.max(at));
            at += 1;
        }
        region.bound = region.bound.saturating_add(most);
        // The last block may extend into the next region.
        block = block.max(at.saturating_sub(1));
    }
}

/// A block without the excluded ones, as ascending ranges.
fn ranges_of<K: TableKey>(block: Block, exclude: &[Block]) -> Vec<(K, K)> {
    let holes = exclude.iter().filter(|hole| hole.family() == block.family());
    let mut holes: Vec<(u128, u128)> = holes.map(|hole| (hole.first(), hole.last())).collect();
    holes.sort_unstable();
    let (mut ranges, mut start) = (Vec::new(), Some(block.first()));
    for (first, last) in holes {
        let Some(from) = start.filter(|from| *from <= block.last()) else { break };
        if last < from || first > block.last() {
            continue;
        }
        if first > from {
            ranges.push((from, first - 1));
        }
        start = last.checked_add(1);
    }
    if let Some(from) = start.filter(|from| *from <= block.last()) {
        ranges.push((from, block.last()));
    }
    ranges.into_iter().map(|(first, last)| (K::from_u128(first), K::from_u128(last))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn ranges(block: &str, exclude: &[&str]) -> Vec<(u32, u32)> {
        let exclude: Vec<Block> = exclude.iter().map(|block| block.parse().unwrap()).collect();
        ranges_of(block.parse().unwrap(), &exclude)
    }

    #[test]
    fn excluded_blocks_split_ranges() {
        let ten = 10 << 24;
        assert_eq!(ranges("10.0.0.0/30", &[]), [(ten, ten + 3)]);
        assert_eq!(ranges("10.0.0.0/30", &["10.0.0.1/32"]), [(ten, ten), (ten + 2, ten + 3)]);
        assert_eq!(ranges("10.0.0.0/30", &["10.0.0.0/31", "10.0.0.2/32"]), [(ten + 3, ten + 3)]);
        assert_eq!(ranges("10.0.0.0/30", &["10.0.0.0/8"]), []);
        assert_eq!(ranges("10.0.0.0/30", &["11.0.0.0/8", "9.0.0.0/8"]), [(ten, ten + 3)]);
        assert_eq!(ranges("0.0.0.0/0", &["128.0.0.0/1"]), [(0, u32::MAX / 2)]);
        assert_eq!(ranges("0.0.0.0/0", &["0.0.0.0/1", "10.0.0.0/8"]), [(1 << 31, u32::MAX)]);
    }
}
