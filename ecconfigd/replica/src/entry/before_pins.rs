//! The records of rollouts, reverts and confirmations up to cluster version 6, in which the cluster reverted commits.
//!
//! They are frozen. Old log entries contain them, old backups are restored with them, and the raise to version 7 converts them.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::epoch;
use serde::{Deserialize, Serialize};

use super::model::{Head, TargetRecord};
use super::names::{NodeName, RepoName};

/// The rollouts of a subcluster with a policy. While there is this record, commits do not change the targets of
/// the subcluster's nodes by themselves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RolloutRecord {
    /// Grows with every change.
    pub version: u64,
    /// The newest rollout, also after its end.
    pub newest: Option<Rollout>,
}

impl RolloutRecord {
    /// The rollout that has not ended. It may be paused.
    pub(crate) fn running(&self) -> Option<&Rollout> {
        self.newest.as_ref().filter(|rollout| rollout.is_running())
    }
}

/// New revisions on their way through the rings of a subcluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The target of the rings that it has reached. Its serial is above that of the other nodes' target.
    pub target: TargetRecord,
    /// The revisions of the other nodes, which are the last that were rolled out to all.
    pub from: BTreeMap<RepoName, Head>,
    /// Not empty.
    pub rings: Vec<RingRecord>,
    /// The number of rings that have the target.
    pub active: u32,
    pub phase: Phase,
    /// When the newest of these rings got the target.
    pub ring_clock_ms: u64,
    /// Since when its nodes are healthy.
    pub healthy_clock_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Running,
    /// No further ring begins. Failures still stop the rollout.
    Paused {
        by: String,
    },
    /// All nodes have the target.
    Done,
    /// All nodes have the target of before. [`CarriedRecord`] names the services that stay.
    Stopped {
        why: String,
    },
}

impl Phase {
    /// Whether the rollout has stopped only to begin again with a correction.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(self, Self::Stopped { why } if why.starts_with(JOINED))
    }
}

/// No other reason begins so, whatever nodes and subclusters are called.
const JOINED: &str = "it begins again, because ";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingRecord {
    pub name: String,
    /// Sorted. Empty for the last ring, which has all nodes that are in no other one.
    pub nodes: Vec<NodeName>,
    pub hold_ms: u64,
    pub timeout_ms: u64,
    pub max_failed: u32,
    /// Nodes that were silent when the ring began: it does not wait for them.
    pub absent: Vec<NodeName>,
    /// Nodes that had failed before the ring began: if they still do, that says nothing about the revisions.
    pub failing: Vec<NodeName>,
    /// Who went on without the health of its nodes.
    pub promoted_by: Option<String>,
}

impl Rollout {
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Paused { .. })
    }

    /// The index of a node's ring.
    pub fn ring_of(&self, node: &NodeName) -> usize {
        let named = self.rings.iter().position(|ring| ring.nodes.binary_search(node).is_ok());
        named.unwrap_or(self.rings.len() - 1)
    }

    /// The revisions of a repository that it brings: after the first up to the second.
    pub fn range(&self, repo: &RepoName) -> (u64, u64) {
        let revision = |heads: &BTreeMap<RepoName, Head>| heads.get(repo).map_or(0, |head| head.revision);
        (revision(&self.from), revision(&self.target.repos))
    }

    pub fn brings(&self, repo: &RepoName, revision: u64) -> bool {
        let (after, upto) = self.range(repo);
        after < revision && revision <= upto
    }
}

/// Which nodes can show that the revisions of a subcluster's newest rollout work.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AffectedNodesRecord {
    /// The revisions of that rollout. One that began before cluster version 3 has no record of its own.
    pub repos: BTreeMap<RepoName, Head>,
    /// For each changed service, the nodes on which its plan changes. A key such as `web in r7 of default` has the nodes
    /// on which one commit changes it, if those are fewer.
    pub services: BTreeMap<String, BTreeSet<NodeName>>,
    /// Nodes that stay in their ring: members of DuraVIP that get its document together.
    pub fixed: BTreeSet<NodeName>,
    /// The nodes that have joined an earlier ring, in order.
    pub joined: Vec<JoinedRing>,
}

/// A node that has joined a ring which had no affected node for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedRing {
    pub node: NodeName,
    pub ring: String,
    /// A key of [`AffectedNodesRecord::services`]. Empty if the ring had lost all its nodes.
    pub service: String,
}

/// What outlasts a rollout of a subcluster. It exists from cluster version 5 on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CarriedRecord {
    /// Grows with every change.
    pub version: u64,
    /// Who had paused a rollout that has stopped since. No other one begins until somebody resumes.
    pub paused_by: Option<String>,
    /// The nodes that a stopped rollout has reached.
    pub staying: BTreeMap<NodeName, StayingRecord>,
    /// The epoch of `staying`. In a later one, the nodes may run commits that are lost.
    pub epoch: u64,
    /// The revisions that were taken back when `staying` was decided.
    pub taken_back: BTreeSet<(RepoName, u64)>,
    /// Revisions that were reverted only because a failed one could not be reverted alone. Oldest first.
    pub taken_along: Vec<(RepoName, u64)>,
    /// The nodes whose silence does not pause the newest rollout: it is older than the rollout, or has caused a pause.
    pub known_silent: BTreeSet<NodeName>,
    /// The nodes whose silence has caused the present pause.
    pub fallen_silent: Vec<NodeName>,
    /// The services that were down when the newest rollout began, with their nodes.
    pub known_down: BTreeSet<(NodeName, String)>,
    /// The services that still counted as healthy then, but failed a probe. They move to `known_down` once they are reported.
    pub failed_probes: BTreeSet<(NodeName, String)>,
    /// An outage has paused the newest rollout, now or earlier.
    pub has_paused_for_outage: bool,
}

/// The services of a node that keep what a stopped rollout has brought.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StayingRecord {
    /// The revisions of that rollout.
    pub reached: BTreeMap<RepoName, Head>,
    /// Not empty.
    pub services: BTreeSet<String>,
}

/// What the cluster itself has to revert, or may have to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RevertsRecord {
    /// Grows with every change.
    pub version: u64,
    pub reverts: Vec<RevertRecord>,
    pub confirmations: Vec<ConfirmationRecord>,
}

/// Revisions to be reverted. Until then, no rollout with their repositories begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevertRecord {
    /// By repository: after the first up to the second.
    pub ranges: BTreeMap<RepoName, (u64, u64)>,
    pub why: String,
    pub obstacle: Option<Obstacle>,
}

/// Why the revert cannot be committed. An operator has to decide.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    pub why: String,
    /// The revisions on which it was tried. It is tried again on newer ones.
    pub heads: BTreeMap<RepoName, u64>,
}

/// A revision that has failed, and that the cluster has not reverted because a waiting one changed the same lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorrectionRecord {
    pub repo: RepoName,
    pub revision: u64,
    /// The correcting revision of the same repository.
    pub by: u64,
    /// Why the rollout has stopped, without any output of a node.
    pub why: String,
}

impl CorrectionRecord {
    /// The name under which a JSON list of these records stands among the reports of the failed node. Oldest first.
    pub const NAME: &'static str = "+corrections";
}

/// A commit that the cluster reverts unless it is confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmationRecord {
    /// The account, and the idempotency key of its request.
    pub user: String,
    pub key: String,
    /// `Name <mail>`.
    pub author: String,
    pub within_ms: u64,
    /// Empty until the request is committed.
    pub revisions: BTreeMap<RepoName, u64>,
    /// Begins anew in each ring. `None`: the present ring was confirmed, and others are to come.
    pub deadline_clock_ms: Option<u64>,
}

/// The deadline of a confirmation that is paused.
const NEVER: u64 = u64::MAX;

impl RolloutRecord {
    /// Pauses a running rollout. Its ring begins anew at this time, since its nodes have to return first.
    pub(crate) fn begin_epoch(&mut self, epoch: u64, clock_ms: u64) {
        self.version += 1;
        let Some(rollout) = &mut self.newest else { return };
        rollout.target.serial = epoch::renewed(rollout.target.serial, epoch);
        if rollout.is_running() {
            rollout.phase = Phase::Paused { by: "a restore".into() };
            rollout.ring_clock_ms = clock_ms;
            rollout.healthy_clock_ms = None;
        }
    }
}

impl RevertsRecord {
    pub fn is_empty(&self) -> bool {
        self.reverts.is_empty() && self.confirmations.is_empty()
    }

    /// Stops the time of the confirmations, as a new epoch does.
    pub(crate) fn pause(&mut self) {
        self.version += 1;
        for confirmation in &mut self.confirmations {
            if !confirmation.revisions.is_empty() && confirmation.deadline_clock_ms.is_some() {
                confirmation.deadline_clock_ms = Some(NEVER);
            }
        }
    }
}
