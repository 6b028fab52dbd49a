//! Events of watches: a repository's new revisions, and a node's target.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Head;

/// A new revision: `main` of a repository moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WatchEvent {
    pub repo: String,
    /// The revision it moved to.
    pub revision: u64,
    /// The commit it moved to, in hex.
    pub commit: String,
    /// `Name <mail>` of the user that moved it. For a push this is the user that pushed; the commits keep
    /// their own authors.
    pub author: String,
    /// The same, by the name that it has in a log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_by: Option<String>,
    /// The newest commit's message.
    pub message: String,
    /// When it moved.
    pub time: String,
    /// The changed paths.
    pub paths: Vec<String>,
    /// True when the list of changed paths exceeds an event's limit and is incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paths_truncated: bool,
}

/// A node's target: the revisions it should run, numbered by its own serial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Target {
    /// Incremented whenever the target changes.
    pub serial: u64,
    /// Repository name → revision and commit: the node's subcluster and `global`.
    pub repos: BTreeMap<String, Head>,
    /// The frozen repositories, of which a node keeps its current revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub frozen: Vec<String>,
}

impl Target {
    /// Replaces the heads of frozen repositories by the node's `current` ones. A repository that the node
    /// does not have yet gets the target's head.
    pub fn keep_frozen(&mut self, current: &BTreeMap<String, Head>) {
        for name in &self.frozen {
            if let (Some(head), Some(current)) = (self.repos.get_mut(name), current.get(name)) {
                *head = current.clone();
            }
        }
    }
}
