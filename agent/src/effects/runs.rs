//! Decides whether an order of `eccfg run` may run on this node, and runs its program.
//!
//! Invariants: the command, its patterns and its `allow` come from the revisions that the service has accepted, whatever the
//! servers have checked. An update of a service waits for its running commands, and ends those that take too long.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use agent_core::{Heads, Service};
use agent_machine::systemctl;
use agent_machine::transcript::Transcript;
use config_documents::recipes::system;
use config_documents::schema::commands::{self, Action, Command};
use config_plan::services::Catalog;
use ec_wire::NOT_FOUND_STATUS;
use ec_wire::error::Failure;
use ec_wire::runs::{NO_SERVICE, RunOrder};
use ec_wire::sync::blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::Effects;
use super::driver::Driver;
use super::setup::{find_user, run_as};
use super::tree::Tree;
use crate::services::command::{CommandLine, Role};
use crate::stop::Stop;

/// The concurrent commands of one service, each with up to a megabyte of output. A further one is refused as "busy".
const MAX_RUNNING: u32 = 16;
/// Some minutes of a busy service.
const JOURNAL_LINES: &str = "--lines=200";
/// How long an update waits for the commands of its services. No revert reaches the node meanwhile.
const UPDATE_PATIENCE: Duration = Duration::from_secs(30);

/// The commands of each service.
#[derive(Default)]
pub(super) struct Runs(BTreeMap<String, ServiceRuns>);

struct ServiceRuns {
    /// A permit for each command that may begin.
    permits: Arc<Semaphore>,
    /// Ends the running ones.
    stop: Stop,
}

/// An order that has passed all checks.
pub(crate) enum Admitted {
    Program(Box<Program>),
    Restart(Arc<Service>),
}

/// A program that is ready to run. Updates of its service wait until it is dropped.
pub(crate) struct Program {
    line: CommandLine,
    agent_stop: Stop,
    /// An update can also trigger this one.
    stop: Stop,
    _permit: OwnedSemaphorePermit,
}

/// A command with the files that declare it.
struct Declared {
    command: Command,
    sources: Vec<String>,
}

impl Driver {
    pub(crate) async fn admit(&mut self, order: &RunOrder) -> Result<Admitted, Failure> {
        let service = self.agent().plan().get(&order.service).filter(|service| service.is_managed()).cloned();
        let service = service.ok_or_else(|| no_service(&order.service))?;

        let tree = self.effects.tree.clone();
        let heads = self.ledger().accepted().of(&service.name).clone();
        let asked = order.clone();
        let read = blocking(move || read_declared(&tree, &heads, &asked)).await;
        let Declared { command, sources } = read.map_err(|error| Failure::of(&error))??;

        let RunOrder { caller, values, .. } = order;
        if !caller.may_run(&self.effects.tree.subcluster, &sources, &command.allow) {
            let message = format!("{} may not run {} of {} on this node", caller.name, order.command, service.name);
            let hint = "it needs `control` over the command's declaration, or a group that its `allow` names";
            return Err(Failure::new(message).hint(hint).code("forbidden"));
        }
        if order.force && !caller.may_force(&self.effects.tree.subcluster, &sources) {
            let message = format!("{} may not force the restart of {} on this node", caller.name, service.name);
            return Err(Failure::new(message)
                .hint("it needs `control` over the command's declaration")
                .code("forbidden"));
        }
        let action = command.invocation(values).map_err(|error| Failure::of(&error).code("usage"))?;
        // These two change nothing, so they also run between the attempts of a stuck update.
        if !self.ledger().is_between_updates() && !matches!(action, Action::Status | Action::Journal) {
            return Err(busy("an update of this node has not ended"));
        }
        let argv = match action {
            Action::Run(argv) => argv,
            Action::Status => status_argv(&service.units),
            Action::Journal => journal_argv(&service.units),
            Action::Restart => return Ok(Admitted::Restart(service)),
        };
        let program = self.effects.prepare(&service.name, &command, argv).await?;
        Ok(Admitted::Program(Box::new(program)))
    }
}

impl Effects {
    async fn prepare(&mut self, service: &str, command: &Command, argv: Vec<String>) -> Result<Program, Failure> {
        let mut line = CommandLine {
            service: service.to_owned(),
            role: Role::Run,
            argv: argv.into_iter().map(OsString::from).collect(),
            arg0: None,
            env: Role::Run.variables(&self.tree.node, service, self.tree.wc.root()),
            // An update of another service may exchange the working copy.
            cwd: "/".into(),
            timeout: command.timeout.get(),
            data: None,
        };
        if let Some(name) = &command.user {
            let user = find_user(name).await.map_err(|error| Failure::of(&error))?;
            run_as(&mut line, &user, "/");
        }
        let runs = self.runs.0.entry(service.to_owned()).or_insert_with(|| ServiceRuns::new(&self.stop));
        let permit = Arc::clone(&runs.permits).try_acquire_owned();
        let permit = permit.map_err(|_| busy(&format!("{MAX_RUNNING} commands of {service} run already")))?;
        Ok(Program { line, agent_stop: self.stop.clone(), stop: runs.stop.clone(), _permit: permit })
    }
}

impl Program {
    pub(crate) async fn run(&self, transcript: &Transcript) -> Result<(), Failure> {
        let report = self.line.run_transcribed(transcript, &self.stop).await;
        tracing::info!(service = report.service, ok = report.ok, duration_ms = report.duration_ms, "ran a command");
        match report.exit {
            Some(0) => Ok(()),
            None if self.stop.has_expired() && !self.agent_stop.is_requested() => {
                Err(Failure::new(format!("ended, because an update of the service had waited for {UPDATE_PATIENCE:?}")))
            }
            Some(status) if status != NOT_FOUND_STATUS || report.output.is_empty() => {
                Err(Failure::new(format!("exit status {status}")))
            }
            // The last line says why it has not started, or what has ended it.
            _ => Err(Failure::new(report.output.lines().next_back().unwrap_or_default())),
        }
    }
}

impl Runs {
    /// Returns when no command of these services runs.
    pub(super) async fn until_ended(&mut self, services: BTreeSet<String>) {
        let deadline = Instant::now() + UPDATE_PATIENCE;
        for service in services {
            let Some(ServiceRuns { permits, stop }) = self.0.remove(&service) else { continue };
            if permits.try_acquire_many(MAX_RUNNING).is_ok() {
                continue;
            }
            tracing::info!(service, "waiting for a command of the service");
            if tokio::time::timeout_at(deadline, permits.acquire_many(MAX_RUNNING)).await.is_err() {
                stop.end();
                drop(permits.acquire_many(MAX_RUNNING).await);
            }
        }
    }
}

impl ServiceRuns {
    fn new(agent_stop: &Stop) -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_RUNNING as usize)), stop: agent_stop.child() }
    }
}

pub(crate) fn busy(why: &str) -> Failure {
    Failure::new(why).hint("try again later").code("busy")
}

/// Blocks.
fn read_declared(tree: &Tree, heads: &Heads, order: &RunOrder) -> Result<Declared, Failure> {
    let files = tree.files_at(heads).map_err(|error| Failure::new(error.explain()))?;
    let services = Catalog::new(&files).services(&tree.node, &system::names()).map_err(|error| Failure::of(&error))?;
    let entry = services.entries.get(&order.service).ok_or_else(|| no_service(&order.service))?;
    let Some(command) = commands::of(&entry.service).remove(&order.command) else {
        let message = format!("{} has no command {} on this node", order.service, order.command);
        return Err(Failure::new(message).hint("the node may not have accepted it yet").code("unknown-command"));
    };
    Ok(Declared { command, sources: services.sources_of(&order.service, &order.command) })
}

fn no_service(name: &str) -> Failure {
    Failure::new(format!("this node has no service {name} in services.toml")).code(NO_SERVICE)
}

/// It shows no lines of the journal, because `journal` has its own `allow`.
fn status_argv(units: &[String]) -> Vec<String> {
    systemctl::command_line(&["status", "--no-pager", "--full", "--lines=0", "--"], &with_instances(units))
}

fn journal_argv(units: &[String]) -> Vec<String> {
    let mut argv = ["journalctl", "--no-pager", "--quiet", JOURNAL_LINES].map(str::to_owned).to_vec();
    argv.extend(with_instances(units).iter().map(|unit| format!("--unit={unit}")));
    argv
}

/// Adds patterns for the units that do the work of a wrapper, such as `postfix@-` on Debian 12.
fn with_instances(units: &[String]) -> Vec<String> {
    let stems = units.iter().map(|unit| unit.trim_end_matches(".service")).filter(|stem| !stem.contains(['.', '@']));
    units.iter().cloned().chain(stems.map(|stem| format!("{stem}@*.service"))).collect()
}
