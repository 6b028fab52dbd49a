//! The nodes of a rollout: what they report, and the [verdict](crate::verdict) on its change there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::report::Report;
use ec_wire::{FailureCause, NodeHealth, ServiceHealth, Target};
use jiff::Timestamp;

use super::step::{Observed, needs_nodes};
use super::{affected_nodes, pools};
use crate::ahead::AheadRecord;
use crate::entry::{AffectedNodesRecord, NodeName, RepoName, Rollout};
use crate::error::Result;
use crate::revisions::changes;
use crate::state::{State, View};
use crate::verdict::evidence::{Contacts, NodeEvidence, is_cut_off};
use crate::verdict::{self, Awaited, Change, Doubt, Failure, Obstacle, Outcome, Subject, Verdict, judge};
use crate::watch::TargetEvent;

/// The nodes of one subcluster that have an agent.
pub(super) type Observations = BTreeMap<NodeName, Observation>;

/// A node with an agent.
#[derive(Debug, Clone)]
pub(crate) struct Sighting {
    pub(super) evidence: Arc<NodeEvidence>,
    /// In a ring, its agent installs nothing before the servers have stored its report about the target.
    /// This says that the report is stored.
    pub(super) has_fetched: bool,
    /// It is a pool's member whose proxy or gateway may have failed.
    pub(super) is_cut_off: bool,
}

impl Sighting {
    pub(super) fn has_reported(&self) -> bool {
        self.evidence.report().is_some()
    }

    /// Whether its agent has no connection, although it may not count as silent yet.
    pub(super) fn is_disconnected(&self) -> bool {
        self.has_reported() && !self.evidence.is_connected()
    }

    /// Whether probes show one of its services as healthy.
    pub(super) fn passes_probes(&self) -> bool {
        self.evidence.services().values().any(|service| service.state == ServiceHealth::Healthy)
    }

    /// Whether it has never accepted a target.
    pub(super) fn is_new(&self) -> bool {
        let node = &self.evidence;
        node.tried().is_none() || node.runs_of_others().is_empty()
    }
}

/// How a node is doing with a rollout, or with its usual target if its ring has not begun.
#[derive(Debug, Clone)]
pub(super) struct Observation {
    pub(super) node: Sighting,
    pub(super) change: Change,
    verdict: Verdict,
    /// The services that prove nothing about a change. Only [`outages`](super::outages) corrects what the node says.
    pub(super) down: Vec<String>,
}

impl Observation {
    pub(super) fn new(node: Sighting, change: Change) -> Self {
        let mut verdict = judge(&node.evidence, &change);
        // An address that is not served, or a log that is not read, reverts nothing.
        verdict.retain(|subject, _| !matches!(subject, Subject::Daemon(_)));
        let down = node.evidence.down().map(|(name, _)| name.clone()).collect();
        Self { node, change, verdict, down }
    }

    pub(super) fn outcome(&self) -> &Outcome {
        verdict::decisive(&self.verdict)
    }

    /// `None` for a subject that the rollout leaves alone.
    pub(super) fn outcome_of(&self, subject: &str) -> Option<&Outcome> {
        self.verdict.get(&Subject::named(subject))
    }

    /// A node that the ring waits for after an orderly stop is pending.
    pub(super) fn health(&self) -> NodeHealth {
        if self.stopped_clock_ms().is_some() {
            return NodeHealth::Pending;
        }
        verdict::health(&self.node.evidence, &self.verdict)
    }

    /// When the agent has announced its stop, if the node tests the change and is not back.
    pub(super) fn stopped_clock_ms(&self) -> Option<u64> {
        match self.outcome() {
            Outcome::Unknown(Doubt::Stopped { clock_ms }) => Some(*clock_ms),
            _ => None,
        }
    }

    /// Whether the node is silent, and that is no evidence for or against the change: it is not affected, or it is known
    /// not to have the change.
    pub(super) fn is_bystander(&self) -> bool {
        self.health() == NodeHealth::Silent && (!self.node.has_fetched || !self.change.is_affecting())
    }

    /// Whether the node has finished, and only an edit, a pin or a failure that the rollout has not caused holds services back.
    pub(super) fn is_blocked(&self) -> bool {
        matches!(self.outcome(), Outcome::Blocked(Obstacle::Service | Obstacle::Edit | Obstacle::Pin, _))
    }

    /// Whether a service was already down when its last update arrived.
    pub(super) fn had_failed(&self, service: &str) -> bool {
        self.node.evidence.failed_before().contains(service)
    }

    /// The evidence against the change.
    pub(super) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.verdict.values().filter_map(|outcome| match outcome {
            Outcome::Failed(failure) => Some(failure),
            _ => None,
        })
    }

    /// The services that have the change, and have yet to pass `health`.
    pub(super) fn on_probation(&self) -> BTreeSet<String> {
        let probed = self.verdict.values().filter_map(|outcome| match outcome {
            Outcome::Pending(Awaited::Probe(service)) => Some(service.clone()),
            _ => None,
        });
        probed.collect()
    }

    /// The names of what the rollout changes on the node. Empty if that is not known.
    pub(super) fn changed(&self) -> BTreeSet<String> {
        self.change.subjects.iter().map(|subject| subject.name().to_owned()).collect()
    }
}

impl Observed {
    /// Judges the nodes of one subcluster by the services that a rollout with these affected nodes changes.
    pub(super) fn of(
        &self,
        view: &View,
        subcluster: &RepoName,
        affected_nodes: Option<&AffectedNodesRecord>,
    ) -> Observations {
        let Some(targets) = view.targets_of(subcluster) else { return Observations::new() };
        let rollout = view.rollouts.get(subcluster).and_then(|record| record.running());
        let mut nodes = Observations::new();
        for (name, node) in &self.nodes {
            if view.nodes.get(name).is_some_and(|record| record.subcluster == *subcluster) {
                let change = change_on(name, &targets.of(name), rollout, affected_nodes);
                nodes.insert(name.clone(), Observation::new(node.clone(), change));
            }
        }
        nodes
    }
}

/// Judges the tested nodes again that are or were away, and that the change affects although the record lacks
/// them. That holds for a list of cidr, and for the daemons of a node without services. Blocks.
pub(super) fn add_daemons(view: &View, rollout: &Rollout, nodes: &mut Observations) -> Result<()> {
    for (name, seen) in nodes.iter_mut().filter(|(_, seen)| seen.change.is_tested && !seen.change.is_affecting()) {
        let node = &seen.node.evidence;
        let is_away = node.is_silent() || node.uptime().is_some_and(|uptime| uptime.is_stopping);
        let matters = (is_away && seen.node.has_fetched) || verdict::absences(node, &seen.change).next().is_some();
        let Some(record) = view.nodes.get(name).filter(|_| matters) else { continue };
        let changed = changes::changed_services(view, record, &rollout.from, &rollout.target.repos)?;
        let subjects = changed.iter().map(|name| Subject::named(name)).collect();
        *seen = Observation::new(seen.node.clone(), Change { subjects, ..seen.change.clone() });
    }
    Ok(())
}

/// Returns what a rollout means for a node that has this target.
pub(super) fn change_on(
    node: &NodeName,
    target: &TargetEvent,
    rollout: Option<&Rollout>,
    affected_nodes: Option<&AffectedNodesRecord>,
) -> Change {
    let rollout = rollout.filter(|rollout| rollout.ring_of(node) < rollout.active());
    let mut ranges = BTreeMap::new();
    for (repo, head) in &target.record.repos {
        let range = rollout.map_or((head.revision, head.revision), |rollout| rollout.range(repo));
        ranges.insert(repo.to_string(), range);
    }
    let changed = affected_nodes.map(|record| affected_nodes::changed_on(record, node)).unwrap_or_default();
    Change {
        ranges,
        target: Some(Target { frozen: Vec::new(), ..target.api() }),
        subjects: changed.iter().map(|name| Subject::named(name)).collect(),
        includes_all: affected_nodes.is_none(),
        counts_all_refusals: true,
        had_failed: rollout.is_some_and(|rollout| rollout.was_failing(node)),
        is_tested: rollout.is_some_and(|rollout| rollout.ring_of(node) + 1 == rollout.active()),
        ..Change::default()
    }
}

/// What the nodes of subclusters with rollouts report. Blocks.
pub(crate) fn observe(state: &State, view: &View, contacts: impl FnOnce() -> Contacts) -> Result<Observed> {
    let mut observed = Observed { clock_ms: view.clock_now_ms(), ..Observed::default() };
    for node in view.nodes.values() {
        let ahead = AheadRecord::parse(state.report(&node.name, AheadRecord::NAME)?);
        if ahead.is_held(view.epoch()) {
            observed.held.insert(node.subcluster.clone());
            let since_ms = observed.ahead_since_ms.entry(node.subcluster.clone()).or_insert(u64::MAX);
            *since_ms = ahead.held_time_ms.min(*since_ms);
        }
    }
    if !needs_nodes(view) {
        return Ok(observed);
    }
    let has_rollouts =
        |node: &NodeName| view.nodes.get(node).is_some_and(|record| view.rollouts.contains_key(&record.subcluster));
    let mut reports: BTreeMap<NodeName, Vec<Report>> = BTreeMap::new();
    for record in state.all_reports()?.into_iter().filter(|record| has_rollouts(&record.node)) {
        if let Some(mut report) = Report::from_stored(&record.json) {
            // Its time is that of a wall clock, by which nothing is decided.
            report.progress.time = None;
            reports.entry(record.node).or_default().push(report);
        }
    }
    // After the reports. With older contacts, a node that has just arrived would seem to have fallen silent with the change.
    let contacts = contacts();
    observed.is_early = contacts.uncertain.is_some();
    for node in view.nodes.values().filter(|node| view.rollouts.contains_key(&node.subcluster)) {
        let reports = reports.remove(&node.name).unwrap_or_default();
        let evidence = NodeEvidence::new(&node.name, &reports, &contacts, Timestamp::UNIX_EPOCH);
        let cause = evidence.failure().map(|failure| failure.cause);
        if !evidence.is_silent() && cause == Some(FailureCause::ServersWentBack) {
            observed.held.insert(node.subcluster.clone());
        }
        let target = view.targets_of(&node.subcluster).map(|targets| targets.of(&node.name).api());
        if !evidence.exists() && target.as_ref().and_then(|target| evidence.refusal_of(target)).is_none() {
            continue;
        }
        let has_fetched = target.as_ref().is_some_and(|target| evidence.has_tried(target))
            || evidence.tried().is_some_and(|tried| pools::has_fetched_change(view, &node.name, tried));
        let is_cut_off = evidence.is_silent() && is_cut_off(view, &node.name, &contacts);
        let seen = Sighting { evidence: Arc::new(evidence), has_fetched, is_cut_off };
        observed.nodes.insert(node.name.clone(), seen);
    }
    pools::discount_members(view, &mut observed.nodes);
    Ok(observed)
}
