//! The rules of rollouts, each as a short story.
#![allow(clippy::unwrap_used)]

mod cluster;
mod decisions;
mod default_rings;
mod random;
mod revocations;
mod upgrade;

use ec_wire::RolloutStage;

use self::cluster::{Cluster, default, name};
use crate::entry::Author;

/// `n0` goes first, then `n1`, then the rest.
const RINGS: &str = "[[ring]]\nname = \"one\"\nnodes = [\"n0\"]\n[[ring]]\nname = \"two\"\nnodes = [\"n1\"]\n";
/// `n0` holds for a minute.
const HOLD: &str = "[[ring]]\nname = \"one\"\nnodes = [\"n0\"]\nhold = \"1m\"\n";

#[test]
fn good_commit_goes_ring_by_ring() {
    let mut cluster = Cluster::new(3, RINGS);
    let revision = cluster.commit(&[("web", "new")]);
    for (index, expected) in [["new", "first", "first"], ["new", "new", "first"], ["new"; 3]].into_iter().enumerate() {
        assert_eq!(cluster.due("web"), expected);
        assert_eq!(cluster.stage(revision), RolloutStage::Running);
        cluster.act(index);
        cluster.lead();
    }
    assert_eq!(cluster.stage(revision), RolloutStage::Done);
}

#[test]
fn failure_pins_its_service_and_commits_nothing() {
    let mut cluster = Cluster::new(3, RINGS);
    let bad = cluster.store("alice", &[("web", "bad")], "Change", None);
    let good = cluster.store("bob", &[("db", "new")], "Change", None);
    cluster.settle();
    assert_eq!(cluster.have_tried("bad"), [0]);
    assert_eq!(cluster.due("web"), ["first"; 3]);
    assert_eq!(cluster.running("db"), ["new"; 3]);
    assert_eq!([bad, good].map(|revision| cluster.stage(revision)), [RolloutStage::Stopped, RolloutStage::Done]);
    assert_eq!(cluster.head(), good);
    assert_eq!(cluster.shown(), ["r2: ring one: n0: check of web failed; web stays at r1 on all nodes"]);
}

#[test]
fn commit_ties_its_services() {
    let mut cluster = Cluster::new(3, RINGS);
    cluster.commit(&[("web", "bad"), ("db", "new")]);
    cluster.settle();
    assert_eq!(cluster.running("db"), ["first"; 3]);
}

#[test]
fn fix_takes_the_stop_along() {
    let mut cluster = Cluster::new(3, RINGS);
    let bad = cluster.commit(&[("web", "bad"), ("db", "new")]);
    cluster.settle();
    let fix = cluster.commit(&[("web", "fixed")]);
    assert_eq!(cluster.due("db"), ["new", "first", "first"]);
    cluster.settle();
    assert_eq!([cluster.running("web"), cluster.running("db")], [["fixed"; 3], ["new"; 3]]);
    assert_eq!([bad, fix].map(|revision| cluster.stage(revision)), [RolloutStage::Replaced, RolloutStage::Done]);
    assert_eq!((cluster.have_tried("bad"), cluster.stops()), (vec![0], Vec::new()));
}

#[test]
fn failed_fix_returns_to_the_oldest_pin() {
    let mut cluster = Cluster::new(3, RINGS);
    for text in ["bad", "bad again"] {
        cluster.commit(&[("web", text)]);
        cluster.settle();
    }
    assert_eq!(cluster.shown(), ["r3: ring one: n0: check of web failed; web stays at r1 on all nodes"]);
}

#[test]
fn equal_plan_ends_a_pin_without_rings() {
    let mut cluster = Cluster::new(3, HOLD);
    let bad = cluster.commit(&[("web", "bad")]);
    cluster.settle();
    cluster.store("alice", &[("web", "first")], "Revert r2", None);
    cluster.lead();
    assert_eq!((cluster.rollout(), cluster.stops()), (None, Vec::new()));
    assert_eq!(cluster.stage(bad), RolloutStage::Reverted);
}

#[test]
fn failed_node_goes_first_with_the_fix() {
    let mut cluster = Cluster::new(3, RINGS);
    cluster.commit(&[("web", "bad on n1")]);
    cluster.settle();
    cluster.commit(&[("web", "fixed")]);
    assert_eq!(cluster.due("web"), ["fixed", "fixed", "first"]);
}

#[test]
fn working_nodes_roll_back_half_at_a_time() {
    let mut cluster = Cluster::new(3, RINGS);
    cluster.commit(&[("web", "bad on n2")]);
    for index in 0..3 {
        cluster.act(index);
        cluster.lead();
    }
    assert_eq!(cluster.due("web"), ["bad on n2", "first", "first"]);
    cluster.settle();
    assert_eq!(cluster.running("web"), ["first"; 3]);
}

#[test]
fn node_that_was_away_has_its_pin_at_once() {
    let mut cluster = Cluster::new(7, "[[ring]]\nnodes = [\"n6\"]\n");
    cluster.nodes[0].is_off = true;
    cluster.pass(3600);
    cluster.commit(&[("web", "bad on n2 n3 n4 n5")]);
    for index in [6, 1, 2, 3, 4, 5] {
        cluster.act(index);
        cluster.lead();
    }
    assert_eq!((cluster.stops().len(), cluster.due("web")[0].as_str()), (1, "first"));
}

#[test]
fn few_failures_in_the_last_ring_pin_only_their_nodes() {
    let mut cluster = Cluster::new(5, RINGS);
    cluster.commit(&[("web", "bad on n3")]);
    cluster.settle();
    assert_eq!(cluster.shown(), ["r2: ring others: n3: check of web failed; web stays at r1 on n3"]);
    assert_eq!(cluster.due("web")[2..], ["bad on n3", "first", "bad on n3"]);

    let mut cluster = Cluster::new(5, RINGS);
    cluster.commit(&[("web", "bad on n3 and n4")]);
    cluster.settle();
    assert_eq!(cluster.running("web"), ["first"; 5]);
}

#[test]
fn joining_node_gets_the_pin() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.commit(&[("web", "bad")]);
    cluster.settle();
    cluster.join();
    cluster.settle();
    assert_eq!((cluster.running("web"), cluster.have_tried("bad")), (vec!["first".to_owned(); 3], vec![0]));
    cluster.commit(&[("web", "fixed")]);
    cluster.settle();
    assert_eq!(cluster.running("web"), ["fixed"; 3]);
}

#[test]
fn commit_restarts_the_first_ring_once() {
    let mut cluster = Cluster::new(2, HOLD);
    for text in ["wrong", "better", "right"] {
        cluster.commit(&[("web", text)]);
        cluster.settle();
    }
    assert_eq!(cluster.running("web"), ["better", "first"]);
    cluster.pass(60);
    assert_eq!(cluster.due("web"), ["better", "better"]);
}

#[test]
fn commit_to_another_service_waits() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.commit(&[("web", "new")]);
    let queued = cluster.commit(&[("db", "new")]);
    cluster.settle();
    assert_eq!((cluster.stage(queued), cluster.have_tried("new")), (RolloutStage::Waiting, vec![0]));
    assert_eq!(cluster.running("db"), ["first"; 2]);
}

#[test]
fn queued_revert_keeps_its_commit_from_further_rings() {
    let mut cluster = Cluster::new(3, RINGS);
    cluster.commit(&[("web", "harmful")]);
    cluster.act(0);
    cluster.lead();
    cluster.store("alice", &[("web", "first")], "Revert r2", None);
    cluster.settle();
    assert_eq!((cluster.have_tried("harmful"), cluster.stops()), (vec![0], Vec::new()));
}

#[test]
fn node_that_was_away_or_failing_goes_last_and_stops_nothing() {
    for is_off in [true, false] {
        let mut cluster = Cluster::new(3, RINGS);
        cluster.nodes[0].down.insert("web");
        cluster.act(0);
        cluster.nodes[0].is_off = is_off;
        let revision = cluster.commit(&[("web", "bad on n0")]);
        assert_eq!(cluster.due("web"), ["first", "bad on n0", "first"]);
        cluster.settle();
        assert_eq!(cluster.stage(revision), RolloutStage::Done);
    }
}

#[test]
fn fix_of_a_service_that_fails_everywhere_is_tested() {
    let mut cluster = Cluster::new(3, RINGS);
    for index in 0..3 {
        cluster.nodes[index].down.insert("web");
        cluster.act(index);
    }
    cluster.commit(&[("web", "useless")]);
    cluster.settle();
    cluster.pass(600);
    assert_eq!(cluster.have_tried("useless"), [0]);
    assert_eq!(
        cluster.shown(),
        ["r2: no node of the ring one has proven the change of web; web stays at r1 on all nodes"]
    );
}

#[test]
fn blocked_canary_is_replaced() {
    let mut cluster = Cluster::new(3, HOLD);
    cluster.nodes[0].edited.insert("web");
    cluster.commit(&[("web", "new")]);
    cluster.settle();
    assert_eq!(cluster.running("web"), ["first", "new", "first"]);
}

#[test]
fn silence_counts_only_after_the_fetch() {
    let mut cluster = Cluster::new(3, HOLD);
    cluster.commit(&[("web", "new")]);
    cluster.nodes[0].is_off = true;
    cluster.settle();
    assert_eq!((cluster.have_tried("new"), cluster.stops()), (vec![1], Vec::new()));

    let mut cluster = Cluster::new(3, HOLD);
    cluster.commit(&[("web", "deadly")]);
    cluster.settle();
    cluster.nodes[0].is_off = true;
    cluster.settle();
    assert_eq!(cluster.shown(), ["r2: ring one: n0: it is silent; web stays at r1 on all nodes"]);
}

#[test]
fn silence_of_many_pins_all() {
    let mut cluster = Cluster::new(4, HOLD);
    cluster.commit(&[("web", "gateway")]);
    cluster.settle();
    cluster.nodes[2].is_off = true;
    cluster.nodes[3].is_off = true;
    cluster.settle();
    assert_eq!(cluster.shown(), ["r2: n2, n3 fell silent during the rollout; web stays at r1 on all nodes"]);
}

#[test]
fn node_that_hangs_fails_at_the_timeout() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.commit(&[("web", "slow")]);
    cluster.pass(599);
    assert_eq!(cluster.stops(), []);
    cluster.pass(1);
    assert_eq!(cluster.stops()[0].reason(), "ring one: n0: it has not finished within 10m");
}

#[test]
fn tolerated_failure_pins_nothing() {
    let mut cluster = Cluster::new(3, "[[ring]]\nnodes = [\"n0\", \"n1\"]\nmax_failed = 1\n");
    let revision = cluster.commit(&[("web", "bad on n0")]);
    cluster.settle();
    assert_eq!(cluster.stage(revision), RolloutStage::Done);

    cluster.commit(&[("db", "bad")]);
    cluster.settle();
    assert_eq!(cluster.have_tried("bad"), [0, 1]);
}

#[test]
fn commit_of_the_cluster_passes_a_hold_and_a_pin() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.commit(&[("db", "bad")]);
    cluster.settle();
    cluster.commit(&[("web", "new")]);
    cluster.settle();
    let rollout = cluster.rollout().unwrap();
    cluster.leader.commit_as(Author::of_cluster("c"), "global", "cluster.toml", "[node.n9]\n").unwrap();
    cluster.settle();
    for index in 0..2 {
        let target = cluster.target(index);
        assert_eq!([&target.repos, &target.pins["db"]].map(|heads| heads["global"].revision), [2, 2]);
    }
    assert_eq!(cluster.rollout().unwrap().healthy_clock_ms, rollout.healthy_clock_ms);
    assert_eq!(cluster.due("web"), ["new", "first"]);
}

#[test]
fn agent_of_the_previous_release_gets_no_pinned_target() {
    let mut cluster = Cluster::new(2, HOLD);
    let stable_of = |cluster: &Cluster| {
        let assignment = super::stable_assignment(&cluster.leader.view(), &default(), &name(0), 0);
        assignment.map(|assignment| assignment.target.repos["default"].revision)
    };
    cluster.commit(&[("web", "bad")]);
    assert_eq!(stable_of(&cluster), Some(1));
    cluster.settle();
    assert_eq!(stable_of(&cluster), None);
}

#[test]
fn node_that_joins_during_the_only_hold_waits() {
    let mut cluster = Cluster::new(1, "[[ring]]\nnodes = ['n0']\nhold = '1m'");
    cluster.commit(&[("web", "new")]);
    cluster.settle();
    cluster.join();
    assert_eq!(cluster.due("web"), ["new", "first"]);
    cluster.pass(60);
    assert_eq!(cluster.due("web"), ["new", "new"]);
}
