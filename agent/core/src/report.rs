//! What the agent says about its node. The record stores it in the old form, which an agent of 0.6.0 reads unless it has pins.

use std::collections::BTreeMap;

use ec_wire::changes::WORKING_COPY;
use ec_wire::report::{Report, RolledBack};
use ec_wire::{EDITS_STEP, MANUAL_STEP, NodeFailure, NodeReport, Pins, ReportState, StepReport, Target};
use serde::{Deserialize, Serialize};

use crate::{Failure, Heads};

/// Shown like a command that has failed.
const CONFIG_STEP: &str = "configure";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct AgentReport {
    /// The target that it is about.
    pub serial: u64,
    pub repos: Heads,
    pub pins: Pins,
    pub state: ReportState,
    pub detail: String,
    /// The commands that have run.
    pub steps: Vec<StepReport>,
    /// `None` without a failure, or if its cause is the first command that has failed.
    pub failure: Option<NodeFailure>,
    /// The accepted revisions, unless the report is healthy.
    pub runs: Heads,
    pub went_back: Vec<RolledBack>,
    /// The files that are edited by hand, one path to a line.
    pub edits: Option<String>,
    /// Only an operator moves the working copy.
    pub is_manual: bool,
    /// Why `boot.toml` and `agent.toml` are not used as they are.
    pub config_error: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    report: NodeReport,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pins: Pins,
}

impl AgentReport {
    /// Whether its target wants the same as this one.
    pub fn is_about(&self, target: &Target) -> bool {
        self.repos == *target.unpinned() && self.pins == target.pins
    }

    /// Returns the service that has failed, if one has.
    pub fn failed_service(&self) -> Option<String> {
        Failure { message: String::new(), steps: self.steps.clone(), stated: self.failure.clone() }.cause().service
    }

    /// Returns it as the servers take it. They know edits, the manual mode and mistakes in the node's files as steps.
    pub fn for_servers(self) -> Report {
        let mut steps = self.steps;
        steps.extend(self.edits.map(|paths| remark(EDITS_STEP, paths)));
        steps.extend(self.is_manual.then(|| remark(MANUAL_STEP, String::new())));
        if let Some(error) = self.config_error {
            steps.push(StepReport { service: "agent".into(), ok: false, ..remark(CONFIG_STEP, error) });
        }
        let progress = NodeReport {
            program: "agent".into(),
            serial: self.serial,
            repos: self.repos,
            state: self.state,
            detail: self.detail,
            steps,
            search_path: None,
            // Completed when it is sent.
            version: env!("CARGO_PKG_VERSION").into(),
            time: None,
        };
        Report {
            progress,
            pins: self.pins,
            declarations: Default::default(),
            runs: self.runs,
            services: BTreeMap::new(),
            failure: self.failure,
            went_back: self.went_back,
            partial: None,
            probations: BTreeMap::new(),
            update: None,
            daemons: BTreeMap::new(),
            uptime: None,
        }
    }
}

impl From<AgentReport> for Stored {
    fn from(report: AgentReport) -> Self {
        Self { pins: report.pins.clone(), report: report.for_servers().to_old_form() }
    }
}

impl From<Stored> for AgentReport {
    fn from(Stored { report, pins }: Stored) -> Self {
        let Report { progress, runs, failure, went_back, .. } = Report::from_old_form(report);
        let NodeReport { serial, repos, state, detail, mut steps, .. } = progress;
        let edits = take_step(&mut steps, EDITS_STEP);
        let is_manual = take_step(&mut steps, MANUAL_STEP).is_some();
        let config_error = take_step(&mut steps, CONFIG_STEP);
        Self { serial, repos, pins, state, detail, steps, failure, runs, went_back, edits, is_manual, config_error }
    }
}

fn remark(name: &str, output: String) -> StepReport {
    StepReport { service: WORKING_COPY.into(), step: name.into(), ok: true, exit: None, duration_ms: 0, output }
}

/// Removes the step of this name, and returns its output.
fn take_step(steps: &mut Vec<StepReport>, name: &str) -> Option<String> {
    let at = steps.iter().position(|step| step.step == name)?;
    Some(steps.remove(at).output)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::FailureCause;

    use super::*;
    use crate::revisions::heads;

    #[test]
    fn every_field_survives_the_stored_form() {
        let report = AgentReport {
            serial: 7,
            repos: heads(3),
            pins: [("web".to_owned(), heads(1))].into(),
            state: ReportState::Failed,
            detail: "why".into(),
            steps: vec![StepReport { service: "web".into(), ..remark("reload", "done".into()) }],
            failure: Some(FailureCause::WentBack.into()),
            runs: heads(2),
            went_back: vec![RolledBack { repo: "default".into(), revision: 3 }],
            edits: Some("/etc/a\n/etc/b".into()),
            is_manual: true,
            config_error: Some("line 3".into()),
        };
        let stored = serde_json::to_string(&report).unwrap();
        assert_eq!(serde_json::from_str::<AgentReport>(&stored).unwrap(), report);

        let unpinned = serde_json::to_string(&AgentReport { pins: Pins::new(), ..report }).unwrap();
        assert_eq!(serde_json::from_str::<NodeReport>(&unpinned).unwrap().went_back(), [("default".to_owned(), 3)]);
    }
}
