//! Limits on what clients may ask of this server, and the permits and counters that enforce them.
//!
//! Every number is a setting under `[limits]` in `ecconfigd.toml`; keys, defaults and documentation are
//! declared in [`config_documents::schema::ecconfigd`].
//!
//! Invariants: every queue is bounded in length and in time; a refused client gets 429 (its own limit) or 503
//! (the server's limit) with `Retry-After`. Idle watchers are counted apart from requests in progress, so
//! that ten thousand of them block no request.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use config_documents::schema::ecconfigd::Limits as Settings;
use ec_wire::sync::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::problem::{ApiError, Code};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of a request's header section. 16 KiB is what common proxies accept.
    pub header_bytes: usize,
    /// Header fields of a request.
    pub header_count: usize,
    /// From accept to the end of the TLS handshake, and from there to the first request.
    pub header_timeout: Duration,
    /// Time for which a connection may stay open without a request in flight; bounds slow header sections,
    /// too.
    pub idle_timeout: Duration,
    /// The longest pause within a request's or response's body.
    pub stall_timeout: Duration,
    /// Total time of a JSON request; watches and git transfers have limits of their own.
    pub request_timeout: Duration,
    /// Total time of a clone, fetch or push.
    pub transfer_timeout: Duration,
    pub body_bytes: usize,
    pub commit_bytes: usize,
    /// Bytes of a pushed pack.
    pub push_bytes: u64,
    /// Bytes of one object in a pushed pack.
    pub object_bytes: u64,
    /// Bytes of a new commit or tag in a pushed pack.
    pub message_bytes: u64,
    /// Objects in a pushed pack.
    pub push_objects: u32,
    /// Bytes of a file that the API returns in one response.
    pub file_bytes: u64,
    /// The value of a secret.
    pub secret_bytes: u64,
    /// How long before it expires a certificate among the secrets gives a finding.
    pub secret_notice: Duration,
    pub connections: usize,
    /// Open connections of one address (or IPv6 /64). Generous, because a site behind NAT is one address.
    pub connections_per_address: usize,
    /// Concurrent streams of one HTTP/2 connection.
    pub streams_per_connection: u32,
    /// Requests that are processed concurrently.
    pub in_flight: usize,
    /// Requests that may wait for a permit.
    pub queue: usize,
    /// How long a request may wait for a permit.
    pub queue_timeout: Duration,
    /// Long polls and event streams.
    pub watchers: usize,
    /// Concurrent clones and fetches: each holds a thread.
    pub fetches: usize,
    /// Concurrent pushes, and as many small ones: each holds a thread and a quarantine on disk.
    pub pushes: usize,
    /// Concurrent password verifications: each takes a core and 19 MiB for some 20 ms.
    pub password_checks: usize,
    /// Upper bound on the waiting time that a long poll may ask for.
    pub max_wait: Duration,
    pub certificate_lifetime: Duration,
    /// How long after its end a certificate can still be renewed.
    pub certificate_grace: Duration,
    /// How long shutdown waits for requests in flight.
    pub shutdown_timeout: Duration,
}

/// The limits in effect, shared by all parts of the server. Work in progress continues under the limits that
/// it started with.
#[derive(Debug, Clone)]
pub struct LiveLimits(Arc<ArcSwap<Limits>>);

impl LiveLimits {
    pub fn new(limits: Limits) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(limits)))
    }

    pub fn current(&self) -> Arc<Limits> {
        self.0.load_full()
    }

    pub fn set(&self, limits: Limits) {
        self.0.store(Arc::new(limits));
    }
}

/// Threads that read repositories concurrently: enough to keep every disk busy, and far fewer than the
/// runtime's blocking threads.
const READERS: usize = 64;
/// Limit of ordinary JSON bodies. Only commits need more, so this one is no setting.
const BODY_BYTES: usize = 1 << 20;

impl Default for Limits {
    fn default() -> Self {
        Self::from(&Settings::default())
    }
}

impl From<&Settings> for Limits {
    fn from(set: &Settings) -> Self {
        Self {
            header_bytes: set.header_size.bytes() as usize,
            secret_bytes: set.secret_size.bytes(),
            secret_notice: set.secret_notice.get(),
            header_count: set.header_count as usize,
            header_timeout: set.header_timeout.get(),
            idle_timeout: set.idle_timeout.get(),
            stall_timeout: set.stall_timeout.get(),
            request_timeout: set.request_timeout.get(),
            transfer_timeout: set.transfer_timeout.get(),
            body_bytes: BODY_BYTES.min(set.body_size.bytes() as usize),
            commit_bytes: set.body_size.bytes() as usize,
            push_bytes: set.push_size.bytes(),
            object_bytes: set.file_size.bytes(),
            message_bytes: set.message_size.bytes(),
            push_objects: set.push_objects,
            file_bytes: set.file_size.bytes(),
            connections: set.connections as usize,
            connections_per_address: set.connections_per_address as usize,
            streams_per_connection: set.streams_per_connection,
            in_flight: set.requests as usize,
            queue: set.queue as usize,
            queue_timeout: set.queue_timeout.get(),
            watchers: set.watchers as usize,
            fetches: set.git_transfers as usize,
            pushes: set.git_pushes as usize,
            password_checks: set.password_checks as usize,
            max_wait: set.wait.get(),
            certificate_lifetime: set.certificate_life.get(),
            certificate_grace: set.certificate_grace.get(),
            shutdown_timeout: set.shutdown_timeout.get(),
        }
    }
}

/// Permits for one kind of work, with a bounded queue in front.
#[derive(Debug)]
pub struct PermitPool {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    queue: usize,
    queue_timeout: Duration,
    what: &'static str,
}

impl PermitPool {
    /// At most `permits` at a time; at most `queue` callers wait for one, each for at most `queue_timeout`.
    pub fn new(what: &'static str, permits: usize, queue: usize, queue_timeout: Duration) -> Self {
        Self { permits: Arc::new(Semaphore::new(permits)), waiting: AtomicUsize::new(0), queue, queue_timeout, what }
    }

    /// Acquires a permit. Fails with `overloaded` when the queue is full or the timeout expires.
    pub async fn acquire(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(permit);
        }
        let _queued = Queued::enter(&self.waiting, self.queue).ok_or_else(|| self.full())?;
        let permit = tokio::time::timeout(self.queue_timeout, self.permits.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| self.full())
    }

    pub fn available(&self) -> usize {
        self.permits.available_permits()
    }

    fn full(&self) -> ApiError {
        let wait = self.queue_timeout.max(Duration::from_secs(1));
        let message = format!("too many {} at the moment", self.what);
        ApiError::new(Code::Overloaded, message).retry_after(wait).not_done()
    }
}

/// A caller's slot in a bounded queue, released on drop.
pub(crate) struct Queued<'a>(&'a AtomicUsize);

impl<'a> Queued<'a> {
    pub(crate) fn enter(count: &'a AtomicUsize, bound: usize) -> Option<Self> {
        let before = count.fetch_add(1, Ordering::Relaxed);
        let this = Self(count);
        (before < bound).then_some(this)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts open connections, in total and per address.
#[derive(Debug)]
pub struct ConnectionLimiter {
    limits: LiveLimits,
    /// Bounded by `connections`: an address is in the map only while it has a connection.
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// Why a connection is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionRefusal {
    /// Too many connections from this address.
    Address,
    /// Too many connections in total.
    Full,
}

impl ConnectionRefusal {
    /// The response to the refused client.
    pub fn error(self) -> ApiError {
        let wait = Duration::from_secs(5);
        match self {
            Self::Address => ApiError::new(Code::TooMany, "too many connections from this address").retry_after(wait),
            Self::Full => ApiError::new(Code::Overloaded, "too many connections").retry_after(wait),
        }
    }
}

/// Permission for one open connection, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
}

impl ConnectionLimiter {
    pub fn new(limits: &LiveLimits) -> Arc<Self> {
        Arc::new(Self { limits: limits.clone(), open: Mutex::default() })
    }

    /// Admits a connection, or says which limit it exceeds.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionPermit, ConnectionRefusal> {
        let (address, limits) = (address_key(address), self.limits.current());
        let mut open = locked(&self.open);
        if open.total >= limits.connections {
            return Err(ConnectionRefusal::Full);
        }
        let count = open.by_address.entry(address).or_default();
        if *count >= limits.connections_per_address {
            return Err(ConnectionRefusal::Address);
        }
        *count += 1;
        open.total += 1;
        Ok(ConnectionPermit { limiter: self.clone(), address })
    }

    pub fn open(&self) -> usize {
        locked(&self.open).total
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = locked(&self.limiter.open);
        open.total -= 1;
        if let Some(count) = open.by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                open.by_address.remove(&self.address);
            }
        }
    }
}

/// The server's permits by kind of work.
#[derive(Debug)]
pub struct Permits {
    /// JSON requests.
    pub requests: PermitPool,
    /// Long polls and event streams. Without a queue: a watcher that gets no permit should try another
    /// server.
    pub watchers: PermitPool,
    /// Threads that read repositories. A request that timed out leaves its thread behind, which keeps its
    /// permit until it ends.
    pub readers: PermitPool,
    pub fetches: PermitPool,
    pub pushes: PermitPool,
    /// Pushes that have arrived whole. They do not wait for large ones, or for those of slow clients.
    pub small_pushes: PermitPool,
}

impl Permits {
    pub fn new(limits: &Limits) -> Self {
        let transfer_timeout = limits.queue_timeout * 6;
        Self {
            requests: PermitPool::new("requests", limits.in_flight, limits.queue, limits.queue_timeout),
            watchers: PermitPool::new("watchers", limits.watchers, 0, Duration::ZERO),
            readers: PermitPool::new("readers", limits.in_flight.min(READERS), limits.queue, limits.queue_timeout),
            fetches: PermitPool::new("fetches", limits.fetches, limits.queue, transfer_timeout),
            pushes: PermitPool::new("pushes", limits.pushes, limits.queue, transfer_timeout),
            small_pushes: PermitPool::new("pushes", limits.pushes, limits.queue, transfer_timeout),
        }
    }
}

/// The unit that limits count as one address: an IPv4 address or an IPv6 /64.
pub fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => IpAddr::V4(v4),
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn connections_are_limited_per_address_and_in_total() {
        let limits = LiveLimits::new(Limits { connections: 3, connections_per_address: 2, ..Limits::default() });
        let limiter = ConnectionLimiter::new(&limits);
        let (one, two): (IpAddr, IpAddr) = ("192.0.2.1".parse().unwrap(), "192.0.2.2".parse().unwrap());
        let first = limiter.admit(one).unwrap();
        let _second = limiter.admit(one).unwrap();
        assert_eq!(limiter.admit(one).unwrap_err(), ConnectionRefusal::Address);
        let _third = limiter.admit(two).unwrap();
        assert_eq!(limiter.admit(two).unwrap_err(), ConnectionRefusal::Full);
        drop(first);
        assert!(limiter.admit(one).is_ok());
        limits.set(Limits { connections: 2, ..Limits::default() });
        assert_eq!(limiter.admit(one).unwrap_err(), ConnectionRefusal::Full);
        limits.set(Limits::default());
        assert!(limiter.admit(one).is_ok());
        assert_eq!(limiter.open(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn permit_queue_is_bounded_in_length_and_time() {
        let pool = Arc::new(PermitPool::new("things", 1, 1, Duration::from_secs(5)));
        let held = pool.acquire().await.unwrap();
        let waiting = tokio::spawn({
            let pool = pool.clone();
            async move { pool.acquire().await.map(drop) }
        });
        tokio::task::yield_now().await;
        assert_eq!(pool.acquire().await.unwrap_err().code(), Code::Overloaded, "the queue is full");
        assert_eq!(waiting.await.unwrap().unwrap_err().code(), Code::Overloaded, "the timeout expired");
        drop(held);
        assert!(pool.acquire().await.is_ok());
    }

    #[test]
    fn ipv6_network_and_mapped_ipv4_are_one_address() {
        let parse = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(address_key(parse("2001:db8::1")), address_key(parse("2001:db8::ffff:1:2:3")));
        assert_ne!(address_key(parse("2001:db8::1")), address_key(parse("2001:db8:0:1::1")));
        assert_eq!(address_key(parse("::ffff:192.0.2.1")), parse("192.0.2.1"));
    }
}
