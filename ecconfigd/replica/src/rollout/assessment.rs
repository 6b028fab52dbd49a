//! Whether a rollout goes on, waits, or pins some of its subjects. This counts the standings of its nodes.

use std::collections::BTreeSet;

use ec_wire::units::HumanDuration;

use super::observation::{Observation, Observations, Observed, Standing};
use super::pinning::Extent;
use super::proof::duties;
use crate::entry::{Cause, FailedNode, NodeName, Revisions, Rollout, Stop, Subjects};
use crate::verdict::Failure;

/// Failed nodes that a stop names.
const NAMED: usize = 5;
/// What a stop keeps of the output of a failed command.
const OUTPUT_BYTES: usize = 2000;
/// How long the end of a hold waits for a node without a connection. By then it is silent, unless its agent polls.
const AWAITED_MS: u64 = 35_000;
/// How long a default ring waits for a service that is down after its update. A new one may be slow to start.
const RECOVERY_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) enum Assessment {
    Wait,
    /// The nodes of the newest ring have finished, and a service is down: the time begins in which it has to recover.
    Down,
    /// The nodes of the newest ring are healthy: the time begins for which they have to stay so.
    Hold,
    /// The newest ring has passed.
    Pass,
    /// These subjects have failed.
    Pin(Box<Stop>, Subjects, Extent),
}

impl Assessment {
    fn pin(cause: Cause, failed: Subjects) -> Self {
        Self::Pin(Box::new(Stop::new(cause, Revisions::new())), failed, Extent::AllNodes)
    }
}

/// A rollout with all that is known about its nodes.
pub(super) struct Assessor<'a> {
    pub(super) rollout: &'a Rollout,
    pub(super) observed: &'a Observed,
    pub(super) nodes: &'a Observations,
    /// All nodes of the subcluster.
    pub(super) members: &'a [&'a NodeName],
}

impl Assessor<'_> {
    /// The first rule that applies decides.
    pub(super) fn assess(&self) -> Assessment {
        let ring = &self.rollout.rings[self.rollout.newest()];
        if let Some(failure) = (0..=self.rollout.newest()).find_map(|at| self.failure_of_ring(at)) {
            return failure;
        }
        if ring.is_promoted {
            return Assessment::Pass;
        }
        if let Some(silence) = self.silence() {
            return silence;
        }
        if self.rollout.paused_by.is_some() || self.awaits_nodes() {
            return Assessment::Wait;
        }
        let lack = if self.rollout.newest() == 0 { self.lack_of_proof() } else { self.outage() };
        lack.unwrap_or_else(|| self.hold())
    }

    fn in_ring(&self, at: usize) -> impl Iterator<Item = (&NodeName, &Observation)> {
        self.nodes.iter().filter(move |(node, _)| self.rollout.ring_of(node) == at)
    }

    /// A node that is late has failed, and is not awaited even if its ring tolerates that.
    fn awaits_nodes(&self) -> bool {
        let newest = self.rollout.newest();
        self.in_ring(newest).any(|(_, seen)| seen.is_pending() && self.failures(newest, seen).is_empty())
    }

    fn failure_of_ring(&self, at: usize) -> Option<Assessment> {
        let ring = &self.rollout.rings[at];
        let mut subjects = Subjects::default();
        let mut failed = Vec::new();
        for (node, seen) in self.in_ring(at) {
            let failures = self.failures(at, seen);
            for (service, failure) in &failures {
                // An update that fails as a whole fails for all of its services.
                let named = failure.service.as_deref().filter(|named| seen.standings.contains_key(*named));
                subjects.insert(named.unwrap_or(service), node);
            }
            if let Some((_, Failure { reason, summary, .. })) = failures.into_iter().next() {
                let output = if failed.is_empty() { self.output_of(node) } else { String::new() };
                failed.push(FailedNode { node: node.clone(), reason, summary, output });
            }
        }
        if ring.is_promoted || failed.len() <= ring.max_failed as usize {
            return None;
        }

        let is_last_of_several = at > 0 && at + 1 == self.rollout.rings.len();
        let is_shared = self.rollout.together.intersects(&subjects);
        let is_local = is_last_of_several && !is_shared && 2 * failed.len() <= self.in_ring(at).count();
        // All of the last ring have the change already, and most of them may still fail.
        if is_local && self.awaits_nodes() {
            return None;
        }
        failed.truncate(NAMED);
        let stop = Stop::new(Cause::Failed { ring: ring.name.clone() }, Revisions::new());
        let extent = if is_local { Extent::FailedNodes } else { Extent::AllNodes };
        Some(Assessment::Pin(Box::new(Stop { failures: failed, ..stop }), subjects, extent))
    }

    fn output_of(&self, node: &NodeName) -> String {
        let mut steps = self.observed.nodes[node].evidence.report().into_iter().flat_map(|report| &report.steps);
        let Some(failed) = steps.find(|step| step.is_command() && !step.ok) else { return String::new() };
        let text = failed.output.trim();
        text[text.ceil_char_boundary(text.len().saturating_sub(OUTPUT_BYTES))..].to_owned()
    }

    /// Returns the services of a node that have failed, or are late.
    fn failures<'o>(&self, at: usize, seen: &'o Observation) -> Vec<(&'o str, Failure)> {
        let limit = HumanDuration::from_millis(self.rollout.rings[at].timeout_ms);
        let mut failures = Vec::new();
        for (service, standing) in &seen.standings {
            let failure = match standing {
                Standing::Failed(failure) => failure.clone(),
                Standing::Stopped { clock_ms } if self.has_timed_out(*clock_ms) => {
                    Failure::concluded(None, format!("it is not back within {limit}"))
                }
                Standing::Pending if at == self.rollout.newest() && self.is_late() => {
                    Failure::concluded(None, format!("it has not finished within {limit}"))
                }
                _ => continue,
            };
            failures.push((service.as_str(), failure));
        }
        failures
    }

    /// Whether the time of the newest ring is over. A healthy node may have to put its revisions in place again during a hold,
    /// and the time begins again when a stopped node is back, or a pause ends.
    fn is_late(&self) -> bool {
        let since_ms = self.rollout.hold_end_ms().unwrap_or_default().max(self.rollout.ring_clock_ms);
        let is_awaited =
            |standing: &Standing| matches!(standing, Standing::Stopped { clock_ms } if !self.has_timed_out(*clock_ms));
        !self.rollout.has_default_rings
            && self.has_timed_out(since_ms)
            && self.rollout.paused_by.is_none()
            && !self.nodes.values().flat_map(|seen| seen.standings.values()).any(is_awaited)
    }

    /// Returns what a ring does whose nodes have finished without proving a service. `None`: it has waited long enough.
    fn patience(&self) -> Option<Assessment> {
        if !self.rollout.has_default_rings {
            return (!self.is_late()).then_some(Assessment::Wait);
        }
        let Some(since_ms) = self.rollout.down_clock_ms else { return Some(Assessment::Down) };
        let is_over = !self.observed.is_early && self.observed.clock_ms.saturating_sub(since_ms) >= RECOVERY_MS;
        (!is_over).then_some(Assessment::Wait)
    }

    /// While the servers have just started, no node is late: it may have finished long ago.
    fn has_timed_out(&self, since_ms: u64) -> bool {
        let timeout_ms = self.rollout.rings[self.rollout.newest()].timeout_ms;
        !self.observed.is_early && self.observed.clock_ms.saturating_sub(since_ms) >= timeout_ms
    }

    /// A change can cut off nodes that do not have it, as one of a gateway does. Several nodes, and more than a tenth, are many.
    fn silence(&self) -> Option<Assessment> {
        let seen: Vec<_> = self.members.iter().filter_map(|node| self.observed.nodes.get_key_value(*node)).collect();
        let mut fallen = Vec::new();
        for (node, sighting) in &seen {
            if sighting.evidence.is_silent() && !self.rollout.was_silent.contains(*node) {
                fallen.push((*node).clone());
            }
        }
        let are_many = fallen.len() > 1 && fallen.len() * 10 > seen.len();
        are_many.then(|| Assessment::pin(Cause::Silence { nodes: fallen }, self.rollout.subjects()))
    }

    /// The first ring waits for the proof of each duty until its time is over, or until all that could give it have failed.
    fn lack_of_proof(&self) -> Option<Assessment> {
        let mut lack = None;
        for duty in duties(self.rollout, self.observed) {
            let observations = duty.in_first_ring(self.rollout).filter_map(|node| self.nodes.get(node));
            let standings: Vec<Standing> = observations.map(|seen| seen.standing(&duty.service)).collect();
            if standings.contains(&Standing::Proven) {
                continue;
            }
            let has_failed = standings.iter().any(|standing| matches!(standing, Standing::Failed(_)));
            lack = self.patience();
            if lack.is_none() || (has_failed && !standings.contains(&Standing::Down)) {
                let cause = Cause::Unproven { ring: self.rollout.rings[0].name.clone(), service: duty.service.clone() };
                return Some(Assessment::pin(cause, duty.subjects()));
            }
        }
        lack
    }

    /// A later ring waits while a service is down on all of its nodes. That may be the work of the change on earlier nodes.
    fn outage(&self) -> Option<Assessment> {
        let newest = self.rollout.newest();
        let mut down = Subjects::default();
        let mut proven = BTreeSet::new();
        for (node, seen) in self.in_ring(newest) {
            for (service, standing) in &seen.standings {
                match standing {
                    Standing::Down => down.insert(service, node),
                    Standing::Proven => proven.extend([service.as_str()]),
                    _ => {}
                }
            }
        }
        down.retain(|service, _| !proven.contains(service));
        let service = down.by_service().next()?.0.to_owned();
        let cause = Cause::Unproven { ring: self.rollout.rings[newest].name.clone(), service };
        Some(self.patience().unwrap_or_else(|| Assessment::pin(cause, down)))
    }

    /// A default ring holds only if it has restarted a service, and another ring follows.
    fn needs_hold(&self) -> bool {
        let has_restarted = self.in_ring(self.rollout.newest()).any(|(_, seen)| seen.has_restarted);
        !self.rollout.has_default_rings || (has_restarted && !self.rollout.is_in_last_ring())
    }

    fn hold(&self) -> Assessment {
        let ring = &self.rollout.rings[self.rollout.newest()];
        // All of the ring's subjects may have been pinned.
        if ring.hold_ms == 0 || self.rollout.subjects().nodes().is_disjoint(&ring.nodes) {
            return Assessment::Pass;
        }
        let Some(end_ms) = self.rollout.hold_end_ms() else {
            return if self.needs_hold() { Assessment::Hold } else { Assessment::Pass };
        };
        // The last report of a node that has gone says nothing about the hold. Soon it returns, or is silent.
        let has_gone = |(node, seen): (&NodeName, &Observation)| {
            self.observed.nodes[node].is_disconnected()
                && seen.standings.values().any(|standing| *standing == Standing::Proven)
        };
        let awaited_ms = if self.in_ring(self.rollout.newest()).any(has_gone) { AWAITED_MS } else { 0 };
        if self.observed.clock_ms < end_ms.saturating_add(awaited_ms) { Assessment::Wait } else { Assessment::Pass }
    }
}
