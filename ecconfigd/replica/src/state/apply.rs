//! Applying log entries to the state.
//!
//! Invariants:
//! * The result depends only on the entry and the state before it: on no clock, no randomness and no hash
//!   map's order.
//! * A failure that all replicas share becomes the operation's [`Outcome`]. A failure of this node, such as a
//!   disk error, fails the whole batch, and nothing of it becomes visible.
//! * All writes go through [`HashedTable`], which adds them to the running hash. The hash covers their order,
//!   so that is part of the format, too.
//! * Entries of a consistent log keep the invariants of the state: see [`check_invariant`].

mod accounts;
mod alerts;
mod audit;
mod authority;
mod backup;
mod before_pins;
mod continuity;
mod delegation;
mod diagnosis;
mod ended_logins;
mod files_only;
mod invitations;
mod join_tokens;
mod maintenance;
mod node_keys;
mod nodes;
mod password_accounts;
mod people;
mod pools;
mod rollouts;
mod secrets;
mod sources;
mod subclusters;
mod timeline;
mod token_parents;
mod token_uses;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ec_wire::released_texts::WriteRefusal;
use openraft::EntryPayload;
use redb::{ReadableTable, Table, WriteTransaction};
use repos::{Oid, RefName};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::db::{Pending, State, StateError, TABLE};
use super::inline::Unpacked;
use super::keys;
use super::load::open_store;
use super::records::{decode, encode, scan_table};
use super::view::{RepoView, View};
use crate::entry::{
    ActorRecord, Applied, ChangeSet, Head, IdempotencyKey, NodeTokenRecord, Op, Outcome, PackSource, Proposal,
    RepoName, RepoRecord, RepoUpdate, RevisionRecord, TokenRecord, UploadId, versions,
};
use crate::raft::Entry;
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::watch::{Event, SubclusterTargets};
pub(super) use audit::AuditState;
pub(crate) use audit::MAX_TEXT_BYTES as MAX_AUDIT_TEXT_BYTES;

// These limits are part of the format: all replicas must refuse and remove alike.

/// Idempotency keys that are kept; the oldest are removed first.
pub const IDEMPOTENCY_KEYS: u64 = 10_000;
/// Concurrent uploads.
pub const MAX_UPLOADS: usize = 32;
pub const MAX_UPLOAD_BYTES: u64 = 2 << 30;
/// An upload without a new chunk for so long is removed.
const UPLOAD_TIMEOUT_MS: u64 = 10 * 60 * 1000;

/// A pack that arrives in chunks. Its file holds the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The length so far.
    pub bytes: u64,
    /// The cluster clock of the newest chunk.
    pub clock_ms: u64,
}

/// The answer that is stored under an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotentAnswer {
    /// The digest of the request.
    pub fingerprint: [u8; 16],
    /// The heads of the request's repositories, and whether it moved them.
    pub answer: BTreeMap<RepoName, (Head, bool)>,
}

/// What follows from applying entries, once their transaction is committed.
#[derive(Default)]
pub struct Effects {
    /// New revisions, in order, for watchers.
    pub events: Vec<Arc<Event>>,
    /// New targets by subcluster, for watchers.
    pub targets: BTreeMap<RepoName, SubclusterTargets>,
    /// Repositories that were deleted, and not created again.
    pub deleted: BTreeSet<RepoName>,
    /// Watchers have to learn the new epoch, which they do when they connect.
    pub(crate) is_new_epoch: bool,
    /// The running hash after each entry.
    pub(super) hashes: Vec<(u64, super::Hash)>,
    /// The last entry had a tick: the table is to be hashed as it is after that entry.
    pub(super) digest: bool,
}

/// Asserts an invariant of the replicated state in tests and simulations. In service a violation means that
/// this replica has diverged from the others. That is logged, and applying goes on: the comparison of digests
/// finds and repairs the replica, which a panic at the same entry after every start would prevent.
fn check_invariant(holds: bool, invariant: impl FnOnce() -> String) {
    if !holds {
        let invariant = invariant();
        tracing::error!(%invariant, "this node's state violates an invariant");
        debug_assert!(holds, "{invariant}");
    }
}

/// The state's table, with a running hash of all writes.
struct HashedTable<'t> {
    inner: Table<'t, &'static [u8], &'static [u8]>,
    hash: Sha256,
}

impl HashedTable<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.hash_write(1, key, value);
        self.inner.insert(key, value)?;
        Ok(())
    }

    fn put_record<T: Serialize>(&mut self, key: &[u8], record: &T) -> Result<(), StateError> {
        self.put(key, &encode(record))
    }

    /// Writes a record that must not exist yet.
    fn create_record<T: Serialize>(&mut self, key: &[u8], record: &T) -> Result<(), StateError> {
        let value = encode(record);
        self.hash_write(1, key, &value);
        let replaced = self.inner.insert(key, value.as_slice())?.is_some();
        check_invariant(!replaced, || format!("only one entry creates the record {}", key.escape_ascii()));
        Ok(())
    }

    /// Removes a record and returns whether it existed. The hash covers the attempt in both cases.
    fn remove(&mut self, key: &[u8]) -> Result<bool, StateError> {
        self.hash_write(0, key, &[]);
        Ok(self.inner.remove(key)?.is_some())
    }

    fn hash_write(&mut self, kind: u8, key: &[u8], value: &[u8]) {
        self.hash.update([kind]);
        self.hash.update((key.len() as u64).to_le_bytes());
        self.hash.update(key);
        self.hash.update((value.len() as u64).to_le_bytes());
        self.hash.update(value);
    }

    fn get<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StateError> {
        self.inner.get(key)?.map(|value| decode(key, value.value())).transpose()
    }

    fn contains(&self, key: &[u8]) -> Result<bool, StateError> {
        Ok(self.inner.get(key)?.is_some())
    }

    fn keys(&self, prefix: &[u8]) -> Result<Vec<Vec<u8>>, StateError> {
        scan_table(&self.inner, prefix, |key, _| Ok(key.to_vec()))
    }

    fn scan<T: serde::de::DeserializeOwned>(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, T)>, StateError> {
        scan_table(&self.inner, prefix, |key, value| Ok((key.to_vec(), decode(key, value)?)))
    }
}

/// Applies entries in a transaction. Returns an answer per entry, the view after them, and the effects.
///
/// Before: the caller holds the apply lock, and `write` reads the state that `state.view()` shows. After:
/// unless it was given no entries, it has applied at least one. It stops after an entry with a tick, whose
/// state is to be hashed; the caller commits and calls again with the rest. After an error the caller drops
/// the transaction.
pub(super) fn apply(
    state: &State,
    write: &WriteTransaction,
    pending: &mut Pending,
    entries: &[Entry],
    unpacked: &Unpacked,
) -> Result<(Vec<Applied>, View, Effects), StateError> {
    let mut view = state.view().as_ref().clone();
    let mut effects = Effects::default();
    let mut answers = Vec::with_capacity(entries.len());
    let mut table = HashedTable { inner: write.open_table(TABLE)?, hash: Sha256::new() };
    for entry in entries {
        // openraft applies each entry once and in order. Should it ever repeat one, the state must not
        // change.
        if view.applied.is_some_and(|applied| entry.log_id.index <= applied.index) {
            answers.push(Applied::default());
            continue;
        }
        answers.push(apply_entry(state, &mut table, &mut view, pending, &mut effects, entry, unpacked)?);
        effects.hashes.push((entry.log_id.index, view.hash));
        if effects.digest {
            break;
        }
    }
    view.at = super::view::instant(state.environment());
    Ok((answers, view, effects))
}

fn apply_entry(
    state: &State,
    table: &mut HashedTable<'_>,
    view: &mut View,
    pending: &mut Pending,
    effects: &mut Effects,
    entry: &Entry,
    unpacked: &Unpacked,
) -> Result<Applied, StateError> {
    // The running hash is a chain: the previous value, the log id, then every write of this entry.
    table.hash = Sha256::new();
    table.hash.update(view.hash);
    table.hash.update(entry.log_id.index.to_le_bytes());
    table.hash.update(entry.log_id.leader_id.term.to_le_bytes());
    let answer = match &entry.payload {
        EntryPayload::Blank => Applied::default(),
        EntryPayload::Membership(membership) => {
            view.membership = crate::raft::StoredMembership::new(Some(entry.log_id), membership.clone());
            let json = serde_json::to_vec(&view.membership).expect("a membership of names and numbers is JSON");
            table.put(keys::MEMBERS, &json)?;
            Applied::default()
        }
        EntryPayload::Normal(command) => {
            let proposal = command.decode()?;
            let mut entry = Applying {
                state,
                index: entry.log_id.index,
                term: entry.log_id.leader_id.term,
                unpacked,
                table,
                view,
                pending,
                effects,
                proposal: &proposal,
                moved: BTreeSet::new(),
                skipped: BTreeMap::new(),
                new_policies: BTreeSet::new(),
                is_outdated: false,
                refused_packs: BTreeMap::new(),
                origin: None,
            };
            entry.run()?
        }
    };
    // Replicas compare the hash at this index, so it does not cover itself and the log id's record.
    view.applied = Some(entry.log_id);
    view.hash = table.hash.clone().finalize().into();
    table.inner.insert(keys::HASH, view.hash.as_slice())?;
    table.inner.insert(keys::APPLIED, encode(&view.applied).as_slice())?;
    Ok(answer)
}

/// A proposal that is being applied.
struct Applying<'a, 't> {
    state: &'a State,
    index: u64,
    term: u64,
    unpacked: &'a Unpacked,
    table: &'a mut HashedTable<'t>,
    view: &'a mut View,
    pending: &'a mut Pending,
    effects: &'a mut Effects,
    proposal: &'a Proposal,
    /// Repositories whose head or frozen state this entry changed, and with it the targets that contain them.
    moved: BTreeSet<RepoName>,
    /// The revisions that become stable without a rollout, by subcluster.
    skipped: BTreeMap<RepoName, crate::entry::Heads>,
    /// Up to version 6: the subclusters that have had no rollouts before this entry.
    new_policies: BTreeSet<RepoName>,
    /// A record of rollouts is newer than the entry expects, so it changes none of them.
    is_outdated: bool,
    /// Repositories whose pack was refused, and why. Later changes of them in this entry are refused, too.
    refused_packs: BTreeMap<RepoName, String>,
    /// Who causes the next operation.
    origin: Option<&'a ActorRecord>,
}

impl Applying<'_, '_> {
    fn run(&mut self) -> Result<Applied, StateError> {
        // A new leader's clock may be behind. The cluster clock then stands still until it has caught up.
        if self.proposal.clock_ms > self.view.clock_ms {
            self.view.clock_ms = self.proposal.clock_ms;
            let clock = encode(&self.view.clock_ms);
            self.table.put(keys::CLOCK, &clock)?;
        }
        let proposal = self.proposal;
        for op in &proposal.ops {
            self.is_outdated |= self.expects_older(op)?;
        }
        let mut outcomes = Vec::with_capacity(proposal.ops.len());
        for op in &proposal.ops {
            let description = self.describe_before(op)?;
            let outcome = self.op(op)?;
            match op {
                Op::By(origin) => self.origin = Some(origin),
                op => self.audit(op, description, &outcome)?,
            }
            outcomes.push(outcome);
        }
        // After all operations, so that a target changes once per entry.
        self.update_targets()?;
        Ok(Applied(outcomes))
    }

    fn op(&mut self, op: &Op) -> Result<Outcome, StateError> {
        match op {
            Op::InitCluster { cluster } => self.init_cluster(cluster),
            Op::CreateRepo { repo, head_ref } => self.create_repo(repo, head_ref),
            Op::Pack { repo, source } => self.pack(repo, source),
            Op::Change(change) => self.change(change),
            Op::UploadChunk { upload, offset, attachment } => self.upload_chunk(*upload, *offset, *attachment),
            Op::AbortUpload { upload } => self.remove_upload(*upload),
            Op::PutUser(user) => self.put_user(user),
            Op::DeleteUser { name } => self.delete_user(name),
            Op::PutToken(token) => self.put_token(token),
            Op::DeleteToken { id } => self.revoke_token(id),
            Op::PutNodeToken(token) => self.put_node_token(token),
            Op::JoinToken(change) => self.change_join_token(change),
            Op::Invitation(change) => self.change_invitation(change),
            Op::Pool(change) => self.change_pool(change),
            Op::RegisterNode { record, token } => self.register_node(record, token.as_deref()),
            Op::AddCertificate { node, certificate } => self.add_certificate(node, certificate),
            Op::Trust(change) => self.change_trust(change),
            Op::Authority(change) => self.change_authority(change),
            Op::Secret(change) => self.change_secrets(change),
            Op::PutReport(report) => self.put_report(report),
            Op::Tick => self.tick(),
            Op::Freeze { repo, frozen } => self.freeze(repo, *frozen),
            Op::CopyRepo { from, to } => self.copy_repo(from, to),
            Op::PinLeader { node } => self.pin_leader(node),
            Op::UnpinLeader { node } => self.unpin_leader(node),
            Op::PutMember(member) => self.put_member(member.clone()),
            Op::Join { record, voter, key_sha256, token } => self.join(record, *voter, *key_sha256, token),
            Op::SetVoter { node, voter } => self.set_voter(node, *voter),
            Op::RemoveNode { node } => self.remove_node(node),
            Op::MoveNode { node, to } => self.move_node(node, to),
            Op::AllowReplace { node, token } => self.allow_replace(node, token),
            Op::SetAddress { node, raft_id, address } => self.set_address(node, *raft_id, address),
            Op::RebuildMember { node, former, run, lost } => self.rebuild_member(node, *former, *run, lost),
            Op::BeginEpoch { after, renumbers } => self.begin_epoch(*after, *renumbers),
            Op::RaiseVersion { version, members, global } => self.raise_version(*version, members, *global),
            Op::SetMaintenance { expected, progress, .. } => self.set_maintenance(*expected, progress.clone()),
            Op::SetFilesOnly { user, is_files_only } => self.set_files_only(user, *is_files_only),
            Op::UseToken { id, day } => self.use_token(id, *day),
            Op::Source(change) => self.change_source(change),
            Op::SetAuditor { user, is_auditor } => self.set_auditor(user, *is_auditor),
            Op::Diagnosis(change) => self.change_diagnosis(change),
            Op::Alerts(changes) => self.change_alerts(changes),
            Op::RecordCommand(command) => self.record_command(command),
            Op::SetRollout { subcluster, expected, record, target } => {
                self.set_old_rollout(subcluster, *expected, record.as_deref(), target.as_ref())
            }
            Op::SetReverts { expected, record } => self.set_reverts(*expected, record),
            Op::SetRollouts { subcluster, expected, record, stable } => {
                self.set_rollouts(subcluster, *expected, record, stable)
            }
            Op::SkipRings { subcluster, from, to } => Ok(self.skip_rings(subcluster, from, to)),
            Op::PutReplacement { subcluster, record } => self.put_replacement(subcluster, record),
            Op::Announce { announcement, is_withdrawn } => self.announce(announcement, *is_withdrawn),
            Op::SetCarried { subcluster, record, .. } => self.set_carried(subcluster, record),
            Op::SetAffectedNodes { subcluster, record } => self.set_affected_nodes(subcluster, record),
            // They only say something about the audit log.
            Op::By(_) | Op::Audit(_) => Ok(Outcome::Done),
            Op::PutAccount { user, account, create } => self.put_account(user, account, *create),
            Op::SetPassword { user, password_hash } => self.set_password(user, password_hash),
            Op::PutGroup { name, grant } => self.put_group(name, grant),
            Op::DeleteGroup { name } => self.delete_group(name),
            Op::People(change) => self.change_people(change),
            Op::PutLimitedToken { token, limit } => self.put_limited_token(token, limit),
            Op::BeginBackup { node, every_ms, retry } => self.begin_backup(node, *every_ms, *retry),
            Op::EndBackup { node, failure } => self.end_backup(node, failure),
            Op::DeleteRepo { repo } => self.delete_repo(repo),
            Op::ScheduleBackups { node, has_schedule } => self.schedule_backups(node, *has_schedule),
        }
    }

    fn init_cluster(&mut self, cluster: &str) -> Result<Outcome, StateError> {
        if !self.view.cluster.is_empty() {
            return Ok(Outcome::Exists);
        }
        self.view.cluster = cluster.to_owned();
        self.table.put_record(keys::CLUSTER, &self.view.cluster)?;
        Ok(Outcome::Done)
    }

    /// The records of the next version may have another format. From here on, servers that do not know it
    /// refuse the database, its snapshots and the log.
    fn raise_version(&mut self, version: u32, members: &BTreeSet<u64>, global: u64) -> Result<Outcome, StateError> {
        if version <= self.view.version {
            return Ok(Outcome::Done);
        }
        let revision = self.view.head(&RepoName::global()).map_or(0, |head| head.revision);
        if version != self.view.version + 1 || !self.view.member_ids().keys().eq(members) || revision != global {
            return Ok(Outcome::Refused("the members or the repository global have changed".into()));
        }
        self.view.version = version;
        self.table.put_record(keys::FORMAT, &version)?;
        if version == versions::PARTIAL_UPDATES {
            self.keep_services_together()?;
        }
        if version == versions::SOURCES {
            self.mark_old_audit_entries()?;
        }
        if version == versions::TOKEN_CREATORS {
            self.record_earlier_creators()?;
        }
        if version == versions::PINS {
            self.convert_to_pins()?;
        }
        if version == versions::NARROW_CREDENTIALS {
            self.record_earlier_ended_logins()?;
            self.bind_earlier_mappings()?;
            self.keep_metrics_open()?;
        }
        if version >= versions::WAY_BACK {
            let record = crate::entry::WayBackRecord { term: self.term, clock_ms: self.view.clock_ms };
            self.table.put_record(keys::WAY_BACK, &record)?;
        }
        Ok(Outcome::Done)
    }

    /// Has the backup from before the last upgrade deleted, because it contains a secret or a CA that has ended.
    fn end_way_back(&mut self) -> Result<(), StateError> {
        if self.view.version >= versions::WAY_BACK {
            self.table.remove(keys::WAY_BACK)?;
        }
        Ok(())
    }

    // ── repositories ──

    fn create_repo(&mut self, name: &RepoName, head_ref: &RefName) -> Result<Outcome, StateError> {
        if self.view.repos.contains_key(name) {
            return Ok(Outcome::Exists);
        }
        let record = RepoRecord {
            head: Head { revision: 0, commit: Oid::NULL },
            head_ref: head_ref.clone(),
            created_time_ms: self.proposal.time_ms,
            frozen: false,
        };
        self.table.put_record(&keys::repo(name), &record)?;
        let store = open_store(&self.state.data, name)?;
        let repo = RepoView { record: Arc::new(record), refs: Arc::default(), store };
        self.effects.deleted.remove(name);
        Arc::make_mut(&mut self.view.repos).insert(name.clone(), repo);
        self.pending.refs.insert(name.clone());
        self.pending.packs.insert(name.clone());
        if !name.is_global() {
            self.set_first_target(name)?;
        }
        Ok(Outcome::Done)
    }

    fn pack(&mut self, name: &RepoName, source: &PackSource) -> Result<Outcome, StateError> {
        let Some(repo) = self.view.repos.get(name).cloned() else { return Ok(Outcome::NotFound) };
        // Small packs are held in memory until the next checkpoint; until then the log is their durable copy.
        let installed = match source {
            PackSource::Attachment(number) => match self.proposal.attachments.get(*number as usize) {
                Some(bytes) => match self.unpacked.get(self.index, *number) {
                    Some(pack) => repo.store.install_decoded(pack).map(|_| ()),
                    None => repo.store.install_buffered(bytes).map(|_| ()),
                },
                None => return self.refuse_pack(name, "the entry does not hold the pack it names".into()),
            },
            PackSource::Upload(id) => match self.finish_upload(*id)? {
                Some(path) => repo.store.install_pack_file(&path).map(|_| ()),
                None => return self.refuse_pack(name, "the upload of the pack has expired".into()),
            },
        };
        self.pending.packs.insert(name.clone());
        match installed {
            Ok(()) => Ok(Outcome::Done),
            // This node has lost what the objects are deltas on. Refusing them would make its state another one than
            // that of the other replicas. They are fetched from those together with the lost ones.
            Err(repos::Error::Pack(error @ repos::PackError::MissingBase { .. })) => {
                tracing::error!(repo = %name, "objects of a log entry are missing: {error}");
                Ok(Outcome::Done)
            }
            // All replicas refuse the same bytes. A failing disk is a failure of this node alone.
            Err(repos::Error::Pack(error)) if !matches!(error, repos::PackError::Io { .. }) => {
                self.refuse_pack(name, error.to_string())
            }
            Err(failure) => {
                self.state.unstored.store(self.pack_bytes(source), Ordering::Relaxed);
                Err(StateError::Repo { repo: name.clone(), source: failure })
            }
        }
    }

    fn pack_bytes(&self, source: &PackSource) -> u64 {
        match source {
            PackSource::Attachment(number) => {
                self.proposal.attachments.get(*number as usize).map_or(0, |bytes| bytes.len() as u64)
            }
            PackSource::Upload(id) => std::fs::metadata(self.state.upload_path(*id)).map_or(0, |file| file.len()),
        }
    }

    fn refuse_pack(&mut self, name: &RepoName, why: String) -> Result<Outcome, StateError> {
        self.refused_packs.insert(name.clone(), why.clone());
        Ok(Outcome::Refused(why))
    }

    fn change(&mut self, change: &ChangeSet) -> Result<Outcome, StateError> {
        // First of all: the refs of a repeated request are stale because of its own first attempt.
        if let Some(key) = &change.idempotency
            && let Some(known) = self.table.get::<IdempotentAnswer>(&keys::idempotency(&key.user, &key.key))?
        {
            return Ok(if known.fingerprint == key.fingerprint {
                Outcome::Replayed(known.answer)
            } else {
                Outcome::Refused(WriteRefusal::KeyReused.text().into())
            });
        }
        if let Some(refused) = self.check_change(change) {
            return Ok(refused);
        }
        let mut answer: BTreeMap<_, _> =
            change.unchanged.iter().map(|(name, head)| (name.clone(), (*head, false))).collect();
        for update in &change.updates {
            let head = self.update_repo(update)?;
            answer.insert(update.repo.clone(), (head, update.revision.is_some()));
        }
        self.note_commit(&answer)?;
        #[cfg(test)]
        if mutants::is_on(Mutant::NoKeys) {
            return Ok(Outcome::Changed(answer));
        }
        if let Some(key) = &change.idempotency {
            self.store_answer(key, &answer)?;
            self.begin_confirmation(key, &answer)?;
        }
        Ok(Outcome::Changed(answer))
    }

    /// Returns why the change set cannot be applied, if so. Checks all refs of all repositories before any is
    /// updated, since the change set is atomic.
    fn check_change(&self, change: &ChangeSet) -> Option<Outcome> {
        for update in &change.updates {
            let Some(repo) = self.view.repos.get(&update.repo) else { return Some(Outcome::NotFound) };
            if repo.record.frozen {
                return Some(Outcome::Refused(format!("{} is frozen", update.repo)));
            }
            if let Some(why) = self.refused_packs.get(&update.repo) {
                return Some(Outcome::Refused(why.clone()));
            }
            #[cfg(test)]
            if mutants::is_on(Mutant::NoStaleCheck) {
                continue;
            }
            let stale = update.refs.iter().find(|r| repo.refs.get(&r.name).copied().unwrap_or(Oid::NULL) != r.old);
            if let Some(stale) = stale {
                return Some(Outcome::Stale { repo: update.repo.clone(), name: stale.name.clone() });
            }
        }
        None
    }

    /// Updates the refs of one repository, and creates the revision if `main` moves.
    ///
    /// Before: [`Self::check_change`] found every ref at its expected value. After: the repository's head and
    /// its newest revision are the same.
    fn update_repo(&mut self, update: &RepoUpdate) -> Result<Head, StateError> {
        let repos = Arc::make_mut(&mut self.view.repos);
        let repo = repos.get_mut(&update.repo).expect("check_change found it");
        for one in &update.refs {
            let key = keys::reference(&update.repo, &one.name);
            if one.new.is_null() {
                self.table.remove(&key)?;
                Arc::make_mut(&mut repo.refs).remove(&one.name);
            } else {
                self.table.put_record(&key, &one.new)?;
                Arc::make_mut(&mut repo.refs).insert(one.name.clone(), one.new);
            }
        }
        // Readers use the view's refs; git's own refs are written at the next checkpoint.
        self.pending.refs.insert(update.repo.clone());
        let Some(new) = &update.revision else { return Ok(repo.record.head) };
        let main = update.refs.iter().find(|r| r.name == repo.record.head_ref).map_or(Oid::NULL, |r| r.new);
        let head = Head { revision: repo.record.head.revision + 1, commit: main };
        let record = RevisionRecord {
            repo: update.repo.clone(),
            revision: head.revision,
            commit: head.commit,
            author: new.author.clone(),
            message: new.message.clone(),
            #[cfg(not(test))]
            time_ms: self.proposal.time_ms,
            #[cfg(test)]
            time_ms: if mutants::is_on(Mutant::LocalClock) {
                self.state.environment().wall_ms()
            } else {
                self.proposal.time_ms
            },
            paths: new.paths.clone(),
            paths_truncated: new.paths_truncated,
        };
        let repo_record = Arc::make_mut(&mut repo.record);
        repo_record.head = head;
        self.table.put_record(&keys::repo(&update.repo), repo_record)?;
        self.table.create_record(&keys::revision(&update.repo, head.revision), &record)?;
        self.table.put_record(&keys::commit(&update.repo, head.commit), &head.revision)?;
        self.effects.events.push(Event::new(record));
        self.moved.insert(update.repo.clone());
        Ok(head)
    }

    /// Stores the answer, and removes the oldest one over the limit.
    ///
    /// The keys form a queue, numbered `first..next`; each element of the queue names the record of its
    /// answer.
    fn store_answer(
        &mut self,
        key: &IdempotencyKey,
        answer: &BTreeMap<RepoName, (Head, bool)>,
    ) -> Result<(), StateError> {
        let stored = IdempotentAnswer { fingerprint: key.fingerprint, answer: answer.clone() };
        let answer_key = keys::idempotency(&key.user, &key.key);
        self.table.put_record(&answer_key, &stored)?;
        let (mut first, next): (u64, u64) = self.table.get(keys::IDEMPOTENCY)?.unwrap_or_default();
        self.table.put(&keys::idempotency_queue(next), &answer_key)?;
        if next + 1 - first > IDEMPOTENCY_KEYS {
            let queued = keys::idempotency_queue(first);
            let oldest = self.table.inner.get(queued.as_slice())?.map(|value| value.value().to_vec());
            if let Some(oldest) = oldest {
                self.table.remove(&oldest)?;
            }
            self.table.remove(&queued)?;
            first += 1;
        }
        self.table.put_record(keys::IDEMPOTENCY, &(first, next + 1))
    }

    // ── uploads ──

    fn upload_chunk(&mut self, id: UploadId, offset: u64, attachment: u32) -> Result<Outcome, StateError> {
        let Some(bytes) = self.proposal.attachments.get(attachment as usize) else {
            return Ok(Outcome::Refused("the entry does not hold the chunk it names".into()));
        };
        let key = keys::upload(id);
        let known: Option<Upload> = self.table.get(&key)?;
        if known.map_or(0, |upload| upload.bytes) != offset {
            return Ok(Outcome::Refused(format!("a chunk for offset {offset} does not continue its upload")));
        }
        let end = offset + bytes.len() as u64;
        if end > MAX_UPLOAD_BYTES {
            return Ok(Outcome::Refused(format!("the upload is larger than {MAX_UPLOAD_BYTES} bytes")));
        }
        if known.is_none() && self.table.scan::<Upload>(keys::UPLOADS)?.len() >= MAX_UPLOADS {
            return Ok(Outcome::Refused("too many uploads are in progress".into()));
        }
        let path = self.state.upload_path(id);
        // Idempotent: after a crash the entry is applied again, and writes the same bytes at the same offset.
        std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .and_then(|file| file.write_all_at(bytes, offset))
            .map_err(|source| StateError::Io { action: "write", path, source })?;
        self.pending.uploads.insert(id);
        // The bytes are in a file, so the running hash covers their checksum.
        self.table.hash_write(2, &key, &crc32c::crc32c(bytes).to_le_bytes());
        self.table.put_record(&key, &Upload { bytes: end, clock_ms: self.view.clock_ms })?;
        Ok(Outcome::Done)
    }

    /// Ends an upload and returns its file. The file stays until the next checkpoint: after a crash before
    /// that, the upload exists again.
    fn finish_upload(&mut self, id: UploadId) -> Result<Option<std::path::PathBuf>, StateError> {
        let Some(upload) = self.table.get::<Upload>(&keys::upload(id))? else { return Ok(None) };
        let path = self.state.upload_path(id);
        // Chunks are written without truncating the file, so bytes from before a crash may follow the
        // upload's end.
        std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|file| file.set_len(upload.bytes))
            .map_err(|source| StateError::Io { action: "open", path: path.clone(), source })?;
        self.remove_upload(id)?;
        Ok(Some(path))
    }

    fn remove_upload(&mut self, id: UploadId) -> Result<Outcome, StateError> {
        if !self.table.remove(&keys::upload(id))? {
            return Ok(Outcome::NotFound);
        }
        // The next checkpoint removes the file.
        self.pending.finished_uploads.push(self.state.upload_path(id));
        Ok(Outcome::Done)
    }

    // ── time ──

    /// Removes what has expired by the cluster clock, and requests a digest: all replicas apply a tick at the
    /// same index.
    fn tick(&mut self) -> Result<Outcome, StateError> {
        self.effects.digest = true;
        let now = self.view.clock_ms;
        let mut tokens_expired = false;
        for (key, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.expires_clock_ms <= now {
                self.table.remove(&key)?;
                self.remove_token_limit(&token.id)?;
                self.record_ended_login(&token)?;
                tokens_expired = true;
            }
        }
        if tokens_expired {
            self.accounts_changed()?;
        }
        for (key, token) in self.table.scan::<NodeTokenRecord>(keys::NODE_TOKENS)? {
            if token.expires_clock_ms <= now {
                self.table.remove(&key)?;
            }
        }
        self.end_orphans()?;
        self.forget_creators_of_ended_tokens()?;
        self.forget_ended_logins()?;
        self.remove_unused_terms()?;
        self.forget_uses_of_ended_tokens()?;
        for (key, upload) in self.table.scan::<Upload>(keys::UPLOADS)? {
            if upload.clock_ms.saturating_add(UPLOAD_TIMEOUT_MS) <= now
                && let Ok(id) = key[keys::UPLOADS.len()..].try_into()
            {
                self.remove_upload(UploadId(id))?;
            }
        }
        self.move_audit_parts()?;
        Ok(Outcome::Done)
    }
}
