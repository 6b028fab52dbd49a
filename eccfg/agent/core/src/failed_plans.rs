//! The plans that services have loaded and then failed with. Loading one again would only repeat the outage.
//!
//! This is kept in memory: a start of the agent gives every plan another try.

use std::collections::BTreeMap;

use crate::{Affected, Refusal};

#[derive(Debug, Default)]
pub(crate) struct FailedPlans(BTreeMap<String, FailedPlan>);

#[derive(Debug)]
struct FailedPlan {
    /// The fingerprints of all services that changed in that transition.
    changes: BTreeMap<String, u64>,
    refusal: Refusal,
}

impl FailedPlans {
    /// Records a failure of a service's commands after the services `loaded` have got their files.
    pub(crate) fn remember(&mut self, refusal: &Refusal, loaded: &[Affected]) {
        let Some(step) = refusal.failure.failed_command() else { return };
        let changes = loaded.iter().map(|service| (service.name.clone(), service.fingerprint)).collect();
        self.0.insert(step.service.clone(), FailedPlan { changes, refusal: refusal.clone() });
    }

    /// Returns the failure that a transition of these services would repeat.
    pub(crate) fn repeated_by(&self, affected: &[Affected]) -> Option<&Refusal> {
        for service in affected {
            let Some(failed) = self.0.get(&service.name) else { continue };
            let mut relevant =
                affected.iter().filter(|other| other.name == service.name || service.after.contains(&other.name));
            if relevant.all(|other| failed.changes.get(&other.name) == Some(&other.fingerprint)) {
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

    fn changed(name: &str, fingerprint: u64) -> Affected {
        let after = if name == "app" { vec!["db".to_owned()] } else { Vec::new() };
        Affected { name: name.into(), after, fingerprint, ..Affected::default() }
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
        let refusal = Failure { message: "dead".into(), steps: vec![step] }.into();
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
