//! The plans whose commands have failed in a way that costs something. Loading one again would only repeat the outage,
//! and a `check` that has hung would delay the other services again.
//!
//! This is kept in memory: a start of the agent gives every plan another try.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Refusal, Service};

/// A service whose plan a transition changes. Equal for equal changes of the same accepted plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Affected {
    pub(crate) service: Arc<Service>,
    /// The digest of the files that it gets anew.
    pub(crate) files: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FailedPlans(BTreeMap<String, FailedPlan>);

#[derive(Debug)]
struct FailedPlan {
    /// All services that changed in that transition.
    changes: Vec<Affected>,
    refusal: Refusal,
}

impl FailedPlans {
    /// Records the failure of a service's command in a transition of these services.
    pub(crate) fn remember(&mut self, refusal: &Refusal, changes: &[Affected]) {
        let Some(step) = refusal.failure.failed_command() else { return };
        self.0.insert(step.service.clone(), FailedPlan { changes: changes.to_vec(), refusal: refusal.clone() });
    }

    /// Returns the failure that a transition of these services would repeat.
    pub(crate) fn repeated_by(&self, affected: &[Affected]) -> Option<&Refusal> {
        for Affected { service, .. } in affected {
            let Some(failed) = self.0.get(&service.name) else { continue };
            let is_relevant =
                |other: &&Affected| other.service.name == service.name || service.after.contains(&other.service.name);
            if affected.iter().filter(is_relevant).all(|other| failed.changes.contains(other)) {
                return Some(&failed.refusal);
            }
        }
        None
    }

    /// Forgets the plans of the services for which `is_kept` is false.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_kept(name));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use cluster_api::StepReport;

    use super::*;
    use crate::Failure;

    fn changed(name: &str, files: u64) -> Affected {
        let after = if name == "app" { vec!["db".to_owned()] } else { Vec::new() };
        Affected { service: Arc::new(Service { name: name.into(), after, ..Service::default() }), files }
    }

    #[test]
    fn only_own_and_preceding_changes_allow_a_try() {
        let output = String::new();
        let step = StepReport {
            service: "app".into(),
            step: "verify".into(),
            ok: false,
            exit: Some(1),
            duration_ms: 0,
            output,
        };
        let mut failed = FailedPlans::default();
        let refusal = Failure::of_commands("dead".into(), vec![step]).into();
        failed.remember(&refusal, &[changed("db", 1), changed("app", 2)]);
        for (affected, is_repeated) in [
            (vec![changed("db", 1), changed("app", 2)], true),
            (vec![changed("app", 2), changed("ssh", 9)], true),
            (vec![changed("app", 3)], false),
            (vec![changed("db", 4), changed("app", 2)], false),
            (vec![changed("ssh", 9)], false),
        ] {
            assert_eq!(failed.repeated_by(&affected).is_some(), is_repeated, "{affected:?}");
        }
    }
}
