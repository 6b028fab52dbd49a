//! Identities of nodes: one CA per cluster, one certificate per node.
//!
//! Invariants:
//! * A private key never leaves the machine that generated it.
//! * The CA uses only the public key of a certificate request; the cluster chooses the names.
//! * A one-time token is sent only to a server whose certificate chains to the CA fingerprint in that token.
//! * Key and certificate on disk are replaced atomically.
//!
//! Fields of a node's certificate (the contract between all code that issues and all code that parses
//! certificates):
//!
//! | field | content |
//! |---|---|
//! | subject CN | the node's name |
//! | subject O | the subcluster |
//! | subject OU | `voter`, `learner` or `client` |
//! | SAN URI | `eccluster://<cluster id>/<subcluster>/<node>` |
//! | SAN DNS, IP | the names and addresses at which the node is reached |
//! | extended key usage | server and client authentication |
//!
//! The servers refuse a removed node by the replicated state. All other programs refuse it by a list that the servers
//! hand out together with the trusted CAs (`trusted.rs`).

mod ca;
mod chains;
mod cluster_key;
pub(crate) mod peer;
pub(crate) mod pem;
mod reload;
mod signatures;
mod store;
pub mod tls;
mod token;
mod trusted;
mod verifier;

use std::path::PathBuf;

pub use ca::{Ca, CertChain, DEFAULT_VALIDITY, NodeCert, canonical_name};
pub use cluster_key::ClusterKey;
pub use peer::{Fingerprint, Peer};
pub use peer::{are_later_cas_of_cluster, are_other_cas_of_cluster};
pub use reload::ReloadingIdentity;
pub use store::{Identity, KeyRequest};
pub(crate) use token::PREFIX as TOKEN_PREFIX;
pub use token::{JoinToken, TokenScope, TokenSecret};
pub use trusted::Trusted;
pub use verifier::{Admission, KnownKeys};

pub use ec_wire::NodeRole;
use ec_wire::names;

/// The directory of this machine's identity, unless an option names another one.
pub fn default_dir() -> std::path::PathBuf {
    crate::os::node_files::config_dir().join(crate::os::node_files::IDENTITY)
}

/// An identity could not be created, read or used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    File(#[from] crate::os::files::FileError),
    /// The directory has no identity.
    #[error("no identity in {}", dir.display())]
    Missing { dir: PathBuf },
    /// A file or value is invalid.
    #[error("{what}: {why}")]
    Invalid { what: String, why: String },
    /// A name of a node or subcluster is not allowed.
    #[error("{name:?} cannot be a {what}: {why}")]
    Name {
        /// `node name` or `subcluster name`.
        what: &'static str,
        name: String,
        why: String,
    },
    /// A cryptographic operation failed.
    #[error("cannot {action}")]
    Crypto { action: &'static str, source: rcgen::Error },
    /// TLS could not be configured.
    #[error("cannot use {what} for TLS")]
    Tls { what: String, source: rustls::Error },
    #[error("this is not a join token: {0}")]
    Token(&'static str),
    /// The cluster refused the request or could not be reached.
    #[error("cannot {action}")]
    Request {
        /// `enroll` or `renew the certificate`.
        action: &'static str,
        source: Box<ec_wire::ClientError>,
    },
}

impl IdentityError {
    pub(crate) fn invalid(what: impl Into<String>, why: impl ToString) -> Self {
        Self::Invalid { what: what.into(), why: why.to_string() }
    }

    pub(crate) fn crypto(action: &'static str) -> impl FnOnce(rcgen::Error) -> Self {
        move |source| Self::Crypto { action, source }
    }
}

/// Validates the name of a node by the same rule as `cluster.toml`.
pub fn check_node_name(name: &str) -> Result<(), IdentityError> {
    check("node name", name, names::node_name_error(name))
}

/// Validates the name of a subcluster by the same rule as `cluster.toml`.
pub fn check_subcluster_name(name: &str) -> Result<(), IdentityError> {
    check("subcluster name", name, names::subcluster_name_error(name))
}

fn check(what: &'static str, name: &str, refusal: Option<String>) -> Result<(), IdentityError> {
    match refusal {
        None => Ok(()),
        Some(why) => Err(IdentityError::Name { what, name: name.chars().take(80).collect(), why }),
    }
}
