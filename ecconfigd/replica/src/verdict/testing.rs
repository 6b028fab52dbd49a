//! Builds the evidence about a node that has fetched revision 5 of `default`, and ran revision 4 before.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::time::Duration;

use ec_wire::report::{HeldService, Partial, Probation, Report};
use ec_wire::uptime::{Absence, AbsenceKind, Uptime};
use ec_wire::{
    FailureCause, Head, MANUAL_STEP, NodeFailure, NodeHealth, ReportState, ServiceHealth, ServiceState, version,
};
use jiff::Timestamp;
use serde_json::json;

use crate::entry::NodeName;
use crate::verdict::evidence::{Contacts, NodeEvidence};

pub(crate) fn heads(revision: u64) -> BTreeMap<String, Head> {
    [("default".to_owned(), Head { revision, commit: repos::Oid::NULL.to_string() })].into()
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) report: Report,
    /// `None` if the servers cannot tell whether it is there.
    pub(crate) unheard_s: Option<u64>,
}

impl Node {
    pub(crate) fn healthy() -> Self {
        let progress = json!({
            "program": "agent", "version": version::of_program(), "serial": 5, "repos": heads(5), "state": "healthy",
        });
        let report = Report::from_old_form(serde_json::from_value(progress).unwrap());
        Self { report: Report { runs: heads(4), uptime: Some(Uptime::default()), ..report }, unheard_s: Some(0) }
    }

    pub(crate) fn of(health: NodeHealth) -> Self {
        let node = Self::healthy();
        match health {
            NodeHealth::Healthy | NodeHealth::Degraded => node,
            NodeHealth::Pending => node.in_state(ReportState::Applied),
            NodeHealth::Failed => node.in_state(ReportState::Failed),
            NodeHealth::Pinned => node.pinned("web", 4),
            NodeHealth::Silent => node.silent(),
            NodeHealth::Unknown => Self { unheard_s: None, ..node },
            NodeHealth::Manual => node.at(4).with_step("working copy", MANUAL_STEP, true),
        }
    }

    pub(crate) fn in_state(mut self, state: ReportState) -> Self {
        self.report.progress.state = state;
        self
    }

    /// Its report is about another target.
    pub(crate) fn at(mut self, revision: u64) -> Self {
        self.report.progress.serial = revision;
        self.report.progress.repos = heads(revision);
        self
    }

    pub(crate) fn silent(self) -> Self {
        Self { unheard_s: Some(31), ..self }
    }

    pub(crate) fn with_step(mut self, service: &str, step: &str, ok: bool) -> Self {
        let step = json!({ "service": service, "step": step, "ok": ok, "output": "" });
        self.report.progress.steps.push(serde_json::from_value(step).unwrap());
        self
    }

    /// The whole update has failed with this service.
    pub(crate) fn failing(mut self, service: &str, cause: FailureCause) -> Self {
        self.report.failure = Some(NodeFailure { service: Some(service.to_owned()), ..cause.into() });
        self.report.progress.detail = format!("{service} said no");
        self.in_state(ReportState::Failed)
    }

    /// This service has failed, and the others have the update.
    pub(crate) fn holding(self, service: &str, cause: FailureCause) -> Self {
        let node = self.failing(service, cause);
        let reason = node.report.progress.detail.clone();
        let held = HeldService { runs: heads(4), failure: node.report.failure.clone(), reason, behind: None };
        node.with_held(service, held)
    }

    /// This service waits for another one, which has failed.
    pub(crate) fn blocking(self, service: &str) -> Self {
        let held = HeldService { runs: heads(4), behind: Some("other".to_owned()), ..HeldService::default() };
        self.holding("other", FailureCause::Change).with_held(service, held)
    }

    fn with_held(mut self, service: &str, held: HeldService) -> Self {
        let partial = self.report.partial.get_or_insert(Partial { revisions: heads(5), ..Partial::default() });
        partial.held.insert(service.to_owned(), held);
        self
    }

    /// It has accepted a target in which this service is pinned.
    pub(crate) fn pinned(mut self, service: &str, revision: u64) -> Self {
        self.report.pins.insert(service.to_owned(), heads(revision));
        let partial = self.report.partial.get_or_insert(Partial { revisions: heads(5), ..Partial::default() });
        partial.pins.clone_from(&self.report.pins);
        self
    }

    pub(crate) fn down(mut self, service: &str) -> Self {
        self.service(service).state = ServiceHealth::Failing;
        self
    }

    fn service(&mut self, name: &str) -> &mut ServiceState {
        self.report.services.entry(name.to_owned()).or_default()
    }

    pub(crate) fn on_probation(mut self, service: &str, failure: Option<&str>) -> Self {
        let probation = Probation { from: heads(4), to: heads(5), failure: failure.map(str::to_owned) };
        self.report.probations.insert(service.to_owned(), probation);
        self
    }

    pub(crate) fn back_from(mut self, kind: AbsenceKind, back_clock_ms: u64) -> Self {
        let absence = Absence { kind, had: [("default".to_owned(), 5)].into(), back_clock_ms };
        self.report.uptime.as_mut().unwrap().absences.push(absence);
        self
    }

    pub(crate) fn evidence(&self) -> NodeEvidence {
        let name: NodeName = "n1".parse().unwrap();
        let contacts = Contacts {
            ago: self.unheard_s.map(|seconds| (name.clone(), Duration::from_secs(seconds))).into_iter().collect(),
            uncertain: self.unheard_s.is_none().then(|| "the servers have just started".to_owned()),
        };
        NodeEvidence::new(&name, std::slice::from_ref(&self.report), &contacts, Timestamp::UNIX_EPOCH)
    }
}
