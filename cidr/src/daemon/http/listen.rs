//! Accepts connections: plain HTTP on loopback addresses only, TLS on all. The first byte tells them apart.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use ec_daemon::http_server::{Http2, accept, serve_gracefully};
use ec_daemon::identity::{Peer, ReloadingIdentity};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Concurrent connections. Further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 2_048;
/// The timeout of the first byte, and that of the handshake.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// A whole delivery of windows can be in flight, without a round trip for each 64 KiB.
const HTTP2: Http2 =
    Http2 { keep_alive: Duration::from_secs(30), stream_window_bytes: 4 << 20, connection_window_bytes: 8 << 20 };
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// The transport of a request, as an extension of it.
#[derive(Debug, Clone)]
pub(super) enum Transport {
    /// Without TLS, from this machine.
    Plain,
    /// With TLS, and the node if the client has a certificate.
    Tls(Option<Arc<Peer>>),
}

pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
    identity: Option<Arc<ReloadingIdentity>>,
    accepts_plain: bool,
}

impl Listener {
    /// Without an identity only loopback addresses are possible.
    pub fn new(
        socket: TcpListener,
        identity: Option<&Arc<ReloadingIdentity>>,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let address = socket.local_addr()?;
        let is_loopback = is_loopback(address.ip());
        let tls = match identity {
            Some(identity) => {
                let ca = identity.current().ca_pem().to_owned();
                Some(TlsAcceptor::from(Arc::new(ec_daemon::identity::tls::server_config(identity.clone(), &ca)?)))
            }
            None if is_loopback => None,
            None => {
                return Err(format!(
                    "{address} is not a loopback address, and there is neither an identity nor a cluster key for TLS"
                )
                .into());
            }
        };
        Ok(Self { socket, address, tls, identity: identity.cloned(), accepts_plain: is_loopback })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn requires_tls(&self) -> bool {
        !self.accepts_plain
    }

    /// Accepts connections until `stop` is cancelled, and waits until their requests are finished.
    pub async fn serve(self, router: Router, stop: CancellationToken) {
        let listener = Arc::new(self);
        let serve = |stream| {
            let (listener, router, stop) = (listener.clone(), router.clone(), stop.clone());
            async move { listener.serve_connection(stream, router, stop).await }
        };
        accept(&listener.socket, MAX_CONNECTIONS, "a connection", &stop, serve).await;
    }

    async fn serve_connection(&self, stream: TcpStream, router: Router, stop: CancellationToken) {
        let _ = stream.set_nodelay(true);
        let mut first = [0; 1];
        let peeked = tokio::select! {
            peeked = tokio::time::timeout(HEAD_TIMEOUT, stream.peek(&mut first)) => peeked,
            () = stop.cancelled() => return,
        };
        if !matches!(peeked, Ok(Ok(1))) {
            return;
        }
        match &self.tls {
            Some(tls) if first[0] == TLS_HANDSHAKE => {
                let Ok(Ok(stream)) = tokio::time::timeout(HEAD_TIMEOUT, tls.accept(stream)).await else { return };
                let peer = Peer::from_connection(stream.get_ref().1).ok().flatten().map(Arc::new);
                let serving = serve_gracefully(stream, router, Transport::Tls(peer.clone()), HTTP2, &stop);
                match self.identity.as_ref().zip(peer) {
                    Some((identity, peer)) => tokio::select! {
                        () = serving => {}
                        () = identity.until_distrusted(&peer) => {}
                    },
                    None => serving.await,
                }
            }
            _ if self.accepts_plain => serve_gracefully(stream, router, Transport::Plain, HTTP2, &stop).await,
            _ => {}
        }
    }
}

/// Includes IPv4-mapped IPv6 addresses.
fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}
