//! Repositories: their refs, trees, history and differences between revisions.

use serde::{Deserialize, Serialize};

/// One repository of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RepoInfo {
    /// The name: that of its subcluster, or `global`.
    pub name: String,
    /// The revision: the number of moves of `main`.
    pub revision: u64,
    /// The commit `main` points to.
    pub commit: String,
    /// True while an operator has frozen the repository (no commits, no new revisions).
    #[serde(default)]
    pub frozen: bool,
}

/// Creates a repository, from the built-in templates unless it is to be `empty`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateRepo {
    /// The name: a single lower-case word.
    pub name: String,
    /// True: without any commit, for an existing history that is pushed to its `main`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub empty: bool,
}

/// Copies a repository to the one in the request's path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CopyRepo {
    /// The repository to copy.
    pub from: String,
    /// True: create a new repository with the whole history. False: commit the latest tree as one revision to
    /// a new or existing repository.
    #[serde(default)]
    pub with_history: bool,
}

/// Pins the leadership to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PinRequest {
    /// A node that runs ecconfigd.
    pub node: String,
}

/// One ref of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RefInfo {
    /// The full name, such as `refs/heads/main`.
    pub name: String,
    /// The object it points to, in hex.
    pub id: String,
}

/// The type of a tree entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    /// A regular file, executable or not (see `mode`).
    File,
    /// A directory.
    Dir,
    /// A symbolic link.
    Symlink,
    /// A commit of another repository; the gate refuses new ones.
    Submodule,
}

/// One entry of a directory listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TreeEntry {
    /// The path from the repository's root.
    pub path: String,
    /// The type.
    pub kind: EntryKind,
    /// The git mode in octal, such as `100644`.
    pub mode: String,
    /// The object id in hex.
    pub id: String,
    /// The size of a file or link target in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

/// A commit of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LogEntry {
    /// The revision at which `main` moved to this commit; absent for commits that were pushed together with a
    /// later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The commit id in hex.
    pub commit: String,
    /// The parents' ids.
    pub parents: Vec<String>,
    /// `Name <mail>` of the author.
    pub author: String,
    /// `Name <mail>` of the committer.
    pub committer: String,
    /// `Name <mail>` of the account that brought the commit to `main`. Author and committer are what the commit itself
    /// says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_by: Option<String>,
    /// The time of the commit.
    pub time: String,
    /// The full message.
    pub message: String,
}

/// The origin of a file's lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Blame {
    /// The commits that lines are from, in the order of their first lines.
    pub commits: Vec<LogEntry>,
    /// All lines, in their order.
    pub lines: Vec<BlamedLines>,
}

/// Successive lines of a file that are from one commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BlamedLines {
    /// The commit's id in hex.
    pub commit: String,
    /// The number of the first line, from 1.
    pub first: u32,
    /// The number of the last line.
    pub last: u32,
    /// The number of the first line in the file of that commit.
    pub original: u32,
}

/// How a path differs between two trees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ChangeStatus {
    /// Only in the newer tree.
    Added,
    /// In both trees, with different content or mode.
    Modified,
    /// Only in the older tree.
    Deleted,
}

/// One changed path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DiffEntry {
    /// The path from the repository's root.
    pub path: String,
    /// How it differs.
    pub status: ChangeStatus,
    /// Mode and object before, if it existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<DiffSide>,
    /// Mode and object after, if it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<DiffSide>,
}

/// One side of a changed path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DiffSide {
    /// The git mode in octal.
    pub mode: String,
    /// The object id in hex.
    pub id: String,
}

/// The difference between two revisions. `Accept: text/x-diff` answers with the patch alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Diff {
    /// The older commit in hex; absent for the diff of a first commit or the first revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The newer commit in hex.
    pub to: String,
    /// The changed paths, sorted.
    pub changes: Vec<DiffEntry>,
    /// The unified diff in git's format.
    pub patch: String,
    /// True when the patch was truncated at the server's limit.
    #[serde(default)]
    pub truncated: bool,
}

/// A commit with its changes. Those of a revision are the difference from the revision before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommitDetail {
    /// The commit.
    #[serde(flatten)]
    pub commit: LogEntry,
    /// The changes.
    pub diff: Diff,
}
