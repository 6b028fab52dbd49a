//! Nodes, their reports, and the members of the Raft group.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::verdicts::{Lag, ServiceVerdict};
use super::{Head, INSTALLS_STEP, NodeFailure, NodeHealth, ServiceState, Target, WENT_BACK_STEP};
use crate::pools::PoolMembership;
use crate::units::HumanDuration;

/// The role of a node in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum NodeRole {
    /// Runs ecconfigd and is a voter of the Raft group.
    Voter,
    /// Runs ecconfigd as a learner: it replicates everything and does not vote.
    Learner,
    /// Has a working copy only.
    Client,
}

/// A node, as defined by the replicated state and `global/cluster.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// The subcluster it belongs to.
    pub subcluster: String,
    /// The role; absent for a node of `cluster.toml` that has not joined or enrolled yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeRole>,
    /// The address at which other nodes connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Labels from `cluster.toml`.
    #[serde(default)]
    pub labels: Vec<String>,
    /// Groups from `cluster.toml`.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Present for a member of a pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolMembership>,
    /// True for a node that votes in DuraVIP and never owns an address.
    #[serde(default)]
    pub witness: bool,
    /// The directories in which the node looks documents up, most specific first.
    #[serde(default)]
    pub search_path: Vec<String>,
    /// The node's target, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
    /// The latest report of each program on the node.
    #[serde(default)]
    pub reports: Vec<NodeReport>,
    /// How the node is doing with its target. Absent when the caller may not see the node's reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<NodeHealth>,
    /// Why the node is not healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How long ago the node's agent was last heard, such as `2s`; absent when no server knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub heard: Option<HumanDuration>,
    /// The files of the working copy that were edited by hand.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edited: Vec<String>,
    /// The directories of the layers whose files the node's services install, such as `nginx`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub installs: Vec<String>,
    /// The daemons that the node's documents ask for: `duravip`, `logd`, `cidr`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// True if the caller may not see how the node is doing: its target, its reports, and all that follows from them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// True while the node gets no secrets, because no administrator has vouched for its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_approval: bool,
    /// True while a service is failing. That does not change `health`, which is about the target.
    #[serde(default)]
    pub degraded: bool,
    /// The services by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, ServiceState>,
    /// The last revisions that all services of the node have accepted, by repository. Empty if that is not known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<String, Head>,
    /// Present while `health` is `failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<NodeFailure>,
    /// What each service runs, by name, as far as that is known. `working copy` stands for what the daemons read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_revisions: BTreeMap<String, ServiceRevisions>,
}

/// What a service runs on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServiceRevisions {
    /// The revisions that its files came from, by repository. Empty if it was never installed.
    pub revisions: BTreeMap<String, u64>,
    /// True if the newest revisions give it the same plan. Present on request, if the servers can tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub up_to_date: Option<bool>,
    /// Why it is not up to date. Present on request for a single node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<Lag>,
    /// What became of its part of the node's target. Present on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ServiceVerdict>,
}

/// Returns the oldest and the newest revision that something on a node runs, by repository.
pub fn revision_ranges(node: &NodeInfo) -> BTreeMap<String, RangeInclusive<u64>> {
    let mut ranges: BTreeMap<String, RangeInclusive<u64>> = BTreeMap::new();
    for (repo, &revision) in node.service_revisions.values().flat_map(|service| &service.revisions) {
        let range = ranges.entry(repo.clone()).or_insert(revision..=revision);
        *range = revision.min(*range.start())..=revision.max(*range.end());
    }
    // Servers of former releases name only the revisions of the whole node.
    for (repo, head) in &node.runs {
        ranges.entry(repo.clone()).or_insert(head.revision..=head.revision);
    }
    ranges
}

/// The progress of a program with a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ReportState {
    /// The files were fetched.
    Fetched,
    /// The checks passed.
    Checked,
    /// The configuration is in use.
    Applied,
    /// In use and verified.
    Healthy,
    /// A check failed or the program refused the configuration: the previous one remains in use.
    Refused,
    /// Applying or verifying failed, and the previous configuration was restored.
    Failed,
}

/// A program's report about the node's target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeReport {
    /// The program: `agent`, `duravip`, `logd`, …
    pub program: String,
    /// The serial of the target.
    pub serial: u64,
    /// The revisions that the program uses or tried, by repository.
    #[serde(default)]
    pub repos: BTreeMap<String, Head>,
    /// The progress.
    pub state: ReportState,
    /// The reason of a failure, or a remark.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The results of the commands of `agent.toml`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepReport>,
    /// The local override of the search path, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search_path: Option<Vec<String>>,
    /// The program's version.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The time of the report, set by the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
}

/// The name of a step that is no command: its output lists the files of the working copy that were edited by
/// hand.
pub const EDITS_STEP: &str = "edits";
/// The name of a step that is no command either: the working copy moves only by hand (`autoupdate = false`).
pub const MANUAL_STEP: &str = "manual";

/// The result of a service's command on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StepReport {
    /// The service of `agent.toml`.
    pub service: String,
    /// `check`, `reload` or `verify`.
    pub step: String,
    /// Whether it succeeded.
    pub ok: bool,
    /// The exit status; absent when the command was killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<i32>,
    /// The duration in milliseconds.
    #[serde(default)]
    pub duration_ms: u64,
    /// The end of its output.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
}

impl StepReport {
    /// True for the result of a command, false for a remark of the agent.
    pub fn is_command(&self) -> bool {
        ![EDITS_STEP, MANUAL_STEP, INSTALLS_STEP, WENT_BACK_STEP].contains(&self.step.as_str())
    }
}

/// The current state of a member, as seen by the server that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberState {
    /// The node's name.
    pub node: String,
    /// True for the leader.
    pub leads: bool,
    /// The problem, such as not responding, being read-only or catching up; absent when there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The cluster, as seen by the server that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterInfo {
    /// The cluster's name.
    pub cluster: String,
    /// The name of the server that answers.
    pub node: String,
    /// The leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The node that leadership is pinned to, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<String>,
    /// The last log index that this server has applied.
    pub applied: u64,
    /// The members of the Raft group.
    pub members: Vec<ClusterMember>,
    /// Why this server is read-only: its disk is full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<String>,
    /// The server's version.
    pub version: String,
    /// The format of the cluster's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<ClusterVersion>,
    /// Which history the revisions belong to: every restore from a backup begins an epoch.
    #[serde(default, skip_serializing_if = "is_first_epoch")]
    pub epoch: u64,
}

fn is_first_epoch(epoch: &u64) -> bool {
    *epoch == 0
}

/// The cluster version: the number of the format of the cluster's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterVersion {
    /// The version that the cluster has reached.
    pub reached: u32,
    /// The version of the answering server's release.
    pub known: u32,
}

/// One member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterMember {
    /// The member's id in the Raft group.
    pub id: u64,
    /// The node's name.
    pub node: String,
    /// The address at which other nodes connect.
    pub address: String,
    /// Voter or learner.
    pub role: NodeRole,
    /// The last log index that is known to be replicated to the member; only the leader knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched: Option<u64>,
    /// Why the member does not serve requests: its data is damaged or differs from that of the majority. It
    /// rebuilds itself from the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out: Option<String>,
}
