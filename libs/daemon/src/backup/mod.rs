//! The file of a backup: named parts, compressed by nothing and encrypted as a whole.
//!
//! The file holds the CA's key and the hashes of all passwords, so there is no way to write one in the clear.
//! The encryption is that of age, whose tools open it, too. It also authenticates the file: a changed byte or
//! a missing end is an error when it is read. Both sides stream, and hold one piece of a part in memory.
//!
//! ```text
//! encrypted (age-encryption.org/v1):
//!   "ECBACKUP", u16 version; all numbers are little-endian
//!   each part: u32 length, JSON of [`Part`]; pieces of its content: u32 length, bytes; u32 0
//!   u32 0
//! ```
//!
//! Non-goals: what the parts mean. ecconfigd writes and restores them.

mod keys;
mod read;
mod verify;
mod write;

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

pub use keys::{BadKey, Decryption, Encryption, new_key};
pub use read::BackupReader;
pub use verify::{Verified, verify};
pub use write::BackupWriter;

use ec_wire::{BackupGaps, BackupInfo, Head, missing_entries};

const MAGIC: &[u8; 8] = b"ECBACKUP";
/// The version of the format.
pub const VERSION: u16 = 1;
/// The content of a part is written in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// The head of a part. The parts of a backup follow each other in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "part", rename_all = "snake_case")]
pub enum Part {
    /// What the backup is of. Its content is a JSON object with the text of each server's `ecconfigd.toml`, by node.
    /// Former releases leave it empty, and skip it.
    About(About),
    /// The certificate of the cluster's CA, as PEM.
    CaCertificate,
    /// The CA's key, as PEM. During a rotation, the certificate and the key of the new CA follow.
    CaKey,
    /// The replicated state, as a snapshot. It has uploads only if entries follow.
    State,
    /// The log entries behind the state, in a backup without a quorum: the server had received them, and could not
    /// know whether a majority had.
    Entries,
    /// An older part of the audit log, which begins with this entry.
    Audit { first: u64, bytes: u64 },
    /// A pack of a repository's objects.
    Pack { repo: String, id: String, bytes: u64 },
}

/// What a backup is of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// The cluster's name.
    pub cluster: String,
    /// The server that wrote it.
    pub node: String,
    /// The server's clock when it began, in milliseconds since 1970, …
    pub time_ms: u64,
    /// … and for people.
    pub time: String,
    /// The log index of the state, or of the last entry behind it.
    pub index: u64,
    /// The heads of all repositories at that index. Those without a commit are missing.
    pub repos: BTreeMap<String, Head>,
    /// The version of the server.
    pub version: String,
    #[serde(flatten)]
    pub gaps: BackupGaps,
}

impl About {
    pub fn info(&self) -> BackupInfo {
        BackupInfo { node: self.node.clone(), index: self.index, gaps: self.gaps.clone() }
    }

    /// What a person has to know about this backup before restoring it.
    pub fn notes(&self) -> Vec<String> {
        self.info().quorum_note().into_iter().chain(missing_entries(&self.gaps.missing_audit)).collect()
    }
}

/// Why a backup cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a backup of eccluster")]
    NotABackup,
    #[error("it has version {0}, this build knows {VERSION}: a newer build wrote it")]
    Version(u16),
    #[error("it is encrypted to a passphrase, not to a key")]
    NeedsPassphrase,
    #[error("it is encrypted to a key, not to a passphrase")]
    NeedsKey,
    #[error("it is encrypted to another key")]
    OtherKey,
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    #[error("it is damaged or incomplete: {0}")]
    Damaged(String),
    #[error("reading or writing failed")]
    Io(#[source] io::Error),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Self::Damaged(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

#[cfg(test)]
mod tests;
