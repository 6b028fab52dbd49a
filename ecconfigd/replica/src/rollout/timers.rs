//! What a node has to know to take its target back by itself, and to watch it during a hold.

use cluster_api::version::Feature;
use cluster_api::{Timers, Unconfirmed};

use super::confirm::has_begun;
use super::step::running;
use super::trees::Heads;
use crate::entry::{NodeName, RepoName, Rollout};
use crate::state::View;

/// The timers of a node's target at a time of the cluster clock. Those at 0 change only with the records.
pub fn timers(view: &View, subcluster: &RepoName, node: &NodeName, target: &Heads, clock_ms: u64) -> Timers {
    if !view.supports_plans() {
        return Timers::default();
    }
    let mut unconfirmed = Vec::new();
    let mut add = |repo: &RepoName, revision: u64, remaining_ms: Option<u64>| {
        if target.get(repo).is_some_and(|head| revision <= head.revision) {
            unconfirmed.push(Unconfirmed { repo: repo.to_string(), revision, remaining_ms });
        }
    };
    for confirmation in view.reverts.confirmations.iter().filter(|found| has_begun(view, found)) {
        let deadline = confirmation.deadline_clock_ms.filter(|_| !confirmation.is_paused());
        let remaining_ms = deadline.map(|deadline| deadline.saturating_sub(clock_ms));
        confirmation.revisions.iter().for_each(|(repo, revision)| add(repo, *revision, remaining_ms));
    }
    // Until its revert is committed, a revision must not look like one that was confirmed.
    for (repo, (after, upto)) in view.reverts.reverts.iter().flat_map(|revert| &revert.ranges) {
        (after + 1..=*upto).for_each(|revision| add(repo, revision, Some(0)));
    }
    let rollout = view.rollouts.get(subcluster).and_then(|record| running(record));
    let rollout = rollout.filter(|rollout| rollout.ring_of(node) < rollout.active());
    let holding = rollout.filter(|rollout| rollout.ring_of(node) + 1 == rollout.active());
    let hold_ms = holding.and_then(|rollout| hold_left_ms(view, rollout, clock_ms));
    Timers { unconfirmed, in_rings: rollout.is_some(), hold_ms }
}

/// Before the hold begins, all of it is left. A service that fails at once keeps it from ever beginning, and its node
/// has to know that this counts.
fn hold_left_ms(view: &View, rollout: &Rollout, clock_ms: u64) -> Option<u64> {
    if let Some(end_ms) = hold_end_ms(rollout) {
        return Some(end_ms.saturating_sub(clock_ms));
    }
    let hold_ms = rollout.rings.get(rollout.active().checked_sub(1)?)?.hold_ms;
    (hold_ms > 0 && view.version >= Feature::PartialUpdates.version()).then_some(hold_ms)
}

/// When the hold of the newest ring ends, on the cluster clock. `None` until the ring is healthy.
pub(super) fn hold_end_ms(rollout: &Rollout) -> Option<u64> {
    let ring = rollout.rings.get(rollout.active().checked_sub(1)?)?;
    Some(rollout.healthy_clock_ms?.saturating_add(ring.hold_ms))
}
