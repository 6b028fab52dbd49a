//! The command of a log entry, and its bytes.
//!
//! A [`Proposal`] is a list of operations with the leader's clocks, and attachments (packs, chunks) that the
//! operations refer to by number. Applying it reads nothing else. The proposer encodes it once; log, network
//! and apply pass the resulting [`Command`] on without copying it.
//!
//! ```text
//! 0      u8   version: the cluster version that its operations need
//! 1..5   u32  length of the header, little-endian
//! 5..    header: postcard of (clock_ms, time_ms, ops, lengths of the attachments)
//! then   the attachments, one after the other
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use ec_wire::error::root_cause;
use ec_wire::version;
use repos::{Oid, RefName};
use serde::{Deserialize, Serialize};

use super::before_pins::{AffectedNodesRecord, CarriedRecord, RevertsRecord, RolloutRecord};
use super::{
    AccountRecord, ActorRecord, AlertChanges, AuditEvent, AuthorityChange, CertificateRecord, CommandRecord,
    DiagnosisChange, GrantRecord, Head, JoinTokenChange, MemberRecord, NodeName, NodeRecord, NodeTokenRecord, RepoName,
    ReportRecord, SecretChange, TargetRecord, TokenRecord, TrustChange, UserRecord,
};

/// An encoded [`Proposal`]. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display, derive_more::Debug)]
#[display("{self:?}")]
#[debug("Command({} bytes)", _0.len())]
pub struct Command(pub Bytes);

/// The operations of one log entry, which are applied in one transaction.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Proposal {
    /// The cluster clock when the entry was proposed. The state's clock never goes back.
    pub clock_ms: u64,
    /// The leader's wall clock: the time of revisions and records.
    pub time_ms: u64,
    /// Applied in order. Each succeeds or changes nothing, independently of the others.
    pub ops: Vec<Op>,
    /// Raw bytes that operations refer to by index.
    pub attachments: Vec<Bytes>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    clock_ms: u64,
    time_ms: u64,
    ops: Vec<Op>,
    attachment_bytes: Vec<u64>,
}

/// One operation. The order of the variants and of their fields is the format: new variants go to the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Op {
    /// Names the cluster. Refused when it has a name.
    InitCluster {
        cluster: String,
    },
    /// Creates an empty repository and, except for `global`, the subcluster of its name.
    CreateRepo {
        repo: RepoName,
        head_ref: RefName,
    },
    /// Adds objects to a repository. Precedes the changes that need them.
    Pack {
        repo: RepoName,
        source: PackSource,
    },
    /// Updates refs in one or several repositories atomically.
    Change(ChangeSet),
    /// Appends a chunk to an upload: a pack that is too large for one entry. The first chunk creates the
    /// upload.
    UploadChunk {
        upload: UploadId,
        /// Must be the upload's current length.
        offset: u64,
        /// The attachment with the bytes.
        attachment: u32,
    },
    AbortUpload {
        upload: UploadId,
    },
    /// Creates or replaces an account.
    PutUser(UserRecord),
    /// Removes an account and its tokens.
    DeleteUser {
        name: String,
    },
    /// Creates or replaces a token.
    PutToken(TokenRecord),
    DeleteToken {
        id: String,
    },
    /// Creates a one-time token for a node.
    PutNodeToken(NodeTokenRecord),
    /// Registers a node. Uses up the one-time token if one is named by its id.
    RegisterNode {
        record: NodeRecord,
        token: Option<String>,
    },
    /// Records a certificate that was issued to a node.
    AddCertificate {
        node: NodeName,
        certificate: CertificateRecord,
    },
    /// Replaces a program's report.
    PutReport(ReportRecord),
    /// Advances the cluster clock and removes what has expired.
    Tick,
    /// Freezes or unfreezes a repository.
    Freeze {
        repo: RepoName,
        frozen: bool,
    },
    /// Creates a repository with the refs, revisions and objects of another one.
    CopyRepo {
        from: RepoName,
        to: RepoName,
    },
    /// Pins the leadership to a node. Refused while it is pinned to another one.
    PinLeader {
        node: NodeName,
    },
    /// Unpins the leadership from the node that it is pinned to.
    UnpinLeader {
        node: NodeName,
    },
    /// Creates or replaces the record of a member that is in the group already.
    PutMember(MemberRecord),
    /// Adds a server: uses up its token, assigns a Raft id that was never used before, and records it as a
    /// member. The leader then adds it to the group. Repeated with the same key, it needs no token, keeps the
    /// Raft id, and only updates address, role and certificates.
    Join {
        /// The node, without its Raft id.
        record: NodeRecord,
        /// Whether it becomes a voter once it has caught up.
        voter: bool,
        /// SHA-256 of the public key that it joins with.
        key_sha256: [u8; 32],
        /// The token's id.
        token: String,
    },
    /// Makes a member a voter, or a learner.
    SetVoter {
        node: NodeName,
        voter: bool,
    },
    /// Removes a node with its records. Its certificate is no longer accepted.
    RemoveNode {
        node: NodeName,
    },
    /// Lets a new machine with this token take over a member's name.
    AllowReplace {
        node: NodeName,
        token: NodeTokenRecord,
    },
    /// Changes a member's address.
    SetAddress {
        node: NodeName,
        /// Must be the member's current Raft id, so that a machine that was replaced cannot change the
        /// address.
        raft_id: u64,
        address: String,
    },
    /// Raises the cluster version by one. Refused if the leader decided it by an outdated state.
    RaiseVersion {
        version: u32,
        /// The Raft ids of all members. Each of them has reported that it knows the version.
        members: BTreeSet<u64>,
        /// The revision of `global` at which no operator held the version back.
        global: u64,
    },
    /// Raises alerts, and marks those that were delivered or have ended.
    Alerts(AlertChanges),
    /// Records a command that is about to be sent to nodes. Idempotent.
    RecordCommand(CommandRecord),
    /// Up to version 6: replaces a subcluster's rollouts.
    SetRollout {
        subcluster: RepoName,
        /// The version of the present record; 0 without one.
        expected: u64,
        record: Option<Box<RolloutRecord>>,
        /// The new target of the nodes that no rollout has reached, if it changes.
        target: Option<TargetRecord>,
    },
    /// Up to version 6: replaces the reverts and confirmations of the cluster.
    SetReverts {
        expected: u64,
        record: RevertsRecord,
    },
    /// Names who causes the next operation of this entry, for the audit log.
    By(ActorRecord),
    /// Writes an event to the audit log.
    Audit(AuditEvent),
    /// Creates an account, or changes one, with what it may do. A new password needs [`Op::SetPassword`].
    PutAccount {
        user: UserRecord,
        account: AccountRecord,
        /// Refused if the account exists.
        create: bool,
    },
    /// Replaces the password of an account, and nothing else of it.
    SetPassword {
        user: String,
        password_hash: String,
    },
    /// Creates or replaces a group of accounts.
    PutGroup {
        name: String,
        grant: GrantRecord,
    },
    DeleteGroup {
        name: String,
    },
    /// Creates a token that may do less than its owner.
    PutLimitedToken {
        token: TokenRecord,
        limit: GrantRecord,
    },
    /// Begins a scheduled backup on this server, if one is due and none is in progress.
    BeginBackup {
        node: NodeName,
        /// The interval that the server is set to.
        every_ms: u64,
        /// The server's settings are new: a failed backup is tried again at once.
        retry: bool,
    },
    /// Ends it. The failure is empty if it is complete.
    EndBackup {
        node: NodeName,
        failure: String,
    },
    /// Deletes a subcluster and its repository. Refused while it has nodes.
    DeleteRepo {
        repo: RepoName,
    },
    /// Records whether a server makes scheduled backups. Without any, nothing is known about the newest one.
    ScheduleBackups {
        node: NodeName,
        has_schedule: bool,
    },
    /// Up to version 6: replaces the affected nodes of a subcluster's rollout.
    #[serde(rename = "SetWitnesses")]
    SetAffectedNodes {
        subcluster: RepoName,
        record: AffectedNodesRecord,
    },
    /// Changes the records of findings or silences.
    Diagnosis(DiagnosisChange),
    /// Changes the records of enrolments, or of names for certificates.
    Trust(TrustChange),
    /// Gives a new Raft id to a member whose log does not continue the cluster's. Refused while another voter is being
    /// rebuilt.
    RebuildMember {
        node: NodeName,
        /// Must be the member's current Raft id.
        former: u64,
        /// See [`super::RebuildRecord`].
        run: u64,
        lost: BTreeMap<RepoName, Head>,
    },
    /// Begins an epoch after the present one, and after this one.
    BeginEpoch {
        after: u64,
        /// It only gives the last restore a higher number, unless that has one above `after` already.
        renumbers: bool,
    },
    /// Changes the versions of secrets, or approves a node.
    Secret(SecretChange),
    /// Replaces the lock for the maintenance of machines. Refused if it has changed meanwhile.
    SetMaintenance {
        expected: u64,
        /// See [`super::MaintenanceRecord`].
        progress: Option<String>,
        /// What the audit log says about it. A renewal has no entry there.
        event: Option<String>,
    },
    /// Describes or revokes a one-time token.
    JoinToken(JoinTokenChange),
    /// Takes a step of a rotation of the CA, or changes the keys of a node on record.
    Authority(AuthorityChange),
    /// Makes a node belong to another subcluster, and drops its reports. Idempotent.
    MoveNode {
        node: NodeName,
        to: RepoName,
    },
    /// Changes the source of a repository, or records a deployment.
    Source(super::SourceChange),
    /// Gives an account the permission to read the audit log, or takes it away.
    SetAuditor {
        user: String,
        is_auditor: bool,
    },
    /// Up to version 6: replaces what outlasts the rollouts of a subcluster.
    SetCarried {
        subcluster: RepoName,
        expected: u64,
        record: Box<CarriedRecord>,
    },
    /// Changes a mapping, or stores a login through the OpenID provider.
    People(super::PeopleChange),
    /// Changes a pool, its tokens or its members.
    Pool(Box<super::PoolChange>),
    /// Limits an account to the files, or ends that. Refused for an administrator.
    SetFilesOnly {
        user: String,
        is_files_only: bool,
    },
    /// Records the day on which an API token was last used, counted from 1970 in UTC. Idempotent.
    UseToken {
        id: String,
        day: u64,
    },
    /// Creates an invitation, or sets a password with one.
    Invitation(super::InvitationChange),
    /// Replaces the rollouts and the stable revisions of a subcluster. The whole entry is refused if the record has changed
    /// meanwhile.
    SetRollouts {
        subcluster: RepoName,
        /// The version of the present record.
        expected: u64,
        record: Box<super::RolloutsRecord>,
        stable: super::Heads,
    },
    /// Records what became of a revision that has failed in a subcluster.
    PutReplacement {
        subcluster: RepoName,
        record: super::Replacement,
    },
    /// Says that a commit will need a confirmation, or that it has not happened.
    Announce {
        announcement: super::Announcement,
        is_withdrawn: bool,
    },
    /// Makes the commit before it stable, because it changes no subject of a subcluster. Without effect if the stable revisions
    /// are not `from`, or the newest ones not `to`, or if the subcluster has anything unfinished.
    SkipRings {
        subcluster: RepoName,
        from: super::Heads,
        to: super::Heads,
    },
}

impl Op {
    /// The cluster version from which on all servers know the operation. These numbers are stored, and frozen.
    fn needs_version(&self) -> u32 {
        match self {
            // Its entry is what older servers refuse, with a message that names the version.
            Op::RaiseVersion { version, .. } => *version,
            Op::SetRollouts { .. } | Op::PutReplacement { .. } | Op::Announce { .. } | Op::SkipRings { .. } => 7,
            Op::Invitation(_) | Op::Diagnosis(DiagnosisChange::Timeline { .. }) => 6,
            Op::People(_)
            | Op::Pool(_)
            | Op::Source(super::SourceChange::Dated { .. } | super::SourceChange::HealthyWithout { .. })
            | Op::SetFilesOnly { .. }
            | Op::UseToken { .. }
            | Op::SetCarried { .. } => 5,
            Op::Authority(_)
            | Op::SetMaintenance { .. }
            | Op::MoveNode { .. }
            | Op::Source(_)
            | Op::SetAuditor { .. }
            | Op::JoinToken(_)
            | Op::Diagnosis(DiagnosisChange::TimedSilence { .. }) => 4,
            Op::Trust(_)
            | Op::Secret(_)
            | Op::RebuildMember { .. }
            | Op::BeginEpoch { .. }
            | Op::SetAffectedNodes { .. }
            | Op::Diagnosis(_) => 3,
            Op::PutReport(report) if report.is_condition() => 3,
            Op::Alerts(_)
            | Op::RecordCommand(_)
            | Op::SetRollout { .. }
            | Op::SetReverts { .. }
            | Op::By(_)
            | Op::Audit(_)
            | Op::PutAccount { .. }
            | Op::SetPassword { .. }
            | Op::PutGroup { .. }
            | Op::DeleteGroup { .. }
            | Op::PutLimitedToken { .. }
            | Op::BeginBackup { .. }
            | Op::EndBackup { .. }
            | Op::ScheduleBackups { .. }
            | Op::DeleteRepo { .. } => 2,
            _ => version::FIRST,
        }
    }
}

/// Random bytes, chosen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UploadId(pub [u8; 16]);

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackSource {
    /// An attachment of this entry.
    Attachment(u32),
    /// The chunks of earlier entries. Ends the upload.
    Upload(UploadId),
}

/// Ref updates that are applied atomically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeSet {
    /// At most one update per repository.
    pub updates: Vec<RepoUpdate>,
    /// Repositories that the request named and that needed no change; only for the answer.
    pub unchanged: BTreeMap<RepoName, Head>,
    /// The key under which the answer is stored.
    pub idempotency: Option<IdempotencyKey>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RepoUpdate {
    pub repo: RepoName,
    /// At most one update per ref.
    pub refs: Vec<RefUpdate>,
    /// Present if and only if `main` moves.
    pub revision: Option<NewRevision>,
}

/// A compare-and-swap of one ref. [`Oid::NULL`] stands for a ref that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefUpdate {
    pub name: RefName,
    /// The expected value; the change set is stale if the ref has another one.
    pub old: Oid,
    pub new: Oid,
}

/// The parts of a [`super::RevisionRecord`] that the proposer knows. Applying adds the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRevision {
    /// `Name <mail>`.
    pub author: String,
    /// The newest commit's message.
    pub message: String,
    /// The changed paths.
    pub paths: Vec<String>,
    /// Whether there are more paths.
    pub paths_truncated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The account or node; keys are scoped by it.
    pub user: String,
    /// The key as the client sent it.
    pub key: String,
    /// A digest of the request, to detect a key that is used for another request.
    pub fingerprint: [u8; 16],
}

/// The outcomes of an entry's operations, in order. Empty for entries without operations.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Applied(pub Vec<Outcome>);

/// The outcome of one operation, the same on all replicas. Sent between members as JSON.
///
/// Every outcome except `Done` and `Changed` means that the operation changed nothing. One exception: a
/// refused pack ends its upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// The change set was applied: the head of each of its repositories, and whether it moved.
    Changed(BTreeMap<RepoName, (Head, bool)>),
    /// The change set's idempotency key is known: the answer that is stored under it.
    Replayed(BTreeMap<RepoName, (Head, bool)>),
    /// A ref does not have the value that the change set expects.
    Stale {
        repo: RepoName,
        name: RefName,
    },
    /// The thing to create exists.
    Exists,
    /// The thing that the operation names does not exist.
    NotFound,
    /// Refused for this reason. The audit log has the text, so all builds must give the same one.
    Refused(String),
}

/// Why the bytes of a command cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error(
        "a log entry needs cluster version {version}, this build knows {}: it was written by a newer ecconfigd, run that",
        version::NEWEST
    )]
    Version { version: u8 },
    #[error("a log entry has a malformed command: {0}")]
    Damaged(String),
}

impl Proposal {
    pub fn encode(&self) -> Command {
        let header = Header {
            clock_ms: self.clock_ms,
            time_ms: self.time_ms,
            ops: self.ops.clone(),
            attachment_bytes: self.attachments.iter().map(|bytes| bytes.len() as u64).collect(),
        };
        let header = postcard::to_vec(&header).expect("plain records always encode");
        let attached: usize = self.attachments.iter().map(Bytes::len).sum();
        let mut out = Vec::with_capacity(5 + header.len() + attached);
        let version = self.ops.iter().map(Op::needs_version).max().unwrap_or(version::FIRST);
        out.push(u8::try_from(version).expect("there are few versions"));
        out.extend_from_slice(&u32::try_from(header.len()).expect("a header is far below 4 GiB").to_le_bytes());
        out.extend_from_slice(&header);
        for bytes in &self.attachments {
            out.extend_from_slice(bytes);
        }
        Command(out.into())
    }
}

impl Command {
    /// Decodes the proposal. Its attachments share the command's memory.
    pub fn decode(&self) -> Result<Proposal, CommandError> {
        let damaged = |what: &str| CommandError::Damaged(what.to_owned());
        let bytes = &self.0;
        match bytes.first() {
            Some(&version) if (version::FIRST..=version::NEWEST).contains(&version.into()) => {}
            Some(&version) => return Err(CommandError::Version { version }),
            None => return Err(damaged("it is empty")),
        }
        let length = bytes.get(1..5).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes);
        let length = length.ok_or_else(|| damaged("it is truncated in its length"))? as usize;
        let header = bytes.get(5..5 + length).ok_or_else(|| damaged("it is truncated in its header"))?;
        let header: Header = postcard::from_bytes(header).map_err(|e| CommandError::Damaged(root_cause(&e)))?;
        let mut at = 5 + length;
        let mut attachments = Vec::with_capacity(header.attachment_bytes.len().min(1024));
        for length in header.attachment_bytes {
            let end = usize::try_from(length).ok().and_then(|length| at.checked_add(length));
            let end =
                end.filter(|end| *end <= bytes.len()).ok_or_else(|| damaged("it is truncated in an attachment"))?;
            attachments.push(bytes.slice(at..end));
            at = end;
        }
        if at != bytes.len() {
            return Err(damaged("it has trailing bytes"));
        }
        Ok(Proposal { clock_ms: header.clock_ms, time_ms: header.time_ms, ops: header.ops, attachments })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn sample() -> Proposal {
        Proposal {
            clock_ms: 5,
            time_ms: 7,
            ops: vec![
                Op::CreateRepo { repo: "default".parse().unwrap(), head_ref: RefName::main() },
                Op::Pack { repo: "default".parse().unwrap(), source: PackSource::Attachment(0) },
                Op::Tick,
            ],
            attachments: vec![Bytes::from_static(b"PACK"), Bytes::new()],
        }
    }

    #[test]
    fn a_proposal_round_trips() {
        let proposal = sample();
        assert_eq!(proposal.encode().decode().unwrap(), proposal);
    }

    #[test]
    fn an_unknown_version_is_an_error() {
        let mut bytes = sample().encode().0.to_vec();
        bytes[0] = 9;
        let error = Command(bytes.into()).decode().unwrap_err().to_string();
        assert!(error.contains("version 9") && error.contains("newer"), "{error}");
    }

    #[test]
    fn entries_have_the_version_that_they_need() {
        assert_eq!(sample().encode().0[0], 1, "older servers read entries without new operations");
        let raise = Op::RaiseVersion { version: 2, members: BTreeSet::from([1, 3]), global: 5 };
        let bytes = Proposal { ops: vec![Op::Tick, raise], ..Proposal::default() }.encode().0;
        assert_eq!(hex::encode(&bytes), "020b0000000000020e19020201030500");
    }

    #[test]
    fn move_of_a_node_keeps_its_bytes() {
        let op = Op::MoveNode { node: "web".parse().unwrap(), to: "east".parse().unwrap() };
        let bytes = Proposal { ops: vec![op], ..Proposal::default() }.encode().0;
        assert_eq!(hex::encode(&bytes), "040e0000000000013203776562046561737400");
    }

    #[test]
    fn truncated_bytes_are_an_error() {
        let bytes = sample().encode().0;
        for end in 0..bytes.len() {
            assert!(Command(bytes.slice(..end)).decode().is_err(), "truncated at {end}");
        }
    }

    #[test]
    fn short_header_names_the_cause() {
        let error = Command(Bytes::from_static(&[1, 0, 0, 0, 0])).decode().unwrap_err();
        assert!(error.to_string().ends_with(": UnexpectedEnd"), "{error}");
    }

    /// Version 1 wrote these bytes; logs on disk have them, so they must stay readable.
    #[test]
    fn version_1_stays_readable() {
        let golden =
            "012b000000050703010764656661756c740f726566732f68656164732f6d61696e020764656661756c7400000e0204005041434b";
        assert_eq!(hex::encode(&sample().encode().0), golden);
        assert_eq!(Command(hex::decode(golden).unwrap().into()).decode().unwrap(), sample());
    }
}
