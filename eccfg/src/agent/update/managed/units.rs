//! The units of managed services: started with their first files, enabled once these are accepted, and stopped and
//! disabled if that first installation is taken back.
//!
//! Invariants: the agent undoes only what it has done itself, and records that before it does it. It never touches a
//! masked unit.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_daemon::os::program_error::{ProgramError, succeeded};

use super::Managed;
use super::state;
use crate::agent::services::Service;
use crate::agent::services::systemd::{Unit, UnitCommand};

/// systemd kills a unit that has not stopped after 90 s.
const TIMEOUT: Duration = Duration::from_secs(100);

impl Managed {
    /// Records a service's units before their first start. Returns those that are to be started.
    pub(in crate::agent::update) async fn claim_units(&self, service: &Service) -> Vec<String> {
        let known = self.state.get().units;
        let mut names = service.units.clone();
        names.retain(|name| !service.is_idle && known.get(name).is_none_or(|unit| !unit.is_settled));
        let mut stopped = Vec::new();
        for (name, unit) in show(&names).await {
            let is_masked = unit.get("LoadState") == "masked";
            let was_running = is_running(&unit) || is_masked;
            stopped.extend((!was_running).then(|| name.clone()));
            let claim = state::Unit { service: service.name.clone(), was_running, ..state::Unit::default() };
            if !known.contains_key(&name) {
                self.state.change(|state| drop(state.units.insert(name, claim)));
            }
        }
        stopped
    }

    /// Whether a service without files has units, none of which runs. A reload must not start it.
    pub(in crate::agent::update) async fn is_dormant(&self, service: &Service) -> bool {
        service.is_idle
            && !service.units.is_empty()
            && !show(&service.units).await.iter().any(|(_, unit)| is_running(unit))
    }

    /// Stops and disables what the running update takes away from the node.
    pub(in crate::agent::update) async fn withdraw_units(&self) {
        let mut leaving = self.state.get().units;
        leaving.retain(|name, unit| {
            let is_taken = |service: &Service| service.name == unit.service && (service.is_idle || !unit.is_settled);
            self.is_on() && self.services.0.iter().any(is_taken) && !self.needs_unit(name)
        });
        if let Some(serving) = leaving.values().find(|unit| unit.is_settled && !unit.was_running) {
            self.give_up_addresses(&serving.service).await;
        }
        for (name, unit) in leaving {
            tracing::info!(service = unit.service, unit = name, "taking back the first installation");
            if !unit.was_running {
                systemctl(&["stop", &name]).await;
            }
            if unit.enables {
                systemctl(&["disable", &name]).await;
            }
            self.state.change(|state| drop(state.units.remove(&name)));
        }
    }

    /// Enables the new units of the accepted services, and forgets those of others.
    pub(super) async fn enable_units(&self) {
        let file = &self.state;
        if file.get().is_active {
            file.change(|state| state.units.retain(|name, _| self.needs_unit(name)));
        }
        let mut new = file.get().units;
        new.retain(|name, unit| !unit.is_settled && self.needs_unit(name));
        let names: Vec<String> = new.keys().cloned().collect();
        for ((name, shown), mut unit) in show(&names).await.into_iter().zip(new.into_values()) {
            // Its first installation goes on once an operator has unmasked it.
            if shown.get("LoadState") == "masked" {
                continue;
            }
            unit.enables |= needs_enabling(&name, &shown).await;
            file.change(|state| drop(state.units.insert(name.clone(), unit.clone())));
            unit.is_settled = !unit.enables || systemctl(&["enable", &name]).await;
            file.change(|state| drop(state.units.insert(name, unit)));
        }
    }

    fn needs_unit(&self, name: &String) -> bool {
        self.services.0.iter().any(|service| !service.is_idle && service.units.contains(name))
    }
}

pub(super) async fn not_found(names: &[String]) -> Vec<String> {
    let units = show(names).await.into_iter();
    units.filter(|(_, unit)| unit.get("LoadState") == "not-found").map(|(name, _)| name).collect()
}

/// Makes systemd read the units of new packages. Debian has enabled them, so a reboot would start them with the
/// package's files.
pub(super) async fn keep_from_boot(new_units: &[String]) {
    systemctl(&["daemon-reload"]).await;
    for (name, unit) in show(new_units).await {
        if unit.get("UnitFileState") == "enabled" && !is_triggered(&unit).await {
            systemctl(&["disable", &name]).await;
        }
    }
}

/// Returns whether it has succeeded. Does nothing on a machine without systemd.
pub(super) async fn systemctl(arguments: &[&str]) -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let result = run_systemctl(arguments).await;
    result.inspect_err(|error| tracing::warn!(%error, "systemctl {} has failed", arguments.join(" "))).is_ok()
}

async fn run_systemctl(arguments: &[&str]) -> Result<(), ProgramError> {
    let mut command = tokio::process::Command::new("systemctl");
    command.arg("--no-ask-password").args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap_or_else(|late| Err(late.into()));
    output.map_err(ProgramError::Io).and_then(|output| succeeded(&output))
}

/// Empty where systemd does not answer.
pub(super) async fn show(names: &[String]) -> Vec<(String, Unit)> {
    let Some(command) = UnitCommand::of_units(names) else { return Vec::new() };
    names.iter().cloned().zip(command.show().await.unwrap_or_default()).collect()
}

fn is_running(unit: &Unit) -> bool {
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
