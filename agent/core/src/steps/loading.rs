//! Makes the affected services load their files, one after the other, and verifies them.
//!
//! A list that can fail ends at the first failure. Any other list goes on, and records the service as
//! [unverified](super::verification). A service's units are enabled only after the update.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::prerequisites::Stage;
use ec_wire::StepReport;
use ec_wire::actions::Verb;

use super::units::Starts;
use super::{Change, Inherited, proofs, replaced, setup, units, verification};
use crate::machine::Context;
use crate::refusal::failed_step;
use crate::transition::Course;
use crate::work::commands::{CommandKind, Past, Ran};
use crate::work::node::NodeWork;
use crate::{Failure, Halt, Service, Setback};

/// Runs the steps of one service.
pub(super) struct Loader<'a> {
    pub(super) change: &'a Change<'a>,
    pub(super) service: &'a Arc<Service>,
    /// Says which commands have failed, and why.
    failures: Vec<String>,
}

/// Why the steps of a service end early.
pub(super) enum Cut {
    /// The service does not run on purpose, or a command has failed.
    Skipped,
    /// A failure that no command has reported. The first line of `output` is the reason.
    Failed {
        step: &'static str,
        output: String,
    },
    Halt(Halt),
}

pub(super) async fn load(cx: &mut Context<'_>, change: &Change<'_>, inherited: &Inherited) -> Result<(), Setback> {
    let course = change.course();
    let mut services = change.affected.clone();
    if course.can_fail()
        && let Some(progress) = &cx.ledger.progress
    {
        services.retain(|service| !progress.passed.contains_key(&service.name));
        services = progress.ties().in_groups(services);
    }
    services.retain(|service| !is_renamed(change, service));
    if course == Course::Rollback {
        services.retain(|service| !cx.memory.unloaded.contains(&service.name));
    }
    if cx.memory.settings.reloads {
        note_reach(cx, change, &services).await?;
        for service in &services {
            load_service(cx, change, service, inherited).await?;
        }
    }
    Ok(cx.pass(if course.leads_back() { "agent.back-activated" } else { "agent.activated" }).await?)
}

/// Whether a service leaves, while another takes over its files and runs the same `reload`.
fn is_renamed(change: &Change<'_>, old: &Service) -> bool {
    let is_heir = |new: &Arc<Service>| !new.is_idle && new.reload == old.reload && !change.plans.from.runs(&new.name);
    old.is_idle && !change.compared.installed.contains(&old.name) && change.affected.iter().any(is_heir)
}

pub(super) async fn load_service(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    service: &Arc<Service>,
    inherited: &Inherited,
) -> Result<(), Setback> {
    let name = &service.name;
    cx.memory.unloaded.remove(name);
    let first_report = cx.account.reports.len();
    let mut loader = Loader { change, service, failures: Vec::new() };
    match loader.run(cx, inherited).await {
        Ok(()) if loader.failures.is_empty() => drop(cx.ledger.unverified.remove(name)),
        Ok(()) | Err(Cut::Skipped) => {}
        Err(Cut::Failed { step, output }) => {
            loader.failures.push(format!("{step} of {name} failed: {}", output.lines().next().unwrap_or_default()));
            cx.account.reports.push(failed_step(name, step, output));
        }
        Err(Cut::Halt(halt)) => return Err(halt.into()),
    }
    loader.conclude(cx, first_report)
}

impl Loader<'_> {
    async fn run(&mut self, cx: &mut Context<'_>, inherited: &Inherited) -> Result<(), Cut> {
        let Self { change, service, .. } = *self;
        if is_dormant(cx, service).await? {
            return Err(Cut::Skipped);
        }
        let is_in_effect = inherited.in_effect.contains(&service.name);
        let has_reload = change.plan().get(&service.name).is_some_and(|declared| declared.reload == service.reload);
        cx.run(change.command(service, CommandKind::BeginLoading { reloads: has_reload && !is_in_effect })).await?;
        if !change.course().can_fail() {
            // Without checks, nothing has run these commands.
            self.set_up(cx, Stage::BeforeCheck).await?;
        }
        self.set_up(cx, Stage::BeforeReload).await?;

        let mut starts = Starts::default();
        if !service.is_idle {
            starts = units::claim(cx, change, service, &inherited.takeovers).await?;
            replaced::make_way(cx, change.plan(), service, &starts.first).await?;
        }
        let reloaded = self.start_and_reload(cx, &starts, is_in_effect).await?;
        let restarted = proofs::prove_units(cx, self).await?;
        self.set_up(cx, Stage::AfterReload).await?;

        // No check has seen a new program or its environment, so its units at least have to stay up.
        let has_restarted = change.course().can_fail() && !(starts.upgraded.is_empty() && restarted.is_empty());
        if !change.loads_nothing(service) && (!service.verify.is_empty() || has_restarted) {
            let is_reload = cx.account.verbs.get(&service.name) == Some(&Verb::Reload);
            let settle = if is_reload { service.reload_settle } else { service.settle };
            self.verify(cx, CommandKind::Verify { units: [reloaded, restarted].concat(), settle }).await?;
        }
        proofs::prove_recipe(cx, change, service).await?;
        if stays_connected(change, service) {
            self.verify(cx, CommandKind::VerifyReach).await?;
        }
        Ok(cx.pass("agent.verified").await?)
    }

    /// After a boot nothing is set up: it changes no plan, and other services may not run yet.
    async fn set_up(&mut self, cx: &mut Context<'_>, stage: Stage) -> Result<(), Cut> {
        let Self { change, service, .. } = *self;
        if service.is_idle || change.course() == Course::Restore {
            return Ok(());
        }
        for setup in service.setups(stage) {
            let ran = setup::run(cx, change.plans, service, setup, |kind| change.command(service, kind)).await?;
            self.note(cx, ran)?;
        }
        Ok(())
    }

    /// `reload` starts the units that it names. The others follow it, except that a socket has to precede its service.
    /// Returns the units that have to stay up during `verify`.
    async fn start_and_reload(
        &mut self,
        cx: &mut Context<'_>,
        starts: &Starts,
        is_in_effect: bool,
    ) -> Result<Vec<String>, Cut> {
        let service = self.service;
        let named = if service.reload.is_empty() { &[] } else { service.reloaded_units.as_slice() };
        let starting = starts.first.iter().map(|unit| unit.name.clone());
        let (by_reload, others): (Vec<_>, Vec<_>) = starting.partition(|unit| named.contains(unit));
        let (early, late): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|unit| named.is_empty() || unit.ends_with(".socket"));
        let past = Past {
            is_new: !cx.ledger.activated.contains(&service.name),
            was_reloaded: !by_reload.is_empty() || has_reloaded(&cx.account.reports, &service.name),
            may_be_reloading: self.change.course() == Course::Resume,
        };

        if !starts.upgraded.is_empty() {
            self.load(cx, CommandKind::Restart(starts.upgraded.clone())).await?;
        }
        if !early.is_empty() {
            self.load(cx, CommandKind::Start(early)).await?;
        }
        cx.ledger.footprint.upgraded.remove(&service.name);
        let mut reloaded = named.to_vec();
        if !service.reload.is_empty() && !is_in_effect && !is_reloaded_by_restart(service, &starts.upgraded) {
            reloaded = self.load(cx, CommandKind::Reload { past }).await?;
        }
        if !late.is_empty() {
            self.load(cx, CommandKind::Start(late)).await?;
        }
        Ok(reloaded)
    }

    /// Runs a command without which there is nothing to verify. Returns the units that it has reloaded or started.
    pub(super) async fn load(&mut self, cx: &mut Context<'_>, kind: CommandKind) -> Result<Vec<String>, Cut> {
        if self.change.course().can_fail() && self.restarts(cx, &kind) {
            cx.change_node(NodeWork::GiveWayForRestart(Arc::clone(self.service))).await?;
        }
        let ran = cx.run(self.change.command(self.service, kind)).await?;
        cx.account.reports.extend(ran.reports);
        if let Some(verb) = ran.verb {
            cx.account.note_verb(&self.service.name, verb);
        }
        if ran.failure.is_some() || ran.is_left_alone {
            self.failures.extend(ran.failure);
            return Err(Cut::Skipped);
        }
        Ok(ran.units)
    }

    /// The `check` of a recipe says what its `reload` is going to do.
    fn restarts(&self, cx: &Context<'_>, kind: &CommandKind) -> bool {
        let is_announced = cx.account.verbs.get(&self.service.name) == Some(&Verb::Restart);
        match kind {
            CommandKind::Restart(_) => true,
            CommandKind::Reload { .. } => is_announced || self.service.only_restarts(),
            _ => false,
        }
    }

    async fn verify(&mut self, cx: &mut Context<'_>, kind: CommandKind) -> Result<(), Cut> {
        let ran = cx.run(self.change.command(self.service, kind)).await?;
        self.note(cx, ran)
    }

    /// Takes the result of a command after whose failure a way back goes on with the service.
    fn note(&mut self, cx: &mut Context<'_>, ran: Ran) -> Result<(), Cut> {
        cx.account.reports.extend(ran.reports);
        self.failures.extend(ran.failure);
        if self.change.course().can_fail() && !self.failures.is_empty() { Err(Cut::Skipped) } else { Ok(()) }
    }

    /// Ends the steps of the service, whose reports begin at `first_report`.
    fn conclude(self, cx: &mut Context<'_>, first_report: usize) -> Result<(), Setback> {
        let Self { change, service, failures } = self;
        let name = &service.name;
        let why = failures.join("; ");
        // It may be unable to run without a file, as before its first one.
        let lacks_own_files = !change.plan().runs(name) || change.compared.emptied.contains(name);
        let is_at_fault = !failures.is_empty() && (!lacks_own_files || change.relies_on_guests(name));
        if !change.course().can_fail() {
            if is_at_fault {
                verification::mark_unverified(cx, name, why.clone(), change.transition().serial);
            }
            if !failures.is_empty() {
                cx.account.problems.push(why);
            }
        } else if is_at_fault {
            // The failures of services without files are no cause, so the reports leave them out.
            let reports = cx.account.reports.iter().filter(|report| report.ok || report.service == *name);
            return Err(Failure::of_commands(why, reports.cloned().collect()).into());
        } else if let Some(progress) = &mut cx.ledger.progress {
            progress.passed.insert(name.clone(), cx.account.reports[first_report..].to_vec());
        }
        Ok(())
    }
}

/// A reload must not start a service that has no files, unless it ran before its first installation and has failed since.
async fn is_dormant(cx: &mut Context<'_>, service: &Service) -> Result<bool, Halt> {
    if !service.is_idle || service.units.is_empty() {
        return Ok(false);
    }
    let units = cx.show_units(&service.units).await?;
    let given_back = &cx.ledger.footprint.given_back;
    Ok(!units.iter().any(|unit| unit.is_running || (unit.has_failed && given_back.contains(&unit.name))))
}

/// Whether `reload` only passes a verb to systemd, for units that restart anyway. Any other command may do more.
fn is_reloaded_by_restart(service: &Service, restarted: &[String]) -> bool {
    service.plain_verb().is_some() && service.reloaded_units.iter().all(|unit| restarted.contains(unit))
}

/// Whether the present update has run the `reload` of a service, and has left none of its units alone.
fn has_reloaded(reports: &[StepReport], service: &str) -> bool {
    let mut reloads = reports.iter().filter(|report| report.service == service && report.step == "reload").peekable();
    reloads.peek().is_some() && reloads.all(|report| !report.is_skipped())
}

/// Finds the servers that the node reaches, if one of these services may cut it off. The update's first result counts.
pub(super) async fn note_reach(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    services: &[Arc<Service>],
) -> Result<(), Halt> {
    let guarded = services.iter().filter(|service| stays_connected(change, service));
    let Some(timeout) = guarded.map(|service| service.timeout).max() else { return Ok(()) };
    // A revert must not wait for peers that the reverted commit has cut off.
    let is_revert = services.iter().any(|service| change.plans.reverts(&service.name));
    let patience = if is_revert { Duration::ZERO } else { timeout };
    cx.change_node(NodeWork::NoteReach { serial: change.transition().serial, patience }).await
}

/// A way back has to end in any case.
fn stays_connected(change: &Change<'_>, service: &Service) -> bool {
    change.course().can_fail() && (service.stay_connected || change.transition().guards_all)
}

impl From<Halt> for Cut {
    fn from(halt: Halt) -> Self {
        Self::Halt(halt)
    }
}
