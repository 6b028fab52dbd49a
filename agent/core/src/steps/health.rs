//! Finds the services that are broken before an update, also those that passed their last probe.
//!
//! Invariants: a failure that these probes find does not count against the update, which a ring would revert. A failure
//! that the target may have caused always counts.
//!
//! Non-goals: waiting for probes that are always slow, which would delay every update.

use std::collections::BTreeSet;

use super::{Context, Step};
use crate::work::node::NodeWork;

/// Comes before the first change of the machine, when it is not known yet which services the update affects.
pub(super) fn find_broken(cx: &mut Context<'_>) -> Vec<Step> {
    let serial = cx.run.transition.serial;
    let suspects = match cx.memory.broken.take() {
        // The earlier attempt may have broken others.
        Some((probed_for, broken)) if probed_for == serial => broken,
        _ if is_untouched_by_rollout(cx) => {
            // A failed rollback may be from an attempt at this target before the agent restarted.
            let failing = cx.seen.failing.keys().filter(|name| !cx.ledger.unverified.contains_key(*name));
            cx.run.healthy.iter().chain(failing).cloned().collect()
        }
        _ => BTreeSet::new(),
    };
    cx.memory.broken = Some((serial, BTreeSet::new()));
    if suspects.is_empty() {
        return Vec::new();
    }
    vec![Step::of_node(NodeWork::Probe(suspects)).found(move |cx, broken: BTreeSet<String>| {
        cx.memory.broken = Some((serial, broken.clone()));
        cx.run.broken = broken;
    })]
}

/// Whether a ring judges this update, and the machine has nothing of that rollout yet. A revert is never delayed.
fn is_untouched_by_rollout(cx: &Context<'_>) -> bool {
    let is_first_update = cx.run.entry.as_ref().is_some_and(|entry| entry.in_rings && entry.worked.is_empty());
    let has_begun = cx.ledger.record.pending.is_some() || !cx.memory.got_packages.is_empty();
    is_first_update && !has_begun && cx.run.transition.reverted.services.is_empty()
}
