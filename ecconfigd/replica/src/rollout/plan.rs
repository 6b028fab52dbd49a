//! The rings of a rollout, from a policy and the nodes of the subcluster.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::rollout_policy::{Ring, RolloutPolicy};
use sha2::{Digest as _, Sha256};

use crate::entry::{NodeName, RingRecord};
use crate::revisions::trees::Traits;

/// The ring for nodes that the policy does not mention.
const OTHERS: &str = "others";

/// Distributes the nodes. The last ring has all that are in no other one, so its list is empty. Other rings may be
/// empty, too: an affected node may join them.
///
/// The nodes in `together` have to get the revisions at the same time. That is in the last ring with one of them,
/// so that the other nodes have tried the revisions before.
pub(super) fn rings(
    policy: &RolloutPolicy,
    nodes: &BTreeMap<NodeName, Traits>,
    together: &BTreeSet<NodeName>,
) -> Vec<RingRecord> {
    let mut left: BTreeSet<&NodeName> = nodes.keys().collect();
    let mut rings: Vec<RingRecord> = Vec::new();
    for ring in &policy.rings {
        let chosen = if ring.is_rest() { Vec::new() } else { choose(ring, nodes, &left) };
        for node in &chosen {
            left.remove(*node);
        }
        rings.push(record(ring, chosen.into_iter().cloned().collect()));
    }
    let last = policy.rings.last().expect("a policy has a ring");
    if !last.is_rest() {
        let name = if rings.iter().any(|ring| ring.name == OTHERS) { "all-others" } else { OTHERS };
        rings.push(RingRecord { name: name.into(), hold_ms: 0, ..record(last, Vec::new()) });
    }
    let rest = rings.len() - 1;
    let is_member = |node: &NodeName| together.contains(node);
    if let Some(at) = rings.iter().rposition(|ring| ring.nodes.iter().any(is_member)) {
        let at = if left.iter().any(|node| is_member(node)) { rest } else { at };
        rings.iter_mut().for_each(|ring| ring.nodes.retain(|node| !is_member(node)));
        if at < rest {
            rings[at].nodes.extend(nodes.keys().filter(|node| is_member(node)).cloned());
            rings[at].nodes.sort();
        }
    }
    let named: usize = rings.iter().map(|ring| ring.nodes.len()).sum();
    // Without others, the last ring with nodes is also the one for nodes that join meanwhile.
    if named == nodes.len()
        && let Some(last) = rings.iter().rposition(|ring| !ring.nodes.is_empty())
    {
        rings.truncate(last + 1);
        rings[last].nodes.clear();
    }
    rings
}

/// Leaves out the rings that have no node.
pub(super) fn without_empty(mut rings: Vec<RingRecord>) -> Vec<RingRecord> {
    let rest = rings.pop();
    rings.retain(|ring| !ring.nodes.is_empty());
    rings.extend(rest);
    rings
}

fn record(ring: &Ring, mut nodes: Vec<NodeName>) -> RingRecord {
    nodes.sort();
    RingRecord {
        name: ring.name.clone(),
        nodes,
        hold_ms: ring.hold.as_millis(),
        timeout_ms: ring.timeout.as_millis(),
        max_failed: ring.max_failed,
        absent: Vec::new(),
        failing: Vec::new(),
        promoted_by: None,
    }
}

fn choose<'a>(ring: &Ring, nodes: &'a BTreeMap<NodeName, Traits>, left: &BTreeSet<&NodeName>) -> Vec<&'a NodeName> {
    let selects = |(name, traits): &(&NodeName, &Traits)| {
        ring.selects_all()
            || ring.nodes.contains(name.as_str())
            || !ring.labels.is_disjoint(&traits.labels)
            || traits.groups.iter().any(|group| ring.groups.contains(group))
    };
    let matching: Vec<&NodeName> = nodes.iter().filter(selects).map(|(name, _)| name).collect();
    let count = match ring.percent {
        None => matching.len(),
        Some(percent) => (matching.len() * percent as usize).div_ceil(100),
    };
    let mut free: Vec<&NodeName> = matching.into_iter().filter(|node| left.contains(node)).collect();
    if ring.percent.is_some() {
        // Names are often numbered by rack; a share should have nodes of all racks, and the same ones each time.
        free.sort_by_cached_key(|node| Sha256::digest(node.as_str()));
    }
    free.truncate(count);
    free
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn node(number: usize) -> NodeName {
        format!("n{number:02}").parse().unwrap()
    }

    /// `NAME: NODES`, with `*` for the last ring.
    fn planned(policy: &str, together: &[usize]) -> Vec<String> {
        let traits = |number: usize| Traits {
            labels: BTreeSet::from([format!("rack{}", number % 2)]),
            groups: if number < 3 { vec!["relays".into()] } else { Vec::new() },
        };
        let nodes = (0..10).map(|number| (node(number), traits(number))).collect();
        let together = together.iter().map(|number| node(*number)).collect();
        let rings = without_empty(rings(&RolloutPolicy::parse(policy.as_bytes()).unwrap(), &nodes, &together));
        let (last, others) = rings.split_last().unwrap();
        assert!(last.nodes.is_empty() && others.iter().all(|ring| !ring.nodes.is_empty()), "{rings:?}");
        let list = |ring: &RingRecord| ring.nodes.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(" ");
        let shown = others.iter().map(|ring| format!("{}: {}", ring.name, list(ring)));
        shown.chain([format!("{}: *", last.name)]).collect()
    }

    #[test]
    fn nodes_are_in_the_first_ring_that_selects_them() {
        let ring = |name: &str, rest: &str| format!("[[ring]]\nname = \"{name}\"\n{rest}\n");
        let canary = ring("canary", "nodes = [\"n01\", \"gone\"]");
        for (policy, expected) in [
            (canary.clone(), vec!["canary: n01", "others: *"]),
            (canary.clone() + &ring("all", ""), vec!["canary: n01", "all: *"]),
            (
                canary.clone() + &ring("relays", "groups = [\"relays\"]"),
                vec!["canary: n01", "relays: n00 n02", "others: *"],
            ),
            (ring("odd", "labels = [\"rack1\"]"), vec!["odd: n01 n03 n05 n07 n09", "others: *"]),
            (ring("none", "labels = [\"x\"]") + &ring("all", ""), vec!["all: *"]),
            (ring("one", "labels = [\"rack0\", \"rack1\"]"), vec!["one: *"]),
        ] {
            assert_eq!(planned(&policy, &[]), expected, "{policy}");
        }
    }

    #[test]
    fn shares_are_of_all_selected_nodes() {
        let sizes = |policy: &str| {
            let rings = planned(policy, &[]);
            rings.iter().map(|ring| ring.split(' ').count() - 1).collect::<Vec<_>>()
        };
        assert_eq!(sizes("[[ring]]\npercent = 15\n[[ring]]\npercent = 50\n"), [2, 5, 1]);
        assert_eq!(sizes("[[ring]]\npercent = 50\nlabels = [\"rack1\"]\n"), [3, 1]);
    }

    #[test]
    fn members_of_duravip_share_a_ring() {
        let policy =
            "[[ring]]\nname = \"a\"\nnodes = [\"n01\", \"n05\"]\n[[ring]]\nname = \"b\"\nnodes = [\"n02\", \"n06\"]\n";
        assert_eq!(planned(policy, &[1, 2]), ["a: n05", "b: n01 n02 n06", "others: *"]);
        assert_eq!(planned(policy, &[1, 9]), ["a: n05", "b: n02 n06", "others: *"]);
        assert_eq!(planned(policy, &(0..10).collect::<Vec<_>>()), ["others: *"]);
    }
}
