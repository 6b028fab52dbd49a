//! The commands of a service. No probe of a service runs between its consecutive commands.

use std::sync::Arc;

use cluster_api::{StepReport, Target};
use cluster_documents::schema::prerequisites::Setup;

use crate::Service;

/// Answer: [`Ran`].
#[derive(Debug)]
pub struct Command {
    pub service: Arc<Service>,
    /// What its variables name.
    pub target: Target,
    pub kind: CommandKind,
}

#[derive(Debug)]
pub enum CommandKind {
    /// Runs the command, unless its condition is met.
    SetUp(Setup),
    /// Runs `check` on what is staged and compared, or else on what is in place. A sealed one cannot change the machine.
    Check {
        is_sealed: bool,
    },
    /// Outdates the service's last probe. With `reloads`, `verify` counts only processes that start from now on.
    BeginLoading {
        reloads: bool,
    },
    Start(Vec<String>),
    /// Restarts those of these units that run.
    Restart(Vec<String>),
    /// Runs `reload`, for the units that no operator has stopped. `undoes` is `EC_UNDOES`.
    Reload {
        past: Past,
        undoes: Option<u64>,
    },
    /// Repeats `verify` until it has held, while these units of `reload` have to stay up.
    Verify {
        units: Vec<String>,
    },
    /// Runs `verify` once.
    VerifyOnce,
    /// Waits until the node reaches the servers that it reached before the update.
    VerifyReach,
}

/// What the agent knows about a service's past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The agent has never activated the service on this node.
    pub is_new: bool,
    /// The present update has reloaded the service before, so it ran, and what it is now is the update's doing.
    pub was_reloaded: bool,
    /// The update was interrupted, perhaps during this reload.
    pub may_be_reloading: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Ran {
    pub reports: Vec<StepReport>,
    /// Says which command has failed, and why.
    pub failure: Option<String>,
    /// The units that were reloaded or started.
    pub units: Vec<String>,
    /// No unit of the service runs, on purpose, so `reload` has not run.
    pub is_left_alone: bool,
}
