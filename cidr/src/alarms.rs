//! Thresholds that act: so many events of one address or network within a time put it on a list of blocks,
//! which all nodes share.
//!
//! A state machine without a clock or socket; `daemon/alarms` publishes the list. Only events from logs and
//! of root count, because anyone else could have others blocked.
//!
//! Invariants:
//! * The list has a bounded number of blocks, and never one that contains a protected address.
//! * Of two versions of a block, the one that was changed later counts, on every node. So a block that an
//!   operator removes stays removed, although other nodes still report it.
//! * A line counts once, also after a crash: blocks, recent events and positions in logs are saved as one
//!   state.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt::Write as _;

use cidr_engine::{Address, Block, Family, Timestamp};
use cluster::documents::schema::cidr::Alarm;
use serde::{Deserialize, Serialize};

use crate::counters::LineEvent;
use crate::positions::{LogPosition, LogPositions, advance_position, next_record};

/// The name under which the blocks are looked up, as those of any other list.
pub const LIST: &str = "blocked";
/// Blocks whose events are remembered. Beyond it, those without recent events are forgotten first.
const MAX_WATCHED: usize = 100_000;
/// How long a removed or expired block is remembered, so that other nodes learn of it.
const MEMORY_S: i64 = 86_400;

/// A block and why it is on the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedEntry {
    /// Such as `192.0.2.7/32`.
    pub block: String,
    /// Removed before this time, if it is not later than `changed`.
    pub until: Timestamp,
    pub changed: Timestamp,
    pub reason: String,
}

impl BlockedEntry {
    fn is_active(&self, now: Timestamp) -> bool {
        self.until > now && self.until > self.changed
    }
}

/// Amounts by time, ascending.
type Events = VecDeque<(Timestamp, i64)>;

/// The recent events of one block.
#[derive(Debug, Default)]
struct Recent {
    events: Events,
    sum: i64,
}

impl Recent {
    /// Adds events in the order of their times, because logs are read with a delay.
    fn add(&mut self, time: Timestamp, amount: i64) {
        let at = self.events.partition_point(|(known, _)| *known <= time);
        if at > 0 && self.events[at - 1].0 == time {
            self.events[at - 1].1 += amount;
        } else {
            self.events.insert(at, (time, amount));
        }
        self.sum += amount;
    }

    fn forget(&mut self, before: Timestamp) {
        while let Some((_, amount)) = self.events.front().copied().filter(|(time, _)| *time <= before) {
            self.events.pop_front();
            self.sum -= amount;
        }
    }
}

#[derive(Debug, Default)]
pub struct Alarms {
    rules: BTreeMap<String, Alarm>,
    /// Blocks that are never listed, nor any that contains one of them.
    never: Vec<Block>,
    max_blocks: usize,
    recent: HashMap<(String, Block), Recent>,
    blocked: BTreeMap<Block, BlockedEntry>,
    /// How far the log of each series with an alarm is counted.
    counted: LogPositions,
}

/// What alarms keep over a restart.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedAlarms {
    blocked: Vec<BlockedEntry>,
    /// Series, block, and its events.
    recent: Vec<(String, String, Events)>,
    pub counted: LogPositions,
}

impl Alarms {
    pub fn configure(&mut self, rules: BTreeMap<String, Alarm>, never: Vec<Block>, max_blocks: usize) {
        self.recent.retain(|(series, _), _| rules.contains_key(series));
        (self.rules, self.never, self.max_blocks) = (rules, never, max_blocks);
        let never = &self.never;
        self.blocked.retain(|block, _| is_allowed(block, never));
    }

    /// Counts the events of a log's lines before `position`, without those that are counted already. `fed`
    /// are all series of the log. Returns the blocks that they put on the list.
    pub fn count_lines<'a>(
        &mut self,
        position: LogPosition,
        fed: impl Iterator<Item = &'a str>,
        events: impl Iterator<Item = LineEvent<'a>>,
        now: Timestamp,
    ) -> Vec<BlockedEntry> {
        let mut blocked = Vec::new();
        for LineEvent { series, address, amount, time, record } in events {
            if record >= next_record(&self.counted, series, position.journal).unwrap_or_default() {
                blocked.extend(self.count(series, address, amount, time, now));
            }
        }
        for series in fed.filter(|series| self.rules.contains_key(*series)) {
            advance_position(&mut self.counted, series, position);
        }
        blocked
    }

    /// The first record of a journal that a series' alarm has not counted; `None` if it has no alarm.
    pub fn next_record(&self, series: &str, journal: [u8; 16]) -> Option<u64> {
        self.rules.get(series).map(|_| next_record(&self.counted, series, journal).unwrap_or_default())
    }

    /// Counts an event. Returns the block that it put on the list.
    pub fn count(
        &mut self,
        series: &str,
        address: Address,
        amount: i64,
        time: Timestamp,
        now: Timestamp,
    ) -> Option<BlockedEntry> {
        let rule = self.rules.get(series)?;
        let within_s = seconds(rule.within);
        if time <= now - within_s || amount <= 0 {
            return None;
        }
        let length = if address.family() == Family::V4 { rule.prefix } else { rule.prefix_v6 };
        let block = Block::new(address.family(), address.number(), length);
        let recent = self.recent.entry((series.to_owned(), block)).or_default();
        recent.forget(now - within_s);
        // A clock that was ahead must not make events count for longer.
        recent.add(time.min(now), amount);
        let (sum, threshold, block_s) = (recent.sum, i64::from(rule.count), seconds(rule.block_for));
        if sum >= threshold {
            self.recent.remove(&(series.to_owned(), block));
            let until = now + block_s;
            let known = self.blocked.get(&block).filter(|known| known.is_active(now));
            // Where no firewall uses the list, events go on: few of them need to extend the time.
            if known.is_some_and(|known| until - known.until < block_s / 2) {
                return None;
            }
            if !is_allowed(&block, &self.never) {
                tracing::debug!(%block, series, "an alarm blocks nothing: the block is protected");
                return None;
            }
            let reason = format!("{series}: {sum} within {}", rule.within);
            let entry = BlockedEntry { block: block.to_string(), until, changed: now, reason };
            return self.merge(&entry, now).then_some(entry);
        }
        self.limit_memory(now);
        None
    }

    fn limit_memory(&mut self, now: Timestamp) {
        if self.recent.len() <= MAX_WATCHED {
            return;
        }
        self.forget(now);
        if self.recent.len() > MAX_WATCHED / 2 {
            let mut times: Vec<Timestamp> =
                self.recent.values().filter_map(|recent| Some(recent.events.back()?.0)).collect();
            let middle = times.len() / 2;
            let median = *times.select_nth_unstable(middle).1;
            self.recent.retain(|_, recent| recent.events.back().is_some_and(|(time, _)| *time > median));
        }
    }

    /// Forgets all events that are too old for their alarms.
    fn forget(&mut self, now: Timestamp) {
        let rules = &self.rules;
        self.recent.retain(|(series, _), recent| {
            recent.forget(now - rules.get(series).map_or(0, |rule| seconds(rule.within)));
            !recent.events.is_empty()
        });
    }

    /// The state for the next start.
    pub fn saved(&mut self, now: Timestamp) -> SavedAlarms {
        self.forget(now);
        let recent = self.recent.iter();
        let mut recent: Vec<_> = recent
            .map(|((series, block), recent)| (series.clone(), block.to_string(), recent.events.clone()))
            .collect();
        // The same state has the same bytes.
        recent.sort_unstable();
        SavedAlarms { blocked: self.all(now), recent, counted: self.counted.clone() }
    }

    /// Continues from the state of an earlier process, after the first configuration.
    pub fn restore(&mut self, saved: SavedAlarms, now: Timestamp) {
        for entry in &saved.blocked {
            self.merge(entry, now);
        }
        for (series, block, events) in saved.recent {
            if let Ok(block) = block.parse::<Block>()
                && self.rules.contains_key(&series)
            {
                let sum = events.iter().map(|(_, amount)| amount).sum();
                self.recent.insert((series, block), Recent { events, sum });
            }
        }
        self.counted = saved.counted;
    }

    /// Adds or updates a block of this or another node. Returns false if that changed nothing.
    pub fn merge(&mut self, entry: &BlockedEntry, now: Timestamp) -> bool {
        let Ok(block) = entry.block.parse::<Block>() else { return false };
        if !is_allowed(&block, &self.never) || entry.changed > now + MEMORY_S {
            return false;
        }
        let known = self.blocked.get(&block);
        if known.is_some_and(|known| (known.changed, known.until) >= (entry.changed, entry.until)) {
            return false;
        }
        if known.is_none() && self.blocked.len() >= self.max_blocks {
            self.blocked.retain(|_, known| known.is_active(now));
            if self.blocked.len() >= self.max_blocks {
                return false;
            }
        }
        if entry.until <= entry.changed {
            self.forget_events_of(&block);
        }
        self.blocked.insert(block, entry.clone());
        true
    }

    /// Removes the blocks that contain an address or are inside a block. Returns what changed.
    pub fn unblock(&mut self, wanted: &Block, now: Timestamp) -> Vec<BlockedEntry> {
        let mut removed = Vec::new();
        for (block, entry) in &mut self.blocked {
            if entry.is_active(now) && (block.contains(wanted) || wanted.contains(block)) {
                // Later than the alarm, also within the same second.
                entry.changed = now.max(entry.changed + 1);
                entry.until = entry.changed;
                removed.push(entry.clone());
            }
        }
        self.forget_events_of(wanted);
        removed
    }

    /// An operator has removed a block: only later events count for the next one.
    fn forget_events_of(&mut self, removed: &Block) {
        self.recent.retain(|(_, block), _| !block.contains(removed) && !removed.contains(block));
    }

    /// Everything that other nodes should know.
    pub fn all(&mut self, now: Timestamp) -> Vec<BlockedEntry> {
        self.blocked.retain(|_, entry| entry.until.max(entry.changed) > now - MEMORY_S);
        self.blocked.values().cloned().collect()
    }

    /// The blocks on the list with the seconds that are left, without those inside others.
    pub fn active(&self, now: Timestamp) -> Vec<(Block, i64, &str)> {
        let mut active: Vec<(Block, i64, &str)> = Vec::new();
        for (block, entry) in self.blocked.iter().filter(|(_, entry)| entry.is_active(now)) {
            // In ascending order, a block follows the one that contains it.
            if !active.last().is_some_and(|(last, ..)| last.contains(block)) {
                active.push((*block, entry.until - now, entry.reason.as_str()));
            }
        }
        active
    }

    /// The list as a file, in the form of all others.
    pub fn to_text(&self, now: Timestamp) -> String {
        let mut text = "# blocks by alarms; written by cidr\n".to_owned();
        for (block, _, reason) in self.active(now) {
            writeln!(text, "{block} {reason}").expect("writing to a string cannot fail");
        }
        text
    }
}

fn seconds(duration: cluster::units::HumanDuration) -> i64 {
    (duration.as_millis() / 1_000) as i64
}

fn is_allowed(block: &Block, never: &[Block]) -> bool {
    !never.iter().any(|never| never.contains(block) || block.contains(never))
}

/// The commands that make two sets of an nftables table equal to the list. The kernel removes blocks in time.
pub fn nftables_script(table: &str, active: &[(Block, i64, &str)]) -> String {
    let mut script = format!("add table inet {table}\n");
    for (family, name, kind) in [(Family::V4, "v4", "ipv4_addr"), (Family::V6, "v6", "ipv6_addr")] {
        let set = format!("inet {table} cidr_blocked_{name}");
        script += &format!("add set {set} {{ type {kind}; flags interval, timeout; }}\nflush set {set}\n");
        let elements = active.iter().filter(|(block, ..)| block.family() == family);
        let elements: Vec<String> = elements.map(|(block, left_s, _)| format!("{block} timeout {left_s}s")).collect();
        if !elements.is_empty() {
            script += &format!("add element {set} {{ {} }}\n", elements.join(", "));
        }
    }
    script
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use cluster::units::HumanDuration;

    use super::*;

    fn alarms(prefix: u8, max_blocks: usize) -> Alarms {
        let minutes = |minutes: u64| HumanDuration::from_secs(60 * minutes);
        let rule = Alarm { count: 5, within: minutes(10), prefix, prefix_v6: 64, block_for: minutes(60) };
        let mut alarms = Alarms::default();
        let never = ["10.0.0.11", "192.0.2.0/24"].map(|block| block.parse::<Block>().unwrap()).into();
        alarms.configure(BTreeMap::from([("fail".into(), rule)]), never, max_blocks);
        alarms
    }

    /// Counts an event now.
    fn count(alarms: &mut Alarms, address: &str, amount: i64, now: Timestamp) -> Option<String> {
        alarms.count("fail", address.parse().unwrap(), amount, now, now).map(|entry| entry.block)
    }

    #[test]
    fn events_within_the_time_block_an_address() {
        let mut alarms = alarms(32, 100);
        for now in [1_000, 1_100, 1_200, 1_300] {
            assert_eq!(count(&mut alarms, "10.0.0.1", 1, now), None);
        }
        assert_eq!(count(&mut alarms, "10.0.0.1", 1, 1_601), None, "the first event is too old");
        assert_eq!(count(&mut alarms, "10.0.0.1", 1, 1_602).as_deref(), Some("10.0.0.1/32"));
        assert_eq!(count(&mut alarms, "2001:db8::1", 3, 1_700), None);
        assert_eq!(count(&mut alarms, "2001:db8::2", 3, 1_700).as_deref(), Some("2001:db8::/64"));
        // Lines of a log that is read late, and series without an alarm.
        assert_eq!(alarms.count("fail", "10.0.0.2".parse().unwrap(), 9, 1_000, 1_700), None);
        assert_eq!(alarms.count("spam", "10.0.0.2".parse().unwrap(), 9, 1_700, 1_700), None);
        assert_eq!(alarms.active(1_700).len(), 2);
        assert_eq!(alarms.active(1_602 + 3_600).len(), 1);
        assert!(alarms.to_text(1_700).contains("10.0.0.1/32 fail: 5 within 10m\n"), "{}", alarms.to_text(1_700));
    }

    #[test]
    fn late_and_early_events_do_not_count_for_longer() {
        let mut alarms = alarms(32, 100);
        let address = "10.0.0.1".parse().unwrap();
        let mut count = |time, now| alarms.count("fail", address, 2, time, now).is_some();
        assert!(!count(1_000, 1_000));
        assert!(!count(500, 1_001), "late, and over at 1100");
        assert!(!count(1_200, 1_200));
        assert!(!count(9_000, 1_700), "the clock of the log was ahead; those of 500 and 1000 are over");
        assert!(!count(2_400, 2_400), "all others are over");
    }

    #[test]
    fn running_blocks_are_extended_from_time_to_time() {
        let mut alarms = alarms(32, 100);
        for (now, changes) in [(1_000, true), (1_001, false), (2_799, false), (2_800, true), (9_000, true)] {
            assert_eq!(count(&mut alarms, "10.0.0.1", 9, now).is_some(), changes, "{now}");
        }
    }

    #[test]
    fn protected_addresses_and_further_blocks_are_not_listed() {
        let mut alarms = alarms(24, 2);
        for address in ["10.0.0.1", "192.0.2.7"] {
            assert_eq!(count(&mut alarms, address, 9, 1_000), None, "{address}");
        }
        for (address, listed) in [("10.0.1.1", true), ("10.0.2.1", true), ("10.0.3.1", false)] {
            assert_eq!(count(&mut alarms, address, 9, 1_000).is_some(), listed, "{address}");
        }
        // Expired blocks make room.
        assert!(count(&mut alarms, "10.0.3.1", 9, 9_000).is_some());
        let foreign = BlockedEntry { block: "0.0.0.0/0".into(), until: 99_999, changed: 9_000, reason: String::new() };
        assert!(!alarms.merge(&foreign, 9_000));
    }

    #[test]
    fn removed_blocks_stay_removed_on_all_nodes() {
        let (mut one, mut other) = (alarms(32, 100), alarms(32, 100));
        count(&mut one, "10.0.0.1", 9, 1_000).unwrap();
        one.all(1_000).iter().for_each(|entry| assert!(other.merge(entry, 1_000)));
        // Nothing uses the list, and events go on.
        for alarms in [&mut one, &mut other] {
            assert_eq!(count(alarms, "10.0.0.1", 4, 1_000), None);
        }
        let removed = one.unblock(&"10.0.0.1".parse().unwrap(), 1_000);
        assert_eq!(removed.len(), 1);
        // The other node reports its version once more before it learns of the removal.
        other.all(1_000).iter().for_each(|entry| assert!(!one.merge(entry, 1_000)));
        assert!(other.merge(&removed[0], 1_000));
        assert!(one.active(1_001).is_empty() && other.active(1_001).is_empty());
        for alarms in [&mut one, &mut other] {
            assert_eq!(count(alarms, "10.0.0.1", 1, 1_001), None, "former events count again");
        }
        assert!(count(&mut other, "10.0.0.1", 9, 1_005).is_some());
    }

    /// Runs `nft` in a network namespace of its own.
    #[test]
    #[ignore = "system tier"]
    fn nftables_accepts_the_sets() {
        lab::needs(&[lab::Need::Root, lab::Need::Tool("nft")]);
        let mut alarms = alarms(24, 100);
        for address in ["10.0.1.1", "10.0.2.1", "2001:db8::1"] {
            count(&mut alarms, address, 9, 1_000).unwrap();
        }
        let script = nftables_script("filter", &alarms.active(1_000));
        assert!(script.contains("10.0.1.0/24 timeout 3600s, 10.0.2.0/24 timeout 3600s"), "{script}");
        let mut nft =
            Command::new("unshare").args(["--net", "nft", "--file", "-"]).stdin(Stdio::piped()).spawn().unwrap();
        // Twice, because the sets exist the second time.
        nft.stdin.take().unwrap().write_all(format!("{script}{script}").as_bytes()).unwrap();
        assert!(nft.wait().unwrap().success());
    }
}
