//! Why a part of a plan cannot be made.

use config_documents::{ConfError, FilesError, Mistake, Mistakes};
use ec_wire::error::Chain;

/// A plan keeps this in place of a service's files, or of a file's content.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PlanError {
    /// The tree has a mistake.
    #[error("{0}")]
    Mistake(Mistakes),
    /// A template has exceeded its time. A machine with less load may render it.
    #[error("{0}")]
    Slow(Mistakes),
    /// No worker could render a template at the moment.
    #[error("cannot read {path}: {reason}")]
    NoWorker { path: String, reason: String },
    /// The store of the tree has failed.
    #[error("cannot read {path}: {reason}")]
    Unreadable { path: String, reason: String },
}

impl PlanError {
    /// Whether the state of this machine is the cause, so that a later attempt may succeed.
    pub fn is_worth_retrying(&self) -> bool {
        matches!(self, Self::Slow(_) | Self::NoWorker { .. })
    }

    /// Returns what the tree is refused for. Fails if the tree is not the cause.
    pub fn mistakes(&self) -> Result<&Mistakes, FilesError> {
        match self {
            Self::Mistake(mistakes) | Self::Slow(mistakes) => Ok(mistakes),
            Self::NoWorker { path, reason } | Self::Unreadable { path, reason } => {
                Err(FilesError::new(path, reason.clone()))
            }
        }
    }

    /// Marks an error whose cause is the state of this machine.
    pub(crate) fn temporary(self) -> Self {
        match self {
            Self::Mistake(mistakes) => Self::Slow(mistakes),
            Self::Unreadable { path, reason } => Self::NoWorker { path, reason },
            temporary => temporary,
        }
    }
}

impl From<Mistake> for PlanError {
    fn from(mistake: Mistake) -> Self {
        Self::Mistake(mistake.into())
    }
}

impl From<ConfError> for PlanError {
    fn from(error: ConfError) -> Self {
        match error {
            ConfError::Refused(mistakes) => Self::Mistake(mistakes),
            ConfError::Files(error) => Self::Unreadable { reason: Chain(&*error.source).to_string(), path: error.path },
            ConfError::SearchPath(_) => Mistake::whole(".", error.to_string()).into(),
        }
    }
}

impl From<FilesError> for PlanError {
    fn from(error: FilesError) -> Self {
        ConfError::from(error).into()
    }
}

impl From<PlanError> for ConfError {
    fn from(error: PlanError) -> Self {
        match error.mistakes() {
            Ok(mistakes) => Self::Refused(mistakes.clone()),
            Err(error) => Self::Files(error),
        }
    }
}

/// Turns a mistake of the tree into `None`, for callers that leave it to the gate.
pub(crate) fn unless_mistake<T>(result: Result<T, PlanError>) -> Result<Option<T>, FilesError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => error.mistakes().map(|_| None),
    }
}
