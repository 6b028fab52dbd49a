//! The peer protocol: how members of the Raft group call each other, on the same port as HTTP.
//!
//! It is not HTTP because a commit waits for one round trip to a majority, and heartbeats decide who leads.
//!
//! Invariants: both ends authenticate with certificates of the cluster's CA; a node serves only members (see
//! [`server::Service::admit`]); a transfer of any size never delays a heartbeat, because each [`Lane`] and
//! every bulk stream has a connection of its own.
//!
//! This module does not interpret what it transports: methods are numbers, bodies are bytes. To add a method,
//! add a constant to [`Method`] and an arm to the service in `core/`.
//!
//! ```text
//! TLS with ALPN "eccluster-peer/1", then once in each direction
//!     "ECPEER"  u16 version (1)  u32 length, JSON of the hello or of the response to it
//! then frames
//!     u32 length of what follows   u8 kind   u64 id   payload
//!     kind 1 request: u16 method, u32 time left in ms, body      2 response: body    3 refusal: u8 code, message
//!     kind 4 ping     5 pong     6 chunk of a bulk stream        7 its end
//! ```
//!
//! A pong with the id 1 says that a long frame is still arriving, and restarts the timeouts of the connection's calls.

mod addresses;
mod bulk;
mod client;
mod frame;
mod hello;
mod link;
mod server;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;

use ec_daemon::identity::{Admission, IdentityError, ReloadingIdentity, tls};

pub use bulk::BulkStream;
pub use client::{Client, Target};
pub use hello::{Hello, VERSION};
pub use server::{Caller, Server, Service};

/// The protocol's name in ALPN.
pub const ALPN: &[u8] = b"eccluster-peer/1";
/// The largest body of a request or response: an AppendEntries request has 8 MiB of entries, or one entry
/// that is larger.
pub const MAX_BODY_BYTES: usize = 32 << 20;
/// The largest chunk of a bulk stream.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;

/// The method of a request. The numbers are part of the protocol and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Method(pub u16);

impl Method {
    /// Raft's AppendEntries, with or without entries.
    pub const APPEND: Method = Method(1);
    /// Raft's RequestVote.
    pub const VOTE: Method = Method(2);
    /// Raft's PreVote: asks for a vote without starting an election.
    pub const PRE_VOTE: Method = Method(3);
    /// The leader asks a voter to start an election and succeed it.
    pub const TRANSFER_LEADER: Method = Method(4);
    /// Bulk: a snapshot.
    pub const SNAPSHOT: Method = Method(5);
    /// A sign of life that waits for no disk: see `raft/election.rs`.
    pub const PULSE: Method = Method(40);
    /// The index that a linearizable read has to wait for.
    pub const READ_INDEX: Method = Method(6);
    /// A write that a follower forwards to the leader.
    pub const FORWARD: Method = Method(7);
    /// Bulk: a forwarded push with its pack.
    pub const FORWARD_PUSH: Method = Method(8);
    /// Bulk: objects of a repository that the caller lacks.
    pub const OBJECTS: Method = Method(9);
    /// The CA's key, for a voter.
    pub const CA_KEY: Method = Method(10);
    /// A certificate, issued by a node that holds the CA's key.
    pub const CERTIFY: Method = Method(11);
    /// Whether the node accepts writes; both sides also exchange the members' addresses.
    pub const STATUS: Method = Method(12);
    /// The running hashes and digests of the state at some indexes, and the health of the node that has them.
    pub const HASHES: Method = Method(13);
    /// Bulk: a snapshot that contains a given index, for a member that cannot use its own state.
    pub const FRESH_SNAPSHOT: Method = Method(14);
    /// Bulk: the node's state, and what it finds when it verifies everything that it has stored.
    pub const EXAMINE: Method = Method(15);
    /// Members compare their histories: see `continuity/exchange.rs`.
    pub const CONTINUITY: Method = Method(50);
    /// The server's `ecconfigd.toml`, for a voter that makes a backup.
    pub const SETTINGS: Method = Method(51);
    /// When the node last heard the agents of other nodes.
    pub const CONTACTS: Method = Method(20);
    /// An agent that is connected to the node is to try its target again.
    pub const RETRY_TARGET: Method = Method(21);
    /// The login that waits for a code: see `access/login_codes.rs`.
    pub const LOGIN_CODE: Method = Method(60);
    /// Commands for nodes, and their answers: see `commands/delegation.rs`.
    pub const COMMANDS: Method = Method(31);
    /// An older part of the audit log, by the number of its first entry.
    pub const AUDIT_PART: Method = Method(30);
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match *self {
            Method::APPEND => "append",
            Method::VOTE => "vote",
            Method::PRE_VOTE => "pre-vote",
            Method::TRANSFER_LEADER => "transfer-leader",
            Method::SNAPSHOT => "snapshot",
            Method::PULSE => "pulse",
            Method::READ_INDEX => "read-index",
            Method::FORWARD => "forward",
            Method::FORWARD_PUSH => "forward-push",
            Method::OBJECTS => "objects",
            Method::CA_KEY => "ca-key",
            Method::CERTIFY => "certify",
            Method::STATUS => "status",
            Method::HASHES => "hashes",
            Method::FRESH_SNAPSHOT => "fresh-snapshot",
            Method::EXAMINE => "examine",
            Method::CONTINUITY => "continuity",
            Method::SETTINGS => "settings",
            Method::CONTACTS => "contacts",
            Method::RETRY_TARGET => "retry-target",
            Method::LOGIN_CODE => "login-code",
            Method::COMMANDS => "commands",
            Method::AUDIT_PART => "audit-part",
            Method(number) => return write!(f, "method {number}"),
        };
        f.write_str(name)
    }
}

/// The connection that a call uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lane {
    /// Heartbeats, votes, read-indexes: small, and leadership depends on their latency.
    Urgent,
    /// Log entries, in order.
    Log,
    /// All other calls.
    Calls,
    /// One bulk stream; the connection ends with it.
    Bulk,
}

/// Why a node refused a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub code: RefusalCode,
    /// The reason, for people.
    pub message: String,
}

impl Refusal {
    pub fn new(code: RefusalCode, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// A request that cannot be decoded.
    pub fn bad(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::BadRequest, message)
    }

    /// A failure on the node that served the request.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::Failed, message)
    }
}

/// The kinds of refusals. The numbers are part of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RefusalCode {
    /// This build does not know the method.
    UnknownMethod = 1,
    NotMember = 2,
    BadRequest = 3,
    /// Temporarily: stopping, no leader, too busy. The request had no effect.
    Unavailable = 4,
    /// A failure during execution. The request may have had an effect.
    Failed = 5,
}

impl RefusalCode {
    fn from_number(number: u8) -> Self {
        match number {
            1 => Self::UnknownMethod,
            2 => Self::NotMember,
            3 => Self::BadRequest,
            4 => Self::Unavailable,
            _ => Self::Failed,
        }
    }
}

/// Why a call has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerError {
    /// Nothing was sent.
    #[error("{peer} cannot be reached: {why}")]
    Unreachable { peer: String, why: String },
    /// The request was sent, and the connection ended before the response.
    #[error("the connection to {peer} ended before it responded: {why}")]
    Lost { peer: String, why: String },
    #[error("{peer} did not respond to {method} within {within_ms} ms")]
    TimedOut { peer: String, method: Method, within_ms: u64 },
    #[error("{peer} refuses: {}", refusal.message)]
    Refused { peer: String, refusal: Refusal },
}

impl PeerError {
    /// Whether the request may have had an effect on the other node.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Unreachable { .. } => false,
            Self::Lost { .. } | Self::TimedOut { .. } => true,
            Self::Refused { refusal, .. } => refusal.code == RefusalCode::Failed,
        }
    }
}

/// TLS for clients and for other members; ALPN tells them apart.
pub fn server_tls(identity: &std::sync::Arc<ReloadingIdentity>) -> Result<rustls::ServerConfig, IdentityError> {
    let mut config = tls::node_server_config(identity.clone(), Admission::AlsoRemoved)?;
    config.alpn_protocols.push(ALPN.to_vec());
    Ok(config)
}
