//! Mutual authentication of nodes: TLS with their identities, or with certificates made from the cluster key
//! where there are none.
//!
//! Each side proves the name of its node, and a client accepts only the node that it wanted to reach. With
//! the cluster key alone, a certificate proves no more than possession of the key: the peer is a member of
//! the cluster, and the name that it gives is believed. A node with neither talks to no other node.

use std::path::Path;
use std::sync::Arc;

use ec_daemon::client::node_connection::{self, ConnectError};
use ec_daemon::identity::{Admission, ClusterKey, IdentityError, Peer, ReloadingIdentity, tls};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::client::TlsStream;

/// The ALPN name of the log protocol.
const LOG_PROTOCOL: &[u8] = b"eccluster-log/1";
/// The ALPN name of HTTP, which the same port serves.
pub const HTTP_PROTOCOL: &[u8] = b"http/1.1";

/// This node's credentials for connections with other nodes.
#[derive(Debug, Clone)]
pub enum Credentials {
    /// The node's own certificate.
    Identity(Arc<ReloadingIdentity>),
    /// A certificate made from the cluster key.
    ClusterKey(Arc<ReloadingIdentity>),
    None,
}

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("no connection to other nodes without an identity or a cluster key")]
    Missing,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The other node could not be reached, or another one answered.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// The authenticated peer of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerIdentity {
    /// A node with a certificate of its own. Voters hold the cluster's keys themselves.
    Node { node: String, voter: bool },
    /// A holder of the cluster key, whose node is not proven.
    Member,
}

impl Credentials {
    /// The credentials of `node`. An identity takes precedence over a key; the certificate made from a key is
    /// stored in `dir`.
    pub fn new(
        identity: Option<Arc<ReloadingIdentity>>,
        key: Option<&ClusterKey>,
        node: &str,
        dir: &Path,
    ) -> Result<Self, IdentityError> {
        Ok(match (identity, key) {
            (Some(identity), _) => Self::Identity(identity),
            // The subcluster in such a certificate is never used: cluster.toml has it.
            (None, Some(key)) => Self::ClusterKey(key.identity(node, "default", dir)?),
            (None, None) => Self::None,
        })
    }

    fn identity(&self) -> Result<&Arc<ReloadingIdentity>, CredentialsError> {
        match self {
            Self::Identity(identity) | Self::ClusterKey(identity) => Ok(identity),
            Self::None => Err(CredentialsError::Missing),
        }
    }

    /// The TLS side of a server. It offers the log protocol and HTTP.
    pub fn acceptor(&self) -> Result<TlsAcceptor, CredentialsError> {
        let identity = self.identity()?;
        let mut config = tls::node_server_config(identity.clone(), Admission::Present)?;
        config.alpn_protocols = vec![LOG_PROTOCOL.into(), HTTP_PROTOCOL.into()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Connects to the log service of `node` at `address` (`host:port`).
    pub async fn connect(&self, node: &str, address: &str) -> Result<TlsStream<TcpStream>, CredentialsError> {
        Ok(node_connection::connect(self.identity()?, node, address, LOG_PROTOCOL).await?)
    }

    /// Returns once the certificate of a connected peer no longer counts, as after the removal of its node.
    pub async fn until_distrusted(&self, peer: Option<Peer>) {
        match (self, peer) {
            (Self::Identity(identity), Some(peer)) => identity.until_distrusted(&peer).await,
            _ => std::future::pending().await,
        }
    }

    /// The identity of the connected client; `None` if it has no certificate of the cluster.
    pub fn peer_identity(&self, connection: &rustls::ServerConnection) -> Option<PeerIdentity> {
        match self {
            Self::Identity(_) => {
                let peer = Peer::from_connection(connection).ok().flatten()?;
                let voter = peer.role == ec_daemon::identity::NodeRole::Voter;
                Some(PeerIdentity::Node { node: peer.node, voter })
            }
            Self::ClusterKey(_) => connection.peer_certificates().map(|_| PeerIdentity::Member),
            Self::None => None,
        }
    }
}
