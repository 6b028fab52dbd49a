//! The rings of a rollout, from a policy and the affected nodes.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::rollout_policy::{self, DEFAULT_HOLD, DEFAULT_TIMEOUT, RolloutPolicy};
use sha2::{Digest as _, Sha256};

use crate::entry::{NodeName, Ring, Rollout};
use crate::revisions::trees::Traits;

/// The ring for nodes that the policy does not mention.
const OTHERS: &str = "others";

/// Distributes the affected nodes of a rollout. Rings may be empty, because the first may still borrow nodes.
///
/// The nodes in `first` go first, and those in `last` or with an excused subject last. Subjects that change together are in the
/// last ring with one of them, so that the other nodes have tried the revisions before.
pub(super) fn rings(
    policy: Option<&RolloutPolicy>,
    nodes: &BTreeMap<NodeName, Traits>,
    rollout: &Rollout,
    first: &BTreeSet<NodeName>,
    last: &BTreeSet<NodeName>,
) -> Vec<Ring> {
    let affected = rollout.subjects().nodes();
    let mut rings = match policy {
        Some(policy) => of_policy(policy, nodes),
        None => vec![
            Ring { hold_ms: DEFAULT_HOLD.as_millis(), ..default_ring("first", BTreeSet::new()) },
            default_ring("rest", affected.clone()),
        ],
    };
    let end = rings.len() - 1;
    move_to(&mut rings, end, &(&rollout.excused.nodes() | last));
    move_to(&mut rings, 0, first);
    let together = &rollout.together.nodes() & &affected;
    if let Some(at) = rings.iter().rposition(|ring| !ring.nodes.is_disjoint(&together)) {
        move_to(&mut rings, at, &together);
    }
    for ring in &mut rings {
        ring.nodes.retain(|node| affected.contains(node));
    }
    rings
}

/// Puts a ring between the two default ones, with half of the nodes that each service has left. `candidates` may be in it, and
/// are in the order of preference.
pub(super) fn insert_half(rollout: &mut Rollout, candidates: &[NodeName]) {
    let mut left = rollout.subjects();
    left.retain(|_, node| candidates.contains(node));
    let mut free: BTreeMap<&str, usize> =
        left.by_service().map(|(service, nodes)| (service, nodes.len() / 2)).collect();
    let mut half = BTreeSet::new();
    for node in candidates {
        let services: Vec<&str> = left.on(node).collect();
        if !services.is_empty() && services.iter().all(|service| free[service] > 0) {
            for service in services {
                free.insert(service, free[service] - 1);
            }
            half.insert(node.clone());
        }
    }
    if !half.is_empty() {
        rollout.rings.insert(1, default_ring("half", BTreeSet::new()));
        move_to(&mut rollout.rings, 1, &half);
    }
}

/// Its timeout is only for a node that reboots.
fn default_ring(name: &str, nodes: BTreeSet<NodeName>) -> Ring {
    let timeout_ms = DEFAULT_TIMEOUT.as_millis();
    Ring { name: name.to_owned(), nodes, hold_ms: 0, timeout_ms, max_failed: 0, is_promoted: false }
}

pub(super) fn move_to(rings: &mut [Ring], at: usize, nodes: &BTreeSet<NodeName>) {
    for ring in &mut *rings {
        ring.nodes.retain(|node| !nodes.contains(node));
    }
    rings[at].nodes.extend(nodes.iter().cloned());
}

/// Distributes all nodes, so that a node is in the same ring whatever changes.
fn of_policy(policy: &RolloutPolicy, nodes: &BTreeMap<NodeName, Traits>) -> Vec<Ring> {
    let mut left: BTreeSet<&NodeName> = nodes.keys().collect();
    let mut rings = Vec::new();
    for ring in &policy.rings {
        let chosen = choose(ring, nodes, &left);
        for node in &chosen {
            left.remove(*node);
        }
        rings.push(Ring {
            name: ring.name.clone(),
            nodes: chosen.into_iter().cloned().collect(),
            hold_ms: ring.hold.as_millis(),
            timeout_ms: ring.timeout.as_millis(),
            max_failed: ring.max_failed,
            is_promoted: false,
        });
    }
    if policy.rings.last().is_some_and(rollout_policy::Ring::is_rest) {
        return rings;
    }
    let name = if rings.iter().any(|ring| ring.name == OTHERS) { "all-others" } else { OTHERS };
    rings.push(Ring {
        name: name.to_owned(),
        nodes: left.into_iter().cloned().collect(),
        hold_ms: 0,
        timeout_ms: rings.last().map_or(DEFAULT_TIMEOUT.as_millis(), |last| last.timeout_ms),
        max_failed: rings.last().map_or(0, |last| last.max_failed),
        is_promoted: false,
    });
    rings
}

fn choose<'a>(
    ring: &rollout_policy::Ring,
    nodes: &'a BTreeMap<NodeName, Traits>,
    left: &BTreeSet<&NodeName>,
) -> Vec<&'a NodeName> {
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
    use crate::entry::Change;

    fn node(number: usize) -> NodeName {
        format!("n{number:02}").parse().unwrap()
    }

    /// A rollout that changes `web` on the first nodes.
    fn affecting(count: usize) -> Rollout {
        let mut change = Change::default();
        (0..count).for_each(|number| change.subjects.insert("web", &node(number)));
        Rollout { changes: vec![change], ..Rollout::default() }
    }

    /// `NAME: NUMBERS` for each ring with nodes.
    fn planned(policy: &str, rollout: &Rollout, first: &[usize]) -> Vec<String> {
        let traits = |number: usize| Traits {
            labels: BTreeSet::from([format!("rack{}", number % 2)]),
            groups: if number < 3 { vec!["relays".into()] } else { Vec::new() },
        };
        let nodes = (0..10).map(|number| (node(number), traits(number))).collect();
        let policy = RolloutPolicy::parse(policy.as_bytes()).unwrap();
        let rings = rings(Some(&policy), &nodes, rollout, &first.iter().copied().map(node).collect(), &BTreeSet::new());
        let numbers = |ring: &Ring| ring.nodes.iter().map(|node| &node.as_str()[2..]).collect::<String>();
        rings
            .iter()
            .filter(|ring| !ring.nodes.is_empty())
            .map(|ring| format!("{}: {}", ring.name, numbers(ring)))
            .collect()
    }

    const TWO_RINGS: &str =
        "[[ring]]\nname = \"a\"\nnodes = [\"n01\", \"n05\"]\n[[ring]]\nname = \"b\"\nnodes = [\"n02\", \"n06\"]\n";

    #[test]
    fn nodes_are_in_the_first_ring_that_selects_them() {
        let ring = |name: &str, rest: &str| format!("[[ring]]\nname = \"{name}\"\n{rest}\n");
        let canary = ring("canary", "nodes = [\"n01\", \"gone\"]");
        for (policy, expected) in [
            (canary.clone(), vec!["canary: 1", "others: 023456789"]),
            (canary.clone() + &ring("all", ""), vec!["canary: 1", "all: 023456789"]),
            (canary + &ring("relays", "groups = [\"relays\"]"), vec!["canary: 1", "relays: 02", "others: 3456789"]),
            (ring("odd", "labels = [\"rack1\"]"), vec!["odd: 13579", "others: 02468"]),
            (ring("none", "labels = [\"x\"]") + &ring("all", ""), vec!["all: 0123456789"]),
        ] {
            assert_eq!(planned(&policy, &affecting(10), &[]), expected, "{policy}");
        }
    }

    #[test]
    fn shares_are_of_all_selected_nodes() {
        let sizes = |policy: &str| {
            let rings = planned(policy, &affecting(10), &[]);
            rings.iter().map(|ring| ring.split_once(' ').unwrap().1.len()).collect::<Vec<_>>()
        };
        assert_eq!(sizes("[[ring]]\npercent = 15\n[[ring]]\npercent = 50\n"), [2, 5, 3]);
        assert_eq!(sizes("[[ring]]\npercent = 50\nlabels = [\"rack1\"]\n"), [3, 7]);
    }

    #[test]
    fn rings_have_only_affected_nodes() {
        assert_eq!(planned(TWO_RINGS, &affecting(4), &[]), ["a: 1", "b: 2", "others: 03"]);
    }

    #[test]
    fn failed_node_goes_first_and_excused_one_last() {
        let mut rollout = affecting(7);
        rollout.excused.insert("web", &node(1));
        assert_eq!(planned(TWO_RINGS, &rollout, &[3]), ["a: 35", "b: 26", "others: 014"]);
    }

    #[test]
    fn members_of_duravip_share_a_ring() {
        let with = |members: [usize; 2]| Rollout {
            together: members.map(node).iter().map(|member| ("web", member)).collect(),
            ..affecting(10)
        };
        assert_eq!(planned(TWO_RINGS, &with([1, 2]), &[]), ["a: 5", "b: 126", "others: 034789"]);
        assert_eq!(planned(TWO_RINGS, &with([1, 9]), &[]), ["a: 5", "b: 26", "others: 0134789"]);
    }
}
