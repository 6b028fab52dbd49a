//! Whether the servers still have the history that a client has followed, and the beginning of a new epoch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Head;

/// The newest target that a program of a node has received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FollowedTarget {
    pub program: String,
    pub serial: u64,
    pub repos: BTreeMap<String, Head>,
    /// When the program received it, in milliseconds since 1970.
    #[serde(default)]
    pub received_ms: u64,
    /// The revisions that were confirmed since, by repository. A confirmation changes no serial.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = BTreeMap<String, Vec<u64>>))]
    pub confirmed: BTreeMap<String, BTreeSet<u64>>,
}

/// How the servers' history relates to a [`FollowedTarget`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TargetContinuity {
    /// The servers have forgotten that target, and no new epoch has begun since. The program keeps what it runs.
    pub went_back: bool,
    /// The revisions of that target which the servers lack, or have with another commit.
    pub lost: BTreeMap<String, Head>,
}

/// How a repository's history relates to a revision that a client has seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RevisionContinuity {
    /// The present epoch.
    pub epoch: u64,
    /// The repository lacks that revision, or has it with another commit.
    pub lost: bool,
    /// It is lost, and an epoch has begun since: the client continues after `resume`.
    #[serde(default)]
    pub taken_back: bool,
    /// The revision after which the client continues. Absent if it starts with the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resume: Option<Head>,
}

/// An epoch that an operator has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NewEpoch {
    pub epoch: u64,
    /// The revisions that it begins with, by repository.
    pub revisions: BTreeMap<String, u64>,
    /// The rollouts and confirmations that wait for an operator now, each with its commands.
    pub paused: Vec<String>,
}
