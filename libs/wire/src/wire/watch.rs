//! Events of watches: a repository's new revisions, and a node's target.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Head;
use crate::changes::WORKING_COPY;

/// By service: the revisions that it has to run instead of those of the others, by repository.
pub type Pins = BTreeMap<String, BTreeMap<String, Head>>;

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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Target {
    /// Incremented whenever the target changes.
    pub serial: u64,
    /// Repository name → revision and commit: the node's subcluster and `global`. The working copy has these.
    pub repos: BTreeMap<String, Head>,
    /// The revisions of the services that have no pin. Absent if they are `repos`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, Head>>,
    /// The services that stay at earlier revisions, by name. `working copy` stands for what the daemons read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: BTreeMap<String, BTreeMap<String, Head>>,
    /// The frozen repositories, of which a node keeps its current revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub frozen: Vec<String>,
}

impl Target {
    /// Returns a target in which all that has no pin gets `rest`.
    pub fn new(serial: u64, rest: BTreeMap<String, Head>, pins: Pins) -> Self {
        let (repos, services) = match pins.get(WORKING_COPY) {
            Some(tree) => (tree.clone(), Some(rest)),
            None => (rest, None),
        };
        Self { serial, repos, services, pins, frozen: Vec::new() }
    }

    /// Returns the revisions of all that has no pin. A report names these.
    pub fn unpinned(&self) -> &BTreeMap<String, Head> {
        self.services.as_ref().unwrap_or(&self.repos)
    }

    /// Returns the revisions that a service has to run.
    pub fn due(&self, service: &str) -> &BTreeMap<String, Head> {
        self.pins.get(service).unwrap_or(self.unpinned())
    }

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
