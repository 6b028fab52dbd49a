//! Why the agent cannot go on with an update, in words for an operator.

use std::io;
use std::path::PathBuf;

use cluster::error::Chain;
use repos::worktree::WorktreeError;

use super::record::RecordError;
use crate::agent::install::InstallError;
use crate::update;

/// The agent itself cannot go on with this update; it is tried again with a backoff.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpdaterError {
    #[error("the working copy {path}", path = .0.display())]
    Worktree(PathBuf, #[source] WorktreeError),
    #[error("the objects of the working copy")]
    Objects(#[from] repos::Error),
    #[error("the target names {0:?}, which is no commit id")]
    BadCommit(String),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Update(#[from] update::UpdateError),
    #[error("the installed files")]
    Install(#[from] InstallError),
}

impl UpdaterError {
    /// True if no server answers. The report of that could not be delivered either.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, UpdaterError::Update(update::UpdateError::Server(error)) if error.is_temporary())
    }

    /// The error with its causes, and with what the operator can do about it. Attempts that fail for the same
    /// reason have the same text.
    pub(crate) fn explain(&self) -> String {
        if is_disk_full(self) {
            // Which file it was that did not fit differs from attempt to attempt.
            let place = match self {
                UpdaterError::Record(RecordError::Write(path, _)) | UpdaterError::Worktree(path, _) => {
                    path.display().to_string()
                }
                UpdaterError::Install(_) => "the installed files".to_owned(),
                _ => "the working copy".to_owned(),
            };
            return format!("no space is left on the disk of {place}");
        }
        let hint = match self {
            UpdaterError::Worktree(_, error) | UpdaterError::Update(update::UpdateError::Worktree(error)) => {
                error.hint()
            }
            _ => None,
        };
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        format!("{}{hint}", Chain(self))
    }
}

fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|error| full.contains(&error.kind())))
}

pub(crate) fn with_hint(error: &WorktreeError) -> String {
    let mut text = error.to_string();
    if let Some(hint) = error.hint() {
        text.push_str("; ");
        text.push_str(&hint);
    }
    text
}
