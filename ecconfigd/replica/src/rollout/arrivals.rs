//! What nodes that arrive or are removed mean for a running rollout.
//!
//! A node that arrives is in the last ring. If it has the former revisions first, it is affected like any other. If its
//! first installation has the change already, nothing shows that the change has caused a failure or a delay there.

use std::collections::BTreeSet;

use super::affected_nodes;
use super::observation::Observations;
use crate::entry::{AffectedNodesRecord, NodeName, RepoName, Rollout};
use crate::error::Result;
use crate::state::{State, View};

/// A node of the last ring whose first installation has the change counts as having failed before. Returns the rollout if
/// that changes it.
pub(super) fn excuse_new_nodes(rollout: &Rollout, nodes: &Observations) -> Option<Rollout> {
    if !rollout.is_in_last_ring() {
        return None;
    }
    let last = rollout.active() - 1;
    let mut failing: BTreeSet<NodeName> = rollout.rings[last].failing.iter().cloned().collect();
    let new = nodes
        .iter()
        .filter(|(name, seen)| seen.node.is_new() && seen.node.has_fetched && rollout.ring_of(name) == last);
    failing.extend(new.map(|(name, _)| name.clone()));

    let mut excused = rollout.clone();
    excused.rings[last].failing = failing.into_iter().collect();
    (excused != *rollout).then_some(excused)
}

/// Returns the record with the affected nodes that have arrived since it was made, if there are any. Blocks.
pub(super) fn add_affected_nodes(
    state: &State,
    view: &View,
    subcluster: &RepoName,
    rollout: &Rollout,
    known: &AffectedNodesRecord,
    nodes: &Observations,
) -> Result<Option<AffectedNodesRecord>> {
    let is_affected = |node: &NodeName| known.services.values().any(|affected| affected.contains(node));
    let to_come = nodes.keys().filter(|node| rollout.ring_of(node) >= rollout.active());
    let others: BTreeSet<NodeName> = to_come.filter(|node| !is_affected(node)).cloned().collect();
    if !affected_nodes::changes_any(view, subcluster, rollout, &others)? {
        return Ok(None);
    }
    let mut record = known.clone();
    for (subject, affected) in affected_nodes::find(state, view, subcluster, &rollout.from, &rollout.target.repos)? {
        if !affected.is_disjoint(&others) {
            record.services.entry(subject).or_default().extend(affected);
        }
    }
    Ok((record != *known).then_some(record))
}

/// Whether the newest ring has no affected node left for one of the subjects.
pub(super) fn lacks_affected_node(rollout: &Rollout, known: &AffectedNodesRecord, nodes: &Observations) -> bool {
    let is_in_ring = |node: &NodeName| nodes.contains_key(node) && rollout.ring_of(node) + 1 == rollout.active();
    known.services.values().any(|affected| !affected.iter().any(is_in_ring))
}

/// Whether the newest ring names a node that was removed, or a pool's member that is ignored. The ring may need another
/// affected node then.
pub(super) fn has_lost_member(view: &View, rollout: &Rollout, nodes: &Observations) -> bool {
    let has_gone = |node: &NodeName| !view.nodes.contains_key(node) || view.is_named_by_pool(node);
    let named = &rollout.rings[rollout.active() - 1].nodes;
    named.iter().any(|node| !nodes.contains_key(node) && has_gone(node))
}
