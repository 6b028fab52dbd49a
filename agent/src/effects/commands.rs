//! Runs the commands of services.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent_core::work::commands::{Command, CommandKind, Ran};
use agent_core::{Halt, Service};
use config_plan::reload::UnitReload;
use ec_daemon::os::service_manager;
use ec_wire::actions::Verb;
use ec_wire::{StepReport, Target};

use super::Effects;
use super::error::UpdaterError;
use crate::services::command::{CommandLine, Role, why_failed};
use crate::services::crashes::{self, Crashes};
use crate::services::isolate::{self, View};
use crate::services::leftover::since_boot;
use crate::services::running::Units;
use crate::services::verify;
use crate::stop::Stop;

/// In the data directory: for each service the list that `EC_CHANGED` names.
pub(super) const CHANGED: &str = "changed";
/// A hold counts the crashes every few seconds. An older count is of another hold.
const SAME_HOLD: Duration = Duration::from_secs(120);

/// The agent stops, so the commands say nothing about the revision. The next start runs them again.
pub(super) struct Interrupted;

/// A service whose commands run.
pub(super) struct CommandRunner<'a> {
    pub(super) effects: &'a Effects,
    pub(super) service: Arc<Service>,
    target: Target,
    undoes: Option<u64>,
    pub(super) stop: &'a Stop,
    /// The units that the command starts or watches.
    pub(super) touched: Vec<String>,
    pub(super) ran: Ran,
}

impl Effects {
    pub(super) async fn run_command(&mut self, command: Command, stop: &Stop) -> Result<Ran, Halt> {
        let Command { service, target, undoes, kind } = command;
        self.take_turn(&service.name).await;
        let mut scratch = None;
        let mut crashed = None;
        match kind {
            CommandKind::BeginLoading { reloads } => self.begin_loading(&service.name, reloads),
            CommandKind::Check { is_sealed: true } | CommandKind::CheckPaths { is_sealed: true, .. } => {
                let made = self.with_installer(|installer| installer.scratch()).await?;
                scratch = Some(made.map_err(|error| UpdaterError::Install(error.into()))?);
            }
            CommandKind::Prove { .. } => self.suspend_proofs(),
            CommandKind::FindCrash => crashed = self.find_crash(&service).await,
            // A download takes long, and the probes have to go on meanwhile.
            CommandKind::Fetch(_) => self.turn = None,
            _ => {}
        }
        let mut running =
            CommandRunner { effects: self, service, target, undoes, stop, touched: Vec::new(), ran: Ran::default() };
        let ended = match crashed {
            Some(unit) => running.record_crash(unit).await,
            None => running.run(kind, scratch.as_deref()).await,
        };
        ended.map_err(|Interrupted| Halt::Interrupted)?;
        Ok(running.ran)
    }

    /// Returns a unit that has crashed since the last call.
    async fn find_crash(&mut self, service: &Service) -> Option<String> {
        let earlier = self.crashes.remove(&service.name).filter(|(_, at)| at.elapsed() <= SAME_HOLD);
        let counted = Crashes::count(&crashes::units_of(service)?, earlier.as_ref().map(|(count, _)| count)).await;
        let crashed = counted.crashed().cloned();
        self.crashes.insert(service.name.clone(), (counted, Instant::now()));
        crashed
    }

    async fn take_turn(&mut self, service: &str) {
        self.turn.take_if(|(holder, _)| holder != service);
        if self.turn.is_none() {
            self.turn = Some((service.to_owned(), self.turns.of(service).for_update().await));
        }
    }

    fn begin_loading(&mut self, service: &str, reloads: bool) {
        // The files are in place. A unit that systemd starts after the agent may be one of the services, and its
        // reload would wait for the agent's start.
        service_manager::notify_ready();
        self.suspend_proofs();
        self.crashes.remove(service);
        self.turns.of(service).reloaded.notify_one();
        if reloads {
            self.reloaded.insert(service.to_owned(), since_boot());
        }
    }
}

impl CommandRunner<'_> {
    /// `scratch` is the directory for the mounts of a sealed check.
    async fn run(&mut self, kind: CommandKind, scratch: Option<&Path>) -> Result<(), Interrupted> {
        let report = match kind {
            CommandKind::BeginLoading { .. } | CommandKind::FindCrash => None,
            CommandKind::SetUp(setup) => self.set_up(&setup).await,
            CommandKind::Check { .. } => {
                Some(self.staged(Role::Check, &self.service.check, scratch).run(self.stop).await)
            }
            CommandKind::CheckPaths { paths, .. } => {
                Some(self.staged(Role::Check, &agent_recipes::paths::command(&paths), scratch).run(self.stop).await)
            }
            CommandKind::Fetch(recipe) => {
                let argv = ["eccfg", agent_recipes::NAME, &recipe, "fetch"].map(str::to_owned);
                Some(
                    CommandLine { timeout: self.effects.package_time, ..self.staged(Role::Fetch, &argv, None) }
                        .run(self.stop)
                        .await,
                )
            }
            CommandKind::Prove { proof, is_loaded } => return self.prove(&proof, is_loaded).await,
            CommandKind::Start(units) => return self.systemctl("start", &units).await,
            CommandKind::Restart(units) => return self.systemctl("restart", &units).await,
            CommandKind::Reload { past } => return self.reload(past).await,
            CommandKind::Verify { units, settle } => {
                self.touched.clone_from(&units);
                let units = match &self.service.unit_reload {
                    Some(reload) => reload.for_watching().only(units),
                    None => UnitReload::of_units(&units),
                };
                Some(verify::hold(&self.verify(), settle, Units::new(units), self.stop).await)
            }
            CommandKind::VerifyOnce => {
                self.ran.failure = why_failed(&self.verify().run(self.stop).await);
                None
            }
            CommandKind::VerifyReach => match &self.effects.reached {
                Some(reached) => self.effects.uplink.verify(reached, &self.service, self.stop).await,
                None => None,
            },
        };
        match report {
            Some(report) => self.record(report).await,
            None => Ok(()),
        }
    }

    /// Reports a crash as a failed `verify`, which gets the end of the unit's log.
    async fn record_crash(&mut self, unit: String) -> Result<(), Interrupted> {
        let output = format!("the unit {unit} has crashed");
        self.touched = vec![unit];
        let step = Role::Verify.name().to_owned();
        let service = self.service.name.clone();
        self.record(StepReport { service, step, ok: false, exit: None, duration_ms: 0, output }).await
    }

    /// Returns a command that runs in a namespace where the staged tree is bound over the working copy.
    fn staged(&self, role: Role, command: &[String], sealed: Option<&Path>) -> CommandLine {
        let underway = &self.effects.underway;
        let over = self.effects.tree.wc.root();
        let staged = underway.staged.as_ref().map_or(over, |staged| staged.path());
        let view = View { staged, over, preview: underway.preview.as_ref(), sealed };
        let mut line = self.line(role, &[]);
        line.argv = vec![OsString::from("/proc/self/exe")];
        line.argv.extend(isolate::arguments(view, command));
        line.arg0 = Some("eccfg".into());
        // The working copy itself is entered only after the staged tree has been bound over it.
        line.cwd = PathBuf::from("/");
        line
    }

    pub(super) fn verify(&self) -> CommandLine {
        let mut line = self.line(Role::Verify, &self.service.verify);
        // Without a command, only the units have to stay up.
        if line.argv.is_empty() {
            line.argv.push("true".into());
        }
        // So a `verify` can tell processes that have loaded the new files from older ones. After a restart of the agent,
        // all count.
        let reloaded = self.effects.reloaded.get(&self.service.name).map_or("0", String::as_str);
        line.env.push(("EC_RELOADED".into(), reloaded.into()));
        line
    }

    pub(super) fn line(&self, role: Role, command: &[String]) -> CommandLine {
        let Effects { tree, data, .. } = self.effects;
        let name = &self.service.name;
        let mut env = role.variables(&tree.node, name, tree.wc.root());
        env.push(("EC_SERIAL".into(), self.target.serial.to_string().into()));
        env.push(("EC_CHANGED".into(), data.join(CHANGED).join(name).into()));
        env.extend(self.undoes.map(|revision| ("EC_UNDOES".into(), revision.to_string().into())));
        if let Some(outer) = tree.wc.mounts().first()
            && let Some(head) = self.target.repos.get(&outer.name)
        {
            env.push(("EC_REPO".into(), outer.name.clone().into()));
            env.push(("EC_REVISION".into(), head.revision.to_string().into()));
            env.push(("EC_COMMIT".into(), head.commit.clone().into()));
        }
        CommandLine {
            service: name.clone(),
            role,
            argv: command.iter().map(OsString::from).collect(),
            arg0: None,
            env,
            cwd: tree.wc.root().to_owned(),
            timeout: self.service.timeout,
            data: Some(data.clone()),
        }
    }

    /// Adds the report of a command. A failure does not count while the agent or the machine stops.
    pub(super) async fn record(&mut self, mut report: StepReport) -> Result<(), Interrupted> {
        self.ran.verb = self.ran.verb.max(Verb::take_marked(&mut report.output));
        let StepReport { service, step, ok, duration_ms, .. } = &report;
        tracing::info!(service, step, ok, duration_ms, "ran");
        if !ok && self.stop.is_interrupted().await {
            tracing::info!(service, step, "interrupted by the stop of the agent; its next start resumes the update");
            return Err(Interrupted);
        }
        self.ran.failure = why_failed(&report).map(|reason| format!("{step} of {service} failed: {reason}"));
        if !ok && [Role::Reload.name(), Role::Verify.name()].contains(&step.as_str()) {
            let journals = self.journals().await;
            report.output.push_str(&journals.text);
            if let (Some(failure), Some(complaint)) = (&mut self.ran.failure, journals.complaint)
                && !failure.contains(&complaint)
            {
                failure.push_str(&format!("; its log says: {complaint}"));
            }
        }
        self.ran.reports.push(report);
        Ok(())
    }
}
