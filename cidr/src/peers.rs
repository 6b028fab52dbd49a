//! Clients of the other nodes' daemons: one connection each, opened on demand, with mutual TLS.
//!
//! HTTP/2, so that queries overtake a delivery of windows on the same connection.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cidr_engine::{Address, Block};
use config_documents::schema::values::HostPort;
use ec_daemon::client::silence::Activity;
use ec_daemon::client::{Body, escape, node_connection};
use ec_daemon::identity::{Peer, ReloadingIdentity};
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use futures::future::join_all;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use serde::de::DeserializeOwned;

use crate::alarms::{BlockedEntry, Login};
use crate::settings::Settings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because a mail server may delay a message until it has the count.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The server writes and syncs files before it responds.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Most responses are a line or two; the running and ended blocks of alarms may be 300,000.
const MAX_RESPONSE_BYTES: usize = 128 << 20;
/// Characters of an error response that are quoted.
const MAX_MESSAGE_CHARS: usize = 300;

/// Why a request to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("this node has neither an identity nor a cluster key, and cannot connect to others")]
    NoIdentity,
    /// The node is not in `cluster.toml`, or has no address there.
    #[error("cluster.toml has no address for {0}")]
    NoAddress(String),
    /// The connection or the request failed or timed out.
    #[error("cannot reach {node} at {address}")]
    Unreachable { node: String, address: String, source: Box<dyn Error + Send + Sync> },
    /// The response has an error status.
    #[error("{node} refused: {status} {message}")]
    Refused { node: String, status: StatusCode, message: String },
}

/// The header with which a node says whether it has the series of a count: `1` or `0`. Older ones do not send it.
pub const KNOWN_SERIES: &str = "x-known-series";

/// The counts of the other nodes.
#[derive(Debug, Default)]
pub struct PeerCounts {
    pub nodes: BTreeMap<String, i64>,
    /// The reason for each node that has none.
    pub missing: BTreeMap<String, String>,
    /// One of them has the series, or may have it.
    pub is_known: bool,
}

pub struct Peers {
    identity: Option<Arc<ReloadingIdentity>>,
    /// By node.
    clients: Mutex<BTreeMap<String, Arc<PeerClient>>>,
    /// The nodes that share counts and blocks with this one.
    queried: Mutex<Vec<Arc<PeerClient>>>,
}

struct PeerClient {
    node: String,
    address: HostPort,
    identity: Arc<ReloadingIdentity>,
    connection: Arc<tokio::sync::Mutex<Option<http2::SendRequest<Body>>>>,
}

impl Peers {
    /// `identity` authenticates this node. Without it there are no peers.
    pub fn new(identity: Option<Arc<ReloadingIdentity>>) -> Self {
        Self { identity, clients: Mutex::default(), queried: Mutex::default() }
    }

    /// Replaces the peers. Connections to unchanged addresses stay open.
    pub fn set_addresses(&self, settings: &Settings) {
        let Some(identity) = &self.identity else { return };
        let mut clients = locked(&self.clients);
        let new = settings.others.iter().map(|(node, address)| {
            let unchanged = clients.get(node).filter(|client| client.address == *address).cloned();
            let client = unchanged.unwrap_or_else(|| {
                Arc::new(PeerClient {
                    node: node.clone(),
                    address: address.clone(),
                    identity: identity.clone(),
                    connection: Arc::default(),
                })
            });
            (node.clone(), client)
        });
        *clients = new.collect();
        *locked(&self.queried) = settings.peers.keys().filter_map(|node| clients.get(node).cloned()).collect();
    }

    fn client(&self, node: &str) -> Result<Arc<PeerClient>, PeerError> {
        if self.identity.is_none() {
            return Err(PeerError::NoIdentity);
        }
        locked(&self.clients).get(node).cloned().ok_or_else(|| PeerError::NoAddress(node.into()))
    }

    /// Sends an encoded [`Delivery`](crate::delivery::Delivery) to a server, which has merged it durably when
    /// this returns.
    pub async fn deliver(&self, server: &str, delivery: Bytes, acknowledged: u64) -> Result<(), PeerError> {
        let client = self.client(server)?;
        client
            .send(Method::POST, format!("/cluster/windows?acknowledged={acknowledged}"), delivery, DELIVERY_TIMEOUT)
            .await
            .map(drop)
    }

    pub async fn count(&self, series: &str, block: &Block, last_s: u64) -> PeerCounts {
        let path =
            format!("/cluster/count?series={}&block={}&last={last_s}s", escape(series), escape(&block.to_string()));
        let mut counts = PeerCounts::default();
        for (node, response) in self.query_all(Method::GET, &path).await {
            let count = response.map_err(|error| Chain(&error).to_string()).and_then(|response| {
                let number = std::str::from_utf8(response.body()).ok().and_then(|text| text.trim().parse::<i64>().ok());
                counts.is_known |= response.headers().get(KNOWN_SERIES).is_none_or(|known| known != "0");
                number.ok_or_else(|| "its response is not a number".into())
            });
            match count {
                Ok(count) => drop(counts.nodes.insert(node, count)),
                Err(reason) => drop(counts.missing.insert(node, reason)),
            }
        }
        counts.is_known |= !counts.missing.is_empty();
        counts
    }

    /// Removes an address from the other nodes' counters. Returns the nodes that failed, with the reason.
    pub async fn remove(&self, series: &str, address: Address) -> BTreeMap<String, String> {
        let path = format!("/cluster/remove?series={}&address={}", escape(series), escape(&address.to_string()));
        let responses = self.query_all(Method::POST, &path).await;
        let failures = responses.into_iter().filter_map(|(node, response)| Some((node, response.err()?)));
        failures.map(|(node, error)| (node, Chain(&error).to_string())).collect()
    }

    /// Sends changes of the alarms' blocks to a node.
    pub async fn send_blocked(&self, node: &str, changes: &[BlockedEntry]) -> Result<(), PeerError> {
        let body = serde_json::to_vec(changes).unwrap_or_default().into();
        self.client(node)?.send_anew(Method::POST, "/cluster/blocked".into(), body, CONNECT_TIMEOUT).await.map(drop)
    }

    /// Sends this node's new logins to a node.
    pub async fn send_logins(&self, node: &str, logins: &[Login]) -> Result<(), PeerError> {
        let body = serde_json::to_vec(logins).unwrap_or_default().into();
        match self.client(node)?.send_anew(Method::POST, "/cluster/logins".into(), body, CONNECT_TIMEOUT).await {
            // A daemon of 0.6.0 lacks the route. It asks for all logins once it has been upgraded.
            Ok(_) | Err(PeerError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The addresses on a node's interfaces.
    pub async fn interfaces(&self, node: &str) -> Result<Vec<IpAddr>, PeerError> {
        let client = self.client(node)?;
        let response =
            client.send_anew(Method::GET, "/cluster/interfaces".into(), Bytes::new(), CONNECT_TIMEOUT).await?;
        serde_json::from_slice(response.body()).map_err(|error| client.unreachable(error))
    }

    /// The body of a response that a node may hold back until it has something to say.
    pub async fn wait_for(&self, node: &str, path: String, timeout: Duration) -> Result<Bytes, PeerError> {
        Ok(self.client(node)?.send_anew(Method::GET, path, Bytes::new(), timeout).await?.into_body())
    }

    /// What the other nodes know about the alarms' blocks.
    pub async fn blocked(&self) -> Vec<Vec<BlockedEntry>> {
        self.get_from_all("/cluster/blocked").await
    }

    /// The recent logins that the other nodes know.
    pub async fn logins(&self) -> Vec<Vec<Login>> {
        self.get_from_all("/cluster/logins").await
    }

    /// The JSON of each peer that answers.
    async fn get_from_all<T: DeserializeOwned>(&self, path: &str) -> Vec<T> {
        let responses = self.query_all(Method::GET, path).await;
        let bodies = responses.into_iter().filter_map(|(_, response)| Some(response.ok()?.into_body()));
        bodies.filter_map(|body| serde_json::from_slice(&body).ok()).collect()
    }

    /// Sends a request to all peers concurrently.
    async fn query_all(&self, method: Method, path: &str) -> Vec<(String, Result<Response<Bytes>, PeerError>)> {
        let clients = locked(&self.queried).clone();
        join_all(clients.into_iter().map(|client| {
            let (method, path, body) = (method.clone(), path.to_owned(), Bytes::new());
            async move { (client.node.clone(), client.send(method, path, body, QUERY_TIMEOUT).await) }
        }))
        .await
    }
}

impl PeerClient {
    /// Sends a request and returns the whole response. The timeout counts silence, and includes connecting.
    async fn send(
        self: &Arc<Self>,
        method: Method,
        path: String,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, PeerError> {
        let activity = Activity::default();
        let response = activity.limit(timeout, self.exchange(method, path, body, &activity)).await;
        response.unwrap_or_else(|_| Err(self.unreachable(format!("no response within {} s", timeout.as_secs()))))
    }

    /// [`PeerClient::send`] for a request that is repeated. After a failure the next one connects anew: TCP retries
    /// ever more rarely on a connection that was cut off.
    async fn send_anew(
        self: &Arc<Self>,
        method: Method,
        path: String,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, PeerError> {
        let response = self.send(method, path, body, timeout).await;
        if let (Err(PeerError::Unreachable { .. }), Ok(mut connection)) = (&response, self.connection.try_lock()) {
            *connection = None;
        }
        response
    }

    async fn exchange(
        self: &Arc<Self>,
        method: Method,
        path: String,
        body: Bytes,
        activity: &Activity,
    ) -> Result<Response<Bytes>, PeerError> {
        let mut connection = self.connection().await?;
        activity.received();
        let uri = format!("https://{}{path}", self.node);
        let request = Request::builder().method(method).uri(uri).body(activity.upload(body));
        let request = request.map_err(|error| self.unreachable(error))?;
        let response = connection.send_request(request).await.map_err(|error| self.unreachable(error))?;
        let (head, body) = response.into_parts();
        let status = head.status;
        let progress = activity.clone();
        let body = body.map_frame(move |frame| {
            progress.received();
            frame
        });
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| self.unreachable(error))?.to_bytes();
        if !status.is_success() {
            let message = String::from_utf8_lossy(&body).trim().chars().take(MAX_MESSAGE_CHARS).collect();
            return Err(PeerError::Refused { node: self.node.clone(), status, message });
        }
        Ok(Response::from_parts(head, body))
    }

    fn unreachable(&self, source: impl Into<Box<dyn Error + Send + Sync>>) -> PeerError {
        PeerError::Unreachable { node: self.node.clone(), address: self.address.to_string(), source: source.into() }
    }

    /// The open connection, or a new one. Concurrent callers wait for the same one.
    async fn connection(self: &Arc<Self>) -> Result<http2::SendRequest<Body>, PeerError> {
        let mut current = self.connection.clone().lock_owned().await;
        if let Some(connection) = current.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        *current = None;
        // The attempt outlives its caller: connecting to a far node takes longer than a query may wait.
        let client = self.clone();
        let attempt = tokio::spawn(async move {
            let connection = tokio::time::timeout(CONNECT_TIMEOUT, client.connect()).await;
            let connection = connection.unwrap_or_else(|_| Err(client.unreachable("it does not accept connections")));
            *current = connection.as_ref().ok().cloned();
            connection
        });
        attempt.await.map_err(|error| self.unreachable(error))?
    }

    async fn connect(&self) -> Result<http2::SendRequest<Body>, PeerError> {
        let stream = node_connection::connect(&self.identity, &self.node, &self.address.to_string(), b"h2").await;
        let stream = stream.map_err(|error| self.unreachable(error))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or_else(|| self.unreachable("it has no certificate"))?;
        let peer = Peer::from_certificate(certificate).map_err(|error| self.unreachable(error))?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20)
            // Detects a vanished machine while a delivery waits for its response. On a thin line, the ping waits
            // behind the delivery.
            .keep_alive_interval(Duration::from_secs(15))
            .keep_alive_timeout(DELIVERY_TIMEOUT)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| self.unreachable(error))?;
        let identity = self.identity.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = identity.until_distrusted(&peer) => {}
            }
        });
        Ok(sender)
    }
}
