#![allow(clippy::unwrap_used)]

use ec_wire::daemon_report::DaemonReport;
use ec_wire::uptime::AbsenceKind;
use ec_wire::verdict::{NodeOutcome, result};
use ec_wire::{FailureCause, ReportState, RolloutNode};

use super::testing::{Node, heads};
use super::*;

fn target(revision: u64) -> Target {
    Target { serial: revision, repos: heads(revision), ..Target::default() }
}

/// Revision 5, which changes the service `web`.
fn change() -> Change {
    Change {
        ranges: [("default".to_owned(), (4, 5))].into(),
        target: Some(target(5)),
        subjects: [Subject::named("web")].into(),
        ..Change::default()
    }
}

fn judged(node: &Node, change: &Change) -> RolloutNode {
    let node = node.evidence();
    shown(&node, change, &judge(&node, change), "default", 5)
}

fn outcome(node: &Node, change: &Change) -> NodeOutcome {
    judged(node, change).outcome.unwrap()
}

#[test]
fn each_kind_of_evidence_has_its_outcome() {
    use NodeOutcome::{Blocked, Failed, Pending, Proven, Unknown, WasDown};
    let node = Node::healthy;
    for (node, expected) in [
        (node(), Proven),
        (node().at(4), Pending),
        (node().in_state(ReportState::Applied), Pending),
        (node().on_probation("web", None), Pending),
        (node().on_probation("web", Some("refused")), Failed),
        (node().on_probation("mail", Some("refused")), Proven),
        (node().failing("web", FailureCause::Change), Failed),
        (node().holding("web", FailureCause::Change), Failed),
        (node().holding("mail", FailureCause::Change), Proven),
        (node().holding("web", FailureCause::Edits), Blocked),
        (node().failing("web", FailureCause::Edits), Blocked),
        (node().blocking("web"), Blocked),
        (node().down("web"), WasDown),
        (node().silent(), Unknown),
        (Node::of(NodeHealth::Unknown), Unknown),
        (Node::of(NodeHealth::Manual), Unknown),
    ] {
        assert_eq!(outcome(&node, &change()), expected, "{node:#?}");
    }
}

#[test]
fn whole_node_counts_the_other_services() {
    let whole = Change { includes_all: true, ..change() };
    assert_eq!(outcome(&Node::healthy().holding("mail", FailureCause::Change), &whole), NodeOutcome::Failed);
    assert_eq!(outcome(&Node::healthy().on_probation("mail", None), &whole), NodeOutcome::Pending);
}

#[test]
fn silence_matters_only_where_something_may_read() {
    let mut node = Node::healthy().at(4).silent();
    let unaffected = Change { subjects: BTreeSet::new(), ..change() };
    let in_layers = Change { is_in_layers: true, ..unaffected.clone() };
    assert_eq!(outcome(&node, &unaffected), NodeOutcome::Untouched);
    assert_eq!(outcome(&node, &in_layers), NodeOutcome::Unknown);
    assert_eq!(judged(&node, &unaffected).state, NodeHealth::Silent, "the released field keeps its meaning");
    node.report.declarations.systems = Some(Vec::new());
    assert_eq!(outcome(&node, &in_layers), NodeOutcome::Untouched);
    assert_eq!(outcome(&Node::healthy().at(4), &unaffected), NodeOutcome::Pending, "its working copy is waited for");
}

#[test]
fn only_a_crash_or_second_reboot_fails() {
    use AbsenceKind::{Crash, Reboot};
    let tested = Change { is_tested: true, ..change() };
    let rebooted = Node::healthy().back_from(Reboot, 1);
    assert_eq!(outcome(&rebooted, &tested), NodeOutcome::Proven);
    assert_eq!(outcome(&rebooted.back_from(Reboot, 2), &tested), NodeOutcome::Failed);
    let crashed = Node::healthy().back_from(Crash, 1);
    assert_eq!(outcome(&crashed, &tested), NodeOutcome::Failed);
    assert_eq!(outcome(&crashed, &change()), NodeOutcome::Proven, "its ring has passed");
    assert_eq!(outcome(&crashed, &Change { subjects: BTreeSet::new(), ..tested }), NodeOutcome::Untouched);
}

#[test]
fn daemon_fails_only_its_own_change() {
    let mut node = Node::healthy();
    node.report.daemons.insert("duravip".into(), DaemonReport::failed(vec!["no address".into()]));
    let of_daemon = Change { subjects: [Subject::Daemon("duravip".into())].into(), ..change() };
    assert_eq!(result(&judged(&node, &of_daemon)), "failed: duravip: no address");
    let other = judged(&node, &change());
    assert_eq!((other.state, other.warnings), (NodeHealth::Healthy, vec!["duravip: no address".to_owned()]));
}

#[test]
fn daemon_that_does_not_run_fails_its_change() {
    let of_daemon = Change { subjects: [Subject::Daemon("duravip".into())].into(), ..change() };
    assert_eq!(result(&judged(&Node::healthy(), &of_daemon)), "failed: duravip does not run");
    let leaving = Change { idle_daemons: ["duravip".to_owned()].into(), ..of_daemon };
    assert_eq!(outcome(&Node::healthy(), &leaving), NodeOutcome::Proven);
}

#[test]
fn newer_target_may_correct_a_failure() {
    let failed = Node::healthy().failing("web", FailureCause::Change);
    assert_eq!(result(&judged(&failed, &change())), "failed: web said no");
    assert_eq!(outcome(&failed, &Change { target: Some(target(6)), ..change() }), NodeOutcome::Pending);
}

#[test]
fn freeze_blocks_only_what_it_holds_back() {
    let frozen = |revision| Change {
        target: Some(Target { serial: 9, frozen: vec!["default".into()], ..target(revision) }),
        ..change()
    };
    assert_eq!(outcome(&Node::healthy(), &frozen(5)), NodeOutcome::Proven);
    let held = judged(&Node::healthy().at(4), &frozen(4));
    assert_eq!(result(&held), "failed: default is in CONFLICT: the node stays at revision 4");
}

#[test]
fn node_that_is_updated_by_hand_says_so() {
    let manual = Node::of(NodeHealth::Manual);
    assert_eq!(result(&judged(&manual, &change())), "manual: it is updated by hand, and is at revision 4");
    let health = |node: Node| health_with_target(&node.evidence(), Some(&target(5))).0;
    assert_eq!(health(manual.clone()), NodeHealth::Manual);
    assert_eq!(health(manual.clone().at(5)), NodeHealth::Healthy);
    assert_eq!(health(manual.in_state(ReportState::Failed)), NodeHealth::Failed);
}

#[test]
fn warnings_of_successful_steps_are_shown() {
    let mut node = Node::healthy().with_step("wall", "reload", true).with_step("web", "check", false);
    node.report.progress.steps[0].output = "loaded\nwarning: a table is gone".into();
    node.report.progress.steps[1].output = "warning: part of a failure".into();
    assert_eq!(judged(&node, &change()).warnings, ["wall: a table is gone"]);
    assert!(judged(&node.at(4), &change()).warnings.is_empty());
}

/// Revision 5, with a newer serial than that of any report.
fn target_with_pin(service: &str, revision: u64) -> Target {
    Target::new(6, heads(5), [(service.to_owned(), heads(revision))].into())
}

#[test]
fn pin_blocks_only_its_service() {
    let pinning = |service| Change { target: Some(target_with_pin(service, 4)), ..change() };
    for node in [Node::healthy(), Node::healthy().pinned("web", 4), Node::healthy().silent()] {
        let judged = judged(&node, &pinning("web"));
        assert_eq!(judged.outcome, Some(NodeOutcome::Blocked));
        assert_eq!(judged.reason.as_deref(), Some("web stays at r4 of default"));
    }
    let node = Node::healthy().pinned("mail", 4);
    assert_eq!(outcome(&node, &pinning("mail")), NodeOutcome::Proven);
    assert_eq!(outcome(&node, &Change { includes_all: true, ..pinning("mail") }), NodeOutcome::Blocked);
}

#[test]
fn report_with_a_pin_proves_nothing_after_its_end() {
    let unpinned = Change { target: Some(Target { serial: 6, ..target(5) }), ..change() };
    let node = Node::healthy().pinned("web", 4);
    assert_eq!(outcome(&node, &unpinned), NodeOutcome::Pending);
    let whole = Change { subjects: BTreeSet::new(), includes_all: true, ..unpinned.clone() };
    assert_eq!(outcome(&node, &whole), NodeOutcome::Pending);
    assert_eq!(outcome(&Node::healthy().pinned("mail", 4), &unpinned), NodeOutcome::Proven);
}

#[test]
fn node_is_pending_until_it_has_its_pins() {
    let health = |node: Node| health_with_target(&node.evidence(), Some(&target_with_pin("web", 4))).0;
    assert_eq!(health(Node::healthy()), NodeHealth::Pending);
    assert_eq!(health(Node::healthy().failing("web", FailureCause::Change)), NodeHealth::Pending);
    assert_eq!(health(Node::healthy().pinned("web", 3)), NodeHealth::Pending);
    assert_eq!(health(Node::healthy().pinned("web", 4)), NodeHealth::Healthy);
}

#[test]
fn pinned_service_runs_its_own_revisions() {
    for state in [ReportState::Healthy, ReportState::Applied] {
        let node = Node::healthy().pinned("web", 3).in_state(state).evidence();
        assert_eq!([node.runs_of("web"), node.runs_of("mail")], [&heads(3), &heads(5)]);
    }
}

#[test]
fn pinned_service_is_judged_by_what_its_pin_has() {
    let target = Some(Target { serial: 5, ..target_with_pin("web", 4) });
    let node = Node::healthy().pinned("web", 4);
    // The change is in another repository.
    let elsewhere = Change { ranges: [("default".to_owned(), (5, 5))].into(), target, ..change() };
    assert_eq!(outcome(&node, &elsewhere), NodeOutcome::Proven);
    assert_eq!(outcome(&node.holding("web", FailureCause::RollbackFailed), &elsewhere), NodeOutcome::Failed);
}

#[test]
fn refused_pin_fails_no_other_service() {
    let mut node = Node::healthy().failing("mail", FailureCause::Change);
    node.report.pins.insert("mail".to_owned(), heads(4));
    node.report.runs = heads(5);
    let change = Change { target: Some(target_with_pin("mail", 4)), ..change() };
    assert_eq!(outcome(&node, &change), NodeOutcome::Proven);
}

#[test]
fn pin_of_the_working_copy_excuses_no_service() {
    let node = Node::healthy().pinned(WORKING_COPY, 3).holding("web", FailureCause::Change).evidence();
    let verdict = service_verdict(&node, &target_with_pin(WORKING_COPY, 3), "web", false);
    assert_eq!(verdict.outcome, NodeOutcome::Failed);
}
