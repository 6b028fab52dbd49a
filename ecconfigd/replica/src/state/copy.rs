//! A copy of the replicated state at one log index, for a backup.
//!
//! It is a read transaction on a checkpoint, so taking it costs a checkpoint, and entries are applied while it
//! is written. Uploads in progress are left out, because their pushes have not happened yet, unless the backup
//! also has the log entries that follow: one of them may be such a push.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};

use redb::ReadTransaction;
use repos::Oid;

use super::audit::{AuditPart, parts_of};
use super::db::{State, StateError, TABLE};
use super::keys;
use super::records::{decode, scan_table};
use super::snapshot::{Checksummed, uploads_in, write_end, write_records, write_upload};
use crate::entry::{Head, RepoName, RepoRecord, UploadId};
use crate::raft::SnapshotMeta;

/// The state at one log index.
pub struct StateCopy {
    read: ReadTransaction,
    meta: SnapshotMeta,
    /// The heads of all repositories.
    pub heads: BTreeMap<RepoName, Head>,
    /// The older parts of the audit log, which are files.
    pub audit_parts: Vec<AuditPart>,
    /// The uploads in progress, with their lengths. Their open files outlive them.
    uploads: Vec<(UploadId, u64, File)>,
}

impl State {
    /// Makes a checkpoint and returns that state. Blocks.
    pub(crate) fn copy(&self) -> Result<StateCopy, StateError> {
        // The next checkpoint removes the files of uploads that have ended.
        let lock = self.lock_checkpoint();
        let (last_log_id, read) = self.checkpoint_locked(&lock)?;
        let uploads = uploads_in(&read.open_table(TABLE)?)?;
        let uploads = uploads.into_iter().map(|(id, bytes)| Ok((id, bytes, self.open_upload(id)?)));
        let uploads = uploads.collect::<Result<Vec<_>, StateError>>()?;
        drop(lock);
        let meta = SnapshotMeta { last_log_id, last_membership: self.membership_of(&read)? };
        let heads = scan_table(&read.open_table(TABLE)?, keys::REPOS, |key, value| {
            let record: RepoRecord = decode(key, value)?;
            Ok((super::load::repo_name(key, keys::REPOS)?, record.head))
        })?;
        let audit_parts = parts_of(&read.open_table(TABLE)?)?;
        Ok(StateCopy { read, meta, heads: heads.into_iter().collect(), audit_parts, uploads })
    }
}

impl StateCopy {
    /// The index of the last entry in it.
    pub fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }

    /// What the refs of a repository point to. Blocks.
    pub fn tips(&self, repo: &RepoName) -> Result<Vec<Oid>, StateError> {
        scan_table(&self.read.open_table(TABLE)?, &keys::refs(repo), decode)
    }

    /// Writes it as a snapshot, without uploads. Blocks.
    pub fn write(&self, out: &mut dyn Write) -> Result<(), StateError> {
        self.write_with(out, &[])
    }

    /// The same with the uploads in progress, for a state to which further entries are applied. Blocks.
    pub fn write_with_uploads(&self, out: &mut dyn Write) -> Result<(), StateError> {
        self.write_with(out, &self.uploads)
    }

    fn write_with(&self, out: &mut dyn Write, uploads: &[(UploadId, u64, File)]) -> Result<(), StateError> {
        let io = |source: io::Error| StateError::Io { action: "write", path: "the backup".into(), source };
        let mut out = Checksummed { inner: out, crc: 0 };
        write_records(&mut out, &self.meta, &self.read.open_table(TABLE)?, &io)?;
        for (id, bytes, file) in uploads {
            write_upload(&mut out, *id, *bytes, file).map_err(io)?;
        }
        write_end(&mut out).map_err(io)
    }
}
