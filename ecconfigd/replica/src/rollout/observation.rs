//! What the nodes' reports mean for rollouts.

use std::collections::BTreeMap;

use cluster_api::changes::WORKING_COPY;
use cluster_api::report::Report;
use cluster_api::version::Feature;
use cluster_api::{FailureCause, NodeHealth, NodeReport, ReportState, ServiceHealth, Target};
use time::OffsetDateTime;

use super::assessment::Observation;
use super::pools;
use super::step::{Observed, needs_nodes};
use crate::ahead::AheadRecord;
use crate::applied::{AGENT, Agent, Contacts, first_line};
use crate::entry::NodeName;
use crate::error::Result;
use crate::state::{State, View};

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
        let target = view.targets_of(&node.subcluster).map(|targets| targets.of(&node.name).api());
        let agent = Agent::new(&node.name, &reports, &contacts, OffsetDateTime::UNIX_EPOCH);
        if !agent.is_silent() && agent.failure().is_some_and(|failure| failure.cause == FailureCause::ServersWentBack) {
            observed.held.insert(node.subcluster.clone());
        }
        let refusal = reports.iter().map(|report| &report.progress).find(|report| {
            let failed = matches!(report.state, ReportState::Refused | ReportState::Failed);
            failed && report.program != AGENT && target.as_ref().is_some_and(|target| target.serial == report.serial)
        });
        let mut seen = match refusal {
            Some(report) => of_refusing_daemon(report),
            None if agent.exists() => of_agent(&agent, target.as_ref()),
            None => continue,
        };
        let down = agent.services().into_iter().filter(|(_, service)| service.needs_attention()).map(|(name, _)| name);
        seen.down = down.collect();
        if view.supports_service_verdicts() && agent.known_version() >= Feature::ServiceVerdicts.version() {
            seen.reports_fetch = true;
            seen.has_fetched = agent.tried() == target.as_ref().map(|target| &target.repos)
                || agent.tried().is_some_and(|tried| pools::has_fetched_change(view, &node.name, tried));
            seen.is_disconnected = !agent.is_connected();
            seen.passes_probes = agent.services().values().any(|service| service.state == ServiceHealth::Healthy);
            seen.probations = agent.probations().clone();
            seen.failed_before = agent.failed_before().clone();
            seen.unprepared = seen.failed.iter().filter(|name| agent.has_failed_preparation(name)).cloned().collect();
        }
        seen.is_cut_off = agent.is_silent() && pools::is_cut_off(view, &node.name, &contacts);
        seen.is_new = view.supports_service_verdicts() && has_accepted_nothing(&agent);
        observed.nodes.insert(node.name.clone(), seen);
    }
    pools::discount_members(view, &mut observed.nodes);
    Ok(observed)
}

/// Released agents may not say what they run.
fn has_accepted_nothing(agent: &Agent) -> bool {
    match agent.tried() {
        Some(_) => agent.runs_of_others().is_empty() && agent.known_version() >= Feature::ServiceVerdicts.version(),
        None => agent.exists(),
    }
}

fn of_refusing_daemon(report: &NodeReport) -> Observation {
    Observation {
        reason: Some(first_line(&format!("{}: {}", report.program, report.detail))),
        summary: Some(format!("{} refused its configuration", report.program)),
        failed: [WORKING_COPY.to_owned()].into(),
        ..Observation::new(NodeHealth::Failed)
    }
}

fn of_agent(agent: &Agent, target: Option<&Target>) -> Observation {
    let (health, reason) = agent.health(target);
    let mut seen = Observation { reason: reason.as_deref().map(first_line), ..Observation::new(health) };
    if health == NodeHealth::Failed {
        seen.held = agent.held().cloned();
        seen.failed = agent.failed_services();
        seen.repeats_failure = seen.held.is_none() && agent.has_failed_with_held_service();
        seen.summary = agent.summary();
    }
    seen
}
