//! Accepts connections: plain HTTP on loopback addresses only, TLS on all. The first byte tells them apart.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use cluster::identity::{Peer, ReloadingIdentity};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service as _;

/// Concurrent connections. Further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 2_048;
/// The timeout of each: the first byte, the handshake, the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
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
                Some(TlsAcceptor::from(Arc::new(cluster::tls::server_config(identity.clone(), &ca)?)))
            }
            None if is_loopback => None,
            None => {
                return Err(format!(
                    "{address} is not a loopback address, and there is neither an identity nor a cluster key for TLS"
                )
                .into());
            }
        };
        Ok(Self { socket, address, tls, accepts_plain: is_loopback })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn requires_tls(&self) -> bool {
        !self.accepts_plain
    }

    /// Accepts connections until `stop` is cancelled, and waits until their requests are finished.
    pub async fn serve(self, router: Router, stop: CancellationToken) {
        let (permits, tasks) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), TaskTracker::new());
        let listener = Arc::new(self);
        loop {
            let Some(Ok(permit)) = stop.run_until_cancelled(permits.clone().acquire_owned()).await else { break };
            match stop.run_until_cancelled(listener.socket.accept()).await {
                None => break,
                Some(Ok((stream, _))) => {
                    let (listener, router, stop) = (listener.clone(), router.clone(), stop.clone());
                    tasks.spawn(async move {
                        listener.serve_connection(stream, router, stop).await;
                        drop(permit);
                    });
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    // Errors such as a lack of file descriptors last for a while.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
        tasks.close();
        tasks.wait().await;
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
                serve_http(stream, Transport::Tls(peer), router, stop).await;
            }
            _ if self.accepts_plain => serve_http(stream, Transport::Plain, router, stop).await,
            _ => {}
        }
    }
}

/// Includes IPv4-mapped IPv6 addresses.
fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    transport: Transport,
    router: Router,
    stop: CancellationToken,
) {
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let mut request: Request = request.map(axum::body::Body::new);
        request.extensions_mut().insert(transport.clone());
        router.clone().call(request)
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Duration::from_secs(30))
        // A whole delivery of windows can be in flight, without a round trip for each 64 KiB.
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        _ = connection.as_mut() => return,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
