//! The verdict: how a node is doing with a change.
//!
//! Invariant: only this module decides that. Rings, deployments, confirmations and the routes count its outcomes, each
//! with its own thresholds. So an address that is not served fails a wait, and pins nothing.
//!
//! [`judge`] is pure, and rests on the [`evidence`] alone. Its caller finds out what a change touches, and what was wrong
//! before it: [`crate::rollout`] for a ring, and [`effects`] for a single revision.

mod arrival;
pub mod effects;
pub mod evidence;
mod failures;
mod in_use;
mod shown;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ec_wire::changes::WORKING_COPY;
use ec_wire::{Head, NodeFailure, NodeHealth, Target};

pub use self::arrival::health_with_target;
pub(crate) use self::arrival::{absences, has_had};
use self::evidence::NodeEvidence;
pub use self::shown::service_verdict;
pub(crate) use self::shown::shown;

/// Returns the outcome for each subject that the change touches, and always one for the working copy.
pub fn judge(node: &NodeEvidence, change: &Change) -> Verdict {
    let mut verdict = Verdict::new();
    for service in change.overridden.keys() {
        verdict.insert(Subject::Service(service.clone()), Outcome::Overridden);
    }
    for subject in change.subjects_on(node) {
        let outcome = judge_changed(node, &change.for_subject(&subject), &subject);
        verdict.insert(subject, outcome);
    }
    verdict.entry(Subject::WorkingCopy).or_insert_with(|| judge_rest(node, &change.for_subject(&Subject::WorkingCopy)));
    verdict
}

/// The first rule that applies decides.
fn judge_changed(node: &NodeEvidence, change: &Change, subject: &Subject) -> Outcome {
    arrival::stopped(change)
        .or_else(|| arrival::pinned(change, subject))
        .or_else(|| failures::refused_by_program(node, change, subject))
        .or_else(|| failures::blocked_in_ring(node, change, subject))
        .or_else(|| arrival::away(node, change, subject))
        .or_else(|| arrival::unheard(node))
        .or_else(|| arrival::not_fetched(node, change, Some(subject)))
        .or_else(|| failures::not_accepted(node, change, subject))
        .unwrap_or_else(|| in_use::judge(node, change, subject))
}

/// The working copy has to move even if no service or daemon changes, because a program that nothing declares may read it.
fn judge_rest(node: &NodeEvidence, change: &Change) -> Outcome {
    // The silence of a managed node matters only to what changes there, and that has an outcome of its own.
    let may_be_read = change.is_in_layers && !node.is_managed();
    let read = may_be_read.then_some(&Subject::WorkingCopy);
    arrival::stopped(change)
        .or_else(|| arrival::pinned(change, read?))
        .or_else(|| {
            failures::refused_by_program(node, change, &Subject::WorkingCopy).filter(|_| change.counts_all_refusals)
        })
        .or_else(|| (node.is_silent() && !may_be_read).then_some(Outcome::Untouched))
        .or_else(|| arrival::unheard(node))
        .or_else(|| arrival::not_fetched(node, change, read))
        .or_else(|| failures::rest_not_accepted(node, change))
        .unwrap_or(if may_be_read { Outcome::Proven } else { Outcome::Untouched })
}

pub type Verdict = BTreeMap<Subject, Outcome>;

/// Returns the outcome that stands for the whole node.
pub fn decisive(verdict: &Verdict) -> &Outcome {
    verdict.values().min_by_key(|outcome| outcome.rank()).expect("the working copy has an outcome")
}

/// Returns the state of a node, as the released fields have it.
pub fn health(node: &NodeEvidence, verdict: &Verdict) -> NodeHealth {
    match decisive(verdict) {
        Outcome::Blocked(Obstacle::Pin, _) => NodeHealth::Pinned,
        Outcome::Failed(_) | Outcome::Blocked(..) => NodeHealth::Failed,
        _ if node.is_silent() => NodeHealth::Silent,
        Outcome::Unknown(Doubt::ByHand) => NodeHealth::Manual,
        Outcome::Unknown(Doubt::Uncertain(_)) => NodeHealth::Unknown,
        Outcome::Unknown(_) | Outcome::Pending(_) => NodeHealth::Pending,
        Outcome::Untouched | Outcome::Overridden | Outcome::Proven | Outcome::WasDown => NodeHealth::Healthy,
    }
}

/// What on a node can take a change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Service(String),
    /// With the documents of the daemons.
    WorkingCopy,
    Daemon(String),
}

impl Subject {
    /// The opposite of [`name`](Self::name).
    pub fn named(name: &str) -> Self {
        if name == WORKING_COPY { Self::WorkingCopy } else { Self::Service(name.to_owned()) }
    }

    /// The name under which an agent reports its revisions. A daemon has those of the working copy.
    pub fn name(&self) -> &str {
        match self {
            Self::Service(name) => name,
            Self::WorkingCopy | Self::Daemon(_) => WORKING_COPY,
        }
    }
}

/// A range of revisions, and what it means for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// By repository: the revisions after the first number, up to the second.
    pub ranges: BTreeMap<String, (u64, u64)>,
    /// The node's target, which may have later revisions.
    pub target: Option<Target>,
    /// Those whose plans it changes.
    pub subjects: BTreeSet<Subject>,
    /// The daemons among them that it leaves without work.
    pub idle_daemons: BTreeSet<String>,
    /// All other subjects count too: the caller answers for the whole node, or cannot tell what changes.
    pub includes_all: bool,
    /// The refusal of a subscribed program counts even if no document changes. Nothing says which files such a program reads.
    pub counts_all_refusals: bool,
    /// By service: a file of the node that takes the place of a changed one.
    pub overridden: BTreeMap<String, String>,
    /// It changes a file in one of the node's layers.
    pub is_in_layers: bool,
    /// The node had failed before it.
    pub had_failed: bool,
    /// The services that were down before it.
    pub outages: BTreeSet<String>,
    /// The node is in the ring that tests it now, so the machine has to stay up.
    pub is_tested: bool,
    /// Its rollout began at this time of the cluster clock. An earlier absence of the node does not count.
    pub since_clock_ms: u64,
    /// It has failed on the node, or no node gets it any more, for this reason.
    pub stopped: Option<String>,
}

impl Change {
    /// Whether the node is affected, as far as that is known.
    pub fn is_affecting(&self) -> bool {
        self.includes_all || !self.subjects.is_empty()
    }

    /// A pinned subject needs no more than its pin of a repository that the change leaves alone.
    fn for_subject(&self, subject: &Subject) -> Cow<'_, Self> {
        let Some(pin) = self.target.as_ref().and_then(|target| target.pins.get(subject.name())) else {
            return Cow::Borrowed(self);
        };
        let mut narrowed = self.clone();
        for (repo, range) in narrowed.ranges.iter_mut().filter(|(_, (after, upto))| after == upto) {
            let revision = range.1.min(revision_in(pin, repo));
            *range = (revision, revision);
        }
        Cow::Owned(narrowed)
    }

    fn subjects_on(&self, node: &NodeEvidence) -> BTreeSet<Subject> {
        let mut subjects = self.subjects.clone();
        if self.includes_all {
            let held = node.held().into_iter().flat_map(BTreeMap::keys);
            let down = node.down().map(|(name, _)| name);
            let pinned = self.target.iter().flat_map(|target| target.pins.keys()).chain(node.pinned());
            subjects.extend(
                held.chain(down).chain(pinned).chain(node.probations().keys()).map(|name| Subject::named(name)),
            );
            subjects.extend(node.daemons().keys().cloned().map(Subject::Daemon));
            subjects.insert(Subject::WorkingCopy);
        }
        subjects
    }

    /// Whether these revisions have all of the change.
    pub(crate) fn is_in(&self, heads: &BTreeMap<String, Head>) -> bool {
        self.ranges.iter().all(|(repo, (_, upto))| heads.get(repo).is_some_and(|head| head.revision >= *upto))
    }

    /// Whether these revisions have all that came before the change.
    fn follows(&self, heads: &BTreeMap<String, Head>) -> bool {
        self.ranges.iter().all(|(repo, (after, _))| revision_in(heads, repo) >= *after)
    }
}

/// A repository that is missing is at revision 0.
fn revision_in(heads: &BTreeMap<String, Head>, repo: &str) -> u64 {
    heads.get(repo).map_or(0, |head| head.revision)
}

/// What became of a change for one subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The change leaves it as it is.
    Untouched,
    /// The same, because the node has its own version of a changed file.
    Overridden,
    Pending(Awaited),
    /// It runs the change, and nothing speaks against that.
    Proven,
    /// Evidence against the change.
    Failed(Failure),
    /// It cannot try the change. That is no evidence against the change.
    Blocked(Obstacle, Failure),
    /// It has the change, but is failing or was left stopped. That is no evidence for the change.
    WasDown,
    Unknown(Doubt),
}

impl Outcome {
    /// Whether the subject has the files of the change, and has not failed with them.
    pub fn is_accepted(&self) -> bool {
        matches!(self, Self::Untouched | Self::Overridden | Self::Proven | Self::WasDown)
    }

    /// The lowest decides. A node that is blocked may still fail with another subject.
    fn rank(&self) -> u8 {
        match self {
            Self::Failed(_) => 0,
            Self::Unknown(Doubt::Stopped { .. }) => 1,
            Self::Unknown(_) => 2,
            Self::Pending(_) => 3,
            Self::Blocked(..) => 4,
            Self::WasDown => 5,
            Self::Proven => 6,
            Self::Overridden => 7,
            Self::Untouched => 8,
        }
    }
}

/// What has to happen before a subject has an outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Awaited {
    /// The agent or a daemon has not finished, for this reason.
    Update(String),
    /// This service has the change, and its `health` has not passed since.
    Probe(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The service that has failed, which may be another than the subject. `None` if no service is to blame.
    pub service: Option<String>,
    /// As the agent has reported it. `None` if the servers have concluded the failure.
    pub cause: Option<NodeFailure>,
    /// One line, which may quote the output of a command.
    pub reason: String,
    /// The same without any output.
    pub summary: String,
}

impl Failure {
    /// A failure whose reason quotes nothing.
    pub(crate) fn concluded(service: Option<&str>, reason: String) -> Self {
        Self { service: service.map(str::to_owned), cause: None, summary: reason.clone(), reason }
    }
}

/// What keeps a change from a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The service had failed or was down before, or waits for one that has failed.
    Service,
    /// The node as a whole had failed before, and still does.
    Node,
    /// An edit by hand, a file that the machine had before, or one that needs a review.
    Edit,
    /// The servers keep it at earlier revisions.
    Pin,
    /// The repository is frozen.
    Conflict,
}

/// Why a subject has no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Doubt {
    Silent,
    /// The agent of a node that tests the change has announced its stop, at this time of the cluster clock.
    Stopped {
        clock_ms: u64,
    },
    /// The node is behind, and moves only by hand.
    ByHand,
    /// The servers cannot tell whether the agent is there, for this reason.
    Uncertain(String),
}
