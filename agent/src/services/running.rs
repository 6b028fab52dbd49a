//! Whether the units that a `reload` names go on running after it.
//!
//! `systemctl reload` succeeds once the service has its signal. A service that cannot use its new files ends only
//! later, and a busy machine makes that a matter of seconds. Meanwhile a `verify` such as `systemctl is-active`
//! succeeds. So the agent watches the main processes of the units, and counts the time that they have waited for a
//! processor: as long as they wait, their silence says nothing.

use std::time::Duration;

use agent_machine::systemd;
use config_plan::reload::UnitReload;

/// The units of a service since its reload. Without any, nothing ever happens to them.
#[derive(Debug, Default)]
pub(crate) struct Units {
    command: Option<UnitReload>,
    /// For each unit, which of its starts this is (`InvocationID`); empty before the first look.
    starts: Vec<String>,
    /// For each unit, its main process: 0 if it has none.
    processes: Vec<u32>,
}

/// What has happened to the units since the last look.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    None,
    /// This unit was started again, or is on its way up or down.
    Restarted(String),
    /// This unit has ended with an error, and nothing starts it again.
    Failed(String),
}

impl Units {
    /// The units of this command, which has just run.
    pub(crate) fn new(command: Option<UnitReload>) -> Units {
        Units { command, ..Units::default() }
    }

    pub(crate) async fn look(&mut self) -> Event {
        let is_running = |process: &u32| waited(*process).is_some();
        if !self.processes.is_empty() && self.processes.iter().all(is_running) {
            return Event::None;
        }
        let Some(command) = &self.command else { return Event::None };
        let Some(units) = systemd::show(command).await else { return Event::None };
        let named = || command.units.iter().zip(&units);
        let starts: Vec<String> = units.iter().map(|unit| unit.get("InvocationID").to_owned()).collect();
        let former = std::mem::replace(&mut self.starts, starts);
        self.processes = units.iter().map(|unit| unit.get("MainPID").parse().unwrap_or_default()).collect();
        if let Some((name, _)) = named().find(|(_, unit)| unit.has_failed()) {
            return Event::Failed(name.clone());
        }
        let is_same = |index: usize| former.get(index).is_none_or(|former| *former == self.starts[index]);
        let restarted = named().enumerate().find(|(index, (_, unit))| unit.is_changing() || !is_same(*index));
        restarted.map_or(Event::None, |(_, (name, _))| Event::Restarted(name.clone()))
    }

    /// How long the main processes have waited for a processor, since they were started.
    pub(crate) fn waited(&self) -> Duration {
        self.processes.iter().filter_map(|process| waited(*process)).sum()
    }
}

/// `None` if there is no such process. Kernels without these statistics say 0.
fn waited(process: u32) -> Option<Duration> {
    let statistics = procfs::process::Process::new(process.cast_signed()).ok()?.schedstat().ok()?;
    Some(Duration::from_nanos(statistics.run_delay))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn waiting_is_known_of_running_processes() {
        assert!(waited(std::process::id()).is_some());
        assert_eq!(waited(0), None);
    }
}
