//! Records which targets and commits a node has that the cluster has forgotten.
//!
//! A program says so when it [asks whether it may go on](ec_daemon::continuity).

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::continuity::{FollowedTarget, TargetContinuity};
use ec_wire::{Head, epoch};
use ecconfigd_replica::ahead::AheadRecord;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::NodeName;
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Result;
use ecconfigd_replica::verdict::evidence::AGENT;

/// For so long, lost commits that are not pushed again are a finding.
const SHOWN_MS: u64 = 7 * 24 * 3600 * 1000;
/// A node's word moves the next epoch at most so far beyond the clock, or it could use up all numbers.
const MAX_LEAD_MS: u64 = 366 * 24 * 3600 * 1000;

/// What a node has of another history, as far as it still needs an operator.
pub(super) struct Past {
    /// The programs that wait for a new epoch.
    pub held: BTreeSet<String>,
    pub in_working_copy: BTreeMap<String, Head>,
    pub in_quarantine: BTreeMap<String, Head>,
    /// The Raft id that names the quarantine.
    pub rebuilt_as: u64,
}

/// Blocks.
fn read(core: &Core, node: &NodeName) -> Result<AheadRecord> {
    core.node_note(node, AheadRecord::NAME)
}

impl Past {
    /// Blocks.
    pub fn read(core: &Core, node: &NodeName) -> Result<Self> {
        let is_recent = |time_ms: u64| now_ms().saturating_sub(time_ms) < SHOWN_MS;
        let is_missing = |(repo, head): &(String, Head)| match (repo.parse(), head.commit.parse()) {
            (Ok(repo), Ok(commit)) => !core.epochs().has_commit(&repo, commit),
            _ => false,
        };
        let AheadRecord { mut held, lost, lost_time_ms, .. } = read(core, node)?;
        held.retain(|_, epoch| *epoch >= core.epoch());
        let is_shown = !held.is_empty() || is_recent(lost_time_ms);
        let rebuilds = core.continuity().rebuilds();
        let rebuild = rebuilds.get(node).filter(|rebuild| is_recent(rebuild.time_ms));
        let quarantined = rebuild.iter().flat_map(|rebuild| &rebuild.lost);
        Ok(Self {
            held: held.into_keys().collect(),
            in_working_copy: lost.into_iter().filter(|head| is_shown && is_missing(head)).collect(),
            in_quarantine: quarantined
                .map(|(repo, head)| (repo.to_string(), (*head).into()))
                .filter(is_missing)
                .collect(),
            rebuilt_as: rebuild.map_or(0, |rebuild| rebuild.raft_id),
        })
    }
}

/// Stores the result of a program's question, if it says something new.
pub(crate) async fn record(
    core: &Core,
    node: &NodeName,
    followed: &FollowedTarget,
    found: &TargetContinuity,
) -> Result<()> {
    let change = |record: &mut AheadRecord| update(record, followed, found, core.epoch());
    core.change_node_note(node, AheadRecord::NAME, change).await
}

fn update(record: &mut AheadRecord, followed: &FollowedTarget, found: &TargetContinuity, cluster_epoch: u64) {
    let was_held = record.is_held(cluster_epoch);
    record.held.remove(&followed.program);
    if found.went_back {
        record.held.insert(followed.program.clone(), epoch::of_serial(followed.serial));
        if !was_held {
            record.held_time_ms = now_ms();
        }
    }
    // Other programs have files, and no commits.
    if followed.program == AGENT && !found.lost.is_empty() && found.lost != record.lost {
        record.lost.clone_from(&found.lost);
        record.lost_time_ms = now_ms();
    }
}

/// The newest epoch in which a program waits. The servers may have forgotten that one, too. Blocks.
pub(crate) fn newest_epoch(core: &Core) -> Result<u64> {
    let limit = epoch::next(now_ms() + MAX_LEAD_MS, 0);
    let mut newest = 0;
    for node in core.nodes().all() {
        let epochs = read(core, &node.name)?.held.into_values();
        newest = epochs.filter(|epoch| *epoch <= limit).fold(newest, u64::max);
    }
    Ok(newest)
}
