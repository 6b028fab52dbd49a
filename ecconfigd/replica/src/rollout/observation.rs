//! The nodes of a rollout: what they report, and how each of their subjects stands by the [verdict](crate::verdict).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::actions::Verb;
use ec_wire::changes::WORKING_COPY;
use ec_wire::report::Report;
use ec_wire::{FailureCause, NodeHealth, ServiceHealth, Target};
use jiff::Timestamp;

use super::excuses::{Baseline, Condition, condition};
use super::pools;
use super::step::needs_nodes;
use super::subcluster::{Subcluster, revision_in};
use crate::ahead::AheadRecord;
use crate::entry::{NodeName, RepoName, Rollout, Subjects, oldest, pins_on};
use crate::error::Result;
use crate::state::{State, View};
use crate::verdict::evidence::{Contacts, NodeEvidence, is_cut_off};
use crate::verdict::{self, Change, Doubt, Failure, Outcome, Subject, health_with_target, judge};

/// What the leader knows beside the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    pub(crate) clock_ms: u64,
    /// The nodes with an agent.
    pub(super) nodes: BTreeMap<NodeName, Sighting>,
    /// The servers have just started: a node that seems to be away may be about to return.
    pub(super) is_early: bool,
    /// The subclusters with a node that waits for a new epoch. Its failure says nothing about any revision.
    pub(super) held: BTreeSet<RepoName>,
    /// Since when, by the wall clock, a subcluster is known to have a node that is ahead of the servers.
    pub(super) ahead_since_ms: BTreeMap<RepoName, u64>,
    /// When this server started, perhaps from a snapshot. `None` once the nodes have had time to say so.
    pub(crate) unverified_before_ms: Option<u64>,
    /// The wall clock, by which revisions of the future are recognised. Simulations have none.
    pub(crate) time_ms: Option<u64>,
    /// The results of [`Work::Probe`](super::Work::Probe), by subcluster.
    pub(crate) baselines: BTreeMap<RepoName, Baseline>,
}

/// A node with an agent.
#[derive(Debug, Clone)]
pub(super) struct Sighting {
    pub(super) evidence: Arc<NodeEvidence>,
    /// It is a pool's member whose proxy or gateway may have failed.
    pub(super) is_cut_off: bool,
    /// Its silence has a cause that it shares with nodes that do not have the change.
    pub(super) is_silence_explained: bool,
}

impl Sighting {
    /// Whatever its target is.
    pub(super) fn health(&self) -> NodeHealth {
        health_with_target(&self.evidence, None).0
    }

    /// Whether its agent has no connection, although it may not count as silent yet.
    pub(super) fn is_disconnected(&self) -> bool {
        self.evidence.report().is_some() && !self.evidence.is_connected()
    }

    /// Whether probes show one of its services as healthy.
    pub(super) fn passes_probes(&self) -> bool {
        self.evidence.services().values().any(|service| service.state == ServiceHealth::Healthy)
    }
}

/// What a subject says about a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Standing {
    Proven,
    Pending,
    /// Its agent has announced its stop at this time of the cluster clock, and is not back.
    Stopped {
        clock_ms: u64,
    },
    /// It has the change and is failing, which the change may repair or have caused.
    Down,
    /// It cannot try the change, so another node has to.
    Unable,
    Failed(Failure),
}

/// The nodes that a rollout has reached, and that have a subject which counts.
pub(super) type Observations = BTreeMap<NodeName, Observation>;

#[derive(Debug, Clone)]
pub(super) struct Observation {
    /// By service.
    pub(super) standings: BTreeMap<String, Standing>,
    /// When it was last back after an absence, if its ring tests the change.
    pub(super) back_clock_ms: Option<u64>,
    /// The services that cannot try the change, because they were down before it.
    pub(super) outages: Vec<String>,
    /// The change has restarted one of its services.
    pub(super) has_restarted: bool,
}

impl Observation {
    pub(super) fn standing(&self, service: &str) -> Standing {
        self.standings.get(service).cloned().unwrap_or(Standing::Unable)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.standings.values().any(|standing| matches!(standing, Standing::Pending | Standing::Stopped { .. }))
    }
}

impl Subcluster<'_> {
    /// Judges the nodes of the running rollout.
    pub(super) fn observe(&self, rollout: &Rollout, observed: &Observed) -> Observations {
        let mut counted = rollout.subjects();
        counted.retain(|service, node| !rollout.excused.contains(service, node));
        let mut nodes = Observations::new();
        let Some(targets) = self.view.targets_of(self.name) else { return nodes };
        for node in counted.nodes().into_iter().filter(|node| rollout.has_reached(node)) {
            let Some(seen) = observed.nodes.get(&node) else { continue };
            let pins = pins_on(rollout.taken_stops(), &node, &self.stable);
            let from = oldest(pins.values().chain([&self.stable]));
            let range = |(repo, head): (&RepoName, &crate::entry::Head)| {
                (repo.to_string(), (revision_in(&from, repo), head.revision))
            };
            let change = Change {
                ranges: rollout.to.iter().map(range).collect(),
                target: Some(Target { frozen: Vec::new(), ..targets.of(&node).api() }),
                subjects: counted.on(&node).map(Subject::named).collect(),
                counts_all_refusals: true,
                outages: older_outages(rollout, &counted, &node, observed),
                is_tested: rollout.ring_of(&node) == rollout.newest(),
                since_clock_ms: rollout.begun_clock_ms,
                ..Change::default()
            };
            let observation = Case { rollout, node: &node, seen, change: &change }.observation();
            nodes.insert(node, observation);
        }
        nodes
    }
}

/// Returns the services of a node whose outage is known to be older than the rollout, and that work on a node to come.
///
/// The first nodes probe their services as the rollout begins. On any other node, the change may have caused the outage,
/// because a service can depend on another node.
fn older_outages(rollout: &Rollout, counted: &Subjects, node: &NodeName, observed: &Observed) -> BTreeSet<String> {
    let is_late_comer = rollout.ring_of(node) > 0 || rollout.borrowed.on(node).next().is_some();
    if is_late_comer || rollout.required.contains(node) {
        return BTreeSet::new();
    }
    let works_elsewhere = |service: &&String| {
        let mut others = counted.iter().filter(|(changed, other)| changed == service && *other != node);
        others.any(|(_, other)| {
            observed.nodes.get(other).is_some_and(|seen| condition(seen, service) == Condition::Works)
        })
    };
    observed.nodes[node].evidence.failed_before().iter().filter(works_elsewhere).cloned().collect()
}

/// One node of a rollout.
struct Case<'a> {
    rollout: &'a Rollout,
    node: &'a NodeName,
    seen: &'a Sighting,
    change: &'a Change,
}

impl Case<'_> {
    fn observation(&self) -> Observation {
        let verdict = judge(&self.seen.evidence, self.change);
        let mut standings = BTreeMap::new();
        for subject in &self.change.subjects {
            // Nothing says which files a program reads that follows the servers itself, so its refusal counts for all.
            let outcome = match (&verdict[subject], &verdict[&Subject::WorkingCopy]) {
                (own, refusal @ Outcome::Failed(failure)) if own.is_accepted() && is_of_program(failure) => refusal,
                (own, _) => own,
            };
            standings.insert(subject.name().to_owned(), self.standing(subject.name(), outcome));
        }
        let absences = verdict::absences(&self.seen.evidence, self.change).filter(|_| self.change.is_tested);
        let back_clock_ms = absences.map(|absence| absence.back_clock_ms).max();
        let is_unable = |service: &&String| standings.get(*service) == Some(&Standing::Unable);
        let outages = self.change.outages.iter().filter(is_unable).cloned().collect();
        Observation { standings, outages, back_clock_ms, has_restarted: self.has_restarted() }
    }

    fn has_restarted(&self) -> bool {
        let Some(update) = self.seen.evidence.update() else { return false };
        let is_its = self.rollout.revisions().iter().any(|(repo, revision)| update.brings(repo.as_str(), *revision));
        is_its && update.actions.iter().any(|action| action.verb == Verb::Restart)
    }

    fn standing(&self, service: &str, outcome: &Outcome) -> Standing {
        let is_excused = |failed: &String| self.rollout.excused.contains(failed, self.node);
        match outcome {
            Outcome::Failed(failure) if failure.service.as_ref().is_some_and(is_excused) => Standing::Unable,
            Outcome::Failed(failure) => Standing::Failed(failure.clone()),
            Outcome::Blocked(..) | Outcome::Unknown(Doubt::ByHand) => Standing::Unable,
            Outcome::Unknown(Doubt::Stopped { clock_ms }) => Standing::Stopped { clock_ms: *clock_ms },
            Outcome::Unknown(Doubt::Silent) if self.counts_silence(service) => {
                Standing::Failed(Failure::concluded(None, "it is silent".to_owned()))
            }
            Outcome::Unknown(Doubt::Silent) => Standing::Unable,
            Outcome::Unknown(Doubt::Uncertain(_)) | Outcome::Pending(_) => Standing::Pending,
            Outcome::WasDown if self.change.outages.contains(service) => Standing::Unable,
            Outcome::WasDown => Standing::Down,
            Outcome::Untouched | Outcome::Overridden | Outcome::Proven => Standing::Proven,
        }
    }

    /// In a ring, an agent installs nothing before the servers have stored its report about the target. So a silent node whose
    /// last report is about other revisions never had the change.
    fn counts_silence(&self, service: &str) -> bool {
        let tried = self.seen.evidence.tried_for(service);
        let has_fetched = verdict::has_had(self.change, |repo| Some(tried?.get(repo)?.revision));
        let is_suspicious = has_fetched && !self.seen.is_silence_explained;
        self.change.is_tested && (is_suspicious || self.rollout.required.contains(self.node))
    }
}

fn is_of_program(failure: &Failure) -> bool {
    failure.cause.is_none() && failure.service.as_deref() == Some(WORKING_COPY)
}

/// What the nodes of the subclusters report in which something is on its way. Blocks.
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
    let busy: BTreeSet<&RepoName> = view.rollouts.keys().filter(|name| needs_nodes(view, name)).collect();
    if busy.is_empty() {
        return Ok(observed);
    }
    let is_wanted = |node: &NodeName| view.nodes.get(node).is_some_and(|record| busy.contains(&record.subcluster));
    let mut reports: BTreeMap<NodeName, Vec<Report>> = BTreeMap::new();
    for record in state.all_reports()?.into_iter().filter(|record| is_wanted(&record.node)) {
        if let Some(mut report) = Report::from_stored(&record.json) {
            // Its time is that of a wall clock, by which nothing is decided.
            report.progress.time = None;
            reports.entry(record.node).or_default().push(report);
        }
    }
    // After the reports. With older contacts, a node that has just arrived would seem to have fallen silent with the change.
    let contacts = contacts();
    observed.is_early = contacts.uncertain.is_some();
    for node in view.nodes.values().filter(|node| busy.contains(&node.subcluster)) {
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
        let is_cut_off = evidence.is_silent() && is_cut_off(view, &node.name, &contacts);
        let seen = Sighting { evidence: Arc::new(evidence), is_cut_off, is_silence_explained: false };
        observed.nodes.insert(node.name.clone(), seen);
    }
    pools::discount_members(view, &mut observed.nodes);
    Ok(observed)
}
