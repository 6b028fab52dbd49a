//! Witnesses: the nodes whose plans a rollout changes. Only they can show that it works.
//!
//! A canary that has its own version of a file, or that is updated by hand, is healthy whatever the change is. So a
//! ring that has no witness for a changed service gets one from a later ring when it begins.

use std::collections::{BTreeMap, BTreeSet};

use cluster::api::NodeHealth;
use cluster::documents::schema::cluster::Cluster;
use cluster::plan::node::Difference;

use super::assessment::Observation;
use super::trees::{self, Heads};
use crate::entry::{JoinedRing, NodeKind, NodeName, RepoName, Rollout, WitnessRecord};
use crate::error::Result;
use crate::state::View;

/// For each service that differs between two targets of a subcluster, the nodes on which it does. Nodes whose agents
/// declare no services are none of them. Blocks.
pub(super) fn find(
    view: &View,
    name: &RepoName,
    from: &Heads,
    to: &Heads,
) -> Result<BTreeMap<String, BTreeSet<NodeName>>> {
    let mut services: BTreeMap<String, BTreeSet<NodeName>> = BTreeMap::new();
    let is_its = |node: &NodeName| view.nodes.get(node).is_some_and(|record| record.subcluster == *name);
    let changed = trees::changed_paths(view, from, to)?;
    let (before, after) = (trees::files(view, name, from)?, trees::files(view, name, to)?);
    // Without a `cluster.toml` that can be read, no node has a plan.
    let Ok(difference) = Difference::new(&before, &after, &changed) else { return Ok(services) };
    for (node, declared) in view.services.iter().filter(|(node, _)| is_its(node)) {
        for service in difference.changed_services(node.as_str(), name.as_str(), declared) {
            services.entry(service).or_default().insert(node.clone());
        }
    }
    Ok(services)
}

/// The witnesses of a subcluster's rollout, if it has any.
pub(super) fn of<'a>(view: &'a View, name: &RepoName, rollout: &Rollout) -> Option<&'a WitnessRecord> {
    view.witnesses.get(name).map(AsRef::as_ref).filter(|record| record.repos == rollout.target.repos)
}

/// Gives the ring `at` a witness for every service that later rings would otherwise be the first to load. `nodes` are
/// those of the subcluster that have an agent.
pub(super) fn complete(
    rollout: &mut Rollout,
    at: usize,
    record: &mut WitnessRecord,
    nodes: &BTreeMap<NodeName, Observation>,
    is_important: impl Fn(&NodeName) -> (bool, bool),
) {
    let health = |node: &NodeName| nodes.get(node).map(|seen| seen.health);
    let works = |node: &NodeName| matches!(health(node), Some(NodeHealth::Healthy | NodeHealth::Pending));
    for (service, affected) in &record.services {
        let in_ring = |node: &&NodeName| rollout.ring_of(node) == at;
        // A first ring that is off is waited for, as its operator has planned it. So is one that has failed.
        let is_waited_for = at == 0 && !nodes.keys().filter(in_ring).any(works);
        let can_testify = |node: &NodeName| works(node) || (is_waited_for && follows(health(node)));
        if affected.iter().filter(in_ring).any(can_testify) {
            continue;
        }
        // The change may be what mends a node that has failed.
        let is_heard = |node: &&NodeName| works(node) || health(node) == Some(NodeHealth::Failed);
        let later = affected.iter().filter(|node| rollout.ring_of(node) > at && !record.fixed.contains(*node));
        let rank = |node: &&NodeName| {
            (!works(node), rollout.ring_of(node), health(node) != Some(NodeHealth::Healthy), is_important(node))
        };
        let Some(node) = later.filter(is_heard).min_by_key(rank) else { continue };
        rollout.rings.iter_mut().for_each(|ring| ring.nodes.retain(|other| other != node));
        let ring = &mut rollout.rings[at];
        ring.nodes.push(node.clone());
        ring.nodes.sort();
        record.joined.push(JoinedRing { node: node.clone(), ring: ring.name.clone(), service: service.clone() });
    }
}

/// Whether a node follows its target by itself.
pub(super) fn follows(health: Option<NodeHealth>) -> bool {
    health.is_some_and(|health| health != NodeHealth::Manual)
}

/// Whether a node runs a server, and whether it may own a virtual address.
pub(super) fn importance(view: &View, cluster: &Cluster, node: &NodeName) -> (bool, bool) {
    let is_server = view.nodes.get(node).is_some_and(|record| record.kind == NodeKind::Server);
    (is_server, cluster.nodes.get(node.as_str()).is_some_and(|node| node.duravip && !node.witness))
}

/// Says which nodes have joined an earlier ring, if any has.
pub(super) fn describe(record: &WitnessRecord) -> Option<String> {
    let sentence = |JoinedRing { node, ring, service }: &JoinedRing| {
        let service = cluster::text::printable(service);
        format!("no node of the ring {ring} can test the change of {service}, so {node} joins it")
    };
    (!record.joined.is_empty()).then(|| record.joined.iter().map(sentence).collect::<Vec<_>>().join("; "))
}
