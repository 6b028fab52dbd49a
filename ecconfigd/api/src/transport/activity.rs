//! State that a connection and its requests share: the remote end, the requests in flight, and whether the
//! connection should close.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ec_daemon::identity::Peer;
use tokio::sync::Notify;

use crate::problem::ApiError;

/// A connection as its requests' handlers see it.
#[derive(Debug)]
pub struct ConnectionInfo {
    pub remote: SocketAddr,
    /// The node that the verified client certificate names.
    pub peer: Option<Peer>,
    activity: Activity,
    closing: AtomicBool,
    close_requested: Notify,
}

/// Requests in flight, and since when there are none.
#[derive(Debug)]
struct Activity {
    opened: Instant,
    in_flight: AtomicU32,
    idle_since_ms: AtomicU64,
    served: AtomicU64,
}

impl ConnectionInfo {
    pub fn new(remote: SocketAddr, peer: Option<Peer>) -> Arc<Self> {
        let activity = Activity {
            opened: Instant::now(),
            in_flight: AtomicU32::new(0),
            idle_since_ms: AtomicU64::new(0),
            served: AtomicU64::new(0),
        };
        Arc::new(Self { remote, peer, activity, closing: AtomicBool::new(false), close_requested: Notify::new() })
    }

    /// Requests since the connection was opened.
    pub(super) fn served(&self) -> u64 {
        self.activity.served.load(Ordering::Relaxed)
    }

    /// Whether a response has not yet been sent to its last byte.
    pub(super) fn busy(&self) -> bool {
        self.activity.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Time since the last request ended; zero while one is in flight.
    pub(super) fn idle(&self) -> Duration {
        if self.busy() {
            return Duration::ZERO;
        }
        let since = Duration::from_millis(self.activity.idle_since_ms.load(Ordering::Relaxed));
        self.activity.opened.elapsed().saturating_sub(since)
    }

    /// Closes the connection after the responses in flight: the credentials that it was opened with are no
    /// longer valid.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
        self.close_requested.notify_one();
    }

    pub(super) fn closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Waits for [`ConnectionInfo::close`]. For a single waiter, the connection's loop.
    pub(super) async fn close_requested(&self) {
        while !self.closing() {
            self.close_requested.notified().await;
        }
    }
}

/// Counts a request as in flight until the last byte of its response is sent.
#[derive(Debug)]
pub struct InFlight(Arc<ConnectionInfo>);

impl InFlight {
    pub fn begin(info: &Arc<ConnectionInfo>) -> Self {
        info.activity.in_flight.fetch_add(1, Ordering::Relaxed);
        info.activity.served.fetch_add(1, Ordering::Relaxed);
        Self(info.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let activity = &self.0.activity;
        activity.idle_since_ms.store(activity.opened.elapsed().as_millis() as u64, Ordering::Relaxed);
        activity.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connection that a request came over.
pub fn connection(extensions: &http::Extensions) -> Result<Arc<ConnectionInfo>, ApiError> {
    let info = extensions.get::<Arc<ConnectionInfo>>().cloned();
    info.ok_or_else(|| ApiError::internal_text("a request without connection info"))
}
