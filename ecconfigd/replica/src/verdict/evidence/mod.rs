//! What the servers know about a node: the newest reports of its programs, and when its agent was last heard.
//!
//! A report alone proves little, because a stopped agent leaves its last one behind.
//!
//! Non-goal: judging. [`crate::verdict`] decides how a node is doing with a revision.

mod agent_report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::actions::Update;
use ec_wire::daemon_report::DaemonReport;
use ec_wire::report::{HeldService, Probation, Report, WARNING_MARK};
use ec_wire::timestamps;
use ec_wire::units::HumanDuration;
use ec_wire::uptime::Uptime;
use ec_wire::version;
use ec_wire::{
    FailureCause, Head, MANUAL_STEP, NOT_PROBED, NodeFailure, NodeReport, ReportState, ServiceHealth, ServiceState,
    Target,
};
use jiff::{SignedDuration, Timestamp};

use self::agent_report::{Evidence, failed_step};
pub use crate::entry::AGENT;
use crate::entry::{NodeName, ReportRecord};
use crate::state::View;
pub use ec_wire::clock::coarse;
pub use ec_wire::text::printable;

/// A node whose agent was not heard for so long is silent. Agents keep a connection open, and find another
/// server within seconds.
pub const SILENT_AFTER: Duration = Duration::from_secs(30);
/// An agent with a connection counts as heard at the moment at which the servers are asked. That takes less than this.
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);
/// The servers' clocks differ a little, so a new report may seem to be so far in the future.
const REPORT_LEAD: SignedDuration = SignedDuration::from_secs(2);
/// The longest reason in a rollout.
const REASON_CHARS: usize = 300;
/// A warning may name two files and a command.
const WARNING_CHARS: usize = 500;
/// The most warnings of one node's steps in a rollout.
const STEP_WARNINGS: usize = 10;

/// When the servers last heard the nodes' agents.
#[derive(Debug, Clone, Default)]
pub struct Contacts {
    pub ago: BTreeMap<NodeName, Duration>,
    /// Why a node that seems silent may be connected all the same.
    pub uncertain: Option<String>,
}

/// Whether a node's agent is there.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Presence {
    Heard,
    Silent,
    Unknown(String),
}

/// All that a verdict about one node rests on.
#[derive(Debug, Clone)]
pub struct NodeEvidence {
    report: Option<NodeReport>,
    heard: Option<Duration>,
    presence: Presence,
    evidence: Evidence,
    /// How old the agent's report is, by the wall clock.
    age: Option<Duration>,
    /// The reports of other programs that have refused a target, or have failed with it.
    refusals: Vec<NodeReport>,
}

impl NodeEvidence {
    /// `reports` are those of all programs on the node.
    pub fn new(node: &NodeName, reports: &[Report], contacts: &Contacts, now: Timestamp) -> NodeEvidence {
        let whole = reports.iter().find(|report| report.progress.program == AGENT);
        let report = whole.map(|report| report.progress.clone());
        // The servers' memory is lost when all of them restart; the time of the last report is not.
        let reported = report.as_ref().and_then(|report| report.time.as_deref()).and_then(|time| age(time, now));
        let heard = contacts.ago.get(node).copied().into_iter().chain(reported).min();
        let presence = match (heard, &contacts.uncertain) {
            (Some(heard), _) if heard <= SILENT_AFTER => Presence::Heard,
            (_, Some(why)) => Presence::Unknown(why.clone()),
            (_, None) => Presence::Silent,
        };
        let evidence = whole.map(Evidence::of).unwrap_or_default();
        let others = reports.iter().map(|report| &report.progress).filter(|report| report.program != AGENT);
        let refusals = others.filter(|report| failure(report).is_some()).cloned().collect();
        NodeEvidence { report, heard, presence, evidence, age: reported, refusals }
    }

    pub(crate) fn report(&self) -> Option<&NodeReport> {
        self.report.as_ref()
    }

    pub(crate) fn report_age(&self) -> Option<Duration> {
        self.age
    }

    /// Returns the report of a program beside the agent that has refused this target.
    pub(crate) fn refusal_of(&self, target: &Target) -> Option<&NodeReport> {
        self.refusals.iter().find(|report| report.serial == target.serial)
    }

    /// Why the servers cannot tell whether the agent is there.
    pub(crate) fn doubt(&self) -> Option<&str> {
        match &self.presence {
            Presence::Unknown(why) => Some(why),
            Presence::Heard | Presence::Silent => None,
        }
    }

    /// Whether the repository declares its services.
    pub(crate) fn is_managed(&self) -> bool {
        self.evidence.is_managed
    }

    /// What the last update has done.
    pub(crate) fn update(&self) -> Option<&Update> {
        self.evidence.update.as_ref()
    }

    /// What the running daemons have made of their configuration.
    pub(crate) fn daemons(&self) -> &BTreeMap<String, DaemonReport> {
        &self.evidence.daemons
    }

    pub(crate) fn uptime(&self) -> Option<&Uptime> {
        self.evidence.uptime.as_ref()
    }

    /// False for a node without an agent, as far as the cluster knows.
    pub fn exists(&self) -> bool {
        self.report.is_some() || self.presence == Presence::Heard
    }

    /// True if there is an agent that should be heard, and is not.
    pub fn is_silent(&self) -> bool {
        self.report.is_some() && self.presence == Presence::Silent
    }

    /// Whether the agent has a connection to a server, or had one a moment ago.
    pub(crate) fn is_connected(&self) -> bool {
        self.heard.is_some_and(|heard| heard <= CONNECTED_WITHIN)
    }

    /// When the agent was last heard, in a coarse unit.
    pub fn heard(&self) -> Option<HumanDuration> {
        self.heard.map(coarse)
    }

    /// The files that were edited by hand, as far as the agent reports them.
    pub fn edited(&self) -> Vec<String> {
        self.report.as_ref().map(NodeReport::edited_files).unwrap_or_default()
    }

    /// The directories of the layers whose files the node's services install.
    pub fn installs(&self) -> Vec<String> {
        self.evidence.installs.clone()
    }

    /// The revisions that the node's services have accepted last. Empty if that is not known.
    pub fn runs(&self) -> &BTreeMap<String, Head> {
        &self.evidence.runs
    }

    /// The revisions that the files of one service came from. Empty if that is not known.
    pub fn runs_of(&self, service: &str) -> &BTreeMap<String, Head> {
        let held = self.evidence.partial.as_ref().and_then(|partial| partial.held.get(service));
        let own = self.evidence.staying.get(service).or(held.map(|held| &held.runs));
        own.or(self.evidence.pins.get(service)).unwrap_or(self.runs_of_others())
    }

    /// The services that have a pin in what the node runs, or in what it has tried.
    pub(crate) fn pinned(&self) -> impl Iterator<Item = &String> {
        self.evidence.pins.keys().chain(self.evidence.tried_pins.keys())
    }

    /// The revisions of the services that have not failed, do not wait, do not stay, and have no pin.
    pub(crate) fn runs_of_others(&self) -> &BTreeMap<String, Head> {
        let others = self.evidence.partial.as_ref().map(|partial| &partial.revisions);
        others.or(self.evidence.unpinned.as_ref()).unwrap_or(self.runs())
    }

    /// The services that have failed or wait, if the node has failed and all others have the revisions that it has tried.
    pub fn held(&self) -> Option<&BTreeMap<String, HeldService>> {
        let report = self.report.as_ref().filter(|report| failure(report).is_some())?;
        let partial = self
            .evidence
            .partial
            .as_ref()
            .filter(|partial| partial.revisions == report.repos && !self.has_tried_other_pins())?;
        // A failure of the whole node, such as a full disk, may follow that of a service.
        let failed = self.evidence.failure.as_ref()?.service.as_ref()?;
        partial.held.contains_key(failed).then_some(&partial.held)
    }

    /// Whether the newest report is a failure, or names services that an earlier failure holds back.
    pub(crate) fn has_failed_or_holds(&self) -> bool {
        self.failure().is_some() || self.evidence.partial.is_some()
    }

    /// Whether the failure is that of a service which is held, at this target or at an earlier one.
    pub(crate) fn has_failed_with_held_service(&self) -> bool {
        let failed = self.evidence.failure.as_ref().and_then(|failure| failure.service.as_ref());
        failed.zip(self.evidence.partial.as_ref()).is_some_and(|(failed, partial)| partial.held.contains_key(failed))
    }

    /// Why one of the held services has failed, as a cause and in a line.
    pub fn failure_of(&self, service: &str) -> Option<(NodeFailure, String)> {
        let held = self.held()?.get(service)?;
        Some((held.failure.clone()?, held.reason.clone()))
    }

    pub fn failed_services(&self) -> BTreeSet<String> {
        match self.held() {
            Some(held) => held.iter().filter(|(_, held)| held.behind.is_none()).map(|(name, _)| name.clone()).collect(),
            None => self.failure().and_then(|failure| failure.service).into_iter().collect(),
        }
    }

    /// Names the services that have failed and their steps, and quotes no output.
    pub(crate) fn summary(&self) -> Option<String> {
        let parts: Vec<String> = self.failed_services().iter().map(|service| self.summary_of(service)).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// The same for one service, such as `check of nginx failed`.
    pub(crate) fn summary_of(&self, service: &str) -> String {
        let step = self.report.as_ref().and_then(|report| failed_step(report, service));
        format!("{} of {service} failed", step.unwrap_or("the update"))
    }

    /// The revisions that the newest report is about.
    pub(crate) fn tried(&self) -> Option<&BTreeMap<String, Head>> {
        self.report.as_ref().map(|report| &report.repos)
    }

    /// The same for one service, which may have a pin.
    pub(crate) fn tried_for(&self, service: &str) -> Option<&BTreeMap<String, Head>> {
        self.evidence.tried_pins.get(service).or(self.tried())
    }

    /// Whether the newest report is about an update that moves a pin, and that the node has accepted in no part.
    pub(crate) fn has_tried_other_pins(&self) -> bool {
        self.evidence.pins != self.evidence.tried_pins
    }

    /// Whether the newest report is about a target that wants the same as this one.
    pub(crate) fn has_tried(&self, target: &Target) -> bool {
        self.tried() == Some(target.unpinned()) && self.evidence.tried_pins == target.pins
    }

    /// The node's services. An agent reports only changes, so its word holds only while it is heard.
    pub fn services(&self) -> BTreeMap<String, ServiceState> {
        let mut services = self.evidence.services.clone();
        for service in services.values_mut().filter(|_| self.presence != Presence::Heard) {
            let reason = Some("its agent is unreachable".to_owned());
            *service = ServiceState { reason, unit: service.unit.take(), ..ServiceState::default() };
        }
        services
    }

    /// The services that have not passed `health` since an update changed them.
    pub(crate) fn probations(&self) -> &BTreeMap<String, Probation> {
        &self.evidence.probations
    }

    /// The services that were already failing when their last update arrived.
    pub(crate) fn failed_before(&self) -> &BTreeSet<String> {
        &self.evidence.failed_before
    }

    /// Whether the first failed command of a service is its `check` or a set-up command.
    pub(crate) fn has_failed_preparation(&self, service: &str) -> bool {
        let mut steps = self.report.iter().flat_map(|report| &report.steps);
        let failed = steps.find(|step| !step.ok && step.service == service);
        failed.is_some_and(|step| matches!(step.step.as_str(), "check" | "setup"))
    }

    /// Whether the node has accepted all of its newest target, and each of its services has passed the probes that it has.
    pub(crate) fn is_serving(&self) -> bool {
        let has_accepted = self.report.as_ref().is_some_and(|report| report.state == ReportState::Healthy);
        let has_passed =
            |service: &ServiceState| !service.needs_attention() && service.reason.as_deref() != Some(NOT_PROBED);
        has_accepted
            && self.presence == Presence::Heard
            && !self.has_failed_or_holds()
            && self.probations().is_empty()
            && self.evidence.services.values().all(has_passed)
    }

    pub fn is_degraded(&self) -> bool {
        self.down().any(|(_, service)| service.state == ServiceHealth::Failing)
    }

    /// Why the newest report is a failure, without a [blamed revision](crate::verdict::effects::Effects::blame).
    pub fn failure(&self) -> Option<NodeFailure> {
        failure(self.report.as_ref()?)?;
        Some(self.evidence.failure.clone().unwrap_or_else(|| FailureCause::Other.into()))
    }

    /// Whether its agent is of the previous release, and so follows neither rings nor pins.
    pub(crate) fn is_previous_release(&self) -> bool {
        self.report.as_ref().is_some_and(|report| version::known_by(&report.version) < version::NEWEST)
    }

    /// True if the node's working copy moves only by hand.
    pub(crate) fn is_manual(&self) -> bool {
        self.report.iter().flat_map(|report| &report.steps).any(|step| step.step == MANUAL_STEP)
    }

    /// The services that are failing, or whose steps were skipped. They prove nothing about a change.
    pub(crate) fn down(&self) -> impl Iterator<Item = (&String, &ServiceState)> {
        self.evidence
            .services
            .iter()
            .filter(|(_, service)| self.presence == Presence::Heard && service.needs_attention())
    }

    /// Whether a service has probes, and none has decided its state since the agent started.
    pub(crate) fn is_unprobed(&self, service: &str) -> bool {
        self.evidence.services.get(service).is_some_and(|state| state.reason.as_deref() == Some(NOT_PROBED))
    }

    /// The warnings of the steps that have succeeded in the last update.
    pub(crate) fn step_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for step in self.report.iter().flat_map(|report| &report.steps).filter(|step| step.ok && step.is_command()) {
            for text in step.output.lines().filter_map(|line| line.strip_prefix(WARNING_MARK)) {
                warnings.push(printable(&format!("{}: {text:.WARNING_CHARS$}", step.service)));
            }
        }
        if warnings.len() > STEP_WARNINGS {
            let more = warnings.split_off(STEP_WARNINGS).len();
            warnings.push(format!("{more} more warnings are in its report"));
        }
        warnings
    }
}

/// Whether a node is a member behind a proxy or gateway that has several members, all of them silent.
pub(crate) fn is_cut_off(view: &View, node: &NodeName, contacts: &Contacts) -> bool {
    let Some(address) = view.pool_members.get(node).and_then(|member| member.intermediary) else { return false };
    let behind = || view.pool_members.values().filter(|member| member.intermediary == Some(address));
    let is_silent = |node: &NodeName| contacts.ago.get(node).is_none_or(|unheard| *unheard > SILENT_AFTER);
    behind().all(|member| is_silent(&member.node)) && behind().count() > 1
}

/// The reason of a failure, which always has one.
pub(crate) fn failure(report: &NodeReport) -> Option<String> {
    let failed = matches!(report.state, ReportState::Failed | ReportState::Refused);
    failed.then(|| match report.detail.trim() {
        "" => "its agent gave no reason".to_owned(),
        detail => detail.to_owned(),
    })
}

/// The first line of a node's text, for a message.
pub(crate) fn first_line(text: &str) -> String {
    printable(text.lines().next().unwrap_or_default()).chars().take(REASON_CHARS).collect()
}

/// The time since a report. A report of the future has no age: it would keep a dead agent heard until its date.
fn age(time: &str, now: Timestamp) -> Option<Duration> {
    let time = timestamps::parse(time)?;
    (time.duration_since(now) <= REPORT_LEAD).then(|| timestamps::between(time, now).unwrap_or_default())
}

/// The reports of a node's programs. A later build may have stored a format that this one does not know.
pub fn parse_reports(records: &[ReportRecord]) -> Vec<Report> {
    records.iter().filter_map(|record| Report::from_stored(&record.json)).collect()
}

/// Completes what an agent has said about its stops and boots from its previous report. Call it before the report is stored.
pub(crate) fn follow_uptime(report: &mut Report, previous: Option<&Report>, clock_ms: u64) {
    let previous = previous.and_then(|previous| Some((previous.uptime.as_ref()?, &previous.progress.repos)));
    if let Some(uptime) = &mut report.uptime {
        uptime.follow(previous, clock_ms, SILENT_AFTER.as_secs() * 1000);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::{Fact, NodeHealth};

    use super::*;
    use crate::verdict::health_with_target;

    /// 2026-12-23 12:00 UTC.
    const NOW: Timestamp = Timestamp::constant(1_798_027_200, 0);

    fn head(revision: u64) -> Head {
        Head { revision, commit: "ab".repeat(20) }
    }

    fn target(serial: u64, revision: u64) -> Target {
        Target { serial, repos: [("default".to_owned(), head(revision))].into(), ..Target::default() }
    }

    fn report(serial: u64, revision: u64, state: ReportState, detail: &str) -> NodeReport {
        serde_json::from_value(serde_json::json!({
            "program": "agent", "serial": serial, "repos": target(serial, revision).repos, "state": state,
            "detail": detail, "time": "2026-12-23T11:00:00.000Z",
        }))
        .unwrap()
    }

    /// An agent that was heard so many seconds ago.
    fn agent(heard_s: Option<u64>, report: Option<NodeReport>) -> NodeEvidence {
        agent_as_seen(heard_s, report, None)
    }

    fn agent_as_seen(heard_s: Option<u64>, report: Option<NodeReport>, uncertain: Option<&str>) -> NodeEvidence {
        let node: NodeName = "n1".parse().unwrap();
        let ago = heard_s.map(|seconds| (node.clone(), Duration::from_secs(seconds))).into_iter().collect();
        let contacts = Contacts { ago, uncertain: uncertain.map(str::to_owned) };
        NodeEvidence::new(&node, &Vec::from_iter(report.map(Report::from_old_form)), &contacts, NOW)
    }

    #[test]
    fn report_of_the_future_is_no_contact() {
        let health = |time: &str| {
            let report = NodeReport { time: Some(time.into()), ..report(3, 3, ReportState::Healthy, "") };
            health_with_target(&agent(None, Some(report)), None).0
        };
        assert_eq!(health("2026-12-23T12:00:01.000Z"), NodeHealth::Healthy);
        assert_eq!(health("2031-12-23T12:00:00.000Z"), NodeHealth::Silent);
    }

    #[test]
    fn only_a_heard_node_is_healthy() {
        let healthy = || Some(report(3, 3, ReportState::Healthy, ""));
        let at = |agent: NodeEvidence| health_with_target(&agent, Some(&target(3, 3))).0;
        assert_eq!(at(agent(Some(30), healthy())), NodeHealth::Healthy);
        assert_eq!(at(agent(Some(31), healthy())), NodeHealth::Silent);
        assert_eq!(at(agent(None, healthy())), NodeHealth::Silent);
        assert_eq!(at(agent_as_seen(None, healthy(), Some("old"))), NodeHealth::Unknown);
        assert_eq!(at(agent_as_seen(Some(1), healthy(), Some("old"))), NodeHealth::Healthy);
        assert_eq!(at(agent(None, None)), NodeHealth::Unknown);
        assert_eq!(at(agent(Some(1), None)), NodeHealth::Pending);
        assert_eq!(health_with_target(&agent(Some(1), healthy()), Some(&target(4, 4))).0, NodeHealth::Pending);
    }

    #[test]
    fn services_of_a_silent_node_are_unknown() {
        let mut report = report(3, 3, ReportState::Healthy, "");
        let healthy = ServiceState { state: ServiceHealth::Healthy, ..ServiceState::default() };
        report.steps.extend(["web", "no `name`"].map(|name| Fact::Service(name.into(), healthy.clone()).into()));
        assert_eq!(agent(Some(1), Some(report.clone())).services(), [("web".to_owned(), healthy)].into());
        assert_eq!(agent(Some(31), Some(report)).services()["web"].state, ServiceHealth::Unknown);
    }

    #[test]
    fn last_report_tells_time_after_a_restart() {
        let silent = agent(None, Some(report(3, 3, ReportState::Healthy, "")));
        assert_eq!(silent.heard().unwrap().to_string(), "1h");
    }
}
