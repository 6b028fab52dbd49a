//! What a node has to know beside its target: when to roll it back by itself, and how long to watch it.

use std::collections::BTreeSet;

use ec_wire::{AgentTarget, Timers, Unconfirmed};

use super::subcluster::revision_in;
use crate::entry::{Deadline, Heads, NodeName, RepoName, Rollout, RolloutsRecord, pins_on};
use crate::state::View;

/// The hold that nodes get during a pause: a year.
const PAUSED_HOLD_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// The target of a node at a time of the cluster clock. The timers at 0 change only with the records.
pub(crate) fn assignment(view: &View, subcluster: &RepoName, node: &NodeName, clock_ms: u64) -> Option<AgentTarget> {
    let target = view.targets_of(subcluster)?.of(node);
    let unconfirmed = unconfirmed(view.rollouts.get(subcluster)?, &target.record.repos, clock_ms);
    let mut timers = Timers { unconfirmed, ..Timers::default() };
    if let Some(rollout) = view.rollout(subcluster).filter(|rollout| rollout.has_reached(node)) {
        timers.in_rings = true;
        let judged: BTreeSet<&str> = rollout.changes.iter().flat_map(|change| change.subjects.on(node)).collect();
        timers.judged = judged.into_iter().map(str::to_owned).collect();
        let has_passed = rollout.ring_of(node) < rollout.newest();
        timers.hold_ms = if has_passed { Some(0) } else { hold_left_ms(rollout, clock_ms) };
    }
    Some(AgentTarget { target: target.api(), timers })
}

/// The same for an agent of the previous release, which would ignore pins. It gets the stable revisions, and none while it has a
/// pin.
pub(crate) fn stable_assignment(
    view: &View,
    subcluster: &RepoName,
    node: &NodeName,
    clock_ms: u64,
) -> Option<AgentTarget> {
    let stable = view.targets.get(subcluster)?;
    let record = view.rollouts.get(subcluster)?;
    if !pins_on(record.stops_in_force(false), node, &stable.record.repos).is_empty() {
        return None;
    }
    let timers = Timers { unconfirmed: unconfirmed(record, &stable.record.repos, clock_ms), ..Timers::default() };
    Some(AgentTarget { target: stable.api(), timers })
}

/// Before the time of a commit begins, a node that reaches no leader has all of it.
fn unconfirmed(record: &RolloutsRecord, target: &Heads, clock_ms: u64) -> Vec<Unconfirmed> {
    let mut listed = Vec::new();
    for confirmation in record.waiting() {
        let remaining_ms = (confirmation.deadline != Deadline::Paused).then(|| confirmation.left_ms(clock_ms));
        for (repo, revision) in &confirmation.revisions {
            if *revision <= revision_in(target, repo) {
                listed.push(Unconfirmed { repo: repo.to_string(), revision: *revision, remaining_ms });
            }
        }
    }
    listed
}

/// Before the hold begins, all of it is left. A service that fails at once keeps it from ever beginning, and its node
/// has to know that this counts.
fn hold_left_ms(rollout: &Rollout, clock_ms: u64) -> Option<u64> {
    if rollout.paused_by.is_some() {
        return Some(PAUSED_HOLD_MS);
    }
    if let Some(end_ms) = rollout.hold_end_ms() {
        return Some(end_ms.saturating_sub(clock_ms));
    }
    let hold_ms = rollout.hold_ms(rollout.newest());
    (hold_ms > 0).then_some(hold_ms)
}
