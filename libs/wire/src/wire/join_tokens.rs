//! The list of join tokens.

use serde::{Deserialize, Serialize};

use crate::pools::PoolInfo;

/// A join token that is neither used nor expired, or any token of a pool, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeTokenInfo {
    /// The public part, by which it is revoked.
    pub id: String,
    /// The account that has created it.
    pub user: String,
    /// The subcluster that the node will belong to.
    pub subcluster: String,
    /// The only name that may use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub admits: Admits,
    /// The time of expiry.
    pub expires: String,
    /// The id of the API token with which it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The pool whose members it admits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolInfo>,
    /// True for a pool's token that has expired, or has ended with its CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

/// Which kind of node a join token admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Admits {
    /// Only a node without a server.
    Client,
    /// A server or a client.
    Any,
    /// The token is from before cluster version 4. Its node is not on record either.
    #[serde(other)]
    Unknown,
}
