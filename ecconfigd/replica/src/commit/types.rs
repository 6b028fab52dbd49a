//! Pushes and first commits for the Committer, and its answers.

use std::collections::BTreeMap;

use ec_wire::Mistake;
use ec_wire::released_texts::is_refused_for_permissions;
use repos::{Oid, Quarantine, RefName};
use serde::{Deserialize, Serialize};

use crate::entry::{Author, Head, RepoName};
pub use crate::request::{CommitRequest, Deployment, DeploymentExtension, Purpose, RepoChange};

/// The answer to a [`CommitRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitAnswer {
    /// The head of each named repository after this commit.
    pub repos: BTreeMap<RepoName, Committed>,
    /// Whether this is the answer to an earlier request with the same key.
    pub replayed: bool,
    /// What the gate accepted and is probably a mistake.
    #[serde(default)]
    pub notes: Vec<Mistake>,
}

/// One repository's part of a [`CommitAnswer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The new revision; the current one if nothing changed.
    pub head: Head,
    /// False if the changes made no difference to the tree: no revision was created.
    pub changed: bool,
}

/// A git push whose pack is in a quarantine.
pub struct PushRequest {
    pub repo: RepoName,
    /// Who pushed: recorded as the author of the revision. Commits keep their own authors.
    pub author: Author,
    /// In the client's order.
    pub commands: Vec<PushCommand>,
    /// All or nothing. Otherwise each command is validated alone; the accepted ones still share one log entry.
    pub atomic: bool,
    /// The received pack; `None` if the push has none (deletions, refs to existing objects).
    pub quarantine: Option<Quarantine>,
}

/// The update of one ref.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushCommand {
    /// The full name of the ref.
    pub name: RefName,
    /// The commit that the client expects; [`Oid::NULL`] to create the ref.
    pub old: Oid,
    /// The target; [`Oid::NULL`] to delete the ref.
    pub new: Oid,
}

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushOutcome {
    /// For every command, in order: success, or the reason for git's `ng` line.
    pub refs: Vec<(RefName, Result<(), String>)>,
    /// Lines for the client's terminal (`remote:`), without newline: mistakes of the gate, the new revision,
    /// hints.
    pub lines: Vec<String>,
    /// The head of `main`, if this push moved it.
    pub head: Option<Head>,
}

impl PushOutcome {
    /// Whether a reference was refused because the client lacks a permission.
    pub fn lacks_permission(&self) -> bool {
        self.refs.iter().any(|(_, result)| result.as_ref().is_err_and(|why| is_refused_for_permissions(why)))
    }
}

/// A file of a repository's first commit.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct TemplateFile {
    /// Relative to the repository's root.
    pub path: repos::RepoPath,
    /// `File`, `Exec` or `Symlink`.
    pub mode: repos::Mode,
    /// The file's content, or a symbolic link's target.
    pub content: bytes::Bytes,
}
