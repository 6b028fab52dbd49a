//! What the silence of nodes means for a running rollout.
//!
//! An agent in a ring installs nothing before the servers have stored its report about the target. So a silent node whose
//! last report is about other revisions never had the change. It is a [bystander](Observation::is_bystander), like one that
//! the change does not affect. A change can still cut such nodes off, as one of a gateway does. That is no evidence against
//! any commit, so it pauses the rollout.

use std::collections::BTreeSet;

use ec_wire::NodeHealth;

use super::affected_nodes::follows;
use super::observation::{Observation, Observations};
use crate::entry::{AffectedNodesRecord, CarriedRecord, NodeName, Phase, Rollout};
use crate::verdict;

/// Nodes that a pause names.
const NAMED: usize = 3;

/// Returns the nodes whose silence a rollout that begins now has not caused.
pub(super) fn unheard(nodes: &Observations) -> BTreeSet<NodeName> {
    let unheard = nodes.iter().filter(|(_, seen)| matches!(seen.health(), NodeHealth::Silent | NodeHealth::Unknown));
    unheard.map(|(name, _)| name.clone()).collect()
}

/// Returns the paused rollout if several nodes, and more than a tenth, have fallen silent since it began. Also if its ring
/// has had only bystanders until its timeout, and so could borrow no node, or would pass without the `awaited` nodes.
pub(super) fn pause(
    rollout: &Rollout,
    carried: &mut CarriedRecord,
    nodes: &Observations,
    awaited: Vec<NodeName>,
    clock_ms: u64,
) -> Option<Rollout> {
    let silent = nodes.iter().filter(|(_, seen)| seen.node.evidence.is_silent()).map(|(name, _)| name);
    let mut fallen: Vec<NodeName> = silent.filter(|name| !carried.known_silent.contains(*name)).cloned().collect();
    if fallen.len() < 2 || fallen.len() * 10 <= nodes.len() {
        fallen = if awaited.is_empty() { lost_ring(rollout, nodes, clock_ms) } else { awaited };
    }
    if rollout.phase != Phase::Running || fallen.is_empty() {
        return None;
    }
    let by = format!("the silence of {}", names_in_pause(&fallen));
    carried.known_silent.extend(fallen.iter().cloned());
    carried.fallen_silent = fallen;
    Some(Rollout { phase: Phase::Paused { by }, ..rollout.clone() })
}

pub(super) fn names_in_pause(nodes: &[NodeName]) -> String {
    let named: Vec<&str> = nodes.iter().take(NAMED).map(NodeName::as_str).collect();
    let more = if nodes.len() > NAMED { format!(" and {} more", nodes.len() - NAMED) } else { String::new() };
    format!("{}{more}", named.join(", "))
}

/// Returns the affected nodes of a subject that are cut off, if it has no other affected node that answers and the
/// newest ring needs evidence. They would all get the untested change when they return.
pub(super) fn cut_off_affected_nodes(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    nodes: &Observations,
) -> Vec<NodeName> {
    if rollout.is_in_last_ring() || rollout.rings[rollout.active() - 1].promoted_by.is_some() {
        return Vec::new();
    }
    for affected in affected_nodes.services.values() {
        let following = || affected.iter().filter(|node| follows(nodes.get(*node).map(Observation::health)));
        let cut_off: Vec<NodeName> = following().filter(|node| nodes[*node].node.is_cut_off).cloned().collect();
        if cut_off.len() > 1 && following().all(|node| nodes[node].health() == NodeHealth::Silent) {
            return cut_off;
        }
    }
    Vec::new()
}

/// Returns the nodes of the first ring, if all of them are bystanders and its time is over.
fn lost_ring(rollout: &Rollout, nodes: &Observations, clock_ms: u64) -> Vec<NodeName> {
    let ring = &rollout.rings[0];
    let is_waiting = rollout.active() == 1 && !rollout.is_in_last_ring() && ring.promoted_by.is_none();
    let is_late = clock_ms.saturating_sub(rollout.ring_clock_ms) >= ring.timeout_ms;
    let members = members(rollout, nodes);
    if !is_waiting || !is_late || !members.iter().all(|(_, seen)| seen.is_bystander()) {
        return Vec::new();
    }
    members.into_iter().map(|(name, _)| name.clone()).collect()
}

/// The nodes of the newest ring that follow their target.
fn members<'a>(rollout: &Rollout, nodes: &'a Observations) -> Vec<(&'a NodeName, &'a Observation)> {
    let in_ring = nodes.iter().filter(|(name, _)| rollout.ring_of(name) + 1 == rollout.active());
    in_ring.filter(|(_, seen)| follows(Some(seen.health()))).collect()
}

/// Returns the rollout with other absent nodes in its newest ring, if that changes.
///
/// A bystander that returns is not late, like a node that was off when the ring began. Only a ring without any other node
/// waits for it, from now on.
pub(super) fn note_absent(rollout: &Rollout, nodes: &Observations, clock_ms: u64) -> Option<Rollout> {
    let newest = rollout.active() - 1;
    let members = members(rollout, nodes);
    let mut absent: BTreeSet<NodeName> = rollout.rings[newest].absent.iter().cloned().collect();
    let was_empty = !rollout.is_in_last_ring() && members.iter().all(|(name, _)| absent.contains(*name));

    let mut noted = rollout.clone();
    for (name, seen) in members {
        if seen.is_bystander() {
            absent.insert(name.clone());
        } else if was_empty && seen.node.has_reported() && seen.health() == NodeHealth::Pending {
            absent.remove(name);
            noted.ring_clock_ms = clock_ms;
        }
    }
    noted.rings[newest].absent = absent.into_iter().collect();
    (noted != *rollout).then_some(noted)
}

/// Returns the rollout with the time of its newest ring begun again, if a node that tests the change was away meanwhile.
pub(super) fn note_return(rollout: &Rollout, nodes: &Observations, clock_ms: u64) -> Option<Rollout> {
    let testing = nodes.values().filter(|seen| seen.change.is_tested && seen.change.is_affecting());
    let absences = testing.flat_map(|seen| verdict::absences(&seen.node.evidence, &seen.change));
    let back_ms =
        absences.map(|absence| absence.back_clock_ms).max().filter(|back_ms| *back_ms > rollout.ring_clock_ms)?;
    // The clock of the server that has received the report may be a little ahead.
    Some(Rollout { ring_clock_ms: clock_ms.max(back_ms), healthy_clock_ms: None, ..rollout.clone() })
}
