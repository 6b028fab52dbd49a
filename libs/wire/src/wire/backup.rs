//! Backups.

use serde::{Deserialize, Serialize};

use super::EntryRange;

/// Asks for a backup, encrypted to public keys of age or to a passphrase.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// Public keys, such as `age1…`: each of their keys opens the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[debug(skip)]
    pub passphrase: Option<String>,
    /// Take it also if the servers have no majority: of what this server has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[debug(skip)]
    pub without_quorum: bool,
}

/// The header of a backup's response: a [`BackupInfo`] as JSON.
pub const X_BACKUP: &str = "x-backup";

/// What a backup is of. The client cannot read it in the file, which is encrypted to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// The server that wrote it.
    pub node: String,
    /// The log index of its state.
    pub index: u64,
    #[serde(flatten)]
    pub gaps: BackupGaps,
}

/// What a backup may lack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupGaps {
    /// The server had no majority when it wrote the backup, so it could not ask for newer changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_quorum: bool,
    /// The last log entries, of which the server did not know whether a majority had received them. Clients may have
    /// got an error for these changes, or none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unconfirmed: u64,
    /// Entries of the audit log that no server has which could be reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_audit: Vec<EntryRange>,
}

impl BackupInfo {
    /// What a backup without a quorum has and may lack, for people.
    pub fn quorum_note(&self) -> Option<String> {
        let Self { node, index, gaps } = self;
        let unconfirmed = match gaps.unconfirmed {
            0 => String::new(),
            1 => "; the last entry may never have been confirmed".to_owned(),
            count => format!("; the last {count} entries may never have been confirmed"),
        };
        gaps.without_quorum.then(|| {
            format!(
                "the backup was made without a majority of the servers: it has what {node} has received, up to log index {index}, and \
                 lacks changes that only other servers have{unconfirmed}"
            )
        })
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
