//! Invariant: between updates, a boot makes the directories of the accepted services, and of those that the machine has
//! kept, before it starts their units.

use std::collections::BTreeMap;

use cluster_api::error::Chain;

use super::Managed;
use crate::os::{self, tmpfiles};

impl Managed {
    /// Idempotent. What fails is tried again after the next attempt at a target.
    pub(super) fn place_tmpfiles(&self) {
        if !os::has_systemd() {
            return;
        }
        let mut services = self.services.0.clone();
        services.retain(|service| !self.is_replaced(&service.name));
        let mut wanted = BTreeMap::new();
        for service in services.iter().filter(|service| !service.is_idle) {
            if let Some(text) = tmpfiles::text_for(&service.prerequisites.directories) {
                wanted.insert(service.name.clone(), text);
            }
        }

        for service in self.state.get().tmpfiles {
            if wanted.contains_key(&service) || self.is_kept(&service, &services) {
                continue;
            }
            match tmpfiles::remove(&service) {
                Ok(()) => self.state.change(|state| state.tmpfiles.retain(|name| *name != service)),
                Err(error) => tracing::warn!(service, error = %Chain(&error), "a boot still makes former directories"),
            }
        }
        for (service, text) in wanted {
            self.state.change(|state| state.tmpfiles.extend([service.clone()]));
            if let Err(error) = tmpfiles::write(&service, &text) {
                tracing::warn!(service, error = %Chain(&error), "a boot may start the service before its directories");
            }
        }
    }
}
