//! What pools mean for rollouts.
//!
//! A balancer must gain and lose its backends also during a hold or a pause. So all targets move on to the revisions of
//! `global` that have a pool's entries, unless they would pass a user's commit to `global` on the way.
//!
//! Members come and go by themselves. One that has not been healthy yet, or has gone without the change, is no evidence.
//! But a pool that is silent as a whole, or behind a proxy that has failed, may return. Rings wait for its members as for
//! other silent nodes, so that they do not all get an untested change.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::NodeHealth;

use super::observation::{Observation, Observations, Sighting};
use super::{affected_nodes, carried};
use crate::entry::{AffectedNodesRecord, Head, NodeName, Op, RepoName, Rollout, RolloutRecord};
use crate::error::Result;
use crate::revisions::history::{is_by_cluster, reverted_by};
use crate::revisions::trees::Heads;
use crate::state::{State, View};

/// Begins the last line in the message of a commit with a pool's entries.
pub(crate) const POOL_TRAILER: &str = "Pool-Entries: ";

/// Returns the operations that give the newest entries of pools to all nodes of a subcluster, if some are due. Blocks.
pub(super) fn forward_entries(
    state: &State,
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    nodes: impl FnOnce(Option<&AffectedNodesRecord>) -> Observations,
    clock_ms: u64,
) -> Result<Option<Vec<Op>>> {
    let global = RepoName::global();
    let mut usual = view.targets[name].record.clone();
    let after = usual.repos.get(&global).map_or(0, |head| head.revision);
    let Some(head) = newest_free_entries(state, view, after)? else { return Ok(None) };
    usual.repos.insert(global.clone(), head);
    usual.serial = record.running().map_or(0, |rollout| rollout.target.serial).max(usual.serial) + 1;

    let mut newest = record.newest.clone();
    let mut ops = Vec::new();
    if let Some(rollout) = newest.as_mut().filter(|rollout| rollout.is_running()) {
        let affected_nodes = affected_nodes::of(view, name, rollout);
        rollout.from.insert(global.clone(), head);
        forward(&mut rollout.target.repos, head);
        rollout.target.serial = usual.serial + 1;
        if needs_more_time(rollout, &nodes(affected_nodes), clock_ms) {
            rollout.ring_clock_ms = clock_ms;
        }
        if let Some(affected_nodes) = affected_nodes {
            let record = AffectedNodesRecord { repos: rollout.target.repos.clone(), ..affected_nodes.clone() };
            ops.push(Op::SetAffectedNodes { subcluster: name.clone(), record });
        }
    }
    let mut kept = carried::of(view, name);
    for staying in kept.staying.values_mut() {
        forward(&mut staying.reached, head);
    }
    ops.extend(carried::set(view, name, kept));

    let changed = Some(Box::new(RolloutRecord { version: record.version + 1, newest }));
    let set =
        Op::SetRollout { subcluster: name.clone(), expected: record.version, record: changed, target: Some(usual) };
    ops.insert(0, set);
    Ok(Some(ops))
}

/// Whether a node has fetched what the running rollout brings. The entries of pools may have moved its target since.
pub(crate) fn has_fetched_change(view: &View, node: &NodeName, tried: &BTreeMap<String, ec_wire::Head>) -> bool {
    let Some(rollout) = rollout_that_reached(view, node) else { return false };
    let mut brought = rollout.target.repos.iter().filter(|(repo, head)| rollout.brings(repo, head.revision));
    brought.all(|(repo, head)| tried.get(repo.as_str()).is_some_and(|tried| tried.revision == head.revision))
}

/// Removes the members that say nothing about any change, and clears the silence of those that are cut off.
pub(super) fn discount_members(view: &View, nodes: &mut BTreeMap<NodeName, Sighting>) {
    let has_change = |node: &NodeName, seen: &Sighting| seen.has_fetched && rollout_that_reached(view, node).is_some();
    let mut heard_pools = BTreeSet::new();
    let mut working = BTreeSet::new();
    // The intermediaries of members that have lost their connection without the change.
    let mut suspected = BTreeSet::new();
    for (node, seen) in &*nodes {
        let Some(member) = view.pool_members.get(node) else { continue };
        if member.is_ready && !seen.evidence.is_silent() {
            heard_pools.insert(&member.pool);
        }
        if !seen.is_disconnected() {
            working.extend(member.intermediary);
        } else if !has_change(node, seen) {
            suspected.extend(member.intermediary);
        }
    }

    nodes.retain(|node, _| view.pool_members.get(node).is_none_or(|member| member.is_ready));
    let failed = &suspected - &working;
    nodes.retain(|node, seen| {
        let Some(member) = view.pool_members.get(node).filter(|_| seen.evidence.is_silent()) else {
            return true;
        };
        let had_change = has_change(node, seen);
        // The other members behind it may take some seconds longer to count as silent.
        if member.intermediary.is_some_and(|address| failed.contains(&address)) {
            seen.has_fetched = false;
        }
        had_change || seen.is_cut_off || !heard_pools.contains(&member.pool)
    });
}

fn rollout_that_reached<'a>(view: &'a View, node: &NodeName) -> Option<&'a Rollout> {
    let rollout = view.rollouts.get(&view.nodes.get(node)?.subcluster)?.running()?;
    (rollout.ring_of(node) < rollout.active()).then_some(rollout)
}

/// Returns the newest revision of `global` with a pool's entries that has no user's change between `after` and itself. A
/// change that the cluster has reverted in between does not count.
fn newest_free_entries(state: &State, view: &View, after: u64) -> Result<Option<Head>> {
    let global = RepoName::global();
    let newest = view.head(&global).map_or(0, |head| head.revision);
    if view.pools.is_empty() || after >= newest {
        return Ok(None);
    }
    let mut found = None;
    let mut open = BTreeSet::new();
    let mut has_entries = false;
    for record in state.revisions(&global, after + 1, newest)? {
        if !is_by_cluster(view, &record) {
            open.insert(record.revision);
        } else if let Some(reverted) = reverted_by(&record) {
            // The revert of what all nodes have is a change, and may have a part in another repository.
            if reverted.after < after {
                break;
            }
            open.retain(|revision| !reverted.contains(*revision));
        } else {
            has_entries |= record.message.lines().any(|line| line.starts_with(POOL_TRAILER));
        }
        if has_entries && open.is_empty() {
            found = Some(Head { revision: record.revision, commit: record.commit });
        }
    }
    Ok(found)
}

/// A later revision of `global` stays.
fn forward(heads: &mut Heads, global: Head) {
    if heads.get(&RepoName::global()).is_none_or(|head| head.revision < global.revision) {
        heads.insert(RepoName::global(), global);
    }
}

/// The nodes of a ring are pending again with the new target, and must not be late for that. But a stream of entries must
/// not keep a node that hangs from ever being late.
fn needs_more_time(rollout: &Rollout, nodes: &Observations, clock_ms: u64) -> bool {
    let newest = rollout.active() - 1;
    let ring = &rollout.rings[newest];
    let is_awaited = |(node, seen): (&NodeName, &Observation)| {
        let is_excused = ring.absent.contains(node) || ring.failing.contains(node);
        seen.health() == NodeHealth::Pending && rollout.ring_of(node) == newest && !is_excused
    };
    clock_ms.saturating_sub(rollout.ring_clock_ms) >= ring.timeout_ms || !nodes.iter().any(is_awaited)
}
