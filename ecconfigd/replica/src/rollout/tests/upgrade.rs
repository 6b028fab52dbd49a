//! The raise from cluster version 6, with something unfinished.

use ec_wire::RolloutStage;

use super::cluster::{Cluster, blank_report, default, name};
use crate::entry::before_pins::{
    ConfirmationRecord, CorrectionRecord, Phase, RevertRecord, RevertsRecord, RingRecord, Rollout, RolloutRecord,
};
use crate::entry::{Op, ReportRecord, TargetRecord};

fn set_rollout(cluster: &mut Cluster, expected: u64, newest: Option<Rollout>) {
    let record = Some(Box::new(RolloutRecord { version: expected + 1, newest }));
    cluster
        .leader
        .apply(vec![Op::SetRollout { subcluster: default(), expected, record, target: None }], Vec::new())
        .unwrap();
}

fn set_reverts(cluster: &mut Cluster, reverts: Vec<RevertRecord>, confirmations: Vec<ConfirmationRecord>) {
    let record = RevertsRecord { version: 1, reverts, confirmations };
    cluster.leader.apply(vec![Op::SetReverts { expected: 0, record }], Vec::new()).unwrap();
}

fn raise(cluster: &mut Cluster) {
    let op = Op::RaiseVersion { version: 7, members: Default::default(), global: 1 };
    cluster.leader.apply(vec![op], Vec::new()).unwrap();
    cluster.lead();
}

#[test]
fn running_rollout_is_pinned_where_it_is() {
    let mut cluster = Cluster::at_version(6, 2, "");
    set_rollout(&mut cluster, 0, None);
    cluster.store("alice", &[("web", "running")], "Change", None);
    let view = cluster.leader.view();
    let usual = view.targets[&default()].record.clone();
    let ring = |nodes| RingRecord {
        name: "ring".into(),
        nodes,
        hold_ms: 0,
        timeout_ms: 1,
        max_failed: 0,
        absent: Vec::new(),
        failing: Vec::new(),
        promoted_by: None,
    };
    let rollout = Rollout {
        target: TargetRecord { serial: usual.serial + 1, repos: view.target_heads(&default()) },
        from: usual.repos,
        rings: vec![ring(vec![name(0)]), ring(Vec::new())],
        active: 1,
        phase: Phase::Running,
        ring_clock_ms: 0,
        healthy_clock_ms: None,
    };
    set_rollout(&mut cluster, 1, Some(rollout));
    cluster.store("bob", &[("web", "queued"), ("db", "queued")], "Change", None);

    raise(&mut cluster);
    cluster.pass(3600);
    assert_eq!([cluster.due("web"), cluster.due("db")], [["running", "first"], ["first"; 2]]);
    assert!(cluster.target(0).serial > usual.serial + 1);
    cluster.settle();
    cluster.leader.retry(&default()).unwrap();
    cluster.settle();
    assert_eq!((cluster.running("web"), cluster.stops()), (vec!["queued".to_owned(); 2], Vec::new()));
}

#[test]
fn owed_revert_becomes_a_stop() {
    let mut cluster = Cluster::at_version(6, 2, "");
    set_rollout(&mut cluster, 0, None);
    let bad = cluster.store("alice", &[("web", "bad")], "Change", None);
    let revert = RevertRecord { ranges: [(default(), (bad - 1, bad))].into(), why: String::new(), obstacle: None };
    set_reverts(&mut cluster, vec![revert], Vec::new());
    raise(&mut cluster);
    cluster.settle();
    assert_eq!((cluster.stage(bad), cluster.have_tried("bad")), (RolloutStage::Stopped, Vec::new()));
}

#[test]
fn agent_without_services_keeps_its_working_copy() {
    let mut cluster = Cluster::at_version(6, 1, "");
    cluster.leader.enrol(name(1), default()).unwrap();
    let mut report = blank_report(&cluster.target(1));
    report.declarations.services.clear();
    cluster.leader.report(&name(1), &report).unwrap();
    set_rollout(&mut cluster, 0, None);
    cluster.store("alice", &[("web", "queued")], "Change", None);
    raise(&mut cluster);
    assert_eq!(cluster.target(1).repos["default"].revision, 1);
}

#[test]
fn owed_confirmation_waits_for_a_person() {
    let mut cluster = Cluster::at_version(6, 2, "");
    let risky = cluster.store("alice", &[("web", "risky")], "Change", None);
    let confirmation = ConfirmationRecord {
        user: "alice".into(),
        key: "k".into(),
        author: "alice".into(),
        within_ms: 1000,
        revisions: [(default(), risky)].into(),
        deadline_clock_ms: Some(1000),
    };
    set_reverts(&mut cluster, Vec::new(), vec![confirmation]);
    raise(&mut cluster);
    cluster.pass(3600);
    assert_eq!(cluster.due("web"), ["risky"; 2]);
    cluster.leader.abort("alice", &default(), Some(risky)).unwrap();
    assert_eq!(cluster.due("web"), ["first"; 2]);
}

#[test]
fn corrections_outlast_the_raise() {
    let mut cluster = Cluster::at_version(6, 1, "");
    let bad = cluster.store("alice", &[("web", "bad")], "Change", None);
    let by = cluster.store("alice", &[("web", "fixed")], "Change", None);
    let json =
        serde_json::to_vec(&[CorrectionRecord { repo: default(), revision: bad, by, why: "no".into() }]).unwrap();
    let report = ReportRecord { node: name(0), program: CorrectionRecord::NAME.into(), json };
    cluster.leader.apply(vec![Op::PutReport(report)], Vec::new()).unwrap();
    raise(&mut cluster);
    assert_eq!(cluster.stage(bad), RolloutStage::Replaced);
    assert_eq!(cluster.leader.state().report(&name(0), CorrectionRecord::NAME).unwrap(), None);
}
