//! The states of the system's units, by name: whether they run, and whether a boot starts them.

use agent_core::work::units::UnitState;
use config_documents::reload::UnitReload;

use crate::unit::Unit;
use crate::{enabled, has_systemd, systemctl};

/// Empty where systemd does not answer.
pub async fn states(names: &[String]) -> Vec<UnitState> {
    let mut states = Vec::new();
    for (name, unit) in show(names).await {
        let is_running = is_running(&unit);
        let is_script_enabled = enabled::is_script_enabled(unit.get("Id"));
        states.push(UnitState {
            id: unit.get("Id").to_owned(),
            file: unit.get("FragmentPath").to_owned(),
            is_running,
            has_failed: unit.get("ActiveState") == "failed",
            is_masked: unit.get("LoadState") == "masked",
            is_enabled: unit.get("UnitFileState") == "enabled" || is_script_enabled == Some(true),
            is_disabled: unit.get("UnitFileState") == "disabled" || is_script_enabled == Some(false),
            needs_enabling: needs_enabling(&name, &unit).await,
            triggers: unit.list("TriggeredBy"),
            rivals: if is_running { Vec::new() } else { running_rivals(&unit).await },
            name,
        });
    }
    states
}

/// Returns the running instances of a template such as `a@.service`.
pub async fn instances_of(template: &str) -> Vec<String> {
    let pattern = template.replace("@.", "@*.");
    let listed = systemctl::request(&["list-units", "--plain", "--full", "--no-legend", "--", &pattern]).await;
    listed.unwrap_or_default().lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

async fn running_rivals(unit: &Unit) -> Vec<String> {
    let rivals = show(&[unit.list("Conflicts"), unit.list("ConflictedBy")].concat()).await;
    rivals.into_iter().filter(|(_, rival)| is_running(rival)).map(|(name, _)| name).collect()
}

/// False if all units run, none is generated, and systemd knows their files. A plain reload then needs no `daemon-reload`.
pub async fn may_be_outdated(names: &[String]) -> bool {
    let is_current =
        |unit: &Unit| is_running(unit) && unit.get("SourcePath").is_empty() && unit.get("NeedDaemonReload") != "yes";
    has_systemd() && !show(names).await.iter().all(|(_, unit)| is_current(unit))
}

/// Empty where systemd does not answer.
pub async fn show(names: &[String]) -> Vec<(String, Unit)> {
    let Some(command) = UnitReload::of_units(names) else { return Vec::new() };
    names.iter().cloned().zip(super::show(&command).await.unwrap_or_default()).collect()
}

fn is_running(unit: &Unit) -> bool {
    matches!(unit.get("ActiveState"), "active" | "reloading" | "refreshing")
}

/// Whether a boot would not start the unit, and `systemctl enable` changes that.
async fn needs_enabling(name: &str, unit: &Unit) -> bool {
    let is_off = match unit.get("UnitFileState") {
        "disabled" | "enabled-runtime" | "indirect" => true,
        // Only systemctl knows the links of a SysV script.
        "generated" => systemctl::request(&["is-enabled", name]).await.is_err(),
        _ => false,
    };
    is_off && !is_triggered(unit).await
}

/// Whether a socket or a timer decides when it starts, also after a boot.
async fn is_triggered(unit: &Unit) -> bool {
    let triggers = show(&unit.list("TriggeredBy")).await;
    triggers
        .iter()
        .any(|(_, trigger)| !matches!(trigger.get("UnitFileState"), "disabled" | "enabled-runtime" | "masked"))
}
