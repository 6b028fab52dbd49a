//! One command of a hook, with its environment and its timeout.

use std::io;
use std::net::IpAddr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use duravip_core::{HookRun, Time};
use ec_daemon::os::process_group::ProcessGroup;
use ec_wire::units::HumanDuration;

use crate::daemon::addresses::hook_processes::HookProcesses;
use crate::daemon::node_config::NodeConfig;
use crate::sys;

/// The guard kills a hook this much later than the daemon, which can then name the reason.
const GUARD_DELAY: Duration = Duration::from_millis(20);

/// Why a hook has failed. Its arguments and its output may have secrets, and are not named.
#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("{program} cannot be run")]
    Run { program: String, source: io::Error },
    #[error("{program} ended with {status}")]
    Failed { program: String, status: ExitStatus },
    #[error("{program} timed out after {timeout}")]
    Timeout { program: String, timeout: HumanDuration },
}

#[derive(Debug)]
pub(super) struct Job {
    argv: Vec<String>,
    environment: Vec<(&'static str, String)>,
    timeout: Duration,
    /// It ends then, even if it has started late.
    deadline: Time,
}

impl Job {
    pub(super) fn of_owner(run: &HookRun, node: &str) -> Self {
        let (hook, subject) = (&run.binding.hook, &run.binding.subject);
        let mut job = Self::new(hook.command(run.event).unwrap_or_default(), hook.timeout, node, &run.addresses);
        job.set("EC_VIP_EVENT", run.event).set("EC_VIP_STATE", "").set("EC_VIP_FENCE", run.number.0);
        if !hook.batch {
            job.describe(subject.address, subject.name.as_deref(), Some((&subject.interface, subject.prefix_length)));
        }
        if hook.required {
            job.deadline = run.deadline;
        }
        job
    }

    /// `None` if there is no such hook.
    pub(super) fn of_state(config: &NodeConfig, node: &str, addresses: &[IpAddr], state: &str) -> Option<Self> {
        let mut job = Self::new(config.hook.state.as_ref()?, config.hook.timeout.get(), node, addresses);
        job.set("EC_VIP_EVENT", "state").set("EC_VIP_STATE", state);
        if let Some(address) = addresses.first().filter(|_| !config.hook.batch) {
            let name = config.core.spec.vips.get(address).and_then(|vip| vip.name.as_deref());
            let place = config.attachments.get(address).map(|place| (place.interface.as_str(), place.prefix_length));
            job.describe(*address, name, place);
        }
        Some(job)
    }

    fn new(argv: &[String], timeout: Duration, node: &str, addresses: &[IpAddr]) -> Self {
        let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        let environment = vec![("EC_VIP_NODE", node.to_owned()), ("EC_VIP_ADDRESSES", addresses.join(" "))];
        Self { argv: argv.to_vec(), environment, timeout, deadline: Time::NEVER }
    }

    fn describe(&mut self, address: IpAddr, name: Option<&str>, place: Option<(&str, u8)>) {
        self.set("EC_VIP_ADDRESS", address).set("EC_VIP_NAME", name.unwrap_or_default());
        self.set("EC_VIP_INTERFACE", place.map_or("", |(interface, _)| interface));
        self.set("EC_VIP_PREFIX", place.map(|(_, length)| length.to_string()).unwrap_or_default());
    }

    fn set(&mut self, name: &'static str, value: impl ToString) -> &mut Self {
        self.environment.push((name, value.to_string()));
        self
    }

    /// Dropping the future kills the command with its children.
    pub(super) async fn run(self, processes: Option<&HookProcesses>) -> Result<(), HookError> {
        let Some((program, arguments)) = self.argv.split_first() else { return Ok(()) };
        let timed_out = || HookError::Timeout { program: program.clone(), timeout: self.timeout.into() };
        let not_run = |source| HookError::Run { program: program.clone(), source };
        if self.deadline <= sys::now() {
            return Err(timed_out());
        }
        let mut command = tokio::process::Command::new(program);
        command.args(arguments).envs(self.environment).stdin(Stdio::null()).stdout(Stdio::null());
        let mut group = ProcessGroup::spawn(&mut command).map_err(not_run)?;
        let deadline = self.deadline.min(sys::now() + self.timeout);
        let _listed = processes.zip(group.id()).map(|(processes, id)| processes.list(id, deadline + GUARD_DELAY));
        let ended = tokio::time::timeout(deadline.since(sys::now()), group.wait()).await;
        match ended.map_err(|_| timed_out())?.map_err(not_run)? {
            status if status.success() => Ok(()),
            _ if deadline <= sys::now() => Err(timed_out()),
            status => Err(HookError::Failed { program: program.clone(), status }),
        }
    }
}
