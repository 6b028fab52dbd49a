//! Errors of the store and its files. Each names the file or directory.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Locked(#[from] ec_lock::LockError),
    #[error("cannot {action} {}", path.display())]
    Io {
        /// Completes "cannot …".
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The content fails a checksum or contradicts itself.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        path: PathBuf,
        /// What is inconsistent.
        what: String,
    },
    /// A newer build wrote the file.
    #[error("{} has version {found}; this build reads versions up to {known}", path.display())]
    Version {
        path: PathBuf,
        found: u32,
        /// The newest version that this build reads.
        known: u32,
    },
    /// There are segments, but the manifest that lists the live ones is missing.
    #[error("{} has segments but no manifest", dir.display())]
    NoManifest { dir: PathBuf },
    /// An earlier write failed, so the state on disk is unknown until the store is opened again.
    #[error("an earlier write in {} failed; reopen the store to continue from the state on disk", dir.display())]
    Poisoned { dir: PathBuf },
    /// The counts exceed 62 bits.
    #[error("the counts of {series} at {time} are too large for exact sums")]
    TooLarge {
        series: String,
        /// The end of the window or rollup.
        time: String,
    },
    #[error("\"{name}\" is not a valid name of a series or node: {reason}")]
    Name {
        /// The rejected name, truncated.
        name: String,
        reason: &'static str,
    },
    /// The window is empty, reversed or outside the supported years.
    #[error("{series} cannot have a window from {start} to {end}")]
    Window { series: String, start: i64, end: i64 },
    /// The caller's `stop` returned true.
    #[error("cancelled")]
    Cancelled,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn io<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| Self::Io { action, path: path.into(), source }
    }

    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), what: what.into() }
    }
}
