//! The agent's durable state, and the reports that follow from it.
//!
//! Edits by hand, the manual mode and mistakes in the node's own files travel as steps of a report, because released
//! servers refuse a field that they do not know.

use cluster_api::{
    EDITS_STEP, Fact, INSTALLS_STEP, MANUAL_STEP, NodeFailure, NodeReport, ReportState, StepReport, Target,
};

use crate::plan::target_at;
use crate::{Heads, NodePlan, Record, WayBack};

/// Shown like a command that has failed.
const CONFIG_STEP: &str = "configure";

#[derive(Debug, Default)]
pub struct Ledger {
    pub(crate) record: Record,
    pub(crate) way_back: WayBack,
    /// True when only an operator moves the working copy (`autoupdate = false`).
    pub(crate) is_manual: bool,
    pub(crate) installs: Option<StepReport>,
    config_error: Option<StepReport>,
    /// True while the newest report says what keeps the node from its target. The progress of further
    /// attempts would hide that.
    is_stuck: bool,
    /// The report that the driver has yet to send.
    outgoing: Option<NodeReport>,
}

impl Ledger {
    pub fn new(record: Record, way_back: WayBack) -> Self {
        Self { record, way_back, ..Self::default() }
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    pub fn way_back(&self) -> &WayBack {
        &self.way_back
    }

    pub fn accepted(&self) -> NodePlan {
        self.record.accepted()
    }

    /// Whether no update and no return has begun and not ended.
    pub fn is_between_updates(&self) -> bool {
        self.record.pending.is_none() && !self.way_back.is_returning()
    }

    /// Returns the report to send, after the state has been stored.
    pub fn take_report(&mut self) -> Option<NodeReport> {
        self.outgoing.take()
    }

    /// Returns a report about an update that has not ended, unless it would hide an error. It is not recorded.
    pub fn progress(
        &self,
        target: &Target,
        state: ReportState,
        detail: String,
        steps: Vec<StepReport>,
    ) -> Option<NodeReport> {
        (!self.is_stuck).then(|| self.report(target, state, detail, steps))
    }

    /// Reports an error that keeps the node from its target until the error is gone.
    pub fn report_stuck(&mut self, target: &Target, why: &str, failure: NodeFailure) {
        let detail = format!("{why}; the update is tried again");
        self.outgoing = Some(self.report(target, ReportState::Refused, detail, vec![Fact::Failure(failure).into()]));
        self.is_stuck = true;
    }

    /// Reports the last result again, after [`report_stuck`](Self::report_stuck).
    pub fn report_unstuck(&mut self) {
        self.is_stuck = false;
        self.publish();
    }

    /// Reports which files are edited by hand, one path to a line. Returns true if that has changed.
    pub fn report_edits(&mut self, paths: Option<String>) -> bool {
        self.replace_step(EDITS_STEP, paths.map(|paths| remark(EDITS_STEP, paths)))
    }

    /// Reports why `boot.toml` and `agent.toml` are not used as they are, until they are.
    pub fn report_config_error(&mut self, error: Option<String>) {
        self.config_error =
            error.map(|error| StepReport { service: "agent".into(), ok: false, ..remark(CONFIG_STEP, error) });
        self.replace_step(CONFIG_STEP, self.config_error.clone());
    }

    /// Reports which directories of the layers are installed here.
    pub fn report_installs(&mut self, step: Option<StepReport>) {
        self.installs.clone_from(&step);
        self.replace_step(INSTALLS_STEP, step);
    }

    /// Reports whether the working copy moves only by hand. `serial` is the target's.
    pub(crate) fn report_mode(&mut self, serial: u64, tree: &Heads) {
        if self.record.report.is_some() {
            self.replace_step(MANUAL_STEP, self.mode());
        } else if self.is_manual {
            self.conclude(&target_at(serial, tree), ReportState::Healthy, String::new(), Vec::new());
            self.publish();
        }
    }

    /// Reports a newer target that wants the revisions that are here already, as a thaw makes one, and the end of a
    /// rollout whose revisions have failed here.
    pub(crate) fn acknowledge(&mut self, target: &Target) {
        if self.record.applied != target.repos || self.record.partial.is_some() {
            return;
        }
        let Some(last) = self.record.report.as_mut().filter(|report| report.serial < target.serial) else { return };
        if last.state == ReportState::Healthy {
            last.serial = target.serial;
        } else if last.repos != target.repos {
            self.conclude(target, ReportState::Healthy, String::new(), Vec::new());
        } else {
            return;
        }
        self.record.applied_serial = target.serial;
        self.publish();
    }

    /// Records a final report. It is sent by [`publish`](Self::publish).
    pub(crate) fn conclude(&mut self, target: &Target, state: ReportState, detail: String, steps: Vec<StepReport>) {
        self.record.report = Some(self.report(target, state, detail, steps));
    }

    /// Has the recorded report sent.
    pub(crate) fn publish(&mut self) {
        self.outgoing.clone_from(&self.record.report);
    }

    pub(crate) fn announce(&mut self, target: &Target, state: ReportState, steps: Vec<StepReport>) {
        self.outgoing = self.progress(target, state, String::new(), steps);
    }

    fn report(&self, target: &Target, state: ReportState, detail: String, mut steps: Vec<StepReport>) -> NodeReport {
        // The edits of an earlier report are true until the working copy is scanned again.
        steps.extend(self.record.report.as_ref().and_then(|report| find(report, EDITS_STEP)).cloned());
        steps.extend(self.mode());
        steps.extend(self.installs.clone());
        steps.extend(StepReport::went_back(self.way_back.went_back()));
        steps.extend(self.config_error.clone());
        if state != ReportState::Healthy {
            steps.push(Fact::Runs(self.record.common_revisions()).into());
        }
        NodeReport {
            program: "agent".into(),
            serial: target.serial,
            repos: target.repos.clone(),
            state,
            detail,
            steps,
            search_path: None,
            // Completed when it is sent: another build may send what this one has recorded.
            version: env!("CARGO_PKG_VERSION").into(),
            time: None,
        }
    }

    fn mode(&self) -> Option<StepReport> {
        self.is_manual.then(|| remark(MANUAL_STEP, String::new()))
    }

    /// Reports the last result again with another step `name`, later if the node is stuck. Returns false if
    /// that is what it has already.
    fn replace_step(&mut self, name: &str, step: Option<StepReport>) -> bool {
        let Some(report) = &mut self.record.report else { return false };
        if find(report, name) == step.as_ref() {
            return false;
        }
        report.steps.retain(|known| known.step != name || known.is_fact());
        report.steps.extend(step);
        if !self.is_stuck {
            self.publish();
        }
        true
    }
}

fn remark(name: &str, output: String) -> StepReport {
    StepReport { service: "working copy".into(), step: name.into(), ok: true, exit: None, duration_ms: 0, output }
}

fn find<'a>(report: &'a NodeReport, name: &str) -> Option<&'a StepReport> {
    report.steps.iter().find(|step| step.step == name && !step.is_fact())
}
