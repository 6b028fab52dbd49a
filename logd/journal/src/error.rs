//! Errors of the journal. Each names the file or directory that it is about.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ec_lock::LockError;

#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The disk, a quota or a file size limit is exhausted. The write was rolled back; it can be retried once
    /// there is free space.
    #[error("no space left to write {}; the write was rolled back and can be retried once there is free space", path.display())]
    DiskFull { path: PathBuf, source: io::Error },
    /// Another process has the journal open for writing.
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("{} is not a journal: {what}", path.display())]
    NotAJournal { path: PathBuf, what: String },
    /// Written by a newer build, or on a machine of the other byte order.
    #[error("{} has {what}", path.display())]
    UnsupportedFormat { path: PathBuf, what: String },
    /// The records were written, but the sync failed: it is unknown whether any of them is on disk, and none
    /// was acknowledged.
    #[error("the records could not be synced in {}", path.display())]
    SyncFailed { path: PathBuf, source: Arc<io::Error> },
    /// An earlier sync failed in a way that leaves the content of the disk unknown.
    #[error("{} accepts no more records after a failed sync ({reason}); restart to recover what is on disk", path.display())]
    Poisoned { path: PathBuf, reason: String },
    #[error("{} is closed", path.display())]
    Closed { path: PathBuf },
    /// The backlog limit is reached with [`AtLimit::Block`](crate::AtLimit::Block), and the append timed out.
    /// `subscriber` is the one with the largest lag.
    #[error("{} holds its max_backlog of {max_bytes} bytes, and subscriber {subscriber:?} has not read them", path.display())]
    BacklogFull { path: PathBuf, max_bytes: u64, subscriber: String },
    /// A record, batch or metadata entry exceeds what the format allows.
    #[error("{bytes} bytes are more than the {limit} that {what} may have")]
    TooLarge { what: &'static str, bytes: usize, limit: usize },
    #[error("{name:?} cannot be a subscriber's name: {reason}")]
    InvalidName { name: String, reason: &'static str },
    #[error("{} has no subscriber {name:?}", path.display())]
    NoSubscriber { path: PathBuf, name: String },
    #[error("{} has a subscriber {name:?} already", path.display())]
    SubscriberExists { path: PathBuf, name: String },
    /// The position was never reached in this journal, or belongs to another one: the journal was wiped,
    /// restored from a backup or replaced.
    #[error("{} is not the journal that the position belongs to: {what}", path.display())]
    InvalidPosition { path: PathBuf, what: String },
}

pub type Result<T, E = JournalError> = std::result::Result<T, E>;

impl JournalError {
    pub(crate) fn io<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| match source.kind() {
            _ if is_disk_full(&source) => Self::DiskFull { path: path.into(), source },
            _ => Self::Io { action, path: path.into(), source },
        }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// True for the errors that go away once space is freed.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}
