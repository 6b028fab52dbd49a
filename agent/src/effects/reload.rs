//! Runs the `reload` of a service, and starts its units.

use std::time::{Duration, Instant};

use agent_core::work::commands::Past;
use agent_machine::systemd::{self, Adapted};
use agent_machine::{perform, systemctl};
use agent_recipes::nftables::is_firewall;
use agent_recipes::nftables::reload::FirewallReload;
use config_plan::reload::UnitReload;
use ec_wire::actions::Verb;
use ec_wire::report::WARNING_MARK;
use ec_wire::{ServiceState, StepReport};

use super::commands::{CommandRunner, Interrupted};
use crate::fault;
use crate::services::command::Role;
use crate::services::running::Units;
use crate::services::verify;

/// How often a command is repeated that has failed while systemd was slow.
const SLOW_RETRIES: u32 = 3;
/// Between two questions whether systemd has ended a job.
const JOB_INTERVAL: Duration = Duration::from_millis(200);

impl CommandRunner<'_> {
    pub(super) async fn systemctl(&mut self, verb: &str, units: &[String]) -> Result<(), Interrupted> {
        let command = systemctl::command_line(&[verb], units);
        self.touched = units.to_vec();
        let prepare = Some(systemctl::command_line(&["reset-failed"], units));
        let acted_on = UnitReload::of_units(units);
        self.ran.verb = Verb::of_systemctl(verb);
        self.run_adapted(Adapted { prepare, commands: vec![command], acted_on, ..Adapted::default() }).await
    }

    pub(super) async fn reload(&mut self, past: Past) -> Result<(), Interrupted> {
        if past.may_be_reloading {
            self.await_earlier_reload().await;
        }
        let adapted = match &self.service.unit_reload {
            Some(command) => systemd::adapt(command, past).await,
            None => None,
        };
        let adapted =
            adapted.unwrap_or_else(|| Adapted { commands: vec![self.service.reload.clone()], ..Adapted::default() });
        if !adapted.left_alone.is_empty() {
            // A shutdown stops services before the agent, which no operator has chosen.
            if systemd::is_stopping().await {
                return Err(Interrupted);
            }
            let why = adapted.left_alone.join(", ");
            tracing::warn!(service = self.service.name, why, "not reloaded");
            self.ran.reports.push(left_alone(&self.service.name, why));
        }
        self.note_skipped(&adapted).await;
        self.ran.is_left_alone = adapted.commands.is_empty();
        let starts_all = adapted.starts_all;
        self.run_adapted(adapted).await?;
        if starts_all {
            self.ran.verb = Some(Verb::Start);
        } else if !self.ran.is_left_alone {
            let written = self.service.unit_reload.as_ref().and_then(|command| Verb::of_systemctl(&command.verb));
            // A recipe has said what it has done.
            self.ran.verb = self.ran.verb.or(written).or(Some(Verb::Reload));
        }
        fault::point("agent.reloaded");
        self.watch_units().await
    }

    fn watched(&self) -> Option<UnitReload> {
        self.service.unit_reload.as_ref().map(UnitReload::for_watching)
    }

    /// `systemctl` succeeds before a program has read its files. Without `verify`, nothing else notices that it then ends.
    async fn watch_units(&mut self) -> Result<(), Interrupted> {
        let service = &self.service;
        if !service.verify.is_empty() || service.is_idle || self.ran.units.is_empty() {
            return Ok(());
        }
        let Some(reload) = self.watched() else { return Ok(()) };
        let states = systemd::show(&reload).await.unwrap_or_default();
        let mut names = Vec::new();
        for (name, state) in reload.units.iter().zip(&states) {
            // The state of a job may be that of an earlier run.
            if self.ran.units.contains(name) && !state.is_oneshot() {
                names.push(name.clone());
            }
        }
        let Some(units) = reload.only(names) else { return Ok(()) };
        let report = verify::hold(&self.verify(), service.settle, Units::new(Some(units)), self.stop).await;
        if report.ok {
            return Ok(());
        }
        self.record(StepReport { step: Role::Reload.name().to_owned(), ..report }).await
    }

    /// systemd goes on with the reload of an agent that was killed. That time must not count against the next one.
    async fn await_earlier_reload(&self) {
        let Some(units) = self.watched() else { return };
        let deadline = Instant::now() + self.service.timeout;
        while Instant::now() < deadline && !self.stop.is_requested() {
            if systemd::show(&units).await.unwrap_or_default().iter().all(|unit| matches!(unit.get("Job"), "" | "0")) {
                break;
            }
            tokio::time::sleep(JOB_INTERVAL).await;
        }
    }

    async fn run_adapted(&mut self, adapted: Adapted) -> Result<(), Interrupted> {
        let name = self.service.name.clone();
        let mut line = self.line(Role::Reload, &[]);
        if let Some(command) = &adapted.prepare {
            tracing::info!(service = name, "preparing a service that does not run");
            line.argv = command.iter().map(Into::into).collect();
            let _ = line.run(self.stop).await;
        }
        // A recipe leaves the members alone whose files have not changed, such as another cluster of PostgreSQL.
        let failed_before = match &adapted.acted_on {
            Some(units) if self.service.reloading_recipe.is_some() => systemd::failed_beside_running(units).await,
            _ => None,
        };
        let firewall = self.begin_firewall_reload(&adapted).await;
        for command in &adapted.commands {
            line.argv = command.iter().map(Into::into).collect();
            let mut report = line.run(self.stop).await;
            // A slow systemd is no fault of the files, so the command gets more time.
            for retry in 1..=SLOW_RETRIES {
                if report.ok || adapted.acted_on.is_none() || self.stop.is_requested() || !systemd::is_slow().await {
                    break;
                }
                tracing::warn!(service = name, "systemd is slow, so the reload is repeated");
                report = line.run_within(self.service.timeout * (retry + 1), self.stop).await;
            }
            self.record(report).await?;
            if self.ran.failure.is_some() {
                return Ok(());
            }
        }
        if let Some(reload) = firewall
            && let Some(report) = self.ran.reports.last_mut()
        {
            finish_firewall_reload(reload, report).await;
        }
        let Some(acted_on) = adapted.acted_on else { return Ok(()) };
        if let Some(member) = systemd::failed_member(&acted_on).await {
            if failed_before.as_ref() == Some(&member) {
                return Ok(());
            }
            let why = format!("{member} has failed; `journalctl -u {member}` may say why");
            return self.record(StepReport { ok: false, ..left_alone(&name, why) }).await;
        }
        self.ran.units = acted_on.units;
        Ok(())
    }

    /// `None` if the commands do not load the firewall, or the agent may not read its tables.
    async fn begin_firewall_reload(&self, adapted: &Adapted) -> Option<FirewallReload> {
        adapted.acted_on.as_ref()?.units.iter().find(|unit| is_firewall(unit))?;
        let data = self.effects.data.clone();
        let restarts = self.service.only_restarts();
        let begun = perform(move || FirewallReload::begin(&data, restarts)).await;
        begun.inspect_err(|error| tracing::warn!(%error, "the firewall's tables are not compared")).ok()
    }

    /// Records which steps of a service are skipped. Its state is known at once then, so that a client which waits for
    /// the update learns it.
    async fn note_skipped(&self, adapted: &Adapted) {
        let service = &self.service;
        let skips_verify = adapted.commands.is_empty() && !service.verify.is_empty();
        let steps = [(Role::Reload, !adapted.left_alone.is_empty()), (Role::Verify, skips_verify)];
        let skipped: Vec<String> = steps.iter().filter(|(_, is)| *is).map(|(kind, _)| kind.name().to_owned()).collect();
        let found = match self.watched() {
            _ if skipped.is_empty() => None,
            Some(mut left) if service.watch.is_some() => {
                // The others may be about to start.
                left.units.retain(|unit| adapted.acted_on.as_ref().is_none_or(|command| !command.units.contains(unit)));
                systemd::condition(&left).await
            }
            _ => Some(ServiceState { reason: Some(adapted.left_alone.join(", ")), ..ServiceState::default() }),
        };
        self.effects.reporter.change_states(|states| {
            // A service that this update declares is not watched yet.
            if !skipped.is_empty() {
                states.services.entry(service.name.clone()).or_default();
            }
            if let Some(known) = states.services.get_mut(&service.name) {
                // What was said about skipped steps of an earlier update is outdated.
                let kept = if known.skipped.is_empty() { known.clone() } else { ServiceState::default() };
                *known = ServiceState { skipped, ..found.unwrap_or(kept) };
            }
        });
    }
}

/// Adds the warnings to the report of the reload.
async fn finish_firewall_reload(reload: FirewallReload, report: &mut StepReport) {
    let finished = perform(move || reload.finish()).await;
    let warnings = finished.unwrap_or_else(|error| vec![format!("old tables may still be loaded: {error}")]);
    for warning in warnings {
        tracing::warn!(service = report.service, "{warning}");
        if !report.output.is_empty() {
            report.output.push('\n');
        }
        report.output.push_str(WARNING_MARK);
        report.output.push_str(&warning);
    }
}

/// The report of a `reload` that was not run. It has no exit status, as a command that was killed, but it is
/// no failure.
fn left_alone(service: &str, why: String) -> StepReport {
    StepReport {
        service: service.to_owned(),
        step: Role::Reload.name().to_owned(),
        ok: true,
        exit: None,
        duration_ms: 0,
        output: why,
    }
}
