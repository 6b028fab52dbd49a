//! The maintenance of machines, one at a time. The command line drives it, the servers keep its lock with its progress,
//! and each agent runs the command of its own machine.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The cluster's one lock for maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MaintenanceLock {
    /// Grows with each write. A write names the version that it replaces.
    pub version: u64,
    /// Absent while the lock is free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
}

/// A maintenance that has begun and not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Maintenance {
    /// The account that has written last, set by the server.
    pub by: String,
    /// A random name of the process that drives it.
    pub driver: String,
    /// Whether each machine is rebooted.
    pub reboot: bool,
    /// In the order of their turns.
    pub nodes: Vec<MaintainedNode>,
    /// Why it has stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// One machine of a maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct MaintainedNode {
    /// The node's name.
    pub name: String,
    /// The step that is due or running.
    pub step: MaintenanceStep,
    /// The maintenance drains the node, and so undrains it. False if an operator had drained it.
    pub undrains: bool,
    /// The services that failed their probes before.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing: Vec<String>,
    /// Names the run of the command, so that it starts only once.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub run: String,
    /// The kernel's id of the boot before the reboot.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub boot: String,
}

/// What a maintenance does with one machine, in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum MaintenanceStep {
    /// Nothing has been done to it.
    #[default]
    Waiting,
    /// Its addresses and the leadership move away.
    Draining,
    /// The command of `[maintenance]` runs.
    Running,
    /// It boots.
    Rebooting,
    /// Its services have to pass their probes.
    Recovering,
    /// It may have addresses again.
    Done,
}

/// An agent's answer to `machine`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineState {
    pub is_managed: bool,
    /// The accepted plan has a `[maintenance]`.
    pub has_command: bool,
    /// The kernel's id of this boot.
    pub boot: String,
    /// The last run of the command.
    pub run: Option<MaintenanceRun>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceRun {
    pub id: String,
    pub state: RunState,
    /// The end of the command's output, once it has ended.
    pub output: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    Running,
    Exited(i32),
    /// It was killed, or the machine has booted.
    Interrupted,
}

/// An agent's answer to `probe`: the services that fail now, each with the reason.
pub type FailingServices = BTreeMap<String, String>;

impl Maintenance {
    /// Returns the position of the machine whose turn it is.
    pub fn turn(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.step != MaintenanceStep::Done)
    }
}
