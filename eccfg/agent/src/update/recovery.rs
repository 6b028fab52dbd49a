//! Services whose rollback has failed. Their node stays failed until they pass their set-up and `verify`.
//!
//! `verify` may have side effects, so no timer repeats it. It runs once for each target that the node reaches, and when
//! an operator asks for it.

use cluster_api::{StepReport, Target};

use super::activation::{Activation, Commands, Interrupted, is_reload};
use super::managed::Managed;
use crate::services::Service;
use crate::services::states::Unverified;

impl Commands {
    /// Makes another try of these services due.
    pub(super) fn retry_unverified(&self) {
        self.reporter.change_states(|states| {
            for service in states.unverified.values_mut() {
                service.needs_reload = true;
                service.tried_at = None;
            }
        });
    }

    /// Records that a service has failed with files that it had accepted. A failed reload is the last of `steps`.
    pub(super) fn mark_unverified(&self, service: &Service, why: String, steps: &[StepReport], target: &Target) {
        let needs_reload = steps.last().is_some_and(|step| is_reload(step) && (!step.ok || step.is_skipped()));
        let unverified = Unverified { why, needs_reload, tried_at: Some(target.serial) };
        self.reporter.change_states(|states| drop(states.unverified.insert(service.name.clone(), unverified)));
    }

    /// Tries the services again that have not been tried at this target.
    pub(super) async fn recover(&self, target: &Target, managed: &Managed) -> Result<(), Interrupted> {
        let due = self.reporter.states().unverified;
        for service in &managed.services.0 {
            let Some(known) = due.get(&service.name).filter(|known| known.tried_at != Some(target.serial)) else {
                continue;
            };
            let reload = if known.needs_reload && self.reload { service.reload.clone() } else { Vec::new() };
            let service = Service { reload, ..service.clone() };
            let mut steps = Vec::new();
            let activation = Activation { target, reached: None, is_forward: false, sets_up: true, undoes: None };
            let failure = self.activate_service(&service, activation, managed, &mut steps).await?;
            if self.reporter.states().unverified.contains_key(&service.name) {
                // Without a failure, its steps were skipped.
                let why = failure.or_else(|| steps.last().map(|step| step.output.clone())).unwrap_or_default();
                self.mark_unverified(&service, why, &steps, target);
            }
        }
        Ok(())
    }
}
