//! What the silence of a pool's members means for rollouts.
//!
//! Members come and go by themselves. One that has not been healthy yet, or has gone without the change, is no evidence.
//! But a pool that is silent as a whole, or behind a proxy that has failed, may return. Its members count like other silent
//! nodes, so that they do not all get an untested change.

use std::collections::{BTreeMap, BTreeSet};

use super::observation::Sighting;
use super::subcluster::revision_in;
use crate::entry::NodeName;
use crate::state::View;

/// Whether a node has fetched what the running rollout brings. The cluster's own commits may have moved its target since.
pub(crate) fn has_fetched_change(view: &View, node: &NodeName, tried: &BTreeMap<String, ec_wire::Head>) -> bool {
    let Some(subcluster) = view.nodes.get(node).map(|record| &record.subcluster) else { return false };
    let Some(rollout) = view.rollout(subcluster).filter(|rollout| rollout.has_reached(node)) else { return false };
    let stable = &view.targets[subcluster].record.repos;
    let mut brought = rollout.to.iter().filter(|(repo, head)| revision_in(stable, repo) < head.revision);
    brought.all(|(repo, head)| tried.get(repo.as_str()).is_some_and(|tried| tried.revision == head.revision))
}

/// Removes the members that say nothing about any change, and explains the silence of those that are cut off.
pub(super) fn discount_members(view: &View, nodes: &mut BTreeMap<NodeName, Sighting>) {
    let has_change = |node: &NodeName, seen: &Sighting| {
        seen.evidence.tried().is_some_and(|tried| has_fetched_change(view, node, tried))
    };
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
            seen.is_silence_explained = true;
        }
        had_change || seen.is_cut_off || !heard_pools.contains(&member.pool)
    });
}
