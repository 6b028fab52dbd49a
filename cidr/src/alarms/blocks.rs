//! The list of blocks, which all nodes share.
//!
//! Invariants:
//! * Of two versions of a block, the one that was changed later counts, on every node. So a block that an
//!   operator removes stays removed, although other nodes still report it.
//! * A block made by hand and one of an alarm are separate entries: no alarm shortens the former.
//! * At most `max_blocks` are running. Each node makes room by the same rule, so that takes no message.

use std::collections::{BTreeMap, BTreeSet};

use cidr_engine::{Block, Timestamp};
use ec_daemon::clock_leaps::LEAP_S;
use serde::{Deserialize, Serialize};

use super::NodeAddresses;
use super::spared::{Spared, is_network};

/// How long a block is remembered at least after its end, so that other nodes learn of a removal.
pub(super) const MEMORY_S: i64 = 86_400;
/// Ended blocks that are remembered even if `max_blocks` is lower.
const MIN_ENDED: usize = 1_000;

/// A block and why it is on the list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedEntry {
    /// Such as `192.0.2.7/32`.
    pub block: String,
    /// Removed before this time, if it is not later than `changed`.
    pub until: Timestamp,
    pub changed: Timestamp,
    pub reason: String,
    /// The series of its alarm.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub series: String,
    /// The nodes that saw its events.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub by_hand: bool,
    /// The number of blocks that this one follows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeats: u32,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl BlockedEntry {
    /// True for a block that an alarm has made.
    pub fn is_of_alarm(&self) -> bool {
        !self.by_hand && !self.is_removal()
    }

    pub fn is_removal(&self) -> bool {
        self.until <= self.changed
    }

    fn is_of_the_future(&self, now: Timestamp) -> bool {
        self.changed > now + MEMORY_S
    }

    /// Entries are forgotten within minutes of their time. One that is months late shows a clock that has leapt ahead,
    /// and may return. No alarm would repeat a block made by hand then.
    fn can_be_forgotten(&self, now: Timestamp) -> bool {
        let overdue_s = now.saturating_sub(self.remembered_until());
        overdue_s >= 0 && !(self.by_hand && overdue_s > LEAP_S)
    }

    /// An offender is known for as long as its block lasted.
    fn remembered_until(&self) -> Timestamp {
        self.until.max(self.changed).saturating_add(MEMORY_S.max(self.until.saturating_sub(self.changed)))
    }
}

/// A block, and whether it was made by hand.
type Key = (Block, bool);

#[derive(Debug)]
struct Slot {
    entry: BlockedEntry,
    /// It made room for another one. Its version stays, or the next node that reports it would bring it back.
    is_displaced: bool,
    /// Its number in [`BlockList::own_changes`].
    change: Option<u64>,
}

/// How often the list was full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Overflow {
    /// Blocks that ended early.
    pub displaced: u64,
    /// Blocks that were not made, because all others were made by hand.
    pub refused: u64,
    pub last: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub struct BlockList {
    max_blocks: usize,
    slots: BTreeMap<Key, Slot>,
    /// The running blocks by their end: those of alarms, and those made by hand.
    running: [BTreeSet<(Timestamp, Block)>; 2],
    /// What this node has to tell the others, by the version that changed it.
    own_changes: BTreeMap<u64, Key>,
    /// Grows with every change, also when a block ends.
    version: u64,
    pub overflow: Overflow,
}

impl BlockList {
    /// Sets the limit, and forgets the blocks that are no longer allowed.
    pub fn configure(&mut self, max_blocks: usize, is_allowed: impl Fn(&Block) -> bool, now: Timestamp) {
        if max_blocks > self.max_blocks {
            self.overflow.last = None;
        }
        self.max_blocks = max_blocks;
        self.forget(|(block, _), _| !is_allowed(block));
        self.expire(now);
        while self.len() > max_blocks && self.displace(now) {}
    }

    /// Forgets the alarms' blocks that these addresses exempt. Blocks made by hand stay, because no alarm would repeat
    /// them. The version always grows, because networks may have other gaps now.
    pub fn exempt(&mut self, addresses: &NodeAddresses) {
        self.forget(|(block, _), entry| !entry.by_hand && addresses.exempts(block));
        self.version += 1;
    }

    /// Forgets the alarms' blocks of spared addresses.
    pub fn spare(&mut self, spared: &Spared, now: Timestamp) {
        self.forget(|(block, _), entry| entry.is_of_alarm() && spared.covers(block, now));
        // Networks may have other gaps now.
        if self.running[0].iter().any(|(_, block)| is_network(block)) {
            self.version += 1;
        }
    }

    /// The number of running blocks.
    pub fn len(&self) -> usize {
        self.running.iter().map(BTreeSet::len).sum()
    }

    pub fn version(&mut self, now: Timestamp) -> u64 {
        self.expire(now);
        self.version
    }

    fn expire(&mut self, now: Timestamp) {
        for running in &mut self.running {
            while running.first().is_some_and(|(until, _)| *until <= now) {
                running.pop_first();
                self.version += 1;
            }
        }
    }

    /// Follows a clock that was set back from `before`. Blocks that it had ended run again. Those that it has dated
    /// keep the time that they had left.
    pub fn set_back(&mut self, before: Timestamp, now: Timestamp) {
        let mut renewed: BTreeMap<Key, BlockedEntry> = BTreeMap::new();
        for (key, slot) in &self.slots {
            let entry = &slot.entry;
            let is_running = self.is_running(key, slot);
            if entry.is_of_the_future(now) {
                if is_running {
                    let until = now + (entry.until - before).max(1);
                    renewed.insert(*key, BlockedEntry { changed: now, until, ..entry.clone() });
                }
            } else if !is_running && entry.until > now && !entry.is_removal() && !slot.is_displaced {
                renewed.insert(*key, entry.clone());
            }
        }
        self.forget(|key, entry| entry.is_of_the_future(now) || renewed.contains_key(key));
        for ((block, _), entry) in &renewed {
            self.merge(*block, entry, true, now);
        }
    }

    /// The last entry of an alarm for a block, and whether it is running.
    pub fn of_alarm(&self, block: Block, now: Timestamp) -> Option<(&BlockedEntry, bool)> {
        let slot = self.slots.get(&(block, false)).filter(|slot| slot.entry.remembered_until() > now)?;
        Some((&slot.entry, slot.entry.until > now && self.running[0].contains(&(slot.entry.until, block))))
    }

    /// The time of a new version of a block: later than the known ones, also within the same second.
    pub fn next_change(&self, block: Block, now: Timestamp) -> Timestamp {
        let known = self.slots.range((block, false)..=(block, true));
        known.map(|(_, slot)| slot.entry.changed + 1).fold(now, i64::max)
    }

    /// Adds or updates a block. The other nodes learn it from this one if it `is_own`. Returns false if that
    /// changed nothing.
    pub fn merge(&mut self, block: Block, entry: &BlockedEntry, is_own: bool, now: Timestamp) -> bool {
        let key = (block, entry.by_hand);
        let is_newer = |known: &Slot| (known.entry.changed, known.entry.until) < (entry.changed, entry.until);
        if entry.is_of_the_future(now) || !self.slots.get(&key).is_none_or(is_newer) {
            return false;
        }
        self.expire(now);
        // A removal comes as the entry of an alarm, and also ends the block made by hand.
        if entry.is_removal() && !entry.by_hand && self.slots.contains_key(&(block, true)) {
            self.merge(block, &BlockedEntry { by_hand: true, ..entry.clone() }, is_own, now);
        }
        let kind = usize::from(entry.by_hand);
        let was_running =
            self.slots.get(&key).is_some_and(|slot| self.running[kind].remove(&(slot.entry.until, block)));
        if !entry.is_removal() && entry.until > now {
            if !was_running && self.len() >= self.max_blocks && !self.displace(now) {
                self.overflow = Overflow { refused: self.overflow.refused + 1, last: Some(now), ..self.overflow };
                return false;
            }
            self.running[kind].insert((entry.until, block));
        }
        self.version += 1;
        let slot = Slot { entry: entry.clone(), is_displaced: false, change: is_own.then_some(self.version) };
        if let Some(change) = self.slots.insert(key, slot).and_then(|former| former.change) {
            self.own_changes.remove(&change);
        }
        if is_own {
            self.own_changes.insert(self.version, key);
        }
        self.limit_memory();
        true
    }

    /// Ends the block of an alarm that ends first. False if there is none.
    fn displace(&mut self, now: Timestamp) -> bool {
        let Some((_, block)) = self.running[0].pop_first() else { return false };
        if let Some(slot) = self.slots.get_mut(&(block, false)) {
            slot.is_displaced = true;
        }
        self.overflow = Overflow { displaced: self.overflow.displaced + 1, last: Some(now), ..self.overflow };
        self.version += 1;
        true
    }

    /// Forgets the older half of the ended blocks when there are too many.
    fn limit_memory(&mut self) {
        if self.slots.len() - self.len() <= 2 * self.max_blocks.max(MIN_ENDED) {
            return;
        }
        let ended = self.slots.iter().filter(|(key, slot)| !self.is_running(key, slot));
        let mut ended: Vec<(Timestamp, Key)> = ended.map(|(key, slot)| (slot.entry.changed, *key)).collect();
        ended.sort_unstable();
        let old: BTreeSet<Key> = ended[..ended.len() / 2].iter().map(|(_, key)| *key).collect();
        self.forget(|key, _| old.contains(key));
    }

    fn is_running(&self, (block, by_hand): &Key, slot: &Slot) -> bool {
        self.running[usize::from(*by_hand)].contains(&(slot.entry.until, *block))
    }

    fn forget(&mut self, is_forgotten: impl Fn(&Key, &BlockedEntry) -> bool) {
        let Self { slots, running, own_changes, version, .. } = self;
        slots.retain(|key, slot| {
            if !is_forgotten(key, &slot.entry) {
                return true;
            }
            *version += u64::from(running[usize::from(key.1)].remove(&(slot.entry.until, key.0)));
            if let Some(change) = slot.change {
                own_changes.remove(&change);
            }
            false
        });
    }

    /// Everything that other nodes should know.
    pub fn all(&mut self, now: Timestamp) -> Vec<BlockedEntry> {
        self.forget(|_, entry| entry.can_be_forgotten(now));
        self.slots.values().filter(|slot| !slot.is_displaced).map(|slot| slot.entry.clone()).collect()
    }

    /// Up to `limit` of this node's changes behind a number, and the number of the last one.
    pub fn changes_after(&self, after: u64, limit: usize) -> (Vec<BlockedEntry>, u64) {
        let changes = self.own_changes.range(after + 1..).map(|(change, key)| (*change, &self.slots[key]));
        let changes: Vec<(u64, &Slot)> = changes.filter(|(_, slot)| !slot.is_displaced).take(limit).collect();
        let last = changes.last().map_or(after, |(change, _)| *change);
        (changes.into_iter().map(|(_, slot)| slot.entry.clone()).collect(), last)
    }

    /// The running blocks in ascending order, in which a block follows the one that contains it.
    pub fn running(&self, now: Timestamp) -> impl Iterator<Item = (Block, &BlockedEntry)> {
        let running = self.slots.iter().filter(move |(key, slot)| slot.entry.until > now && self.is_running(key, slot));
        running.map(|((block, _), slot)| (*block, &slot.entry))
    }
}
