//! Errors of working copies, with hints for the user.

use std::io;
use std::path::{Path, PathBuf};

use crate::{Oid, RepoPath};

/// Why an operation on a working copy failed. Unless a variant says otherwise, nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum WorktreeError {
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was attempted, as a verb: "read", "write".
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// There is no working copy here or in a parent directory.
    #[error("{} is not in a working copy", .0.display())]
    NotAWorkingCopy(PathBuf),
    /// `create` found a working copy.
    #[error("{} is a working copy already", .0.display())]
    AlreadyExists(PathBuf),
    /// `create` found other files.
    #[error("{} exists and is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// The root cannot be exchanged atomically with a directory beside it.
    #[error("{} cannot be exchanged atomically: {reason}", path.display())]
    CannotExchange {
        path: PathBuf,
        reason: String,
        /// What the user can do about it.
        hint: String,
    },
    /// Another process holds the lock of the working copy.
    #[error("{} is locked by {holder}", path.display())]
    Locked {
        path: PathBuf,
        /// Process id and program.
        holder: String,
    },
    /// Plain `git` holds `index.lock`, or died without removing it.
    #[error("{} seems to be running: {} exists", holder.as_deref().unwrap_or("another git process"), lock.display())]
    GitBusy {
        lock: PathBuf,
        /// Process id and command, if a process was found.
        holder: Option<String>,
    },
    /// Local edits and the update change the same lines.
    #[error("local edits overlap with the update: {}", list(paths))]
    Overlap {
        /// Relative to the root of the working copy.
        paths: Vec<RepoPath>,
    },
    /// Conflicts of an earlier `pull --manual` are unresolved.
    #[error("unresolved conflicts: {}", list(paths))]
    Unresolved {
        /// Relative to the root of the working copy.
        paths: Vec<RepoPath>,
    },
    /// Another branch than `main`, or a detached HEAD, is checked out.
    #[error("the branch main is not checked out in {} (HEAD is {head})", path.display())]
    NotOnMain { path: PathBuf, head: String },
    /// Plain `git` committed, staged or switched branches between `stage` and `exchange`. The caller should
    /// stage again.
    #[error("plain git changed {} while the update was being prepared", .0.display())]
    ChangedMeanwhile(PathBuf),
    /// The commit is not in the mount's store.
    #[error("commit {commit} of {repo} has not been fetched")]
    NoSuchCommit { repo: String, commit: Oid },
    #[error("this working copy has no repository named {0}")]
    NoSuchMount(String),
    /// The options of `create` are inconsistent.
    #[error("cannot lay out the working copy: {0}")]
    BadLayout(String),
    /// The operation cannot be applied to this path.
    #[error("{path}: {reason}")]
    BadPath { path: String, reason: String },
    /// One of our own files, or the git index, is malformed.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    /// The working copy was created by another version of this program.
    #[error("{} has version {version}, this build knows 1: it was made by a newer eccfg, run that", path.display())]
    Version {
        /// The file that has the version.
        path: PathBuf,
        version: u32,
    },
    #[error("object store")]
    Store(#[from] crate::Error),
}

impl WorktreeError {
    /// What the user can do about it, if anything.
    pub fn hint(&self) -> Option<String> {
        Some(match self {
            Self::NotAWorkingCopy(_) => "`eccfg bootstrap --subcluster default` makes one; --wc DIR or ECCFG_WC says where it is".into(),
            Self::AlreadyExists(_) => "`eccfg pull` updates it".into(),
            Self::NotEmpty(_) => "move it away, or choose another directory with --wc DIR".into(),
            Self::CannotExchange { hint, .. } => hint.clone(),
            Self::Locked { .. } => "wait for it to finish".into(),
            Self::GitBusy { holder: Some(_), .. } => "wait for it to finish, or end it".into(),
            Self::GitBusy { lock, .. } => format!("wait for it to finish; if none runs any more, remove {}", lock.display()),
            Self::Overlap { .. } => "pull --mine keeps the local side, --theirs takes the upstream side, --manual writes both into the files".into(),
            Self::Unresolved { .. } => "edit the files and run `eccfg resolve FILE…`".into(),
            Self::ChangedMeanwhile(_) => "try again".into(),
            Self::NotOnMain { .. } => "`git switch main` restores it".into(),
            _ => return None,
        })
    }

    /// True for conflicts between local and upstream changes (exit status 3).
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Overlap { .. } | Self::Unresolved { .. })
    }

    /// The paths of an overlap or of unresolved conflicts.
    pub fn paths(&self) -> &[RepoPath] {
        match self {
            Self::Overlap { paths } | Self::Unresolved { paths } => paths,
            _ => &[],
        }
    }
}

pub(crate) type Result<T, E = WorktreeError> = std::result::Result<T, E>;

/// Adds the attempted action and the path to an I/O error.
pub(crate) trait At<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> At<T> for std::result::Result<T, E> {
    fn at(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|source| WorktreeError::Io { action, path: path.to_owned(), source: source.into() })
    }
}

/// The first few paths. A caller that wants all of them uses [`WorktreeError::paths`].
fn list(paths: &[RepoPath]) -> String {
    const SHOWN: usize = 5;
    let mut text = paths.iter().take(SHOWN).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if paths.len() > SHOWN {
        text.push_str(&format!(" and {} more", paths.len() - SHOWN));
    }
    text
}
