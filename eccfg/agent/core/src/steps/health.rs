//! Finds the services that have broken since their last probe.
//!
//! Invariant: a failure that is older than an update does not count against that update, which a ring would revert. The
//! service still proves nothing for the ring until its `health` passes.

use std::collections::BTreeSet;

use super::{Context, Step};
use crate::work::node::NodeWork;

/// Comes before the first change of the machine, when it is not known yet which services the update affects.
pub(super) fn find_broken(cx: &mut Context<'_>) -> Vec<Step> {
    let transition = &cx.run.transition;
    let is_revert = !transition.reverted.services.is_empty();
    let has_begun = cx.ledger.record.pending.is_some() || !cx.memory.got_packages.is_empty();
    if !transition.in_rings || is_revert || has_begun || cx.run.healthy.is_empty() {
        return Vec::new();
    }
    let probe = Step::of_node(NodeWork::Probe(cx.run.healthy.clone()));
    vec![probe.found(|cx, broken: BTreeSet<String>| cx.run.broken = broken)]
}
