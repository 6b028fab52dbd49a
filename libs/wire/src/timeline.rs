//! What has happened in the cluster: findings and commits, in order of time.

use serde::{Deserialize, Serialize};

use crate::diagnosis::ClusterFinding;

/// The findings that held at or after a time, and the commits from that time on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Timeline {
    /// The oldest first. A finding stands at its beginning, which may be before the requested time.
    pub entries: Vec<TimelineEntry>,
    /// Findings that ended before this time may be forgotten. Absent if that is before the requested time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
    /// There were too many commits for one answer. A request from this time on returns the next entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more_since: Option<String>,
}

/// A finding or a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum TimelineEntry {
    Finding(Box<TimelineFinding>),
    Commit(TimelineCommit),
}

/// A finding with the message that it began with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TimelineFinding {
    #[serde(flatten)]
    pub finding: ClusterFinding,
    /// When it ended. Absent while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

/// A revision of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TimelineCommit {
    /// When the servers accepted it.
    pub time: String,
    pub repo: String,
    pub revision: u64,
    /// The name of the account that brought it to `main`.
    pub pushed_by: String,
    /// The first line of its message.
    pub title: String,
}

impl TimelineEntry {
    /// The servers write all times in one form, so these texts sort by time.
    pub fn time(&self) -> &str {
        match self {
            Self::Finding(entry) => &entry.finding.since,
            Self::Commit(commit) => &commit.time,
        }
    }
}
