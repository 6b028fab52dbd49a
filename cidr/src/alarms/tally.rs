//! The recent events of each watched block: this node's, and a copy of those of the other nodes.
//!
//! Nodes exchange sums per second, not events. A node is the only writer of its own sums, these only grow, and a copy
//! keeps the larger of two values. So a message may be lost or repeated, and a log may be read again after a crash:
//! every event counts once.
//!
//! Invariants:
//! * At most `max_watched` blocks are remembered, each with no more sums per node than reach its threshold.
//! * A flood of addresses that fail once neither displaces nor delays those that fail more often.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use cidr_engine::{Block, Timestamp};
use serde::{Deserialize, Serialize};

/// Sums in one page, of blocks with several events and of those with one. Each node gets ten pages a second at most.
const PAGE_SUMS: [usize; 2] = [10_000, 2_000];

/// A series and a block.
pub type Key = (Arc<str>, Block);
/// Amounts by second, ascending.
pub type Sums = Vec<(Timestamp, i64)>;
/// A series, a block, and the sums of one node.
pub type Row = (String, String, Sums);

/// How far a node has read the changes of another one, in the two queues of [`PAGE_SUMS`].
pub type Cursor = [u64; 2];

/// The changes of a node's sums behind a [`Cursor`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub rows: Vec<Row>,
    pub next: Cursor,
}

#[derive(Debug, Default)]
struct Watched {
    own: Sums,
    others: Vec<(Arc<str>, Sums)>,
    /// The queue and the number of the last change of `own`.
    change: Option<(usize, u64)>,
}

impl Watched {
    fn all(&self) -> impl Iterator<Item = &(Timestamp, i64)> {
        self.own.iter().chain(self.others.iter().flat_map(|(_, sums)| sums))
    }

    fn forget(&mut self, up_to: Timestamp) {
        self.own.retain(|(time, _)| *time > up_to);
        self.others.retain_mut(|(_, sums)| {
            sums.retain(|(time, _)| *time > up_to);
            !sums.is_empty()
        });
    }
}

/// The events of a block that reach its threshold.
pub struct Reached {
    pub sum: i64,
    pub newest: Timestamp,
    pub has_own: bool,
    /// The other nodes that saw some.
    pub others: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Tally {
    pub max_watched: usize,
    watched: HashMap<Key, Watched>,
    queues: [BTreeMap<u64, Key>; 2],
    last_change: u64,
    /// Blocks whose events were forgotten early.
    pub forgotten: u64,
    /// The limit at which that happened last.
    full_at: Option<usize>,
}

impl Tally {
    pub fn len(&self) -> usize {
        self.watched.len()
    }

    /// Grows with every change that other nodes should read.
    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Adds events of this node.
    pub fn add(&mut self, key: &Key, time: Timestamp, amount: i64, threshold: i64) {
        let own = &mut self.watched.entry(key.clone()).or_default().own;
        update(own, time, |known| known.saturating_add(amount));
        trim(own, threshold);
    }

    /// Queues this node's sums of a block for the others.
    pub fn share(&mut self, key: &Key) {
        let Some(watched) = self.watched.get_mut(key).filter(|watched| !watched.own.is_empty()) else { return };
        self.last_change += 1;
        let queue = usize::from(total(watched.all()) <= 1);
        if let Some((queue, change)) = watched.change.replace((queue, self.last_change)) {
            self.queues[queue].remove(&change);
        }
        self.queues[queue].insert(self.last_change, key.clone());
    }

    /// Takes over sums of another node.
    pub fn merge(&mut self, key: &Key, node: &Arc<str>, sums: impl Iterator<Item = (Timestamp, i64)>, threshold: i64) {
        let watched = self.watched.entry(key.clone()).or_default();
        let index = watched.others.iter().position(|(known, _)| known == node).unwrap_or_else(|| {
            watched.others.push((node.clone(), Sums::new()));
            watched.others.len() - 1
        });
        let copy = &mut watched.others[index].1;
        sums.for_each(|(time, amount)| update(copy, time, |known| known.max(amount)));
        trim(copy, threshold);
        // A single event of this node is no longer one of a flood.
        if matches!(watched.change, Some((1, _))) {
            self.share(key);
        }
    }

    /// Forgets the events of a block up to a time. Returns the others if they reach the threshold.
    pub fn reached(&mut self, key: &Key, up_to: Timestamp, threshold: i64) -> Option<Reached> {
        let watched = self.watched.get_mut(key)?;
        watched.forget(up_to);
        let sum = total(watched.all());
        (sum >= threshold).then(|| Reached {
            sum,
            newest: watched.all().map(|(time, _)| *time).max().unwrap_or(up_to),
            has_own: !watched.own.is_empty(),
            others: watched.others.iter().map(|(node, _)| node.to_string()).collect(),
        })
    }

    /// Forgets the events of each block up to the time that `up_to` returns for it.
    pub fn forget(&mut self, mut up_to: impl FnMut(&Key) -> Timestamp) {
        self.retain(|key, watched| {
            watched.forget(up_to(key));
            watched.all().next().is_some()
        });
    }

    /// Forgets what a series has from other nodes or for them.
    pub fn stop_sharing(&mut self, series: &str) {
        for (_, watched) in self.watched.iter_mut().filter(|((known, _), _)| &**known == series) {
            watched.others.clear();
            if let Some((queue, change)) = watched.change.take() {
                self.queues[queue].remove(&change);
            }
        }
    }

    pub fn keys(&self) -> Vec<Key> {
        self.watched.keys().cloned().collect()
    }

    /// Frees a quarter of the capacity: the blocks with the fewest events go, and of these the oldest.
    pub fn shrink(&mut self) {
        let excess = self.len().saturating_sub(self.max_watched - self.max_watched / 4);
        if excess == 0 {
            return;
        }
        let rank = |key: &Key, watched: &Watched| (total(watched.all()), watched.all().map(|sum| sum.0).max(), key.1);
        let mut ranks: Vec<_> = self.watched.iter().map(|(key, watched)| rank(key, watched)).collect();
        let last = *ranks.select_nth_unstable(excess - 1).1;
        self.retain(|key, watched| rank(key, watched) > last);
        self.forgotten += excess as u64;
        self.full_at = Some(self.max_watched);
    }

    /// True if events were forgotten at the present limit, and it may soon be reached again.
    pub fn is_forgetting(&self) -> bool {
        self.full_at.is_some_and(|limit| limit >= self.max_watched) && self.len() >= self.max_watched / 2
    }

    fn retain(&mut self, mut is_kept: impl FnMut(&Key, &mut Watched) -> bool) {
        let queues = &mut self.queues;
        self.watched.retain(|key, watched| {
            let is_kept = is_kept(key, watched);
            if let Some((queue, change)) = watched.change.filter(|_| !is_kept) {
                queues[queue].remove(&change);
            }
            is_kept
        });
    }

    /// This node's changes behind a cursor, without the events up to the time that `up_to` returns for a block.
    pub fn page(&self, after: Cursor, up_to: impl Fn(&Key) -> Timestamp) -> Page {
        let mut page = Page { rows: Vec::new(), next: after };
        for (queue, changes) in self.queues.iter().enumerate() {
            let mut sums = 0;
            for (change, key) in changes.range(after[queue].saturating_add(1)..) {
                let (own, up_to) = (&self.watched[key].own, up_to(key));
                page.rows.extend(row(key, &own[own.partition_point(|(time, _)| *time <= up_to)..]));
                page.next[queue] = *change;
                sums += own.len().max(1);
                if sums >= PAGE_SUMS[queue] {
                    break;
                }
            }
        }
        page
    }

    /// All sums of this node.
    pub fn own_rows(&self) -> Vec<Row> {
        self.watched.iter().filter_map(|(key, watched)| row(key, &watched.own)).collect()
    }
}

fn row((series, block): &Key, sums: &[(Timestamp, i64)]) -> Option<Row> {
    (!sums.is_empty()).then(|| (series.to_string(), block.to_string(), sums.to_vec()))
}

fn total<'a>(sums: impl Iterator<Item = &'a (Timestamp, i64)>) -> i64 {
    sums.fold(0, |total, (_, amount)| total.saturating_add(*amount))
}

/// Changes the sum of a second, which need not be the last one: logs are read with a delay.
fn update(sums: &mut Sums, time: Timestamp, new: impl FnOnce(i64) -> i64) {
    match sums.binary_search_by_key(&time, |(known, _)| *known) {
        Ok(at) => sums[at].1 = new(sums[at].1),
        Err(at) => sums.insert(at, (time, new(0))),
    }
}

/// Drops the oldest sums while the others reach the threshold without them.
fn trim(sums: &mut Sums, threshold: i64) {
    let mut total = 0_i64;
    let first_needed = sums.iter().rposition(|(_, amount)| {
        total = total.saturating_add(*amount);
        total >= threshold
    });
    sums.drain(..first_needed.unwrap_or(0));
}
