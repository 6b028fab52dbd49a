//! The errors of this crate. Each names the object or file concerned.

use std::io;
use std::path::{Path, PathBuf};

use crate::Oid;
use crate::reader::ObjectKind;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation on a store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not {action} {}", path.display())]
    Io {
        /// What was attempted, as in "could not …".
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The directory does not have the layout of a store.
    #[error("{} is not a repository: {reason}", path.display())]
    NotAStore {
        path: PathBuf,
        /// What is missing.
        reason: &'static str,
    },
    #[error("object {id} is missing")]
    Missing { id: Oid },
    /// An object has another kind than its use demands.
    #[error("object {id} is a {actual}, not a {expected}")]
    WrongKind { id: Oid, expected: ObjectKind, actual: ObjectKind },
    /// An object cannot be decoded, or does not match its id.
    #[error("object {id} is damaged: {reason}")]
    Damaged { id: Oid, reason: String },
    /// An object is larger than the caller allows.
    #[error("object {id} has {size_bytes} bytes; at most {limit_bytes} are allowed here")]
    TooLarge { id: Oid, size_bytes: u64, limit_bytes: u64 },
    /// A sync failed earlier, so it is unknown what is on disk.
    #[error("an earlier sync of {} failed ({reason}); it accepts no writes until it is reopened", path.display())]
    SyncFailed { path: PathBuf, reason: String },
    #[error(transparent)]
    Pack(#[from] PackError),
    /// gix's object database failed without a more specific reason.
    #[error("the object database failed at {id}")]
    Odb {
        /// The object that was looked up.
        id: Oid,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A call of [`Revisions`](crate::Revisions) failed.
    #[error("the revision of commit {id} cannot be looked up")]
    Revisions { id: Oid, source: Box<dyn std::error::Error + Send + Sync> },
}

impl Error {
    /// For `map_err`: adds the attempted action and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { action, path, source }
    }
}

/// Why a pack was refused. All but [`PackError::Io`] are the sender's fault.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PackError {
    /// Receiving the pack, or storing it, failed.
    #[error("could not {action} the pack")]
    Io { action: &'static str, source: io::Error },
    /// The stream ended in the middle of the pack.
    #[error("the pack ends early, after {received_bytes} bytes")]
    Truncated { received_bytes: u64 },
    /// The bytes are not a valid pack.
    #[error("the pack is damaged: {reason}")]
    Damaged { reason: String },
    /// The pack, or something in it, exceeds a limit.
    #[error("the pack is refused: {what} {value} exceeds the limit of {limit}")]
    Limit { what: PackMeasure, value: u64, limit: u64 },
    /// A file in the pack is larger than an object may be.
    #[error("{path} has {size_bytes} bytes; at most {limit_bytes} are allowed")]
    LargeFile {
        /// Its path in one of the pushed commits, or its id if it is in none of their trees.
        path: String,
        size_bytes: u64,
        limit_bytes: u64,
    },
    /// A new commit or tag is too large, most likely for its message.
    #[error("a commit or tag has {size_bytes} bytes; at most {limit_bytes} are allowed")]
    LargeMessage {
        /// `None` if it is so large that it was not read.
        id: Option<Oid>,
        size_bytes: u64,
        limit_bytes: u64,
    },
    /// The base of a delta is neither in the pack nor in the store.
    #[error("the pack needs object {base}, which is missing")]
    MissingBase { base: Oid },
}

/// A quantity of a pack that has a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum PackMeasure {
    #[display("size of the pack")]
    Size,
    #[display("unpacked size")]
    UnpackedSize,
    #[display("number of objects")]
    Objects,
    #[display("size of an object")]
    ObjectSize,
    #[display("depth of deltas")]
    DeltaDepth,
    /// Of the deltas below one object.
    #[display("size of the deltas below an object")]
    DeltaSize,
    #[display("memory for its deltas")]
    DeltaMemory,
}

impl PackError {
    pub(crate) fn damaged(reason: impl Into<String>) -> PackError {
        PackError::Damaged { reason: reason.into() }
    }
}
