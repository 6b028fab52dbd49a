//! The commands of a service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::prerequisites::Setup;
use ec_wire::actions::Verb;
use ec_wire::{StepReport, Target};

use crate::{Discrepancy, InstallEntry, MachinePath, Prover, Service};

/// The exit status of a `fetch` that may succeed later: `EX_TEMPFAIL`.
pub const TRY_AGAIN_STATUS: u8 = 75;
/// The exit status when a check could not be isolated. `env(1)` and shells use 125 to 127 for their own failures, too.
pub const CANNOT_ISOLATE_STATUS: u8 = 125;
/// Begins each line in which the checks of paths name a mistake.
pub const ERROR_MARK: &str = "error: ";

#[derive(Debug)]
pub struct Command {
    pub service: Arc<Service>,
    /// What its variables name.
    pub target: Target,
    /// `EC_UNDOES`.
    pub undoes: Option<u64>,
    pub kind: CommandKind,
}

#[derive(Debug)]
pub enum CommandKind {
    /// Runs the command, unless its `unless` succeeds. Then there is no report. It fails if it does not make its `creates`.
    SetUp(Setup),
    /// Runs `check` on what is staged and compared, or else on what is in place. A sealed one cannot change the machine.
    Check {
        is_sealed: bool,
    },
    /// Runs the checks that belong to these changed paths, in the same view as `check`.
    CheckPaths {
        paths: Vec<MachinePath>,
        is_sealed: bool,
    },
    /// Has this recipe download what the staged files name.
    Fetch(String),
    /// Runs a proof for the files that change. `is_loaded` is false while the former files are in place.
    Prove {
        proof: Proof,
        is_loaded: bool,
    },
    /// Outdates the service's last probe. With `reloads`, `verify` counts only processes that start from now on.
    BeginLoading {
        reloads: bool,
    },
    Start(Vec<String>),
    /// Restarts these units, also if they have failed.
    Restart(Vec<String>),
    /// Runs `reload`, for the units that no operator has stopped.
    Reload {
        past: Past,
    },
    /// Repeats `verify` until it has held for `settle`, while these units have to stay up.
    Verify {
        units: Vec<String>,
        settle: Duration,
    },
    /// Fails if a unit has crashed since the last such command after its service was loaded.
    FindCrash,
    /// Runs `verify` once.
    VerifyOnce,
    /// Waits until the node reaches the servers that it reached before the update.
    VerifyReach,
}

/// The question to a program whether some installed files are in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    pub prover: Prover,
    /// Those that have installed the files.
    pub entries: Vec<InstallEntry>,
    /// The files that other services have installed in the prover's directory count too, if it has one.
    pub includes_others: bool,
    /// For the proof of units: those to ask about, beside the units of the files.
    pub units: BTreeSet<String>,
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
    /// What it has done to the service. A `check` may say what the `reload` is going to do.
    pub verb: Option<Verb>,
    /// What a proof has found.
    pub discrepancies: Vec<Discrepancy>,
}

impl Ran {
    pub(crate) fn has_exited_with(&self, status: i32) -> bool {
        self.reports.iter().any(|report| report.exit == Some(status))
    }
}
