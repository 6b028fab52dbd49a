//! The encrypted values of secrets, and the approvals of nodes.

use config_documents::secrets::Reference;
use ec_wire::SecretVersion;
use repos::Oid;
use serde::{Deserialize, Serialize};

use super::{NodeName, RepoName, RestoreRecord};

/// The order of the variants and of their fields is the format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SecretChange {
    /// Stores a new version with its encrypted value.
    Store { record: SecretRecord, sealed: Vec<u8> },
    /// Removes a version. Refused unless `head` is still that of the repository: a later commit may use the version.
    Destroy { id: SecretId, head: Oid },
    /// Lets a node fetch values for as long as it has the enrolment of this time.
    Approve { node: NodeName, joined_time_ms: u64 },
}

/// Names one version of one secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
// Part of the format: it is in the audit log, and binds a ciphertext to its secret.
#[display("{repo}:{name}@{version}")]
pub struct SecretId {
    pub repo: RepoName,
    pub name: String,
    /// Random, since a restored cluster would reuse numbers.
    pub version: String,
}

impl SecretId {
    /// The version that a reference means in the tree of this repository.
    pub fn of(repo: &RepoName, secret: &Reference) -> Self {
        let repo = if secret.is_global { RepoName::global() } else { repo.clone() };
        Self { repo, name: secret.name.clone(), version: secret.version.clone() }
    }
}

/// What is known about a version without the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecord {
    pub id: SecretId,
    /// The log index of its entry, which orders the versions. Applying sets it.
    pub index: u64,
    pub time_ms: u64,
    pub author: String,
    /// When the first of its certificates expires.
    pub expires_ms: Option<u64>,
}

impl SecretRecord {
    /// Whether it was stored after the last of these restores. False if there was none.
    pub(crate) fn is_set_since(&self, restores: &[RestoreRecord]) -> bool {
        let Some(restore) = restores.last() else { return false };
        // The clock of a machine that restores a backup may be behind that of the backup.
        let is_in_backup = restore.backup_time_ms != RestoreRecord::NO_BACKUP && self.time_ms <= restore.backup_time_ms;
        self.time_ms > restore.restored_time_ms && !is_in_backup
    }

    pub fn api(self, in_use: bool) -> SecretVersion {
        let Self { id, time_ms, author, expires_ms, .. } = self;
        SecretVersion { id: id.version, time_ms, author, expires_ms, in_use }
    }
}
