//! What an agent's report says beside its state: what the node runs, how its services are doing, and why it has failed.
//!
//! Invariant: it is a node's own word, so its texts are made harmless here, and only the servers blame a revision.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::actions::{MAX_ACTIONS, Update};
use ec_wire::changes::WORKING_COPY;
use ec_wire::daemon_report::{DAEMONS, DaemonReport};
use ec_wire::names::item_name_error;
use ec_wire::report::{Partial, Probation, Report, SKIPPED_HEALTH};
use ec_wire::text::printable;
use ec_wire::uptime::Uptime;
use ec_wire::{FailureCause, Head, NOT_FOUND_STATUS, NodeFailure, NodeReport, Pins, ReportState, ServiceState};

use super::{STEP_WARNINGS, first_line};

/// The steps of an update.
const COMMANDS: [&str; 3] = ["check", "reload", "verify"];

#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    pub(super) runs: BTreeMap<String, Head>,
    pub(super) services: BTreeMap<String, ServiceState>,
    pub(super) failure: Option<NodeFailure>,
    pub(super) installs: Vec<String>,
    /// Without the services that stay.
    pub(super) partial: Option<Partial>,
    /// The revisions of the services that stay at later ones than the others.
    pub(super) staying: BTreeMap<String, BTreeMap<String, Head>>,
    /// The pins that the node has accepted. With any, `unpinned` has the revisions of the rest.
    pub(super) pins: Pins,
    pub(super) unpinned: Option<BTreeMap<String, Head>>,
    /// Those of the target that the report is about.
    pub(super) tried_pins: Pins,
    pub(super) probations: BTreeMap<String, Probation>,
    /// A skipped reload is no such evidence: the update itself may have stopped the unit.
    pub(super) failed_before: BTreeSet<String>,
    pub(super) is_managed: bool,
    pub(super) update: Option<Update>,
    pub(super) daemons: BTreeMap<String, DaemonReport>,
    pub(super) uptime: Option<Uptime>,
}

impl Evidence {
    pub(super) fn of(whole: &Report) -> Evidence {
        let report = &whole.progress;
        let line = |text: Option<String>| text.as_deref().map(first_line);
        let mut partial = whole.partial.clone().map(harmless_partial);
        let with_pins = partial.as_ref().filter(|partial| !partial.pins.is_empty());
        let (pins, unpinned) = with_pins.map(|partial| (partial.pins.clone(), partial.revisions.clone())).unzip();
        let staying = partial.as_mut().map(take_staying).unwrap_or_default();
        let is_partial = |partial: &Partial| !partial.held.is_empty() && report.state != ReportState::Healthy;
        let mut evidence = Evidence {
            runs: whole.runs.clone(),
            services: BTreeMap::new(),
            failure: whole.failure.clone().or_else(|| failed_command(report)),
            installs: whole.declarations.directories().into_iter().map(printable).collect(),
            partial: partial.filter(is_partial),
            staying,
            pins: pins.unwrap_or_default(),
            unpinned,
            tried_pins: harmless_pins(whole.pins.clone()),
            probations: BTreeMap::new(),
            failed_before: BTreeSet::new(),
            is_managed: whole.declarations.systems.is_some(),
            update: whole.update.clone().map(harmless_update),
            daemons: BTreeMap::new(),
            uptime: whole.uptime.clone(),
        };
        for (name, daemon) in whole.daemons.iter().filter(|(name, _)| DAEMONS.contains(&name.as_str())) {
            let warnings = daemon.warnings.iter().take(STEP_WARNINGS).map(|warning| first_line(warning)).collect();
            let harmless = DaemonReport { state: daemon.state, reason: first_line(&daemon.reason), warnings };
            evidence.daemons.insert(name.clone(), harmless);
        }
        for (name, probation) in whole.probations.clone().into_iter().filter(|(name, _)| is_name(name)) {
            evidence.probations.insert(name, Probation { failure: line(probation.failure), ..probation });
        }
        for (name, mut state) in whole.services.clone().into_iter().filter(|(name, _)| is_name(name)) {
            if state.skipped.iter().any(|step| step == SKIPPED_HEALTH) {
                evidence.failed_before.insert(name.clone());
            }
            state.skipped.retain(|step| COMMANDS.contains(&step.as_str()));
            evidence
                .services
                .insert(name, ServiceState { reason: line(state.reason), unit: line(state.unit), ..state });
        }
        // Clients in many languages could not read a larger number.
        evidence.runs.retain(|repo, head| report.repos.contains_key(repo) && i64::try_from(head.revision).is_ok());
        if report.state == ReportState::Healthy {
            (evidence.runs, evidence.failure) = (report.repos.clone(), None);
        }
        evidence.failure = evidence.failure.map(harmless_failure);
        evidence
    }
}

fn is_name(name: &str) -> bool {
    item_name_error(name).is_none()
}

/// Removes the services that stay, and returns their revisions.
fn take_staying(partial: &mut Partial) -> BTreeMap<String, BTreeMap<String, Head>> {
    let Partial { revisions, held, .. } = partial;
    held.extract_if(.., |_, service| service.stays(revisions)).map(|(name, service)| (name, service.runs)).collect()
}

fn harmless_failure(NodeFailure { cause, service, path, .. }: NodeFailure) -> NodeFailure {
    let service = service.filter(|name| is_name(name));
    NodeFailure { cause, service, path: path.as_deref().map(first_line), blamed: None }
}

fn harmless_update(mut update: Update) -> Update {
    update.actions.retain(|action| is_name(&action.service));
    update.actions.truncate(MAX_ACTIONS);
    for path in update.actions.iter_mut().flat_map(|action| &mut action.removed) {
        *path = first_line(path);
    }
    update
}

fn is_subject(name: &str) -> bool {
    is_name(name) || name == WORKING_COPY
}

fn harmless_pins(mut pins: Pins) -> Pins {
    pins.retain(|name, _| is_subject(name));
    pins
}

fn harmless_partial(mut partial: Partial) -> Partial {
    partial.pins = harmless_pins(partial.pins);
    partial.held.retain(|name, _| is_subject(name));
    for service in partial.held.values_mut() {
        service.behind = service.behind.take().filter(|name| is_subject(name));
        service.failure = service.failure.take().map(harmless_failure);
        service.reason = first_line(&service.reason);
    }
    partial
}

/// The step of a service that has failed first.
pub(super) fn failed_step<'a>(report: &'a NodeReport, service: &str) -> Option<&'a str> {
    let mut steps = report.steps.iter().filter(|step| !step.ok && step.service == service);
    steps.find(|step| COMMANDS.contains(&step.step.as_str()) || step.step == "health").map(|step| step.step.as_str())
}

fn failed_command(report: &NodeReport) -> Option<NodeFailure> {
    let step = report.steps.iter().find(|step| !step.ok && COMMANDS.contains(&step.step.as_str()))?;
    let cause = if step.exit == Some(NOT_FOUND_STATUS) { FailureCause::MissingProgram } else { FailureCause::Change };
    Some(NodeFailure { service: Some(step.service.clone()), ..cause.into() })
}
