//! Seeded random events, with the invariants checked after each. `ECCLUSTER_SEED=N` plays one seed.

use ec_wire::Target;
use fastrand::Rng;

use super::cluster::{Cluster, SERVICES, default};
use super::{HOLD, RINGS};

const EVENTS: usize = 60;
const NODES: usize = 5;

fn play(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut cluster = Cluster::new(NODES - 1, [RINGS, HOLD, ""][usize::try_from(seed % 3).unwrap()]);
    let mut targets: Vec<Target> = Vec::new();
    for number in 0..EVENTS {
        step(&mut cluster, &mut random, number);
        cluster.lead();
        check_serials(&cluster, &mut targets, seed);
        check_pins(&cluster, seed);
    }
    recover(&mut cluster);
    let record = &cluster.leader.view().rollouts[&default()];
    assert!(record.running.is_none() && record.stops.is_empty(), "seed {seed}: {record:?}");
    for service in SERVICES {
        assert_eq!(cluster.running(service), vec!["last"; cluster.nodes.len()], "seed {seed}");
    }
}

/// The last node is never switched off, so that each change can be tested.
fn step(cluster: &mut Cluster, random: &mut Rng, number: usize) {
    let mut below = |limit: usize| random.usize(..limit);
    let node = below(cluster.nodes.len());
    let service = SERVICES[below(2)];
    let text = format!("{} {number}", ["bad", "good", "good"][below(3)]);
    match below(16) {
        0..3 => drop(cluster.store("alice", &[(service, &text)], "Change", (below(4) == 0).then_some(90_000))),
        3 => drop(cluster.store("bob", &SERVICES.map(|service| (service, text.as_str())), "Change", None)),
        4 => drop(cluster.leader.abort("alice", &default(), Some(cluster.head()))),
        5 => cluster.leader.retry(&default()).unwrap(),
        6 => drop(cluster.leader.confirm("alice")),
        7 if node < NODES - 2 => cluster.nodes[node].is_off ^= true,
        8 if cluster.nodes.len() < NODES => cluster.join(),
        8..11 => cluster.pass(40),
        11 => cluster.settle(),
        _ => cluster.act(node),
    }
}

/// A node's serial never falls, and grows whenever its target changes.
fn check_serials(cluster: &Cluster, known: &mut Vec<Target>, seed: u64) {
    let targets: Vec<Target> = (0..cluster.nodes.len()).map(|index| cluster.target(index)).collect();
    for (before, after) in known.iter().zip(&targets) {
        assert!(before == after || before.serial < after.serial, "seed {seed}: {before:?} becomes {after:?}");
    }
    *known = targets;
}

/// Only a node of a running rollout's first ring is given a text that all nodes refuse, and no subject is in two stops.
fn check_pins(cluster: &Cluster, seed: u64) {
    let rollout = cluster.rollout();
    let stops = cluster.stops();
    for service in SERVICES {
        for (index, text) in cluster.due(service).iter().enumerate().filter(|(_, text)| text.starts_with("bad")) {
            let node = super::cluster::name(index);
            let is_first = rollout.as_ref().is_some_and(|rollout| rollout.ring_of(&node) == 0);
            let is_next =
                stops.iter().flat_map(|stop| &stop.returning).any(|returning| returning.later.contains(&node));
            assert!(is_first || is_next, "seed {seed}: {node} gets {text}: {rollout:?} {stops:?}");
        }
    }
    for (at, stop) in stops.iter().enumerate() {
        let is_apart = stops[..at].iter().all(|other| !other.pins.subjects().intersects(&stop.pins.subjects()));
        assert!(is_apart, "seed {seed}: {stops:?}");
    }
}

fn recover(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| node.is_off = false);
    cluster.commit(&SERVICES.map(|service| (service, "last")));
    for _ in 0..8 {
        cluster.settle();
        cluster.leader.confirm_all().unwrap();
        cluster.leader.retry(&default()).unwrap();
        cluster.pass(60);
    }
    cluster.settle();
}

fn play_all(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("ECCLUSTER_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    chosen.map_or(seeds, |seed| seed..seed + 1).for_each(play);
}

#[test]
fn invariants_hold() {
    play_all(0..15);
}

#[test]
#[ignore = "release tier"]
fn invariants_hold_for_many_seeds() {
    play_all(15..2000);
}
