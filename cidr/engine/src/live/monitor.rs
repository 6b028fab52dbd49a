//! A monitor: the counts of one series over its last windows, in memory. "300,6" means six windows of 300
//! seconds.
//!
//! The current window is a hash table. Closed ones are sorted and have prefix sums, so that a block over five
//! of them takes ten binary searches. Counting never sorts: the event that closes a window of millions of
//! addresses costs no more than any other (see [`ClosedWindow`]).
//!
//! Callers pass the time, which should come from a monotonic clock. If it steps back, the newest window
//! continues.

use std::collections::{BTreeMap, VecDeque};

use ec_blocks::{Address, Block};

use super::closed::{ClosedWindow, MonitorQuery, MonitorSnapshot, PrefixSums};
use super::table::TableFull;
use super::window::Tables;

pub struct Monitor {
    window_s: i64,
    windows: usize,
    limit: usize,
    seed: u64,
    /// The number of the current window.
    index: i64,
    current: Tables,
    /// The counts that arrived after their windows had closed, by the windows' numbers. They are scanned like
    /// the current window: usually there are few.
    late: BTreeMap<i64, Tables>,
    /// Newest first. Restored windows follow, one of which may have the current number.
    past: VecDeque<ClosedWindow>,
    /// Closed windows that no caller has taken for sorting yet.
    closed: Vec<ClosedWindow>,
}

impl Monitor {
    /// Creates a monitor of `windows` windows, including the current one, of `window_s` seconds each. A
    /// window holds at most `limit` addresses per family.
    pub fn new(window_s: u32, windows: u32, limit: usize, seed: u64) -> Self {
        Self {
            window_s: i64::from(window_s.max(1)),
            windows: windows.max(1) as usize,
            limit,
            seed,
            index: i64::MIN,
            current: Tables::new(seed, limit),
            late: BTreeMap::new(),
            past: VecDeque::new(),
            closed: Vec::new(),
        }
    }

    /// Closes the current window if it is over, and drops expired ones.
    fn rotate(&mut self, now_s: i64) {
        let index = now_s.div_euclid(self.window_s);
        if index <= self.index {
            return;
        }
        let finished = std::mem::replace(&mut self.current, Tables::new(self.seed ^ index as u64, self.limit));
        if finished.len() > 0 {
            let past = ClosedWindow::counted(self.index, finished);
            self.closed.push(past.clone());
            self.past.push_front(past);
        }
        self.index = index;
        let oldest = index.saturating_sub(self.windows as i64 - 1);
        self.late = self.late.split_off(&oldest);
        self.past.retain(|past| past.index >= oldest);
        self.closed.retain(|past| past.index >= oldest);
    }

    pub fn add(&mut self, address: Address, amount: i64, now_s: i64) -> Result<(), TableFull> {
        self.rotate(now_s);
        self.current.add(address, amount)
    }

    /// Counts an event that is `age_s` seconds old in the window of its time. One that is older than all
    /// windows has no effect.
    pub fn add_late(&mut self, address: Address, amount: i64, age_s: i64, now_s: i64) -> Result<(), TableFull> {
        self.rotate(now_s);
        let index = now_s.saturating_sub(age_s.max(0)).div_euclid(self.window_s);
        if index >= self.index {
            return self.current.add(address, amount);
        }
        if self.index.saturating_sub(index) >= self.windows as i64 {
            return Ok(());
        }
        let (seed, limit) = (self.seed ^ index as u64, self.limit);
        self.late.entry(index).or_insert_with(|| Tables::new(seed, limit)).add(address, amount)
    }

    /// Counts many events and returns the number of those that did not fit.
    pub fn add_v4(&mut self, mut events: &[(u32, i64)], now_s: i64) -> u64 {
        self.rotate(now_s);
        let mut refused = 0;
        while let Err((counted, _)) = self.current.add_v4(events) {
            refused += 1;
            events = &events[counted + 1..];
        }
        refused
    }

    /// Sums a block over the windows `from` to `to`. Window 0 is the current one.
    pub fn count(&mut self, block: &Block, from: u32, to: u32, now_s: i64) -> i64 {
        self.query(block, from, to, now_s).evaluate()
    }

    /// Like [`count`](Self::count), but can be evaluated after the monitor's lock is released.
    pub fn query(&mut self, block: &Block, from: u32, to: u32, now_s: i64) -> MonitorQuery {
        self.rotate(now_s);
        let selected = |index: i64| (i64::from(from)..=i64::from(to)).contains(&self.index.saturating_sub(index));
        let current = if from == 0 { self.current.count(block) } else { 0 };
        let late = self.late.iter().filter(|(index, _)| selected(**index)).map(|(_, tables)| tables.count(block));
        let current = late.fold(current, i64::saturating_add);
        let past = self.past.iter().filter(|past| selected(past.index)).cloned().collect();
        MonitorQuery { block: *block, current, past }
    }

    /// The windows closed since the last call, for sorting in the background.
    pub fn take_closed(&mut self) -> Vec<ClosedWindow> {
        std::mem::take(&mut self.closed)
    }

    /// The length of a window in seconds, and the number of windows.
    pub fn shape(&self) -> (u32, u32) {
        (self.window_s as u32, self.windows as u32)
    }

    /// The windows, for saving them over a restart.
    pub fn snapshot(&self) -> MonitorSnapshot {
        let past = self.past.iter().cloned().collect();
        let open = self.late.iter().map(|(index, tables)| (*index, tables.clone()));
        MonitorSnapshot {
            window_s: self.window_s,
            open: open.chain([(self.index, self.current.clone())]).collect(),
            past,
        }
    }

    /// Adds the windows of an earlier run, by start, without expired ones.
    pub fn restore(&mut self, windows: Vec<(i64, PrefixSums)>, now_s: i64) {
        self.rotate(now_s);
        let oldest = self.index.saturating_sub(self.windows as i64 - 1);
        // Since they were saved, the clock may have been set: the nearest window is meant.
        let nearest = |start: i64| start.saturating_add(self.window_s / 2).div_euclid(self.window_s).min(self.index);
        let windows = windows.into_iter().filter(|(start, _)| *start <= now_s);
        let windows = windows.map(|(start, sums)| (nearest(start), sums));
        let kept = windows.filter(|(index, _)| (oldest..=self.index).contains(index));
        self.past.extend(kept.map(|(index, sums)| ClosedWindow::restored(index, sums)));
    }

    /// Removes an address from all windows.
    pub fn remove(&mut self, address: Address, now_s: i64) {
        self.rotate(now_s);
        self.current.clear(address);
        self.late.values_mut().for_each(|late| late.clear(address));
        self.past.iter_mut().for_each(|past| past.remove(address));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::store::Counts;
    use ec_blocks::Family;
    use proptest::prelude::*;

    #[test]
    fn current_window_is_number_zero() {
        let mut monitor = Monitor::new(300, 6, 1_000, 1);
        let address = "10.0.0.1".parse().unwrap();
        let block = "10.0.0.0/24".parse().unwrap();
        for window in 0..8 {
            monitor.add(address, 1 << window, window * 300 + 7).unwrap();
        }
        let now = 7 * 300 + 299;
        assert_eq!(monitor.count(&block, 0, 0, now), 128);
        assert_eq!(monitor.count(&block, 1, 2, now), 64 + 32);
        assert_eq!(monitor.count(&block, 0, 100, now), 128 + 64 + 32 + 16 + 8 + 4);
        monitor.remove(address, now);
        assert_eq!(monitor.count(&block, 0, 100, now), 0);
    }

    #[test]
    fn windows_survive_a_restart() {
        let mut monitor = Monitor::new(300, 6, 1_000, 1);
        let (address, block) = ("10.0.0.1".parse().unwrap(), "10.0.0.0/24".parse().unwrap());
        for window in 0..8 {
            monitor.add(address, 1 << window, window * 300 + 7).unwrap();
        }
        let saved = monitor.snapshot().windows();
        for (later_s, expected) in [(0, 252), (300, 248), (1_500, 128), (1_800, 0)] {
            let now = 7 * 300 + 299 + later_s;
            let mut restored = Monitor::new(300, 6, 1_000, 2);
            restored.restore(with_sums(&saved), now);
            assert_eq!(restored.count(&block, 0, 100, now), expected, "{later_s} s later");
        }
    }

    fn with_sums(windows: &[(i64, Counts)]) -> Vec<(i64, PrefixSums)> {
        windows.iter().map(|(start, counts)| (*start, PrefixSums::new(counts.clone()))).collect()
    }

    #[test]
    fn closing_a_window_does_not_sort() {
        let mut monitor = Monitor::new(300, 3, 1_000, 1);
        let (address, block) = ("10.0.0.1".parse().unwrap(), "10.0.0.0/24".parse().unwrap());
        monitor.add(address, 1, 0).unwrap();
        assert!(monitor.take_closed().is_empty());
        monitor.add(address, 2, 300).unwrap();
        let _ = (monitor.query(&block, 0, 2, 300), monitor.snapshot());
        monitor.remove("10.0.0.2".parse().unwrap(), 300);
        let closed = monitor.take_closed();
        assert_eq!(closed.iter().map(ClosedWindow::is_sorted).collect::<Vec<_>>(), [false]);
        closed[0].sort();
        assert!(closed[0].is_sorted() && monitor.take_closed().is_empty());
        assert_eq!(monitor.count(&block, 0, 2, 300), 3);
        // If no caller takes them, only as many are kept as the monitor has windows.
        for window in 2..50 {
            monitor.add(address, 1, window * 300).unwrap();
        }
        assert_eq!(monitor.take_closed().len(), 2);
    }

    /// The sum according to a plain list of address, amount and window.
    fn expected_sum(list: &[(u32, i64, i64)], block: &Block, (from, to): (u32, u32), newest: i64) -> i64 {
        let inside = list.iter().filter(|(bits, _, window)| {
            let age = newest - window;
            age < 4 && (i64::from(from)..=i64::from(to)).contains(&age) && block.contains(&Address::V4(*bits).into())
        });
        inside.map(|(_, amount, _)| amount).sum()
    }

    proptest! {
        #[test]
        fn counts_match_a_plain_list(
            events in proptest::collection::vec((0_u32..40, -3_i64..20, 0_i64..50, 0_u8..30), 1..300),
            length in 0_u8..=32,
        ) {
            let mut monitor = Monitor::new(10, 4, 1_000, 3);
            let mut list: Vec<(u32, i64, i64)> = Vec::new();
            let (mut now, mut newest) = (1_000_000_i64, i64::MIN);
            // Queries and snapshots that are evaluated later, with their expected sums at the time of their
            // creation.
            let (mut queries, mut snapshots) = (Vec::new(), Vec::new());
            let everything = "0.0.0.0/0".parse().unwrap();
            for (bits, amount, passed, action) in events {
                // Sometimes the clock steps back or jumps far ahead.
                now += match action { 0 => -passed, 1 => passed * 100, _ => passed / 10 };
                newest = newest.max(now.div_euclid(10));
                let block = Block::new(Family::V4, bits.into(), length);
                let span = (u32::from(action % 4), u32::from(action % 7));
                match action {
                    2 | 3 => {
                        monitor.remove(Address::V4(bits), now);
                        list.retain(|(other, ..)| *other != bits);
                    }
                    4 => monitor.take_closed().iter().for_each(ClosedWindow::sort),
                    5 => {
                        let mut restored = Monitor::new(10, 4, 1_000, 4);
                        restored.restore(with_sums(&monitor.snapshot().windows()), now.max(newest * 10));
                        monitor = restored;
                    }
                    6..=9 => {
                        // Also events from the future, and those that are older than all windows.
                        let age = (passed - 5) * i64::from(action - 5);
                        monitor.add_late(Address::V4(bits), amount, age, now).unwrap();
                        list.push((bits, amount, (now - age.max(0)).div_euclid(10).min(newest)));
                    }
                    _ => {
                        monitor.add(Address::V4(bits), amount, now).unwrap();
                        list.push((bits, amount, newest));
                    }
                }
                let expected = expected_sum(&list, &block, span, newest);
                prop_assert_eq!(monitor.count(&block, span.0, span.1, now), expected);
                queries.push((monitor.query(&block, span.0, span.1, now), expected));
                if action % 8 == 0 {
                    snapshots.push((monitor.snapshot(), expected_sum(&list, &everything, (0, 3), newest)));
                }
            }
            for (query, expected) in queries {
                prop_assert_eq!(query.evaluate(), expected);
            }
            for (snapshot, expected) in snapshots {
                let rows: Vec<i64> = snapshot.windows().iter().flat_map(|(_, counts)| counts.v4().to_vec()).map(|row| row.1).collect();
                prop_assert_eq!(rows.iter().sum::<i64>(), expected);
            }
        }
    }
}
