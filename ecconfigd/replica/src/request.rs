//! A request for a commit. Clients send it to the Committer, and so do rollouts, for their reverts.

use std::collections::BTreeMap;

use ec_wire::RevisionSpec;
use repos::{Content, Oid, TreeChange};
use serde::{Deserialize, Serialize};

use crate::entry::{Author, RepoName};

/// A commit to one or several repositories, atomic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommitRequest {
    /// Author and committer. The time is the leader's clock.
    pub author: Author,
    /// The message, the same in every repository.
    pub message: String,
    /// Makes the request idempotent for its user: a repeat gets the first answer, and nothing is committed
    /// again. The same key with another request is [`Error::Invalid`](crate::error::Error::Invalid). At most
    /// 256 bytes.
    pub idempotency_key: Option<String>,
    /// The changes by repository. Not empty.
    pub repos: BTreeMap<RepoName, RepoChange>,
    /// It is forwarded beside this struct, whose bytes released servers read.
    #[serde(skip)]
    pub purpose: Purpose,
}

/// What a commit is to a repository with a source. The order of the variants is part of the peer protocol.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum Purpose {
    #[default]
    Direct,
    /// A direct commit that a source does not keep out. The audit log has the reason.
    Emergency { reason: String },
    /// The changes on their base are the tree of the source. The message is made from the deployment.
    Deployment(Box<Deployment>),
}

/// A commit of a repository's source, and the user's options for its deployment.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Deployment {
    pub commit: Oid,
    pub title: String,
    pub author_name: String,
    pub author_email: String,
    /// The directory of the source that has the tree.
    pub directory: String,
    /// The newest ones, children before their parents.
    pub ancestors: Vec<Oid>,
    /// Those of the commit and its ancestors whose messages call them reverts.
    pub reverts: Vec<Oid>,
    /// The checkout lacks older commits.
    pub is_shallow: bool,
    /// The repository in which the commit must have been healthy.
    pub after: Option<RepoName>,
    pub retries: bool,
    pub is_forced: bool,
    /// It is forwarded beside this struct, whose bytes released servers read.
    #[serde(skip)]
    pub extension: DeploymentExtension,
}

/// The part of a deployment that is forwarded beside it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentExtension {
    /// The date of the commit's committer, in seconds since 1970.
    pub committed_s: Option<u64>,
    /// For `after`, it is enough that the commit has been healthy on all nodes that were not absent.
    pub allows_absent: bool,
}

impl Deployment {
    /// `Name <mail>`.
    pub(crate) fn author(&self) -> String {
        format!("{} <{}>", self.author_name, self.author_email)
    }
}

impl CommitRequest {
    /// A direct commit without an idempotency key.
    pub fn new(author: Author, message: String, repos: BTreeMap<RepoName, RepoChange>) -> Self {
        Self { author, message, idempotency_key: None, repos, purpose: Purpose::Direct }
    }

    pub(crate) fn is_deployment(&self) -> bool {
        matches!(self.purpose, Purpose::Deployment(_))
    }

    /// The total size of the contents.
    pub(crate) fn content_bytes(&self) -> u64 {
        let changes = self.repos.values().flat_map(|change| &change.changes);
        let bytes = changes.map(|change| match change {
            TreeChange::Put { content: Content::Bytes(bytes), .. } => bytes.len() as u64,
            _ => 0,
        });
        bytes.sum()
    }
}

/// One repository's part of a [`CommitRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepoChange {
    /// The revision that the changes were made on. A commit id must be in the history of `main`.
    #[serde(with = "as_text")]
    pub base: RevisionSpec,
    /// Applied in order to the base's tree.
    pub changes: Vec<TreeChange>,
}

/// `RevisionSpec` is a number or a string in JSON, which postcard cannot distinguish; as a string it is
/// unambiguous.
mod as_text {
    use ec_wire::RevisionSpec;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(spec: &RevisionSpec, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(spec)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RevisionSpec, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
