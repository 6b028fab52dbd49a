//! The plans whose failure has cost something. Loading one again would only repeat the outage, a `check` that has hung
//! would delay the other services again, and the packages that it replaces would be removed again.
//!
//! This is kept in memory: a start of the agent gives every plan another try.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{NodeRevisions, Refusal, Service};

#[derive(Debug, Default)]
pub(crate) struct FailedPlans(BTreeMap<String, FailedPlan>);

#[derive(Clone, Debug)]
pub(crate) struct FailedPlan {
    service: Arc<Service>,
    /// The services that changed with it and reload one of its units. The failure may be theirs.
    pub(crate) partners: Vec<String>,
    /// What the node tried when the service failed.
    pub(crate) revisions: NodeRevisions,
    pub(crate) refusal: Refusal,
}

impl FailedPlan {
    /// Returns the failure of a service that has no partners.
    pub(crate) fn alone(service: Arc<Service>, revisions: NodeRevisions, refusal: Refusal) -> Self {
        Self { service, partners: Vec::new(), revisions, refusal }
    }
}

impl FailedPlans {
    /// Records the failure of a service's command at these revisions, in an update that changed these services.
    pub(crate) fn remember(&mut self, refusal: &Refusal, changed: &[Arc<Service>], revisions: &NodeRevisions) {
        let Some(step) = refusal.failure.failed_command() else { return };
        let Some(service) = changed.iter().find(|service| service.name == step.service) else { return };
        let partners = changed.iter().filter(|other| other.shares_unit(service));
        let failed = FailedPlan {
            service: Arc::clone(service),
            partners: partners.map(|other| other.name.clone()).collect(),
            revisions: revisions.clone(),
            refusal: refusal.clone(),
        };
        self.0.insert(service.name.clone(), failed);
    }

    /// Returns the failure of a service that is still declared as it was then.
    pub(crate) fn of(&self, service: &Service) -> Option<&FailedPlan> {
        self.0.get(&service.name).filter(|failed| *failed.service == *service)
    }

    /// Forgets the plans of the services for which `is_kept` is false.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_kept(name));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
