//! Thresholds that act: so many events of one address or network within a time put it on a list of blocks,
//! which all nodes share.
//!
//! A state machine without a clock or socket. `tally` has the recent events of all nodes, and `blocks` the list. Every
//! node decides by itself with what it knows, so one that is cut off goes on. Only events from logs and of root count,
//! because anyone else could have others blocked.
//!
//! Invariants:
//! * No protected address is blocked. Beside one of the configuration or of this machine, addresses count and are
//!   blocked singly.
//! * An address that another node reports exempts only itself: the network around it counts and is blocked as usual.
//! * An address on an interface suspends a block made by hand, and never erases it.
//! * No alarm blocks an address that `spared` has, whichever node has raised the alarm.
//! * An event leads to one block at most: those up to the last change of a block are spent, on every node.
//! * A line counts once, also after a crash: blocks, recent events and positions in logs are saved as one
//!   state.

mod blocks;
mod minimums;
#[cfg(test)]
mod model;
mod node_addresses;
mod rates;
mod spared;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use cidr_engine::{Address, Block, Family, Timestamp};
use config_documents::schema::cidr::{Across, Alarm, Blocked};
use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use self::blocks::{BlockList, MEMORY_S};
pub use self::blocks::{BlockedEntry, Overflow};
use self::minimums::Minimums;
pub use self::node_addresses::NodeAddresses;
use self::rates::Rates;
pub use self::spared::Login;
use self::spared::Spared;
pub use self::tally::{Cursor, Page};
use self::tally::{Key, Reached, Row, Tally};
use crate::block_set::BlockSet;
use crate::counters::LineEvent;
use crate::lines::NO_ADDRESS;
use crate::positions::{LogPosition, LogPositions, advance_position, next_record};

/// The name under which the blocks are looked up, as those of any other list.
pub const LIST: &str = "blocked";
/// Versions of a block within a second get later times, and clocks differ. An event that seems older than the last
/// version by no more than this, and is counted after it, followed it.
const ORDER_S: i64 = 2;
/// How far the clock of another node may be ahead. Its later events would count for too long.
const MAX_AHEAD_S: i64 = 600;
/// The daemon reads the clock several times a second. After a larger step, it has not counted the lines in between.
const MAX_STEP_S: u64 = 60;

/// A threshold was reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Raised {
    pub entry: BlockedEntry,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Blocked,
    /// The alarm only reports.
    Reported,
    /// The alarm counts lines, and its finding begins.
    Finding,
    /// The list is full of blocks made by hand.
    NoRoom,
}

/// Why a block cannot be made by hand.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlockRefused {
    #[error("{0} is protected: it is local, an address of the cluster, or in blocked.never")]
    Protected(Block),
    #[error("the list has max_blocks blocks, and all of them were made by hand")]
    NoRoom,
}

/// Sizes and losses, for the status and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub blocks: usize,
    pub overflow: Overflow,
    pub watched: usize,
    /// The clients of recent logins.
    pub logins: usize,
    /// Blocks whose events were forgotten early, at `max_watched`.
    pub forgotten: u64,
    pub is_forgetting: bool,
}

#[derive(Debug, Default)]
pub struct Alarms {
    node: String,
    rules: BTreeMap<Arc<str>, Alarm>,
    /// Blocks that are never listed, nor any that contains one of them.
    never: BlockSet,
    /// The addresses on the interfaces of all nodes.
    interfaces: NodeAddresses,
    spared: Spared,
    rates: Rates,
    minimums: Minimums,
    tally: Tally,
    blocked: BlockList,
    /// What alarms that only report would have blocked. It stays on this node.
    reported: BlockList,
    /// How far the log of each series with an alarm is counted.
    counted: LogPositions,
    /// The time of the last [`Alarms::follow_clock`].
    last_now: Timestamp,
}

/// What alarms keep over a restart. The events of other nodes are read from them again.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedAlarms {
    blocked: Vec<BlockedEntry>,
    recent: Vec<Row>,
    pub counted: LogPositions,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reported: Vec<BlockedEntry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rates: Vec<BlockedEntry>,
    /// The series that had too few lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    below_minimum: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    logins: Vec<Login>,
}

impl SavedAlarms {
    /// The same state has the same bytes.
    pub fn encode(&mut self) -> Vec<u8> {
        self.recent.sort_unstable();
        serde_json::to_vec(self).unwrap_or_default()
    }
}

impl Alarms {
    pub fn new(node: &str) -> Self {
        Self { node: node.into(), ..Self::default() }
    }

    pub fn configure(&mut self, rules: BTreeMap<String, Alarm>, never: Vec<Block>, limits: &Blocked, now: Timestamp) {
        self.never = BlockSet::from_iter(never);
        let former = std::mem::replace(&mut self.rules, rules.into_iter().map(|(k, rule)| (k.into(), rule)).collect());
        for list in [&mut self.blocked, &mut self.reported] {
            list.configure(limits.max_blocks as usize, |block| self.never.overlap(block).is_none(), now);
        }
        self.spared.configure(limits.block_private);
        self.lift_spared(now);
        self.tally.max_watched = limits.max_watched as usize;
        self.rates.retain(&self.rules);
        self.minimums.configure(&self.rules, now);
        self.forget_old(now);
        for (series, rule) in &self.rules {
            match (former.get(series).map(|former| former.across), rule.across) {
                (Some(Across::Subcluster), Across::Node) => self.tally.stop_sharing(series),
                (Some(Across::Node), Across::Subcluster) => {
                    self.tally.keys().iter().filter(|key| key.0 == *series).for_each(|key| self.tally.share(key));
                }
                _ => {}
            }
        }
    }

    /// Protects the addresses on the nodes' interfaces, in place of the former ones. Returns the blocks that end or
    /// are suspended.
    pub fn set_interfaces(&mut self, interfaces: NodeAddresses, now: Timestamp) -> Vec<Block> {
        if self.interfaces == interfaces {
            return Vec::new();
        }
        let running = self.running(now).map(|(block, _)| block);
        let ended = running.filter(|block| interfaces.exempts(block) && !self.interfaces.exempts(block)).collect();
        self.blocked.exempt(&interfaces);
        self.reported.exempt(&interfaces);
        self.interfaces = interfaces;
        ended
    }

    pub fn interfaces(&self) -> Arc<BlockSet> {
        self.interfaces.all.clone()
    }

    /// Spares the clients of logins in this node's logs, and lifts the blocks that alarms have made of them.
    pub fn add_own_logins(&mut self, logins: &[Login], now: Timestamp) {
        self.add_logins(logins, true, now);
    }

    /// The same for the logins that another node reports.
    pub fn merge_logins(&mut self, logins: &[Login], now: Timestamp) {
        self.add_logins(logins, false, now);
    }

    fn add_logins(&mut self, logins: &[Login], is_own: bool, now: Timestamp) {
        let mut has_new_client = false;
        for login in logins {
            has_new_client |= self.spared.add(*login, is_own, now);
        }
        if has_new_client {
            self.lift_spared(now);
        }
    }

    pub fn spared(&self) -> &Spared {
        &self.spared
    }

    fn lift_spared(&mut self, now: Timestamp) {
        self.blocked.spare(&self.spared, now);
        self.reported.spare(&self.spared, now);
    }

    /// The first protected block that forbids a new block.
    fn protected_in(&self, block: &Block) -> Option<Block> {
        self.never.overlap(block).or_else(|| self.interfaces.exempting(block))
    }

    /// The block in which the events of an address count together; `None` if the address is protected.
    fn counted_block(&self, rule: &Alarm, address: Address) -> Option<Block> {
        if rule.counts_lines {
            return Some(NO_ADDRESS.into());
        }
        // A node's events must not get the network around it blocked.
        if self.interfaces.exempts(&Block::from(address)) {
            return None;
        }
        let prefix = if is_translated(address) { 128 } else { prefix_of(rule, address.family()) };
        let network = Block::new(address.family(), address.number(), prefix);
        [network, address.into()].into_iter().find(|block| self.protected_in(block).is_none())
    }

    /// Notices a clock that was set back by more than a day. Its blocks and events would count until their dates.
    pub fn follow_clock(&mut self, now: Timestamp) {
        let before = std::mem::replace(&mut self.last_now, now);
        if before.abs_diff(now) > MAX_STEP_S {
            self.minimums.interrupt_all(now);
        }
        if before - now > MEMORY_S {
            self.blocked.set_back(before, now);
            self.reported.set_back(before, now);
            self.rates = Rates::default();
            self.tally.forget(|_| Timestamp::MAX);
        }
    }

    /// Counts the events of a log's lines before `position`, without those that are counted already. `fed`
    /// are all series of the log.
    pub fn count_lines<'a>(
        &mut self,
        position: LogPosition,
        fed: impl Iterator<Item = &'a str>,
        events: impl Iterator<Item = LineEvent<'a>>,
        now: Timestamp,
    ) -> Vec<Raised> {
        let mut raised = Vec::new();
        for LineEvent { series, address, amount, time, record } in events {
            if record >= next_record(&self.counted, series, position.journal).unwrap_or_default() {
                raised.extend(self.count(series, address, amount, time, now));
            }
        }
        for series in fed.filter(|series| self.rules.contains_key(*series)) {
            advance_position(&mut self.counted, series, position);
        }
        raised
    }

    /// The first record of a journal that a series' alarm has not counted; `None` if it has no alarm.
    pub fn next_record(&self, series: &str, journal: [u8; 16]) -> Option<u64> {
        self.rules.get(series).map(|_| next_record(&self.counted, series, journal).unwrap_or_default())
    }

    /// True if a series' alarm has last counted the lines of another journal.
    pub fn has_counted_other(&self, series: &str, journal: [u8; 16]) -> bool {
        self.counted.get(series).is_some_and(|position| position.journal != journal)
    }

    /// Counts an event of this node.
    pub fn count(
        &mut self,
        series: &str,
        address: Address,
        amount: i64,
        time: Timestamp,
        now: Timestamp,
    ) -> Option<Raised> {
        let (series, &rule) = self.rules.get_key_value(series)?;
        if time <= now - seconds(rule.within) || amount <= 0 {
            return None;
        }
        // A spared client's events must not get the network around it blocked.
        if !rule.counts_lines && self.spared.covers(&address.into(), now) {
            return None;
        }
        let key = (series.clone(), self.counted_block(&rule, address)?);
        // A clock that was ahead must not make events count for longer.
        let mut time = time.min(now);
        if let Some(spent) = spent_up_to(self.list_of(&rule), &key, now).filter(|spent| time <= *spent) {
            if time < spent.min(now) - ORDER_S {
                return None;
            }
            time = spent + 1;
        }
        self.tally.add(&key, time, amount, rule.count.into());
        if rule.across == Across::Subcluster {
            self.tally.share(&key);
        }
        self.judge(&key, &rule, now)
    }

    /// Takes over the sums of another node. Those of series that do not count over all nodes here are ignored.
    pub fn merge_page(&mut self, node: &str, page: &Page, now: Timestamp) -> Vec<Raised> {
        let (node, mut raised) = (Arc::<str>::from(node), Vec::new());
        for (series, block, sums) in &page.rows {
            let Some((series, &rule)) = self.rules.get_key_value(series.as_str()) else { continue };
            let Ok(block) = block.parse::<Block>() else { continue };
            let fits = if rule.counts_lines {
                block == Block::from(NO_ADDRESS)
            } else {
                block.length() >= prefix_of(&rule, block.family()) && self.protected_in(&block).is_none()
            };
            if rule.across == Across::Subcluster && fits {
                let key = (series.clone(), block);
                let sums = sums.iter().copied().filter(|(time, amount)| *amount > 0 && *time <= now + MAX_AHEAD_S);
                self.tally.merge(&key, &node, sums, rule.count.into());
                raised.extend(self.judge(&key, &rule, now));
            }
        }
        raised
    }

    /// This node's sums that another one lacks. Spent ones are left out: it may not know the block yet.
    pub fn page(&self, after: Cursor, now: Timestamp) -> Page {
        self.tally.page(after, |key| {
            let oldest = self.rules.get(&key.0).map_or(Timestamp::MAX, |rule| now - seconds(rule.within));
            spent_up_to(&self.blocked, key, now).map_or(oldest, |spent| spent.max(oldest))
        })
    }

    /// Grows when [`Alarms::page`] has something new.
    pub fn last_event(&self) -> u64 {
        self.tally.last_change()
    }

    fn list_of(&self, rule: &Alarm) -> &BlockList {
        if rule.report_only { &self.reported } else { &self.blocked }
    }

    /// Blocks a block whose events have changed, if they reach the threshold.
    fn judge(&mut self, key: &Key, rule: &Alarm, now: Timestamp) -> Option<Raised> {
        let oldest = now - seconds(rule.within);
        let up_to = spent_up_to(self.list_of(rule), key, now).map_or(oldest, |spent| spent.max(oldest));
        let reached = self.tally.reached(key, up_to, rule.count.into());
        if self.tally.len() > self.tally.max_watched {
            self.forget_old(now);
            self.tally.shrink();
        }
        if rule.is_minimum {
            return None;
        }
        if rule.counts_lines {
            return self.rates.raise(key, rule, &reached?, now);
        }
        if self.spared.covers(&key.1, now) {
            return None;
        }
        let entry = self.entry_for(key, rule, reached?, now)?;
        let outcome = if rule.report_only {
            self.reported.merge(key.1, &entry, false, now);
            Outcome::Reported
        } else if self.blocked.merge(key.1, &entry, true, now) {
            Outcome::Blocked
        } else {
            Outcome::NoRoom
        };
        Some(Raised { entry, outcome })
    }

    /// The next version of a block; `None` if the running one is good enough.
    fn entry_for(&self, (series, block): &Key, rule: &Alarm, reached: Reached, now: Timestamp) -> Option<BlockedEntry> {
        let list = self.list_of(rule);
        let known = list.of_alarm(*block, now).filter(|(known, _)| !known.is_removal());
        let repeats = known.map_or(0, |(known, _)| known.repeats.saturating_add(u32::from(known.until <= now)));
        let longest_s = seconds(rule.max_block_for.unwrap_or(rule.block_for));
        let block_s = (seconds(rule.block_for) << repeats.min(30)).min(longest_s);
        // Where no firewall uses the list, events go on: few of them need to extend the time.
        if known.is_some_and(|(known, is_running)| is_running && now + block_s - known.until < (block_s / 2).max(1)) {
            return None;
        }
        let changed = list.next_change(*block, now).max(reached.newest.min(now + ORDER_S));
        let mut nodes = reached.others;
        nodes.extend(reached.has_own.then(|| self.node.clone()));
        nodes.sort_unstable();
        Some(BlockedEntry {
            block: block.to_string(),
            until: (now + block_s).max(changed + 1),
            changed,
            reason: format!("{series}: {} within {}", reached.sum, rule.within),
            series: series.to_string(),
            nodes,
            by_hand: false,
            repeats,
        })
    }

    /// Forgets all events that are too old for their alarms, or spent.
    fn forget_old(&mut self, now: Timestamp) {
        let Self { rules, tally, blocked, .. } = self;
        tally.forget(|key| {
            let oldest = rules.get(&key.0).map_or(Timestamp::MAX, |rule| now - seconds(rule.within));
            spent_up_to(blocked, key, now).map_or(oldest, |spent| spent.max(oldest))
        });
    }

    /// The state for the next start.
    pub fn saved(&mut self, now: Timestamp) -> SavedAlarms {
        self.forget_old(now);
        if self.spared.forget_old(now) {
            self.lift_spared(now);
        }
        let (blocked, reported) = (self.blocked.all(now), self.reported.all(now));
        SavedAlarms {
            blocked,
            recent: self.tally.own_rows(),
            counted: self.counted.clone(),
            reported,
            rates: self.raised_rates(now),
            below_minimum: self.below_minimum(now).into_iter().map(|(series, _)| series).collect(),
            logins: self.spared.logins(),
        }
    }

    /// Continues from the state of an earlier process, after the first configuration.
    pub fn restore(&mut self, saved: SavedAlarms, now: Timestamp) {
        // Treat them as local changes: the last process may have ended before it sent them.
        for (list, entries) in [(&mut self.blocked, &saved.blocked), (&mut self.reported, &saved.reported)] {
            for entry in entries {
                if let Some(block) = allowed_block(entry, &self.never, &self.interfaces) {
                    list.merge(block, entry, true, now);
                }
            }
        }
        self.add_own_logins(&saved.logins, now);
        self.lift_spared(now);
        for (series, block, sums) in saved.recent {
            let (Some((series, rule)), Ok(block)) = (self.rules.get_key_value(&*series), block.parse()) else {
                continue;
            };
            let key = (series.clone(), block);
            sums.into_iter().for_each(|(time, amount)| self.tally.add(&key, time, amount, rule.count.into()));
            if rule.across == Across::Subcluster {
                self.tally.share(&key);
            }
        }
        self.rates = Rates::restore(saved.rates);
        self.rates.retain(&self.rules);
        saved.below_minimum.iter().for_each(|series| self.minimums.resume(series, now));
        self.counted = saved.counted;
    }

    /// Adds or updates a block of another node. Returns false if that changed nothing.
    pub fn merge(&mut self, entry: &BlockedEntry, now: Timestamp) -> bool {
        let Some(block) = allowed_block(entry, &self.never, &self.interfaces) else { return false };
        if entry.is_of_alarm() && self.spared.covers(&block, now) {
            return false;
        }
        self.blocked.merge(block, entry, false, now)
    }

    /// Blocks by hand, in place of an earlier block of that kind.
    pub fn block(
        &mut self,
        block: Block,
        for_s: i64,
        reason: String,
        now: Timestamp,
    ) -> Result<BlockedEntry, BlockRefused> {
        if let Some(protected) = self.protected_in(&block) {
            return Err(BlockRefused::Protected(if protected.contains(&block) { block } else { protected }));
        }
        let changed = self.blocked.next_change(block, now);
        let entry = BlockedEntry {
            block: block.to_string(),
            until: (now + for_s).max(changed + 1),
            changed,
            reason,
            nodes: vec![self.node.clone()],
            by_hand: true,
            ..BlockedEntry::default()
        };
        if self.blocked.merge(block, &entry, true, now) { Ok(entry) } else { Err(BlockRefused::NoRoom) }
    }

    /// Removes the blocks that contain an address or are inside a block. Returns what changed. One made by hand
    /// goes only if it is named exactly.
    pub fn unblock(&mut self, wanted: &Block, now: Timestamp) -> Vec<BlockedEntry> {
        let overlaps = |block: &Block| block.contains(wanted) || wanted.contains(block);
        let stays = self.by_hand_around(wanted, now);
        let running = self.blocked.running(now).filter(|(block, _)| overlaps(block) && !stays.contains(block));
        let running: BTreeMap<Block, String> = running.map(|(block, entry)| (block, entry.reason.clone())).collect();
        let mut removed = Vec::new();
        for (block, reason) in running {
            let changed = self.blocked.next_change(block, now);
            let entry =
                BlockedEntry { block: block.to_string(), until: changed, changed, reason, ..Default::default() };
            self.blocked.merge(block, &entry, true, now);
            removed.push(entry);
        }
        self.tally.forget(|(_, block)| if overlaps(block) { Timestamp::MAX } else { Timestamp::MIN });
        removed
    }

    /// The other blocks made by hand that have an address in common with a block.
    pub fn by_hand_around(&self, wanted: &Block, now: Timestamp) -> Vec<Block> {
        let by_hand = self.blocked.running(now).filter(|(_, entry)| entry.by_hand).map(|(block, _)| block);
        by_hand.filter(|block| block != wanted && (block.contains(wanted) || wanted.contains(block))).collect()
    }

    /// The running blocks that have one of these addresses.
    pub fn running_with(&self, protected: &BlockSet, now: Timestamp) -> Vec<Block> {
        self.running(now).map(|(block, _)| block).filter(|block| protected.overlap(block).is_some()).collect()
    }

    /// Everything that other nodes should know.
    pub fn all(&mut self, now: Timestamp) -> Vec<BlockedEntry> {
        self.blocked.all(now)
    }

    /// See [`BlockList::changes_after`].
    pub fn changes_after(&self, after: u64, limit: usize) -> (Vec<BlockedEntry>, u64) {
        self.blocked.changes_after(after, limit)
    }

    /// Grows whenever [`Alarms::in_effect`] changes.
    pub fn version(&mut self, now: Timestamp) -> u64 {
        self.blocked.version(now)
    }

    /// The blocks on the list in ascending order, also those inside others.
    pub fn running(&self, now: Timestamp) -> impl Iterator<Item = (Block, &BlockedEntry)> {
        self.blocked.running(now)
    }

    /// The running blocks without the nodes' addresses and spared clients. A network around them comes in several parts.
    pub fn in_effect(&self, now: Timestamp) -> impl Iterator<Item = (Block, &BlockedEntry)> {
        self.running(now)
            .flat_map(move |(block, entry)| self.parts_of(block, entry, now).into_iter().map(move |part| (part, entry)))
    }

    fn parts_of(&self, block: Block, entry: &BlockedEntry, now: Timestamp) -> Vec<Block> {
        let parts = self.interfaces.remainder_of(block);
        if entry.by_hand {
            return parts;
        }
        parts.into_iter().flat_map(|part| self.spared.remainder_of(part, now)).collect()
    }

    /// The alarms that count lines, and whose findings last.
    pub fn raised_rates(&self, now: Timestamp) -> Vec<BlockedEntry> {
        self.rates.running(now).cloned().collect()
    }

    /// The series that have fewer lines than their alarms' `below`, with those that other nodes have sent.
    pub fn below_minimum(&mut self, now: Timestamp) -> Vec<(String, Alarm)> {
        let mut below = Vec::new();
        for (series, rule) in self.minimums.due(now) {
            let key = (series.clone(), NO_ADDRESS.into());
            if self.tally.reached(&key, now - seconds(rule.within), rule.count.into()).is_none() {
                below.push((series.to_string(), *rule));
            }
        }
        below
    }

    /// Notes that the log of a series cannot be read, which is not the same as a log without lines.
    pub fn interrupt(&mut self, series: &str, now: Timestamp) {
        self.minimums.interrupt(series, now);
    }

    /// What alarms that only report would block now.
    pub fn reported(&self, now: Timestamp) -> impl Iterator<Item = (Block, &BlockedEntry)> {
        let reports = |entry: &BlockedEntry| self.rules.get(&*entry.series).is_some_and(|rule| rule.report_only);
        self.reported.running(now).filter(move |(_, entry)| reports(entry))
    }

    pub fn usage(&self) -> Usage {
        let (blocked, tally) = (&self.blocked, &self.tally);
        Usage {
            blocks: blocked.len(),
            overflow: blocked.overflow,
            watched: tally.len(),
            logins: self.spared.clients(),
            forgotten: tally.forgotten,
            is_forgetting: tally.is_forgetting(),
        }
    }
}

/// The time up to which the events of a series led to a block, belong to one that has ended, or were pardoned.
fn spent_up_to(list: &BlockList, (series, block): &Key, now: Timestamp) -> Option<Timestamp> {
    let (entry, _) = list.of_alarm(*block, now).filter(|(entry, _)| entry.is_removal() || entry.series == **series)?;
    Some(if entry.until <= now { entry.changed.max(entry.until - 1) } else { entry.changed })
}

fn prefix_of(rule: &Alarm, family: Family) -> u8 {
    if family == Family::V4 { rule.prefix } else { rule.prefix_v6 }
}

/// Whether it stands for an IPv4 client behind NAT64, whose network has all others, too.
fn is_translated(address: Address) -> bool {
    address.family() == Family::V6 && address.number() >> 96 == 0x0064_ff9b
}

fn seconds(duration: HumanDuration) -> i64 {
    (duration.as_millis() / 1_000) as i64
}

fn allowed_block(entry: &BlockedEntry, never: &BlockSet, interfaces: &NodeAddresses) -> Option<Block> {
    let block: Block = entry.block.parse().ok()?;
    if never.overlap(&block).is_some() {
        return None;
    }
    // A suspended block stays on the list, so its removal has to arrive too.
    (entry.by_hand || entry.is_removal() || !interfaces.exempts(&block)).then_some(block)
}
