//! The parts of a verdict. [`crate::verdict`] puts them into lines.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::text::printable;

/// What became of a revision on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NodeOutcome {
    /// It changes no service and no daemon there.
    Untouched,
    /// The same, because the node has its own version of a changed file.
    Overridden,
    Pending,
    /// The changed services and daemons work with it.
    Proven,
    Failed,
    /// An earlier failure or an edit by hand keeps it from the node.
    Blocked,
    /// A changed service has it, but is down and has not tested it.
    WasDown,
    /// The node is unreachable, or is updated by hand.
    #[serde(other)]
    Unknown,
}

/// The verdict on one service of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServiceVerdict {
    pub outcome: NodeOutcome,
    /// Why it has failed, is blocked, is pending or is unknown, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// True if it goes on once a person has adopted, discarded or accepted files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_decision: bool,
}

/// A commit in a running rollout.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RunningCommit {
    pub repo: String,
    pub revision: u64,
    /// `Name <mail>`.
    pub author: String,
    /// The caller is its author.
    #[serde(default)]
    pub own: bool,
}

impl fmt::Display for RunningCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.author.split_once(" <").map_or(self.author.as_str(), |(name, _)| name);
        write!(f, "r{} of {} by {}", self.revision, self.repo, printable(name))
    }
}

/// What a service of a node lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Lag {
    /// The repository of the oldest revision that changes the service, and that the service does not run.
    pub repo: String,
    pub revision: u64,
    pub reason: String,
    /// The next step, with commands between backticks.
    pub remedy: String,
}
