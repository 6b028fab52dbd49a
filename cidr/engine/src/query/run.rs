//! Produces the rows of a query in the requested order, within its memory limit.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use ec_blocks::Block;

use super::lists::ListFilter;
use super::sources::{Region, Sources};
use super::{QueryError, Row, RowSink, TimeBucket};
use crate::key::{Key, block_of};
use crate::merge::{Merge, RangeSums};
use crate::segment::TableKey;

/// The rows that a query asks for in one period.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowSpec<'a> {
    pub(crate) block: Block,
    /// The shortest and the longest prefix length of the rows.
    pub(crate) sizes: (u8, u8),
    pub(crate) threshold: Option<i64>,
    pub(crate) bucket: TimeBucket,
    pub(crate) lists: Option<&'a ListFilter<'a>>,
}

impl RowSpec<'_> {
    fn passes(&self, block: Block, counts: &[i64]) -> bool {
        self.counts_pass(counts) && self.lists.is_none_or(|lists| lists.passes(&block))
    }

    fn counts_pass(&self, counts: &[i64]) -> bool {
        self.threshold.is_none_or(|threshold| counts[0] >= threshold) && counts.iter().any(|count| *count != 0)
    }

    fn emit(&self, block: Block, counts: &[i64], sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        if self.passes(block, counts) { sink.row(&Row { bucket: self.bucket, block, counts }) } else { Ok(()) }
    }
}

/// Returns rows ordered by block. A block precedes the blocks inside it.
pub(crate) fn by_block<'a, K: TableKey>(
    spec: &RowSpec<'_>,
    sources: &mut Sources<'a, K>,
    range_sums: &mut RangeSums<'a, K>,
    sink: &mut RowSink<'_>,
) -> Result<(), QueryError> {
    let Some((first, last)) = sources.bounds() else { return Ok(()) };
    let (shortest, longest) = spec.sizes;
    let mut counts = vec![0; sources.columns()];
    if longest == spec.block.length() {
        sources.sum(range_sums, first, last, &mut counts)?;
        return spec.emit(spec.block, &counts, sink);
    }
    let level = sources.level_for(longest);
    // With a positive threshold, regions whose upper bound is too low are not read.
    let prunes = shortest == longest && longest == level && spec.threshold.is_some_and(|threshold| threshold > 0);
    sources.prepare(prunes.then_some(level))?;
    if shortest < longest {
        return PreorderWalk { spec, sources, level, longest }.walk(first, last, shortest, sink);
    }
    let ranges = if prunes {
        let threshold = spec.threshold.unwrap_or(0);
        let regions = sources.regions(level)?;
        regions.iter().filter(|region| region.bound >= threshold).map(|region| (region.first, region.last)).collect()
    } else {
        sources.ranges_at(level, first, last)
    };
    let mut walk = Grouped::new(sources.walk(level, ranges)?, level - longest, counts.len());
    while let Some(key) = walk.next(&mut counts)? {
        spec.emit(block_of(key, longest), &counts, sink)?;
    }
    Ok(())
}

/// A merge whose keys are shortened to the prefix length of the rows.
struct Grouped<'a, K: Key> {
    merge: Merge<'a, K>,
    shift: u8,
    ahead: Option<K>,
    counts_ahead: Vec<i64>,
    started: bool,
}

impl<'a, K: TableKey> Grouped<'a, K> {
    fn new(merge: Merge<'a, K>, shift: u8, columns: usize) -> Self {
        Self { merge, shift, ahead: None, counts_ahead: vec![0; columns], started: false }
    }

    fn next(&mut self, counts: &mut [i64]) -> Result<Option<K>, QueryError> {
        if self.shift == 0 {
            return Ok(self.merge.next(counts)?);
        }
        if !self.started {
            self.started = true;
            self.ahead = self.merge.next(&mut self.counts_ahead)?;
        }
        let Some(key) = self.ahead.map(|key| key.shift_right(self.shift)) else { return Ok(None) };
        counts.fill(0);
        while let Some(ahead) = self.ahead
            && ahead.shift_right(self.shift) == key
        {
            add(counts, &self.counts_ahead);
            self.ahead = self.merge.next(&mut self.counts_ahead)?;
        }
        Ok(Some(key))
    }
}

fn add(sums: &mut [i64], counts: &[i64]) {
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
}

/// Rows of several prefix lengths in preorder: a block precedes the blocks inside it.
///
/// The sum of a block is known only after its last address, but its row comes first. So the rows inside a
/// block of the shortest length are buffered. If they exceed the memory limit, the block's sum is computed
/// from the running sums instead, and its two halves are processed separately.
struct PreorderWalk<'a, 'b, K> {
    spec: &'b RowSpec<'b>,
    sources: &'b Sources<'a, K>,
    level: u8,
    longest: u8,
}

/// Rows whose enclosing block is not complete.
struct PendingRows<K> {
    /// Their prefixes, and the lengths of these.
    prefixes: Vec<(K, u8)>,
    counts: Vec<i64>,
    columns: usize,
    /// The incomplete row of each prefix length, shortest first. The counts of a row are added to the
    /// enclosing one when it is completed.
    open: Vec<usize>,
}

impl<K: Key> PendingRows<K> {
    fn new(columns: usize) -> Self {
        Self { prefixes: Vec::new(), counts: Vec::new(), columns, open: Vec::new() }
    }

    fn open(&mut self, prefix: K, length: u8) {
        self.open.push(self.prefixes.len());
        self.prefixes.push((prefix, length));
        self.counts.resize(self.counts.len() + self.columns, 0);
    }

    /// Completes all open rows except the first `keep`.
    fn close(&mut self, keep: usize) {
        while self.open.len() > keep {
            let Some(closed) = self.open.pop() else { return };
            let Some(above) = self.open.last() else { return };
            let (before, from) = self.counts.split_at_mut(closed * self.columns);
            add(&mut before[above * self.columns..][..self.columns], &from[..self.columns]);
        }
    }

    /// Adds to the open row with the longest prefix.
    fn add(&mut self, counts: &[i64]) {
        if let Some(row) = self.open.last() {
            add(&mut self.counts[row * self.columns..][..self.columns], counts);
        }
    }
}

impl<K: TableKey> PreorderWalk<'_, '_, K> {
    fn walk(&self, first: K, last: K, shortest: u8, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        let mut from = first;
        while let Some(block) = self.walk_until_full(from, last, shortest, sink)? {
            self.split(block, shortest, sink)?;
            if block.last() >= last.to_u128() {
                break;
            }
            from = K::from_u128(block.last() + 1);
        }
        Ok(())
    }

    /// Returns the rows of complete blocks until a block exceeds the buffer, and returns that block.
    fn walk_until_full(
        &self,
        first: K,
        last: K,
        shortest: u8,
        sink: &mut RowSink<'_>,
    ) -> Result<Option<Block>, QueryError> {
        let columns = self.sources.columns();
        let row_bytes = size_of::<(K, u8)>() + columns * size_of::<i64>();
        // The capacity of a growing vector doubles, so only half of the memory is usable.
        let most_rows = (self.sources.context().available() / 2 / row_bytes).max(2 * K::BITS as usize);
        let ranges = self.sources.ranges_at(self.level, first, last);
        let mut walk = Grouped::new(self.sources.walk(self.level, ranges)?, self.level - self.longest, columns);
        let mut pending = PendingRows::new(columns);
        let mut counts = vec![0; columns];
        let mut before: Option<K> = None;
        while let Some(key) = walk.next(&mut counts)? {
            let same = before.map_or(0, |before| common_bits(before, key, self.longest));
            if same < shortest {
                self.flush(&mut pending, sink)?;
            }
            pending.close(usize::from((same + 1).saturating_sub(shortest)));
            for length in shortest + pending.open.len() as u8..=self.longest {
                pending.open(key.shift_right(self.longest - length), length);
            }
            pending.add(&counts);
            before = Some(key);
            if pending.prefixes.len() > most_rows && shortest < self.longest {
                return Ok(pending.prefixes.first().map(|(prefix, length)| block_of(*prefix, *length)));
            }
        }
        self.flush(&mut pending, sink)?;
        Ok(None)
    }

    fn flush(&self, pending: &mut PendingRows<K>, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        pending.close(0);
        // Records the peak for the statistics. `most_rows` has already kept the buffer within the limit.
        let bytes = pending.prefixes.capacity() * size_of::<(K, u8)>() + pending.counts.capacity() * size_of::<i64>();
        if self.sources.context().reserve(bytes).is_ok() {
            self.sources.context().release(bytes);
        }
        for ((prefix, length), counts) in pending.prefixes.iter().zip(pending.counts.chunks(pending.columns)) {
            self.spec.emit(block_of(*prefix, *length), counts, sink)?;
        }
        pending.prefixes.clear();
        pending.counts.clear();
        Ok(())
    }

    /// Returns the row of a block that exceeds the buffer, then those of its halves.
    fn split(&self, block: Block, shortest: u8, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        let mut sums = vec![0; self.sources.columns()];
        let (start, end) = (block.first(), block.last());
        let mut range_sums = RangeSums::new(self.sources.context());
        self.sources.sum(&mut range_sums, K::from_u128(start), K::from_u128(end), &mut sums)?;
        self.spec.emit(block, &sums, sink)?;
        let middle = start + (end - start) / 2;
        self.walk(K::from_u128(start), K::from_u128(middle), shortest + 1, sink)?;
        self.walk(K::from_u128(middle + 1), K::from_u128(end), shortest + 1, sink)
    }
}

/// The number of leading bits that two keys of `length` bits share.
fn common_bits<K: Key>(a: K, b: K, length: u8) -> u8 {
    let differs = (a.to_u128() ^ b.to_u128()).bit_width() as u8;
    length.saturating_sub(differs)
}

/// A row that competes for the top. The greater candidate comes first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    count: i64,
    bucket: TimeBucket,
    block: Block,
    /// The counts of the other columns.
    rest: Box<[i64]>,
}

impl Candidate {
    fn key(&self) -> (i64, std::cmp::Reverse<(TimeBucket, Block)>) {
        (self.count, std::cmp::Reverse((self.bucket, self.block)))
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The best rows of a pass, in a heap with the worst on top.
pub(crate) struct TopRows {
    most: usize,
    heap: BinaryHeap<std::cmp::Reverse<Candidate>>,
    /// This row and all better ones were returned by earlier passes.
    below: Option<Candidate>,
}

impl TopRows {
    pub(crate) fn new(most: usize, below: Option<Candidate>) -> Self {
        Self { most, heap: BinaryHeap::new(), below }
    }

    fn is_full(&self) -> bool {
        self.heap.len() >= self.most
    }

    /// True if no row of the region can enter the heap.
    fn excludes<K: TableKey>(&self, region: &Region<K>, bucket: TimeBucket, level: u8) -> bool {
        let Some(worst) = self.heap.peek().filter(|_| self.is_full()) else { return false };
        let first = block_of(region.first, level);
        let best = (region.bound, std::cmp::Reverse((bucket, first)));
        best < worst.0.key()
    }

    fn offer(&mut self, bucket: TimeBucket, block: Block, counts: &[i64]) {
        let candidate = |rest| Candidate { count: counts[0], bucket, block, rest };
        let bare = candidate(Box::default());
        if self.below.as_ref().is_some_and(|below| bare >= *below) {
            return;
        }
        if self.is_full() {
            if self.heap.peek().is_none_or(|worst| bare < worst.0) {
                return;
            }
            self.heap.pop();
        }
        self.heap.push(std::cmp::Reverse(candidate(counts[1..].into())));
    }

    /// The rows in descending order.
    pub(crate) fn into_rows(self) -> Vec<Candidate> {
        self.heap.into_sorted_vec().into_iter().map(|row| row.0).collect()
    }

    /// Memory per row.
    pub(crate) fn row_bytes(columns: usize) -> usize {
        // The vector of the heap may have twice the capacity it needs, and a boxed slice is an allocation of
        // its own.
        2 * size_of::<Candidate>() + if columns > 1 { 16 + 8 * columns } else { 0 }
    }
}

impl Candidate {
    pub(crate) fn emit(&self, counts: &mut Vec<i64>, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        counts.clear();
        counts.push(self.count);
        counts.extend_from_slice(&self.rest);
        sink.row(&Row { bucket: self.bucket, block: self.block, counts })
    }
}

/// Offers all rows of a period to `top`.
pub(crate) fn by_count<'a, K: TableKey>(
    spec: &RowSpec<'_>,
    sources: &mut Sources<'a, K>,
    range_sums: &mut RangeSums<'a, K>,
    top: &mut TopRows,
) -> Result<(), QueryError> {
    let Some((first, last)) = sources.bounds() else { return Ok(()) };
    let (shortest, longest) = spec.sizes;
    let mut counts = vec![0; sources.columns()];
    if longest == spec.block.length() {
        sources.sum(range_sums, first, last, &mut counts)?;
        offer(spec, spec.block, &counts, top);
        return Ok(());
    }
    let level = sources.level_for(longest);
    if shortest == longest && longest == level {
        return by_bound(spec, sources, level, top);
    }
    sources.prepare(None)?;
    let ranges = sources.ranges_at(level, first, last);
    let mut walk = Grouped::new(sources.walk(level, ranges)?, level - longest, counts.len());
    let mut open: Vec<Vec<i64>> = vec![vec![0; counts.len()]; usize::from(longest - shortest)];
    let mut before: Option<K> = None;
    // Completes the open blocks that do not contain the next key.
    let close = |before: K, shared: Option<u8>, open: &mut [Vec<i64>], top: &mut TopRows| {
        for length in (shortest..longest).filter(|length| shared.is_none_or(|shared| *length > shared)) {
            let sums = &mut open[usize::from(length - shortest)];
            offer(spec, block_of(before.shift_right(longest - length), length), sums, top);
            sums.fill(0);
        }
    };
    while let Some(key) = walk.next(&mut counts)? {
        if let Some(before) = before {
            close(before, Some(common_bits(before, key, longest)), &mut open, top);
        }
        open.iter_mut().for_each(|sums| add(sums, &counts));
        offer(spec, block_of(key, longest), &counts, top);
        before = Some(key);
    }
    if let Some(before) = before {
        close(before, None, &mut open, top);
    }
    Ok(())
}

fn offer(spec: &RowSpec<'_>, block: Block, counts: &[i64], top: &mut TopRows) {
    if spec.passes(block, counts) {
        top.offer(spec.bucket, block, counts);
    }
}

/// Reads regions by descending upper bound, and stops when the remaining ones cannot change the top.
fn by_bound<K: TableKey>(
    spec: &RowSpec<'_>,
    sources: &mut Sources<'_, K>,
    level: u8,
    top: &mut TopRows,
) -> Result<(), QueryError> {
    sources.prepare(Some(level))?;
    let threshold = spec.threshold.unwrap_or(i64::MIN);
    let possible = sources.regions(level)?.into_iter().filter(|region| region.bound >= threshold);
    let mut regions: BinaryHeap<ByBound<K>> = possible.map(ByBound).collect();
    let mut counts = vec![0; sources.columns()];
    let mut walk = sources.walk(level, Vec::new())?;
    while let Some(ByBound(region)) = regions.pop() {
        if top.excludes(&region, spec.bucket, level) {
            return Ok(());
        }
        walk.restart(vec![(region.first, region.last)])?;
        while let Some(key) = walk.next(&mut counts)? {
            offer(spec, block_of(key, level), &counts, top);
        }
    }
    Ok(())
}

/// Orders by the highest bound, then by the lowest address.
#[derive(PartialEq, Eq)]
struct ByBound<K>(Region<K>);

impl<K: Ord> Ord for ByBound<K> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.bound.cmp(&other.0.bound).then_with(|| other.0.first.cmp(&self.0.first))
    }
}

impl<K: Ord> PartialOrd for ByBound<K> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Sums the query's block, for a row of a trend.
pub(crate) fn sum_of<'a, K: TableKey>(
    sources: &Sources<'a, K>,
    range_sums: &mut RangeSums<'a, K>,
    counts: &mut [i64],
) -> Result<(), QueryError> {
    counts.fill(0);
    match sources.bounds() {
        Some((first, last)) => sources.sum(range_sums, first, last, counts),
        None => Ok(()),
    }
}
