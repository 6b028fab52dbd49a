//! Whether other members of DuraVIP get through to the addresses that return to a maintained machine.

use cluster_api::daemons::duravip::{AddressState, Ownership};
use serde::Deserialize;

use super::ask::Setback;

/// The machine's answer to `duravip show`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Shown {
    #[serde(flatten)]
    ownership: Ownership,
    has_ports: bool,
    blocked: Option<String>,
}

impl Shown {
    /// Succeeds once all addresses that are due have returned, and were reached.
    pub(super) fn is_reached(&self) -> Result<(), Setback> {
        if !self.has_ports {
            return Ok(());
        }
        if let Some(why) = &self.blocked {
            return Err(Setback::Failed(format!("{why}\nopen the port, and run `duravip rebalance` on a member")));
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
        serde_json::from_str::<Shown>(answer).expect("an answer").is_reached()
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
