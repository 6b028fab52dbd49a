//! Runs the set-up commands of a service whose conditions are not met.
//!
//! Invariant: whichever way a service reaches a plan, the set-up commands of that plan are the last to be evaluated. The
//! commands of a failed plan may have changed what they had made, such as the password of a database's role.

use std::path::Path;

use cluster_api::{NOT_FOUND_STATUS, StepReport, Target};
use cluster_documents::schema::prerequisites::Setup;

use super::activation::{Commands, Interrupted, joined};
use crate::services::Service;
use crate::services::step::{Step, StepKind};
use crate::services::verify::spoiled;

/// When a set-up command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    BeforeCheck,
    AfterReload,
}

/// What a failed command means for those after it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnFailure {
    Stop,
    /// On a way back, which no rollback follows.
    GoOn,
}

enum Condition {
    Met,
    NotMet,
    /// `unless` could not be run to its end.
    Unknown(StepReport),
}

impl Commands {
    /// Returns why commands have failed.
    pub(super) async fn set_up(
        &self,
        service: &Service,
        moment: Moment,
        on_failure: OnFailure,
        target: &Target,
        steps: &mut Vec<StepReport>,
    ) -> Result<Vec<String>, Interrupted> {
        let mut failures = Vec::new();
        let is_due = |setup: &&Setup| !service.is_idle && setup.after_reload == (moment == Moment::AfterReload);
        for setup in service.prerequisites.setup.iter().filter(is_due) {
            let report = match self.condition(service, setup, target).await {
                Condition::Met => continue,
                Condition::NotMet => self.run_setup(service, setup, target).await,
                Condition::Unknown(report) => report,
            };
            failures.extend(self.record_step(report, steps).await?);
            if on_failure == OnFailure::Stop && !failures.is_empty() {
                break;
            }
        }
        Ok(failures)
    }

    /// A refused update has no rollback, but its set-up commands have run. `service` is as its accepted plan declares it,
    /// and `steps` are those of the update. Returns why commands have failed.
    pub(super) async fn set_up_after_refusal(
        &self,
        service: &Service,
        target: &Target,
        steps: &mut Vec<StepReport>,
    ) -> Result<Vec<String>, Interrupted> {
        let has_run = steps.iter().any(|step| step.service == service.name && step.step == StepKind::Setup.name());
        if !has_run {
            return Ok(Vec::new());
        }
        let failures = self.set_up(service, Moment::BeforeCheck, OnFailure::GoOn, target, steps).await?;
        if let Some(why) = joined(&failures) {
            self.mark_unverified(service, why, steps, target);
        }
        Ok(failures)
    }

    /// `unless` is not asked again, because `["false"]` is how a command runs at each update.
    async fn run_setup(&self, service: &Service, setup: &Setup, target: &Target) -> StepReport {
        let report = self.setup_step(service, &setup.run, target).run(&self.stop).await;
        match &setup.creates {
            Some(path) if report.ok && !exists(path) => {
                spoiled(report, &format!("the command has succeeded, but has not made {path}, which `creates` names"))
            }
            _ => report,
        }
    }

    async fn condition(&self, service: &Service, setup: &Setup, target: &Target) -> Condition {
        let Some(unless) = &setup.unless else {
            return if setup.creates.as_deref().is_some_and(exists) { Condition::Met } else { Condition::NotMet };
        };
        let report = self.setup_step(service, unless, target).run(&self.stop).await;
        match report.exit {
            Some(0) => Condition::Met,
            None | Some(NOT_FOUND_STATUS) => Condition::Unknown(report),
            Some(_) => Condition::NotMet,
        }
    }

    /// It may change to a user who cannot enter the working copy.
    fn setup_step(&self, service: &Service, command: &[String], target: &Target) -> Step {
        Step { cwd: "/".into(), ..self.step(service, StepKind::Setup, command, target) }
    }
}

/// A link counts, wherever it leads.
fn exists(path: &str) -> bool {
    Path::new(path).symlink_metadata().is_ok()
}
