//! The units of managed services: started with their first files, enabled once these are accepted, and stopped and
//! disabled if that first installation is taken back, or the service is retired.
//!
//! Invariants: the agent undoes only what it has done itself, unless it retires a service. It records that before it
//! does it. It never starts a masked unit.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use cluster_daemon::os::program_error::{ProgramError, succeeded};
use cluster_documents::schema::prerequisites::Package;

use super::Managed;
use super::packages::is_same_unit;
use super::state;
use crate::os::firewall::{self, FormerRules};
use crate::os::{self, Obstacle};
use crate::services::Service;
use crate::services::systemd::{Unit, UnitCommand};

/// systemd kills a unit that has not stopped after 90 s.
const TIMEOUT: Duration = Duration::from_secs(100);

impl Managed {
    /// Records a service's units before their first start. Returns those that are to be started.
    pub(in crate::update) async fn claim_units(&self, service: &Service) -> Vec<String> {
        let known = self.state.get().units;
        let mut names = self.units_of(service);
        names.retain(|name| !service.is_idle && known.get(name).is_none_or(|unit| !unit.is_settled));
        let mut stopped = Vec::new();
        for (name, unit) in show(&names).await {
            let is_masked = unit.get("LoadState") == "masked";
            let was_running = is_running(&unit) || is_masked;
            stopped.extend((!was_running).then(|| name.clone()));
            let claim = state::Unit { service: service.name.clone(), was_running, ..state::Unit::default() };
            if !known.contains_key(&name) {
                self.keep_rules(&name, FormerRules::save).await;
                self.state.change(|state| drop(state.units.insert(name, claim)));
            }
        }
        stopped
    }

    /// Returns the running units of a service whose packages have got other versions.
    pub(in crate::update) async fn upgraded_units(&self, service: &Service) -> Vec<String> {
        if service.is_idle || !self.state.get().upgraded.contains(&service.name) {
            return Vec::new();
        }
        // Stopping a firewall would remove the rules of all programs.
        let has_process = |(name, unit): &(String, Unit)| is_running(unit) && !firewall::is_its_unit(name);
        show(&self.units_of(service)).await.into_iter().filter(has_process).map(|(name, _)| name).collect()
    }

    pub(in crate::update) fn note_restarted(&self, service: &Service) {
        self.state.change(|state| state.upgraded.retain(|name| *name != service.name));
    }

    /// Whether a service without files has units, none of which runs. A reload must not start it.
    pub(in crate::update) async fn is_dormant(&self, service: &Service) -> bool {
        service.is_idle
            && !service.units.is_empty()
            && !show(&service.units).await.iter().any(|(_, unit)| is_running(unit))
    }

    /// Stops and disables what the running update takes away from the node.
    pub(in crate::update) async fn withdraw_units(&self) {
        let mut leaving = self.state.get().units;
        leaving.retain(|name, unit| {
            let is_taken = |service: &Service| service.name == unit.service && (service.is_idle || !unit.is_settled);
            self.is_on() && self.services.0.iter().any(is_taken) && !self.needs_unit(name)
        });
        leaving.extend(self.retired_units().await);
        let idle = self.services.0.iter().filter(|service| service.is_idle);
        self.state.change(|state| idle.for_each(|service| state.settled.retain(|name| *name != service.name)));
        let serving = leaving.values().filter(|unit| unit.is_settled && !unit.was_running);
        let stopping: Vec<&String> = serving.map(|unit| &unit.service).collect();
        self.hand_over_addresses(&stopping).await;
        // A socket or a timer would start its service again.
        let mut leaving = Vec::from_iter(leaving);
        leaving.sort_by_key(|(name, _)| !name.ends_with(".socket") && !name.ends_with(".timer"));
        for (name, unit) in leaving {
            tracing::info!(service = unit.service, unit = name, "taking back the first installation");
            self.keep_rules(&name, FormerRules::add_others).await;
            if !unit.was_running {
                systemctl(&["stop", &name]).await;
            }
            if unit.enables {
                systemctl(&["disable", &name]).await;
            }
            self.keep_rules(&name, FormerRules::restore).await;
            self.state.change(|state| drop(state.units.remove(&name)));
        }
    }

    /// A retired service ends even if it ran before the agent came.
    async fn retired_units(&self) -> BTreeMap<String, state::Unit> {
        let mut units = BTreeMap::new();
        for service in self.services.0.iter().filter(|service| self.retired.contains(&service.name)) {
            let ending =
                state::Unit { service: service.name.clone(), was_running: false, enables: true, is_settled: true };
            for (name, unit) in
                show(&self.units_of(service)).await.into_iter().filter(|(name, _)| !self.needs_unit(name))
            {
                let triggers = unit.get("TriggeredBy").split_whitespace().filter(|trigger| !self.needs_unit(trigger));
                units.extend(triggers.map(|trigger| (trigger.to_owned(), ending.clone())));
                units.insert(name, ending.clone());
            }
        }
        units
    }

    /// Does nothing for other units than the firewall's. No failure here may keep a unit from starting or leaving.
    async fn keep_rules(&self, unit: &str, work: fn(&FormerRules) -> Result<(), Obstacle>) {
        if firewall::is_its_unit(unit)
            && let Err(error) = self.with_firewall(work).await
        {
            tracing::warn!(%error, "the rules from before the firewall may not come back");
        }
    }

    /// Enables the new units of the accepted services, and forgets those of others.
    pub(super) async fn enable_units(&self) {
        let file = &self.state;
        if file.get().is_active {
            let mut units = file.get().units;
            units.retain(|name, _| self.needs_unit(name));
            // After a rename, a unit belongs to the new service.
            for (name, unit) in &mut units {
                let users = self.users_of(name);
                if !users.contains(&&unit.service) {
                    unit.service.clone_from(users[0]);
                }
            }
            file.change(|state| state.units = units);
        }
        let mut new = file.get().units;
        new.retain(|name, unit| !unit.is_settled && self.needs_unit(name));
        let names: Vec<String> = new.keys().cloned().collect();
        for ((name, shown), mut unit) in show(&names).await.into_iter().zip(new.into_values()) {
            // Its first installation goes on once an operator has unmasked it.
            if shown.get("LoadState") == "masked" {
                continue;
            }
            let was_brought = file.get().brought.values().flatten().any(|brought| is_same_unit(brought, &name));
            unit.enables |=
                (was_brought && shown.get("UnitFileState") == "disabled") || needs_enabling(&name, &shown).await;
            file.change(|state| drop(state.units.insert(name.clone(), unit.clone())));
            unit.is_settled = !unit.enables || systemctl(&["enable", &name]).await;
            file.change(|state| drop(state.units.insert(name, unit)));
        }
    }

    /// Returns the units of a service, and those that the packages which it names have brought.
    pub(super) fn units_of(&self, service: &Service) -> Vec<String> {
        let mut units = service.units.clone();
        for entry in &service.packages {
            for unit in self.state.brought_by(Package::of(entry).name) {
                if !units.iter().any(|known| is_same_unit(known, &unit)) {
                    units.push(unit);
                }
            }
        }
        units
    }

    pub(super) fn needs_unit(&self, name: &str) -> bool {
        !self.users_of(name).is_empty()
    }

    /// Returns the services with files that have a unit. An entry of `agent.toml` has those that it reloads.
    fn users_of(&self, name: &str) -> Vec<&String> {
        let mut users = Vec::new();
        for service in self.services.0.iter().filter(|service| !service.is_idle) {
            let mut units = self.units_of(service);
            if self.is_replaced(&service.name) {
                units.extend(UnitCommand::for_watching(&service.reload).into_iter().flat_map(|command| command.units));
            }
            if units.iter().any(|unit| is_same_unit(unit, name)) {
                users.push(&service.name);
            }
        }
        users
    }
}

/// Makes systemd read changed unit files.
pub(in crate::update) async fn load_units() {
    systemctl(&["daemon-reload"]).await;
}

/// Returns whether it has succeeded. Does nothing on a machine without systemd.
pub(super) async fn systemctl(arguments: &[&str]) -> bool {
    if !os::has_systemd() {
        return false;
    }
    let result = run_systemctl(arguments).await;
    result.inspect_err(|error| tracing::warn!(%error, "systemctl {} has failed", arguments.join(" "))).is_ok()
}

/// Returns its output.
pub(super) async fn run_systemctl(arguments: &[&str]) -> Result<String, ProgramError> {
    let mut command = tokio::process::Command::new("systemctl");
    command.arg("--no-ask-password").args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(ProgramError::Io)?;
    succeeded(&output)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Empty where systemd does not answer.
pub(super) async fn show(names: &[String]) -> Vec<(String, Unit)> {
    let Some(command) = UnitCommand::of_units(names) else { return Vec::new() };
    names.iter().cloned().zip(command.show().await.unwrap_or_default()).collect()
}

pub(super) fn is_running(unit: &Unit) -> bool {
    matches!(unit.get("ActiveState"), "active" | "reloading" | "refreshing")
}

/// Whether a boot would not start the unit, and `systemctl enable` changes that.
async fn needs_enabling(name: &str, unit: &Unit) -> bool {
    let is_off = match unit.get("UnitFileState") {
        "disabled" | "enabled-runtime" | "indirect" => true,
        // Only systemctl knows the links of a SysV script.
        "generated" => run_systemctl(&["is-enabled", name]).await.is_err(),
        _ => false,
    };
    is_off && !is_triggered(unit).await
}

/// Whether a socket or a timer decides when it starts, also after a boot.
async fn is_triggered(unit: &Unit) -> bool {
    let triggers: Vec<String> = unit.get("TriggeredBy").split_whitespace().map(str::to_owned).collect();
    show(&triggers)
        .await
        .iter()
        .any(|(_, trigger)| !matches!(trigger.get("UnitFileState"), "disabled" | "enabled-runtime" | "masked"))
}
