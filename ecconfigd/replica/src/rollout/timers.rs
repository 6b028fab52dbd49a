//! What a node has to know beside its target: when to take it back by itself, how long to watch it, and what stays.

use ec_wire::changes::Assignment;
use ec_wire::{AgentTarget, Timers, Unconfirmed};

use super::carried;
use super::confirm::has_begun;
use crate::entry::{NodeName, Phase, RepoName, Rollout};
use crate::revisions::trees::Heads;
use crate::state::View;

/// The hold that nodes get during a pause: a year.
const PAUSED_HOLD_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// The target of a node at a time of the cluster clock. The timers at 0 change only with the records.
pub(crate) fn assignment(view: &View, subcluster: &RepoName, node: &NodeName, clock_ms: u64) -> Option<Assignment> {
    let target = view.targets_of(subcluster)?.of(node);
    let staying = carried::staying_on(view, subcluster, node);
    let reached = staying.map(|staying| &staying.reached);
    let runs =
        reached.filter(|reached| carried::is_beyond(reached, &target.record.repos)).unwrap_or(&target.record.repos);
    let timers = timers(view, subcluster, node, &target.record.repos, runs, clock_ms);
    let staying = staying.map(|staying| staying.services.clone()).unwrap_or_default();
    Some(Assignment { timed: AgentTarget { target: target.api(), timers }, staying })
}

/// `runs` are the latest revisions that a service of the node may run with this target.
fn timers(view: &View, subcluster: &RepoName, node: &NodeName, target: &Heads, runs: &Heads, clock_ms: u64) -> Timers {
    let mut unconfirmed = Vec::new();
    let mut add = |heads: &Heads, repo: &RepoName, revision: u64, remaining_ms: Option<u64>| {
        if heads.get(repo).is_some_and(|head| revision <= head.revision) {
            unconfirmed.push(Unconfirmed { repo: repo.to_string(), revision, remaining_ms });
        }
    };
    for confirmation in view.reverts.confirmations.iter().filter(|found| has_begun(view, found)) {
        let deadline = confirmation.deadline_clock_ms.filter(|_| !confirmation.is_paused());
        let remaining_ms = deadline.map(|deadline| deadline.saturating_sub(clock_ms));
        confirmation.revisions.iter().for_each(|(repo, revision)| add(runs, repo, *revision, remaining_ms));
    }
    // Until its revert is committed, a revision must not look like one that was confirmed.
    for (repo, (after, upto)) in view.reverts.reverts.iter().flat_map(|revert| &revert.ranges) {
        (after + 1..=*upto).for_each(|revision| add(target, repo, revision, Some(0)));
    }
    let rollout = view.rollouts.get(subcluster).and_then(|record| record.running());
    let rollout = rollout.filter(|rollout| rollout.ring_of(node) < rollout.active());
    let holding = rollout.filter(|rollout| rollout.ring_of(node) + 1 == rollout.active());
    let hold_ms = holding.and_then(|rollout| hold_left_ms(rollout, clock_ms));
    Timers { unconfirmed, in_rings: rollout.is_some(), hold_ms }
}

/// Before the hold begins, all of it is left. A service that fails at once keeps it from ever beginning, and its node
/// has to know that this counts.
fn hold_left_ms(rollout: &Rollout, clock_ms: u64) -> Option<u64> {
    if matches!(rollout.phase, Phase::Paused { .. }) {
        return Some(PAUSED_HOLD_MS);
    }
    if let Some(end_ms) = hold_end_ms(rollout) {
        return Some(end_ms.saturating_sub(clock_ms));
    }
    let hold_ms = rollout.rings.get(rollout.active().checked_sub(1)?)?.hold_ms;
    (hold_ms > 0).then_some(hold_ms)
}

/// When the hold of the newest ring ends, on the cluster clock. `None` until the ring is healthy.
pub(super) fn hold_end_ms(rollout: &Rollout) -> Option<u64> {
    let ring = rollout.rings.get(rollout.active().checked_sub(1)?)?;
    Some(rollout.healthy_clock_ms?.saturating_add(ring.hold_ms))
}
