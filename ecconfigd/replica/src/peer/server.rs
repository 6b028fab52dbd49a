//! The server: handles connections after their TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::Peer;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWriteExt as _, BufStream};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::bulk::BulkStream;
use super::frame::{self, Frame};
use super::hello::{self, Hello, HelloResponse, VERSION};
use super::link::write_all;
use super::{Lane, Method, Refusal, RefusalCode};
use crate::timing::Timing;

/// How long the caller may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(15);
/// Concurrent requests of one connection. At the limit the server stops reading, so that TCP exerts
/// back-pressure on the caller.
const IN_FLIGHT: usize = 256;
/// Responses that wait to be written; each belongs to one of the requests in flight.
const QUEUE: usize = IN_FLIGHT;
/// Concurrent bulk streams: each may read packs or write a snapshot.
const MAX_BULK_STREAMS: usize = 32;

/// The caller, as its certificate proves and its hello says.
#[derive(Debug, Clone)]
pub struct Caller {
    pub peer: Peer,
    /// Its member id according to the hello; [`Service::admit`] checks it.
    pub raft_id: u64,
    /// It called a member of the cluster that this one was restored from.
    pub is_former: bool,
}

/// Why a connection was refused at the hello.
#[derive(Debug, thiserror::Error)]
enum HelloError {
    #[error("{}", hello::unsupported_version(*.0))]
    Version(u16),
    #[error("the hello cannot be decoded: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("a peer has to present its certificate")]
    NoCertificate,
    #[error("the CA of its certificate has ended, or is being replaced and the key is not on record")]
    NotBelieved,
    #[error("this is member {own}, not {intended}")]
    OtherMember { own: u64, intended: u64 },
    #[error("{}", .0.message)]
    Refused(Refusal),
}

/// What the server calls to handle requests.
pub trait Service: Send + Sync + 'static {
    /// This node's member id.
    fn raft_id(&self) -> u64;

    /// Whether the caller is a server of the lost cluster from whose backup this one was restored.
    fn is_former(&self, _raft_id: u64, _peer: &Peer) -> bool {
        false
    }

    /// Whether a certificate that TLS has verified may open a connection.
    fn believes(&self, _peer: &Peer) -> bool {
        true
    }

    /// Whether the connection of a certificate may stay open. Asked for every request.
    fn still_believes(&self, _peer: &Peer) -> bool {
        true
    }

    /// Authorizes a caller: for the hello (without a method) and again for every request.
    fn admit(&self, caller: &Caller, method: Option<Method>) -> Result<(), Refusal>;

    /// Where the progress of transfers is recorded.
    fn timing(&self) -> &Arc<Timing>;

    /// Handles a request. Requests of one connection start in the order of their arrival: the future is
    /// polled once before the next request is read.
    fn call(
        self: Arc<Self>,
        caller: Arc<Caller>,
        method: Method,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>>;

    /// Handles a bulk stream. A refusal is sent to the caller in place of the stream's end.
    fn bulk<'a>(
        self: Arc<Self>,
        caller: Arc<Caller>,
        method: Method,
        head: Bytes,
        stream: &'a mut BulkStream,
    ) -> BoxFuture<'a, Result<(), Refusal>>;
}

/// Serves connections until it is closed. Clones share the state.
#[derive(Clone)]
pub struct Server {
    service: Arc<dyn Service>,
    bulk_permits: Arc<Semaphore>,
    closing: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    pub fn new(service: Arc<dyn Service>) -> Self {
        let bulk_permits = Arc::new(Semaphore::new(MAX_BULK_STREAMS));
        Self { service, bulk_permits, closing: CancellationToken::new(), tasks: TaskTracker::new() }
    }

    /// Serves a connection whose handshake chose [`super::ALPN`]. `peer` is the node of its verified
    /// certificate.
    pub fn accept(&self, stream: TlsStream<TcpStream>, peer: Option<Peer>) {
        if self.tasks.is_closed() {
            return;
        }
        super::client::tune(stream.get_ref().0);
        let this = self.clone();
        self.tasks.spawn(async move {
            let closing = this.closing.clone();
            let served =
                closing.run_until_cancelled(this.serve(BufStream::with_capacity(64 << 10, 64 << 10, stream), peer));
            if let Some(Err(error)) = served.await {
                tracing::debug!(%error, "a peer's connection ended");
            }
        });
    }

    /// Ends all connections and waits for their tasks.
    pub async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn serve(self, mut io: BufStream<TlsStream<TcpStream>>, peer: Option<Peer>) -> std::io::Result<()> {
        let caller = tokio::time::timeout(HELLO_TIMEOUT, self.handshake(&mut io, peer)).await;
        let Some((caller, lane)) = caller.map_err(std::io::Error::from)?? else { return Ok(()) };
        let caller = Arc::new(caller);
        match lane {
            Lane::Bulk => self.serve_bulk(io, caller).await,
            _ => self.serve_calls(io, caller).await,
        }
    }

    /// Reads the hello and responds to it; `None` when the caller was refused.
    async fn handshake(
        &self,
        io: &mut BufStream<TlsStream<TcpStream>>,
        peer: Option<Peer>,
    ) -> std::io::Result<Option<(Caller, Lane)>> {
        let (version, message) = hello::read(io).await?;
        let response = |refused| HelloResponse { refused, build: hello::build() };
        match self.check_hello(version, &message, peer) {
            Ok(admitted) => {
                hello::write(io, VERSION, &response(None)).await?;
                Ok(Some(admitted))
            }
            Err(error) => {
                tracing::info!(%error, "a peer was refused");
                hello::write(io, VERSION, &response(Some(error.to_string()))).await?;
                // Shut down for writing only, so that the refusal arrives before the reset that unread data
                // would cause.
                let _ = io.shutdown().await;
                Ok(None)
            }
        }
    }

    fn check_hello(&self, version: u16, message: &[u8], peer: Option<Peer>) -> Result<(Caller, Lane), HelloError> {
        if version != VERSION {
            return Err(HelloError::Version(version));
        }
        let hello: Hello = serde_json::from_slice(message)?;
        let peer = peer.ok_or(HelloError::NoCertificate)?;
        if !self.service.believes(&peer) {
            return Err(HelloError::NotBelieved);
        }
        let own = self.service.raft_id();
        // A server shows its operator why its calls are refused, but not why its hello was.
        let is_former = hello.to != own && self.service.is_former(hello.from, &peer);
        if hello.to != own && !is_former {
            return Err(HelloError::OtherMember { own, intended: hello.to });
        }
        let caller = Caller { peer, raft_id: hello.from, is_former };
        self.service.admit(&caller, None).map_err(HelloError::Refused)?;
        Ok((caller, hello.lane))
    }

    async fn serve_calls(self, io: BufStream<TlsStream<TcpStream>>, caller: Arc<Caller>) -> std::io::Result<()> {
        let (input, output) = tokio::io::split(io);
        let (out, frames) = mpsc::channel(QUEUE);
        // Cancelled when this function returns: tasks that still run then have no connection to respond on.
        let closed = self.closing.child_token();
        let _close = closed.clone().drop_guard();
        self.tasks.spawn(write_all(output, frames, closed.clone()));
        let reading = self.read_calls(input, out, caller);
        closed.run_until_cancelled(reading).await.unwrap_or(Ok(()))
    }

    async fn read_calls(
        &self,
        mut input: impl AsyncRead + Unpin,
        out: mpsc::Sender<Frame>,
        caller: Arc<Caller>,
    ) -> std::io::Result<()> {
        let permits = Arc::new(Semaphore::new(IN_FLIGHT));
        let moves = || {
            self.service.timing().record_progress(caller.raft_id);
            let _ = out.try_send(Frame::Progress);
        };
        while let Some(frame) = frame::read_reporting(&mut input, &moves).await? {
            let (id, method, time_left_ms, body) = match frame {
                Frame::Request { id, method, time_left_ms, body } => (id, method, time_left_ms, body),
                Frame::Ping => {
                    // If the queue is full, the responses in it prove as much as a pong.
                    let _ = out.try_send(Frame::Pong);
                    continue;
                }
                other => return Err(std::io::Error::other(format!("an unexpected frame: {other:?}"))),
            };
            if !self.service.still_believes(&caller.peer) {
                return Err(std::io::Error::other(HelloError::NotBelieved));
            }
            let Ok(permit) = permits.clone().acquire_owned().await else { return Ok(()) };
            if let Err(refusal) = self.service.admit(&caller, Some(method)) {
                drop(out.send(Frame::Refusal { id, refusal }).await);
                continue;
            }
            let within = Duration::from_millis(u64::from(time_left_ms));
            let mut work = self.service.clone().call(caller.clone(), method, body, within);
            let out = out.clone();
            // Polled once here, so that requests start in order.
            if let std::task::Poll::Ready(response) = futures::poll!(&mut work) {
                drop(out.send(response_frame(id, response)).await);
                continue;
            }
            self.tasks.spawn(async move {
                // A second longer than the caller waits, so that the caller's own timeout decides.
                let response = tokio::time::timeout(within + Duration::from_secs(1), work).await;
                if let Ok(response) = response {
                    drop(out.send(response_frame(id, response)).await);
                }
                drop(permit);
            });
        }
        Ok(())
    }

    async fn serve_bulk(self, mut io: BufStream<TlsStream<TcpStream>>, caller: Arc<Caller>) -> std::io::Result<()> {
        let first = tokio::time::timeout(HELLO_TIMEOUT, frame::read(&mut io)).await.map_err(std::io::Error::from)??;
        let Some(Frame::Request { method, body, .. }) = first else { return Ok(()) };
        if !self.service.still_believes(&caller.peer) {
            return Err(std::io::Error::other(HelloError::NotBelieved));
        }
        let mut stream = BulkStream::new(io, caller.peer.node.clone(), caller.raft_id, self.service.timing().clone());
        let permit = self.bulk_permits.clone().try_acquire_owned();
        let served = match (self.service.admit(&caller, Some(method)), &permit) {
            (Err(refusal), _) => Err(refusal),
            (Ok(()), Err(_)) => Err(Refusal::new(RefusalCode::Unavailable, "too many bulk streams at the moment")),
            (Ok(()), Ok(_)) => self.service.clone().bulk(caller, method, body, &mut stream).await,
        };
        if let Err(refusal) = served {
            tracing::debug!(%method, why = refusal.message, "a bulk stream was refused");
            let _ = stream.refuse(refusal).await;
        }
        Ok(())
    }
}

fn response_frame(id: u64, response: Result<Bytes, Refusal>) -> Frame {
    match response {
        Ok(body) => Frame::Response { id, body },
        Err(refusal) => Frame::Refusal { id, refusal },
    }
}
