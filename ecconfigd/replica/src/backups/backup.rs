//! What backups need of the core: a copy of its state, their schedule, and the nodes that return after a restore.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::Peer;
use ec_wire::NodeRole;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use openraft::storage::RaftLogReader;

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::{CONFIG_FILE, Core, RegisterNode};
use crate::entry::{
    BackupRecord, CertificateRecord, NodeKind, NodeName, NodeRecord, Op, Outcome, RepoName, RestoreRecord,
};
use crate::error::{Error, Result};
use crate::peer::{Method, Refusal, RefusalCode};
use crate::raft::{Entry, TypeConfig};
use crate::state::{StateCopy, StateError};

/// How much the clocks of the lost servers may have differed.
const CLOCK_SKEW_MS: u64 = 60_000;
/// A backup is made without the settings of a server that does not answer within this time.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state as backups read it, and the records of their schedule.
#[derive(Clone, Copy)]
pub struct Backups<'a> {
    core: &'a Core,
}

impl Core {
    pub fn backups(&self) -> Backups<'_> {
        Backups { core: self }
    }
}

impl Backups<'_> {
    /// The replicated state at the last applied entry. Blocks.
    pub fn copy_state(self) -> std::result::Result<StateCopy, StateError> {
        self.core.inner.proposer.state.copy()
    }

    /// The log entries that this node has received and not applied: it does not know whether a majority has them.
    pub async fn received_entries(self) -> Result<Vec<Entry>> {
        let (mut log, applied) = (self.core.inner.log.clone(), self.core.view().applied_index());
        let read = RaftLogReader::<TypeConfig>::try_get_log_entries(&mut log, applied + 1..);
        read.await.map_err(Error::internal)
    }

    /// The text of `ecconfigd.toml` on this server and on those that answer, by node.
    pub async fn settings(self) -> BTreeMap<String, String> {
        let client = self.core.inner.client.as_ref();
        let calls = self.core.other_members().into_iter().map(|target| async move {
            let text = client?.call(&target, Method::SETTINGS, Bytes::new(), SETTINGS_TIMEOUT).await.ok()?;
            Some((target.node, String::from_utf8_lossy(&text).into_owned()))
        });
        let own = self.own_settings().await.ok().map(|text| (self.core.node_name().to_string(), text));
        futures::future::join_all(calls).await.into_iter().flatten().chain(own).collect()
    }

    /// Answers [`Method::SETTINGS`]. The URL of a webhook may be a secret.
    pub(crate) async fn serve_settings(self, caller: u64) -> Result<Bytes, Refusal> {
        if !self.core.inner.proposer.raft.voter_ids().any(|id| id == caller) {
            return Err(Refusal::new(RefusalCode::NotMember, "only voters make backups"));
        }
        self.own_settings().await.map(Bytes::from).map_err(Refusal::failed)
    }

    async fn own_settings(self) -> std::io::Result<String> {
        let path = self.core.data_dir().join(CONFIG_FILE);
        blocking(move || ec_daemon::os::files::read_text(&path)).await?
    }

    /// The rate at which this node writes backups.
    pub fn bytes_per_s(self) -> u64 {
        self.core.inner.options.limits.backup_bytes_per_s.get()
    }

    /// The scheduled backups of the cluster.
    pub fn record(self) -> BackupRecord {
        self.core.view().backup.as_ref().clone()
    }

    /// Records whether this server makes scheduled backups, if that has changed.
    pub async fn announce_schedule(self, has_schedule: bool) {
        let node = self.core.node_name().clone();
        if self.core.view().backup_servers.contains(&node) != has_schedule {
            // Tried again a moment later if it fails.
            drop(self.core.writer(&Actor::Server).propose_one(Op::ScheduleBackups { node, has_schedule }).await);
        }
    }

    /// Begins a scheduled backup on this node; false if another server was faster.
    pub async fn begin(self, every_ms: u64, retry: bool) -> bool {
        let op = Op::BeginBackup { node: self.core.node_name().clone(), every_ms, retry };
        matches!(self.core.writer(&Actor::Server).propose_one(op).await, Ok(Outcome::Done))
    }

    /// Records the end of the backup that this node has begun.
    pub async fn end(self, failure: &str) {
        let op = Op::EndBackup { node: self.core.node_name().clone(), failure: failure.to_owned() };
        if let Err(error) = self.core.writer(&Actor::Server).propose_one(op).await {
            tracing::warn!(error = %Chain(&error), "the end of the backup is not recorded");
        }
    }

    /// Puts a node's certificate on record if the lost cluster issued it after the backup that this one was
    /// restored from: the nodes return as they are. Returns whether it did.
    ///
    /// Not after the node was removed from this cluster, or got a certificate of it: then another machine may
    /// have taken over its name. Nor after the node has returned with a newer certificate: then this one is a copy.
    pub async fn readmit(self, actor: &Actor, peer: &Peer) -> Result<bool> {
        let issued_ms = u64::try_from(peer.issued().as_millisecond()).unwrap_or(0);
        let since_backup = |restore: &RestoreRecord| {
            (restore.backup_time_ms.saturating_sub(CLOCK_SKEW_MS)..=restore.restored_time_ms).contains(&issued_ms)
        };
        let (Ok(name), Ok(subcluster)) = (peer.node.parse::<NodeName>(), peer.subcluster.parse::<RepoName>()) else {
            return Ok(false);
        };
        let view = self.core.view();
        // Whoever has the key of the old CA could forge such a certificate.
        if view.is_ca_ending(&peer.issuer.0) || view.has_ca_ended(&peer.issuer.0) {
            return Ok(false);
        }
        if view.is_refused(peer) {
            return Ok(false);
        }
        let Some(restore) = view.restores.iter().find(|restore| since_backup(restore)) else { return Ok(false) };
        if !view.targets.contains_key(&subcluster) {
            return Ok(false);
        }
        let certificate = CertificateRecord {
            // Only the lost cluster knew it.
            serial: String::new(),
            fingerprint: peer.fingerprint.to_string(),
            issued_time_ms: issued_ms,
            not_after_time_ms: u64::try_from(peer.not_after.as_second()).unwrap_or(0) * 1000,
        };
        match self.core.nodes().get(&name) {
            Ok(known) if known.subcluster != subcluster => return Ok(false),
            Ok(known) if known.certificates.iter().any(|known| known.issued_time_ms > restore.restored_time_ms) => {
                return Ok(false);
            }
            // A later enrolment has ended it. Certificates have whole seconds.
            Ok(known) if known.kind == NodeKind::Client && issued_ms / 1000 < known.joined_time_ms / 1000 => {
                return Ok(false);
            }
            Ok(known) if has_returned_with_newer(&known, &certificate) => return Ok(false),
            // The restored server has taken over this name. A renewal by the lost one would end the new server's key.
            Ok(known) if known.kind == NodeKind::Server && peer.role != NodeRole::Client && peer.has_expired() => {
                return Ok(false);
            }
            Ok(_) => self.core.nodes().certificate_issued(actor, &name, certificate).await?,
            // The lost cluster may have removed it, and no command bars a name that is not on record.
            Err(_) if peer.has_expired() => return Ok(false),
            // It would be in no pool. Its token admits it under a new name.
            Err(_) if view.is_named_by_pool(&name) => return Ok(false),
            Err(_) if self.core.inner.proposer.state.was_removed(&name)? => {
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
                self.core.nodes().register(actor, RegisterNode { record, token: None }).await?;
            }
        }
        tracing::info!(node = %name, "a node returned whose certificate is newer than the restored backup");
        Ok(true)
    }
}

/// Whether another certificate of the node was readmitted that is at least as new. Only readmitted ones lack a serial.
fn has_returned_with_newer(node: &NodeRecord, certificate: &CertificateRecord) -> bool {
    let readmitted = node.certificates.iter().filter(|known| known.serial.is_empty());
    let mut others = readmitted.filter(|known| known.fingerprint != certificate.fingerprint);
    others.any(|other| other.issued_time_ms >= certificate.issued_time_ms)
}
