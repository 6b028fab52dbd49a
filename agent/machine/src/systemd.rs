//! systemd's view of the services that a `reload` names.
//!
//! `systemctl reload` fails for a unit that does not run, and `systemctl restart` starts one that an operator
//! has stopped. An update shall do neither: a unit that was stopped, disabled or masked stays so, and one that
//! has failed is started, because the update may be its repair. A unit that waits for its socket is started too:
//! otherwise its next client would be the first to try the new files. So the state of the units is read first, and
//! the command is adapted to it. The same holds for the reload of a recipe that names units.
//!
//! Every other command runs as it is written: one that does not begin with `systemctl`, one with options that
//! this module does not know, and all of them where systemd does not answer.

pub mod endings;
pub mod states;
mod wrappers;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use agent_core::work::commands::Past;
use config_documents::reload::UnitReload;
use ec_wire::{ServiceHealth, ServiceState};

use crate::unit::Unit;
use crate::{has_systemd, systemctl};

/// An answer after this time is slow.
const PROMPT: Duration = Duration::from_secs(3);
/// Added to the properties of a unit that does not run while one of its sockets listens.
const WAITS_FOR_SOCKET: &str = "WaitsForSocket";

/// What to run instead of a `reload` for the present state of its units.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Adapted {
    /// Clears the failures of the units that are started: after too many of them systemd refuses a start.
    /// Or lets a recipe build the files of units that stay stopped. Its own failure does not matter.
    pub prepare: Option<Vec<String>>,
    /// In order.
    pub commands: Vec<Vec<String>>,
    /// Which units are left alone and why, for people.
    pub left_alone: Vec<String>,
    /// The units that the commands name, if they are known.
    pub acted_on: Option<UnitReload>,
    /// None of these units runs, so the commands start them.
    pub starts_all: bool,
}

/// Adapts a command to the state of its units. `None` where systemd does not answer.
pub async fn adapt(command: &UnitReload, past: Past) -> Option<Adapted> {
    let mut units = show(command).await?;
    for unit in &mut units {
        if waits_for_socket(command, unit).await {
            unit.0.insert(WAITS_FOR_SOCKET.to_owned(), String::new());
        }
    }
    Some(adapted_to(command, &units, past))
}

/// True while the machine shuts down, which stops services before, after or with the agent.
pub async fn is_stopping() -> bool {
    is_in_state("stopping").await
}

/// True while the machine boots, so that a service may not have had its turn. A job that hangs keeps systemd in that state for
/// ever, so it counts only for five minutes from the first question.
pub async fn is_booting() -> bool {
    static UNTIL: LazyLock<Instant> = LazyLock::new(|| Instant::now() + Duration::from_secs(300));
    Instant::now() < *UNTIL && is_in_state("starting").await
}

async fn is_in_state(expected: &str) -> bool {
    let argv = systemctl::command_line(&["is-system-running"], &[]);
    has_systemd() && systemctl::answer(&argv).await.is_some_and(|state| state == expected)
}

/// Whether systemd is the service manager, and does not answer promptly.
pub async fn is_slow() -> bool {
    let argv = systemctl::command_line(&["show", "--property=Version"], &[]);
    has_systemd() && tokio::time::timeout(PROMPT, systemctl::answer(&argv)).await.is_err()
}

/// The state of the command's unit that is doing worst. `None` if systemd does not answer, or no unit has to run.
pub async fn condition(command: &UnitReload) -> Option<ServiceState> {
    let mut units = show(command).await?;
    for unit in units.iter_mut().filter(|unit| unit.get("ActiveState") != "active") {
        if !is_any_active(command, unit.list("TriggeredBy")).await {
            unit.0.remove("TriggeredBy");
        }
    }
    let states = command.units.iter().zip(&units).filter_map(|(name, unit)| unit.condition(name));
    states.min_by_key(|found| (!found.unit_down, found.state == ServiceHealth::Healthy))
}

/// The present state of each unit of a command. `None` where systemd does not answer.
pub async fn show(command: &UnitReload) -> Option<Vec<Unit>> {
    let mut units = show_own(command, &command.units).await?;
    for unit in &mut units {
        wrappers::unwrap_unit(command, unit).await;
    }
    Some(units)
}

/// Names a member of one of these units that has failed. The start of a wrapper succeeds all the same.
pub async fn failed_member(command: &UnitReload) -> Option<String> {
    let has_failed = |unit: &Unit| unit.has_failed() || unit.get("SubState").starts_with("auto-restart");
    let units = show(command).await?;
    let failed = units.iter().find(|unit| !unit.get(wrappers::MEMBER).is_empty() && has_failed(unit))?;
    Some(failed.get(wrappers::MEMBER).to_owned())
}

/// The same, if another member runs.
pub async fn failed_beside_running(command: &UnitReload) -> Option<String> {
    show(command).await?.iter().find(|unit| unit.0.contains_key(wrappers::HAS_RUNNING))?;
    failed_member(command).await
}

async fn waits_for_socket(command: &UnitReload, unit: &Unit) -> bool {
    let mut sockets = unit.list("TriggeredBy");
    sockets.retain(|name| name.ends_with(".socket"));
    unit.get("ActiveState") != "active" && is_any_active(command, sockets).await
}

/// Whether one of these sockets or timers can start its service.
async fn is_any_active(command: &UnitReload, names: Vec<String>) -> bool {
    let Some(triggers) = command.only(names) else { return false };
    show(&triggers).await.iter().flatten().any(|unit| unit.get("ActiveState") == "active")
}

/// Asks the service manager that the command addresses.
async fn show_own(command: &UnitReload, names: &[String]) -> Option<Vec<Unit>> {
    let mut show = with_verb(&command.program, "show", names);
    show.push(format!("--property={}", PROPERTIES.join(",")));
    let units: Vec<Unit> = systemctl::answer(&show).await?.split("\n\n").map(Unit::parse).collect();
    (units.len() == names.len()).then_some(units)
}

fn with_verb(program: &[String], verb: &str, units: &[String]) -> Vec<String> {
    [program, &[verb.to_owned()], units].concat()
}

fn adapted_to(command: &UnitReload, units: &[Unit], past: Past) -> Adapted {
    let loader = command.recipe.as_ref().unwrap_or(&command.program);
    let mut plan = Adapted::default();
    let (mut as_written, mut started) = (Vec::new(), Vec::new());
    for (name, unit) in command.units.iter().zip(units) {
        match unit.action(past) {
            Action::AsWritten => as_written.push(name.clone()),
            Action::Start => started.push(name.clone()),
            Action::LeaveAlone(state) => {
                // A timer or a stopped socket of the unit is not the agent's business either.
                let future = match unit.get("TriggeredBy") {
                    trigger if !trigger.is_empty() && state == ChosenState::Stopped => {
                        format!(", and {trigger} may start it")
                    }
                    _ => " and stays so".to_owned(),
                };
                plan.left_alone.push(format!("{name} is {}{future}", state.name()));
            }
        }
    }
    if !started.is_empty() {
        plan.prepare = Some(with_verb(&command.program, "reset-failed", &started));
        // Unlike `start` it does not wait for the delay of an automatic restart.
        plan.commands.push(with_verb(loader, "restart", &started));
    }
    if !as_written.is_empty() {
        plan.commands.push(with_verb(loader, &command.verb, &as_written));
    }
    if plan.commands.is_empty() && command.recipe.is_some() {
        plan.prepare = Some(with_verb(loader, "build", &command.units));
    }
    plan.starts_all = as_written.is_empty() && !started.is_empty();
    plan.acted_on = command.only([started, as_written].concat());
    plan
}

/// What is read of each unit.
const PROPERTIES: &[&str] = &[
    "NRestarts",
    "Restart",
    "LoadState",
    "ActiveState",
    "SubState",
    "UnitFileState",
    "UnitFilePreset",
    "Type",
    "RemainAfterExit",
    "Result",
    "ExecMainStatus",
    "ExecMainExitTimestampMonotonic",
    "InactiveExitTimestampMonotonic",
    "ActiveExitTimestampMonotonic",
    "RuntimeMaxUSec",
    "Job",
    "NeedDaemonReload",
    "SourcePath",
    "FragmentPath",
    "InvocationID",
    "MainPID",
    "TriggeredBy",
    "Id",
    "ExecStart",
    "Wants",
    "Requires",
    "BindsTo",
    "ConsistsOf",
    "Conflicts",
    "ConflictedBy",
    "RefuseManualStart",
    "RefuseManualStop",
    "ConditionResult",
    "ConditionTimestampMonotonic",
];

#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// The command fits, or fails with a reason that concerns the configuration.
    AsWritten,
    Start,
    LeaveAlone(ChosenState),
}

/// Why a unit does not run, where an operator has chosen that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChosenState {
    Stopped,
    Disabled,
    Masked,
}

impl ChosenState {
    fn name(self) -> &'static str {
        match self {
            ChosenState::Stopped => "stopped",
            ChosenState::Disabled => "disabled",
            ChosenState::Masked => "masked",
        }
    }
}

impl Unit {
    fn action(&self, past: Past) -> Action {
        if self.get("LoadState") == "masked" {
            return Action::LeaveAlone(ChosenState::Masked);
        }
        // A oneshot unit is inactive between its runs, unless it remains, as nftables does. One that is not found
        // is a mistake in agent.toml.
        if self.get("LoadState") != "loaded" || self.is_oneshot() {
            return Action::AsWritten;
        }
        if self.0.contains_key(wrappers::HAS_RUNNING) {
            return Action::AsWritten;
        }
        // At boot the agent may be faster than the service, whose start is queued.
        if self.get("ActiveState") == "inactive" && !matches!(self.get("Job"), "" | "0") {
            return Action::AsWritten;
        }
        let has_failed = match self.get("ActiveState") {
            // systemd starts it again and again.
            "activating" if self.get("SubState").starts_with("auto-restart") => return Action::Start,
            "failed" => self.has_failed(),
            "inactive" | "deactivating" => false,
            _ => return Action::AsWritten,
        };
        // The unit file may have been masked after systemd read it.
        if self.get("UnitFileState").starts_with("masked") {
            return Action::LeaveAlone(ChosenState::Masked);
        }
        // Such a unit is usually disabled, because its socket is enabled instead.
        if self.0.contains_key(WAITS_FOR_SOCKET) {
            return Action::Start;
        }
        let is_disabled = self.is_disabled_on_purpose();
        if past.was_reloaded || (!is_disabled && (has_failed || past.is_new)) {
            Action::Start
        } else {
            Action::LeaveAlone(if is_disabled { ChosenState::Disabled } else { ChosenState::Stopped })
        }
    }

    /// `None` for a oneshot unit during or between its runs.
    fn condition(&self, name: &str) -> Option<ServiceState> {
        let is_down = self.get("ActiveState") != "active";
        let name = self.0.get(wrappers::MEMBER).filter(|_| is_down).map_or(name, String::as_str);
        let found = |state, what: Option<&str>| ServiceState {
            state,
            reason: what.map(|what| format!("the unit {name} {what}")),
            unit: Some(name.to_owned()),
            unit_down: state == ServiceHealth::Failing,
            skipped: Vec::new(),
        };
        let what = match (self.get("ActiveState"), self.get("LoadState")) {
            ("active" | "reloading" | "refreshing", _) => return Some(found(ServiceHealth::Healthy, None)),
            ("", _) => return None,
            (_, "not-found") => "does not exist",
            (_, "masked") => "is masked",
            _ if self.has_failed() => "has failed",
            _ if self.get("SubState").starts_with("auto-restart") => "restarts again and again",
            _ if self.is_oneshot() => return None,
            ("activating", _) => "has not finished its start",
            _ if !self.get("TriggeredBy").is_empty() => {
                let what = format!("does not run, and {} may start it", self.get("TriggeredBy"));
                return Some(found(ServiceHealth::Unknown, Some(&what)));
            }
            _ if self.get("UnitFileState") == "disabled" => "is disabled and does not run",
            _ => "is stopped",
        };
        Some(found(ServiceHealth::Failing, Some(what)))
    }

    /// Some distributions install every service disabled, which their preset says.
    fn is_disabled_on_purpose(&self) -> bool {
        self.get("UnitFileState") == "disabled" && self.get("UnitFilePreset") != "disabled"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argv(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn only_plain_systemctl_commands_are_adapted() {
        let parse = |line: &str| {
            UnitReload::parse(&argv(line)).map(|command| with_verb(&command.program, "show", &command.units))
        };
        assert_eq!(parse("systemctl reload nginx"), Some(argv("systemctl show nginx")));
        assert_eq!(
            parse("sudo -n /bin/systemctl restart --user a b.service"),
            Some(argv("sudo -n /bin/systemctl --user show a b.service"))
        );
        for line in [
            "nginx -s reload",
            "systemctl daemon-reload",
            "systemctl start nginx",
            "systemctl -H web2 reload nginx",
            "systemctl reload php*-fpm",
            "sh -c systemctl reload nginx",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn only_a_running_unit_is_healthy() {
        for (properties, expected) in [
            ("active UnitFileState=disabled", "healthy"),
            ("inactive", "failing: the unit a is stopped"),
            ("failed", "failing: the unit a has failed"),
            ("inactive LoadState=masked", "failing: the unit a is masked"),
            ("inactive LoadState=not-found", "failing: the unit a does not exist"),
            ("activating SubState=auto-restart", "failing: the unit a restarts again and again"),
            ("inactive Type=oneshot RemainAfterExit=yes", "failing: the unit a is stopped"),
            ("inactive Type=oneshot", ""),
            ("inactive TriggeredBy=a.socket", "unknown: the unit a does not run, and a.socket may start it"),
        ] {
            let unit = Unit::parse(&format!("ActiveState={}", properties.replace(' ', "\n")));
            assert_eq!(unit.condition("a").map(|found| found.to_string()).unwrap_or_default(), expected);
        }
    }

    #[test]
    fn past_and_state_decide_about_a_start() {
        let unit = |active: &str, more: &str| Unit::parse(&format!("LoadState=loaded\nActiveState={active}\n{more}"));
        // It was started at 5.
        let ended = |result: &str, status: u32, process_ended: u32, left_active: u32| {
            let times = format!("InactiveExitTimestampMonotonic=5\nActiveExitTimestampMonotonic={left_active}");
            let process = format!("ExecMainStatus={status}\nExecMainExitTimestampMonotonic={process_ended}");
            unit("failed", &format!("Result={result}\nRuntimeMaxUSec=infinity\n{times}\n{process}"))
        };
        let known = Past::default();
        let new = Past { is_new: true, ..known };
        let reloaded = Past { was_reloaded: true, ..known };
        let disabled = "UnitFileState=disabled\nUnitFilePreset=enabled";
        for (unit, past, action) in [
            (unit("active", disabled), known, Action::AsWritten),
            (unit("inactive", ""), known, Action::LeaveAlone(ChosenState::Stopped)),
            (unit("inactive", ""), new, Action::Start),
            (unit("inactive", disabled), new, Action::LeaveAlone(ChosenState::Disabled)),
            (unit("inactive", "UnitFileState=disabled\nUnitFilePreset=disabled"), new, Action::Start),
            (unit("inactive", "Type=oneshot"), known, Action::AsWritten),
            (unit("inactive", "Type=oneshot\nRemainAfterExit=yes"), known, Action::LeaveAlone(ChosenState::Stopped)),
            (unit("inactive", &format!("{disabled}\n{WAITS_FOR_SOCKET}=")), known, Action::Start),
            (unit("inactive", "Job=123"), known, Action::AsWritten),
            (unit("failed", ""), known, Action::Start),
            (unit("failed", disabled), known, Action::LeaveAlone(ChosenState::Disabled)),
            (unit("failed", disabled), reloaded, Action::Start),
            (ended("timeout", 9, 30, 20), known, Action::LeaveAlone(ChosenState::Stopped)),
            (ended("signal", 9, 10, 20), known, Action::Start),
            (ended("exit-code", 0, 10, 20), known, Action::LeaveAlone(ChosenState::Stopped)),
            (ended("watchdog", 6, 30, 20), known, Action::Start),
            (ended("exit-code", 1, 7, 4), known, Action::Start),
            (unit("activating", "SubState=auto-restart"), known, Action::Start),
            (Unit::parse("LoadState=masked\nActiveState=failed"), reloaded, Action::LeaveAlone(ChosenState::Masked)),
            (Unit::parse("LoadState=not-found\nActiveState=inactive"), known, Action::AsWritten),
        ] {
            assert_eq!(unit.action(past), action, "{:?} {past:?}", unit.0);
        }
    }
}
