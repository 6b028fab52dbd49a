//! Whether a rollout goes on, waits or stops, from what its nodes report.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::NodeHealth;
use cluster_api::report::{HeldService, Probation};
use cluster_api::units::HumanDuration;

use super::witnesses::{follows, has_accepted, is_blocked, is_borrowed, is_down, service_of, works_later};
use crate::entry::{NodeName, Phase, RingRecord, Rollout, WitnessRecord};

/// Failed nodes that a reason names.
const NAMED: usize = 5;
/// How long the end of a hold waits for a node without a connection. By then it is silent, unless its agent polls.
const AWAITED_MS: u64 = 35_000;

/// How a node with an agent is doing with its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) health: NodeHealth,
    /// One line.
    pub(crate) reason: Option<String>,
    /// The services that are failing, or whose steps were skipped. They prove nothing about a change.
    pub(crate) down: Vec<String>,
    /// Probes show one of its services as healthy. False below cluster version 5.
    pub(crate) passes_probes: bool,
    /// The services that were already down when their last update arrived.
    pub(crate) failed_before: BTreeSet<String>,
    /// What has failed, without any output of the node: `check of nginx failed`.
    pub(crate) summary: Option<String>,
    /// The services that have failed, or that a pending node waits for. Empty if the node names none.
    pub(crate) failed: BTreeSet<String>,
    /// Those of them whose `check` or set-up command has failed.
    pub(crate) unprepared: BTreeSet<String>,
    /// The services that have failed or wait, if all others have the node's target.
    pub(crate) held: Option<BTreeMap<String, HeldService>>,
    /// The whole target has failed with services that were held before. The node has yet to try the others alone.
    pub(crate) repeats_failure: bool,
    /// In a ring, its agent installs nothing before the servers have stored its report about the target.
    pub(crate) reports_fetch: bool,
    /// That report is stored.
    pub(crate) has_fetched: bool,
    /// Its agent has no connection, although it may not count as silent yet.
    pub(crate) is_disconnected: bool,
    /// It is a pool's member whose proxy or gateway may have failed.
    pub(crate) is_cut_off: bool,
    /// It has never accepted a target.
    pub(crate) is_new: bool,
    /// The services that have not passed `health` since an update changed them.
    pub(crate) probations: BTreeMap<String, Probation>,
}

impl Observation {
    pub(crate) fn new(health: NodeHealth) -> Self {
        Self {
            health,
            reason: None,
            down: Vec::new(),
            passes_probes: false,
            failed_before: BTreeSet::new(),
            summary: None,
            failed: BTreeSet::new(),
            unprepared: BTreeSet::new(),
            held: None,
            repeats_failure: false,
            reports_fetch: false,
            has_fetched: false,
            is_disconnected: false,
            is_cut_off: false,
            is_new: false,
            probations: BTreeMap::new(),
        }
    }

    /// Whether the node is silent, and is known not to have its target. It is no evidence for or against that target.
    pub(super) fn is_bystander(&self) -> bool {
        self.health == NodeHealth::Silent && self.reports_fetch && !self.has_fetched
    }

    /// A node has not finished before the `health` of each changed service that it has accepted has passed.
    pub(super) fn judge_probations(&mut self, rollout: &Rollout, changed: &BTreeSet<String>) {
        if self.health != NodeHealth::Healthy && !self.is_blocked() {
            return;
        }
        let is_of_rollout = |probation: &Probation| {
            let to = |repo: &str| probation.to.get(repo).map_or(0, |head| head.revision);
            rollout.target.repos.keys().any(|repo| rollout.brings(repo, to(repo.as_str())))
        };
        let is_accepted = |service: &String| self.held.as_ref().is_none_or(|held| !held.contains_key(service));
        let mut probations = self.probations.clone();
        probations
            .retain(|service, probation| changed.contains(service) && is_accepted(service) && is_of_rollout(probation));

        let broken = probations.iter().find_map(|(service, probation)| Some((service, probation.failure.as_ref()?)));
        if let Some((service, why)) = broken {
            self.health = NodeHealth::Failed;
            self.summary = Some(format!("health of {service} failed"));
            self.reason = Some(format!("health of {service} failed: {why}"));
            self.held = None;
            probations.retain(|_, probation| probation.failure.is_some());
        } else if !probations.is_empty() {
            self.health = NodeHealth::Pending;
        }
        self.failed.extend(probations.into_keys());
    }

    /// Leaves out the failures of services that a rollout does not change.
    pub(super) fn limited_to(mut self, changed: Option<&BTreeSet<String>>) -> Self {
        self.repeats_failure &= changed.is_some_and(|changed| changed.is_disjoint(&self.failed));
        let (NodeHealth::Failed, Some(held), Some(changed)) = (self.health, &self.held, changed) else { return self };
        if !held.keys().any(|service| changed.contains(service)) {
            let Self {
                down,
                passes_probes,
                failed_before,
                reports_fetch,
                has_fetched,
                is_disconnected,
                probations,
                ..
            } = self;
            return Self {
                down,
                passes_probes,
                failed_before,
                reports_fetch,
                has_fetched,
                is_disconnected,
                probations,
                ..Self::new(NodeHealth::Healthy)
            };
        }
        self.failed.retain(|service| changed.contains(service));
        if let Some(first) = self.failed.first().and_then(|service| held.get(service)) {
            self.reason = Some(first.reason.clone());
        }
        self
    }

    /// Whether the changed services are held back only by failures that the rollout has not caused. Call it after
    /// `limited_to`.
    pub(super) fn is_blocked(&self) -> bool {
        self.health == NodeHealth::Failed && self.held.is_some() && self.failed.is_empty()
    }

    /// Whether the node has failed for what a rollout brings. `was_failing`: it had failed when its ring began.
    fn has_failed_by(&self, rollout: &Rollout, was_failing: bool) -> bool {
        let is_broken = |name: &String| self.probations.get(name).is_some_and(|probation| probation.failure.is_some());
        let Some(held) = &self.held else { return !was_failing || self.failed.iter().any(is_broken) };
        let ran_all_before = |service: &HeldService| {
            let runs = |repo: &str| service.runs.get(repo).map_or(0, |head| head.revision);
            rollout.from.iter().all(|(repo, head)| runs(repo.as_str()) >= head.revision)
        };
        self.failed.iter().filter_map(|name| held.get(name)).any(|service| !was_failing || ran_all_before(service))
    }
}

/// Clears the failures that nodes of the active rings had before, and still have with a part of the rollout's target. Such a
/// node is [blocked](Observation::is_blocked): it can say nothing about the change.
pub(super) fn discount_earlier_failures(rollout: &Rollout, nodes: &mut BTreeMap<NodeName, Observation>) {
    for (name, node) in nodes.iter_mut().filter(|(_, node)| node.held.is_some()) {
        let at = rollout.ring_of(name);
        let was_failing = rollout.rings[at].failing.binary_search(name).is_ok();
        if at < rollout.active() && !node.has_failed_by(rollout, was_failing) {
            node.failed.clear();
        }
    }
}

/// Why a rollout stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Halt {
    /// With what the nodes have said.
    pub(super) whole: String,
    /// Without any output of a node.
    pub(super) summary: String,
    pub(super) failed: Vec<FailedNode>,
}

impl Halt {
    /// A stop for which no node is to blame.
    pub(super) fn because(why: String) -> Self {
        Self { whole: why.clone(), summary: why, failed: Vec::new() }
    }

    /// A stop for the commits that change one service on a witness.
    fn unproven(ring: &RingRecord, service: &str, witness: &NodeName) -> Self {
        let shown = cluster_api::text::printable(service);
        let why = format!("no node of the ring {} has accepted the change of {shown}", ring.name);
        let services = BTreeSet::from([service_of(service).to_owned()]);
        Self {
            failed: vec![FailedNode { services, ..FailedNode::without_service(witness, why.clone()) }],
            ..Self::because(why)
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FailedNode {
    pub(super) name: NodeName,
    /// Empty if no service is to blame.
    pub(super) services: BTreeSet<String>,
    whole: String,
    summary: String,
}

impl FailedNode {
    fn without_service(name: &NodeName, why: String) -> Self {
        Self { name: name.clone(), services: BTreeSet::new(), whole: why.clone(), summary: why }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    /// The nodes of the newest ring are healthy: the time begins for which they have to stay so.
    Hold,
    /// The newest ring has passed.
    Pass,
    Stop(Halt),
}

/// What the nodes of one ring say.
#[derive(Default)]
struct Count {
    failed: Vec<FailedNode>,
    /// Nodes that have finished, well or not.
    answered: usize,
    pending: usize,
    /// Nodes that prove nothing: they were off or had failed before.
    absent: usize,
    /// Those of them that never had the target.
    bystanders: usize,
    /// Those of them that had failed before, and still do.
    still_failing: Vec<NodeName>,
}

/// `nodes` are those of the subcluster that have an agent. While the servers have just started, none of them is
/// late: it may have finished long ago.
pub(super) fn assess(
    rollout: &Rollout,
    witnesses: Option<&WitnessRecord>,
    nodes: &BTreeMap<NodeName, Observation>,
    clock_ms: u64,
    is_early: bool,
) -> Verdict {
    let newest = rollout.active() - 1;
    let ring = &rollout.rings[newest];
    // A healthy node may have to put its revision in place again, such as after a change of its services.
    let held_ms = rollout.healthy_clock_ms.map(|since_ms| since_ms.saturating_add(ring.hold_ms));
    let since_ms = held_ms.unwrap_or(rollout.ring_clock_ms).max(rollout.ring_clock_ms);
    let is_late = !is_early && clock_ms.saturating_sub(since_ms) >= ring.timeout_ms;
    let is_paused = matches!(rollout.phase, Phase::Paused { .. });
    let mut counts: Vec<Count> = (0..=newest).map(|_| Count::default()).collect();
    for (name, node) in nodes {
        let at = rollout.ring_of(name);
        if let Some(count) = counts.get_mut(at) {
            // A node that returns during a pause has not had the ring's time. That time begins again after the pause.
            let may_have_returned = is_paused && ring.absent.binary_search(name).is_ok();
            count.add(name, node, rollout, at == newest && is_late && !may_have_returned);
        }
    }
    for (ring, count) in rollout.rings.iter().zip(&counts) {
        if ring.promoted_by.is_none() && count.failed.len() > ring.max_failed as usize {
            return Verdict::Stop(count.halt(ring));
        }
    }
    if ring.promoted_by.is_some() {
        return Verdict::Pass;
    }
    // A ring whose nodes are all off says nothing about the revision.
    let is_unproven = counts.iter().all(|count| count.answered == 0) && counts.iter().any(|count| count.absent > 0);
    let has_only_bystanders = counts.iter().all(|count| count.absent == count.bystanders);
    if is_unproven && !has_only_bystanders && !rollout.is_in_last_ring() && is_late && !is_paused {
        return Verdict::Stop(counts[newest].without_proof(ring));
    }
    let is_unproven = is_unproven && !rollout.is_in_last_ring();
    let awaits_answer = witnesses.is_some_and(|witnesses| awaits_borrowed_node(rollout, witnesses, nodes, clock_ms));
    if is_unproven || counts[newest].pending > 0 || awaits_answer || is_paused {
        return Verdict::Wait;
    }
    match witnesses.and_then(|witnesses| unproven_service(rollout, witnesses, nodes)) {
        Some((service, witness)) if is_late => return Verdict::Stop(Halt::unproven(ring, service, witness)),
        Some(_) => return Verdict::Wait,
        None => {}
    }
    // The last report of a node that has gone says nothing about the hold. Soon it returns, or is silent.
    let has_gone = |(name, node): (&NodeName, &Observation)| {
        node.health == NodeHealth::Healthy && node.is_disconnected && rollout.ring_of(name) == newest
    };
    match rollout.healthy_clock_ms {
        _ if ring.hold_ms == 0 => Verdict::Pass,
        None => Verdict::Hold,
        Some(since) if clock_ms.saturating_sub(since) < ring.hold_ms => Verdict::Wait,
        Some(since) if clock_ms.saturating_sub(since) < ring.hold_ms + AWAITED_MS && nodes.iter().any(has_gone) => {
            Verdict::Wait
        }
        Some(_) => Verdict::Pass,
    }
}

/// Whether a node that the newest ring has borrowed still has time to answer. [`Count`] leaves out a node that was off or
/// had failed before, but the ring has borrowed this one for its answer.
fn awaits_borrowed_node(
    rollout: &Rollout,
    witnesses: &WitnessRecord,
    nodes: &BTreeMap<NodeName, Observation>,
    clock_ms: u64,
) -> bool {
    let newest = rollout.active() - 1;
    if clock_ms.saturating_sub(rollout.ring_clock_ms) >= rollout.rings[newest].timeout_ms {
        return false;
    }
    nodes.iter().any(|(node, seen)| {
        let is_undecided = seen.health.is_pending() || seen.repeats_failure;
        is_undecided && seen.reports_fetch && is_borrowed(witnesses, node) && rollout.ring_of(node) == newest
    })
}

/// A service that later rings are going to load, and that no witness of the newest ring has accepted, with the first of
/// these witnesses.
fn unproven_service<'a>(
    rollout: &Rollout,
    witnesses: &'a WitnessRecord,
    nodes: &BTreeMap<NodeName, Observation>,
) -> Option<(&'a String, &'a NodeName)> {
    let newest = rollout.active() - 1;
    for (service, affected) in &witnesses.services {
        let change = Change { rollout, nodes, newest, service, affected };
        // A ring has no witness only if it could get none.
        if change.in_ring().next().is_some() && change.is_at_stake(witnesses) && !change.is_proven() {
            return Some((service, affected.iter().find(|node| rollout.ring_of(node) == newest)?));
        }
    }
    None
}

/// The change of one service, as the newest ring sees it.
struct Change<'a> {
    rollout: &'a Rollout,
    nodes: &'a BTreeMap<NodeName, Observation>,
    newest: usize,
    service: &'a str,
    affected: &'a BTreeSet<NodeName>,
}

impl Change<'_> {
    /// Whether a node is going to load the change after this ring.
    fn is_at_stake(&self, witnesses: &WitnessRecord) -> bool {
        if self.following().any(|node| self.rollout.ring_of(node) > self.newest) {
            return true;
        }
        // A ring that has borrowed all other nodes in vain has no evidence either: they load the change once they can.
        let has_borrowed = witnesses.joined.iter().any(|joined| self.affected.contains(&joined.node));
        // That is harmless if the change was tested, or cannot spread beyond one node.
        let may_stay = self.has_passed_earlier_ring() || self.affected.len() == 1;
        let mut blocked = self.in_ring().filter(|node| is_blocked(self.nodes, node, self.service));
        has_borrowed && !blocked.all(|node| may_stay && self.nodes[node].reports_fetch)
    }

    fn is_proven(&self) -> bool {
        let must_work = self.needs_working_witness();
        let mut accepting = self.in_ring().filter(|node| has_accepted(self.nodes, node, self.service));
        accepting.any(|node| !(must_work && is_down(self.nodes, node, self.service)))
    }

    fn needs_working_witness(&self) -> bool {
        if works_later(self.rollout, self.newest, self.service, self.affected, self.nodes) {
            return true;
        }
        // A blocked node loads the change later, too.
        let mut blocked = self.working().filter(|node| is_blocked(self.nodes, node, self.service));
        !self.has_passed_earlier_ring() && blocked.any(|node| self.nodes[node].reports_fetch)
    }

    fn has_passed_earlier_ring(&self) -> bool {
        let mut earlier = self.working().filter(|node| self.rollout.ring_of(node) < self.newest);
        earlier.any(|node| has_accepted(self.nodes, node, self.service))
    }

    fn working(&self) -> impl Iterator<Item = &NodeName> {
        self.affected.iter().filter(|node| !is_down(self.nodes, node, self.service))
    }

    fn following(&self) -> impl Iterator<Item = &NodeName> {
        self.affected.iter().filter(|node| follows(self.nodes.get(*node).map(|seen| seen.health)))
    }

    fn in_ring(&self) -> impl Iterator<Item = &NodeName> {
        self.following().filter(|node| self.rollout.ring_of(node) == self.newest && !self.nodes[*node].is_bystander())
    }
}

impl Count {
    fn add(&mut self, name: &NodeName, node: &Observation, rollout: &Rollout, is_late: bool) {
        let ring = &rollout.rings[rollout.ring_of(name)];
        let was_failing = ring.failing.binary_search(name).is_ok();
        // A node with a service on probation has the change, whatever it was before.
        let was_absent = (was_failing || ring.absent.binary_search(name).is_ok()) && node.failed.is_empty();
        let reason = node.reason.as_deref().unwrap_or("it gave no reason");
        match node.health {
            NodeHealth::Manual => {}
            NodeHealth::Healthy => self.answered += 1,
            NodeHealth::Failed if node.is_blocked() => self.answered += 1,
            NodeHealth::Failed if !node.has_failed_by(rollout, was_failing) => {
                self.absent += 1;
                self.still_failing.push(name.clone());
            }
            NodeHealth::Failed if node.repeats_failure && !is_late => self.pending += 1,
            NodeHealth::Failed => {
                self.answered += 1;
                self.failed.push(FailedNode {
                    name: name.clone(),
                    services: node.failed.clone(),
                    whole: format!("{name}: {reason}"),
                    summary: format!("{name}: {}", node.summary.as_deref().unwrap_or("its update failed")),
                });
            }
            NodeHealth::Silent if node.is_bystander() => {
                self.absent += 1;
                self.bystanders += 1;
            }
            NodeHealth::Silent | NodeHealth::Pending | NodeHealth::Unknown if was_absent => self.absent += 1,
            NodeHealth::Pending if node.is_new && rollout.is_in_last_ring() => self.absent += 1,
            NodeHealth::Silent => self.failed.push(FailedNode::without_service(name, format!("{name} is silent"))),
            NodeHealth::Pending | NodeHealth::Unknown if is_late => {
                let limit = HumanDuration::from_millis(ring.timeout_ms);
                let late = FailedNode::without_service(name, format!("{name} has not finished within {limit}"));
                self.failed.push(FailedNode { services: node.failed.clone(), ..late });
            }
            NodeHealth::Pending | NodeHealth::Unknown => self.pending += 1,
        }
    }

    fn without_proof(&self, ring: &RingRecord) -> Halt {
        let ring = &ring.name;
        Halt::because(match self.still_failing.first() {
            Some(node) => {
                format!("no node of the ring {ring} has accepted it; {node} had failed before, and still does")
            }
            None => format!("no node of the ring {ring} has answered"),
        })
    }

    fn halt(&self, ring: &RingRecord) -> Halt {
        let named = &self.failed[..self.failed.len().min(NAMED)];
        let more = match self.failed.len().saturating_sub(NAMED) {
            0 => String::new(),
            more => format!("; and {more} more"),
        };
        let line = |reasons: Vec<&str>| {
            let text = format!("ring {}: {}{more}", ring.name, reasons.join("; "));
            text.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        Halt {
            whole: line(named.iter().map(|node| node.whole.as_str()).collect()),
            summary: line(named.iter().map(|node| node.summary.as_str()).collect()),
            failed: self.failed.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::entry::{CarriedRecord, Head, JoinedRing, RepoName, TargetRecord};
    use crate::rollout::outages;
    use crate::rollout::silence::cut_off_witnesses;
    use crate::rollout::witnesses::were_down_before;

    fn node(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn ring(nodes: &[&str], absent: &[&str]) -> RingRecord {
        RingRecord {
            name: "r".into(),
            nodes: nodes.iter().map(|name| node(name)).collect(),
            hold_ms: 100,
            timeout_ms: 1000,
            max_failed: 0,
            absent: absent.iter().map(|name| node(name)).collect(),
            failing: Vec::new(),
            promoted_by: None,
        }
    }

    fn rollout(first: RingRecord) -> Rollout {
        Rollout {
            target: TargetRecord { serial: 2, repos: BTreeMap::new() },
            from: BTreeMap::new(),
            rings: vec![first, ring(&[], &[])],
            active: 1,
            phase: Phase::Running,
            ring_clock_ms: 0,
            healthy_clock_ms: None,
        }
    }

    /// The first ring has `a` and `b`; `c` is in the last one.
    fn verdict(rollout: &Rollout, states: [NodeHealth; 2], clock_ms: u64) -> Verdict {
        let observed = Observation::new;
        let nodes = [("a", states[0]), ("b", states[1]), ("c", NodeHealth::Failed)];
        assess(rollout, None, &nodes.map(|(name, health)| (node(name), observed(health))).into(), clock_ms, false)
    }

    #[test]
    fn ring_passes_when_all_stay_healthy() {
        use NodeHealth::{Failed, Healthy, Manual, Pending, Silent, Unknown};
        let mut running = rollout(ring(&["a", "b"], &[]));
        let is_stop = |verdict| matches!(verdict, Verdict::Stop(_));
        assert_eq!(verdict(&running, [Healthy, Pending], 5), Verdict::Wait);
        assert_eq!(verdict(&running, [Healthy, Unknown], 5), Verdict::Wait);
        assert_eq!(verdict(&running, [Healthy, Manual], 5), Verdict::Hold);
        assert!(is_stop(verdict(&running, [Healthy, Pending], 1000)), "it is too slow");
        assert!(is_stop(verdict(&running, [Failed, Pending], 5)) && is_stop(verdict(&running, [Healthy, Silent], 5)));
        running.healthy_clock_ms = Some(50);
        assert_eq!(verdict(&running, [Healthy, Healthy], 149), Verdict::Wait);
        assert_eq!(verdict(&running, [Healthy, Healthy], 150), Verdict::Pass);
        assert_eq!(verdict(&running, [Healthy, Pending], 1149), Verdict::Wait, "it has work again");
        assert!(is_stop(verdict(&running, [Healthy, Pending], 1150)));
        running.phase = Phase::Paused { by: "u".into() };
        assert_eq!(verdict(&running, [Healthy, Healthy], 150), Verdict::Wait);
        assert!(is_stop(verdict(&running, [Healthy, Failed], 150)), "also while it is paused");
    }

    #[test]
    fn earlier_failure_of_another_service_stops_nothing() {
        let running = rollout(ring(&["a"], &[]));
        let failed = BTreeSet::from(["web".to_owned()]);
        let seen = Observation { failed, repeats_failure: true, ..Observation::new(NodeHealth::Failed) };
        for (changed, waits) in [("mail", true), ("web", false)] {
            let nodes = BTreeMap::from([(node("a"), seen.clone().limited_to(Some(&[changed.to_owned()].into())))]);
            assert_eq!(assess(&running, None, &nodes, 5, false) == Verdict::Wait, waits, "{changed}");
        }
    }

    #[test]
    fn restarted_servers_hear_nodes_first() {
        let running = rollout(ring(&["a"], &[]));
        let nodes = BTreeMap::from([(node("a"), Observation::new(NodeHealth::Unknown))]);
        assert_eq!(assess(&running, None, &nodes, 5000, true), Verdict::Wait);
        assert!(matches!(assess(&running, None, &nodes, 5000, false), Verdict::Stop(_)));
    }

    #[test]
    fn absent_nodes_are_not_waited_for() {
        use NodeHealth::{Failed, Healthy, Pending, Silent};
        let running = rollout(ring(&["a", "b"], &["b"]));
        assert_eq!(verdict(&running, [Healthy, Silent], 5), Verdict::Hold);
        assert_eq!(verdict(&running, [Healthy, Pending], 5), Verdict::Hold);
        assert!(matches!(verdict(&running, [Healthy, Failed], 5), Verdict::Stop(_)), "it has returned");
        let failing = RingRecord { failing: vec![node("b")], ..ring(&["a", "b"], &[]) };
        assert_eq!(verdict(&rollout(failing), [Healthy, Failed], 5), Verdict::Hold, "it had failed before");
        let only_failing = rollout(RingRecord { failing: vec![node("a"), node("b")], ..ring(&["a", "b"], &[]) });
        let why = "no node of the ring r has accepted it; a had failed before, and still does";
        assert_eq!(verdict(&only_failing, [Failed, Failed], 1000), Verdict::Stop(Halt::because(why.into())));
        let all_off = rollout(ring(&["a", "b"], &["a", "b"]));
        assert_eq!(verdict(&all_off, [Silent, Silent], 5), Verdict::Wait);
        assert!(
            matches!(verdict(&all_off, [Silent, Silent], 1000), Verdict::Stop(why) if why.whole.contains("no node"))
        );
        let paused = Rollout { phase: Phase::Paused { by: "u".into() }, ..all_off };
        assert_eq!(verdict(&paused, [Silent, Silent], 1000), Verdict::Wait);
    }

    #[test]
    fn node_that_returns_during_a_pause_is_not_late() {
        let paused = Rollout { phase: Phase::Paused { by: "u".into() }, ..rollout(ring(&["a", "b"], &["b"])) };
        let on_probation = Observation { failed: ["web".to_owned()].into(), ..Observation::new(NodeHealth::Pending) };
        let verdict = |name| assess(&paused, None, &[(node(name), on_probation.clone())].into(), 5000, false);
        assert_eq!(verdict("b"), Verdict::Wait);
        assert!(matches!(verdict("a"), Verdict::Stop(_)), "it was there all the time");
    }

    #[test]
    fn cut_off_witnesses_are_awaited_unless_another_answers() {
        let running = rollout(ring(&["a"], &[]));
        let services = BTreeMap::from([("web".to_owned(), [node("x"), node("y"), node("z")].into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let cut_off = Observation { is_cut_off: true, ..Observation::new(NodeHealth::Silent) };
        for (health, awaited) in [(NodeHealth::Manual, 2), (NodeHealth::Silent, 2), (NodeHealth::Healthy, 0)] {
            let nodes = [("x", cut_off.clone()), ("y", cut_off.clone()), ("z", Observation::new(health))];
            let nodes = nodes.map(|(name, seen)| (node(name), seen)).into();
            assert_eq!(cut_off_witnesses(&running, &witnesses, &nodes).len(), awaited, "{health:?}");
        }
    }

    #[test]
    fn ring_with_a_manual_witness_borrows_a_member() {
        let mut running = rollout(ring(&["a"], &[]));
        let services = BTreeMap::from([("web".to_owned(), [node("a"), node("x")].into())]);
        let mut witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let cut_off = Observation { is_cut_off: true, ..Observation::new(NodeHealth::Silent) };
        let nodes = [(node("a"), Observation::new(NodeHealth::Manual)), (node("x"), cut_off)].into();
        crate::rollout::witnesses::complete(&mut running, 0, &mut witnesses, &nodes, |_| (false, false));
        assert_eq!(running.rings[0].nodes, [node("a"), node("x")]);
    }

    #[test]
    fn first_installation_is_never_late() {
        let running = Rollout { active: 2, ..rollout(ring(&["a"], &[])) };
        let new = Observation { is_new: true, ..Observation::new(NodeHealth::Pending) };
        assert_eq!(assess(&running, None, &[(node("b"), new)].into(), 5000, false), Verdict::Hold);
    }

    #[test]
    fn only_witnesses_let_a_ring_pass() {
        use NodeHealth::{Failed, Healthy};
        let running = rollout(RingRecord { max_failed: 1, ..ring(&["a", "b"], &[]) });
        let services = BTreeMap::from([("web".to_owned(), [node("b"), node("c")].into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let verdict = |states: [NodeHealth; 3], clock_ms| {
            let seen = states.map(Observation::new);
            let nodes = ["a", "b", "c"].map(node).into_iter().zip(seen).collect();
            assess(&running, Some(&witnesses), &nodes, clock_ms, false)
        };
        assert_eq!(verdict([Failed, Healthy, Healthy], 5), Verdict::Hold);
        assert_eq!(verdict([Healthy, Failed, Healthy], 5), Verdict::Wait);
        assert!(
            matches!(verdict([Healthy, Failed, Healthy], 1000), Verdict::Stop(why) if why.whole.ends_with("of web"))
        );
    }

    #[test]
    fn change_that_is_blocked_everywhere_is_unproven() {
        let running = rollout(ring(&["a", "c"], &[]));
        let services = BTreeMap::from([("app".to_owned(), [node("a"), node("c")].into())]);
        let joined = vec![JoinedRing { node: node("c"), ring: "r".into(), service: "app".into() }];
        let witnesses = WitnessRecord { services, joined, ..WitnessRecord::default() };
        let blocked = Observation {
            held: Some([("app".to_owned(), HeldService::default())].into()),
            ..Observation::new(NodeHealth::Failed)
        };
        let healthy = Observation::new(NodeHealth::Healthy);
        for (borrowed, expected) in [(blocked.clone(), Verdict::Wait), (healthy, Verdict::Hold)] {
            let nodes = BTreeMap::from([(node("a"), blocked.clone()), (node("c"), borrowed)]);
            assert_eq!(assess(&running, Some(&witnesses), &nodes, 5, false), expected);
        }
    }

    #[test]
    fn borrowed_node_decides_although_it_had_failed() {
        let running = rollout(RingRecord { failing: vec![node("b"), node("c")], ..ring(&["a", "b", "c"], &[]) });
        let pending = Observation { reports_fetch: true, ..Observation::new(NodeHealth::Pending) };
        let held = Some([("app".to_owned(), HeldService::default())].into());
        let blocked = Observation { health: NodeHealth::Failed, held, ..pending.clone() };
        let verdict = |affected: &[&str], seen: &Observation, clock_ms| {
            let services = BTreeMap::from([("app".to_owned(), affected.iter().copied().map(node).collect())]);
            let joined = vec![JoinedRing { node: node("b"), ring: "r".into(), service: "app".into() }];
            let witnesses = WitnessRecord { services, joined, ..WitnessRecord::default() };
            let mut nodes = BTreeMap::from([(node("a"), Observation::new(NodeHealth::Healthy))]);
            nodes.extend(affected.iter().map(|name| (node(name), seen.clone())));
            assess(&running, Some(&witnesses), &nodes, clock_ms, false)
        };
        assert_eq!(verdict(&["b"], &pending, 5), Verdict::Wait);
        assert_eq!(verdict(&["b"], &pending, 1000), Verdict::Hold, "the earlier failure may be what delays it");
        assert_eq!(verdict(&["b"], &blocked, 5), Verdict::Hold);
        assert_eq!(verdict(&["b", "c"], &pending, 5), Verdict::Wait);
        assert_eq!(verdict(&["b", "c"], &blocked, 5), Verdict::Wait);
    }

    #[test]
    fn service_that_is_down_proves_nothing() {
        let services = BTreeMap::from([("web".to_owned(), [node("a"), node("c")].into())]);
        let mut witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let seen = |down: [&str; 2]| -> BTreeMap<_, _> {
            let seen =
                down.map(|name| Observation { down: vec![name.into()], ..Observation::new(NodeHealth::Healthy) });
            ["a", "c"].map(node).into_iter().zip(seen).collect()
        };
        let mut running = rollout(ring(&["a"], &[]));
        let verdict = |down| assess(&running, Some(&witnesses), &seen(down), 5, false);
        assert_eq!(verdict(["other", "other"]), Verdict::Hold);
        assert_eq!(verdict(["web", "other"]), Verdict::Wait);
        assert_eq!(verdict(["web", "web"]), Verdict::Hold, "no later node has anything to lose");
        for (down, size) in [(["web", "web"], 1), (["web", "other"], 2)] {
            crate::rollout::witnesses::complete(&mut running, 0, &mut witnesses, &seen(down), |_| (false, false));
            assert_eq!(running.rings[0].nodes.len(), size);
        }
    }

    #[test]
    fn only_outages_older_than_the_rollout_are_discounted() {
        use cluster_api::FailureCause::{Change, Other, RollbackFailed};
        let services = BTreeMap::from([("web".to_owned(), ["a", "b", "c"].map(node).into())]);
        let joined = vec![JoinedRing { node: node("b"), ring: "r".into(), service: "web".into() }];
        let witnesses = WitnessRecord { services, joined, ..WitnessRecord::default() };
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
        for (name, cause, failed_before, down, is_discounted) in cases {
            let held = HeldService { failure: Some(cause.into()), ..HeldService::default() };
            let seen = Observation {
                failed: ["web".to_owned()].into(),
                unprepared: (cause == Change).then(|| "web".to_owned()).into_iter().collect(),
                failed_before: failed_before.then(|| "web".to_owned()).into_iter().collect(),
                held: Some([("web".to_owned(), held)].into()),
                ..Observation::new(NodeHealth::Failed)
            };
            let known_down = down.split_whitespace().map(|name| (node(name), "web".to_owned())).collect();
            let mut known = CarriedRecord { known_down, ..CarriedRecord::default() };
            let mut nodes =
                BTreeMap::from(["a", "b", "c"].map(|name| (node(name), Observation::new(NodeHealth::Healthy))));
            nodes.insert(node(name), seen);
            outages::discount(&rollout(ring(&["a", "b"], &[])), &witnesses, &mut known, &mut nodes);
            assert_eq!(nodes[&node(name)].is_blocked(), is_discounted, "{nodes:?} after {known:?}");
        }
    }

    #[test]
    fn failed_probe_is_confirmed_or_forgotten() {
        // The node, whether it reports the outage, and did so before its update, the time, and the numbers of known and open outages.
        let cases = [
            ("c", true, false, 0, (1, 0)),
            ("a", true, true, 0, (1, 0)),
            ("a", true, false, 0, (0, 1)),
            ("a", false, true, 60_000, (0, 1)),
            ("c", false, false, 59_999, (0, 1)),
            ("c", false, false, 60_000, (0, 0)),
        ];
        for (name, is_down, failed_before, clock_ms, expected) in cases {
            let seen = Observation {
                down: is_down.then(|| "web".to_owned()).into_iter().collect(),
                failed_before: failed_before.then(|| "web".to_owned()).into_iter().collect(),
                ..Observation::new(NodeHealth::Pending)
            };
            let nodes = BTreeMap::from([(node(name), seen)]);
            let mut known =
                CarriedRecord { failed_probes: [(node(name), "web".to_owned())].into(), ..CarriedRecord::default() };
            outages::settle_probes(&rollout(ring(&["a"], &[])), &mut known, &nodes, clock_ms);
            assert_eq!((known.known_down.len(), known.failed_probes.len()), expected, "{nodes:?} at {clock_ms}");
        }
    }

    #[test]
    fn failed_probe_excuses_only_a_lasting_outage() {
        use cluster_api::FailureCause::{Change, RollbackFailed};
        let services = BTreeMap::from([("web".to_owned(), ["a", "c"].map(node).into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let cases = [(RollbackFailed, true, true), (RollbackFailed, false, false), (Change, true, false)];
        for (cause, failed_before, is_discounted) in cases {
            let held = HeldService { failure: Some(cause.into()), ..HeldService::default() };
            let seen = Observation {
                failed: ["web".to_owned()].into(),
                failed_before: failed_before.then(|| "web".to_owned()).into_iter().collect(),
                held: Some([("web".to_owned(), held)].into()),
                ..Observation::new(NodeHealth::Failed)
            };
            let mut known =
                CarriedRecord { failed_probes: [(node("c"), "web".to_owned())].into(), ..CarriedRecord::default() };
            let mut nodes = BTreeMap::from([(node("a"), Observation::new(NodeHealth::Healthy)), (node("c"), seen)]);
            outages::discount(&rollout(ring(&["a"], &[])), &witnesses, &mut known, &mut nodes);
            assert_eq!(nodes[&node("c")].is_blocked(), is_discounted, "{nodes:?}");
        }
    }

    #[test]
    fn blocked_node_cannot_test_for_a_broken_one() {
        let services = BTreeMap::from([("web".to_owned(), ["a", "b"].map(node).into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let failure = Some(cluster_api::FailureCause::RollbackFailed.into());
        let held = Some([("web".to_owned(), HeldService { failure, ..HeldService::default() })].into());
        let blocked = Observation { held, ..Observation::new(NodeHealth::Failed) };
        let broken = Observation { failed: ["web".to_owned()].into(), ..blocked.clone() };
        let mut nodes = BTreeMap::from([(node("a"), broken.clone()), (node("b"), blocked)]);
        let mut known =
            CarriedRecord { known_down: [(node("a"), "web".to_owned())].into(), ..CarriedRecord::default() };
        outages::discount(&rollout(ring(&["a", "b"], &[])), &witnesses, &mut known, &mut nodes);
        assert_eq!(nodes[&node("a")], broken);
    }

    #[test]
    fn failing_service_proves_nothing_for_a_blocked_node() {
        let services = BTreeMap::from([("db".to_owned(), ["a", "b", "c"].map(node).into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let down = Observation { down: vec!["db".into()], ..Observation::new(NodeHealth::Healthy) };
        let held = Some([("db".to_owned(), HeldService::default())].into());
        let released = Observation { held, ..Observation::new(NodeHealth::Failed) };
        let blocked = Observation { reports_fetch: true, ..released.clone() };
        for (b, expected) in [(blocked, Verdict::Wait), (released, Verdict::Hold), (down.clone(), Verdict::Hold)] {
            let nodes = BTreeMap::from([(node("a"), down.clone()), (node("b"), b), (node("c"), down.clone())]);
            assert_eq!(assess(&rollout(ring(&["a", "b"], &[])), Some(&witnesses), &nodes, 0, false), expected);
        }
    }

    #[test]
    fn earlier_ring_proves_a_change_for_a_blocked_node() {
        let running = Rollout { active: 2, ..rollout(ring(&["a"], &[])) };
        let services = BTreeMap::from([("db".to_owned(), ["a", "b"].map(node).into())]);
        let joined = vec![JoinedRing { node: node("a"), ring: "r".into(), service: "db".into() }];
        let witnesses = WitnessRecord { services, joined, ..WitnessRecord::default() };
        for reports_fetch in [true, false] {
            let held = Some([("db".to_owned(), HeldService::default())].into());
            let blocked = Observation { held, reports_fetch, ..Observation::new(NodeHealth::Failed) };
            let nodes = BTreeMap::from([(node("a"), Observation::new(NodeHealth::Healthy)), (node("b"), blocked)]);
            assert_eq!(unproven_service(&running, &witnesses, &nodes).is_none(), reports_fetch);
        }
    }

    #[test]
    fn only_older_failures_let_a_ring_borrow() {
        let running = rollout(ring(&["a", "b"], &[]));
        let services = BTreeMap::from([("web".to_owned(), ["a", "b", "c"].map(node).into())]);
        let witnesses = WitnessRecord { services, ..WitnessRecord::default() };
        let healthy = Observation::new(NodeHealth::Healthy);
        let broken = Observation { down: vec!["web".into()], ..healthy.clone() };
        let older = Observation { failed_before: ["web".to_owned()].into(), ..broken.clone() };
        let updating = Observation { health: NodeHealth::Pending, ..older.clone() };
        let cases =
            [(&older, &older, true), (&older, &broken, false), (&older, &updating, false), (&healthy, &healthy, false)];
        for (a, b, expected) in cases {
            let nodes = BTreeMap::from([(node("a"), a.clone()), (node("b"), b.clone())]);
            assert_eq!(were_down_before(&running, &witnesses, &BTreeSet::new(), &nodes), expected, "{a:?} {b:?}");
        }

        let joined = vec![JoinedRing { node: node("b"), ring: "r".into(), service: "web".into() }];
        let nodes = BTreeMap::from([(node("a"), older.clone()), (node("b"), older)]);
        let witnesses = WitnessRecord { joined, ..witnesses };
        assert!(!were_down_before(&running, &witnesses, &BTreeSet::new(), &nodes), "it borrows only once");
        assert!(were_down_before(&running, &witnesses, &[(node("b"), "web".to_owned())].into(), &nodes));
    }

    #[test]
    fn only_a_node_that_has_fetched_counts_against_a_change() {
        let running = rollout(ring(&["a", "b"], &[]));
        let silent =
            |has_fetched| Observation { reports_fetch: true, has_fetched, ..Observation::new(NodeHealth::Silent) };
        let verdict = |a, b| assess(&running, None, &[(node("a"), a), (node("b"), b)].into(), 5000, false);
        let healthy = || Observation::new(NodeHealth::Healthy);
        assert_eq!(verdict(healthy(), silent(false)), Verdict::Hold);
        assert_eq!(verdict(silent(false), silent(false)), Verdict::Wait, "also after the timeout");
        assert!(matches!(verdict(healthy(), silent(true)), Verdict::Stop(why) if why.whole.ends_with("b is silent")));
    }

    #[test]
    fn hold_ends_only_with_connected_nodes() {
        let running = Rollout { healthy_clock_ms: Some(0), ..rollout(ring(&["a"], &[])) };
        let cases = [(true, 100, Verdict::Wait), (false, 100, Verdict::Pass), (true, 100 + AWAITED_MS, Verdict::Pass)];
        for (is_disconnected, clock_ms, expected) in cases {
            let seen = Observation { is_disconnected, ..Observation::new(NodeHealth::Healthy) };
            assert_eq!(assess(&running, None, &[(node("a"), seen)].into(), clock_ms, false), expected);
        }
    }

    #[test]
    fn ring_waits_for_probes_and_blames_their_service() {
        // The failure of another service does not excuse this one.
        let mut running = rollout(RingRecord { failing: vec![node("a")], ..ring(&["a"], &[]) });
        running.target.repos.insert(RepoName::global(), Head { revision: 5, commit: repos::Oid::NULL });
        let to = BTreeMap::from([("global".to_owned(), cluster_api::Head { revision: 5, commit: String::new() })]);
        let verdict = |failure: Option<&str>, changed: &str, clock_ms| {
            let probation = Probation { to: to.clone(), failure: failure.map(str::to_owned), ..Probation::default() };
            let mut seen = Observation::new(NodeHealth::Healthy);
            seen.probations.insert("mail".into(), probation);
            seen.judge_probations(&running, &[changed.to_owned()].into());
            assess(&running, None, &[(node("a"), seen)].into(), clock_ms, false)
        };
        assert_eq!(verdict(None, "mail", 5), Verdict::Wait);
        assert_eq!(verdict(Some("down"), "web", 5), Verdict::Hold);
        for stop in [verdict(Some("down"), "mail", 5), verdict(None, "mail", 1000)] {
            assert!(matches!(stop, Verdict::Stop(halt) if halt.failed[0].services.iter().eq(["mail"])));
        }
    }

    #[test]
    fn limit_and_promotion_allow_failures() {
        use NodeHealth::{Failed, Healthy, Pending};
        let mut running = rollout(RingRecord { max_failed: 1, ..ring(&["a", "b"], &[]) });
        assert_eq!(verdict(&running, [Healthy, Failed], 5), Verdict::Hold);
        assert!(matches!(verdict(&running, [Failed, Failed], 5), Verdict::Stop(why) if why.whole.contains("a: ")));
        running.rings[0].promoted_by = Some("u".into());
        assert_eq!(verdict(&running, [Failed, Pending], 5), Verdict::Pass);
    }
}
