//! Reads and changes the states of systemd's units.

use std::process::Stdio;
use std::time::Duration;

use agent_core::Event;
use agent_core::work::units::{AffectedUnits, FirewallWork, UnitState, UnitWork, Verb};
use ec_daemon::os::program_error::{ProgramError, succeeded};
use ec_wire::sync::locked;

use super::{Effects, links};
use crate::os::firewall::FormerRules;
use crate::os::firewall_reload::note_former_rules;
use crate::os::{self, enabled};
use crate::services::systemd::{self, UnitCommand};
use crate::unit::Unit;

/// systemd kills a unit that has not stopped after 90 s.
const TIMEOUT: Duration = Duration::from_secs(100);

impl Effects {
    pub(super) async fn change_units(&self, work: UnitWork) -> Event {
        match work {
            UnitWork::Show(names) => Event::Units(states(&names).await),
            UnitWork::HaveLoaded { service, units } => {
                let paths = locked(&self.installer).taken_over(&service).filter(|_| os::has_systemd());
                let ask =
                    move || Ok(paths.is_some_and(|paths| crate::recipe_steps::have_loaded(&service, &units, &paths)));
                Event::Answer(os::perform(ask).await.unwrap_or(false))
            }
            UnitWork::HasFailed(unit) => {
                Event::Answer(os::perform(move || Ok(crate::recipe_steps::is_down(&unit))).await.unwrap_or(true))
            }
            UnitWork::Change(verb, unit) => self.change_unit(verb, &unit).await,
            UnitWork::ReadFiles(units) => {
                self.read_unit_files(&units).await;
                Event::Done
            }
            UnitWork::Firewall(work) => self.keep_rules(work).await,
        }
    }

    async fn change_unit(&self, verb: Verb, unit: &str) -> Event {
        let is_done = systemctl(&[word_of(verb), "--", unit]).await;
        if !is_done && systemd::is_interrupted(&self.stop).await {
            return Event::Interrupted;
        }
        Event::Answer(is_done)
    }

    async fn read_unit_files(&self, units: &AffectedUnits) {
        let changed = locked(&self.installer).changed_paths().into_values().flatten();
        let changed: Vec<_> = changed.filter(|path| enabled::is_unit_file(path)).collect();
        if units.may_restart || !changed.is_empty() || may_be_outdated(&units.all).await {
            daemon_reload().await;
        }
        if !changed.is_empty() {
            let installed = locked(&self.installer).files_below("/etc/systemd/system");
            links::relink_units(&units.managed, &changed, &installed).await;
        }
    }

    async fn keep_rules(&self, work: FirewallWork) -> Event {
        let data = self.data.clone();
        let keep = move || {
            let rules = FormerRules::new(&data);
            match work {
                FirewallWork::Save => rules.save(),
                FirewallWork::NoteDeclared => note_former_rules(&data),
                FirewallWork::SaveOthers => rules.add_others(),
                FirewallWork::Restore => rules.restore(),
                FirewallWork::Finish => rules.finish(),
            }
        };
        os::perform(keep).await.map_or_else(Event::Obstacle, |()| Event::Done)
    }
}

/// False if all units run, none is generated, and systemd knows their files. A plain reload then needs no `daemon-reload`.
async fn may_be_outdated(names: &[String]) -> bool {
    let is_current =
        |unit: &Unit| is_running(unit) && unit.get("SourcePath").is_empty() && unit.get("NeedDaemonReload") != "yes";
    os::has_systemd() && !show(names).await.iter().all(|(_, unit)| is_current(unit))
}

fn word_of(verb: Verb) -> &'static str {
    match verb {
        Verb::Start => "start",
        Verb::Stop => "stop",
        Verb::Enable => "enable",
        Verb::Disable => "disable",
    }
}

/// Empty where systemd does not answer.
pub(super) async fn states(names: &[String]) -> Vec<UnitState> {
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
            triggers: unit.get("TriggeredBy").split_whitespace().map(str::to_owned).collect(),
            rivals: if is_running { Vec::new() } else { running_rivals(&unit).await },
            name,
        });
    }
    states
}

/// Returns the running instances of a template such as `a@.service`.
pub(super) async fn instances_of(template: &str) -> Vec<String> {
    let pattern = template.replace("@.", "@*.");
    let listed = run_systemctl(&["list-units", "--plain", "--full", "--no-legend", "--", &pattern]).await;
    listed.unwrap_or_default().lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

async fn running_rivals(unit: &Unit) -> Vec<String> {
    let names = ["Conflicts", "ConflictedBy"].into_iter().flat_map(|property| unit.get(property).split_whitespace());
    let rivals = show(&names.map(str::to_owned).collect::<Vec<_>>()).await;
    rivals.into_iter().filter(|(_, rival)| is_running(rival)).map(|(name, _)| name).collect()
}

/// Makes systemd read changed unit files.
pub(super) async fn daemon_reload() {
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
    Ok(String::from_utf8_lossy_owned(output.stdout))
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
