//! Whether a reload has cut this node off from its servers, as one of a firewall, a resolver or the network
//! can.
//!
//! Only a new connection proves anything: packet filters let established ones live on. Before the reload the
//! agent finds out which servers accept one, and afterwards one of these has to. A node that reached none
//! before loses nothing, so an outage of the servers fails no update.
//!
//! On a server its own `ecconfigd` proves nothing. The node has to reach as many other voters as a majority needs, and
//! they have to reach it, as far as that was so before.
//!
//! What was reached before is on disk until the update ends. An operator may restart a machine because it was
//! cut off, and the agent must not take that state for the normal one then.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, escape};
use ec_daemon::identity::ReloadingIdentity;
use ec_wire::error::Chain;
use ec_wire::{ClientError, ClusterInfo, NodeRole, Reach, ServerUrl, StepReport, Target};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::services::command::Role;
use crate::stop::Stop;
use agent_core::Service;

/// For one attempt to connect. A dropped packet is sent again after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Between attempts that are refused at once.
const PAUSE: Duration = Duration::from_millis(100);

/// For a request on a new connection, in which a server may connect to this node, or ask a far leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// How much longer than a service's timeout another server needs to take a bad change of it back.
const ROLLBACK_TIME: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Uplink {
    client: ApiClient,
    /// For requests on new connections. Without it, only connections are tested.
    identity: Option<Arc<ReloadingIdentity>>,
    path: PathBuf,
}

/// The servers that were reached before an update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reached {
    /// That of the update's target.
    serial: u64,
    servers: Vec<ServerUrl>,
    /// On a server: the other voters.
    #[serde(default)]
    peers: Vec<ServerUrl>,
    /// With how many of them it has to stay connected in both directions.
    #[serde(default)]
    needed: usize,
}

impl Uplink {
    /// `client` knows the servers, `data` is the agent's data directory.
    pub(crate) fn new(client: ApiClient, identity: Option<Arc<ReloadingIdentity>>, data: &Path) -> Uplink {
        Uplink { client, identity, path: data.join("reached.json") }
    }

    fn stored(&self, serial: u64) -> Option<Reached> {
        let stored = serde_json::from_slice::<Reached>(&std::fs::read(&self.path).ok()?).ok();
        stored.filter(|reached| reached.serial == serial)
    }

    /// Gives servers that have loaded the same change first, and were cut off by it, the time to take it back.
    /// Otherwise this node would reach none before its reload, and keep a change that cuts it off too.
    async fn await_servers(&self, timeout: Duration, stop: &Stop) -> Vec<ServerUrl> {
        let mut servers = reachable(&self.client.known_servers()).await;
        if !servers.is_empty() || timeout.is_zero() {
            return servers;
        }
        tracing::warn!("no server accepts a new connection; waiting for one before the reload");
        let end = Instant::now() + timeout + 2 * ROLLBACK_TIME;
        while servers.is_empty() && Instant::now() < end && !stop.has_expired() {
            tokio::time::sleep(PAUSE).await;
            servers = reachable(&self.client.known_servers()).await;
        }
        servers
    }

    /// The servers that this node reaches before the reloads of an update, or has reached before the first
    /// attempt at it.
    ///
    /// A server that has just got a commit had a majority a moment ago. If it has none now, the others have probably
    /// loaded the same change first. So it waits until they have taken it back, within the `timeout` of the services.
    /// With a `timeout` of zero, nothing is awaited.
    pub(crate) async fn before(&self, serial: u64, timeout: Duration, stop: &Stop) -> Reached {
        if let Some(reached) = self.stored(serial) {
            return reached;
        }
        let servers = self.await_servers(timeout, stop).await;
        let begun = Instant::now();
        let (peers, majority) = self.peers().await;
        let mut connected = self.connected(&peers, majority).await;
        while connected < majority && !timeout.is_zero() && begun.elapsed() < timeout + ROLLBACK_TIME {
            tokio::time::sleep(PAUSE).await;
            connected = self.connected(&peers, majority).await;
        }
        let reached = Reached { serial, servers, peers, needed: connected };
        let text = serde_json::to_vec(&reached).expect("URLs are valid JSON");
        if let Err(error) = ec_daemon::os::files::write_atomic(&self.path, &text, 0o600) {
            tracing::warn!(error = %Chain(&error), "after a restart the agent cannot tell that the update cut it off");
        }
        reached
    }

    /// On a server: the other voters, and how many of them a majority needs.
    async fn peers(&self) -> (Vec<ServerUrl>, usize) {
        let Some(node) = self.node() else { return Default::default() };
        let info = tokio::time::timeout(REQUEST_TIMEOUT, self.client.get_json::<ClusterInfo>("/api/v1/cluster")).await;
        let members = info.ok().and_then(Result::ok).map(|info| info.members).unwrap_or_default();
        let Some(own) = members.iter().find(|member| member.node == node) else { return Default::default() };
        let voters = || members.iter().filter(|member| member.role == NodeRole::Voter);
        let peers = voters().filter(|member| member.node != node).filter_map(|member| member.address.parse().ok());
        (peers.collect(), voters().count() / 2 + usize::from(own.role != NodeRole::Voter))
    }

    /// How many of these servers accept a new connection, and can open one to this node; at most `enough`.
    async fn connected(&self, peers: &[ServerUrl], enough: usize) -> usize {
        let path = format!("/api/v1/nodes/{}/reach", escape(&self.node().unwrap_or_default()));
        // A server that refuses the question, as one that waits for an upgrade does, has answered all the same.
        let is_connected = |answer: Result<Reach, ClientError>| {
            answer.map_or_else(|error| error.status().is_some(), |reach| reach.reached)
        };
        self.count(peers, &path, is_connected, enough).await
    }

    /// Whether a server that has a leader answers on a new connection.
    pub(crate) async fn hears_leader(&self) -> bool {
        let path = format!("/api/v1/nodes/{}/target?fresh=true", escape(&self.node().unwrap_or_default()));
        self.count(&self.client.known_servers(), &path, |answer: Result<Target, _>| answer.is_ok(), 1).await > 0
    }

    /// Asks servers concurrently, each on a new connection, and counts the good answers up to `enough`.
    async fn count<T: DeserializeOwned + Send + 'static>(
        &self,
        servers: &[ServerUrl],
        path: &str,
        is_good: impl Fn(Result<T, ClientError>) -> bool,
        enough: usize,
    ) -> usize {
        let mut requests = JoinSet::new();
        for (server, identity) in servers.iter().filter_map(|server| Some((server.clone(), self.identity.clone()?))) {
            let path = path.to_owned();
            let request = async move { ApiClient::as_node(vec![server], identity)?.get_json::<T>(&path).await };
            requests.spawn(tokio::time::timeout(REQUEST_TIMEOUT, request));
        }
        let mut count = 0;
        while count < enough
            && let Some(answer) = requests.join_next().await
        {
            count += usize::from(answer.ok().and_then(Result::ok).is_some_and(&is_good));
        }
        count
    }

    fn node(&self) -> Option<String> {
        self.identity.as_ref().map(|identity| identity.current().node().to_owned())
    }

    /// The update has ended.
    pub(crate) fn forget(&self) {
        // An update with another serial does not read it.
        let _ = std::fs::remove_file(&self.path);
    }

    /// Waits until the node is connected as before, within the service's timeout. `None` if it reached nothing before.
    pub(crate) async fn verify(&self, reached: &Reached, service: &Service, stop: &Stop) -> Option<StepReport> {
        if reached.servers.is_empty() && reached.needed == 0 {
            return None;
        }
        let begun = Instant::now();
        let mut loss = self.loss(reached).await;
        while loss.is_some() && begun.elapsed() < service.timeout && !stop.has_expired() {
            tokio::time::sleep(PAUSE).await;
            loss = self.loss(reached).await;
        }
        Some(StepReport {
            service: service.name.clone(),
            step: Role::Verify.name().to_owned(),
            ok: loss.is_none(),
            exit: None,
            duration_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
            output: loss.unwrap_or_default(),
        })
    }

    /// Which connections the node has lost, if any.
    async fn loss(&self, reached: &Reached) -> Option<String> {
        let names = |servers: &[ServerUrl]| servers.iter().map(ServerUrl::as_str).collect::<Vec<_>>().join(", ");
        if !reached.servers.is_empty() && reachable(&reached.servers).await.is_empty() {
            return Some(format!("this node no longer reaches {}", names(&reached.servers)));
        }
        let (needed, peers) = (reached.needed, names(&reached.peers));
        (self.connected(&reached.peers, needed).await < needed)
            .then(|| format!("this server no longer reaches, and is reached by, {needed} of {peers}"))
    }
}

/// The servers that accept a connection.
async fn reachable(servers: &[ServerUrl]) -> Vec<ServerUrl> {
    let mut attempts = JoinSet::new();
    for server in servers.iter().cloned() {
        attempts.spawn(async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, accepts_connection(&server)).await;
            matches!(connected, Ok(true)).then_some(server)
        });
    }
    attempts.join_all().await.into_iter().flatten().collect()
}

async fn accepts_connection(server: &ServerUrl) -> bool {
    match ec_daemon::proxy::current() {
        Some(proxy) => proxy.probe(server).await.is_ok(),
        None => TcpStream::connect(server.authority()).await.is_ok(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::TcpListener;

    use ec_daemon::client::Credentials;
    use ec_daemon::identity::Ca;

    use super::*;

    fn url(listener: &TcpListener) -> ServerUrl {
        listener.local_addr().unwrap().to_string().parse().unwrap()
    }

    fn uplink(server: ServerUrl, data: &Path) -> Uplink {
        let ca = Ca::create("test").unwrap();
        Uplink::new(ApiClient::new(vec![server], ca.certificate_pem(), Credentials::None).unwrap(), None, data)
    }

    #[tokio::test]
    async fn only_servers_reached_before_count() {
        let service = Service { timeout: Duration::from_millis(300), ..Service::default() };
        let [up, down] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let both = [url(&up), url(&down)];
        drop(down);
        let reached = Reached { serial: 1, servers: reachable(&both).await, ..Reached::default() };
        let uplink = uplink(url(&up), Path::new("/nonexistent"));
        assert_eq!(reached.servers, both[..1]);
        assert!(uplink.verify(&reached, &service, &Stop::never()).await.unwrap().ok);
        drop(up);
        let report = uplink.verify(&reached, &service, &Stop::never()).await.unwrap();
        assert!(!report.ok);
        assert_eq!(report.output, format!("this node no longer reaches {}", both[0]));
        let none = Reached { serial: 2, servers: reachable(&both).await, ..Reached::default() };
        assert!(uplink.verify(&none, &service, &Stop::never()).await.is_none());
    }

    #[tokio::test]
    async fn server_that_takes_its_change_back_is_awaited() {
        let dir = tempfile::tempdir().unwrap();
        // It keeps its port, and refuses connections until it listens.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let server: ServerUrl = socket.local_addr().unwrap().to_string().parse().unwrap();
        let (uplink, stop) = (uplink(server.clone(), dir.path()), Stop::never());
        let mut waiting = std::pin::pin!(uplink.before(1, Duration::from_secs(600), &stop));
        assert!(tokio::time::timeout(3 * PAUSE, &mut waiting).await.is_err());
        let _listener = socket.listen(8).unwrap();
        assert_eq!(waiting.await.servers, [server]);
    }

    /// An operator may restart the machine because it was cut off.
    #[tokio::test]
    async fn restart_does_not_forget_what_was_reached() {
        let dir = tempfile::tempdir().unwrap();
        let up = TcpListener::bind("127.0.0.1:0").unwrap();
        let (uplink, restarted) = (uplink(url(&up), dir.path()), uplink(url(&up), dir.path()));
        let reached = uplink.before(7, Duration::ZERO, &Stop::never()).await;
        assert_eq!(reached.servers, [url(&up)]);
        drop(up);
        let uplink = restarted;
        assert_eq!(uplink.before(7, Duration::ZERO, &Stop::never()).await, reached);
        assert!(uplink.before(8, Duration::ZERO, &Stop::never()).await.servers.is_empty());
        uplink.forget();
        assert!(uplink.before(7, Duration::ZERO, &Stop::never()).await.servers.is_empty());
    }
}
