//! Which services an update puts on [probation](crate::services::probation).

use std::collections::BTreeSet;

use cluster_api::{ServiceHealth, ServiceState};
use eccfg_agent_core::Course;

use super::activation::Commands;
use super::effects::Work;
use crate::services::Service;
use crate::services::probation::Probation;

impl Commands {
    pub(super) fn healthy_services(&self) -> BTreeSet<String> {
        let services = self.reporter.states().services.into_iter();
        services.filter(|(_, service)| service.state == ServiceHealth::Healthy).map(|(name, _)| name).collect()
    }

    /// Has to be called before the transition is accepted, so that no report about it lacks the probations.
    pub(super) fn put_on_probation(&self, work: &Work) {
        let transition = &work.transition;
        if !self.reload || !matches!(transition.course, Course::Update | Course::Resume) {
            return;
        }
        self.reporter.change_states(|states| {
            for service in &work.affected {
                let name = &service.name;
                if !is_testable(service, states.services.get(name)) {
                    states.probations.remove(name);
                    continue;
                }
                let from = transition.from.of(name);
                let first = Probation::new(from.clone(), !from.is_empty() && work.healthy.contains(name));
                states.probations.entry(name.clone()).or_insert(first).extend_to(transition.to.of(name).clone());
            }
        });
    }
}

/// Whether `health` says something about the new files. A unit that an operator has stopped has not loaded them, and
/// what a user has changed is not their fault.
fn is_testable(service: &Service, state: Option<&ServiceState>) -> bool {
    let has_health = service.watch.as_ref().is_some_and(|watch| watch.health.is_some());
    let has_loaded = !service.is_idle && state.is_none_or(|state| state.skipped.is_empty());
    has_health && has_loaded && !service.health_depends_on_users()
}
