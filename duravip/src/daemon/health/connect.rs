//! Connects to virtual addresses for their owner, which cannot test its own firewall.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::daemon::node_config::NodeConfig;

/// The endpoints of one query, each of which takes a socket. Further ones get no result.
pub(super) const MAX_ENDPOINTS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(1);

/// How an attempt has ended, from the worst result to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Connection {
    Unanswered,
    Refused,
    Accepted,
}

/// An endpoint that could not be tried is left out.
pub type Connections = BTreeMap<SocketAddr, Connection>;

/// Tries those of the endpoints that belong to virtual addresses.
pub async fn try_all(endpoints: Vec<SocketAddr>, config: &NodeConfig) -> Connections {
    let managed = endpoints.into_iter().filter(|endpoint| config.core.spec.vips.contains_key(&endpoint.ip()));
    let attempts: JoinSet<_> = managed.take(MAX_ENDPOINTS).map(try_one).collect();
    attempts.join_all().await.into_iter().flatten().collect()
}

async fn try_one(endpoint: SocketAddr) -> Option<(SocketAddr, Connection)> {
    let connection = match tokio::time::timeout(TIMEOUT, TcpStream::connect(endpoint)).await {
        Ok(Ok(_)) => Connection::Accepted,
        Ok(Err(error)) => match error.kind() {
            ErrorKind::ConnectionReset => Connection::Accepted,
            ErrorKind::ConnectionRefused => Connection::Refused,
            // A firewall's "administratively prohibited", in IPv4 and in IPv6.
            ErrorKind::HostUnreachable | ErrorKind::PermissionDenied => Connection::Unanswered,
            // This node lacks a route or a socket, which says nothing about the owner.
            _ => return None,
        },
        Err(_) => Connection::Unanswered,
    };
    Some((endpoint, connection))
}
