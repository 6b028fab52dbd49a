//! What the core asks its driver to do, and what the driver answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use cluster_api::changes::{ChangesRequest, NodeChanges};
use cluster_api::{Fact, NodeFailure, ReportState, StepReport, Target, Timers};

use crate::{Failure, Heads, NodePlan, Reverted, Transition};

/// The next thing to do. Any action may end with [`Event::Interrupted`]. Otherwise its event is [`Event::Done`], unless
/// its comment names another.
#[derive(Clone, Debug)]
pub enum Action {
    /// Ends an installation whose end was not recorded, and returns to the accepted services.
    Tidy,
    /// Fetches the objects of a target, and finds its reverts. Answer: [`Event::Fetched`], or [`Event::Postponed`] if
    /// the target is outdated.
    Fetch { from: NodePlan, to: Target },
    /// Finds out what ties the services together. Answer: [`Event::Surveyed`].
    Survey(ChangesRequest, Heads),
    /// Lets the next plans replace the edited files of a service. Answer: [`Event::EditsDropped`].
    DropEdits(String),

    /// Begins a transition: chooses its services, and gets their clearance and prerequisites. It may be
    /// [refused](Event::Refused) or [postponed](Event::Postponed), or need a [stage](Event::NeedsStage).
    Prepare(Box<Transition>),
    /// Compares the desired files with the machine. Answer: [`Event::Planned`] or [`Event::Refused`].
    Plan,
    /// Writes the next working copy beside the present one. It may be [refused](Event::Refused).
    Stage,
    /// Runs the checks on what is planned and staged. Answer: [`Event::Ran`].
    Check,
    /// Discards what is planned and staged.
    Abandon,
    /// Makes the installer's journal durable.
    Begin,
    /// Puts the working copy and the installed files in place. Answer: [`Event::Switched`] or [`Event::Refused`].
    Switch,
    /// Reloads and verifies the affected services. It has the steps so far. Answer: [`Event::Ran`], with all steps.
    Activate(Vec<StepReport>),
    /// Ends the installation. Answer: [`Event::Finished`].
    Finish(Ending),
    /// Makes units, daemons and addresses follow the ledger, after a transition.
    Settle(Ending),

    /// Repeats `verify` of these services. Answer: [`Event::Ran`], without steps if all have passed at once.
    Reverify(Target, Vec<String>),
    /// Gives the services whose rollback has failed another try at this target.
    Recover(Target),
    /// Ends the attempt. It has no answer.
    Rest(Rest),
}

impl Action {
    /// Whether the ledger has to be on disk first. Going back never waits for a disk.
    pub fn needs_durable_ledger(&self, is_returning: bool) -> bool {
        matches!(self, Self::Fetch { .. } | Self::Begin) && !is_returning
    }
}

/// How a transition has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Its files stay.
    Accepted,
    /// The machine had all of it already.
    Unchanged,
    /// The former files are in place.
    Rejected,
}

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

/// The result of an [`Action`].
#[derive(Clone, Debug)]
pub enum Event {
    Done,
    Fetched(Reverted),
    /// `None` if no server has answered.
    Surveyed(Option<Survey>),
    /// False if the service had no edit.
    EditsDropped(bool),
    Planned(Planned),
    Switched(Switched),
    /// Commands have run. `failure` says which have failed, and why.
    Ran {
        steps: Vec<StepReport>,
        failure: Option<String>,
    },
    /// With what an operator should know about the installed files.
    Finished(Vec<String>),
    /// A first installation waits for the services in its `after`, so the node has to accept this plan first.
    NeedsStage(NodePlan),
    Refused(Refusal),
    Postponed(Duration),
    Interrupted,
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

/// What the driver has seen of the machine after an action.
#[derive(Clone, Debug)]
pub struct Observed {
    pub now: Now,
    /// The revisions of the working copy. An operator can move it at any time.
    pub tree: Heads,
    /// The services that are known and not failing.
    pub working: BTreeSet<String>,
    /// The services whose probes fail and may be blamed on an update, each with the reason.
    pub failing: BTreeMap<String, String>,
    /// The step of reports that names the installed directories.
    pub installs: Option<StepReport>,
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub instant: Instant,
    /// Only for deadlines that have to survive a reboot.
    pub wall: SystemTime,
}

/// What ties the services of a node together.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub changes: NodeChanges,
    /// The services of the accepted plan and of the target, by name.
    pub services: BTreeMap<String, ServiceTies>,
}

#[derive(Clone, Debug, Default)]
pub struct ServiceTies {
    pub after: Vec<String>,
    pub reads_working_copy: bool,
    /// False if the accepted revisions were accepted without its declaration, as before a machine became managed.
    pub is_planned: bool,
}

/// What a transition is going to change.
#[derive(Clone, Debug, Default)]
pub struct Planned {
    /// In the order of their reloads.
    pub affected: Vec<Affected>,
    /// The other services that come `after` an affected one, also through further ones, each with that service.
    pub dependants: BTreeMap<String, String>,
    /// The services that are no longer declared afterwards.
    pub removed: Vec<String>,
    /// The installer has a journal for it.
    pub has_journal: bool,
    /// It changes what services or daemons read in the working copy.
    pub needs_tree: bool,
    /// Why a return cannot bring the former files back. It goes on without them.
    pub problem: Option<String>,
}

/// A service whose plan changes.
#[derive(Clone, Debug, Default)]
pub struct Affected {
    pub name: String,
    /// It has commands to run after the exchange.
    pub is_active: bool,
    pub debounce: Duration,
    pub after: Vec<String>,
    /// Equal for equal changes of the same accepted plan.
    pub fingerprint: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Switched {
    /// A rollback has found installed files to restore.
    pub has_restored: bool,
    /// Why local edits keep a rollback from moving the working copy.
    pub conflict: Option<String>,
}

/// Why a transition has not reached its plan.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub failure: Failure,
    /// `Failed` if a service may have loaded the plan, and `Refused` otherwise.
    pub state: ReportState,
    /// The cause may end without a commit.
    pub is_transient: bool,
    /// The held service that still has a path which the refused one needs.
    pub behind: Option<String>,
}

impl Refusal {
    /// Returns a refusal before any service has loaded the plan.
    pub fn new(message: String, cause: NodeFailure) -> Self {
        Failure { message, steps: vec![Fact::Failure(cause).into()] }.into()
    }

    #[must_use]
    pub fn transient(self) -> Self {
        Self { is_transient: true, ..self }
    }

    /// Returns the service to blame. Without one, the whole node has failed.
    pub(crate) fn service(&self) -> Option<String> {
        self.failure.cause().service
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self { failure, state: ReportState::Refused, is_transient: false, behind: None }
    }
}
