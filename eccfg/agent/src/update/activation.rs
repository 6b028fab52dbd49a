//! Runs the commands of the services that an update affects: `check` on the staged tree, `reload` and
//! `verify` after the exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use cluster_api::sync::locked;
use cluster_api::{ReportState, StepReport, Target};
use cluster_daemon::os::service_manager;
use eccfg_agent_core::{Course, Ledger, Transition};

use super::loading::Loaded;
use super::managed::Managed;
use super::setup::{Moment, OnFailure};
use super::tree::Tree;
use super::uplink::{Reached, Uplink};
use crate::fault;
use crate::report::Reporter;
use crate::services::activated::ActivatedServices;
use crate::services::isolate::{self, View};
use crate::services::leftover::since_boot;
use crate::services::running::Units;
use crate::services::step::{Step, StepKind, why_failed};
use crate::services::systemd;
use crate::services::turns::Turns;
use crate::services::{Service, verify};
use crate::stop::Stop;

/// In the data directory: for each service the list that `EC_CHANGED` names.
pub(super) const CHANGED: &str = "changed";

/// What the commands of all services share.
pub(crate) struct Commands {
    tree: Tree,
    /// The agent's data directory.
    pub(super) data: PathBuf,
    /// Shared with the probes of the services.
    pub(crate) turns: Turns,
    pub(crate) reporter: Reporter,
    /// False when files are updated and checked, but no service is reloaded (`reload_config_on_update = false`).
    pub(crate) reload: bool,
    pub(super) activated: ActivatedServices,
    /// When each service's last reload began: see `EC_RELOADED`.
    reloaded: Mutex<BTreeMap<String, String>>,
    pub(super) uplink: Uplink,
    pub(crate) stop: Stop,
}

/// What a report about a running action is made of.
pub(super) struct Progress<'a> {
    pub(super) ledger: &'a Ledger,
    /// `None` if the servers do not hear of the action.
    pub(super) target: Option<Target>,
}

impl<'a> Progress<'a> {
    pub(super) fn new(ledger: &'a Ledger, transition: &Transition) -> Self {
        Self { ledger, target: transition.shows_progress().then(|| transition.target()) }
    }
}

/// The circumstances in which one service loads its files.
#[derive(Clone, Copy)]
pub(super) struct Activation<'a> {
    pub(super) target: &'a Target,
    /// The servers that the node has to reach afterwards.
    pub(super) reached: Option<&'a Reached>,
    /// A failure would be rolled back.
    pub(super) is_forward: bool,
    /// False after a boot, which changes no plan, and at which other services may not run yet.
    pub(super) sets_up: bool,
    /// See `EC_UNDOES`.
    pub(super) undoes: Option<u64>,
}

/// The agent stops, so the commands say nothing about the revision. The next start runs them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interrupted;

impl Commands {
    pub(super) fn new(
        tree: &Tree,
        data: PathBuf,
        activated: ActivatedServices,
        uplink: Uplink,
        reporter: Reporter,
        stop: Stop,
    ) -> Self {
        let turns = Turns::default();
        Self {
            tree: tree.clone(),
            data,
            turns,
            reporter,
            reload: true,
            activated,
            reloaded: Mutex::default(),
            uplink,
            stop,
        }
    }

    /// Reports what the node is doing.
    pub(super) fn say(&self, progress: &Progress<'_>, state: ReportState, detail: String) {
        let Progress { ledger, target: Some(target) } = progress else { return };
        if let Some(report) = ledger.progress(target, state, detail, Vec::new()) {
            self.reporter.send(report, ledger.accepted().partial());
        }
    }

    /// Runs every check on the staged tree, until `stop`. Returns why the first one failed that did.
    pub(super) async fn check(
        &self,
        services: &[Service],
        view: View<'_>,
        transition: &Transition,
        stop: &Stop,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        for service in services.iter().filter(|service| !service.check.is_empty() && !service.is_idle) {
            let mut step = self.step(service, StepKind::Check, &service.check, &transition.target_of(&service.name));
            step.argv = isolated(view, &service.check);
            step.arg0 = Some("eccfg".into());
            // The working copy itself is entered only after the staged tree has been bound over it.
            step.cwd = PathBuf::from("/");
            let _turn = self.turns.of(&service.name).for_update().await;
            let report = step.run(stop).await;
            if let Some(why) = self.record_step(report, steps).await? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    /// Reloads and verifies service by service. Returns what failed. `emptied` are the services without any file.
    pub(super) async fn activate(
        &self,
        services: &[Service],
        transition: &Transition,
        emptied: BTreeSet<String>,
        managed: &Managed,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        if services.is_empty() {
            return Ok(None);
        }
        // The files are in place. A unit that systemd starts after the agent may be one of the services, and its
        // reload would wait for the agent's start.
        service_manager::notify_ready();
        if !self.reload {
            return Ok(None);
        }
        let reached = self.reached_before(services, transition).await;
        let mut failures: Vec<String> = Vec::new();
        for service in services {
            let target = transition.target_of(&service.name);
            let reached = reached.as_ref().filter(|_| stays_connected(service, transition));
            let undoes = self.undoes(service, transition);
            let is_forward = transition.course.can_fail();
            let sets_up = transition.course != Course::Restore;
            let activation = Activation { target: &target, reached, is_forward, sets_up, undoes };
            let Some(why) = self.activate_service(service, activation, managed, steps).await? else { continue };
            // It may be unable to run without a file, as before its first one.
            let is_empty = service.is_idle || emptied.contains(&service.name);
            match (transition.course.can_fail(), is_empty) {
                (true, true) => continue,
                (true, false) => return Ok(Some(why)),
                (false, true) => {}
                (false, false) => self.mark_unverified(service, why.clone(), steps, &target),
            }
            failures.push(why);
        }
        Ok(joined(&failures))
    }

    /// Returns the revision after which a transition takes changes of a service back, or 0 for all that it changes.
    fn undoes(&self, service: &Service, transition: &Transition) -> Option<u64> {
        if service.is_idle || matches!(transition.course, Course::Rollback | Course::Return) {
            return Some(0);
        }
        let reverted = &transition.reverted;
        let after = reverted.after.get(&self.tree.subcluster).copied().unwrap_or_default();
        reverted.services.contains_key(&service.name).then_some(after)
    }

    /// Finds the servers that the node reaches, if one of these services may cut it off. A rollback has to end in any case.
    async fn reached_before(&self, services: &[Service], transition: &Transition) -> Option<Reached> {
        let guarded = services.iter().filter(|service| stays_connected(service, transition));
        let timeout = guarded.map(|service| service.timeout).max().filter(|_| transition.course.can_fail())?;
        // The way back must not wait for peers that the reverted commit has cut off.
        let is_revert = services.iter().any(|service| transition.reverted.services.contains_key(&service.name));
        let patience = if is_revert { Duration::ZERO } else { timeout };
        Some(self.uplink.before(transition.serial, patience, &self.stop).await)
    }

    /// Repeats `verify` of services that have accepted an update. Returns why the first one fails that does, with its
    /// report in `steps`.
    pub(super) async fn verify_again(
        &self,
        services: &[&Service],
        target: &Target,
        progress: &Progress<'_>,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        for service in services.iter().filter(|service| !service.verify.is_empty()) {
            let _turn = self.turns.of(&service.name).for_update().await;
            let step = self.verify_step(service, target);
            if step.run(&self.stop).await.ok {
                continue;
            }
            // The ring must not pass while the service has its time to recover.
            self.say(progress, ReportState::Applied, format!("verify of {} fails", service.name));
            let report = verify::hold(&step, service.settle, Units::default(), &self.stop).await;
            if let Some(why) = self.record_step(report, steps).await? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    fn verify_step(&self, service: &Service, target: &Target) -> Step {
        let mut step = self.step(service, StepKind::Verify, &service.verify, target);
        // So a `verify` can tell processes that have loaded the new files from older ones. After a restart of the agent,
        // all count.
        let reloaded = locked(&self.reloaded).get(&service.name).cloned().unwrap_or_else(|| "0".to_owned());
        step.env.push(("EC_RELOADED".into(), reloaded.into()));
        step
    }

    pub(super) async fn activate_service(
        &self,
        service: &Service,
        activation: Activation<'_>,
        managed: &Managed,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        let Activation { target, reached, is_forward, sets_up, .. } = activation;
        if managed.is_dormant(service).await {
            return Ok(None);
        }
        let turn = self.turns.of(&service.name);
        let _guard = turn.for_update().await;
        let on_failure = if is_forward { OnFailure::Stop } else { OnFailure::GoOn };
        let mut failures = Vec::new();
        if sets_up && !is_forward {
            // A way back has no checks, before which these commands would have run.
            failures = self.set_up(service, Moment::BeforeCheck, on_failure, target, steps).await?;
        }
        turn.reloaded.notify_one();
        // Without its `reload`, a service that has one is verified against the last.
        if managed.services.0.iter().any(|declared| declared.name == service.name && declared.reload == service.reload)
        {
            locked(&self.reloaded).insert(service.name.clone(), since_boot());
        }
        let is_upgraded = is_forward && !managed.upgraded_units(service).await.is_empty();
        let units = match self.load(service, activation, managed, steps).await? {
            Loaded::Done(units) => units,
            // There is nothing to verify.
            Loaded::LeftAlone => return Ok(joined(&failures)),
            Loaded::Failed(why) => {
                failures.push(why);
                return Ok(joined(&failures));
            }
        };
        if sets_up {
            failures.extend(self.set_up(service, Moment::AfterReload, on_failure, target, steps).await?);
        }
        let goes_on = failures.is_empty() || on_failure == OnFailure::GoOn;
        if goes_on && (is_upgraded || !service.verify.is_empty()) && !service.is_idle {
            let mut step = self.verify_step(service, target);
            // No check has seen the new program, so its units at least have to stay up.
            if step.argv.is_empty() {
                step.argv.push("true".into());
            }
            let report = verify::hold(&step, service.settle, units, &self.stop).await;
            failures.extend(self.record_step(report, steps).await?);
        }
        if let Some(reached) = reached.filter(|_| failures.is_empty())
            && let Some(report) = self.uplink.verify(reached, service, &self.stop).await
        {
            failures.extend(self.record_step(report, steps).await?);
        }
        if failures.is_empty() {
            self.reporter.change_states(|states| drop(states.unverified.remove(&service.name)));
        }
        fault::point("agent.verified");
        Ok(joined(&failures))
    }

    pub(super) fn step(&self, service: &Service, kind: StepKind, command: &[String], target: &Target) -> Step {
        let mut env = kind.variables(&self.tree.node, &service.name, self.tree.wc.root());
        env.push(("EC_SERIAL".into(), target.serial.to_string().into()));
        env.push(("EC_CHANGED".into(), self.data.join(CHANGED).join(&service.name).into()));
        if let Some(outer) = self.tree.wc.mounts().first()
            && let Some(head) = target.repos.get(&outer.name)
        {
            env.push(("EC_REPO".into(), outer.name.clone().into()));
            env.push(("EC_REVISION".into(), head.revision.to_string().into()));
            env.push(("EC_COMMIT".into(), head.commit.clone().into()));
        }
        Step {
            service: service.name.clone(),
            kind,
            argv: command.iter().map(OsString::from).collect(),
            arg0: None,
            env,
            cwd: self.tree.wc.root().to_owned(),
            timeout: service.timeout,
            data: Some(self.data.clone()),
        }
    }

    /// Adds the report of a step to `steps`. Returns why the step failed, if it did. A failure does not count
    /// while the agent or the machine stops.
    pub(super) async fn record_step(
        &self,
        report: StepReport,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        tracing::info!(
            service = report.service,
            step = report.step,
            ok = report.ok,
            duration_ms = report.duration_ms,
            "ran"
        );
        if !report.ok && (self.stop.is_imminent().await || systemd::is_stopping().await) {
            tracing::info!(
                service = report.service,
                step = report.step,
                "interrupted by the stop of the agent; its next start resumes the update"
            );
            return Err(Interrupted);
        }
        let why = why_failed(&report).map(|reason| format!("{} of {} failed: {reason}", report.step, report.service));
        steps.push(report);
        Ok(why)
    }
}

/// Returns one message for all failures, if there are any.
pub(super) fn joined(failures: &[String]) -> Option<String> {
    (!failures.is_empty()).then(|| failures.join("; "))
}

fn stays_connected(service: &Service, transition: &Transition) -> bool {
    service.stay_connected || transition.guards_all
}

pub(super) fn is_reload(step: &StepReport) -> bool {
    step.step == StepKind::Reload.name()
}

/// The services that these steps belong to, if they were activated.
pub(crate) fn activated(steps: &[StepReport]) -> impl Iterator<Item = String> + '_ {
    steps.iter().filter(|step| is_reload(step)).map(|step| step.service.clone())
}

/// The command line that runs a check in a namespace where the staged tree is bound over the working copy.
fn isolated(view: View<'_>, command: &[String]) -> Vec<OsString> {
    let mut argv = vec![OsString::from("/proc/self/exe")];
    argv.extend(isolate::arguments(view, command));
    argv
}
