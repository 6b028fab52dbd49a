//! How changes are taken back: the timers of a target, reverts, confirmations and stopped rollouts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Target;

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
    /// What is left of the hold of the node's ring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_ms: Option<u64>,
}

/// A revision of a target that the cluster reverts unless it is confirmed, or is about to revert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unconfirmed {
    pub repo: String,
    pub revision: u64,
    /// Absent while the timer is paused: the revision is confirmed for the rings so far.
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

/// The commit that `POST /api/v1/confirm` has confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConfirmedCommit {
    /// Its revisions by repository.
    pub revisions: BTreeMap<String, u64>,
    /// Subclusters in which rings are still to come: there the time begins anew, and it has to be confirmed again.
    pub to_come: Vec<String>,
    /// Its author, if that is not the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AbortRequest {
    /// Default: the running rollout, or else the caller's commit that waits for its confirmation.
    #[serde(default)]
    pub revision: Option<u64>,
}

/// What the cluster reverts after an abort.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Aborted {
    /// By repository.
    pub revisions: BTreeMap<String, Vec<u64>>,
}

/// A revision that the cluster has reverted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Stop {
    pub revision: u64,
    pub reason: String,
    /// The author of that revision, as `Name <mail>`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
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
