//! What a service that is down for reasons of its own means for a rollout.
//!
//! Such a service fails `verify` with any files. Invariant: that failure is discounted only if it is older than the rollout.
//! A later one may be the change's, because the service can depend on a node that has the change.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::FailureCause;

use super::assessment::Observation;
use crate::entry::{NodeName, Rollout, WitnessRecord};

/// Nodes with the name of a service that is down there.
type Outages = BTreeSet<(NodeName, String)>;

/// Returns the outages that a rollout which begins now has not caused.
pub(super) fn present(nodes: &BTreeMap<NodeName, Observation>) -> Outages {
    nodes.iter().flat_map(|(node, seen)| seen.down.iter().map(|service| (node.clone(), service.clone()))).collect()
}

/// Clears the failures of services that were down before the rollout, and still are with their previous files. Their node is
/// then [blocked](Observation::is_blocked). A failure counts all the same if no other node can test the change.
pub(super) fn discount(
    rollout: &Rollout,
    witnesses: &WitnessRecord,
    known: &Outages,
    nodes: &mut BTreeMap<NodeName, Observation>,
) {
    for (node, seen) in nodes {
        // The probes of the first nodes precede the change everywhere, and are newer than what the servers knew.
        let is_first = rollout.ring_of(node) == 0 && witnesses.joined.iter().all(|joined| joined.node != *node);
        for (service, held) in seen.held.iter().flatten() {
            let is_known = |node: &NodeName| known.contains(&(node.clone(), service.clone()));
            let was_down = is_known(node) || (is_first && seen.failed_before.contains(service));
            let stays_down = held.failure.as_ref().is_some_and(|failure| failure.cause == FailureCause::RollbackFailed);
            let mut affected = witnesses.services.get(service).into_iter().flatten();
            if was_down && stays_down && affected.any(|other| other != node && !is_known(other)) {
                seen.failed.remove(service);
            }
        }
    }
}
