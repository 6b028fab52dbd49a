//! What people decide: aborts, retries, pauses and confirmations.

use ec_wire::RolloutStage;

use super::cluster::{Cluster, default, name};
use super::{HOLD, RINGS};
use crate::rollout::stages;

const CONFIRM_MS: Option<u64> = Some(100_000);

fn abort(cluster: &mut Cluster, revision: Option<u64>) -> Vec<u64> {
    let aborted = cluster.leader.abort("alice", &default(), revision).unwrap();
    cluster.settle();
    aborted.into_values().flatten().collect()
}

fn retry(cluster: &mut Cluster) {
    cluster.leader.retry(&default()).unwrap();
    cluster.settle();
}

#[test]
fn only_a_retry_or_a_revert_ends_an_abort() {
    let mut cluster = Cluster::new(2, HOLD);
    let harmful = cluster.commit(&[("web", "harmful")]);
    cluster.settle();
    assert_eq!(abort(&mut cluster, None), [harmful]);
    let later = cluster.commit(&[("web", "later"), ("db", "later")]);
    cluster.settle();
    assert_eq!((cluster.stage(later), cluster.have_tried("later")), (RolloutStage::Stopped, Vec::new()));
    assert_eq!(cluster.shown(), ["r2: aborted by alice; db, web stay at r1 on all nodes"]);

    retry(&mut cluster);
    assert_eq!(cluster.running("db"), ["later", "first"]);
}

#[test]
fn revert_of_an_aborted_commit_releases_those_that_joined() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.store("alice", &[("web", "harmful")], "Change", None);
    cluster.commit(&[("db", "new")]);
    assert_eq!(abort(&mut cluster, None), [2, 3]);
    cluster.store("alice", &[("web", "first")], "Revert r2", None);
    cluster.settle();
    assert_eq!(cluster.shown(), ["r3: aborted by alice; db stays at r1 on all nodes"]);
    cluster.store("alice", &[("db", "first")], "Revert r3", None);
    cluster.settle();
    assert_eq!(cluster.stops(), []);
}

#[test]
fn abort_of_a_queued_commit_spares_the_running_one() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.commit(&[("web", "new")]);
    cluster.leader.pause("alice", &default()).unwrap();
    let queued = cluster.commit(&[("web", "harmful")]);
    assert_eq!(abort(&mut cluster, Some(queued)), [queued]);
    cluster.leader.resume(&default()).unwrap();
    cluster.settle();
    cluster.pass(60);
    cluster.settle();
    assert_eq!((cluster.running("web"), cluster.have_tried("harmful")), (vec!["new".to_owned(); 2], Vec::new()));
    assert_eq!(cluster.shown(), ["r3: aborted by alice; web stays at r2 on all nodes"]);
}

#[test]
fn pause_holds_the_next_ring_and_promote_passes_it() {
    let mut cluster = Cluster::new(2, HOLD);
    let revision = cluster.commit(&[("web", "new")]);
    cluster.leader.pause("alice", &default()).unwrap();
    cluster.settle();
    cluster.pass(3600);
    assert_eq!((cluster.stage(revision), cluster.have_tried("new")), (RolloutStage::Paused, vec![0]));
    cluster.leader.promote(&default()).unwrap();
    cluster.lead();
    assert_eq!(cluster.due("web"), ["new"; 2]);
}

#[test]
fn commit_without_the_permissions_of_a_stop_joins_it() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.commit(&[("web", "bad")]);
    cluster.settle();
    cluster.leader.limited.insert("intern".to_owned());
    let fix = cluster.store("intern", &[("web", "fixed")], "Change", None);
    cluster.settle();
    assert_eq!((cluster.stage(fix), cluster.have_tried("fixed")), (RolloutStage::Stopped, Vec::new()));
}

#[test]
fn time_for_a_confirmation_begins_in_the_last_ring() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.store("alice", &[("web", "risky")], "Change", Some(30_000));
    cluster.settle();
    cluster.pass(59);
    let timers = cluster.leader.target(&name(0)).unwrap().timers;
    assert_eq!(timers.unconfirmed[0].remaining_ms, Some(30_000));
    cluster.pass(1);
    cluster.settle();
    cluster.pass(29);
    assert_eq!(cluster.running("web"), ["risky"; 2]);
    cluster.pass(1);
    assert_eq!(cluster.due("web"), ["first"; 2]);
    assert_eq!(cluster.shown(), ["r2: it was not confirmed within 30s; web stays at r1 on all nodes"]);
}

#[test]
fn one_confirmation_is_enough() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.store("alice", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    assert!(cluster.leader.confirm("bob").unwrap_err().to_string().contains("name the revision"));
    assert_eq!(cluster.leader.confirm("alice").unwrap(), [(default(), 2)].into());
    for _ in 0..2 {
        cluster.pass(1000);
        cluster.settle();
    }
    assert_eq!(cluster.running("web"), ["risky"; 2]);
}

#[test]
fn missed_confirmation_pins_what_was_built_on_it() {
    let mut cluster = Cluster::new(2, "");
    cluster.store("alice", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    cluster.commit(&[("db", "new")]);
    cluster.settle();
    cluster.commit(&[("web", "later"), ("db", "later")]);
    cluster.settle();
    cluster.pass(100);
    assert_eq!([cluster.due("web"), cluster.due("db")], [["first"; 2], ["new"; 2]]);

    cluster.settle();
    retry(&mut cluster);
    assert_eq!(cluster.running("web"), ["later"; 2]);
    cluster.pass(100);
    assert_eq!(cluster.due("web"), ["first"; 2], "a retry needs another confirmation");
}

#[test]
fn missed_confirmation_of_a_fix_skips_the_failed_revision() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.commit(&[("web", "bad")]);
    cluster.settle();
    cluster.store("alice", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    cluster.pass(100);
    assert_eq!(cluster.due("web"), ["first"; 2]);
}

#[test]
fn confirmation_of_a_fix_covers_the_commit_that_failed() {
    let mut cluster = Cluster::new(2, "");
    for text in ["bad", "fixed"] {
        cluster.store("alice", &[("web", text)], "Change", CONFIRM_MS);
        cluster.settle();
    }
    assert_eq!(cluster.leader.confirm("alice").unwrap(), [(default(), 3)].into());
    cluster.pass(1000);
    assert_eq!(cluster.due("web"), ["fixed"; 2]);
    assert!(cluster.leader.view().rollouts[&default()].is_quiet());
}

#[test]
fn queued_commit_cannot_be_confirmed() {
    let mut cluster = Cluster::new(2, HOLD);
    cluster.commit(&[("db", "new")]);
    cluster.store("bob", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    assert!(cluster.leader.confirm("bob").unwrap_err().to_string().contains("no node has r3 of default"));
}

#[test]
fn failed_fix_keeps_the_time_of_a_commit_that_other_nodes_run() {
    let mut cluster = Cluster::new(5, RINGS);
    cluster.store("alice", &[("web", "bad on n4")], "Change", CONFIRM_MS);
    cluster.settle();
    cluster.commit(&[("web", "bad")]);
    cluster.settle();
    assert_eq!(cluster.due("web")[3..], ["bad on n4", "first"]);
    cluster.pass(100);
    assert_eq!(cluster.due("web"), ["first"; 5]);
}

#[test]
fn aborted_revert_keeps_the_time_of_its_commit() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.store("alice", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    let revert = cluster.store("alice", &[("web", "first")], "Revert r2", None);
    cluster.lead();
    abort(&mut cluster, Some(revert));
    assert_eq!(cluster.due("web"), ["risky"; 2]);
    cluster.pass(100);
    assert_eq!(cluster.due("web"), ["first"; 2]);
}

#[test]
fn revision_that_most_nodes_keep_cannot_be_aborted() {
    let mut cluster = Cluster::new(5, RINGS);
    let revision = cluster.commit(&[("web", "bad on n4")]);
    cluster.settle();
    let before = cluster.stops();
    assert_eq!(abort(&mut cluster, Some(revision)), Vec::<u64>::new());
    assert_eq!(cluster.stops(), before);
}

#[test]
fn remedy_names_what_is_left_to_revert() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.store("alice", &[("web", "harmful")], "Change", None);
    cluster.commit(&[("web", "harmful"), ("db", "new")]);
    abort(&mut cluster, None);
    assert!(cluster.remedy().starts_with("run `eccfg revert --commit r3` and `eccfg revert --commit r2`, or"));
    cluster.store("alice", &[("db", "first")], "Revert r3", None);
    cluster.settle();
    assert!(cluster.remedy().starts_with("run `eccfg revert --commit r2`, or"), "{}", cluster.remedy());
}

#[test]
fn revert_without_the_permissions_of_its_ties_leaves_a_stop_for_a_person() {
    let mut cluster = Cluster::new(3, RINGS);
    cluster.leader.limited.insert("intern".to_owned());
    cluster.store("alice", &[("web", "new"), ("db", "new")], "Change", None);
    cluster.store("intern", &[("web", "wrong")], "Change", None);
    cluster.lead();
    cluster.act(0);
    cluster.lead();
    cluster.store("intern", &[("web", "new")], "Revert r3", None);
    cluster.settle();
    assert_eq!(cluster.shown(), ["r3: aborted by a revert; db, web stay at r1 on all nodes"]);
    assert_eq!(cluster.remedy(), "send the remaining changes with `eccfg rollout retry`");
}

#[test]
fn retry_after_a_restore_has_a_time_limit() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.store("alice", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    cluster.pass(100);
    cluster.settle();
    let backup = cluster.leader.back_up().unwrap();
    cluster.leader.restore(&backup).unwrap();
    cluster.settle();
    retry(&mut cluster);
    assert_eq!(cluster.running("web"), ["risky"; 2]);
    cluster.pass(100);
    assert_eq!(cluster.due("web"), ["first"; 2]);
}

#[test]
fn later_commit_names_the_unconfirmed_one_below_it() {
    let mut cluster = Cluster::new(2, RINGS);
    cluster.store("bob", &[("web", "risky")], "Change", CONFIRM_MS);
    cluster.settle();
    let bases = ["db", "web"].map(|service| {
        let revision = cluster.commit(&[(service, "later")]);
        cluster.settle();
        let stages = stages(cluster.leader.state(), &cluster.leader.view(), &default(), revision).unwrap();
        stages[&default()].unconfirmed_base.clone()
    });
    assert_eq!(bases, [None, Some("r2 of default by bob <bob@c>".to_owned())]);
}

#[test]
fn aborted_change_of_members_stays_pinned() {
    let mut cluster = Cluster::new(2, RINGS);
    let entries = |last: u8| format!("[node.n0]\naddress = '192.0.2.1'\n[node.n1]\naddress = '192.0.2.{last}'\n");
    cluster.store_global(&[("cluster.toml", &entries(2)), ("duravip.toml", "")]);
    cluster.settle();
    cluster.store_global(&[("cluster.toml", &entries(3))]);
    cluster.lead();
    abort(&mut cluster, None);
    assert_eq!(cluster.shown(), ["r3: aborted by alice; working copy stays at r2 of global on all nodes"]);
}
