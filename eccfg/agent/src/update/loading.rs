//! Makes a service load its files: starts its units at the first installation, and runs its `reload`.

use cluster_api::report::WARNING_MARK;
use cluster_api::{ServiceState, StepReport};

use super::activation::{Activation, Commands, Interrupted, is_reload};
use super::managed::Managed;
use crate::fault;
use crate::os::firewall_reload::{FirewallReload, note_former_rules};
use crate::os::{self, firewall};
use crate::services::Service;
use crate::services::running::Units;
use crate::services::step::StepKind;
use crate::services::systemd::{self, Past, UnitCommand};

/// How often a command is repeated that has failed while systemd was slow.
const SLOW_RETRIES: u32 = 3;

pub(super) enum Loaded {
    Done(Units),
    /// No unit of the service runs, on purpose.
    LeftAlone,
    Failed(String),
}

impl Commands {
    pub(super) async fn load(
        &self,
        service: &Service,
        activation: Activation<'_>,
        managed: &Managed,
        steps: &mut Vec<StepReport>,
    ) -> Result<Loaded, Interrupted> {
        let starting = managed.claim_units(service).await;
        if let Some(why) = managed.make_way(service, &starting).await {
            return self.fail_loading(service, why, steps).await;
        }
        // A reload would leave the former program running.
        let upgraded = managed.upgraded_units(service).await;
        // `reload` starts the units that it names. The others follow, except that a socket has to precede its service.
        let named = UnitCommand::for_watching(&service.reload).map(|command| command.units).unwrap_or_default();
        let (by_reload, others): (Vec<_>, Vec<_>) = starting.into_iter().partition(|unit| named.contains(unit));
        let (early, late): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|unit| named.is_empty() || unit.ends_with(".socket"));

        for (verb, units) in [("try-restart", &upgraded), ("start", &early)] {
            if let failed @ Loaded::Failed(_) = self.systemctl(service, verb, units, activation, steps).await? {
                return Ok(failed);
            }
        }
        managed.note_restarted(service);
        let mut loaded = Loaded::Done(Units::default());
        if !service.reload.is_empty() {
            loaded = self.reload(service, !by_reload.is_empty(), activation, steps).await?;
            fault::point("agent.reloaded");
        }
        if let Loaded::Done(_) = loaded
            && let failed @ Loaded::Failed(_) = self.systemctl(service, "start", &late, activation, steps).await?
        {
            return Ok(failed);
        }
        Ok(loaded)
    }

    async fn systemctl(
        &self,
        service: &Service,
        verb: &str,
        units: &[String],
        activation: Activation<'_>,
        steps: &mut Vec<StepReport>,
    ) -> Result<Loaded, Interrupted> {
        if units.is_empty() {
            return Ok(Loaded::Done(Units::default()));
        }
        let command = [["systemctl", verb].map(str::to_owned).as_slice(), units].concat();
        let plan =
            systemd::Plan { commands: vec![command], acted_on: UnitCommand::of_units(units), ..Default::default() };
        self.run_plan(service, plan, activation, steps).await
    }

    /// With `starts`, it also starts units that are disabled.
    async fn reload(
        &self,
        service: &Service,
        starts: bool,
        activation: Activation<'_>,
        steps: &mut Vec<StepReport>,
    ) -> Result<Loaded, Interrupted> {
        let mut earlier =
            steps.iter().filter(|earlier| earlier.service == service.name && is_reload(earlier)).peekable();
        let was_reloaded = earlier.peek().is_some() && earlier.all(|earlier| remark(earlier).is_none());
        let past = Past { is_new: !self.activated.contains(&service.name), was_reloaded: was_reloaded || starts };
        let plan = systemd::plan(&service.reload, past).await;
        if !plan.left_alone.is_empty() {
            // A shutdown stops services before the agent, which no operator has chosen.
            if systemd::is_stopping().await {
                return Err(Interrupted);
            }
            let why = plan.left_alone.join(", ");
            tracing::warn!(service = service.name, why, "not reloaded");
            steps.push(left_alone(&service.name, why));
        }
        self.note_skipped(service, &plan).await;
        self.run_plan(service, plan, activation, steps).await
    }

    async fn run_plan(
        &self,
        service: &Service,
        plan: systemd::Plan,
        activation: Activation<'_>,
        steps: &mut Vec<StepReport>,
    ) -> Result<Loaded, Interrupted> {
        let mut step = self.step(service, StepKind::Reload, &[], activation.target);
        step.env.extend(activation.undoes.map(|revision| ("EC_UNDOES".into(), revision.to_string().into())));
        if let Some(command) = &plan.prepare {
            tracing::info!(service = service.name, "preparing a service that does not run");
            step.argv = command.iter().map(Into::into).collect();
            let _ = step.run(&self.stop).await;
        }
        let firewall = self.begin_firewall_reload(&plan).await;
        for command in &plan.commands {
            step.argv = command.iter().map(Into::into).collect();
            let mut report = step.run(&self.stop).await;
            // A slow systemd is no fault of the files, so the command gets more time.
            for retry in 1..=SLOW_RETRIES {
                if report.ok || plan.acted_on.is_none() || self.stop.is_requested() || !systemd::is_slow().await {
                    break;
                }
                tracing::warn!(service = service.name, "systemd is slow, so the reload is repeated");
                report = step.run_within(service.timeout * (retry + 1), &self.stop).await;
            }
            if let Some(why) = self.record_step(report, steps).await? {
                return Ok(Loaded::Failed(why));
            }
        }
        if let Some(reload) = firewall
            && let Some(report) = steps.last_mut()
        {
            finish_firewall_reload(reload, report).await;
        }
        if let Some(units) = &plan.acted_on
            && let Some(member) = units.failed_member().await
        {
            return self
                .fail_loading(service, format!("{member} has failed; `journalctl -u {member}` may say why"), steps)
                .await;
        }
        Ok(if plan.commands.is_empty() { Loaded::LeftAlone } else { Loaded::Done(Units::new(plan.acted_on)) })
    }

    /// Before the files of these services are replaced: notes the rules of the firewall, if it is among them.
    pub(super) async fn note_former_firewall(&self, services: &[Service]) {
        let commands = services.iter().filter_map(|service| UnitCommand::for_watching(&service.reload));
        if !commands.flat_map(|command| command.units).any(|unit| firewall::is_its_unit(&unit)) {
            return;
        }
        let data = self.data.clone();
        if let Err(error) = os::perform(move || note_former_rules(&data)).await {
            tracing::warn!(%error, "the firewall's former tables are not noted");
        }
    }

    /// `None` if the commands do not load the firewall, or the agent may not read its tables.
    async fn begin_firewall_reload(&self, plan: &systemd::Plan) -> Option<FirewallReload> {
        plan.acted_on.as_ref()?.units.iter().find(|unit| firewall::is_its_unit(unit))?;
        let data = self.data.clone();
        let begun = os::perform(move || FirewallReload::begin(&data)).await;
        begun.inspect_err(|error| tracing::warn!(%error, "the firewall's tables are not compared")).ok()
    }

    /// Records a failure that no command has reported.
    async fn fail_loading(
        &self,
        service: &Service,
        why: String,
        steps: &mut Vec<StepReport>,
    ) -> Result<Loaded, Interrupted> {
        let report = StepReport { ok: false, ..left_alone(&service.name, why) };
        Ok(Loaded::Failed(self.record_step(report, steps).await?.unwrap_or_default()))
    }

    /// Records which steps of a service are skipped. Its state is known at once then, so that a client which waits for
    /// the update learns it.
    async fn note_skipped(&self, service: &Service, plan: &systemd::Plan) {
        let skips_verify = plan.commands.is_empty() && !service.verify.is_empty();
        let steps = [(StepKind::Reload, !plan.left_alone.is_empty()), (StepKind::Verify, skips_verify)];
        let skipped: Vec<String> = steps.iter().filter(|(_, is)| *is).map(|(kind, _)| kind.name().to_owned()).collect();
        let found = match UnitCommand::for_watching(&service.reload) {
            _ if skipped.is_empty() => None,
            Some(mut left) if service.watch.is_some() => {
                // The others may be about to start.
                left.units.retain(|unit| plan.acted_on.as_ref().is_none_or(|command| !command.units.contains(unit)));
                left.condition().await
            }
            _ => Some(ServiceState { reason: Some(plan.left_alone.join(", ")), ..ServiceState::default() }),
        };
        self.reporter.change_states(|states| {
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
    let finished = os::perform(move || reload.finish()).await;
    let warnings = finished.unwrap_or_else(|error| vec![format!("former tables may still be loaded: {error}")]);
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
        step: StepKind::Reload.name().to_owned(),
        ok: true,
        exit: None,
        duration_ms: 0,
        output: why,
    }
}

/// Why a `reload` was not run, if it was not.
fn remark(step: &StepReport) -> Option<&str> {
    (is_reload(step) && step.is_skipped()).then_some(step.output.as_str())
}
