//! Pools: machines that enrol with a shared token, and that the servers remove when they are gone.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{NodeHealth, NodeInfo};

/// A member is named `POOL-SUFFIX`, and the suffix has this many random bytes in hex. No layer, grant, ring or document
/// has a drawn name by chance.
pub const MEMBER_SUFFIX_BYTES: usize = 6;

/// Creates a token for a pool, and the pool if it is new. An existing pool keeps the terms that are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct PoolTokenRequest {
    /// The subcluster of the members. Default: `default`.
    pub subcluster: Option<String>,
    /// The groups of the members. Default: the name of the pool.
    pub groups: Vec<String>,
    /// The networks from which machines may enrol, such as `10.0.1.0/24`. A new pool needs one.
    pub networks: Vec<String>,
    /// The largest number of members that are not silent. Default: 100.
    pub max_members: Option<u32>,
    /// The time of silence after which a member is removed. Default: `10m`.
    pub remove_after: Option<String>,
    /// Whether members get the secrets of their groups. Default: false.
    pub allow_secrets: Option<bool>,
    /// The validity of the token. Default: `90d`.
    pub ttl: Option<String>,
}

/// The terms of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PoolInfo {
    pub name: String,
    /// The account that has created the pool.
    pub user: String,
    pub subcluster: String,
    pub groups: Vec<String>,
    pub networks: Vec<String>,
    pub max_members: u32,
    pub remove_after: String,
    pub allow_secrets: bool,
}

/// A new token of a pool. It cannot be retrieved again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PoolTokenResponse {
    pub token: String,
    /// The time of expiry.
    pub expires: String,
    pub pool: PoolInfo,
    /// The networks that the pool had before, and that the request has left out.
    #[serde(default)]
    pub dropped_networks: Vec<String>,
}

/// Requests a name and a certificate for a new member. The pool's token authorizes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[debug("PoolEnrollRequest {{ .. }}")]
pub struct PoolEnrollRequest {
    pub token: String,
    /// The certificate signing request.
    pub csr_pem: String,
    /// The certificate of a machine that has been a member. It is admitted only if it was removed for its silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_certificate_pem: Option<String>,
    /// Whether the machine reaches the servers through an HTTP proxy.
    #[serde(default)]
    pub has_proxy: bool,
}

/// The place of a node in a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PoolMembership {
    /// The name of the pool.
    pub name: String,
    pub stage: MemberStage,
}

/// How far a member has come since its enrolment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberStage {
    /// Its target lacks its entry in `cluster.toml`, and so its groups.
    Unlisted,
    /// It has not been healthy yet.
    Arriving,
    /// It has been healthy, so the templates of other nodes list it.
    Ready,
}

/// Nodes as a list shows them.
#[derive(Debug, Default)]
pub struct FoldedNodes<'a> {
    /// The nodes with a row of their own.
    pub single: Vec<&'a NodeInfo>,
    /// By pool: the members that share its row.
    pub pools: BTreeMap<&'a str, Vec<&'a NodeInfo>>,
}

impl PoolMembership {
    pub fn new(name: String, stage: MemberStage) -> Self {
        Self { name, stage }
    }
}

impl<'a> FoldedNodes<'a> {
    /// Gives each pool one row. A member with a problem keeps its own, and so does one that `is_singled_out`.
    pub fn of(nodes: &'a [NodeInfo], is_singled_out: impl Fn(&NodeInfo) -> bool) -> Self {
        let mut folded = Self::default();
        for node in nodes {
            match &node.pool {
                Some(pool) if !has_problem(node) && !is_singled_out(node) => {
                    folded.pools.entry(pool.name.as_str()).or_default().push(node);
                }
                _ => folded.single.push(node),
            }
        }
        folded
    }
}

/// Returns the pool in a node's name, if that has the form of a member's.
pub fn pool_in_name(node: &str) -> Option<&str> {
    let (pool, suffix) = node.rsplit_once('-')?;
    (suffix.len() == 2 * MEMBER_SUFFIX_BYTES && suffix.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(pool)
}

/// Counts the members in a pool's row, such as `4 healthy, 1 arriving`.
pub fn summary(members: &[&NodeInfo]) -> String {
    let mut parts = Vec::new();
    for word in ["healthy", "pending", "arriving", "hidden"] {
        let count = members.iter().filter(|member| word_for(member) == word).count();
        if count > 0 {
            parts.push(format!("{count} {word}"));
        }
    }
    parts.join(", ")
}

fn word_for(member: &NodeInfo) -> &'static str {
    if member.hidden {
        "hidden"
    } else if member.pool.as_ref().is_some_and(|pool| pool.stage != MemberStage::Ready) {
        "arriving"
    } else if member.health.is_some_and(NodeHealth::has_accepted) {
        "healthy"
    } else {
        "pending"
    }
}

fn has_problem(member: &NodeInfo) -> bool {
    let follows_target =
        matches!(member.health, None | Some(NodeHealth::Healthy | NodeHealth::Degraded | NodeHealth::Pending));
    let has_bad_service = member.services.values().any(|service| service.needs_attention());
    !follows_target || has_bad_service || !member.edited.is_empty()
}

impl fmt::Debug for PoolTokenResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolTokenResponse").field("pool", &self.pool).finish_non_exhaustive()
    }
}
