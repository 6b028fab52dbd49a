//! What became of a revision on the nodes.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::verdicts::{NodeOutcome, RunningCommit};
use super::{NodeFailure, Stop};
use crate::units::HumanDuration;

/// How a node is doing with its target, or with a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum NodeHealth {
    /// In use and verified, and the agent is connected.
    Healthy,
    /// The same, but a service is failing or missing.
    Degraded,
    /// The agent has not finished.
    Pending,
    /// It was refused or failed; the previous configuration is in use.
    Failed,
    /// A stop keeps the revision from the node.
    Pinned,
    /// The agent was not heard for 30 seconds.
    Silent,
    /// The node is at another revision, and moves only by hand (`autoupdate = false`).
    Manual,
    /// No agent has ever reported, or the servers cannot tell when one was last heard.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for NodeHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Pending => "pending",
            Self::Failed => "failed",
            Self::Pinned => "pinned",
            Self::Silent => "silent",
            Self::Manual => "manual",
            Self::Unknown => "unknown",
        })
    }
}

/// The verdict on a revision. A command that waits for it succeeds only with `done`, or with a confirmation that it has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// Nodes are pending, or rings are to come.
    Running,
    /// It goes on once an operator resumes a rollout, or thaws a repository.
    Paused,
    /// It is pinned or reverted, or a node is not healthy with it.
    Failed,
    /// All nodes have it, and roll it back unless a commit is confirmed.
    Unconfirmed,
    /// It is live on all nodes, except those that are updated by hand.
    Done,
}

/// What became of a revision on the nodes. A node without an agent is not in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Rollout {
    pub repo: String,
    pub revision: u64,
    pub state: RolloutState,
    /// By name: the nodes that it has reached.
    pub nodes: BTreeMap<String, RolloutNode>,
    /// The subclusters that get the revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subclusters: Vec<SubclusterRollout>,
    /// The revision is pinned unless it is confirmed within this time, which begins when the last ring has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub confirm_within: Option<HumanDuration>,
    /// That time does not run, because a restore or an upgrade has paused it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm_paused: bool,
    /// Whether the caller may confirm it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_confirm: bool,
    /// True if no node installs what the revision changes, and no service or daemon is known to read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
    /// Those of the subclusters in which no further ring begins until an operator resumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<String>,
    /// A line for each changed service that the other nodes have not proven, so that the `absent` ones cannot be ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unproven: Vec<String>,
}

impl Rollout {
    /// The sentence for a revision that is `unused`.
    pub fn unused_note(&self) -> Option<String> {
        self.unused.then(|| {
            format!("no node installs what r{} of {} changes, and no service reads it", self.revision, self.repo)
        })
    }

    /// Such as `, 2 degraded`, after a count of healthy nodes. Empty if none of them is.
    pub fn degraded_suffix(&self) -> String {
        match self.nodes.values().filter(|node| node.state == NodeHealth::Degraded).count() {
            0 => String::new(),
            count => format!(", {count} degraded"),
        }
    }
}

/// How far a revision is in a subcluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RolloutStage {
    /// Another rollout comes first.
    Waiting,
    Running,
    /// An operator has paused it.
    Paused,
    /// It has reached all nodes.
    Done,
    /// It has passed all rings, and a node is not healthy with it. A list of revisions does not tell this from `done`.
    Failed,
    /// The services that it changes are pinned to earlier revisions.
    Stopped,
    /// A later commit has undone it.
    Reverted,
    /// It has failed, and the nodes have got its correction.
    Replaced,
}

impl RolloutStage {
    /// Whether further nodes are going to get the revision, or its rollout may still pin it.
    pub fn is_underway(self) -> bool {
        matches!(self, Self::Waiting | Self::Running | Self::Paused)
    }

    /// Whether nodes are not going to run the revision as it is.
    pub fn is_lost(self) -> bool {
        matches!(self, Self::Stopped | Self::Reverted | Self::Replaced)
    }
}

impl fmt::Display for RolloutStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Reverted => "reverted",
            Self::Replaced => "replaced",
        })
    }
}

/// A revision in one subcluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SubclusterRollout {
    pub subcluster: String,
    pub state: RolloutStage,
    /// Why it waits or has stopped, or which nodes have joined an earlier ring.
    pub reason: Option<String>,
    /// The revision of the repository whose rollout comes first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// Present while it is `stopped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
    /// It is on its way, and waits for an operator: a rollout is paused, or a repository is frozen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub halted: bool,
    /// In their order, while its rollout runs. They have only the nodes on which the rollout changes something.
    pub rings: Vec<RolloutRing>,
    /// What is left of the hold of the newest ring. Absent until its nodes are healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub hold_left: Option<HumanDuration>,
    /// While its rollout runs: all revisions of the repository that it brings, except the cluster's own commits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<u64>,
    /// Those of them that wait for a confirmation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<u64>,
    /// While its rollout runs: the revision that the nodes had before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// While it is `replaced`: the later revision that changes the same lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrected_by: Option<u64>,
    /// An earlier commit to the same services that waits for its confirmation, such as `r4 of default by Name <mail>`. If that
    /// is rolled back, so is this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed_base: Option<String>,
    /// The commits of users that the running rollout brings. A revision that is `waiting` is queued behind them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub running: Vec<RunningCommit>,
    /// While it is queued: what is left of the hold of the rollout that comes first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ahead_hold_left: Option<HumanDuration>,
}

impl SubclusterRollout {
    pub fn new(subcluster: String, state: RolloutStage) -> Self {
        Self {
            subcluster,
            state,
            reason: None,
            behind: None,
            stop: None,
            halted: false,
            rings: Vec::new(),
            hold_left: None,
            changes: Vec::new(),
            unconfirmed: Vec::new(),
            from: None,
            corrected_by: None,
            unconfirmed_base: None,
            running: Vec::new(),
            ahead_hold_left: None,
        }
    }
}

/// A revision in the history of rollouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RolloutSummary {
    pub revision: u64,
    /// As in the revision's rollout, but without their rings.
    pub subclusters: Vec<SubclusterRollout>,
    /// The revision waits for its confirmation.
    pub unconfirmed: bool,
    /// Present on request, if the caller may read the reports of the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<NodeCounts>,
}

/// On how many nodes a revision is in effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeCounts {
    /// The nodes that get the repository and have an agent, also those of later rings.
    pub nodes: u64,
    pub healthy: u64,
    /// The nodes that have failed with this revision.
    pub failed: u64,
    /// The other nodes from which a stop keeps it.
    pub pinned: u64,
    /// The nodes on which it waits behind the failure of another revision.
    pub blocked: u64,
    /// These other revisions, such as `r4 of default`.
    pub blocked_by: Vec<String>,
}

/// Nodes that get a revision together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RolloutRing {
    pub name: String,
    /// Whether its nodes have the revision.
    pub reached: bool,
    /// How long its nodes have to stay healthy before the next ring begins.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub hold: HumanDuration,
    pub nodes: Vec<String>,
}

/// What an operator wants of the rollouts of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RolloutAction {
    /// No further ring begins.
    Pause,
    /// Go on after a pause.
    Resume,
    /// Pin all that the rollout changes.
    Abort,
    /// Go on to the next ring at once.
    Promote,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RolloutRequest {
    pub action: RolloutAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConfirmRequest {
    /// Default: the caller's own commit that waits for its confirmation.
    #[serde(default)]
    pub revision: Option<u64>,
}

/// A confirmed commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConfirmResponse {
    /// Its revisions by repository.
    pub revisions: BTreeMap<String, u64>,
}

/// A revision on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RolloutNode {
    pub state: NodeHealth,
    /// The revision of the repository that the node's agent reported about last.
    pub revision: Option<u64>,
    /// The first line of why the node is not healthy.
    pub reason: Option<String>,
    /// How long ago the node's agent was last heard, such as `2s`.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub heard: Option<HumanDuration>,
    /// True while a service of the node is failing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub degraded: bool,
    /// A line for each service that is failing, or whose steps were skipped, and for each warning of a step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Why the node has failed. If it blames another revision, that one blocks this one. If `state` is `healthy`, the
    /// failure is that of a service which this revision does not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<NodeFailure>,
    /// The verdict, which says more than `state`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<NodeOutcome>,
    /// What the agent has done for the revision, such as `reloaded nginx`. Known until the node's next update.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<String>,
    /// The files of the node's layers that take the place of a changed one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden_by: Vec<String>,
    /// The node is `silent`, and was so before the revision could reach it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub absent: bool,
}

impl NodeHealth {
    /// Returns the state for clients, who must not read "healthy" about a node with a failing service.
    pub fn with_services(self, are_degraded: bool) -> Self {
        if are_degraded && self == Self::Healthy { Self::Degraded } else { self }
    }

    /// Whether the agent has finished without a failure, whatever the probes of its services say.
    pub fn has_accepted(self) -> bool {
        matches!(self, Self::Healthy | Self::Degraded)
    }

    /// Whether the node may still become healthy without the operator.
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Pending | Self::Unknown)
    }
}
