//! Runs the set-up commands of a service whose conditions are not met.

use std::path::Path;

use cluster_api::{NOT_FOUND_STATUS, StepReport, Target};
use cluster_documents::schema::prerequisites::Setup;

use super::activation::{Commands, Interrupted};
use crate::agent::services::Service;
use crate::agent::services::step::{Step, StepKind};

/// When a set-up command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    BeforeCheck,
    AfterReload,
}

enum Condition {
    Met,
    NotMet,
    /// `unless` could not be run to its end.
    Unknown(StepReport),
}

impl Commands {
    /// Returns why the first command has failed that did.
    pub(super) async fn set_up(
        &self,
        service: &Service,
        moment: Moment,
        target: &Target,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        let is_due = |setup: &&Setup| !service.is_idle && setup.after_reload == (moment == Moment::AfterReload);
        for setup in service.prerequisites.setup.iter().filter(is_due) {
            let report = match self.condition(service, setup, target).await {
                Condition::Met => continue,
                Condition::NotMet => self.setup_step(service, &setup.run, target).run(&self.stop).await,
                Condition::Unknown(report) => report,
            };
            if let Some(why) = self.record_step(report, steps).await? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    async fn condition(&self, service: &Service, setup: &Setup, target: &Target) -> Condition {
        let Some(unless) = &setup.unless else {
            let exists = setup.creates.as_ref().is_some_and(|path| Path::new(path).symlink_metadata().is_ok());
            return if exists { Condition::Met } else { Condition::NotMet };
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
