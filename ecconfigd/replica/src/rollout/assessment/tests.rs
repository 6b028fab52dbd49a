#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;

use ec_wire::FailureCause;
use ec_wire::NodeHealth::{Failed, Healthy, Manual, Pending, Silent, Unknown};
use ec_wire::uptime::AbsenceKind;

use super::Assessment::{Hold, Pass, Stop, Wait};
use super::*;
use crate::entry::{CarriedRecord, Head, JoinedRing, RepoName, StayingRecord, TargetRecord};
use crate::rollout::affected_nodes::{complete, were_down_before};
use crate::rollout::observation::{Sighting, change_on};
use crate::rollout::outages::{self, Outages};
use crate::rollout::silence::{cut_off_affected_nodes, note_return};
use crate::verdict::testing::Node;

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

fn names<T: FromIterator<NodeName>>(text: &str) -> T {
    text.split_whitespace().map(name).collect()
}

fn outages_of(nodes: &str) -> Outages {
    nodes.split_whitespace().map(|node| (name(node), "web".to_owned())).collect()
}

fn ring(nodes: &str) -> RingRecord {
    RingRecord {
        name: "r".into(),
        nodes: names(nodes),
        hold_ms: 100,
        timeout_ms: 1000,
        max_failed: 0,
        absent: Vec::new(),
        failing: Vec::new(),
        promoted_by: None,
    }
}

fn target(revision: u64) -> TargetRecord {
    let repo: RepoName = "default".parse().unwrap();
    TargetRecord { serial: revision, repos: [(repo, Head { revision, commit: repos::Oid::NULL })].into() }
}

/// The rollout of revision 5, in the first of two rings.
struct World {
    rollout: Rollout,
    affected_nodes: Option<AffectedNodesRecord>,
    nodes: BTreeMap<NodeName, Sighting>,
}

impl World {
    fn new(first: RingRecord) -> Self {
        let rollout = Rollout {
            target: target(5),
            from: target(4).repos,
            rings: vec![first, ring("")],
            active: 1,
            phase: Phase::Running,
            ring_clock_ms: 0,
            healthy_clock_ms: None,
        };
        Self { rollout, affected_nodes: None, nodes: BTreeMap::new() }
    }

    /// The rollout changes `web` on these nodes.
    fn changing(mut self, nodes: &str) -> Self {
        let services = [("web".to_owned(), names(nodes))].into();
        self.affected_nodes = Some(AffectedNodesRecord { services, ..AffectedNodesRecord::default() });
        self
    }

    fn borrowing(mut self, node: &str) -> Self {
        let joined = JoinedRing { node: name(node), ring: "r".into(), service: "web".into() };
        self.affected_nodes.as_mut().unwrap().joined.push(joined);
        self
    }

    fn with(&mut self, node: &str, reported: &Node) -> &mut Self {
        let has_fetched = reported.report.progress.serial == 5;
        let seen = Sighting { evidence: Arc::new(reported.evidence()), has_fetched, is_cut_off: false };
        self.nodes.insert(name(node), seen);
        self
    }

    /// Gives `a`, `b` and so on these states.
    fn in_states(&mut self, states: &[NodeHealth]) -> &mut Self {
        for (node, state) in ["a", "b", "c"].into_iter().zip(states) {
            self.with(node, &Node::of(*state));
        }
        self
    }

    fn cut_off(&mut self, node: &str) -> &mut Self {
        self.with(node, &Node::of(Silent)).nodes.get_mut(&name(node)).unwrap().is_cut_off = true;
        self
    }

    fn observed(&self) -> Observations {
        let observe = |(node, seen): (&NodeName, &Sighting)| {
            let target = crate::watch::TargetEvent::new(self.rollout.target.clone(), Vec::new());
            let change = change_on(node, &target, Some(&self.rollout), self.affected_nodes.as_ref());
            (node.clone(), Observation::new(seen.clone(), change))
        };
        self.nodes.iter().map(observe).collect()
    }

    fn at(&self, clock_ms: u64) -> Assessment {
        assess(&self.rollout, self.affected_nodes.as_ref(), &self.observed(), clock_ms, false)
    }

    /// Why the rollout stops, and the services that are blamed.
    fn stop_at(&self, clock_ms: u64) -> (String, Vec<String>) {
        let Stop(halt) = self.at(clock_ms) else { panic!("it goes on: {:?}", self.at(clock_ms)) };
        (halt.whole, halt.failed.into_iter().flat_map(|node| node.services).collect())
    }

    fn stops_at(&self, clock_ms: u64) -> bool {
        matches!(self.at(clock_ms), Stop(_))
    }

    /// Returns the nodes of the first ring after it has borrowed what it needs.
    fn completed(&self) -> Vec<NodeName> {
        let mut rollout = self.rollout.clone();
        complete(&mut rollout, 0, &mut self.affected_nodes.clone().unwrap(), &self.observed(), |_| (false, false));
        rollout.rings.remove(0).nodes
    }

    /// Whether the outages that are known excuse the failure of a node.
    fn discounts(&self, node: &str, mut known: CarriedRecord) -> bool {
        let mut nodes = self.observed();
        outages::discount(&self.rollout, self.affected_nodes.as_ref().unwrap(), &mut known, &mut nodes);
        nodes[&name(node)].is_blocked()
    }
}

#[test]
fn ring_passes_when_all_stay_healthy() {
    let mut world = World::new(ring("a b"));
    assert_eq!(world.in_states(&[Healthy, Pending, Failed]).at(5), Wait);
    assert!(world.stops_at(1000), "it is too slow");
    assert_eq!(world.in_states(&[Healthy, Unknown]).at(5), Wait);
    assert_eq!(world.in_states(&[Healthy, Manual]).at(5), Hold);
    assert!(world.in_states(&[Failed, Pending]).stops_at(5));
    assert!(world.in_states(&[Healthy, Silent]).stops_at(5));
    world.rollout.healthy_clock_ms = Some(50);
    assert_eq!(world.in_states(&[Healthy, Healthy]).at(149), Wait);
    assert_eq!(world.at(150), Pass);
    assert_eq!(world.in_states(&[Healthy, Pending]).at(1149), Wait, "it has work again");
    assert!(world.stops_at(1150));
    world.rollout.phase = Phase::Paused { by: "u".into() };
    assert_eq!(world.in_states(&[Healthy, Healthy]).at(150), Wait);
    assert!(world.in_states(&[Healthy, Failed]).stops_at(150), "also while it is paused");
}

#[test]
fn earlier_failure_of_another_service_stops_nothing() {
    for (failed, waits) in [("mail", true), ("web", false)] {
        let mut repeating = Node::healthy().holding(failed, FailureCause::Change);
        repeating.report.partial.as_mut().unwrap().revisions = crate::verdict::testing::heads(4);
        assert_eq!(World::new(ring("a")).changing("a").with("a", &repeating).at(5) == Wait, waits, "{failed}");
    }
}

#[test]
fn restarted_servers_hear_nodes_first() {
    let mut world = World::new(ring("a"));
    assert!(world.in_states(&[Unknown]).stops_at(5000));
    assert_eq!(assess(&world.rollout, None, &world.observed(), 5000, true), Wait);
}

#[test]
fn absent_nodes_are_not_waited_for() {
    let mut world = World::new(RingRecord { absent: names("b"), ..ring("a b") });
    assert_eq!(world.in_states(&[Healthy, Silent]).at(5), Hold);
    assert_eq!(world.in_states(&[Healthy, Pending]).at(5), Hold);
    assert!(world.in_states(&[Healthy, Failed]).stops_at(5), "it has returned");
    let mut failing = World::new(RingRecord { failing: names("b"), ..ring("a b") });
    assert_eq!(failing.in_states(&[Healthy, Failed]).at(5), Hold, "it had failed before");
    failing.rollout.rings[0].failing = names("a b");
    let why = "no node of the ring r has accepted it; a had failed before, and still does";
    assert_eq!(failing.in_states(&[Failed, Failed]).at(1000), Stop(Halt::because(why.into())));
    let mut all_off = World::new(RingRecord { absent: names("a b"), ..ring("a b") });
    assert_eq!(all_off.in_states(&[Silent, Silent]).at(5), Wait);
    assert_eq!(all_off.stop_at(1000).0, "no node of the ring r has answered");
    all_off.rollout.phase = Phase::Paused { by: "u".into() };
    assert_eq!(all_off.at(1000), Wait);
}

#[test]
fn node_that_returns_during_a_pause_is_not_late() {
    for (node, stops) in [("b", false), ("a", true)] {
        let mut world = World::new(RingRecord { absent: names("b"), ..ring("a b") });
        world.rollout.phase = Phase::Paused { by: "u".into() };
        assert_eq!(world.with(node, &Node::healthy().on_probation("web", None)).stops_at(5000), stops, "{node}");
    }
}

#[test]
fn cut_off_affected_nodes_are_awaited_unless_another_answers() {
    for (health, awaited) in [(Manual, 2), (Silent, 2), (Healthy, 0)] {
        let mut world = World::new(ring("a")).changing("x y z");
        world.cut_off("x").cut_off("y").with("z", &Node::of(health));
        let affected_nodes = world.affected_nodes.as_ref().unwrap();
        assert_eq!(
            cut_off_affected_nodes(&world.rollout, affected_nodes, &world.observed()).len(),
            awaited,
            "{health:?}"
        );
    }
}

#[test]
fn ring_with_a_manual_affected_node_borrows_a_member() {
    let completed = World::new(ring("a")).changing("a x").in_states(&[Manual]).cut_off("x").completed();
    assert_eq!(completed, names::<Vec<_>>("a x"));
}

#[test]
fn first_installation_is_never_late() {
    let mut world = World::new(ring("a"));
    world.rollout.active = 2;
    let mut new = Node::of(Pending);
    new.report.runs.clear();
    assert_eq!(world.with("b", &new).at(5000), Hold);
}

#[test]
fn only_affected_nodes_let_a_ring_pass() {
    let mut world = World::new(RingRecord { max_failed: 1, ..ring("a b") }).changing("b c");
    assert_eq!(world.in_states(&[Failed, Healthy, Healthy]).at(5), Hold);
    assert_eq!(world.in_states(&[Healthy, Failed, Healthy]).at(5), Wait);
    assert!(world.stop_at(1000).0.ends_with("of web"));
}

#[test]
fn change_that_is_blocked_everywhere_is_unproven() {
    let blocked = Node::healthy().blocking("web");
    let mut world = World::new(ring("a c")).changing("a c").borrowing("c");
    assert_eq!(world.with("a", &blocked).with("c", &blocked).at(5), Wait);
    assert_eq!(world.with("c", &Node::healthy()).at(5), Hold);
}

#[test]
fn edit_by_hand_is_no_evidence() {
    let edited = Node::healthy().holding("web", FailureCause::Edits);
    let mut world = World::new(ring("a")).changing("a b");
    assert_eq!(world.with("a", &edited).with("b", &Node::healthy()).at(5), Wait);
    assert_eq!(world.completed(), names::<Vec<_>>("a b"));
    world.rollout.active = 2;
    assert_eq!(world.with("a", &Node::healthy()).with("b", &edited).at(5), Hold);
}

#[test]
fn borrowed_node_decides_although_it_had_failed() {
    let at = |affected: &str, seen: &Node, clock_ms| {
        let mut world =
            World::new(RingRecord { failing: names("b c"), ..ring("a b c") }).changing(affected).borrowing("b");
        for node in affected.split_whitespace() {
            world.with(node, seen);
        }
        world.with("a", &Node::healthy()).at(clock_ms)
    };
    let pending = Node::of(Pending);
    let blocked = Node::healthy().blocking("web");
    assert_eq!(at("b", &pending, 5), Wait);
    assert_eq!(at("b", &pending, 1000), Hold, "the earlier failure may be what delays it");
    assert_eq!(at("b", &blocked, 5), Hold);
    assert_eq!(at("b c", &pending, 5), Wait);
    assert_eq!(at("b c", &blocked, 5), Wait);
}

#[test]
fn service_that_is_down_proves_nothing() {
    for (first, later, expected, ring_nodes) in
        [("other", "other", Hold, 1), ("web", "other", Wait, 2), ("web", "web", Hold, 1)]
    {
        let mut world = World::new(ring("a")).changing("a c");
        world.with("a", &Node::healthy().down(first)).with("c", &Node::healthy().down(later));
        assert_eq!((world.at(5), world.completed().len()), (expected, ring_nodes), "{first} {later}");
    }
}

#[test]
fn only_outages_older_than_the_rollout_are_discounted() {
    use FailureCause::{Change, Other, RollbackFailed};
    // The node, its failure, whether its probes failed just before, where web was known to be down, and the result.
    let cases = [
        ("a", RollbackFailed, true, "", true),
        ("a", RollbackFailed, false, "", false),
        ("a", RollbackFailed, true, "b c", false),
        ("a", Other, true, "a", false),
        ("a", Change, true, "", true),
        ("a", Change, false, "", false),
        ("b", Change, true, "", false),
        ("c", Change, false, "c", true),
        ("b", RollbackFailed, true, "", false),
        ("c", RollbackFailed, true, "", false),
        ("c", RollbackFailed, false, "b c", true),
        ("c", RollbackFailed, false, "a b c", false),
    ];
    for case @ (node, cause, failed_before, down, is_discounted) in cases {
        let mut failed = Node::healthy().holding("web", cause).with_step("web", "check", cause != Change);
        if failed_before {
            failed = failed.failed_before("web");
        }
        let mut world = World::new(ring("a b")).changing("a b c").borrowing("b");
        world.in_states(&[Healthy; 3]).with(node, &failed);
        let known = CarriedRecord { known_down: outages_of(down), ..CarriedRecord::default() };
        assert_eq!(world.discounts(node, known), is_discounted, "{case:?}");
    }
}

#[test]
fn failed_probe_is_confirmed_or_forgotten() {
    let pending = || Node::of(Pending);
    // The node, its report, the time, and the numbers of known and open outages.
    let cases = [
        ("c", pending().down("web"), 0, (1, 0)),
        ("a", pending().down("web").failed_before("web"), 0, (1, 0)),
        ("a", pending().down("web"), 0, (0, 1)),
        ("a", pending().failed_before("web"), 60_000, (0, 1)),
        ("c", pending(), 59_999, (0, 1)),
        ("c", pending(), 60_000, (0, 0)),
    ];
    for (node, reported, clock_ms, expected) in cases {
        let mut world = World::new(ring("a"));
        let nodes = world.with(node, &reported).observed();
        let mut known = CarriedRecord { failed_probes: outages_of(node), ..CarriedRecord::default() };
        outages::settle_probes(&world.rollout, &mut known, &nodes, clock_ms);
        assert_eq!((known.known_down.len(), known.failed_probes.len()), expected, "{reported:?} at {clock_ms}");
    }
}

#[test]
fn failed_probe_excuses_only_a_lasting_outage() {
    let failed = |cause| Node::healthy().holding("web", cause);
    for (reported, is_discounted) in [
        (failed(FailureCause::RollbackFailed).failed_before("web"), true),
        (failed(FailureCause::RollbackFailed), false),
        (failed(FailureCause::Change).failed_before("web"), false),
    ] {
        let known = CarriedRecord { failed_probes: outages_of("c"), ..CarriedRecord::default() };
        let mut world = World::new(ring("a")).changing("a c");
        assert_eq!(
            world.in_states(&[Healthy]).with("c", &reported).discounts("c", known),
            is_discounted,
            "{reported:?}"
        );
    }
}

#[test]
fn blocked_node_cannot_test_for_a_broken_one() {
    let mut world = World::new(ring("a b")).changing("a b");
    world.with("a", &Node::healthy().holding("web", FailureCause::RollbackFailed));
    world.with("b", &Node::healthy().blocking("web"));
    assert!(!world.discounts("a", CarriedRecord { known_down: outages_of("a"), ..CarriedRecord::default() }));
}

#[test]
fn failing_service_proves_nothing_for_a_blocked_node() {
    let down = Node::healthy().down("web");
    let blocked = Node::healthy().blocking("web");
    let mut world = World::new(ring("a b")).changing("a b c");
    world.with("a", &down).with("c", &down);
    assert_eq!(world.with("b", &blocked).at(0), Wait);
    assert_eq!(world.with("b", &down).at(0), Hold);
}

#[test]
fn earlier_ring_proves_a_change_for_a_blocked_node() {
    let blocked = Node::healthy().blocking("web");
    let mut world = World::new(ring("a")).changing("a b").borrowing("a");
    world.rollout.active = 2;
    assert_eq!(world.in_states(&[Healthy]).with("b", &blocked).at(0), Hold);
}

#[test]
fn only_older_failures_let_a_ring_borrow() {
    let borrows = |world: &World, known: &str| {
        were_down_before(&world.rollout, world.affected_nodes.as_ref().unwrap(), &outages_of(known), &world.observed())
    };
    let healthy = Node::healthy();
    let broken = Node::healthy().down("web");
    let older = broken.clone().failed_before("web");
    let updating = Node::of(Pending).down("web").failed_before("web");
    let mut world = World::new(ring("a b")).changing("a b c");
    for (a, b, expected) in
        [(&older, &broken, false), (&older, &updating, false), (&healthy, &healthy, false), (&older, &older, true)]
    {
        assert_eq!(borrows(world.with("a", a).with("b", b), ""), expected, "{a:?} {b:?}");
    }
    let world = world.borrowing("b");
    assert!(!borrows(&world, ""), "it borrows only once");
    assert!(borrows(&world, "b"));
}

#[test]
fn silence_counts_only_against_a_tested_change() {
    let silent = Node::healthy().silent();
    let behind = silent.clone().at(4);
    let mut world = World::new(ring("a b")).changing("a b");
    assert_eq!(world.with("a", &Node::healthy()).with("b", &behind).at(5000), Hold);
    assert_eq!(world.with("b", &silent).stop_at(5000), ("ring r: b is silent".to_owned(), vec!["web".to_owned()]));
    world.rollout.active = 2;
    assert_eq!(world.at(5000), Hold, "its ring has passed");
    world.rollout.active = 1;
    let mut world = world.changing("a");
    assert_eq!(world.at(5000), Hold, "it is not affected");
    assert_eq!(world.with("a", &behind).with("b", &behind).at(5000), Wait, "also after the timeout");
}

#[test]
fn ring_waits_for_a_stopped_node() {
    let mut world = World::new(ring("a")).changing("a b");
    world.rollout.healthy_clock_ms = Some(0);
    world.with("a", &Node::healthy().stopped_at(900).silent()).with("b", &Node::healthy());
    assert_eq!(world.at(1899), Wait);
    assert_eq!(world.completed().len(), 1, "it borrows no other node");
    assert_eq!(world.stop_at(1900), ("ring r: a is not back within 1s".to_owned(), vec!["web".to_owned()]));

    let nodes = world.with("a", &Node::healthy().back_from(AbsenceKind::Reboot, 1800)).observed();
    world.rollout = note_return(&world.rollout, &nodes, 1810).unwrap();
    assert_eq!(world.at(1810), Hold, "the hold begins again");
    assert_eq!(note_return(&world.rollout, &nodes, 1820), None);
}

#[test]
fn tolerated_stop_of_the_only_affected_node_ends_the_rollout() {
    let mut world = World::new(RingRecord { max_failed: 1, ..ring("a b") }).changing("a c");
    world.in_states(&[Healthy; 3]).with("a", &Node::healthy().stopped_at(0).silent());
    assert!(world.stop_at(1000).0.ends_with("has accepted the change of web"));
}

#[test]
fn blocked_node_may_be_switched_off() {
    let edited = Node::healthy().holding("web", FailureCause::Edits);
    for away in [edited.clone().silent(), edited.clone().stopped_at(0), edited.back_from(AbsenceKind::Crash, 0)] {
        let mut world = World::new(ring("a b")).changing("a b");
        assert_eq!(world.with("a", &away).with("b", &Node::healthy()).at(5000), Hold, "{away:?}");
    }
}

#[test]
fn hold_ends_only_with_connected_nodes() {
    for (unheard_s, clock_ms, expected) in [(5, 100, Wait), (0, 100, Pass), (5, 100 + AWAITED_MS, Pass)] {
        let mut world = World::new(ring("a"));
        world.rollout.healthy_clock_ms = Some(0);
        assert_eq!(world.with("a", &Node { unheard_s: Some(unheard_s), ..Node::healthy() }).at(clock_ms), expected);
    }
}

#[test]
fn ring_waits_for_probes_and_blames_their_service() {
    let probed = |service, failure| Node::healthy().on_probation(service, failure);
    // The failure of another service does not excuse this one.
    let mut world = World::new(RingRecord { failing: names("a"), ..ring("a") }).changing("a");
    assert_eq!(world.with("a", &probed("mail", Some("down"))).at(5), Hold);
    assert_eq!(world.with("a", &probed("web", None)).at(5), Wait);
    assert_eq!(world.stop_at(1000).1, ["web"]);
    let stop = world.with("a", &probed("web", Some("down"))).stop_at(5);
    assert_eq!(stop, ("ring r: a: health of web failed: down".to_owned(), vec!["web".to_owned()]));
}

#[test]
fn limit_and_promotion_allow_failures() {
    let mut world = World::new(RingRecord { max_failed: 1, ..ring("a b") });
    assert_eq!(world.in_states(&[Healthy, Failed]).at(5), Hold);
    assert!(world.in_states(&[Failed, Failed]).stop_at(5).0.contains("a: "));
    world.rollout.rings[0].promoted_by = Some("u".into());
    assert_eq!(world.in_states(&[Failed, Pending]).at(5), Pass);
}

#[test]
fn outage_is_known_from_the_first_rollout_until_it_ends() {
    let seen = |reported: Node| World::new(ring("a")).with("a", &reported).observed();
    let probes =
        |services: &[&str]| services.iter().map(|service| (name("a"), (*service).to_owned())).collect::<Outages>();
    let both_down = || seen(Node::healthy().down("mail").down("web"));
    let mut carried = CarriedRecord::default();
    outages::note(&mut carried, &seen(Node::healthy().down("web")), probes(&["app", "dns"]));
    carried.staying.insert(name("a"), StayingRecord { reached: BTreeMap::new(), services: ["db".into()].into() });
    outages::note(&mut carried, &both_down(), probes(&["app", "db"]));
    assert_eq!(carried.failed_probes, probes(&["app"]));
    outages::forget_ended(&mut carried.known_down, &both_down());
    outages::forget_ended(&mut carried.known_down, &seen(Node::of(Failed)));
    assert_eq!(carried.known_down, outages_of("a"));

    outages::forget_ended(&mut carried.known_down, &seen(Node::healthy()));
    assert_eq!(carried.known_down, Outages::new());
}
