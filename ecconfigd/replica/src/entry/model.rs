//! The records of the replicated state, as in log entries, redb and snapshots.
//!
//! They are encoded with postcard, so the order of fields is the format: a new field needs a new version of
//! the state's format (docs/internals/formats.md). Wall-clock times (`*_time_ms`) may be wrong. Records are removed by
//! the cluster clock (`*_clock_ms`), which the leader advances by its monotonic clock and which log entries
//! carry. [`super::Moment`] says how both end a token.

use std::collections::BTreeMap;

use ec_wire::timestamps;
use repos::{Oid, RefName};
use serde::{Deserialize, Serialize};

use super::names::{NodeName, RepoName};

/// The position of a repository's `main`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Head {
    /// The number of times that `main` has moved.
    pub revision: u64,
    /// [`Oid::NULL`] before the first revision.
    pub commit: Oid,
}

impl From<Head> for ec_wire::Head {
    fn from(head: Head) -> Self {
        Self { revision: head.revision, commit: head.commit.to_string() }
    }
}

/// The author of a change: the account, and its identity in git commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{name} <{email}>")]
pub struct Author {
    /// The account's or node's name. Scopes idempotency keys.
    pub user: String,
    pub name: String,
    pub email: String,
}

/// The account name of the servers' own commits.
const CLUSTER: &str = "eccluster";

impl Author {
    /// The author of the servers' own commits.
    pub fn of_cluster(cluster: &str) -> Self {
        Self { user: CLUSTER.to_owned(), name: CLUSTER.to_owned(), email: format!("{CLUSTER}@{cluster}") }
    }

    pub fn is_cluster(&self) -> bool {
        Self::is_reserved(&self.user)
    }

    /// Whether a name belongs to the servers' own commits. Reverts are recognized by their author, so no account may
    /// have it.
    pub fn is_reserved(name: &str) -> bool {
        name == CLUSTER
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepoRecord {
    pub head: Head,
    /// The default branch.
    pub head_ref: RefName,
    pub created_time_ms: u64,
    /// An operator froze it: it takes no commits, so there are no new revisions.
    pub frozen: bool,
}

/// A revision: one move of a repository's `main`. Watchers follow these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionRecord {
    pub repo: RepoName,
    /// Counts from 1 without gaps.
    pub revision: u64,
    /// The commit that `main` moved to.
    pub commit: Oid,
    /// `Name <mail>`.
    pub author: String,
    /// The newest commit's message.
    pub message: String,
    /// The leader's wall clock.
    pub time_ms: u64,
    /// The changed paths in order, converted lossily where they are not UTF-8.
    pub paths: Vec<String>,
    /// There were more paths than the record holds; every glob then matches.
    pub paths_truncated: bool,
}

impl RevisionRecord {
    /// The event for watchers.
    pub fn event(&self) -> ec_wire::WatchEvent {
        ec_wire::WatchEvent {
            repo: self.repo.to_string(),
            revision: self.revision,
            commit: self.commit.to_string(),
            author: self.author.clone(),
            pushed_by: Some(self.author.clone()),
            message: self.message.clone(),
            time: rfc3339(self.time_ms),
            paths: self.paths.clone(),
            paths_truncated: self.paths_truncated,
        }
    }
}

/// The revisions of a target.
pub type Heads = BTreeMap<RepoName, Head>;

/// The revisions that the nodes of a subcluster should run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetRecord {
    /// Incremented by every change of the target.
    pub serial: u64,
    /// The subcluster's repository and `global`.
    pub repos: BTreeMap<RepoName, Head>,
}

/// An account's permissions. [`super::AccountRecord`] has their limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May do everything.
    Admin,
    /// May read and commit.
    Committer,
    /// May read.
    Reader,
}

impl From<Role> for ec_wire::AccountRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Admin => Self::Admin,
            Role::Committer => Self::Committer,
            Role::Reader => Self::Reader,
        }
    }
}

/// An account.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The login name.
    pub name: String,
    /// The password's argon2id hash in PHC form.
    pub password_hash: String,
    pub role: Role,
    /// The name in commits; the login name when empty.
    pub full_name: String,
    /// The mail address in commits; `<login>@<cluster>` when empty.
    pub email: String,
    pub created_time_ms: u64,
    /// Incremented by every password change, which invalidates cached credentials.
    pub generation: u64,
}

/// A bearer token of a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The public part, by which it is found, listed and revoked.
    pub id: String,
    /// SHA-256 of the secret part.
    pub secret_sha256: [u8; 32],
    pub user: String,
    /// The user's description.
    pub name: String,
    pub created_time_ms: u64,
    /// Its expiry by the wall clock of the server that created it.
    pub expires_time_ms: u64,
    /// Its expiry by the cluster clock.
    pub expires_clock_ms: u64,
}

impl TokenRecord {
    /// Whether this is a session of the console, or a link that begins one. The ids of API tokens are hexadecimal.
    pub fn is_session(&self) -> bool {
        self.id.starts_with(['s', 'l'])
    }
}

/// A one-time token with which a node joins or enrols.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTokenRecord {
    /// The public part.
    pub id: String,
    /// SHA-256 of the secret part, followed by the name of the node if the token is bound to one.
    pub secret_sha256: [u8; 32],
    /// The subcluster that the node will belong to.
    pub subcluster: RepoName,
    pub created_by: String,
    pub expires_clock_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeKind {
    /// Runs ecconfigd.
    Server,
    /// Holds a working copy only.
    Client,
}

/// A node that joined or enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub name: NodeName,
    pub subcluster: RepoName,
    pub kind: NodeKind,
    /// A server's id in the Raft group.
    pub raft_id: Option<u64>,
    /// The address of a server's ecconfigd.
    pub address: Option<String>,
    pub joined_time_ms: u64,
    /// The newest certificates issued to it, oldest first.
    pub certificates: Vec<CertificateRecord>,
}

/// The desired state of a member of the Raft group. The leader's reconciler changes the group accordingly.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    pub node: NodeName,
    /// Its id in the Raft group. Never reused: a node that lost its log is a new member.
    pub raft_id: u64,
    pub address: String,
    /// Whether it becomes a voter once it has caught up.
    pub voter: bool,
    /// SHA-256 of the public key that it joined with; zeros for the first node. Makes a join idempotent.
    pub key_sha256: [u8; 32],
    /// The id of the token that it joined with.
    pub token: String,
    /// SHA-256 of that token's secret part.
    pub token_sha256: [u8; 32],
    /// The id of a token with which a new machine may take over the name.
    pub replacement_token: Option<String>,
}

/// A certificate that the cluster's CA issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// The serial number in hex.
    pub serial: String,
    /// SHA-256 of the certificate in hex.
    pub fingerprint: String,
    pub issued_time_ms: u64,
    pub not_after_time_ms: u64,
}

impl CertificateRecord {
    /// The end of a certificate whose CA a restore has replaced. Former releases take it for an expired one.
    pub(crate) const ENDED_WITH_CA: u64 = 0;
}

/// The program whose reports and connections count.
pub const AGENT: &str = "agent";

/// The newest report of a program on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRecord {
    pub node: NodeName,
    pub program: String,
    /// A `ec_wire::NodeReport` with its time, opaque to the state.
    pub json: Vec<u8>,
}

impl ReportRecord {
    /// True for what a machine contributes to the diagnosis, which is batched, stored and removed like a report. The
    /// name of no program begins with `+`.
    pub fn is_condition(&self) -> bool {
        self.program.starts_with('+')
    }
}

/// Formats a time as RFC 3339, in UTC with milliseconds. Empty after the year 9999. The audit log hashes this text.
pub fn rfc3339(time_ms: u64) -> String {
    let since_1970 = jiff::SignedDuration::from_millis(i64::try_from(time_ms).unwrap_or(i64::MAX));
    timestamps::utc(since_1970).map(|time| format!("{time:.3}Z")).unwrap_or_default()
}

macro_rules! hide_secrets {
    ($($type:ident: $shown:ident),*) => {$(
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type)).field(stringify!($shown), &self.$shown).finish_non_exhaustive()
            }
        }
    )*};
}
hide_secrets!(UserRecord: name, TokenRecord: id, NodeTokenRecord: id, MemberRecord: node);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn times_are_rfc3339() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(1_795_363_200_123), "2026-11-22T16:00:00.123Z");
        assert_eq!(rfc3339(1_795_363_200_100), "2026-11-22T16:00:00.100Z");
        assert_eq!(rfc3339(1_709_168_461_007), "2024-02-29T01:01:01.007Z");
        assert_eq!(rfc3339(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(253_402_300_800_000), "");
        assert_eq!(rfc3339(u64::MAX), "");
    }

    #[test]
    fn debug_output_has_no_hashes() {
        let token = TokenRecord {
            id: "t1".into(),
            secret_sha256: [7; 32],
            user: "u".into(),
            name: "n".into(),
            created_time_ms: 0,
            expires_time_ms: 0,
            expires_clock_ms: 0,
        };
        assert_eq!(format!("{token:?}"), "TokenRecord { id: \"t1\", .. }");
    }
}
