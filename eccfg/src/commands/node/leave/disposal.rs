//! Decides whether a departure deletes the repositories and keys, and deletes them.
//!
//! Invariants: they are deleted only if another server has answered, and so has the repositories. Only names that
//! eccluster has created are deleted. Originals, uncommitted edits, logs and counts always stay.

use std::io::ErrorKind;
use std::path::Path;

use ec_daemon::os::files::FileError;
use repos::worktree::{WorkingCopy, WorktreeError};
use serde::{Deserialize, Serialize};

/// In a server's data directory. The operator may have put other files there.
pub(super) const OF_SERVER: [&str; 14] = [
    "ca-key.pem",
    "ca-next-key.pem",
    "admin-password",
    "identity",
    "join.key",
    "before-upgrade",
    "raft",
    "repos",
    "uploads",
    "audit",
    "damaged",
    "snapshot",
    "state.redb",
    "state.redb.fresh",
];
/// How the name of an unfinished snapshot begins.
pub(super) const UNFINISHED_PREFIX: &str = ".tmp";
/// In a daemon's data directory: its copies of files of the repository.
pub(super) const OF_DAEMON: [&str; 2] = ["configuration.cache", "lists"];

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Disposal {
    Delete,
    /// Deletes all but the files of the working copy, which a service may read.
    KeepReadFiles,
    /// Likewise, because they may have the only copy of an edit.
    KeepEditedFiles,
    /// No other server has answered.
    #[default]
    KeepAll,
}

impl Disposal {
    pub(super) fn decide(working_copy: &Path, has_other_server: bool, may_be_read: bool) -> Self {
        if !has_other_server {
            Self::KeepAll
        } else if !working_copy.exists() {
            Self::Delete
        } else if may_be_read {
            Self::KeepReadFiles
        } else if is_clean(working_copy).unwrap_or(false) {
            Self::Delete
        } else {
            Self::KeepEditedFiles
        }
    }

    /// Says what is deleted and what stays.
    pub(super) fn describe(self, working_copy: &Path) -> String {
        let reason = match self {
            Self::Delete => return "Leaving deletes this machine's repositories and keys".to_owned(),
            Self::KeepAll => {
                return "The repositories and keys stay on this machine, because no other server has answered"
                    .to_owned();
            }
            Self::KeepReadFiles => "a service may read them",
            Self::KeepEditedFiles => "they may have uncommitted edits",
        };
        let files = working_copy.display();
        format!("Leaving deletes this machine's keys and history. The files in {files} stay, because {reason}")
    }
}

/// Removes a file, a link or a whole directory. Idempotent.
pub(super) fn delete(path: &Path) -> Result<(), FileError> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => std::fs::remove_dir_all(path),
        _ => std::fs::remove_file(path),
    };
    match removed {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(FileError::Io { action: "remove", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

fn is_clean(working_copy: &Path) -> Result<bool, WorktreeError> {
    let status = WorkingCopy::open(working_copy)?.status()?;
    Ok(status.is_clean() && status.mounts.iter().all(|mount| mount.ignored == 0))
}
