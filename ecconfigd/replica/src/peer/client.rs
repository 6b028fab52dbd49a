//! The client: connections to other members, opened on demand and reused.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::client::node_connection::{self, ConnectError};
use ec_daemon::identity::{Identity, ReloadingIdentity};
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use tokio::io::BufStream;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::addresses::Addresses;
use super::bulk::BulkStream;
use super::frame::{self, Frame};
use super::hello::{self, Hello, HelloResponse};
use super::link::Link;
use super::{ALPN, Lane, Method, PeerError, VERSION};
use crate::timing::Timing;

/// Timeout for connecting, the TLS handshake and the hello together: three round trips of an unknown length.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// A call may need a connection first.
const ROUND_TRIPS: u32 = 4;

/// A member to call.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    /// Its id in the Raft group.
    pub raft_id: u64,
    /// Its name, which its certificate must contain.
    pub node: String,
    /// `host:port`.
    pub address: String,
}

/// Calls other members. Clones share the connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    dialer: Arc<Dialer>,
    /// One per member and lane; bounded because [`Client::retain`] drops those of former members and
    /// addresses.
    links: Mutex<HashMap<(Target, Lane), Arc<Link>>>,
    /// The certificate and the CAs with which the links were made.
    linked_as: Mutex<Arc<Identity>>,
    /// This node was removed from the group.
    has_left: AtomicBool,
}

/// Why no connection was established.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Hello(#[from] std::io::Error),
    #[error("it refuses: {0}")]
    Refused(String),
    #[error("{}", hello::unsupported_version(*.0))]
    Version(u16),
}

/// Opens connections.
pub(super) struct Dialer {
    identity: Arc<ReloadingIdentity>,
    raft_id: u64,
    /// The address of this node, which the hello announces.
    address: Option<String>,
    addresses: Addresses,
    version: u16,
    pub(super) timing: Arc<Timing>,
}

impl Client {
    /// A client that calls as the node of this identity and announces `address` as this node's. `configured`
    /// has addresses of other nodes by name, which override those of the log.
    pub fn new(
        identity: Arc<ReloadingIdentity>,
        raft_id: u64,
        address: &str,
        configured: BTreeMap<String, String>,
        timing: Arc<Timing>,
    ) -> Self {
        let (address, addresses) = (Some(address.to_owned()), Addresses::new(configured));
        Self::with_dialer(Dialer { identity, raft_id, address, addresses, version: VERSION, timing })
    }

    /// A client of another protocol version, for tests.
    #[cfg(test)]
    pub(super) fn with_version(
        identity: Arc<ReloadingIdentity>,
        raft_id: u64,
        address: Option<String>,
        configured: BTreeMap<String, String>,
        version: u16,
    ) -> Self {
        let timing = Timing::new(crate::environment::SystemEnvironment::shared());
        Self::with_dialer(Dialer { identity, raft_id, address, addresses: Addresses::new(configured), version, timing })
    }

    fn with_dialer(dialer: Dialer) -> Self {
        let linked_as = Mutex::new(dialer.identity.current());
        let dialer = Arc::new(dialer);
        Self { inner: Arc::new(Inner { dialer, links: Mutex::default(), linked_as, has_left: AtomicBool::new(false) }) }
    }

    fn link(&self, target: &Target, lane: Lane) -> Arc<Link> {
        let target = self.resolve(target);
        let mut links = locked(&self.inner.links);
        // Neither end may keep a certificate of a CA that ends. Calls in flight keep their link until they return.
        let identity = self.inner.dialer.identity.current();
        if !Arc::ptr_eq(&std::mem::replace(&mut *locked(&self.inner.linked_as), identity.clone()), &identity) {
            links.clear();
        }
        let make = || Arc::new(Link::new(self.inner.dialer.clone(), target.clone(), lane));
        links.entry((target.clone(), lane)).or_insert_with(make).clone()
    }

    fn resolve(&self, target: &Target) -> Target {
        self.inner.dialer.addresses.resolve(target)
    }

    /// Records the address that a member has announced for itself.
    pub fn set_announced_address(&self, raft_id: u64, address: &str) {
        self.inner.dialer.addresses.set_announced(raft_id, address);
    }

    /// The addresses that members have announced, by member id.
    pub fn announced_addresses(&self) -> BTreeMap<u64, String> {
        self.inner.dialer.addresses.announced()
    }

    /// Records addresses that another member relays.
    pub fn add_relayed_addresses(&self, relayed: BTreeMap<u64, String>) {
        self.inner.dialer.addresses.add_relayed(relayed);
    }

    /// Closes connections to members that are not in the list, and forgets their addresses.
    pub fn retain(&self, targets: &[Target]) {
        self.inner.dialer.addresses.retain(targets);
        let targets: Vec<Target> = targets.iter().map(|target| self.resolve(target)).collect();
        let mut links = locked(&self.inner.links);
        links.retain(|(target, _), _| targets.contains(target));
    }

    /// Ends all connections for good, because this node was removed from the group. From then on only
    /// [`Method::CA_KEY`] is sent: the node must delete its copy of the key, and asks before whether another
    /// one exists.
    pub fn leave(&self) {
        self.inner.has_left.store(true, Ordering::Relaxed);
        locked(&self.inner.links).clear();
    }

    /// Reverts [`leave`](Self::leave): the members accept this node again.
    pub fn rejoin(&self) {
        self.inner.has_left.store(false, Ordering::Relaxed);
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.inner.dialer.timing
    }

    pub fn has_left(&self) -> bool {
        self.inner.has_left.load(Ordering::Relaxed)
    }

    fn ensure_member(&self, target: &Target, method: Method) -> Result<(), PeerError> {
        if !self.has_left() || method == Method::CA_KEY {
            return Ok(());
        }
        let why = "this server was removed from the cluster".into();
        Err(PeerError::Unreachable { peer: target.node.clone(), why })
    }

    /// Keeps the connections open that a change of the leader needs: each would cost three round trips then.
    pub(crate) fn keep_open(&self, target: &Target) {
        [Lane::Log, Lane::Calls].into_iter().for_each(|lane| self.link(target, lane).keep_open());
    }

    /// Sends a request and waits for the response. `within` is the timeout on a perfect line: the measured delay is
    /// added, and it begins again while long frames move.
    pub async fn call(
        &self,
        target: &Target,
        method: Method,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        let lane = match method {
            Method::VOTE | Method::PRE_VOTE | Method::TRANSFER_LEADER | Method::READ_INDEX => Lane::Urgent,
            Method::APPEND => Lane::Log,
            _ => Lane::Calls,
        };
        self.call_on(lane, target, method, body, within).await
    }

    /// The same over a given lane. Calls on one lane are sent in the order in which they are first polled.
    pub async fn call_on(
        &self,
        lane: Lane,
        target: &Target,
        method: Method,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        self.ensure_member(target, method)?;
        self.link(target, lane).call(method, body, within + self.inner.dialer.allowance(target)).await
    }

    /// Opens a bulk stream: `head` is the request's body, chunks follow in both directions.
    pub async fn open(&self, target: &Target, method: Method, head: Bytes) -> Result<BulkStream, PeerError> {
        self.ensure_member(target, method)?;
        let mut io = self.inner.dialer.dial(&self.resolve(target), Lane::Bulk).await?;
        let lost = |error: std::io::Error| PeerError::Lost { peer: target.node.clone(), why: error.to_string() };
        let request = Frame::Request { id: 0, method, time_left_ms: u32::MAX, body: head };
        frame::write(&mut io, &request).await.map_err(lost)?;
        tokio::io::AsyncWriteExt::flush(&mut io).await.map_err(lost)?;
        Ok(BulkStream::new(io, target.node.clone(), target.raft_id, self.inner.dialer.timing.clone()))
    }
}

impl Dialer {
    /// What the line to a member adds to a timeout.
    fn allowance(&self, target: &Target) -> Duration {
        ROUND_TRIPS * self.timing.delay(target.raft_id)
    }

    /// Connects, authenticates both ends, and exchanges the hello.
    pub(super) async fn dial(&self, target: &Target, lane: Lane) -> Result<BufStream<TlsStream<TcpStream>>, PeerError> {
        let unreachable = |why: String| PeerError::Unreachable { peer: target.node.clone(), why };
        let timeout = DIAL_TIMEOUT + self.allowance(target);
        let done = match tokio::time::timeout(timeout, self.connect(target, lane)).await {
            Ok(Err(error @ (DialError::Connect(_) | DialError::Hello(_)))) => {
                Err(unreachable(format!("{}: {}", target.address, Chain(&error))))
            }
            Ok(done) => done.map_err(|error| unreachable(error.to_string())),
            Err(_) => Err(unreachable(format!("{} did not respond within {} s", target.address, timeout.as_secs()))),
        };
        self.addresses.record_attempt(target, done.is_ok());
        done
    }

    async fn connect(&self, target: &Target, lane: Lane) -> Result<BufStream<TlsStream<TcpStream>>, DialError> {
        let stream = node_connection::connect_to_server(&self.identity, &target.node, &target.address, ALPN).await?;
        tune(stream.get_ref().0);
        let mut io = BufStream::with_capacity(64 << 10, 64 << 10, TlsStream::from(stream));
        let hello = Hello {
            from: self.raft_id,
            to: target.raft_id,
            lane,
            address: self.address.clone(),
            build: hello::build(),
        };
        let exchange = async {
            hello::write(&mut io, self.version, &hello).await?;
            hello::read(&mut io).await
        };
        let sent = std::time::Instant::now();
        let (version, message) = exchange.await?;
        self.timing.record_round_trip(target.raft_id, sent.elapsed());
        // A refusal has the same format in every version.
        match serde_json::from_slice::<HelloResponse>(&message) {
            Ok(HelloResponse { refused: Some(why), .. }) => Err(DialError::Refused(why)),
            Ok(_) if version == self.version => Ok(io),
            _ => Err(DialError::Version(version)),
        }
    }
}

/// Disables Nagle's algorithm, and detects a node that vanished by unacknowledged data.
pub(super) fn tune(stream: &TcpStream) {
    use nix::sys::socket::{setsockopt, sockopt};
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    // It also ends a connection whose reader waits for its disk for so long.
    let _ = setsockopt(stream, sockopt::TcpUserTimeout, &30_000);
}
