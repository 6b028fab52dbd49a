//! How changes are taken back: the timers of a target, reverts, confirmations and stopped rollouts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Target;
use super::verdicts::RunningCommit;

/// A target as a node's agent gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentTarget {
    #[serde(flatten)]
    pub target: Target,
    #[serde(flatten)]
    pub timers: Timers,
}

/// Why revisions of a target may still be taken back. The timers change without a new serial, and are relative to the
/// moment at which the server sends them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<Unconfirmed>,
    /// The target is that of a rollout which has not ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_rings: bool,
    /// The node's services that this rollout changes. The node may have their change already, from an earlier target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub judged: Vec<String>,
    /// What is left of the hold of the node's ring; 0 during the later rings. While it is present, a failing probe counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_ms: Option<u64>,
}

/// A revision of a target that the cluster pins unless it is confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unconfirmed {
    pub repo: String,
    pub revision: u64,
    /// Absent while the timer is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}

/// A revision that takes earlier ones back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Revert {
    pub revision: u64,
    /// It takes back changes that were made after this revision.
    pub after: u64,
    /// Its commit.
    pub commit: String,
    /// The commit of the revision before it.
    pub replaced: String,
}

/// Begins the line of a commit's message that names the revisions which it reverts.
pub const REVERTS_TRAILER: &str = "Reverts: ";

impl Revert {
    /// Whether a commit's message calls it a revert, as those of `eccfg`, the console and `git revert` do. The trees
    /// alone cannot tell the revert of a file's first version from a deletion of the file.
    pub fn is_claimed_by(message: &str) -> bool {
        let mut words = message.split_whitespace().map(str::to_ascii_lowercase);
        let is_titled = match words.next().as_deref() {
            Some("revert" | "rollback") => true,
            Some("roll") => words.next().as_deref() == Some("back"),
            _ => false,
        };
        let is_trailer = |line: &str| line.starts_with(REVERTS_TRAILER) || line.starts_with("This reverts commit ");
        is_titled || message.lines().any(is_trailer)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AbortRequest {
    /// Default: the running rollout, or else the caller's commit that waits for its confirmation.
    #[serde(default)]
    pub revision: Option<u64>,
}

/// What an abort has pinned, or a retry rolls out again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Aborted {
    /// By repository.
    pub revisions: BTreeMap<String, Vec<u64>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetryRequest {
    /// Only the stop that pins this service. Default: all stops.
    #[serde(default)]
    pub service: Option<String>,
    /// Only the stops that a failure of this node has caused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// Services that are pinned to earlier revisions, until a person commits a fix, reverts, or retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Stop {
    pub subcluster: String,
    /// The repository of `revision`.
    pub repo: String,
    /// The newest revision that has failed, or that a person has named.
    pub revision: u64,
    /// The author of that revision, as `Name <mail>`.
    pub author: String,
    pub cause: StopCause,
    pub reason: String,
    /// The first of the nodes that have failed.
    pub failed: Vec<String>,
    /// The end of what the failed commands have printed on the first of them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
    /// The pinned nodes that were never given the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untouched: Vec<String>,
    /// Such as `nginx stays at r7 on all nodes`.
    pub pinned: String,
    /// How a person ends it.
    pub remedy: String,
    /// All commits that it holds back.
    pub commits: Vec<RunningCommit>,
    /// Nodes that had these commits are still rolling back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub returning: bool,
}

/// Why services are pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum StopCause {
    /// A ring has failed.
    Failed,
    /// Many nodes have become unreachable during the rollout.
    Silence,
    /// A queued commit undoes the change.
    Reverted,
    Aborted,
    /// The change was not confirmed in time.
    Unconfirmed,
    /// The change had not reached all nodes when the servers were upgraded.
    Upgrade,
}

/// Whether a server reaches the machine of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Reach {
    /// True if the member has accepted a new connection.
    pub reached: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn messages_claim_reverts() {
        for (message, expected) in [
            ("Revert r4: New uplink", true),
            ("Roll back default/app to r3", true),
            ("Oops\n\nReverts: default r3..r4", true),
            ("Wrong port\n\nThis reverts commit 0a1b.", true),
            ("Delete default/app/resolv.conf", false),
            ("Roll out the new relay", false),
            ("Do not revert this", false),
        ] {
            assert_eq!(Revert::is_claimed_by(message), expected, "{message}");
        }
    }

    #[test]
    fn targets_of_released_servers_have_no_timers() {
        let text = r#"{"serial":3,"repos":{"default":{"revision":2,"commit":"ab"}}}"#;
        let read: AgentTarget = serde_json::from_str(text).unwrap();
        assert_eq!((read.target.serial, &read.timers), (3, &Timers::default()));
        assert_eq!(serde_json::to_string(&read).unwrap(), text);
    }
}
