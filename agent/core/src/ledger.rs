//! All that the agent has to know after a crash, beside the installer's journal, and the reports that follow from it.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::actions::Update;
use ec_wire::report::RolledBack;
use ec_wire::{NodeFailure, ReportState, StepReport, Target};
use serde::{Deserialize, Serialize};

use crate::revisions::target_at;
use crate::{AgentReport, Failure, Footprint, Goal, Heads, NodeRevisions, Progress, Record, WayBack};

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub record: Record,
    pub way_back: WayBack,
    pub footprint: Footprint,
    /// That of the pending update, if its services can fail one by one.
    pub progress: Option<Progress>,
    /// The services that the agent has reloaded once. A unit of any other service is started if it does not run.
    pub activated: BTreeSet<String>,
    /// The services whose rollback has failed.
    pub unverified: BTreeMap<String, Unverified>,
    /// Not stored.
    pub(crate) reporting: Reporting,
}

/// A service that has failed with files which it had accepted. Its node stays failed until it passes its set-up and
/// `verify`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unverified {
    pub why: String,
    /// True if its next try begins with `reload`, and not only with `verify`.
    pub needs_reload: bool,
    /// The serial of the target at its last try. `None` if another one was asked for.
    pub tried_at: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Reporting {
    pub(crate) is_manual: bool,
    config_error: Option<String>,
    /// The serial of a target, while the newest report says what keeps the node from it. The progress of further attempts
    /// at that target would hide that.
    stuck_at: Option<u64>,
    /// The last update that has changed a service, with the serial of its target.
    pub(crate) update: Option<(u64, Update)>,
    /// The report that the driver has yet to send.
    outgoing: Option<AgentReport>,
}

impl Ledger {
    pub fn accepted(&self) -> NodeRevisions {
        self.record.accepted()
    }

    /// Whether no update and no return has begun and not ended.
    pub fn is_between_updates(&self) -> bool {
        self.record.pending.is_none() && !self.way_back.is_returning()
    }

    /// Returns the report to send, after the state has been stored.
    pub fn take_report(&mut self) -> Option<AgentReport> {
        self.reporting.outgoing.take()
    }

    /// Returns what the last update has done, unless the agent was restarted since.
    pub fn last_update(&self) -> Option<Update> {
        self.reporting.update.as_ref().map(|(_, update)| update.clone())
    }

    /// Reports an error that keeps the node from its target until the error is gone.
    pub fn report_stuck(&mut self, target: &Target, why: &str, failure: NodeFailure) {
        let report = self.report(target, ReportState::Refused, format!("{why}; the update is tried again"));
        self.reporting.outgoing = Some(AgentReport { failure: Some(failure), ..report });
        self.reporting.stuck_at = Some(target.serial);
    }

    /// Reports the last result again, after [`report_stuck`](Self::report_stuck).
    pub fn report_unstuck(&mut self) {
        self.publish();
    }

    /// Reports which files are edited by hand, one path to a line. Returns true if that has changed.
    pub fn report_edits(&mut self, paths: Option<String>) -> bool {
        self.amend(|report| report.edits = paths)
    }

    /// Reports why `boot.toml` and `agent.toml` are not used as they are, until they are.
    pub fn report_config_error(&mut self, error: Option<String>) {
        self.reporting.config_error.clone_from(&error);
        self.amend(|report| report.config_error = error);
    }

    /// Reports whether the working copy moves only by hand. `serial` is the target's.
    pub(crate) fn report_mode(&mut self, serial: u64, tree: &Heads) {
        let is_manual = self.reporting.is_manual;
        if self.record.report.is_some() {
            self.amend(|report| report.is_manual = is_manual);
        } else if is_manual {
            self.conclude_healthy(&target_at(serial, tree), String::new(), Vec::new());
            self.publish();
        }
    }

    /// Reports a newer target that wants the revisions that are here already, as a thaw makes one, and the end of a
    /// rollout whose revisions have failed here.
    pub(crate) fn acknowledge(&mut self, goal: &Goal) {
        let accepted = self.accepted();
        if !goal.is_that_of(&accepted) || !accepted.is_whole() {
            return;
        }
        let target = &goal.target();
        let Some(last) = self.record.report.as_mut().filter(|report| report.serial < target.serial) else { return };
        if last.state == ReportState::Healthy {
            last.serial = target.serial;
        } else if !last.is_about(target) {
            self.conclude_healthy(target, String::new(), Vec::new());
        } else {
            return;
        }
        self.record.applied_serial = target.serial;
        self.publish();
    }

    /// Records a final report. It is sent by [`publish`](Self::publish).
    pub(crate) fn conclude_healthy(&mut self, target: &Target, detail: String, steps: Vec<StepReport>) {
        self.record.report = Some(AgentReport { steps, ..self.report(target, ReportState::Healthy, detail) });
    }

    /// Records the final report about a failure. It is sent by [`publish`](Self::publish).
    pub(crate) fn conclude(&mut self, target: &Target, state: ReportState, failure: Failure) {
        let report = self.report(target, state, failure.message);
        self.record.report = Some(AgentReport { steps: failure.steps, failure: failure.stated, ..report });
    }

    /// Has the recorded report sent.
    pub(crate) fn publish(&mut self) {
        self.reporting.stuck_at = None;
        self.reporting.outgoing.clone_from(&self.record.report);
    }

    /// Reports on an update that has not ended, unless that would hide an error. It is not recorded.
    pub(crate) fn announce(&mut self, target: &Target, state: ReportState, detail: String, steps: Vec<StepReport>) {
        if self.reporting.stuck_at.is_none_or(|stuck_at| stuck_at < target.serial) {
            self.reporting.outgoing = Some(AgentReport { steps, ..self.report(target, state, detail) });
        }
    }

    /// Forgets a recorded update whose journal has not begun. It has changed nothing.
    pub fn forget_unbegun(&mut self) {
        if self.record.pending.as_ref().is_some_and(|pending| pending.failure.is_none()) {
            self.end_update();
        }
    }

    /// Ends the pending update.
    pub(crate) fn end_update(&mut self) {
        self.record.pending = None;
        self.progress = None;
    }

    fn report(&self, target: &Target, state: ReportState, detail: String) -> AgentReport {
        let went_back = self.way_back.went_back().iter().cloned();
        AgentReport {
            serial: target.serial,
            repos: target.unpinned().clone(),
            pins: target.pins.clone(),
            state,
            detail,
            steps: Vec::new(),
            failure: None,
            runs: if state == ReportState::Healthy || self.has_guess() {
                Heads::new()
            } else {
                self.record.common_revisions()
            },
            went_back: went_back.map(|(repo, revision)| RolledBack { repo, revision }).collect(),
            // The edits of an earlier report are true until the working copy is scanned again.
            edits: self.record.report.as_ref().and_then(|report| report.edits.clone()),
            is_manual: self.reporting.is_manual,
            config_error: self.reporting.config_error.clone(),
        }
    }

    /// Reports the last result again with a change, later if the node is stuck. Returns false if that changes nothing.
    fn amend(&mut self, change: impl FnOnce(&mut AgentReport)) -> bool {
        let Some(report) = &mut self.record.report else { return false };
        let before = report.clone();
        change(report);
        let has_changed = *report != before;
        if has_changed && self.reporting.stuck_at.is_none() {
            self.publish();
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use ec_wire::FailureCause;

    use super::*;
    use crate::revisions::heads;

    #[test]
    fn stuck_node_reports_the_fetch_of_a_new_target() {
        let mut ledger = Ledger::default();
        ledger.report_stuck(&target_at(7, &heads(3)), "the disk is full", FailureCause::DiskFull.into());
        for (serial, expected) in [(7, ReportState::Refused), (8, ReportState::Fetched)] {
            ledger.announce(&target_at(serial, &heads(3)), ReportState::Fetched, String::new(), Vec::new());
            assert_eq!(ledger.take_report().map(|report| report.state), Some(expected));
        }

        // The result of an earlier update replaces the report about the error.
        ledger.publish();
        ledger.announce(&target_at(7, &heads(3)), ReportState::Fetched, String::new(), Vec::new());
        assert_eq!(ledger.take_report().map(|report| report.state), Some(ReportState::Fetched));
    }
}
