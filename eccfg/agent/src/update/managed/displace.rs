//! What has to give way before a service's units start, and how it comes back.
//!
//! Invariant: the agent stops a unit of the machine only if `replaces` names it or its package.

use std::collections::BTreeSet;

use super::Managed;
use super::packages::is_same_unit;
use super::state::Displaced;
use super::units::{is_running, show, systemctl};
use crate::os::firewall::FormerRules;
use crate::os::{self, Obstacle};
use crate::services::Service;

impl Managed {
    /// Stops and disables what a service replaces. `starting` are its units that are about to start. Returns why they must
    /// not, if that would stop any other unit.
    pub(in crate::update) async fn make_way(&self, service: &Service, starting: &[String]) -> Option<String> {
        if service.is_idle {
            return None;
        }
        let mut replaced = show(&service.prerequisites.replaces).await;
        replaced.retain(|(name, _)| !self.needs_unit(name));
        let mut allowed: BTreeSet<String> = replaced.iter().map(|(_, unit)| unit.get("Id").to_owned()).collect();
        allowed.extend(self.displaced_by(&service.name));
        if let Some(why) = conflict(starting, &allowed).await {
            return Some(why);
        }

        self.state.change(|state| {
            for (_, unit) in &replaced {
                let displaced = Displaced::of(&service.name, unit);
                if displaced.was_running || displaced.was_enabled {
                    state.displaced.entry(unit.get("Id").to_owned()).or_insert(displaced);
                }
            }
        });
        for (name, unit) in show(&self.displaced_by(&service.name)).await {
            tracing::info!(service = service.name, unit = name, "stopping a unit that the service replaces");
            if is_running(&unit) && !systemctl(&["stop", "--", &name]).await {
                return Some(format!("{name}, which it replaces, does not stop"));
            }
            if unit.get("UnitFileState") == "enabled" {
                systemctl(&["disable", "--", &name]).await;
            }
            self.state.change(|state| {
                state.displaced.entry(name).and_modify(|displaced| displaced.is_stopped = true);
            });
        }
        None
    }

    /// Brings back the packages and units that no service replaces any more. One failure keeps nothing else away.
    pub(super) async fn restore_replaced(&mut self) -> Result<(), Obstacle> {
        let state = self.state.get();
        let mut services: BTreeSet<&String> = state.replacements.keys().collect();
        services.extend(state.displaced.values().map(|unit| &unit.service));
        let mut result = Ok(());
        for service in services {
            let has_stopped = state.displaced.values().any(|unit| unit.service == *service && unit.is_stopped);
            // The next try would replace them again.
            let is_retried = self.retry_pause.is_some() && !has_stopped;
            if self.owes(service) && !is_retried {
                result = result.and(self.restore_for(service).await);
            } else if let Some(heir) = self.heir_of(service).filter(|_| !self.is_kept(service, &self.services.0)) {
                self.bequeath(service, &heir);
            }
        }
        result
    }

    /// Whether what has given way to a service has to come back.
    pub(super) fn owes(&self, service: &str) -> bool {
        !self.is_kept(service, &self.services.0) && !self.is_replaced(service) && self.heir_of(service).is_none()
    }

    async fn restore_for(&mut self, service: &str) -> Result<(), Obstacle> {
        let packages = self.restore_packages(service).await;
        for (name, unit) in self.state.get().displaced.into_iter().filter(|(_, unit)| unit.service == service) {
            tracing::info!(service, unit = name, "restoring a unit that the service had replaced");
            if unit.was_enabled {
                systemctl(&["enable", "--", &name]).await;
            }
            if unit.was_running {
                systemctl(&["start", "--", &name]).await;
            }
            if packages.is_ok() {
                self.state.change(|state| drop(state.displaced.remove(&name)));
            }
        }
        packages
    }

    pub(super) async fn with_firewall(&self, work: fn(&FormerRules) -> Result<(), Obstacle>) -> Result<(), Obstacle> {
        let rules = FormerRules::new(&self.data);
        os::perform(move || work(&rules)).await
    }

    /// Returns the units that still have to give way to a service.
    fn displaced_by(&self, service: &str) -> Vec<String> {
        let mut units = self.state.get().displaced;
        units.retain(|name, unit| unit.service == service && !unit.is_stopped && !self.needs_unit(name));
        units.into_keys().collect()
    }

    /// Returns a running service that replaces what one has replaced: that one itself, or another after a rename.
    fn heir_of(&self, gone: &str) -> Option<String> {
        let state = self.state.get();
        let mut replaced = state.replacements.get(gone).map(|one| one.removed.clone()).unwrap_or_default();
        replaced.extend(state.displaced.into_iter().filter(|(_, unit)| unit.service == gone).map(|(name, _)| name));
        let replaces_it = |name: &String| replaced.iter().any(|other| is_same_unit(name, other));
        let mut running = self.services.0.iter().filter(|service| !service.is_idle);
        running.find(|service| service.prerequisites.replaces.iter().any(replaces_it)).map(|heir| heir.name.clone())
    }

    fn bequeath(&self, gone: &str, heir: &str) {
        self.state.change(|state| {
            if let Some(replacement) = state.replacements.remove(gone) {
                state.replacements.entry(heir.to_owned()).or_insert(replacement);
            }
            for unit in state.displaced.values_mut().filter(|unit| unit.service == gone) {
                heir.clone_into(&mut unit.service);
            }
        });
    }
}

/// Names a running unit that systemd would stop for one of these.
async fn conflict(starting: &[String], allowed: &BTreeSet<String>) -> Option<String> {
    for (name, unit) in show(starting).await {
        let rivals =
            ["Conflicts", "ConflictedBy"].into_iter().flat_map(|property| unit.get(property).split_whitespace());
        let rivals: Vec<String> = rivals.filter(|rival| !allowed.contains(*rival)).map(str::to_owned).collect();
        if let Some((rival, _)) = show(&rivals).await.into_iter().find(|(_, rival)| is_running(rival)) {
            return Some(format!("starting {name} would stop {rival}; if that is intended, name it in `replaces`"));
        }
    }
    None
}
