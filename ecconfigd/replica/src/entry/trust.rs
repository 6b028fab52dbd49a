//! How a node was admitted, and the records from which the names in its certificate follow.

use repos::Oid;
use serde::{Deserialize, Serialize};

use super::{NodeName, NodeRecord};

/// Certificates that are kept per node. Part of the format: all replicas must remove alike.
pub(crate) const MAX_CERTIFICATES: usize = 4;

/// The order of the variants and of their fields is the format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrustChange {
    /// Registers a client and uses up its token. Under a name that exists, it needs a bound token, and ends the earlier
    /// certificates.
    Enrol { record: NodeRecord, enrolment: EnrolmentRecord },
    /// Records how a server was admitted. Refused unless the member has joined with this token.
    Joined { node: NodeName, enrolment: EnrolmentRecord },
    /// Records the names in a server's newest certificate, which no client may get.
    ServerNames { node: NodeName, names: Vec<String> },
    /// Records who has set these addresses in `cluster.toml`. Refused unless `commit` is the head of `global`.
    Addresses { commit: Oid, by: AddressAuthor, addresses: Vec<(NodeName, String)> },
    /// Removes the unused one-time tokens that an account has created.
    EndJoinTokens { user: String },
}

/// The newest enrolment or join under a node's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolmentRecord {
    /// The id of the one-time token, which also identifies the enrolment.
    pub token: String,
    /// Whether the token was bound to the name: then an administrator has chosen the name, and not the machine.
    pub bound: bool,
    /// The further host names and addresses that a client has given.
    pub names: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressAuthor {
    /// An account with `control` over `cluster.toml`, or a server that enters the address from which a node came.
    WithControl,
    WithoutControl,
    /// The cluster's own revert. The address counts as it did before.
    Revert,
}

/// An address that a node has had in `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRecord {
    pub address: String,
    pub with_control: bool,
}
