//! The node's log service: the port on which managers read, nodes execute commands, and the console reads
//! over HTTP.
//!
//! Clients choose between the log protocol and HTTP by ALPN. A stream belongs to its connection: when that
//! ends, the subscriber is free for another reader (`subscriptions::leases`).

mod connection;
mod responses;
mod stream;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::identity::Peer;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::http::Http;
use crate::node::Logs;
use crate::subscriptions::Subscriptions;
use crate::subscriptions::permissions::Caller;
use crate::wire::credentials::HTTP_PROTOCOL;
use crate::wire::protocol::{self, FrameError, Request, Response, VERSION};
use crate::wire::{Credentials, PeerIdentity};
use connection::Service;
use stream::BlockBuilders;

/// Concurrent connections; a cluster has a handful of managers.
const MAX_CONNECTIONS: usize = 256;
/// The timeout of the TLS handshake, and of the first request.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Server {
    service: Arc<Service>,
    credentials: Credentials,
    http: Http,
}

/// Why a connection was refused.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error("the handshake timed out")]
    HandshakeTimeout,
    #[error("the handshake failed: {0}")]
    Handshake(io::Error),
    #[error("it has no certificate of this cluster")]
    NoCertificate,
    #[error("the first request timed out")]
    GreetingTimeout,
    #[error("the first request is not a Hello")]
    NoGreeting,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("{0}")]
    VersionMismatch(String),
    #[error("{certified} calls itself {claimed}")]
    WrongName { certified: String, claimed: String },
}

impl Server {
    pub fn new(
        node: &str,
        subcluster: &str,
        logs: Arc<Logs>,
        subscriptions: Arc<Subscriptions>,
        credentials: Credentials,
        http: Http,
    ) -> Self {
        let builders = Arc::new(BlockBuilders::default());
        let service = Service { node: node.into(), subcluster: subcluster.into(), logs, subscriptions, builders };
        Self { service: Arc::new(service), credentials, http }
    }

    /// Accepts connections until `stop` is cancelled, and waits until they have ended.
    pub async fn serve(self, listener: TcpListener, stop: CancellationToken) {
        let server = Arc::new(self);
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let tasks = TaskTracker::new();
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    // Errors such as a lack of file descriptors last for a while.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Ok(permit) = permits.clone().try_acquire_owned() else {
                tracing::warn!(%from, "too many connections: one is refused");
                continue;
            };
            // Made for each connection, so that a renewed certificate is used at once.
            let acceptor = match server.credentials.acceptor() {
                Ok(acceptor) => acceptor,
                Err(error) => {
                    tracing::error!(error = %ec_wire::error::Chain(&error), "a connection is refused");
                    continue;
                }
            };
            let (server, stop) = (Arc::clone(&server), stop.clone());
            tasks.spawn(async move {
                if let Err(error) = server.connection(stream, acceptor, &stop).await {
                    tracing::debug!(%from, %error, "a connection is refused");
                }
                drop(permit);
            });
        }
        tasks.close();
        tasks.wait().await;
    }

    /// Authenticates a client and serves it.
    async fn connection(
        &self,
        stream: TcpStream,
        acceptor: TlsAcceptor,
        stop: &CancellationToken,
    ) -> Result<(), ConnectionError> {
        keep_alive(&stream);
        let handshake = tokio::time::timeout(GREETING_TIMEOUT, acceptor.accept(stream)).await;
        let handshake = handshake.map_err(|_| ConnectionError::HandshakeTimeout)?;
        let stream = handshake.map_err(ConnectionError::Handshake)?;
        let peer = Peer::from_connection(stream.get_ref().1).ok().flatten();
        tokio::select! {
            served = self.serve_client(stream, stop) => served,
            () = self.credentials.until_distrusted(peer) => Ok(()),
        }
    }

    async fn serve_client(
        &self,
        mut stream: TlsStream<TcpStream>,
        stop: &CancellationToken,
    ) -> Result<(), ConnectionError> {
        let identity = self.credentials.peer_identity(stream.get_ref().1);
        // Managers always name their protocol; many HTTP clients and probes name none.
        if stream.get_ref().1.alpn_protocol().is_none_or(|protocol| protocol == HTTP_PROTOCOL) {
            self.http.serve(stream, identity, stop).await;
            return Ok(());
        }
        let identity = identity.ok_or(ConnectionError::NoCertificate)?;
        let greeting = tokio::time::timeout(GREETING_TIMEOUT, greeting(&mut stream)).await;
        let (hello, node) = greeting.map_err(|_| ConnectionError::GreetingTimeout)??;
        if let PeerIdentity::Node { node: certified, .. } = &identity
            && *certified != node
        {
            return Err(ConnectionError::WrongName { certified: certified.clone(), claimed: node });
        }
        connection::serve(Arc::clone(&self.service), Caller { node, identity }, hello, stream, stop).await;
        Ok(())
    }
}

/// Detects a manager whose machine vanished within half a minute, also while there is nothing to send.
fn keep_alive(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &10);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &5);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &4);
}

/// Reads the first request: its number, and the name of the client's node. A client with another version is
/// told so.
async fn greeting(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> Result<(u32, String), ConnectionError> {
    let first = protocol::read::<Request>(stream).await?;
    let Some((number, Request::Hello { version, node })) = first else { return Err(ConnectionError::NoGreeting) };
    if version == VERSION {
        return Ok((number, node));
    }
    let error = ConnectionError::VersionMismatch(protocol::version_mismatch(version));
    let refused = protocol::encode(number, &Response::Refused { message: error.to_string() })?;
    stream.write_all(&refused).await.map_err(FrameError::Io)?;
    Err(error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn client_with_another_version_is_refused() {
        let (mut here, mut there) = tokio::io::duplex(4096);
        let hello = |version| protocol::encode(7, &Request::Hello { version, node: "n1".into() }).unwrap();
        there.write_all(&hello(VERSION)).await.unwrap();
        assert_eq!(greeting(&mut here).await.unwrap(), (7, "n1".into()));
        there.write_all(&hello(9)).await.unwrap();
        let refused = greeting(&mut here).await.unwrap_err().to_string();
        assert!(refused.contains("version 2") && refused.contains("speaks 9"), "{refused}");
        let (number, response) = protocol::read::<Response>(&mut there).await.unwrap().unwrap();
        assert!(number == 7 && matches!(response, Response::Refused { message } if message == refused));
    }
}
