//! The life of an accepted connection: admission, TLS, HTTP/1.1 or HTTP/2 (see [`super::alpn`]), idle
//! timeout, shutdown.
//!
//! Ten thousand connections are open concurrently and most are idle, so their memory counts: only the state
//! of the protocol that ALPN chose is kept, buffers are small, and one timer per connection watches for
//! idleness. A connection over the limits still gets a 429 or 503, as long as there are few of them; beyond that it
//! is dropped before it costs a TLS handshake. A connection that was opened with a node's certificate is closed when
//! the certificate expires.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use ec_daemon::identity::Peer;
use ec_daemon::telemetry::RequestId;
use ec_wire::X_REQUEST_ID;
use ec_wire::sync::locked;
use ec_wire::timestamps;
use ecconfigd_replica::peer;
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use jiff::Timestamp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::activity::ConnectionInfo;
use super::alpn::TlsConfigs;
use super::parse_errors;
use crate::limits::{ConnectionLimiter, ConnectionPermit, LiveLimits};
use crate::problem::ProblemBody;

/// Connections over the limits that get a response concurrently; further ones are closed at once.
const MAX_REFUSALS: usize = 32;

/// How long a client has to read the alert that says why its handshake failed.
const ALERT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Tls = TlsStream<TcpStream>;

/// Response extension: this response ends its connection, and may last for hours.
#[derive(Debug, Clone, Copy)]
pub struct FinalResponse;

/// Response extension: the client may stop reading for this long. For git's clients, which get HTTP/1.1.
#[derive(Debug, Clone, Copy)]
pub struct PausingClient(pub Duration);

/// Handles requests; the interface between connections and the router.
pub trait Handler: Send + Sync + 'static {
    /// Returns a response for every request, for failed ones too.
    fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        info: Arc<ConnectionInfo>,
    ) -> impl Future<Output = Response<Body>> + Send;

    /// Is notified of every failed TLS handshake. Must not block.
    fn handshake_failed(&self, remote: IpAddr, error: &std::io::Error);
}

/// State that all connections share.
pub struct Acceptor<H> {
    /// TLS with the node's certificate; client certificates are optional.
    pub tls: TlsConfigs,
    pub handler: Arc<H>,
    pub limits: LiveLimits,
    pub limiter: Arc<ConnectionLimiter>,
    /// Permits for responses to refused connections.
    pub refusals: Arc<Semaphore>,
    /// Cancelled when shutdown begins: no new connections and requests from then on.
    pub draining: CancellationToken,
    /// The tasks of all connections, which shutdown waits for.
    pub tasks: TaskTracker,
    /// Serves the connections of other members, which do not speak HTTP.
    pub peers: Option<peer::Server>,
}

impl<H: Handler> Acceptor<H> {
    pub fn new(
        tls: rustls::ServerConfig,
        handler: Arc<H>,
        limits: LiveLimits,
        limiter: Arc<ConnectionLimiter>,
        draining: CancellationToken,
    ) -> Arc<Self> {
        let refusals = Arc::new(Semaphore::new(MAX_REFUSALS));
        let tasks = TaskTracker::new();
        let tls = TlsConfigs::new(tls);
        Arc::new(Self { tls, handler, limits, limiter, refusals, draining, tasks, peers: None })
    }

    /// Hands connections that negotiated the peer protocol to this server.
    pub fn with_peers(self: Arc<Self>, peers: peer::Server) -> Arc<Self> {
        let this = Arc::into_inner(self).expect("it was just made and has no other owner");
        Arc::new(Self { peers: Some(peers), ..this })
    }

    /// Accepts connections until shutdown begins.
    pub async fn listen(self: Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.draining.cancelled() => return,
            };
            match accepted {
                Ok((stream, remote)) => self.admit(stream, remote),
                // Out of file descriptors, or the client has disconnected already. Neither may end the loop;
                // the pause keeps it from spinning.
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }

    fn admit(self: &Arc<Self>, stream: TcpStream, remote: SocketAddr) {
        match self.limiter.admit(remote.ip()) {
            Ok(permit) => {
                self.tasks.spawn(self.clone().serve(stream, remote, permit));
            }
            Err(why) => {
                let Ok(permit) = self.refusals.clone().try_acquire_owned() else { return };
                let this = self.clone();
                self.tasks.spawn(async move {
                    this.refuse(stream, why.error().into_response()).await;
                    drop(permit);
                });
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, remote: SocketAddr, permit: ConnectionPermit) {
        tune(&stream, self.limits.current().stall_timeout);
        // Each stage is boxed: a task is as large as its largest stage, and an idle watcher would carry the
        // buffers of the handshake and of the other protocol for hours.
        let Some(stream) = Box::pin(self.handshake(stream)).await else { return };
        let Some(stream) = self.hand_over_peer(stream) else { return };
        let (_, session) = stream.get_ref();
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        let peer = Peer::from_connection(session).unwrap_or_else(|error| {
            tracing::warn!(%remote, %error, "a client certificate of the cluster's CA names no node");
            None
        });
        let info = ConnectionInfo::new(remote, peer);
        let serving = async {
            if is_http2 {
                Box::pin(self.serve_http2(stream, info.clone())).await;
            } else {
                Box::pin(self.serve_http1(stream, info.clone())).await;
            }
        };
        match info.peer.as_ref().map(|peer| peer.not_after) {
            None => serving.await,
            Some(not_after) => tokio::select! {
                // TLS still accepts a certificate for a second after this time. Such a connection must get no answer.
                biased;
                () = until(not_after) => tracing::info!(%remote, "a connection was closed because its certificate has expired"),
                () = serving => {}
            },
        }
        drop(permit);
    }

    /// Hands a connection of another member to the peer server, or returns it. Peer connections live until
    /// the core stops; they count neither in the limits nor in the drain for clients.
    fn hand_over_peer(&self, stream: Box<Tls>) -> Option<Box<Tls>> {
        let session = stream.get_ref().1;
        let Some(peers) = self.peers.as_ref().filter(|_| session.alpn_protocol() == Some(peer::ALPN)) else {
            return Some(stream);
        };
        // Without a certificate, or with one that names no node, the peer server refuses it with a reason.
        let peer = Peer::from_connection(session).unwrap_or_default();
        peers.accept((*stream).into(), peer);
        None
    }

    /// Completes the TLS handshake within its timeout. A client that speaks plain HTTP gets a response that
    /// says so.
    async fn handshake(&self, mut stream: TcpStream) -> Option<Box<Tls>> {
        let handshake = async {
            let mut first = [0u8; 1];
            if stream.peek(&mut first).await.ok()? > 0 && first[0].is_ascii_uppercase() {
                let _ = stream.write_all(&plain_http()).await;
                return None;
            }
            let remote = stream.peer_addr().ok()?;
            let mut hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
            let accepted = match (&mut hello).await {
                Ok(start) => {
                    let config = self.tls.for_client(&start.client_hello());
                    start.into_stream(config).into_fallible().await
                }
                Err(error) => Err((error, hello.take_io()?)),
            };
            match accepted {
                Ok(stream) => Some(Box::new(stream)),
                Err((error, stream)) => {
                    self.handler.handshake_failed(remote.ip(), &error);
                    let _ = tokio::time::timeout(ALERT_TIMEOUT, drain_after_alert(stream)).await;
                    None
                }
            }
        };
        tokio::select! {
            done = tokio::time::timeout(self.limits.current().header_timeout, handshake) => done.ok().flatten(),
            () = self.draining.cancelled() => None,
        }
    }

    async fn serve_http2(&self, stream: Box<Tls>, info: Arc<ConnectionInfo>) {
        let service = service_fn(|request| {
            let (handler, info) = (self.handler.clone(), info.clone());
            async move { Ok::<_, Infallible>(handler.handle(request, info).await) }
        });
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(self.limits.current().streams_per_connection)
            // A header section over the limit gets a problem document from `Web`; over twice the limit,
            // HTTP/2 itself refuses it without one.
            .max_header_list_size((self.limits.current().header_bytes as u32).saturating_mul(2))
            // Large enough for a push over a link with 20 ms latency, small enough that a stalled one holds
            // little memory.
            .initial_stream_window_size(256 << 10)
            .initial_connection_window_size(1 << 20)
            .max_send_buf_size(64 << 10)
            .max_frame_size(16 << 10)
            .keep_alive_interval(Duration::from_secs(30))
            // On a thin line, the ping waits behind megabytes of a download.
            .keep_alive_timeout(Duration::from_secs(90));
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let mut closing = false;
        let close = async {
            tokio::select! {
                () = self.draining.cancelled() => {}
                () = info.close_requested() => {}
            }
        };
        let mut close = pin!(close);
        loop {
            tokio::select! {
                _ = connection.as_mut() => return,
                () = close.as_mut(), if !closing => {
                    closing = true;
                    connection.as_mut().graceful_shutdown();
                }
                () = self.idle_timeout(&info) => return,
            }
        }
    }

    /// Returns when the connection has been idle for longer than the idle timeout, or has sent no request at
    /// all within the header timeout.
    pub(super) async fn idle_timeout(&self, info: &ConnectionInfo) {
        loop {
            let fresh = info.served() == 0;
            let timeout = if fresh { self.limits.current().header_timeout } else { self.limits.current().idle_timeout };
            let idle = info.idle();
            if idle >= timeout {
                return;
            }
            tokio::time::sleep(timeout - idle).await;
        }
    }

    /// Sends a refusal over TLS and closes the connection, within the header timeout.
    async fn refuse(&self, stream: TcpStream, response: Response<Body>) {
        let Some(stream) = self.handshake(stream).await else { return };
        // Peer connections are exempt from the limits: the members must reach each other however many clients
        // there are.
        let Some(mut stream) = self.hand_over_peer(stream) else { return };
        let _ = tokio::time::timeout(self.limits.current().header_timeout, refuse_http1(&mut stream, response)).await;
    }
}

/// Reads the header section of one request and responds to it. HTTP/2 connections are closed without a
/// response.
async fn refuse_http1(stream: &mut Tls, response: Response<Body>) {
    if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
        return;
    }
    let mut response = response;
    add_request_id(&mut response, &RequestId::random());
    let response = Mutex::new(Some(response));
    let service = service_fn(|_: Request<Incoming>| {
        let response = locked(&response).take();
        async move { response.ok_or("only one request gets a response") }
    });
    let mut builder = http1::Builder::new();
    let _ = builder.keep_alive(false).serve_connection(TokioIo::new(&mut *stream), service).await;
    let _ = stream.shutdown().await;
}

/// Keeps a failed connection open until the client has read the TLS alert. In TLS 1.3 the client has sent its
/// request by then, and closing a socket with unread data resets the connection, which discards an alert that
/// the client has not read yet.
async fn drain_after_alert(mut stream: TcpStream) {
    let _ = stream.shutdown().await;
    let mut unread = [0u8; 4096];
    while stream.read(&mut unread).await.is_ok_and(|count| count > 0) {}
}

/// The response to plain HTTP on the TLS port.
fn plain_http() -> bytes::Bytes {
    parse_errors::response_bytes(ec_wire::Problem {
        kind: "urn:eccluster:problem:plain_http".into(),
        title: "This port speaks HTTPS".into(),
        status: 400,
        detail: "the request came without TLS".into(),
        code: "plain_http".into(),
        hint: Some("use https:// and the cluster's CA, ca.pem".into()),
        ..Default::default()
    })
}

/// Waits until a time of the wall clock. Checks again every hour, because the clock may be set and the
/// machine may sleep.
async fn until(moment: Timestamp) {
    const RECHECK: Duration = Duration::from_secs(3600);
    loop {
        let Some(left) = timestamps::between(Timestamp::now(), moment) else { return };
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(RECHECK)).await;
    }
}

/// Disables Nagle's algorithm, and has the kernel probe an idle connection every 10 seconds: a node counts as heard
/// while its machine answers. A client that has vanished is disconnected after the stall timeout, which takes
/// precedence over the number of probes.
fn tune(stream: &TcpStream, stall_timeout: Duration) {
    use nix::sys::socket::{setsockopt, sockopt};
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &10);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &5);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &3);
    limit_pauses(stream, stall_timeout);
}

/// Limits the time without progress while there is data for the client: it has vanished, or reads nothing.
pub(super) fn limit_pauses(socket: &impl AsFd, timeout: Duration) {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(0);
    let _ = nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::TcpUserTimeout, &timeout_ms);
}

/// Puts the request id into the headers, and into the body of a problem document.
pub(crate) fn add_request_id(response: &mut Response<Body>, id: &RequestId) {
    if let Some(ProblemBody(mut problem)) = response.extensions_mut().remove() {
        problem.request_id = Some(id.as_str().to_owned());
        let body = serde_json::to_vec(&problem).expect("a problem has no map with keys that are not text");
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
        *response.body_mut() = body.into();
    }
    if let Ok(value) = HeaderValue::from_str(id.as_str()) {
        response.headers_mut().insert(X_REQUEST_ID, value);
    }
}
