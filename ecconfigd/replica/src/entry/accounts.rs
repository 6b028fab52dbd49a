//! What accounts may do, on whose behalf an operation is done, and events for the audit log.
//!
//! These records are beside those of the first release, which stay as they are: an account without one has its role
//! everywhere.

use serde::{Deserialize, Serialize};

use super::paths::NO_FILES;
use super::{RepoName, Role};

/// The only path of a token for metrics. It is no pattern, so no client can name it, and it matches no file.
const METRICS: &str = "metrics";

/// Where a role holds. Patterns are `REPO:GLOB`, see [`super::PathSet`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The files that a committer may write, or a reader may read. Empty: all.
    pub paths: Vec<String>,
    /// The files that a committer may read, besides those that it may write. Empty: all.
    pub read: Vec<String>,
    /// Whether the role includes changing what runs commands on the nodes.
    pub control: bool,
}

impl Limits {
    /// These limits without the patterns that name a repository. They never allow more than before.
    pub(crate) fn without(&self, repo: &RepoName) -> Self {
        Self { paths: without(&self.paths, repo), read: without(&self.read, repo), control: self.control }
    }
}

fn without(patterns: &[String], repo: &RepoName) -> Vec<String> {
    let prefix = format!("{repo}:");
    let kept: Vec<String> = patterns.iter().filter(|pattern| !pattern.starts_with(&prefix)).cloned().collect();
    if kept.is_empty() && !patterns.is_empty() { vec![NO_FILES.to_owned()] } else { kept }
}

/// What an account has beside its [`super::UserRecord`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRecord {
    pub limits: Limits,
    /// The groups whose permissions it has, too. They may not exist.
    pub groups: Vec<String>,
}

/// A role with its limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantRecord {
    pub role: Role,
    pub limits: Limits,
}

impl GrantRecord {
    /// The limit of a token that may only read the servers' metrics.
    pub fn metrics() -> Self {
        Self { role: Role::Reader, limits: Limits { paths: vec![METRICS.to_owned()], ..Limits::default() } }
    }

    pub fn is_metrics(&self) -> bool {
        self.limits.paths == [METRICS]
    }
}

/// Who causes an operation, and from where: an [`Actor`](crate::actor::Actor) in the log.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Debug)]
#[debug("{user}@{address}")]
pub struct ActorRecord {
    /// The account; `node:NAME` for a node; empty without a login.
    pub user: String,
    /// The id of the API token that the user logged in with.
    pub token: Option<String>,
    /// The client's address; empty for the server itself.
    pub address: String,
}

impl ActorRecord {
    /// The account whose permissions decide. Nodes and clients without a login have none: what they may do is decided
    /// before they cause any operation.
    pub fn account(&self) -> Option<&str> {
        Some(self.user.as_str()).filter(|user| !user.is_empty() && !user.contains(':'))
    }
}

/// An event that changes nothing else in the state: a login, a denial, a command to nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    pub origin: ActorRecord,
    /// One or two words with a dot, such as `login` or `node.remove`.
    pub action: String,
    /// What it was done to.
    pub on: String,
    pub result: AuditOutcome,
    pub detail: String,
    /// How often it happened.
    pub count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AuditOutcome {
    Done,
    Denied,
    Failed,
}
