//! Turns the state in a backup into the first state of a restored cluster.
//!
//! Users, repositories, revisions and nodes stay as they were. What belonged to the lost cluster's group of
//! servers does not:
//! * The restored server is the only member, with a Raft id that no other ever had. So no message of an old
//!   member is taken for one of the new group.
//! * Other servers become nodes without a server: their agents and daemons go on, and they can join again.
//! * Targets get serials of a new [epoch](ec_wire::epoch), which every node takes for newer than its own.
//! * One-time tokens are removed: some may have been used since the backup.
//! * The cluster clock continues where the backup has it, as after a shutdown. Tokens end by their dates. Advancing it
//!   by a wall clock that is ahead would remove them for good.
//! * Rollouts and confirmations are paused, and a maintenance is forgotten.
//! * With a [`NewCa`], all tokens, certificates and keys of nodes end, and the secrets are encrypted again.
//! * The restored backup is the newest on record, unless the cluster has a new CA, which that backup lacks.
//! * The audit log continues with an entry about the restore.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter};

use ec_wire::{AuditEntry, AuditResult, epoch};

use super::apply::AuditState;
use super::db::StateError;
use super::records::{damaged, decode, encode};
use super::snapshot::{Checksummed, RecordsError, read_records, write_end, write_head, write_record};
use super::{keys, load};
use crate::entry::before_pins::{RevertsRecord, RolloutRecord};
use crate::entry::{
    CertificateRecord, MemberRecord, NodeKind, NodeName, NodeRecord, PoolRecord, RepoName, RepoRecord, RestoreRecord,
    RolloutsRecord, TargetRecord, rfc3339, versions,
};
use crate::raft::{LogId, RaftNode, SnapshotMeta, StoredMembership, log_id};
use crate::secret_key::Key;

/// The state in a backup, as far as the new server needs to know it.
pub struct OldState {
    version: u32,
    last: LogId,
    clock_ms: u64,
    highest_raft_id: u64,
    restores: Vec<RestoreRecord>,
    audit: AuditState,
    /// The newest revisions.
    pub heads: BTreeMap<RepoName, u64>,
    nodes: BTreeMap<NodeName, NodeRecord>,
    /// The subclusters.
    pub subclusters: Vec<RepoName>,
    /// The rollouts and confirmations that the restore pauses, for people.
    pub pending: Vec<String>,
    /// Set this to restore the cluster under another CA.
    pub new_ca: Option<NewCa>,
}

/// The keys of the secrets: those of the backup, of which a rotation has two, and that of the restored cluster.
pub struct NewCa {
    pub former: Vec<Key>,
    pub key: Key,
}

impl NewCa {
    /// What the new CA makes of a record; `None` if it does not concern it.
    fn changed(&self, key: &[u8], value: &[u8]) -> Result<Option<Change>, StateError> {
        let dropped =
            [keys::AUTHORITY, keys::REFUSED, keys::NODE_KEYS, keys::TOKENS, keys::TOKEN_LIMITS, keys::TOKEN_PARENTS];
        if dropped.iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(Some(Change::Drop));
        }
        if key.starts_with(keys::POOLS) {
            let mut pool: PoolRecord = decode(key, value)?;
            pool.end_tokens_with_ca();
            return Ok(Some(Change::To(encode(&pool))));
        }
        let Some(id) = keys::sealed_id(key) else { return Ok(None) };
        let sealed: Vec<u8> = decode(key, value)?;
        // A value that could not be decrypted before stays as it is.
        let Some(secret) = self.former.iter().find_map(|former| former.open(&id, &sealed)) else { return Ok(None) };
        let sealed = self.key.seal(&id, &secret).map_err(|error| damaged(key, error))?;
        Ok(Some(Change::To(encode(&sealed))))
    }
}

/// The server that the restored cluster begins with.
pub struct FirstServer {
    pub name: NodeName,
    pub subcluster: RepoName,
    pub address: String,
    pub certificate: CertificateRecord,
}

/// Where the new group's log begins, and who votes in it.
pub struct NewGroup {
    pub(crate) raft_id: u64,
    pub epoch: u64,
    pub(crate) last: LogId,
}

impl OldState {
    /// Reads the state of a backup. Leaves the file at its beginning. Blocks.
    pub fn read(file: &mut File) -> Result<Self, RecordsError> {
        let mut old = Self {
            version: ec_wire::version::FIRST,
            last: log_id(0, 0, 0),
            clock_ms: 0,
            highest_raft_id: 0,
            restores: Vec::new(),
            audit: AuditState::default(),
            heads: BTreeMap::new(),
            nodes: BTreeMap::new(),
            subclusters: Vec::new(),
            pending: Vec::new(),
            new_ca: None,
        };
        let meta = read_records(file, |key, value| old.take(key, value))?;
        if let Some(last) = meta.last_log_id {
            old.last = last;
        }
        let members = meta.last_membership.membership().nodes().map(|(id, _)| *id);
        old.highest_raft_id = members.chain([old.highest_raft_id]).max().unwrap_or(0);
        Ok(old)
    }

    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), StateError> {
        match key {
            keys::FORMAT => self.version = decode(key, value)?,
            keys::CLOCK => self.clock_ms = decode(key, value)?,
            keys::RAFT_IDS => self.highest_raft_id = decode(key, value)?,
            keys::RESTORES => self.restores = decode(key, value)?,
            keys::AUDIT => self.audit = decode(key, value)?,
            keys::REVERTS if !decode::<RevertsRecord>(key, value)?.is_empty() => {
                self.pending.push("confirmations and reverts: `eccfg doctor` lists them".to_owned());
            }
            _ if key.starts_with(keys::OLD_ROLLOUTS) && decode::<RolloutRecord>(key, value)?.running().is_some() => {
                let subcluster = load::repo_name(key, keys::OLD_ROLLOUTS)?;
                self.pending.push(format!("the rollout in {subcluster}: `eccfg rollout --repo {subcluster}` shows it"));
            }
            _ if key.starts_with(keys::ROLLOUTS) => {
                let record: RolloutsRecord = decode(key, value)?;
                self.pending.extend(record.pending(&load::repo_name(key, keys::ROLLOUTS)?));
            }
            _ if key.starts_with(keys::REPOS) => {
                let record: RepoRecord = decode(key, value)?;
                self.heads.insert(load::repo_name(key, keys::REPOS)?, record.head.revision);
            }
            _ if key.starts_with(keys::TARGETS) => self.subclusters.push(load::repo_name(key, keys::TARGETS)?),
            _ if key.starts_with(keys::NODES) => {
                let record: NodeRecord = decode(key, value)?;
                self.nodes.insert(record.name.clone(), record);
            }
            _ => {}
        }
        Ok(())
    }

    /// The subcluster of a node that the backup has.
    pub fn subcluster_of(&self, node: &NodeName) -> Option<&RepoName> {
        self.nodes.get(node).map(|record| &record.subcluster)
    }

    /// Writes the restored cluster's first state as a snapshot. `old` is the file that this was read from.
    /// Blocks.
    pub fn restore(
        &self,
        old: &mut File,
        new: &mut File,
        server: &FirstServer,
        (backup_time_ms, now_ms): (u64, u64),
    ) -> Result<NewGroup, RecordsError> {
        let earlier = self.restores.last().map_or(0, |restore| restore.epoch);
        let epoch = epoch::next(now_ms, earlier);
        let raft_id = epoch.max(self.highest_raft_id + 1);
        let last = log_id(self.last.leader_id.term + 1, raft_id, self.last.index + 1);
        let group = NewGroup { raft_id, epoch, last };
        let members =
            BTreeMap::from([(raft_id, RaftNode { name: server.name.to_string(), address: server.address.clone() })]);
        let membership = openraft::Membership::new(vec![[raft_id].into()], members).map_err(io::Error::other)?;
        let last_membership = StoredMembership::new(Some(last), membership);
        let mut out = Checksummed { inner: BufWriter::new(new), crc: 0 };
        let meta = SnapshotMeta { last_log_id: Some(last), last_membership: last_membership.clone() };
        write_head(&mut out, self.version, &meta)?;
        let mut write = |key: &[u8], value: &[u8]| {
            write_record(&mut out, key, value).map_err(|source| StateError::Io {
                action: "write",
                path: "the restored state".into(),
                source,
            })
        };
        read_records(old, |key, value| match self.changed(key, value, server, epoch)? {
            Change::Keep => write(key, value),
            Change::Drop => Ok(()),
            Change::To(value) => write(key, &value),
        })?;
        let restore = RestoreRecord { epoch, backup_time_ms, restored_time_ms: now_ms, revisions: self.heads.clone() };
        let restores: Vec<&RestoreRecord> = self.restores.iter().chain([&restore]).collect();
        write(keys::APPLIED, &encode(&Some(last)))?;
        write(keys::MEMBERS, &serde_json::to_vec(&last_membership).map_err(io::Error::from)?)?;
        write(keys::RAFT_IDS, &encode(&raft_id))?;
        write(keys::CLOCK, &encode(&self.clock_ms))?;
        write(keys::RESTORES, &encode(&restores))?;
        write(&keys::member(&server.name), &encode(&member(server, raft_id)))?;
        write(&keys::node(&server.name), &encode(&self.node(server, raft_id, now_ms)))?;
        if self.new_ca.is_none() {
            write(keys::BACKUP_TAKEN, &encode(&backup_time_ms))?;
        }
        if self.version >= versions::ACCOUNTS {
            let mut audit = self.audit.clone();
            let mut entry = entry(server, backup_time_ms, now_ms);
            if self.new_ca.is_some() {
                entry.detail += ", with a new CA";
            }
            let line = audit.newest.append(&entry);
            write(&keys::audit(audit.newest.number), line.as_bytes())?;
            write(keys::AUDIT, &encode(&audit))?;
        }
        write_end(&mut out)?;
        out.inner.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        Ok(group)
    }

    /// What becomes of a record in this epoch.
    fn changed(&self, key: &[u8], value: &[u8], server: &FirstServer, epoch: u64) -> Result<Change, StateError> {
        let written_anew =
            [keys::APPLIED, keys::MEMBERS, keys::RAFT_IDS, keys::CLOCK, keys::RESTORES, keys::PIN, keys::AUDIT];
        let dropped = [
            keys::DESIRED_MEMBERS,
            keys::NODE_TOKENS,
            keys::INVITATIONS,
            keys::INVITATION_TOKENS,
            keys::UPLOADS,
            keys::BACKUP,
            keys::REBUILDS,
            keys::MAINTENANCE,
        ];
        if written_anew.contains(&key) || dropped.iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(Change::Drop);
        }
        if let Some(new_ca) = &self.new_ca
            && let Some(change) = new_ca.changed(key, value)?
        {
            return Ok(change);
        }
        if key.starts_with(keys::NODES) {
            let node: NodeRecord = decode(key, value)?;
            return Ok(if node.name == server.name { Change::Drop } else { Change::To(encode(&self.client(node))) });
        }
        if key.starts_with(keys::TARGETS) {
            let mut target: TargetRecord = decode(key, value)?;
            target.serial = epoch::renewed(target.serial, epoch);
            return Ok(Change::To(encode(&target)));
        }
        if key.starts_with(keys::ROLLOUTS) {
            let mut record: RolloutsRecord = decode(key, value)?;
            record.begin_epoch(epoch, self.clock_ms);
            return Ok(Change::To(encode(&record)));
        }
        if key.starts_with(keys::OLD_ROLLOUTS) {
            let mut record: RolloutRecord = decode(key, value)?;
            record.begin_epoch(epoch, self.clock_ms);
            return Ok(Change::To(encode(&record)));
        }
        if key == keys::REVERTS {
            let mut record: RevertsRecord = decode(key, value)?;
            record.pause();
            return Ok(Change::To(encode(&record)));
        }
        Ok(Change::Keep)
    }

    /// The record of a node other than the new server.
    fn client(&self, mut node: NodeRecord) -> NodeRecord {
        if self.new_ca.is_some() {
            for certificate in &mut node.certificates {
                certificate.not_after_time_ms = CertificateRecord::ENDED_WITH_CA;
            }
        }
        NodeRecord { kind: NodeKind::Client, raft_id: None, address: None, ..node }
    }

    /// The record of the new server. Its machine may be the one that had the name, whose daemons go on with
    /// their certificate.
    fn node(&self, server: &FirstServer, raft_id: u64, now_ms: u64) -> NodeRecord {
        let old = self.nodes.get(&server.name);
        // A record has four certificates at most.
        let certificates = old.iter().flat_map(|old| old.certificates.iter().rev().take(3).rev()).cloned();
        NodeRecord {
            name: server.name.clone(),
            subcluster: server.subcluster.clone(),
            kind: NodeKind::Server,
            raft_id: Some(raft_id),
            address: Some(server.address.clone()),
            joined_time_ms: now_ms,
            certificates: certificates.chain([server.certificate.clone()]).collect(),
        }
    }
}

/// What becomes of a record.
enum Change {
    Keep,
    Drop,
    To(Vec<u8>),
}

/// The entry of the audit log about the restore.
fn entry(server: &FirstServer, backup_time_ms: u64, now_ms: u64) -> AuditEntry {
    AuditEntry {
        number: 0,
        time: rfc3339(now_ms),
        user: format!("node:{}", server.name),
        token: None,
        from: String::new(),
        action: "cluster.restore".into(),
        on: String::new(),
        revisions: BTreeMap::new(),
        result: AuditResult::Done,
        detail: format!("from the backup of {}", rfc3339(backup_time_ms)),
        count: 1,
    }
}

fn member(server: &FirstServer, raft_id: u64) -> MemberRecord {
    MemberRecord {
        node: server.name.clone(),
        raft_id,
        address: server.address.clone(),
        voter: true,
        key_sha256: [0; 32],
        token: String::new(),
        token_sha256: [0; 32],
        replacement_token: None,
    }
}
