//! Adds up whole tables by sorting, for rollups.
//!
//! Rows are collected from all tables up to a common key, sorted, and added up. With hundreds of tables this
//! takes a fraction of the time of a heap, which is reordered for every row. Queries use
//! [`Merge`](super::Merge): it skips regions, and has several columns.

use crate::error::Result;
use crate::segment::TableKey;

use super::Cursor;

/// Fewer rows are sorted faster by comparisons.
const MIN_RADIX_ROWS: usize = 512;
const DIGIT_BITS: u32 = 11;
const DIGITS: usize = 1 << DIGIT_BITS;

/// Rows of a window in memory that are taken at once: as many as two blocks of a table have.
const TAKEN_ROWS: usize = 512;

/// The sums of several tables, and of windows in memory, in ascending order of their keys, over the whole
/// address space.
pub(crate) struct SortedSums<'a, K: TableKey> {
    cursors: Vec<Cursor<'a, K>>,
    /// The rows that are left of windows in memory.
    windows: Vec<&'a [(K, i64)]>,
    /// Rows of all tables up to a key, sorted: at most two blocks of each.
    rows: Vec<(K, i64)>,
    at: usize,
    /// The buffer of [`sort`].
    scratch: Vec<(K, i64)>,
}

impl<'a, K: TableKey> SortedSums<'a, K> {
    /// The cursors must not shorten keys.
    pub(crate) fn new(mut cursors: Vec<Cursor<'a, K>>, windows: Vec<&'a [(K, i64)]>) -> Result<Self> {
        cursors.iter_mut().try_for_each(|cursor| cursor.seek(K::default(), K::from_u128(u128::MAX)))?;
        Ok(Self { cursors, windows, rows: Vec::new(), at: 0, scratch: Vec::new() })
    }

    /// The next key with its sum, which may be zero.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<(K, i64)>> {
        if self.at == self.rows.len() && !self.collect()? {
            return Ok(None);
        }
        let (key, mut sum) = self.rows[self.at];
        self.at += 1;
        while let Some((_, count)) = self.rows.get(self.at).filter(|row| row.0 == key) {
            sum = sum.saturating_add(*count);
            self.at += 1;
        }
        Ok(Some((key, sum)))
    }

    /// Collects the next rows. Returns false at the end.
    fn collect(&mut self) -> Result<bool> {
        self.rows.clear();
        self.at = 0;
        let windows = self.windows.iter().filter(|rows| !rows.is_empty());
        let ends = windows.map(|rows| rows.get(TAKEN_ROWS).map_or_else(|| K::from_u128(u128::MAX), |row| row.0));
        let Some(limit) = self.cursors.iter().filter_map(Cursor::after_next_block).chain(ends).min() else {
            return Ok(false);
        };
        for cursor in &mut self.cursors {
            cursor.take_up_to(limit, &mut self.rows)?;
        }
        for rows in &mut self.windows {
            let (taken, left) = rows.split_at(rows.partition_point(|row| row.0 <= limit));
            self.rows.extend_from_slice(taken);
            *rows = left;
        }
        // With one table, they are sorted already.
        if self.cursors.len() + self.windows.len() > 1 {
            sort(&mut self.rows, &mut self.scratch);
        }
        Ok(true)
    }
}

/// Sorts rows by their keys. Those of IPv4 are close together: a radix sort of their distances takes a third
/// of the time that comparisons take.
fn sort<K: TableKey>(rows: &mut Vec<(K, i64)>, scratch: &mut Vec<(K, i64)>) {
    let keys = || rows.iter().map(|row| row.0);
    let (Some(lowest), Some(highest)) = (keys().min(), keys().max()) else { return };
    let bits = (highest.to_u128() - lowest.to_u128()).bit_width();
    if rows.len() < MIN_RADIX_ROWS || bits > 3 * DIGIT_BITS {
        rows.sort_unstable_by_key(|row| row.0);
        return;
    }
    let distance = |key: K| key.to_u128().wrapping_sub(lowest.to_u128()) as u64;
    scratch.clear();
    scratch.resize(rows.len(), (lowest, 0));
    for shift in (0..bits).step_by(DIGIT_BITS as usize) {
        let digit = |row: &(K, i64)| (distance(row.0) >> shift) as usize % DIGITS;
        // First the number of rows of each digit, then the place of the next one.
        let mut places = [0_usize; DIGITS];
        rows.iter().for_each(|row| places[digit(row)] += 1);
        let mut next = 0;
        for place in &mut places {
            next += std::mem::replace(place, next);
        }
        for row in rows.iter() {
            let place = &mut places[digit(row)];
            scratch[*place] = *row;
            *place += 1;
        }
        std::mem::swap(rows, scratch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_any_distance_are_sorted() {
        for (factor, number) in [(0, 600), (1, 100), (1, 5_000), (3_000, 5_000), (800_000, 5_000)] {
            // A multiplier that is coprime to the modulus visits every key once.
            let keys = (0..number).map(|n: u32| 7 + n * 1_237 % 5_003 * factor);
            let mut rows: Vec<(u32, i64)> = keys.zip(0..).collect();
            let mut expected = rows.clone();
            expected.sort_by_key(|row| row.0);
            sort(&mut rows, &mut Vec::new());
            assert_eq!(rows, expected, "{number} rows, {factor} apart");
            let mut wide: Vec<(u128, i64)> = rows.iter().rev().map(|row| (u128::from(row.0) << 90, row.1)).collect();
            sort(&mut wide, &mut Vec::new());
            assert!(wide.is_sorted_by_key(|row| row.0));
        }
    }
}
