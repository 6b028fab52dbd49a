//! Connections between the daemons of two nodes: mutual TLS with certificates of the cluster, to a given node
//! with a given protocol.
//!
//! A certificate authenticates a node's *name*, not its address: a node that moved can still connect, and
//! renews its certificate for the new address over such a connection.

use std::io;
use std::sync::Arc;

use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::identity::{Admission, IdentityError, Peer, ReloadingIdentity, tls};
use config_documents::schema::values::{Host, HostPort, ValueError};

/// A connection to a node failed. The caller adds the address to the message.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The connection or the TLS handshake failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The address is not a valid `host:port`.
    #[error("invalid address of a node: {0}")]
    Address(String),
    /// This node's own identity or the other node's certificate is invalid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The server did not agree to the protocol.
    #[error("it does not speak {0}")]
    OtherProtocol(String),
    /// The certificate is valid for this name, but belongs to another node.
    #[error("it is {found}, not {expected}")]
    OtherNode { found: String, expected: String },
}

/// Connects to the daemon of `node` at `address` (`host:port`), which must agree to `protocol` by ALPN (RFC
/// 7301). Has no timeout of its own.
pub async fn connect(
    identity: &Arc<ReloadingIdentity>,
    node: &str,
    address: &str,
    protocol: &[u8],
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let config = tls::node_client_config(identity.clone(), Admission::Present)?;
    connect_with(config, node, address, protocol).await
}

/// Like [`connect`], to ecconfigd: a client that once had the node's name is refused.
pub async fn connect_to_server(
    identity: &Arc<ReloadingIdentity>,
    node: &str,
    address: &str,
    protocol: &[u8],
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let config = tls::config_between_servers(identity.clone())?;
    connect_with(config, node, address, protocol).await
}

/// Like [`connect`], with a configuration of the caller's.
pub async fn connect_with(
    mut config: rustls::ClientConfig,
    node: &str,
    address: &str,
    protocol: &[u8],
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let name = server_name(node, address)?;
    config.alpn_protocols = vec![protocol.to_vec()];
    let tcp = TcpStream::connect(address).await?;
    // Without it, small messages have more latency, which is no reason to fail.
    let _ = tcp.set_nodelay(true);
    let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await?;
    let connection = stream.get_ref().1;
    if connection.alpn_protocol() != Some(protocol) {
        return Err(ConnectError::OtherProtocol(String::from_utf8_lossy(protocol).into_owned()));
    }
    let leaf = connection.peer_certificates().and_then(|all| all.first());
    let found = leaf.map(Peer::from_certificate).transpose()?.map(|peer| peer.node).unwrap_or_default();
    if found != node {
        return Err(ConnectError::OtherNode { found, expected: node.into() });
    }
    Ok(stream)
}

/// The name that the certificate must be valid for. Every certificate includes its node's name; only a name
/// that is no valid host name (such as `7`) is replaced by the host of the address.
fn server_name(node: &str, address: &str) -> Result<ServerName<'static>, ConnectError> {
    if let Ok(name) = ServerName::try_from(node.to_owned()) {
        return Ok(name);
    }
    let address: HostPort = address.parse().map_err(|error: ValueError| ConnectError::Address(error.to_string()))?;
    match address.host {
        Host::Ip(ip) => Ok(ServerName::from(ip)),
        Host::Name(name) => ServerName::try_from(name).map_err(|error| ConnectError::Address(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn server_name_prefers_node_name_over_address() {
        let name = |node: &str, address: &str| server_name(node, address).map(|name| name.to_str().into_owned());
        assert_eq!(name("relay_1", "10.0.0.1:2027").unwrap(), "relay_1");
        assert_eq!(name("7", "10.0.0.1:2027").unwrap(), "10.0.0.1");
        assert_eq!(name("7", "seven.example:2027").unwrap(), "seven.example");
        assert!(name("7", "seven.example").is_err());
    }
}
