//! Why the agent cannot go on with an update, in words for an operator.

use std::path::PathBuf;

use agent_core::{Halt, MachineError, Setback};
use ec_wire::error::Chain;
use ec_wire::{ClientError, FailureCause, NodeFailure, SecretFetch};
use repos::worktree::WorktreeError;

use super::stored::RecordError;
use crate::install::{InstallError, cause};
use ec_client::update;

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
    #[error("cannot fetch the secret {name}", name = .0.name)]
    Secret(Box<SecretFetch>, #[source] Box<ClientError>),
    #[error("the working copy cannot be rolled back: {0}")]
    Blocked(String),
    #[error("the installed files")]
    Install(#[from] InstallError),
}

impl UpdaterError {
    pub(super) fn from_core(error: MachineError) -> Self {
        *error.downcast().expect("the core passes on only the errors of the effects")
    }

    /// True if no server answers. The report of that could not be delivered either.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, UpdaterError::Update(update::UpdateError::Server(error)) if error.is_temporary())
            || matches!(self, UpdaterError::Secret(_, error) if error.is_temporary() && error.status() != Some(500))
    }

    pub(crate) fn failure(&self) -> NodeFailure {
        let path = match self {
            UpdaterError::Record(RecordError::Write(path, _)) | UpdaterError::Worktree(path, _) => Some(path.as_path()),
            UpdaterError::Install(error) => error.directory(),
            UpdaterError::Secret(request, _) => {
                return NodeFailure { service: Some(request.service.clone()), ..FailureCause::Other.into() };
            }
            _ => None,
        };
        cause::of_disk(self, path).unwrap_or_else(|| FailureCause::Other.into())
    }

    /// The error with its causes, and with what the operator can do about it. Attempts that fail for the same
    /// reason have the same text.
    pub(crate) fn explain(&self) -> String {
        let NodeFailure { cause, path, .. } = self.failure();
        // Which file it was differs from attempt to attempt.
        let place = path.as_deref().unwrap_or("the working copy");
        match cause {
            FailureCause::DiskFull => return format!("no space is left on the disk of {place}"),
            FailureCause::DiskReadOnly => return format!("the disk of {place} is read-only"),
            _ => {}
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

impl From<UpdaterError> for Halt {
    fn from(error: UpdaterError) -> Self {
        Self::Error(Box::new(error))
    }
}

impl From<UpdaterError> for Setback {
    fn from(error: UpdaterError) -> Self {
        Self::Halt(error.into())
    }
}

pub(crate) fn with_hint(error: &WorktreeError) -> String {
    let mut text = error.to_string();
    if let Some(hint) = error.hint() {
        text.push_str("; ");
        text.push_str(&hint);
    }
    text
}
