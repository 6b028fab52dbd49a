//! One lane to one member: a connection that is opened on demand, multiplexes all calls, and is closed when
//! the other end goes silent.
//!
//! Connecting runs in a task of its own: a call with a short timeout must not abort a handshake that takes
//! longer.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ec_wire::sync::locked;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::io::{AsyncWriteExt as _, BufStream};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsStream;
use tokio_util::sync::CancellationToken;

use super::client::{Dialer, Target};
use super::frame::{self, Frame};
use super::{Lane, Method, PeerError};
use crate::timing::Timing;

/// Frames that wait to be written: openraft keeps a few dozen appends in flight. When the queue is full, a
/// call waits within its own timeout.
const QUEUE: usize = 128;
/// Backoff after a failed connection attempt; calls during that time fail with the same error.
const BACKOFF: Duration = Duration::from_millis(100);
/// How often a quiet connection with pending calls is pinged, …
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// … and how long the response to a ping may take. The kernel would need minutes to notice that a host is
/// gone.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same in the middle of a long frame.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(15);

type Attempt = Shared<BoxFuture<'static, Result<Arc<Connection>, PeerError>>>;

pub(super) struct Link {
    dialer: Arc<Dialer>,
    target: Target,
    lane: Lane,
    state: Mutex<State>,
    /// Whether the member was last logged as unreachable.
    unreachable: AtomicBool,
}

enum State {
    Idle,
    /// Connecting or connected.
    Started(Attempt),
    Failed(PeerError, Instant),
}

impl Link {
    pub(super) fn new(dialer: Arc<Dialer>, target: Target, lane: Lane) -> Self {
        Self { dialer, target, lane, state: Mutex::new(State::Idle), unreachable: AtomicBool::new(false) }
    }

    pub(super) async fn call(&self, method: Method, body: Bytes, within: Duration) -> Result<Bytes, PeerError> {
        let timed_out = || PeerError::TimedOut {
            peer: self.target.node.clone(),
            method,
            within_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
        };
        let started = Instant::now();
        let connection = match tokio::time::timeout(within, self.connection()?).await {
            Ok(attempt) => attempt.inspect_err(|error| self.failed(error))?,
            // Nothing was sent.
            Err(_) => {
                let why = format!("no connection to {} within {} ms", self.target.address, within.as_millis());
                return Err(PeerError::Unreachable { peer: self.target.node.clone(), why });
            }
        };
        self.log_reachability(false, &"");
        let left = within.saturating_sub(started.elapsed());
        let (mut call, mut left) = (std::pin::pin!(connection.call(method, body, left)), left);
        loop {
            if let Ok(response) = tokio::time::timeout(left, &mut call).await {
                return response;
            }
            let moved = *locked(&connection.moved);
            left = moved.and_then(|moved| within.checked_sub(moved.elapsed())).ok_or_else(timed_out)?;
        }
    }

    /// Connects, or pings so that no firewall forgets the connection.
    pub(super) fn keep_open(&self) {
        if let Some(Ok(connection)) = self.connection().ok().and_then(|attempt| attempt.now_or_never()) {
            let _ = connection.out.try_send(Frame::Ping);
        }
    }

    /// Returns the present connection or connection attempt, or starts one.
    fn connection(&self) -> Result<Attempt, PeerError> {
        let mut state = locked(&self.state);
        match &*state {
            State::Failed(error, since) if since.elapsed() < BACKOFF => return Err(error.clone()),
            // Polled, because no call may have waited for it.
            State::Started(attempt) => match attempt.clone().now_or_never() {
                Some(Ok(connection)) if connection.closed.is_cancelled() => {}
                Some(Err(_)) => {}
                _ => return Ok(attempt.clone()),
            },
            _ => {}
        }
        let (dialer, target, lane) = (self.dialer.clone(), self.target.clone(), self.lane);
        let task = tokio::spawn(async move {
            let io = dialer.dial(&target, lane).await?;
            Ok(Connection::start(io, target, dialer.timing.clone()))
        });
        let node = self.target.node.clone();
        let attempt = task.map(move |result| {
            result.unwrap_or_else(|error| Err(PeerError::Unreachable { peer: node, why: error.to_string() }))
        });
        let attempt = attempt.boxed().shared();
        *state = State::Started(attempt.clone());
        Ok(attempt)
    }

    fn failed(&self, error: &PeerError) {
        let mut state = locked(&self.state);
        // A late caller must not replace a newer attempt, which another call has started meanwhile.
        if matches!(&*state, State::Started(attempt) if matches!(attempt.peek(), Some(Err(_)))) {
            *state = State::Failed(error.clone(), Instant::now());
            self.log_reachability(true, error);
        }
    }

    /// Logs that a member became unreachable or reachable, once per change: heartbeats fail many times a
    /// second. Only the urgent lane logs, on behalf of all.
    fn log_reachability(&self, unreachable: bool, why: &dyn std::fmt::Display) {
        if self.lane != Lane::Urgent || self.unreachable.swap(unreachable, Ordering::Relaxed) == unreachable {
            return;
        }
        match unreachable {
            true => tracing::warn!("a member became unreachable: {why}"),
            false => tracing::info!(member = %self.target.node, "a member is reachable again"),
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let State::Started(attempt) = &*locked(&self.state)
            && let Some(Ok(connection)) = attempt.clone().now_or_never()
        {
            connection.close("it is no longer a member");
        }
    }
}

type ResponseSender = oneshot::Sender<Result<Bytes, PeerError>>;

/// An established connection.
pub(super) struct Connection {
    peer: String,
    raft_id: u64,
    timing: Arc<Timing>,
    /// When a long frame last moved, in either direction.
    moved: Mutex<Option<Instant>>,
    out: mpsc::Sender<Frame>,
    /// Calls without a response; bounded by what callers have in flight.
    pending: Mutex<HashMap<u64, ResponseSender>>,
    next_id: AtomicU64,
    opened: Instant,
    /// Time of the last received frame, in milliseconds after `opened`.
    last_read_ms: AtomicU64,
    closed: CancellationToken,
}

impl Connection {
    fn start(io: BufStream<TlsStream<TcpStream>>, target: Target, timing: Arc<Timing>) -> Arc<Self> {
        let (out, frames) = mpsc::channel(QUEUE);
        let this = Arc::new(Self {
            peer: target.node,
            raft_id: target.raft_id,
            timing,
            moved: Mutex::default(),
            out,
            pending: Mutex::default(),
            next_id: AtomicU64::new(1),
            opened: Instant::now(),
            last_read_ms: AtomicU64::new(0),
            closed: CancellationToken::new(),
        });
        let (input, output) = tokio::io::split(io);
        tokio::spawn(write_all(output, frames, this.closed.clone()));
        tokio::spawn(this.clone().read_all(input));
        tokio::spawn(this.clone().close_when_silent());
        this
    }

    fn since_opened_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn call(&self, method: Method, body: Bytes, left: Duration) -> Result<Bytes, PeerError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        locked(&self.pending).insert(id, sender);
        // The caller may drop this future before the answer arrives.
        let _pending = DropGuard::new(id, |id| drop(locked(&self.pending).remove(&id)));
        let time_left_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let request = Frame::Request { id, method, time_left_ms, body };
        let unsent =
            || PeerError::Unreachable { peer: self.peer.clone(), why: "the connection has just been closed".into() };
        if self.closed.is_cancelled() || self.out.send(request).await.is_err() {
            return Err(unsent());
        }
        tokio::select! {
            biased;
            response = receiver => response.unwrap_or_else(|_| Err(self.lost("the connection was closed"))),
            () = self.closed.cancelled() => Err(self.lost("the connection was closed")),
        }
    }

    fn lost(&self, why: &str) -> PeerError {
        PeerError::Lost { peer: self.peer.clone(), why: why.into() }
    }

    fn close(&self, why: &str) {
        if !self.closed.is_cancelled() {
            tracing::debug!(peer = %self.peer, why, "a connection to a peer is closed");
        }
        self.closed.cancel();
        for (_, sender) in locked(&self.pending).drain() {
            drop(sender.send(Err(self.lost(why))));
        }
    }

    async fn read_all(self: Arc<Self>, mut input: impl tokio::io::AsyncRead + Unpin) {
        loop {
            let frame = tokio::select! {
                frame = frame::read_reporting(&mut input, || self.record_progress()) => frame,
                () = self.closed.cancelled() => return,
            };
            self.last_read_ms.store(self.since_opened_ms(), Ordering::Relaxed);
            match frame {
                Ok(Some(Frame::Response { id, body })) => self.complete(id, Ok(body)),
                Ok(Some(Frame::Refusal { id, refusal })) => {
                    self.complete(id, Err(PeerError::Refused { peer: self.peer.clone(), refusal }));
                }
                Ok(Some(Frame::Pong)) => {}
                Ok(Some(Frame::Progress)) => self.record_progress(),
                Ok(Some(_)) => return self.close("the other end sent a frame that is no response"),
                Ok(None) => return self.close("the other end closed the connection"),
                Err(error) => return self.close(&error.to_string()),
            }
        }
    }

    fn record_progress(&self) {
        self.last_read_ms.store(self.since_opened_ms(), Ordering::Relaxed);
        *locked(&self.moved) = Some(Instant::now());
        self.timing.record_progress(self.raft_id);
    }

    /// While the member answers on another connection, this one more likely waits for a crowded line than for nothing.
    fn silence_timeout(&self) -> Duration {
        let is_crowded = locked(&self.moved).is_some_and(|moved| moved.elapsed() < CROWDED_TIMEOUT);
        let base = if is_crowded && self.timing.is_heard(self.raft_id) { CROWDED_TIMEOUT } else { SILENCE_TIMEOUT };
        base + 2 * self.timing.delay(self.raft_id)
    }

    fn complete(&self, id: u64, response: Result<Bytes, PeerError>) {
        // The caller may have timed out meanwhile.
        if let Some(sender) = locked(&self.pending).remove(&id) {
            drop(sender.send(response));
        }
    }

    /// Pings while calls are pending; closes the connection when there is no response.
    async fn close_when_silent(self: Arc<Self>) {
        let mut pinged_ms = None;
        while self.closed.run_until_cancelled(tokio::time::sleep(PING_INTERVAL)).await.is_some() {
            let last_read = self.last_read_ms.load(Ordering::Relaxed);
            if pinged_ms.is_some_and(|pinged| last_read >= pinged) {
                pinged_ms = None;
            }
            match pinged_ms {
                Some(pinged) if self.since_opened_ms() > pinged + self.silence_timeout().as_millis() as u64 => {
                    return self.close("the other end has gone silent");
                }
                Some(_) => {}
                None if locked(&self.pending).is_empty() => {}
                None => {
                    // Set before sending, because the response may arrive at once. If the queue is full,
                    // there is enough in flight that will be answered.
                    pinged_ms = Some(self.since_opened_ms());
                    let _ = self.out.try_send(Frame::Ping);
                }
            }
        }
    }
}

/// Writes queued frames, and flushes when the queue is empty.
pub(super) async fn write_all(
    output: impl tokio::io::AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<Frame>,
    closed: CancellationToken,
) {
    let mut output = output;
    let work = async {
        while let Some(frame) = frames.recv().await {
            frame::write(&mut output, &frame).await?;
            while let Ok(frame) = frames.try_recv() {
                frame::write(&mut output, &frame).await?;
            }
            output.flush().await?;
        }
        Ok::<_, std::io::Error>(())
    };
    let done = closed.run_until_cancelled(work).await;
    if let Some(Err(error)) = done {
        tracing::debug!(%error, "a connection to a peer failed");
    }
    closed.cancel();
    let _ = tokio::time::timeout(Duration::from_secs(1), output.shutdown()).await;
}
