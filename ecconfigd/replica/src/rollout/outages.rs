//! What a service that is down for reasons of its own means for a rollout.
//!
//! Such a service can fail `check` or `verify` with any files. Invariant: that failure is discounted only if the outage is older
//! than the rollout. A later one may be the change's, because the service can depend on a node that has the change.

use std::collections::BTreeSet;

use ec_wire::NodeHealth;

use super::affected_nodes::{has_accepted, is_blocked, is_borrowed, is_down};
use super::observation::{Observation, Observations};
use super::silence::names_in_pause;
use crate::entry::{AffectedNodesRecord, CarriedRecord, NodeName, RingRecord, Rollout};
use crate::verdict::Outcome;

/// Nodes with the name of a service that is down there.
pub(crate) type Outages = BTreeSet<(NodeName, String)>;

/// By then, the regular probes have confirmed an outage or a recovery, with a `health_fall` of up to about ten.
const CONFIRMED_WITHIN_MS: u64 = 60_000;

/// The probes before a subcluster's next rollout, which find the outages that no report names yet. They end before any node of
/// that subcluster gets the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Baseline {
    Probing,
    Probed { failed: Outages },
}

/// Returns the nodes to ask for a [`Baseline`]. Those of the first ring probe their services without a request.
pub(super) fn nodes_to_probe(rings: &[RingRecord], nodes: &Observations) -> Vec<NodeName> {
    let [first, _, ..] = rings else { return Vec::new() };
    let able = nodes.iter().filter(|(_, seen)| seen.node.passes_probes() && !seen.node.is_disconnected());
    able.map(|(node, _)| node.clone()).filter(|node| !first.nodes.contains(node)).collect()
}

/// Records the outages that a rollout which begins now has not caused.
pub(super) fn note(carried: &mut CarriedRecord, nodes: &Observations, failed_probes: Outages) {
    carried.has_paused_for_outage = false;
    let mut down = Outages::new();
    for (node, seen) in nodes {
        down.extend(seen.down.iter().map(|service| (node.clone(), service.clone())));
    }
    if carried.staying.is_empty() {
        carried.known_down = down;
        carried.failed_probes = failed_probes;
    } else {
        // Where services have stayed, the changes began with an earlier rollout.
        carried.known_down.retain(|outage| down.contains(outage));
        carried.failed_probes.retain(|outage| down.contains(outage) || failed_probes.contains(outage));
    }
}

/// A failed probe becomes a known outage when its node reports one. Otherwise it was a fluke, and must not excuse a later failure.
pub(super) fn settle_probes(rollout: &Rollout, carried: &mut CarriedRecord, nodes: &Observations, clock_ms: u64) {
    let lasting = lasting_failures(carried, nodes);
    let has_expired = have_probes_settled(rollout, clock_ms);
    for outage in std::mem::take(&mut carried.failed_probes) {
        let (node, service) = &outage;
        let has_lasted = lasting.contains(&outage);
        let lacks_change = rollout.ring_of(node) >= rollout.active();
        if is_down(nodes, node, service) && (lacks_change || has_lasted) {
            carried.known_down.insert(outage);
        } else if has_lasted || !has_expired {
            carried.failed_probes.insert(outage);
        }
    }
}

/// Adds the [presumed outages](presumed_outages) to what their nodes report.
pub(super) fn presume_down(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    carried: &CarriedRecord,
    nodes: &mut Observations,
) {
    for (node, service) in presumed_outages(rollout, affected_nodes, carried) {
        if let Some(seen) = nodes.get_mut(&node) {
            seen.down.push(service);
        }
    }
}

/// Forgets the outages that have ended.
pub(super) fn forget_ended(known: &mut Outages, nodes: &Observations) {
    known.retain(|(node, service)| {
        nodes.get(node).is_some_and(|seen| seen.health() != NodeHealth::Healthy || seen.down.contains(service))
    });
}

/// Judges failed services again that were down before the rollout. Their node is [blocked](Observation::is_blocked) if the
/// outage can explain the failure. A failure counts all the same if no other node can test the change.
pub(super) fn discount(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    carried: &mut CarriedRecord,
    nodes: &mut Observations,
) {
    let mut older = &carried.known_down | &lasting_failures(carried, nodes);
    // The first nodes probe their services as the rollout begins, which is newer than what the servers knew.
    for (node, seen) in nodes.iter().filter(|(node, _)| rollout.ring_of(node) == 0) {
        if !is_borrowed(affected_nodes, node) {
            older.extend(seen.node.evidence.failed_before().iter().map(|service| (node.clone(), service.clone())));
        }
    }
    let suspected = &older | &presumed_outages(rollout, affected_nodes, carried);
    for (node, service) in &older {
        let can_test = |other: &NodeName| {
            nodes.get(other).is_some_and(|seen| !matches!(seen.health(), NodeHealth::Manual | NodeHealth::Silent))
                && !is_blocked(nodes, other, service)
                && !suspected.contains(&(other.clone(), service.clone()))
        };
        let has_failed = |seen: &Observation| matches!(seen.outcome_of(service), Some(Outcome::Failed(_)));
        let Some(seen) = nodes.get(node).filter(|seen| has_failed(seen)) else { continue };
        let mut change = seen.change.clone();
        change.outages.insert(service.clone());
        let excused = Observation::new(seen.node.clone(), change);
        if !has_failed(&excused)
            && affected_nodes.services.get(service).is_some_and(|affected| affected.iter().any(can_test))
        {
            nodes.insert(node.clone(), excused);
            // After a repair, the node still reports the failure, but no longer the outage.
            carried.known_down.insert((node.clone(), service.clone()));
        }
    }
}

/// Leaves out the outages in the newest ring that the change may have caused. Their nodes are about to fail, so no other node
/// may take their place.
pub(super) fn keep_only_older(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    known: &Outages,
    nodes: &mut Observations,
) {
    for (node, seen) in nodes {
        if rollout.ring_of(node) + 1 == rollout.active() {
            let failed_before = seen.node.evidence.failed_before();
            seen.down.retain(|service| {
                known.contains(&(node.clone(), service.clone()))
                    || (failed_before.contains(service) && !is_borrowed(affected_nodes, node))
            });
        }
    }
}

/// Whether the newest ring is old enough for the reports to show what regular probes find.
pub(super) fn have_probes_settled(rollout: &Rollout, clock_ms: u64) -> bool {
    clock_ms.saturating_sub(rollout.ring_clock_ms) >= CONFIRMED_WITHIN_MS
}

/// Describes the outage of a changed service that has begun on several nodes, and more than a tenth, while they waited for their
/// turn. The change on earlier nodes may be the cause, or something else. So the operator decides, once for each rollout.
pub(super) fn reason_to_pause(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    carried: &CarriedRecord,
    nodes: &Observations,
) -> Option<String> {
    if carried.has_paused_for_outage || rollout.rings[rollout.active() - 1].promoted_by.is_some() {
        return None;
    }
    for (service, affected) in &affected_nodes.services {
        let mut fallen = Vec::new();
        for node in affected.iter().filter(|node| has_waited(rollout, affected_nodes, node)) {
            let may_be_older =
                carried.known_silent.contains(node) || carried.known_down.contains(&(node.clone(), service.clone()));
            let has_stayed_down = is_down(nodes, node, service) && nodes[node].had_failed(service);
            if !may_be_older && has_stayed_down && has_accepted(nodes, node, service) {
                fallen.push(node.clone());
            }
        }
        if fallen.len() > 1 && fallen.len() * 10 > affected.len() {
            return Some(format!("the outage of {} on {}", ec_wire::text::printable(service), names_in_pause(&fallen)));
        }
    }
    None
}

/// Whether a node has got the change after another node, in a ring that no operator has promoted.
fn has_waited(rollout: &Rollout, affected_nodes: &AffectedNodesRecord, node: &NodeName) -> bool {
    let at = rollout.ring_of(node);
    let is_judged = at < rollout.active() && rollout.rings[at].promoted_by.is_none();
    is_judged && (at > 0 || is_borrowed(affected_nodes, node))
}

/// A failed probe may be a fluke, so the first node is borrowed regardless. After that, the failed probes of later rings count as
/// outages, or a ring would borrow one broken node after the other.
fn presumed_outages(rollout: &Rollout, affected_nodes: &AffectedNodesRecord, carried: &CarriedRecord) -> Outages {
    if affected_nodes.joined.is_empty() {
        return Outages::new();
    }
    carried.failed_probes.iter().filter(|(node, _)| rollout.ring_of(node) >= rollout.active()).cloned().collect()
}

/// A failed probe before the rollout shows an outage only if the service was still down when its update arrived.
fn lasting_failures(carried: &CarriedRecord, nodes: &Observations) -> Outages {
    let mut lasting = carried.failed_probes.clone();
    lasting.retain(|(node, service)| nodes.get(node).is_some_and(|seen| seen.had_failed(service)));
    lasting
}
