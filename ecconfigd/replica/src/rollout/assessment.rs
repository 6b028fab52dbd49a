//! Whether a rollout goes on, waits or stops. This counts the outcomes of its nodes.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ec_wire::NodeHealth;
use ec_wire::units::HumanDuration;

use super::affected_nodes::{follows, has_accepted, is_blocked, is_borrowed, is_down, service_of, works_later};
use super::observation::{Observation, Observations};
use crate::entry::{AffectedNodesRecord, NodeName, Phase, RingRecord, Rollout};
use crate::verdict::{Doubt, Obstacle, Outcome};

/// Failed nodes that a reason names.
const NAMED: usize = 5;
/// How long the end of a hold waits for a node without a connection. By then it is silent, unless its agent polls.
const AWAITED_MS: u64 = 35_000;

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

    /// A stop for the commits that change one service on an affected node.
    fn unproven(ring: &RingRecord, service: &str, affected_node: &NodeName) -> Self {
        let shown = ec_wire::text::printable(service);
        let why = format!("no node of the ring {} has accepted the change of {shown}", ring.name);
        let services = BTreeSet::from([service_of(service).to_owned()]);
        Self { failed: vec![FailedNode::because(affected_node, services, why.clone())], ..Self::because(why) }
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
    fn because(name: &NodeName, services: BTreeSet<String>, why: String) -> Self {
        Self { name: name.clone(), services, whole: why.clone(), summary: why }
    }

    /// A node whose verdict is a failure.
    fn of(name: &NodeName, node: &Observation) -> Self {
        let services: Option<BTreeSet<String>> = node.failures().map(|failure| failure.service.clone()).collect();
        let summaries: BTreeSet<&str> = node.failures().map(|failure| failure.summary.as_str()).collect();
        let reason = node.failures().next().map_or("", |failure| &failure.reason);
        Self {
            name: name.clone(),
            services: services.unwrap_or_default(),
            whole: format!("{name}: {reason}"),
            summary: format!("{name}: {}", Vec::from_iter(summaries).join(", ")),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Assessment {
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
    /// Those of them that never had the change.
    bystanders: usize,
    /// Those of them that had failed before, and still do.
    still_failing: Vec<NodeName>,
}

/// `nodes` are those of the subcluster that have an agent. While the servers have just started, none of them is
/// late: it may have finished long ago.
pub(super) fn assess(
    rollout: &Rollout,
    affected_nodes: Option<&AffectedNodesRecord>,
    nodes: &Observations,
    clock_ms: u64,
    is_early: bool,
) -> Assessment {
    let newest = rollout.active() - 1;
    let ring = &rollout.rings[newest];
    // A healthy node may have to put its revision in place again, such as after a change of its services.
    let held_ms = rollout.healthy_clock_ms.map(|since_ms| since_ms.saturating_add(ring.hold_ms));
    let since_ms = held_ms.unwrap_or(rollout.ring_clock_ms).max(rollout.ring_clock_ms);
    let has_timed_out = |since_ms: u64| !is_early && clock_ms.saturating_sub(since_ms) >= ring.timeout_ms;
    // The ring's time begins again when a stopped node is back.
    let is_late =
        has_timed_out(since_ms) && nodes.values().all(|node| node.stopped_clock_ms().is_none_or(has_timed_out));
    let is_paused = matches!(rollout.phase, Phase::Paused { .. });
    let mut counts: Vec<Count> = (0..=newest).map(|_| Count::default()).collect();
    for (name, node) in nodes {
        let at = rollout.ring_of(name);
        if let Some(count) = counts.get_mut(at) {
            // A node that returns during a pause has not had the ring's time. That time begins again after the pause.
            let may_have_returned = is_paused && ring.absent.binary_search(name).is_ok();
            let is_late = node.stopped_clock_ms().map_or(at == newest && is_late && !may_have_returned, has_timed_out);
            count.add(name, node, rollout, is_late);
        }
    }
    for (ring, count) in rollout.rings.iter().zip(&counts) {
        if ring.promoted_by.is_none() && count.failed.len() > ring.max_failed as usize {
            return Assessment::Stop(count.halt(ring));
        }
    }
    if ring.promoted_by.is_some() {
        return Assessment::Pass;
    }
    // A ring whose nodes are all off says nothing about the revision.
    let is_unproven = counts.iter().all(|count| count.answered == 0) && counts.iter().any(|count| count.absent > 0);
    let has_only_bystanders = counts.iter().all(|count| count.absent == count.bystanders);
    if is_unproven && !has_only_bystanders && !rollout.is_in_last_ring() && is_late && !is_paused {
        return Assessment::Stop(counts[newest].without_proof(ring));
    }
    let is_unproven = is_unproven && !rollout.is_in_last_ring();
    let awaits_answer =
        affected_nodes.is_some_and(|affected_nodes| awaits_borrowed_node(rollout, affected_nodes, nodes, clock_ms));
    if is_unproven || counts[newest].pending > 0 || awaits_answer || is_paused {
        return Assessment::Wait;
    }
    match affected_nodes.and_then(|affected_nodes| unproven_service(rollout, affected_nodes, nodes)) {
        Some((service, affected_node)) if is_late => {
            return Assessment::Stop(Halt::unproven(ring, service, affected_node));
        }
        Some(_) => return Assessment::Wait,
        None => {}
    }
    // The last report of a node that has gone says nothing about the hold. Soon it returns, or is silent.
    let has_gone = |(name, node): (&NodeName, &Observation)| {
        node.health() == NodeHealth::Healthy && node.node.is_disconnected() && rollout.ring_of(name) == newest
    };
    match rollout.healthy_clock_ms {
        _ if ring.hold_ms == 0 => Assessment::Pass,
        None => Assessment::Hold,
        Some(since) if clock_ms.saturating_sub(since) < ring.hold_ms => Assessment::Wait,
        Some(since) if clock_ms.saturating_sub(since) < ring.hold_ms + AWAITED_MS && nodes.iter().any(has_gone) => {
            Assessment::Wait
        }
        Some(_) => Assessment::Pass,
    }
}

/// Whether a node that the newest ring has borrowed still has time to answer. [`Count`] leaves out a node that was off or
/// had failed before, but the ring has borrowed this one for its answer.
fn awaits_borrowed_node(
    rollout: &Rollout,
    affected_nodes: &AffectedNodesRecord,
    nodes: &Observations,
    clock_ms: u64,
) -> bool {
    let newest = rollout.active() - 1;
    if clock_ms.saturating_sub(rollout.ring_clock_ms) >= rollout.rings[newest].timeout_ms {
        return false;
    }
    nodes.iter().any(|(node, seen)| {
        seen.health().is_pending() && is_borrowed(affected_nodes, node) && rollout.ring_of(node) == newest
    })
}

/// A service that later rings are going to load, and that no affected node of the newest ring has accepted, with the
/// first of these affected nodes.
fn unproven_service<'a>(
    rollout: &Rollout,
    affected_nodes: &'a AffectedNodesRecord,
    nodes: &Observations,
) -> Option<(&'a String, &'a NodeName)> {
    let newest = rollout.active() - 1;
    for (service, affected) in &affected_nodes.services {
        let change = ServiceChange { rollout, nodes, newest, service, affected };
        // A ring has no affected node only if it could get none.
        if change.in_ring().next().is_some() && change.is_at_stake(affected_nodes) && !change.is_proven() {
            return Some((service, affected.iter().find(|node| rollout.ring_of(node) == newest)?));
        }
    }
    None
}

/// The change of one service, as the newest ring sees it.
struct ServiceChange<'a> {
    rollout: &'a Rollout,
    nodes: &'a Observations,
    newest: usize,
    service: &'a str,
    affected: &'a BTreeSet<NodeName>,
}

impl ServiceChange<'_> {
    /// Whether a node is going to load the change after this ring.
    fn is_at_stake(&self, affected_nodes: &AffectedNodesRecord) -> bool {
        if self.following().any(|node| self.rollout.ring_of(node) > self.newest) {
            return true;
        }
        // A ring that has borrowed all other nodes in vain has no evidence either: they load the change once they can.
        let has_borrowed = affected_nodes.joined.iter().any(|joined| self.affected.contains(&joined.node));
        // That is harmless if the change was tested, or cannot spread beyond one node.
        let may_stay = self.has_passed_earlier_ring() || self.affected.len() == 1;
        let is_any_blocked = self.in_ring().any(|node| is_blocked(self.nodes, node, self.service));
        has_borrowed && is_any_blocked && !may_stay
    }

    fn is_proven(&self) -> bool {
        let must_work = self.needs_working_affected_node();
        let mut accepting = self.in_ring().filter(|node| has_accepted(self.nodes, node, self.service));
        accepting.any(|node| !(must_work && is_down(self.nodes, node, self.service)))
    }

    fn needs_working_affected_node(&self) -> bool {
        if works_later(self.rollout, self.newest, self.service, self.affected, self.nodes) {
            return true;
        }
        // A blocked node loads the change later, too.
        !self.has_passed_earlier_ring() && self.working().any(|node| is_blocked(self.nodes, node, self.service))
    }

    fn has_passed_earlier_ring(&self) -> bool {
        let mut earlier = self.working().filter(|node| self.rollout.ring_of(node) < self.newest);
        earlier.any(|node| has_accepted(self.nodes, node, self.service))
    }

    fn working(&self) -> impl Iterator<Item = &NodeName> {
        self.affected.iter().filter(|node| !is_down(self.nodes, node, self.service))
    }

    fn following(&self) -> impl Iterator<Item = &NodeName> {
        self.affected.iter().filter(|node| follows(self.nodes.get(*node).map(Observation::health)))
    }

    fn in_ring(&self) -> impl Iterator<Item = &NodeName> {
        self.following().filter(|node| self.rollout.ring_of(node) == self.newest && !self.nodes[*node].is_bystander())
    }
}

impl Count {
    fn add(&mut self, name: &NodeName, node: &Observation, rollout: &Rollout, is_late: bool) {
        let ring = &rollout.rings[rollout.ring_of(name)];
        let limit = HumanDuration::from_millis(ring.timeout_ms);
        let is_silent = node.health() == NodeHealth::Silent;
        let on_probation = node.on_probation();
        // A node with a service on probation has the change, whatever it was before.
        let was_absent = (node.change.had_failed || ring.absent.binary_search(name).is_ok()) && on_probation.is_empty();
        match node.outcome() {
            Outcome::Unknown(Doubt::ByHand) => {}
            Outcome::Failed(_) => {
                self.answered += 1;
                self.failed.push(FailedNode::of(name, node));
            }
            Outcome::Blocked(Obstacle::Node | Obstacle::Conflict, _) => {
                self.absent += 1;
                self.still_failing.push(name.clone());
            }
            // Without affected nodes, nothing else keeps the ring from passing untested.
            Outcome::Blocked(..) if node.change.includes_all => self.absent += 1,
            Outcome::Blocked(..) => self.answered += 1,
            Outcome::Unknown(Doubt::Stopped { .. }) if is_late => {
                self.failed.push(FailedNode::because(
                    name,
                    node.changed(),
                    format!("{name} is not back within {limit}"),
                ));
            }
            Outcome::Unknown(Doubt::Stopped { .. }) => self.pending += 1,
            // It has answered before its ring passed.
            _ if is_silent && !node.change.is_tested && !was_absent => self.answered += 1,
            _ if node.is_bystander() => {
                self.absent += 1;
                self.bystanders += 1;
            }
            outcome if outcome.is_accepted() => self.answered += 1,
            _ if was_absent => self.absent += 1,
            _ if is_silent => self.failed.push(FailedNode::because(name, node.changed(), format!("{name} is silent"))),
            Outcome::Pending(_) if node.node.is_new() && rollout.is_in_last_ring() => self.absent += 1,
            _ if is_late => {
                self.failed.push(FailedNode::because(
                    name,
                    on_probation,
                    format!("{name} has not finished within {limit}"),
                ));
            }
            _ => self.pending += 1,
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
