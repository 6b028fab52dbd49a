//! What the core and its driver tell each other, beside the [work](crate::work) of steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ec_wire::{Target, Timers};

use crate::{Goal, Heads, Now};

/// Why an attempt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Nothing is due.
    Ended,
    /// The update goes on after this time.
    Postponed(Duration),
    /// The agent stops, or has to go back.
    Interrupted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialResult {
    Accepted {
        /// What would happen to the services that get other files.
        actions: Vec<ec_wire::actions::Action>,
        /// The services that fail, and hold back nothing that the edit changes.
        failed: Vec<String>,
    },
    Refused(String),
    /// An update has not ended.
    Busy,
    Interrupted,
}

/// What `boot.toml`, `agent.toml` and the kernel say.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub node: String,
    /// Differs after each boot of the machine.
    pub boot_id: String,
    /// `services.toml` counts.
    pub is_managed: bool,
    /// Only an operator moves the working copy (`autoupdate = false`).
    pub is_manual: bool,
    /// False if files are updated and checked, but no service is reloaded (`reload_config_on_update = false`).
    pub reloads: bool,
    /// `existing = "keep"`.
    pub keeps_own_files: bool,
    /// The names of the services of `agent.toml`.
    pub local: BTreeSet<String>,
    /// The unit that removes the packet filter's tables of all programs when it stops.
    pub firewall_unit: String,
}

/// What the agent knows about the cluster when an attempt begins.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// `None` until a server has answered.
    pub newest: Option<Followed>,
    /// False at the agent's start, when a target is about to arrive.
    pub has_waited: bool,
    /// The attempt only ends what was interrupted, and restores lost files. Nothing of that waits for a server.
    pub only_restores: bool,
    /// The node has heard no leader since its [deadline](crate::WayBack::deadline), for [`GRACE`](crate::GRACE).
    pub is_cut_off: bool,
}

/// The newest target that the servers have sent.
#[derive(Clone, Debug)]
pub struct Followed {
    pub target: Target,
    pub timers: Timers,
    pub received: Instant,
}

impl Followed {
    pub(crate) fn goal(&self) -> Goal {
        Goal::new(self.target.serial, self.target.unpinned().clone(), self.target.pins.clone())
    }
}

/// The services whose `health` has not passed since their update. One that had worked, and has failed for longer than it may
/// take to warm up, has the reason.
pub type Probations = BTreeMap<String, Option<String>>;

/// What the driver has seen of the machine after a step.
#[derive(Clone, Debug)]
pub struct Observed {
    pub now: Now,
    /// The revisions of the working copy. An operator can move it at any time.
    pub tree: Heads,
    /// The services whose probes pass.
    pub healthy: BTreeSet<String>,
    /// The services that are known and not failing.
    pub working: BTreeSet<String>,
    /// The services whose probes fail, each with the reason.
    pub failing: BTreeMap<String, String>,
    pub probations: Probations,
    /// The agent stops, so a failure says nothing about a revision.
    pub is_stopping: bool,
}
