//! Our programs on this machine: their control sockets, and their units if the machine has those.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ec_daemon::control;
use ec_daemon::enroll::installed_units;
use ec_daemon::os::program_error::{ProgramError, succeeded};
use ec_wire::error::Chain;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::super::maintain::ask::{ANSWER_TIMEOUT, Setback, within};

#[derive(Clone, Copy)]
pub(super) enum Program {
    Duravip,
    Agent,
    Cidr,
    Logd,
    Server,
}

impl Program {
    /// In the order in which they stop.
    pub(super) const ALL: [Self; 5] = [Self::Duravip, Self::Agent, Self::Cidr, Self::Logd, Self::Server];

    /// The name of its control socket and of its data directory.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Duravip => "duravip",
            Self::Agent => "agent",
            Self::Cidr => "cidr",
            Self::Logd => "logd",
            Self::Server => "ecconfigd",
        }
    }

    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::Agent => "eccfg-agent",
            other => other.name(),
        }
    }
}

pub(super) struct Programs {
    node: String,
    has_units: bool,
}

impl Programs {
    pub(super) fn new(config: &Path, node: &str) -> Self {
        Self { node: node.to_owned(), has_units: installed_units::are_installed(config) }
    }

    pub(super) fn has_units(&self) -> bool {
        self.has_units
    }

    /// Whether it runs, or would at the next boot.
    pub(super) async fn is_in_use(&self, program: Program) -> bool {
        (self.has_units && self.systemctl(&["is-enabled"], program).is_ok()) || self.is_running(program).await
    }

    pub(super) async fn is_running(&self, program: Program) -> bool {
        self.process(program).await.is_some()
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        program: Program,
        command: &str,
        arguments: Value,
    ) -> Result<T, Setback> {
        match tokio::time::timeout(ANSWER_TIMEOUT, control::call(program.name(), command, arguments)).await {
            Ok(Ok(answer)) => serde_json::from_value(answer).map_err(|error| Setback::Failed(error.to_string())),
            Ok(Err(error)) => Err(Setback::NotYet(Chain(&error).to_string())),
            Err(_) => Err(Setback::NotYet(format!("{} does not answer", program.name()))),
        }
    }

    /// Stops a program, and disables its unit. Idempotent.
    pub(super) async fn stop(&self, program: Program, timeout: Duration) -> Result<(), Setback> {
        if self.has_units {
            self.systemctl(&["disable", "--now"], program)?;
        }
        // It was started in another way.
        let Some(process) = self.process(program).await else { return Ok(()) };
        kill(process, Signal::SIGTERM).map_err(|error| Setback::Failed(error.to_string()))?;
        let has_ended = || async {
            // A process that has ended has no arguments, even before its parent has noticed.
            let arguments = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
            if arguments.is_empty() { Ok(()) } else { Err(Setback::NotYet(format!("process {process} still runs"))) }
        };
        within(timeout, has_ended).await
    }

    pub(super) fn systemctl(&self, command: &[&str], program: Program) -> Result<(), Setback> {
        let output = Command::new("systemctl").args(command).arg(program.unit()).stdin(Stdio::null()).output();
        let ended = output.map_err(ProgramError::Io).and_then(|output| succeeded(&output));
        ended.map_err(|error| Setback::Failed(format!("systemctl has failed: {error}")))
    }

    /// Returns the process behind a control socket, if it works for this node.
    async fn process(&self, program: Program) -> Option<Pid> {
        let info: Value = self.ask(program, "info", json!({})).await.ok()?;
        let socket = UnixStream::connect(control::socket_path(program.name())).await.ok()?;
        // The id is 0 for a process of another namespace.
        let id = socket.peer_cred().ok()?.pid().filter(|id| *id > 0)?;
        (info["node"] == self.node.as_str()).then_some(Pid::from_raw(id))
    }
}
