//! The records of pools and of their members. The order of variants and fields is the format.

use std::collections::BTreeSet;
use std::net::IpAddr;

use config_documents::schema::values::Network;
use ec_wire::pools::{PoolInfo, pool_in_name};
use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::{Moment, NodeName, NodeRecord, RepoName};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PoolChange {
    /// Creates a pool or replaces its terms, and adds a token. The tokens that have ended are dropped.
    Put { pool: String, terms: PoolTerms, token: PoolToken },
    /// Removes a token. The members stay.
    Revoke { id: String },
    /// Registers a new member. Refused if the pool is full without the members that are `silent`.
    Admit { record: NodeRecord, member: PoolMemberRecord, token: String, silent: BTreeSet<NodeName> },
    /// Records that members have been healthy.
    Ready { nodes: Vec<NodeName> },
    /// Removes a member that has asked for it, or has been silent. Unlike [`super::Op::RemoveNode`], it leaves no record.
    Depart { node: NodeName, was_silent: bool },
    /// Records why former members are still in the repository, or that they no longer are.
    Obstacle { pool: String, why: Option<String> },
    /// Removes a pool. Refused while it has a token or a member.
    Forget { pool: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRecord {
    pub name: String,
    /// The account that has created it. The pool does not end with that account.
    pub created_by: String,
    pub terms: PoolTerms,
    /// Oldest first. One that has ended stays until it is revoked or replaced, so that the diagnosis can report it.
    pub tokens: Vec<PoolToken>,
    /// Why the entries or facts of former members cannot be removed.
    pub obstacle: Option<String>,
}

/// What holds for all members of a pool, whichever token has admitted them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolTerms {
    pub subcluster: RepoName,
    pub groups: Vec<String>,
    /// Each is a valid [`Network`].
    pub networks: Vec<String>,
    pub max_members: u32,
    /// A member that is silent for this long is removed.
    pub silence_ms: u64,
    pub allows_secrets: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolToken {
    /// The public part.
    pub id: String,
    pub secret_sha256: [u8; 32],
    pub created_by: String,
    pub created_time_ms: u64,
    pub expires_time_ms: u64,
    pub expires_clock_ms: u64,
    /// The CA whose fingerprint it has is being replaced, or has ended.
    pub has_lost_ca: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolMemberRecord {
    pub node: NodeName,
    pub pool: String,
    pub address: IpAddr,
    /// The address of the proxy, NAT gateway or load balancer through which it has enrolled.
    pub intermediary: Option<IpAddr>,
    /// SHA-256 of the public key that it has enrolled with. Makes the enrolment idempotent.
    pub key_sha256: [u8; 32],
    /// It has been healthy.
    pub is_ready: bool,
}

impl PoolRecord {
    /// Whether this is the name of a present or former member.
    pub fn has_named(&self, node: &str) -> bool {
        pool_in_name(node) == Some(self.name.as_str())
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        let mut networks = self.terms.networks.iter().filter_map(|text| text.parse::<Network>().ok());
        networks.any(|network| network.contains(address.to_canonical()))
    }

    pub fn token(&self, id: &str) -> Option<&PoolToken> {
        self.tokens.iter().find(|token| token.id == id)
    }

    pub fn end_tokens_with_ca(&mut self) {
        for token in &mut self.tokens {
            token.has_lost_ca = true;
        }
    }

    pub fn api(&self) -> PoolInfo {
        PoolInfo {
            name: self.name.clone(),
            user: self.created_by.clone(),
            subcluster: self.terms.subcluster.to_string(),
            groups: self.terms.groups.clone(),
            networks: self.terms.networks.clone(),
            max_members: self.terms.max_members,
            remove_after: HumanDuration::from_millis(self.terms.silence_ms).to_string(),
            allow_secrets: self.terms.allows_secrets,
        }
    }
}

impl PoolToken {
    /// Returns the date at which it ends, or `None` if it has ended.
    pub fn date_if_valid(&self, now: Moment) -> Option<u64> {
        let end = Moment { time_ms: self.expires_time_ms, clock_ms: self.expires_clock_ms };
        end.date_if_after(now).filter(|_| !self.has_lost_ca)
    }
}

impl PoolMemberRecord {
    /// The name under which the text of its `facts.toml` stands among a member's reports until it is ready, as JSON.
    pub const OFFERED_FACTS: &'static str = "+offered-facts";
}

impl std::fmt::Debug for PoolToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PoolToken").field("id", &self.id).finish_non_exhaustive()
    }
}
