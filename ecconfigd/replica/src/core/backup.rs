//! What backups need of the core: its state, the data directory of a restored cluster, and the epochs that
//! restores begin.
//!
//! The restored state is the first snapshot of a new group with one voter. Its log begins behind that
//! snapshot, as after a compaction, so servers that join later get the state the usual way.

use std::fs::File;
use std::io::Seek as _;
use std::path::Path;

use crate::actor::Actor;
use cluster::api::EntryRange;
use cluster::error::Chain;
use cluster::identity::Peer;
use cluster::sync::blocking;
use cluster::version::Feature;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::data_dir::{self, Identity};
use super::{Core, CoreLimits, RegisterNode};
use crate::commit::Propose as _;
use crate::entry::{
    BackupRecord, CertificateRecord, NodeKind, NodeName, NodeRecord, Op, Outcome, RepoName, RestoreRecord, SnapshotFile,
};
use crate::error::{Error, Result};
use crate::raft::log::LogStore;
use crate::raft::{Entry, TypeConfig, Vote};
use crate::state::{NewGroup, State, StateCopy, StateError};

/// How much the clocks of the lost servers may have differed.
const CLOCK_SKEW_MS: u64 = 60_000;

impl Core {
    /// Prepares an empty data directory, or one that a killed restore left. Blocks.
    pub fn begin_restore(data: &Path) -> Result<()> {
        data_dir::begin(data, "restore")
    }

    /// Applies log entries to the state before them, whose objects are in the repositories. Returns the new state as a
    /// snapshot. Blocks.
    pub fn replay(data: &Path, state: File, entries: &[Entry]) -> std::result::Result<File, StateError> {
        let restored = State::open(data, 1)?;
        restored.install_snapshot(SnapshotFile { file: state })?;
        restored.apply(entries)?;
        let io = |source| StateError::Io { action: "write", path: data.to_owned(), source };
        let mut file = tempfile::tempfile_in(data).map_err(io)?;
        restored.copy()?.write(&mut file)?;
        file.rewind().map_err(io)?;
        Ok(file)
    }

    /// Installs the state whose objects are in the repositories.
    /// `lost` are the entries of the audit log that the backup lacks by its own account.
    pub async fn install_restored(
        data: &Path,
        node: &NodeName,
        group: &NewGroup,
        state: File,
        lost: Vec<EntryRange>,
    ) -> Result<()> {
        let raft = data.join("raft");
        let identity = Identity { version: 1, raft_id: group.raft_id, node: node.to_string() };
        let (dir, segment_bytes) = (raft.clone(), CoreLimits::default().segment_bytes);
        let log = blocking(move || {
            data_dir::create_identity(&dir, &identity)?;
            LogStore::open(&dir, segment_bytes).map_err(Error::internal)
        });
        let mut log = log.await.map_err(Error::internal)??;
        // As if this server had led when the log was compacted.
        let vote = Vote::new_committed(group.last.leader_id.term, group.raft_id);
        RaftLogStorage::<TypeConfig>::save_vote(&mut log, &vote).await.map_err(Error::internal)?;
        RaftLogStorage::<TypeConfig>::purge(&mut log, group.last).await.map_err(Error::internal)?;
        log.close().await.map_err(Error::internal)?;
        let data = data.to_owned();
        let installed = blocking(move || {
            let restored = State::open(&data, 1)?;
            restored.install_snapshot(SnapshotFile { file: state })?;
            if let Some((repo, missing)) = restored.missing_objects().first() {
                return Err(Error::Invalid(format!("the backup lacks {} commits of {repo}", missing.len())));
            }
            if let Some(missing) =
                restored.missing_audit_parts()?.iter().find(|missing| !lost.contains(&missing.entries()))
            {
                let first = missing.first;
                return Err(Error::Invalid(format!("the backup lacks the audit log from entry {first} on")));
            }
            Ok(())
        });
        installed.await.map_err(Error::internal)?
    }

    /// Ends the restore: from now on the directory holds a cluster. Blocks.
    pub fn finish_restore(data: &Path) -> Result<()> {
        data_dir::finish_bootstrap(data)
    }

    /// The replicated state at the last applied entry. Blocks.
    pub fn copy_state(&self) -> std::result::Result<StateCopy, StateError> {
        self.inner.proposer.state.copy()
    }

    /// The log entries that this node has received and not applied: it does not know whether a majority has them.
    pub async fn received_entries(&self) -> Result<Vec<Entry>> {
        let (mut log, applied) = (self.inner.log.clone(), self.view().applied_index());
        let read = RaftLogReader::<TypeConfig>::try_get_log_entries(&mut log, applied + 1..);
        read.await.map_err(Error::internal)
    }

    /// The rate at which this node writes backups.
    pub fn backup_bytes_per_s(&self) -> u64 {
        self.inner.options.limits.backup_bytes_per_s.get()
    }

    /// The scheduled backups of the cluster.
    pub fn backup_record(&self) -> BackupRecord {
        self.view().backup.as_ref().clone()
    }

    /// Records whether this server makes scheduled backups, if that has changed.
    pub async fn announce_schedule(&self, has_schedule: bool) {
        let node = self.node_name().clone();
        if self.view().backup_servers.contains(&node) != has_schedule {
            // Tried again a moment later if it fails.
            drop(self.writer(&Actor::Server).propose_one(Op::ScheduleBackups { node, has_schedule }).await);
        }
    }

    /// Begins a scheduled backup on this node; false if another server was faster.
    pub async fn begin_backup(&self, every_ms: u64, retry: bool) -> bool {
        let op = Op::BeginBackup { node: self.node_name().clone(), every_ms, retry };
        matches!(self.writer(&Actor::Server).propose_one(op).await, Ok(Outcome::Done))
    }

    /// Records the end of the backup that this node has begun.
    pub async fn end_backup(&self, failure: &str) {
        let op = Op::EndBackup { node: self.node_name().clone(), failure: failure.to_owned() };
        if let Err(error) = self.writer(&Actor::Server).propose_one(op).await {
            tracing::warn!(error = %Chain(&error), "the end of the backup is not recorded");
        }
    }

    /// The epoch of the cluster's revisions and targets.
    pub fn epoch(&self) -> u64 {
        self.view().epoch()
    }

    /// The revision at which a client continues that knows `revision` of an earlier epoch: it may belong to a
    /// history that was lost.
    pub fn common_revision(&self, repo: &RepoName, revision: u64, epoch: u64) -> u64 {
        let view = self.view();
        let later = view.restores.iter().filter(|restore| restore.epoch > epoch);
        // A repository that was created after the backup has nothing in common with the one of that name.
        let common = later.map(|restore| restore.revisions.get(repo).copied().unwrap_or(0));
        common.min().map_or(revision, |common| common.min(revision))
    }

    /// Puts a node's certificate on record if the lost cluster issued it after the backup that this one was
    /// restored from: the nodes return as they are. Returns whether it did.
    ///
    /// Not after the node was removed from this cluster, or got a certificate of it: then another machine may
    /// have taken over its name.
    pub async fn readmit(&self, actor: &Actor, peer: &Peer) -> Result<bool> {
        let issued_ms = u64::try_from(peer.issued().unix_timestamp_nanos() / 1_000_000).unwrap_or(0);
        let since_backup = |restore: &RestoreRecord| {
            (restore.backup_time_ms.saturating_sub(CLOCK_SKEW_MS)..=restore.restored_time_ms).contains(&issued_ms)
        };
        let (Ok(name), Ok(subcluster)) = (peer.node.parse::<NodeName>(), peer.subcluster.parse::<RepoName>()) else {
            return Ok(false);
        };
        let view = self.view();
        let Some(restore) = view.restores.iter().find(|restore| since_backup(restore)) else { return Ok(false) };
        if !view.targets.contains_key(&subcluster) {
            return Ok(false);
        }
        let certificate = CertificateRecord {
            // Only the lost cluster knew it.
            serial: String::new(),
            fingerprint: peer.fingerprint.to_string(),
            issued_time_ms: issued_ms,
            not_after_time_ms: u64::try_from(peer.not_after.unix_timestamp()).unwrap_or(0) * 1000,
        };
        match self.node(&name) {
            Ok(known) if known.subcluster != subcluster => return Ok(false),
            Ok(known) if known.certificates.iter().any(|known| known.issued_time_ms > restore.restored_time_ms) => {
                return Ok(false);
            }
            Ok(_) => self.certificate_issued(actor, &name, certificate).await?,
            // Only from then on are removals on record.
            Err(_) if !self.supports(Feature::Epochs) || self.inner.proposer.state.was_removed(&name)? => {
                return Ok(false);
            }
            Err(_) => {
                let record = NodeRecord {
                    name: name.clone(),
                    subcluster,
                    kind: NodeKind::Client,
                    raft_id: None,
                    address: None,
                    joined_time_ms: issued_ms,
                    certificates: vec![certificate],
                };
                self.register_node(actor, RegisterNode { record, token: None }).await?;
            }
        }
        tracing::info!(node = %name, "a node returned whose certificate is newer than the restored backup");
        Ok(true)
    }
}
