//! The operations on alarms and blocks, and the list as lookups and other programs get it.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;

use cidr_engine::lists::{List, Lists};
use cidr_engine::{Address, Block, Timestamp};
use config_documents::schema::cidr::Series;
use ec_daemon::control::run_dir;
use ec_daemon::os::files;
use ec_wire::daemons::cidr::BlockInfo;
use ec_wire::error::Chain;
use ec_wire::sync::locked;

use super::Service;
use crate::alarms::{self, Alarms, BlockRefused, BlockedEntry, Outcome, Page, Raised};
use crate::counters::LineEvent;
use crate::metrics::SeriesLabel;
use crate::positions::LogPosition;
use crate::settings::Settings;

/// In the directory of the sockets: the list for other programs.
const LIST_FILE: &str = "cidr-blocked";
/// The time of a block is a little later than that of its last line, and clocks differ.
const LINES_MARGIN_S: u64 = 60;

/// The running blocks, for lookups and queries.
pub struct Published {
    pub list: Arc<List>,
    /// What is known about each. Not a part of the list, whose parser would interpret it.
    pub infos: HashMap<Block, BlockInfo>,
}

impl Published {
    pub fn new(blocks: Vec<(Block, BlockInfo)>) -> Self {
        let text: String = blocks.iter().map(|(block, _)| format!("{block}\n")).collect();
        Self { list: Arc::new(List::parse(text.as_bytes()).list), infos: blocks.into_iter().collect() }
    }
}

impl Service {
    /// The lists of the configuration, and that of the alarms.
    pub fn lists(&self) -> Lists {
        self.lists_with(&self.blocked.load())
    }

    pub fn lists_with(&self, blocked: &Published) -> Lists {
        let mut lists = self.settings().lists.lists.clone();
        if lists.get(alarms::LIST).is_none() && !blocked.list.is_empty() {
            lists.insert(alarms::LIST, blocked.list.clone());
        }
        lists
    }

    /// Runs `work` with the alarms locked, and wakes the tasks that its changes concern. Blocks.
    pub fn with_alarms<T>(&self, work: impl FnOnce(&mut Alarms, Timestamp) -> T) -> T {
        let (mut alarms, now) = (locked(&self.alarms), self.wall_clock());
        alarms.follow_clock(now);
        let result = work(&mut alarms, now);
        for (sender, value) in [
            (&self.blocks_changed, alarms.version(now)),
            (&self.events_changed, alarms.last_event()),
            (&self.logins_changed, alarms.spared().own_count()),
        ] {
            sender.send_if_modified(|known| std::mem::replace(known, value) != value);
        }
        self.metrics.set_usage(&alarms.usage());
        result
    }

    /// Passes events of root to the alarms, each with its series, address and amount.
    pub fn watch<'a>(&self, events: impl Iterator<Item = (&'a str, Address, i64)>) {
        self.report(self.with_alarms(|alarms, now| {
            events.filter_map(|(series, address, amount)| alarms.count(series, address, amount, now, now)).collect()
        }));
    }

    /// Passes the events of a log's lines to the alarms: see [`Alarms::count_lines`].
    pub fn watch_lines<'a>(
        &self,
        position: LogPosition,
        fed: impl Iterator<Item = &'a str>,
        events: impl Iterator<Item = LineEvent<'a>>,
    ) {
        self.report(self.with_alarms(|alarms, now| alarms.count_lines(position, fed, events, now)));
    }

    /// Passes the events of another node to the alarms.
    pub fn watch_page(&self, node: &str, page: &Page) {
        self.report(self.with_alarms(|alarms, now| alarms.merge_page(node, page, now)));
    }

    fn report(&self, raised: Vec<Raised>) {
        for Raised { entry: BlockedEntry { block, reason, series, nodes, .. }, outcome } in raised {
            self.metrics.alarms.get_or_create(&SeriesLabel { series }).inc();
            match outcome {
                Outcome::Blocked => tracing::info!(block, reason, ?nodes, "an alarm blocks addresses"),
                Outcome::Reported => tracing::info!(block, reason, ?nodes, "an alarm would block addresses"),
                Outcome::Finding => tracing::info!(reason, "an alarm raises a finding"),
                // The finding about the full list is logged.
                Outcome::NoRoom => {
                    tracing::debug!(block, reason, "the block cannot be added, because the list is full")
                }
            }
        }
    }

    /// Blocks on all nodes, by hand.
    pub fn block(&self, block: Block, for_s: i64, reason: Option<&str>) -> Result<BlockInfo, BlockRefused> {
        let reason = reason.map_or("by hand".to_owned(), |reason| format!("by hand: {reason}"));
        let entry = self.with_alarms(|alarms, now| alarms.block(block, for_s, reason, now))?;
        tracing::info!(%block, reason = entry.reason, for_s, "addresses are blocked");
        Ok(info(&entry))
    }

    /// Removes blocks from the list on all nodes. Returns them.
    pub fn unblock(&self, block: &Block) -> Vec<BlockedEntry> {
        let removed = self.with_alarms(|alarms, now| alarms.unblock(block, now));
        removed.iter().for_each(|entry| tracing::info!(block = entry.block, entry.reason, "a block is removed"));
        removed
    }

    /// Takes over what another node knows about the blocks.
    pub fn merge_blocked(&self, entries: &[BlockedEntry]) {
        self.with_alarms(|alarms, now| entries.iter().for_each(|entry| _ = alarms.merge(entry, now)));
    }

    /// The running blocks, and those that alarms only report.
    pub fn block_infos(&self) -> Vec<BlockInfo> {
        let settings = self.settings();
        self.with_alarms(|alarms, now| {
            let reported = alarms.reported(now);
            let reported = reported.map(|(_, entry)| BlockInfo { report_only: true, ..with_lines(entry, &settings) });
            alarms.running(now).map(|(_, entry)| with_lines(entry, &settings)).chain(reported).collect()
        })
    }

    /// The running blocks in ascending order. Of two entries of a block, that which ends later.
    fn running(&self) -> Vec<(Block, BlockInfo)> {
        let mut running: Vec<(Block, BlockedEntry)> = self
            .with_alarms(|alarms, now| alarms.in_effect(now).map(|(block, entry)| (block, entry.clone())).collect());
        running.sort_by_key(|(block, entry)| (*block, -entry.until));
        running.dedup_by_key(|(block, _)| *block);
        running.iter().map(|(block, entry)| (*block, info(entry))).collect()
    }

    /// The list as a file, in the form of all others.
    pub fn blocked_text(&self) -> String {
        text_of(&self.running())
    }

    /// Writes the file of the blocks, and has lookups use them. Blocks on the disk.
    pub fn publish_blocks(&self) {
        let _in_order = locked(&self.publishing);
        let (running, path) = (self.running(), run_dir().join(LIST_FILE));
        let text = text_of(&running);
        if !std::fs::read(&path).is_ok_and(|known| known == text.as_bytes())
            && let Err(error) = files::write_atomic(&path, text.as_bytes(), 0o644)
        {
            tracing::warn!(error = %Chain(&error), "the list of alarms cannot be written");
        }
        // After the file: a script that has found a block with `cidr lookup` may read that next.
        self.blocked.store(Arc::new(Published::new(running)));
    }
}

/// A line for each block that is not inside another one.
fn text_of(running: &[(Block, BlockInfo)]) -> String {
    let mut text = "# blocks by alarms; written by cidr\n".to_owned();
    let mut outer: Option<Block> = None;
    for (block, info) in running {
        if !outer.is_some_and(|outer| outer.contains(block)) {
            outer = Some(*block);
            let described = describe(&info.reason, &info.nodes, &info.until);
            writeln!(text, "{block} {described}").expect("writing to a string cannot fail");
        }
    }
    text
}

/// Such as `ssh: 5 within 10m, on n1 n2, until 2026-12-18T08:13:43Z`.
pub fn describe(reason: &str, nodes: &[String], until: &str) -> String {
    let nodes = if nodes.is_empty() { String::new() } else { format!(", on {}", nodes.join(" ")) };
    format!("{reason}{nodes}, until {until}")
}

/// Texts are from other nodes, and must not begin a line of their own.
pub fn info(entry: &BlockedEntry) -> BlockInfo {
    let plain = |text: &String| text.replace(char::is_control, " ");
    BlockInfo {
        block: entry.block.clone(),
        reason: plain(&entry.reason),
        nodes: entry.nodes.iter().map(plain).collect(),
        until: jiff::Timestamp::from_second(entry.until).unwrap_or(jiff::Timestamp::MAX).to_string(),
        by_hand: entry.by_hand,
        ..BlockInfo::default()
    }
}

/// Adds where the lines are that have led to a block, if this node knows its series.
fn with_lines(entry: &BlockedEntry, settings: &Settings) -> BlockInfo {
    let Some(Series { source: Some(source), alarm: Some(alarm), .. }) = settings.cidr.series.get(&entry.series) else {
        return info(entry);
    };
    let since = entry.changed.saturating_sub_unsigned(alarm.within.get().as_secs() + LINES_MARGIN_S);
    let lines_since = jiff::Timestamp::from_second(since).ok().map(|since| since.to_string());
    BlockInfo { log: Some(source.log.clone()), lines_since, ..info(entry) }
}
