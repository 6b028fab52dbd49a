//! Rollouts without a policy.

use ec_wire::RolloutStage;

use super::cluster::{Cluster, name};

/// The numbers of the nodes in each ring.
fn rings(cluster: &Cluster) -> Vec<String> {
    let numbers = |nodes: &std::collections::BTreeSet<crate::entry::NodeName>| {
        nodes.iter().map(|node| &node.as_str()[1..]).collect()
    };
    cluster.rollout().unwrap().rings.iter().map(|ring| numbers(&ring.nodes)).collect()
}

#[test]
fn rings_are_one_node_half_and_the_rest() {
    for (count, expected) in
        [(1, vec!["0"]), (2, vec!["0", "1"]), (3, vec!["0", "1", "2"]), (8, vec!["0", "123", "4567"])]
    {
        let mut cluster = Cluster::new(count, "");
        cluster.commit(&[("web", "new")]);
        assert_eq!(rings(&cluster), expected);
        cluster.settle();
        assert_eq!(cluster.running("web"), vec!["new"; count]);
    }
}

#[test]
fn node_with_its_own_version_tests_no_shared_file() {
    let mut cluster = Cluster::new(3, "");
    cluster.commit(&[("web", "new"), ("n0/web", "own")]);
    assert_eq!(rings(&cluster), ["1", "0", "2"]);
}

#[test]
fn bad_commit_reaches_one_node() {
    let mut cluster = Cluster::new(3, "");
    cluster.commit(&[("web", "bad")]);
    cluster.settle();
    assert_eq!(cluster.have_tried("bad"), [0]);
    assert_eq!(cluster.shown(), ["r2: ring first: n0: check of web failed; web stays at r1 on all nodes"]);
    assert_eq!(cluster.stops()[0].reached, [name(0)].into());
}

#[test]
fn silent_and_failing_nodes_go_last() {
    let mut cluster = Cluster::new(5, "");
    cluster.nodes[0].is_off = true;
    cluster.nodes[1].down.insert("web");
    cluster.act(1);
    cluster.pass(3600);
    cluster.commit(&[("web", "new")]);
    assert_eq!(rings(&cluster), ["2", "3", "014"]);
}

#[test]
fn only_a_restart_before_another_ring_holds() {
    let mut cluster = Cluster::new(2, "");
    cluster.commit(&[("web", "restart")]);
    cluster.settle();
    cluster.pass(9);
    assert_eq!(cluster.due("web"), ["restart", "first"]);
    cluster.pass(1);
    cluster.settle();
    assert_eq!((cluster.rollout(), cluster.running("web")), (None, vec!["restart".to_owned(); 2]));

    let mut alone = Cluster::new(1, "");
    alone.commit(&[("web", "restart")]);
    alone.settle();
    assert_eq!(alone.rollout(), None);
}

#[test]
fn slow_node_has_no_timeout() {
    let mut cluster = Cluster::new(2, "");
    let revision = cluster.commit(&[("web", "new")]);
    cluster.pass(7200);
    assert_eq!(cluster.stage(revision), RolloutStage::Running);
}

#[test]
fn service_that_stays_down_is_pinned_after_a_minute() {
    let mut cluster = Cluster::new(2, "");
    for node in &mut cluster.nodes {
        node.down.insert("web");
    }
    cluster.settle();
    let revision = cluster.commit(&[("web", "no fix")]);
    cluster.settle();
    cluster.pass(59);
    assert_eq!(cluster.stage(revision), RolloutStage::Running);
    cluster.pass(1);
    assert_eq!((cluster.stage(revision), cluster.have_tried("no fix")), (RolloutStage::Stopped, vec![0]));
}

#[test]
fn commit_without_a_subject_is_stable_with_its_entry() {
    let mut cluster = Cluster::new(2, "");
    let revision = cluster.store_unused();
    assert_eq!(cluster.target(1).repos["default"].revision, revision);
}

#[test]
fn unused_file_takes_no_earlier_commit_along() {
    let mut cluster = Cluster::new(2, "");
    cluster.store("alice", &[("web", "bad")], "Change", None);
    cluster.store_unused();
    assert_eq!(cluster.due("web"), ["first"; 2]);
}

#[test]
fn remedy_names_each_commit_that_may_have_failed() {
    let mut cluster = Cluster::new(2, "");
    cluster.store("alice", &[("web", "bad")], "Change", None);
    cluster.store("bob", &[("web", "bad too")], "Change", None);
    cluster.settle();
    let remedy = cluster.remedy();
    assert!(remedy.contains("`eccfg revert --commit r3` and `eccfg revert --commit r2`"), "{remedy}");
}
