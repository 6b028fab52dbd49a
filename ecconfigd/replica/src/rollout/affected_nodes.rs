//! Affected nodes: those whose plans a rollout changes. Only they can show that it works.
//!
//! A canary that has its own version of a file, or that is updated by hand, is healthy whatever the change is. So a
//! ring that has no affected node for a changed service gets one from a later ring when it begins. It also gets one
//! when its own affected nodes turn out to be blocked by an edit or an earlier failure, or fall silent without the
//! change.
//!
//! Not each commit of a service changes all of its affected nodes. So a commit that reaches other nodes than
//! the rollout does needs an affected node of its own. A *subject* is a service, or one commit's change of a service.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::cluster::Cluster;
use config_documents::{DocumentKind, Files, Overlay, services};
use config_plan::{Change, NodeSpec};
use ec_wire::NodeHealth;
use ec_wire::changes::WORKING_COPY;

use super::observation::{Observation, Observations};
use super::outages::Outages;
use crate::entry::{AffectedNodesRecord, JoinedRing, NodeKind, NodeName, RepoName, Rollout};
use crate::error::Result;
use crate::revisions::changes::{self, candidates};
use crate::revisions::trees::{self, Heads};
use crate::state::{State, View};
use crate::verdict::Outcome;

/// The affected nodes, by subject.
type Affected = BTreeMap<String, BTreeSet<NodeName>>;

/// Returns the subjects that differ between two targets of a subcluster. Blocks.
pub(super) fn find(state: &State, view: &View, name: &RepoName, from: &Heads, to: &Heads) -> Result<Affected> {
    let candidates = candidates(view, name);
    let mut subjects = changed_services(view, name, &candidates, from, to)?;
    if subjects.is_empty() {
        return Ok(subjects);
    }
    let mut commits = changes::commits(state, view, from, to)?.unwrap_or_default();
    commits.retain(|commit| !commit.is_cancelled());
    if commits.len() < 2 {
        return Ok(subjects);
    }

    let lasting = trees::changed_paths(view, from, to)?;
    let last_tree = trees::files(view, name, to)?;
    for commit in commits {
        let paths = trees::changed_paths(view, &commit.before, &commit.after)?;
        if paths.is_disjoint(&lasting) {
            continue;
        }
        let before = trees::files(view, name, &commit.before)?;
        let after = trees::files(view, name, &commit.after)?;
        // A later commit can hide this one from a node, by giving that node its own version of a file.
        let without_commit = Overlay::new(&last_tree, &before, paths.iter().map(String::as_str));
        let still_affected = compare_trees(&candidates, &without_commit, &last_tree, &paths);

        let mut changed = compare_trees(&candidates, &before, &after, &paths);
        // A commit that was hidden from all nodes takes effect when the overriding file is reverted.
        if changed.is_empty() {
            changed.clone_from(&still_affected);
        }

        let part = &commit.parts[0];
        for (service, nodes) in changed {
            let Some(mut nodes) = subjects.get(&service).map(|all| all & &nodes) else { continue };
            // The tree without the commit may have no plans. Then no node is ruled out.
            if let Some(affected) = still_affected.get(&service) {
                nodes.retain(|node| affected.contains(node));
            }
            let is_known = subjects.iter().any(|(other, known)| service_of(other) == service && *known == nodes);
            if nodes.len() > 1 && !is_known {
                subjects.insert(format!("{service} in r{} of {}", part.revision, part.repo), nodes);
            }
        }
    }
    Ok(subjects)
}

/// Returns the service of a subject. No service has a space in its name.
pub(super) fn service_of(subject: &str) -> &str {
    subject.split_once(' ').map_or(subject, |(service, _)| service)
}

/// For each service that differs between two targets, the candidates on which it does. Blocks.
fn changed_services(
    view: &View,
    name: &RepoName,
    candidates: &[(&NodeName, NodeSpec)],
    from: &Heads,
    to: &Heads,
) -> Result<Affected> {
    let changed = trees::changed_paths(view, from, to)?;
    let (before, after) = (trees::files(view, name, from)?, trees::files(view, name, to)?);
    Ok(compare_trees(candidates, &before, &after, &changed))
}

/// Like [`changed_services`], for two trees that differ at these paths.
fn compare_trees(
    candidates: &[(&NodeName, NodeSpec)],
    before: &dyn Files,
    after: &dyn Files,
    paths: &BTreeSet<String>,
) -> Affected {
    let mut services = Affected::new();
    // Without a `cluster.toml` that can be read, no node has a plan.
    let Ok(change) = Change::new(before, after, paths) else { return services };
    for (node, spec) in candidates {
        let Ok(diff) = change.diff(spec) else { continue };
        for service in diff.changed_services() {
            services.entry(service).or_default().insert((*node).clone());
        }
    }
    services
}

/// Whether a rollout changes a service on one of these nodes. Blocks.
pub(super) fn changes_any(view: &View, name: &RepoName, rollout: &Rollout, nodes: &BTreeSet<NodeName>) -> Result<bool> {
    let mut candidates = candidates(view, name);
    candidates.retain(|(node, _)| nodes.contains(*node));
    Ok(!changed_services(view, name, &candidates, &rollout.from, &rollout.target.repos)?.is_empty())
}

/// Whether what differs between two targets matters on a node that is not affected: to a daemon, or to a program that
/// no service declares. Such a program may read any file of its layers but the cluster's own documents. Blocks.
pub(super) fn may_be_used(view: &View, name: &RepoName, from: &Heads, to: &Heads) -> Result<bool> {
    let changed = trees::changed_paths(view, from, to)?;
    let mut others = changed.clone();
    others.retain(|path| !path.split_once('/').is_some_and(|(_, name)| is_document(name)));
    let before = trees::files(view, name, from)?;
    let after = trees::files(view, name, to)?;
    let (Ok(change), Ok(of_others)) = (Change::new(&before, &after, &changed), Change::new(&before, &after, &others))
    else {
        return Ok(true);
    };
    let is_untouched =
        |spec: &NodeSpec| !of_others.is_in_layers(spec) && change.services_on(spec).is_ok_and(|all| all.is_empty());
    Ok(!view.specs(name).iter().all(is_untouched))
}

/// The affected nodes of a subcluster's rollout, if it has any.
pub(super) fn of<'a>(view: &'a View, name: &RepoName, rollout: &Rollout) -> Option<&'a AffectedNodesRecord> {
    view.affected_nodes.get(name).map(AsRef::as_ref).filter(|record| record.repos == rollout.target.repos)
}

/// Returns the services that a rollout changes on a node, by the names that its agent uses.
pub(super) fn changed_on(record: &AffectedNodesRecord, node: &NodeName) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for (service, _) in record.services.iter().filter(|(_, nodes)| nodes.contains(node)) {
        changed.insert(name_on_node(service).to_owned());
    }
    if record.fixed.contains(node) {
        changed.insert(WORKING_COPY.to_owned());
    }
    changed
}

/// To an agent, the documents of daemons are a part of the working copy.
fn name_on_node(subject: &str) -> &str {
    let service = service_of(subject);
    if is_document(service) { WORKING_COPY } else { service }
}

fn is_document(name: &str) -> bool {
    name == services::FILE || DocumentKind::of_file_name(name).is_some()
}

/// Gives the ring `at` an affected node for every subject that later rings would otherwise be the first to load.
/// `nodes` are those of the subcluster that have an agent.
pub(super) fn complete(
    rollout: &mut Rollout,
    at: usize,
    record: &mut AffectedNodesRecord,
    nodes: &Observations,
    is_important: impl Fn(&NodeName) -> (bool, bool),
) {
    let health = |node: &NodeName| nodes.get(node).map(Observation::health);
    let works = |node: &NodeName| matches!(health(node), Some(NodeHealth::Healthy | NodeHealth::Pending));
    let is_lost = |node: &NodeName| health(node) == Some(NodeHealth::Silent);
    let can_move =
        |node: &NodeName| !record.fixed.contains(node) && nodes.get(node).is_some_and(|seen| !seen.node.is_new());
    let rank = |rollout: &Rollout, node: &NodeName| {
        (!works(node), rollout.ring_of(node), health(node) != Some(NodeHealth::Healthy), is_important(node))
    };
    // A node that a commit affects counts for its service, too.
    let mut subjects: Vec<_> = record.services.iter().collect();
    subjects
        .sort_by_key(|(subject, affected)| if service_of(subject) == *subject { usize::MAX } else { affected.len() });
    for (service, affected) in subjects {
        let in_ring = |node: &&NodeName| rollout.ring_of(node) == at;
        // A first ring that has failed is waited for, as its operator has planned it.
        let is_waited_for = at == 0 && !nodes.keys().filter(in_ring).any(works);
        let can_testify = |node: &NodeName| {
            works(node)
                || has_accepted(nodes, node, service)
                || (is_waited_for && follows(health(node)) && !is_lost(node))
        };
        let must_work = works_later(rollout, at, service, affected, nodes);
        let is_useless =
            |node: &NodeName| is_blocked(nodes, node, service) || (must_work && is_down(nodes, node, service));
        let is_up = |node: &&NodeName| !is_useless(node);
        if affected.iter().filter(in_ring).filter(is_up).any(can_testify) {
            continue;
        }
        // The change may be what mends a node that has failed. Members that are cut off return together.
        let lacks_affected_node = !affected.iter().filter(in_ring).any(|node| follows(health(node)));
        let may_answer = |node: &&NodeName| {
            works(node)
                || health(node) == Some(NodeHealth::Failed)
                || (lacks_affected_node && nodes[*node].node.is_cut_off)
        };
        let later = affected.iter().filter(|node| rollout.ring_of(node) > at && can_move(node));
        let Some(node) = later.filter(may_answer).filter(is_up).min_by_key(|node| rank(rollout, node)) else {
            continue;
        };
        record.joined.push(borrow(rollout, at, node, service));
    }

    let members: Vec<&NodeName> =
        nodes.keys().filter(|node| rollout.ring_of(node) == at && follows(health(node))).collect();
    // A node that is not affected must not let a change pass that later nodes are going to load.
    let is_at_stake =
        record.services.values().flatten().any(|node| rollout.ring_of(node) > at && follows(health(node)));
    if !is_at_stake && !members.is_empty() && members.into_iter().all(is_lost) {
        let later = nodes.keys().filter(|node| rollout.ring_of(node) > at && can_move(node));
        if let Some(node) = later.filter(|node| works(node)).min_by_key(|node| rank(rollout, node)) {
            record.joined.push(borrow(rollout, at, node, ""));
        }
    }
}

/// Moves a node into the ring `at`.
fn borrow(rollout: &mut Rollout, at: usize, node: &NodeName, subject: &str) -> JoinedRing {
    rollout.rings.iter_mut().for_each(|ring| ring.nodes.retain(|other| other != node));
    let ring = &mut rollout.rings[at];
    ring.nodes.push(node.clone());
    ring.nodes.sort();
    JoinedRing { node: node.clone(), ring: ring.name.clone(), service: subject.to_owned() }
}

pub(super) fn is_borrowed(record: &AffectedNodesRecord, node: &NodeName) -> bool {
    record.joined.iter().any(|joined| joined.node == *node)
}

/// Whether a service is failing on a node, or was left alone there.
pub(super) fn is_down(nodes: &Observations, node: &NodeName, service: &str) -> bool {
    nodes.get(node).is_some_and(|seen| seen.down.iter().any(|name| name == service_of(service)))
}

/// Whether changed services are down in the newest ring, and all of them were so before the change arrived. Any other
/// failure may be the change's, which its node is about to report. So may that of a borrowed node, which can depend
/// on a node that has the change, unless its outage is known to be older than the rollout.
pub(super) fn were_down_before(
    rollout: &Rollout,
    record: &AffectedNodesRecord,
    known_down: &Outages,
    nodes: &Observations,
) -> bool {
    let mut is_any_down = false;
    for (node, seen) in nodes.iter().filter(|(node, _)| rollout.ring_of(node) + 1 == rollout.active()) {
        for service in seen.down.iter().filter(|service| changed_on(record, node).contains(*service)) {
            let may_be_new = is_borrowed(record, node) && !known_down.contains(&(node.clone(), service.clone()));
            if may_be_new || !seen.had_failed(service) || !has_accepted(nodes, node, service) {
                return false;
            }
            is_any_down = true;
        }
    }
    is_any_down
}

/// Whether an edit, or a failure that a rollout has not caused, keeps a service's change from a node.
pub(super) fn is_blocked(nodes: &Observations, node: &NodeName, service: &str) -> bool {
    let seen = nodes.get(node).filter(|seen| seen.is_blocked());
    matches!(seen.and_then(|seen| seen.outcome_of(name_on_node(service))), Some(Outcome::Blocked(..)))
}

/// Whether a node is healthy, or is blocked only for other services.
pub(super) fn has_accepted(nodes: &Observations, node: &NodeName, service: &str) -> bool {
    let Some(seen) = nodes.get(node) else { return false };
    seen.health() == NodeHealth::Healthy || (seen.is_blocked() && !is_blocked(nodes, node, service))
}

/// Whether a ring after `at` has an affected node whose service a change could break. One that is down everywhere must
/// not keep its repair out.
pub(super) fn works_later(
    rollout: &Rollout,
    at: usize,
    service: &str,
    affected: &BTreeSet<NodeName>,
    nodes: &Observations,
) -> bool {
    let is_healthy = |node| nodes.get(node).is_some_and(|seen| seen.health() == NodeHealth::Healthy);
    affected.iter().any(|node| rollout.ring_of(node) > at && is_healthy(node) && !is_down(nodes, node, service))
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
pub(super) fn describe(record: &AffectedNodesRecord) -> Option<String> {
    let sentence = |JoinedRing { node, ring, service }: &JoinedRing| {
        if service.is_empty() {
            return format!("no node of the ring {ring} is reachable, so {node} joins it");
        }
        let service = ec_wire::text::printable(service);
        format!("no node of the ring {ring} can test the change of {service}, so {node} joins it")
    };
    (!record.joined.is_empty()).then(|| record.joined.iter().map(sentence).collect::<Vec<_>>().join("; "))
}
