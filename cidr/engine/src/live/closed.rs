//! Closed windows of a monitor, which are shared with queries and sorted outside the monitor's lock.
//!
//! Counting holds the monitor exclusively, and sorting millions of addresses takes too long for that. So a
//! window is closed as it is, and sorted once by the first query, snapshot or background task that needs its
//! order. [`MonitorQuery`] and [`MonitorSnapshot`] share the windows: the monitor creates them in
//! microseconds, and they are evaluated without it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ec_blocks::{Address, Block, Family};

use super::window::Tables;
use crate::store::Counts;

/// Sorted counts with prefix sums, so that the sum of a block takes two binary searches.
pub struct PrefixSums {
    counts: Counts,
    sums_v4: Vec<i64>,
    sums_v6: Vec<i64>,
}

impl PrefixSums {
    pub fn new(counts: Counts) -> Self {
        let sums = |counts: &mut dyn Iterator<Item = i64>| {
            let mut sum = 0_i64;
            let running = counts.map(|count| {
                sum = sum.saturating_add(count);
                sum
            });
            std::iter::once(0).chain(running.collect::<Vec<_>>()).collect()
        };
        let sums_v4 = sums(&mut counts.v4().iter().map(|row| row.1));
        let sums_v6 = sums(&mut counts.v6().iter().map(|row| row.1));
        Self { counts, sums_v4, sums_v6 }
    }

    fn count(&self, block: &Block) -> i64 {
        let (first, last) = (block.first(), block.last());
        match block.family() {
            Family::V4 => {
                let rows = self.counts.v4();
                let from = rows.partition_point(|row| u128::from(row.0) < first);
                let to = rows.partition_point(|row| u128::from(row.0) <= last);
                self.sums_v4[to] - self.sums_v4[from]
            }
            Family::V6 => {
                let rows = self.counts.v6();
                let from = rows.partition_point(|row| row.0 < first);
                let to = rows.partition_point(|row| row.0 <= last);
                self.sums_v6[to] - self.sums_v6[from]
            }
        }
    }
}

/// A closed window. Cheap to clone.
#[derive(Clone)]
pub struct ClosedWindow {
    /// The number of the window, which is its start divided by its length.
    pub(super) index: i64,
    window: Arc<Window>,
    /// Addresses removed after the window was closed. Queries subtract them, because rebuilding the window
    /// would take time in proportion to its size.
    removed: Arc<BTreeSet<Address>>,
}

struct Window {
    /// The unsorted counts, until `sums` is initialized from them.
    counted: Mutex<Option<Tables>>,
    sums: OnceLock<PrefixSums>,
}

impl ClosedWindow {
    pub(super) fn counted(index: i64, tables: Tables) -> Self {
        Self::of(index, Window { counted: Mutex::new(Some(tables)), sums: OnceLock::new() })
    }

    pub(super) fn restored(index: i64, sums: PrefixSums) -> Self {
        Self::of(index, Window { counted: Mutex::default(), sums: OnceLock::from(sums) })
    }

    fn of(index: i64, window: Window) -> Self {
        Self { index, window: Arc::new(window), removed: Arc::default() }
    }

    /// Sorts the window now, so that later queries do not have to. If another thread is sorting it, waits for
    /// that.
    pub fn sort(&self) {
        self.sums();
    }

    #[cfg(test)]
    pub fn is_sorted(&self) -> bool {
        self.window.sums.get().is_some()
    }

    fn sums(&self) -> &PrefixSums {
        self.window.sums.get_or_init(|| {
            let counted = self.window.counted.lock().unwrap_or_else(PoisonError::into_inner).take();
            PrefixSums::new(counted.map(|tables| tables.to_counts()).unwrap_or_default())
        })
    }

    pub(super) fn remove(&mut self, address: Address) {
        Arc::make_mut(&mut self.removed).insert(address);
    }

    fn count(&self, block: &Block) -> i64 {
        let sums = self.sums();
        let removed =
            self.removed.iter().map(|address| Block::from(*address)).filter(|address| block.contains(address));
        removed.fold(sums.count(block), |sum, address| sum.saturating_sub(sums.count(&address)))
    }

    fn counts(&self) -> Counts {
        let counts = &self.sums().counts;
        if self.removed.is_empty() {
            return counts.clone();
        }
        let v4 = counts.v4().iter().copied().filter(|row| !self.removed.contains(&Address::V4(row.0))).collect();
        let v6 = counts.v6().iter().copied().filter(|row| !self.removed.contains(&Address::V6(row.0))).collect();
        Counts::from_rows(v4, v6)
    }
}

/// A query to a monitor, with the windows as they were when it was made.
pub struct MonitorQuery {
    pub(super) block: Block,
    /// The sum in the windows that still count.
    pub(super) current: i64,
    pub(super) past: Vec<ClosedWindow>,
}

impl MonitorQuery {
    /// Returns the sum. May sort windows, so call it without holding the monitor's lock.
    pub fn evaluate(&self) -> i64 {
        self.past.iter().map(|past| past.count(&self.block)).fold(self.current, i64::saturating_add)
    }
}

/// The content of a monitor at one time.
pub struct MonitorSnapshot {
    pub(super) window_s: i64,
    /// The windows that still count, by their numbers.
    pub(super) open: Vec<(i64, Tables)>,
    pub(super) past: Vec<ClosedWindow>,
}

impl MonitorSnapshot {
    /// The windows, by start; several parts may have the same one. May sort them, so call it without holding the
    /// monitor's lock.
    pub fn windows(self) -> Vec<(i64, Counts)> {
        let start = |index: i64| index.saturating_mul(self.window_s);
        let past = self.past.iter().map(|past| (start(past.index), past.counts()));
        let open = self.open.iter().map(|(index, tables)| (start(*index), tables.to_counts()));
        past.chain(open.filter(|(_, counts)| !counts.is_empty())).collect()
    }
}
