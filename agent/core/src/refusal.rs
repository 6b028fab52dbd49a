//! Why an update has not reached its plan.

use ec_wire::report::Report;
use ec_wire::report::WARNING_MARK;
use ec_wire::{Fact, FailureCause, NodeFailure, NodeReport, ReportState, StepReport};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredFailure", into = "StoredFailure")]
pub struct Failure {
    pub message: String,
    /// The commands that ran before the failure, and the failed one.
    pub steps: Vec<StepReport>,
    /// `None` if the cause is the first command that has failed.
    pub stated: Option<NodeFailure>,
}

/// The form on disk, in which the cause is a step.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredFailure {
    why: String,
    steps: Vec<StepReport>,
}

/// A failure, and what it means for further tries.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub failure: Failure,
    /// `Failed` if a service may have loaded the plan, and `Refused` otherwise.
    pub state: ReportState,
    /// The cause may end without a commit.
    pub is_transient: bool,
    /// The held service without which the refused one cannot go on.
    pub behind: Option<String>,
}

impl Failure {
    pub(crate) fn of_commands(message: String, steps: Vec<StepReport>) -> Self {
        Self { message, steps, stated: None }
    }

    pub fn cause(&self) -> NodeFailure {
        if let Some(stated) = &self.stated {
            return stated.clone();
        }
        let Some(step) = self.failed_command() else { return FailureCause::Other.into() };
        let is_missing = step.exit == Some(ec_wire::NOT_FOUND_STATUS);
        blame(&step.service, if is_missing { FailureCause::MissingProgram } else { FailureCause::Change })
    }

    pub(crate) fn failed_command(&self) -> Option<&StepReport> {
        self.steps.iter().find(|step| !step.ok)
    }

    /// Returns the `check` that has failed, if that is the cause.
    pub(crate) fn failed_check(&self) -> Option<&StepReport> {
        self.failed_command().filter(|step| step.step == "check")
    }
}

impl Refusal {
    /// Returns a refusal before any service has loaded the plan.
    pub fn new(message: String, cause: NodeFailure) -> Self {
        Failure { message, steps: Vec::new(), stated: Some(cause) }.into()
    }

    #[must_use]
    pub fn transient(self) -> Self {
        Self { is_transient: true, ..self }
    }

    /// Returns the service to blame. Without one, the whole node has failed.
    pub(crate) fn service(&self) -> Option<String> {
        self.failure.cause().service
    }
}

/// Returns the failure of one service.
pub(crate) fn blame(service: &str, cause: FailureCause) -> NodeFailure {
    NodeFailure { service: Some(service.to_owned()), ..cause.into() }
}

/// Returns the report of a step that has failed without a command.
pub(crate) fn failed_step(service: &str, step: &str, output: String) -> StepReport {
    StepReport { service: service.to_owned(), step: step.to_owned(), ok: false, exit: None, duration_ms: 0, output }
}

/// Returns the report of a successful step, whose warnings `--wait` shows.
pub(crate) fn warning_step(service: &str, step: &str, warnings: &[String]) -> StepReport {
    let lines: Vec<String> = warnings.iter().map(|warning| format!("{WARNING_MARK}{warning}")).collect();
    StepReport { ok: true, exit: Some(0), ..failed_step(service, step, lines.join("\n")) }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self { failure, state: ReportState::Refused, is_transient: false, behind: None }
    }
}

impl From<StoredFailure> for Failure {
    fn from(StoredFailure { why, mut steps }: StoredFailure) -> Self {
        let stated = stated_failure(&steps);
        steps.retain(StepReport::is_command);
        Self { message: why, steps, stated }
    }
}

impl From<Failure> for StoredFailure {
    fn from(Failure { message, mut steps, stated }: Failure) -> Self {
        steps.extend(stated.map(|cause| Fact::Failure(cause).into()));
        Self { why: message, steps }
    }
}

/// Returns the cause that steps of the old form state.
fn stated_failure(steps: &[StepReport]) -> Option<NodeFailure> {
    let report = NodeReport {
        program: String::new(),
        serial: 0,
        repos: Default::default(),
        state: ReportState::Failed,
        detail: String::new(),
        steps: steps.to_vec(),
        search_path: None,
        version: String::new(),
        time: None,
    };
    Report::from_old_form(report).failure
}
