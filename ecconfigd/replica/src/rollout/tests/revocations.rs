//! No pin gives access back that a commit has taken away in `logins`.

use ec_wire::RolloutStage;

use super::cluster::{Cluster, default};
use crate::rollout::abort;

const BOTH: &str = "[alice]\n[bob]";
const ALICE: &str = "[alice]";

fn with_people(people: &str) -> Cluster {
    let mut cluster = Cluster::new(3, "");
    cluster.has_logins = true;
    cluster.settle();
    cluster.commit(&[("db", people)]);
    cluster.settle();
    cluster
}

#[test]
fn removal_goes_on_beside_a_failure() {
    let mut cluster = with_people(BOTH);
    cluster.commit(&[("web", "bad"), ("db", ALICE)]);
    cluster.settle();
    assert_eq!(cluster.running("db"), [ALICE; 3]);
    assert!(cluster.shown()[0].ends_with("web stays at r2 on all nodes, but the removal of access goes on"));
    assert!(
        cluster.remedy().starts_with("commit a fix, because a revert would give back the access that r3 of default")
    );
}

#[test]
fn removal_goes_on_after_a_restart() {
    let mut cluster = with_people(BOTH);
    cluster.commit(&[("web", "bad"), ("db", ALICE)]);
    cluster.act(0);
    cluster.lead();
    cluster.commit(&[("db", "[alice]\n[carol]")]);
    cluster.settle();
    assert_eq!(cluster.running("db"), ["[alice]\n[carol]"; 3]);
}

#[test]
fn removal_counts_from_what_its_service_runs() {
    let mut cluster = with_people(ALICE);
    for files in [vec![("web", "bad")], vec![("db", BOTH)], vec![("web", "bad too"), ("db", ALICE)]] {
        cluster.commit(&files);
        cluster.settle();
    }
    assert_eq!(cluster.running("db"), [ALICE; 3]);
}

#[test]
fn removal_ends_although_many_nodes_fall_silent() {
    let mut cluster = with_people(BOTH);
    cluster.commit(&[("db", ALICE)]);
    cluster.nodes[1].is_off = true;
    cluster.nodes[2].is_off = true;
    cluster.pass(3600);
    cluster.settle();
    assert_eq!((cluster.rollout(), cluster.stops()), (None, Vec::new()));
    assert_eq!(cluster.due("db"), [ALICE; 3]);
}

#[test]
fn new_person_is_pinned_with_a_failure() {
    let mut cluster = with_people(ALICE);
    cluster.commit(&[("web", "bad"), ("db", BOTH)]);
    cluster.settle();
    assert_eq!(cluster.running("db"), [ALICE; 3]);
}

#[test]
fn removal_that_fails_itself_is_pinned() {
    let mut cluster = with_people(BOTH);
    cluster.commit(&[("db", "bad = {}")]);
    assert!(!cluster.rollout().unwrap().revoking.is_empty());
    cluster.settle();
    assert_eq!((cluster.due("db"), cluster.have_tried("bad = {}")), (vec![BOTH.to_owned(); 3], vec![0]));
}

#[test]
fn missed_confirmation_gives_access_back() {
    let mut cluster = with_people(BOTH);
    cluster.store("alice", &[("db", ALICE)], "Change", Some(60_000));
    cluster.settle();
    cluster.pass(61);
    cluster.settle();
    assert_eq!(cluster.running("db"), [BOTH; 3]);
}

#[test]
fn missed_confirmation_spares_a_later_removal() {
    let mut cluster = with_people(BOTH);
    let unconfirmed = cluster.store("alice", &[("db", "[alice]\n[bob]\n[carol]")], "Change", Some(60_000));
    cluster.settle();
    let removal = cluster.commit(&[("db", "[alice]\n[carol]")]);
    cluster.settle();
    cluster.pass(61);
    cluster.settle();
    assert_eq!(cluster.running("db"), ["[alice]\n[carol]"; 3]);
    let expected = "r3: it was not confirmed within 1m; the nodes keep its logins, because a rollback would give back the access that \
                    r4 of default takes away";
    assert_eq!(cluster.shown(), [expected]);
    assert_ne!(cluster.stage(unconfirmed), RolloutStage::Done);
    assert_eq!(cluster.stage(removal), RolloutStage::Done);

    cluster.leader.retry(&default()).unwrap();
    cluster.settle();
    assert_eq!(cluster.stops(), []);
}

#[test]
fn missed_confirmation_spares_a_running_removal() {
    let mut cluster = with_people(BOTH);
    cluster.store("alice", &[("web", "risky")], "Change", Some(60_000));
    cluster.settle();
    cluster.commit(&[("web", "riskier"), ("db", ALICE)]);
    cluster.pass(61);
    cluster.settle();
    assert_eq!(cluster.running("web"), ["first"; 3]);
    assert_eq!(cluster.running("db"), [ALICE; 3]);
    assert!(cluster.shown()[0].ends_with("web stays at r2 on all nodes, but the removal of access goes on"));
}

#[test]
fn missed_confirmation_undoes_its_own_corrections() {
    // The second commit removes only what the first has added, or is unconfirmed itself.
    for (later, confirm_ms) in [("bob.keys = ['wrong too']\n[carol]", None), ("bob.keys = ['wrong']", Some(90_000))] {
        let before = "bob.keys = ['right']\n[carol]";
        let mut cluster = with_people(before);
        cluster.store("alice", &[("db", "bob.keys = ['wrong']\n[carol]")], "Change", Some(60_000));
        cluster.settle();
        cluster.store("alice", &[("db", later)], "Change", confirm_ms);
        cluster.settle();
        cluster.pass(61);
        cluster.settle();
        assert_eq!(cluster.running("db"), [before; 3], "{later}");
    }
}

#[test]
fn abort_of_a_removal_is_refused() {
    let mut cluster = with_people(BOTH);
    cluster.store("alice", &[("db", ALICE)], "Change", None);
    let other = cluster.commit(&[("web", "new")]);
    let view = cluster.leader.view();
    let refusal = abort(cluster.leader.state(), &view, &default(), None, "bob").unwrap_err().to_string();
    assert!(refusal.contains("r3 of default takes access to the machines away"), "{refusal}");
    let (_, aborted) = abort(cluster.leader.state(), &view, &default(), Some(other), "bob").unwrap();
    assert_eq!(aborted[&default()], [other]);
}
