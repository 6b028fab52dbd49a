//! Whether other members of DuraVIP get through to the addresses that return to a maintained machine.

use std::collections::BTreeMap;

use ec_wire::daemons::duravip::{AddressState, Ownership};
use serde::Deserialize;

use super::ask::Setback;

/// The machine's answer to `duravip show`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Shown {
    #[serde(flatten)]
    ownership: Ownership,
    has_ports: bool,
    checks: BTreeMap<String, bool>,
    blocked: Option<String>,
}

impl Shown {
    /// The failing checks that may delay a test of ports, under names that no service can have.
    pub(super) fn failing_checks(&self) -> Vec<String> {
        let failing = self.checks.iter().filter(|(_, passes)| self.has_ports && !**passes);
        failing.map(|(name, _)| format!("check {name}")).collect()
    }

    pub(super) fn is_unblocked(&self) -> Result<(), Setback> {
        match &self.blocked {
            Some(why) => Err(Setback::Failed(format!("{why}\nopen the port, and run `duravip rebalance` on a member"))),
            None => Ok(()),
        }
    }

    /// Succeeds once all addresses that are due have returned, and were reached.
    pub(super) fn is_reached(&self, failed_before: &[String]) -> Result<(), Setback> {
        if !self.has_ports {
            return Ok(());
        }
        self.is_unblocked()?;
        // No move is due while a check fails, so the addresses only seem to be at rest.
        if let Some(check) = self.failing_checks().into_iter().find(|check| !failed_before.contains(check)) {
            return Err(Setback::NotYet(format!("DuraVIP's {check} fails")));
        }
        let is_pending = self.ownership.vips.iter().any(|vip| vip.state == AddressState::Pending);
        if is_pending || self.ownership.at_rest != Some(true) {
            return Err(Setback::NotYet("the virtual addresses have not come to rest".to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(answer: &str) -> Result<(), Setback> {
        serde_json::from_str::<Shown>(answer).expect("an answer").is_reached(&["check old".to_owned()])
    }

    #[test]
    fn turn_waits_for_checks_that_passed_before() {
        assert!(verdict(r#"{"has_ports": true, "at_rest": true, "checks": {"old": false, "web": true}}"#).is_ok());
        let failing = verdict(r#"{"has_ports": true, "at_rest": true, "checks": {"web": false}}"#);
        assert!(matches!(failing, Err(Setback::NotYet(_))));
    }

    #[test]
    fn turn_ends_only_after_the_ports_were_reached() {
        assert!(verdict(r#"{"at_rest": false}"#).is_ok());
        assert!(verdict(r#"{"has_ports": true, "at_rest": true, "vips": [{"state": "safe"}]}"#).is_ok());
        let pending = verdict(r#"{"has_ports": true, "at_rest": true, "vips": [{"state": "pending"}]}"#);
        assert!(matches!(pending, Err(Setback::NotYet(_))));
        assert!(matches!(verdict(r#"{"has_ports": true, "at_rest": false}"#), Err(Setback::NotYet(_))));
        assert!(matches!(verdict(r#"{"has_ports": true, "at_rest": true, "blocked": "80"}"#), Err(Setback::Failed(_))));
    }
}
