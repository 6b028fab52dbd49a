//! The client of ecconfigd's HTTP API, for all programs other than ecconfigd.
//!
//! Invariants:
//! * Servers are tried in order, beginning with the one that answered last. A request that a server may have
//!   executed is not sent to another one, unless it is idempotent (GET, HEAD, or with an `Idempotency-Key`)
//!   or the server's response says that it was not executed.
//! * A request times out on silence, never on its duration.
//! * Only the cluster's own CA is trusted. Redirects and the proxies of the environment are ignored. Every
//!   connection to a server goes through the proxy that the program has set, if there is one.
//! * A node that was removed from the cluster asks only once an hour: after a server has refused its
//!   certificate for good, requests fail here, until the node has another certificate or the servers are set
//!   again.
//! * No secret is in the output of `Debug` or `Display`, or in a URL.

pub mod accounts;
mod body;
mod call;
mod learned;
mod named_node;
pub mod node_connection;
pub mod silence;
mod sse;

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use http::HeaderValue;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, RETRY_AFTER};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use rustls::client::danger::ServerCertVerifier;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

pub use body::{Reply, UploadWriter, upload_pipe};
pub use call::{Call, Payload};
pub use ec_wire::{ClientError, ServerUrl};
pub use learned::SERVERS_FILE;
pub use reqwest::{Body, Method, StatusCode};
pub use sse::{EventStream, Incoming, SseEvent, SseParser, X_HEARTBEAT};

use self::learned::Learned;
use self::named_node::NamedNode;
use self::silence::Activity;
use crate::identity::tls::{self, PinnedCa};
use crate::identity::{Admission, Fingerprint, Identity, IdentityError, ReloadingIdentity};
use crate::proxy::{self, Keepalive, Proxy, Relay, TunnelError};
use ec_wire::sync::{blocking, locked};
use ec_wire::text::printable_with;
use ec_wire::{ApiError, Attempt, Problem, X_REQUEST_ID, X_SERVERS};

/// The time to connect to a server before the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The same once no server has answered in that time: on a busy thin line, each packet of a handshake waits in a queue.
const PATIENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default limit of silence, before a response and within it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// HTTP/2 pings on connections with open requests, which detect a dead server even if no packet is due.
const PING_INTERVAL: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// On a thin line, a ping waits behind the megabytes of an upload.
const PATIENT_PING_TIMEOUT: Duration = Duration::from_secs(90);
/// The kernel's probes on idle connections: a stream has no pings, and a server without power does not close it.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// When a connection ends on which the server's machine acknowledges nothing. Agents have to find another server
/// before they count as silent; an upload may take longer over a bad link.
const STREAM_LOST_AFTER: Duration = Duration::from_secs(10);
const LOST_AFTER: Duration = Duration::from_secs(30);
/// The longest problem document. Most have a few kilobytes, but the gate may list many mistakes.
const PROBLEM_LIMIT_BYTES: u64 = 4 << 20;

/// How a client authenticates.
#[derive(Clone, Default, derive_more::Debug)]
pub enum Credentials {
    #[default]
    None,
    #[debug("Basic({username})")]
    Basic { username: String, password: Zeroizing<String> },
    #[debug("Bearer(…)")]
    Bearer(Zeroizing<String>),
    /// The node's current certificate.
    #[debug("Identity({})", _0.current().node())]
    Identity(Arc<ReloadingIdentity>),
}

impl Credentials {
    /// The client certificate and the trusted CAs for new connections.
    fn identity(&self) -> Option<Arc<Identity>> {
        self.reloading_identity().map(|identity| identity.current())
    }

    fn reloading_identity(&self) -> Option<&Arc<ReloadingIdentity>> {
        match self {
            Self::Identity(identity) => Some(identity),
            _ => None,
        }
    }

    /// Reloads the identity, and returns whether it has another certificate than `former`.
    async fn was_renewed(&self, former: Option<Arc<Identity>>) -> bool {
        let (Self::Identity(identity), Some(former)) = (self, former) else { return false };
        let shared = identity.clone();
        // The poll logs a failure.
        drop(blocking(move || shared.reload()).await);
        identity.current().peer() != former.peer()
    }

    /// Returns once a CA has ended that was trusted when a connection was opened with `former`.
    async fn until_ca_ends(&self, former: Option<&Identity>) {
        match (self, former) {
            (Self::Identity(identity), Some(former)) => identity.until_ca_ends(former).await,
            _ => std::future::pending().await,
        }
    }

    /// The `Authorization` header, marked as sensitive.
    fn header(&self) -> Result<Option<HeaderValue>, ClientError> {
        use base64::Engine as _;
        let text = match self {
            Self::None | Self::Identity(_) => return Ok(None),
            Self::Bearer(token) => Zeroizing::new(format!("Bearer {}", **token)),
            Self::Basic { username, password } => {
                let pair = Zeroizing::new(format!("{username}:{}", **password));
                let encoded = base64::engine::general_purpose::STANDARD.encode(pair.as_bytes());
                Zeroizing::new(format!("Basic {encoded}"))
            }
        };
        let mut value = HeaderValue::from_bytes(text.as_bytes())
            .map_err(|_| ClientError::Setup { what: "credentials", why: "they contain a line break".into() })?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

/// How often a client with a revoked certificate asks again: a server with outdated data may have refused it.
const REVOKED_RETRY: Duration = Duration::from_secs(3600);

/// A client of one cluster. Cheap to clone; clones share connections and the preferred server.
#[derive(Clone)]
pub struct ApiClient {
    inner: Arc<Inner>,
}

/// What a client connects to.
#[derive(Clone, Copy)]
enum Destination {
    Servers,
    Daemon,
}

impl Destination {
    fn proxy(self) -> Option<Arc<Proxy>> {
        match self {
            Self::Servers => proxy::current(),
            Self::Daemon => None,
        }
    }
}

struct Inner {
    destination: Destination,
    connections: ArcSwap<Connections>,
    verifier: Arc<dyn ServerCertVerifier>,
    servers: ArcSwap<Vec<ServerUrl>>,
    learned: OnceLock<Learned>,
    /// The server that answered last, which is tried first.
    preferred: ArcSwapOption<ServerUrl>,
    credentials: Credentials,
    authorization: Option<HeaderValue>,
    revoked: ArcSwapOption<Revoked>,
}

/// A certificate of this node that the cluster no longer accepts.
struct Revoked {
    certificate: Fingerprint,
    /// A server's reason.
    error: ApiError,
    since: Instant,
}

/// Connection pools for one identity and one proxy.
struct Connections {
    /// Each is made when a request first needs it.
    pools: Mutex<HashMap<PoolKind, Pool>>,
    identity: Option<Arc<Identity>>,
    proxy: Option<Arc<Proxy>>,
}

impl Connections {
    fn new(identity: Option<Arc<Identity>>, proxy: Option<Arc<Proxy>>) -> Self {
        Self { pools: Mutex::default(), identity, proxy }
    }

    /// The client certificate of these connections.
    fn certificate(&self) -> Option<Fingerprint> {
        self.identity.as_ref().map(|identity| identity.peer().fingerprint)
    }
}

struct Pool {
    http: reqwest::Client,
    _relay: Option<Relay>,
}

#[derive(PartialEq, Eq, Hash)]
struct PoolKind {
    /// The server, if a proxy reaches it only with a [`Relay`].
    relayed: Option<ServerUrl>,
    /// The node whose certificate the server has to present. `None`: any certificate with the host of the URL.
    node: Option<String>,
    /// For uploads, and for a second attempt to connect.
    is_patient: bool,
    /// Over HTTP/1.1, for event streams: each has a connection of its own, which needs almost no memory in the
    /// server while no events arrive. And for requests that close theirs.
    is_for_streams: bool,
}

impl ApiClient {
    /// A client that trusts only the CA in `ca_pem`, and of its certificates only those of servers.
    pub fn new(servers: Vec<ServerUrl>, ca_pem: &str, credentials: Credentials) -> Result<Self, ClientError> {
        let verifier = tls::verifier_of_servers(ca_pem, credentials.reloading_identity());
        Self::trusting(verifier.map_err(tls_error)?, Destination::Servers, servers, credentials)
    }

    /// A client of a daemon's HTTP port, which may be on any node.
    pub fn of_daemon(daemon: ServerUrl, ca_pem: &str, credentials: Credentials) -> Result<Self, ClientError> {
        let verifier = tls::verifier_of(ca_pem, credentials.reloading_identity(), Admission::Present);
        Self::trusting(verifier.map_err(tls_error)?, Destination::Daemon, vec![daemon], credentials)
    }

    /// A client that authenticates as a node and trusts the CA of its identity.
    pub fn as_node(servers: Vec<ServerUrl>, identity: Arc<ReloadingIdentity>) -> Result<Self, ClientError> {
        let ca_pem = identity.current().ca_pem().to_owned();
        Self::new(servers, &ca_pem, Credentials::Identity(identity))
    }

    /// A client that trusts the CA with this fingerprint, for programs that do not have the CA's certificate
    /// yet. It has no credentials; the program logs in with another client once it has the certificate.
    pub fn pinned(servers: Vec<ServerUrl>, ca: Fingerprint) -> Result<(Self, Arc<PinnedCa>), ClientError> {
        let (verifier, pinned) = tls::pinned_verifier(ca);
        Ok((Self::trusting(verifier, Destination::Servers, servers, Credentials::None)?, pinned))
    }

    fn trusting(
        verifier: Arc<dyn ServerCertVerifier>,
        destination: Destination,
        servers: Vec<ServerUrl>,
        credentials: Credentials,
    ) -> Result<Self, ClientError> {
        if servers.is_empty() {
            return Err(no_server());
        }
        let connections = ArcSwap::from_pointee(Connections::new(credentials.identity(), destination.proxy()));
        let authorization = credentials.header()?;
        let servers = ArcSwap::from_pointee(servers);
        let (learned, preferred) = (OnceLock::new(), ArcSwapOption::empty());
        let revoked = ArcSwapOption::empty();
        let inner = Inner {
            destination,
            connections,
            verifier,
            servers,
            learned,
            preferred,
            credentials,
            authorization,
            revoked,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The connections for the current identity. They are replaced with it: a server may stop trusting the old
    /// certificate at any time, and the CA of a server's certificate may have ended. Streams on old connections continue.
    fn connections(&self) -> Arc<Connections> {
        let identity = self.inner.credentials.identity();
        let proxy = self.inner.destination.proxy();
        let current = self.inner.connections.load_full();
        if current.identity.as_ref().map(Arc::as_ptr) == identity.as_ref().map(Arc::as_ptr) && current.proxy == proxy {
            return current;
        }
        let fresh = Arc::new(Connections::new(identity, proxy));
        self.inner.connections.store(fresh.clone());
        fresh
    }

    fn pool(&self, connections: &Connections, kind: PoolKind) -> Result<reqwest::Client, ClientError> {
        let mut pools = locked(&connections.pools);
        if let Some(pool) = pools.get(&kind) {
            return Ok(pool.http.clone());
        }
        let mut verifier = self.inner.verifier.clone();
        if let Some(node) = kind.node.clone() {
            verifier = Arc::new(NamedNode { node, verifier });
        }
        let tls = tls::client_with(verifier, self.inner.credentials.reloading_identity().cloned());
        let pool = new_pool(tls.map_err(tls_error)?, &kind, connections.proxy.as_ref())?;
        Ok(pools.entry(kind).or_insert(pool).http.clone())
    }

    /// In the order of the configuration.
    pub fn servers(&self) -> Arc<Vec<ServerUrl>> {
        self.inner.servers.load_full()
    }

    /// Makes all clones learn the cluster's other servers from its responses, and keep them in these files.
    pub fn learning_servers(self, files: Vec<PathBuf>) -> Self {
        self.inner.learned.get_or_init(|| Learned::open(files));
        self
    }

    /// The configured servers, and then the learned ones.
    pub fn known_servers(&self) -> Vec<ServerUrl> {
        let configured = self.servers();
        let learned = self.inner.learned.get().map(|learned| learned.beyond(&configured));
        let mut learned = learned.unwrap_or_default();
        // An address that is configured with a node's name comes last. It helps only once another server has taken it over.
        learned.sort_by_key(|server| configured.iter().any(|named| named.without_node() == server.as_str()));
        configured.iter().cloned().chain(learned).collect()
    }

    /// The known servers, beginning with the one that answered last.
    fn servers_in_turn(&self) -> Vec<ServerUrl> {
        let (mut servers, preferred) = (self.known_servers(), self.inner.preferred.load_full());
        let first = servers.iter().position(|server| Some(server) == preferred.as_deref());
        servers.rotate_left(first.unwrap_or(0));
        servers
    }

    /// Replaces the servers for all clones, beginning with the next request. Open streams keep their
    /// connection until they reconnect.
    pub fn set_servers(&self, servers: Vec<ServerUrl>) -> Result<(), ClientError> {
        if servers.is_empty() {
            return Err(no_server());
        }
        self.inner.servers.store(Arc::new(servers));
        self.inner.preferred.store(None);
        self.inner.revoked.store(None);
        Ok(())
    }

    /// The server that the next request is sent to first.
    pub fn preferred_server(&self) -> ServerUrl {
        self.servers_in_turn().swap_remove(0)
    }

    pub fn credentials(&self) -> &Credentials {
        &self.inner.credentials
    }

    /// Gets a JSON document.
    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.send(Call::get(path)).await?.json().await
    }

    /// Gets at most `limit_bytes` bytes.
    pub async fn get_bytes(&self, path: &str, limit_bytes: u64) -> Result<bytes::Bytes, ClientError> {
        self.send(Call::get(path)).await?.bytes(limit_bytes).await
    }

    /// Posts JSON at most once: when the response is lost, this fails without a retry.
    pub async fn post_json<B: Serialize, T: DeserializeOwned>(&self, path: &str, body: &B) -> Result<T, ClientError> {
        self.send(Call::post(path).json(body)?).await?.json().await
    }

    /// Posts JSON with an idempotency key, so that all servers may be tried.
    pub async fn post_json_idempotent<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
        key: &str,
    ) -> Result<T, ClientError> {
        self.send(Call::post(path).json(body)?.idempotency_key(key)).await?.json().await
    }

    /// Sends a long poll, which waits up to `wait` for a change; `None` when there was none.
    pub async fn long_poll<T: DeserializeOwned>(&self, path: &str, wait: Duration) -> Result<Option<T>, ClientError> {
        let call = Call::get(path)
            .header("prefer", &format!("wait={}", wait.as_secs()))
            .timeout(wait + Duration::from_secs(15));
        let reply = self.send(call).await?;
        if reply.status() == StatusCode::NOT_MODIFIED || reply.status() == StatusCode::NO_CONTENT {
            return Ok(None);
        }
        reply.json().await.map(Some)
    }

    /// Subscribes to server-sent events after `last_event_id`. The stream reconnects and resumes forever.
    pub fn events(&self, path: &str, last_event_id: Option<String>) -> EventStream {
        EventStream::new(self.clone(), path.into(), last_event_id)
    }

    /// Sends a request and returns the response with its body unread. Redirects and statuses from 400 are
    /// errors.
    pub async fn send(&self, mut call: Call) -> Result<Reply, ClientError> {
        let mut queue: VecDeque<_> =
            self.servers_in_turn().into_iter().map(|server| (server, call.is_upload())).collect();
        let mut may_repeat = !call.is_upload();
        let mut attempts: Vec<Attempt> = Vec::new();
        // Each iteration may go on to the next server only if this one has certainly not executed the
        // request, or if executing it twice does no harm.
        while let Some((server, is_patient)) = queue.pop_front() {
            let activity = Activity::default();
            let Some(body) = call.take_body(&activity) else { break };
            let sent_with = self.inner.credentials.identity();
            let answer = self.try_server(&server, &call, body, &activity, is_patient).await;
            // Another program of the node may have renewed the certificate since the last poll.
            let is_refused = answer.as_ref().is_err_and(|error| error.status() == Some(401));
            if is_refused && self.inner.credentials.was_renewed(sent_with).await && !call.is_upload() {
                queue.push_front((server, is_patient));
                continue;
            }
            match answer {
                Ok(reply) => {
                    self.inner.preferred.store(Some(Arc::new(server)));
                    if let Some((learned, list)) = self.inner.learned.get().zip(reply.header(X_SERVERS)) {
                        learned.update(&self.servers(), list).await;
                    }
                    return Ok(reply);
                }
                Err(error) if error.may_try_next(call.is_idempotent()) => {
                    if is_slow_to_connect(&error) && std::mem::take(&mut may_repeat) {
                        queue.push_back((server.clone(), true));
                    }
                    attempts.retain(|attempt| attempt.server != server || !is_slow_to_connect(&attempt.error));
                    attempts.push(Attempt { server, error: Box::new(error) });
                    // Where any server was reached in time, the line is not the cause.
                    if attempts.iter().any(|attempt| attempt.error.api().is_some()) {
                        queue.retain(|(_, is_patient)| *is_patient == call.is_upload());
                    }
                }
                Err(ClientError::Api(mut error)) => {
                    // An earlier server may have executed the request although its response was lost. A
                    // refusal such as "not found" may then be the consequence.
                    error.in_doubt = attempts.iter().any(|attempt| !attempt.error.had_no_effect());
                    return Err(ClientError::Api(error));
                }
                Err(error) => return Err(error),
            }
        }
        Err(match attempts.len() {
            1 => *attempts.swap_remove(0).error,
            _ => ClientError::Unreachable { attempts },
        })
    }

    async fn try_server(
        &self,
        server: &ServerUrl,
        call: &Call,
        body: Option<Body>,
        activity: &Activity,
        is_patient: bool,
    ) -> Result<Reply, ClientError> {
        let connections = self.connections();
        if let Some(revoked) = self.inner.revoked.load().as_deref()
            && connections.certificate() == Some(revoked.certificate)
            && revoked.since.elapsed() < REVOKED_RETRY
        {
            return Err(ClientError::Api(Box::new(revoked.error.clone())));
        }
        let node = server.node().map(str::to_owned);
        let relayed = (connections.proxy.is_some() && Relay::is_needed_for(server)).then(|| server.clone());
        let kind = PoolKind { relayed, node, is_patient, is_for_streams: call.wants_own_connection() };
        let http = self.pool(&connections, kind)?;
        let mut request = http.request(call.method.clone(), server.join(&call.path)?);
        request = request.headers(call.headers.clone());
        if let Some(authorization) = &self.inner.authorization {
            request = request.header(AUTHORIZATION, authorization.clone());
        }
        if let Some(body) = body {
            request = request.body(body);
        }
        if let Some(length) = call.length() {
            request = request.header(CONTENT_LENGTH, length);
        }
        if self.inner.learned.get().is_some() {
            request = request.header(X_SERVERS, "?1");
        }
        let sent = activity.limit(call.silence, request.send()).await;
        let sent = sent.map_err(|_| ClientError::TimedOut { server: server.clone(), after: call.silence })?;
        let response = match (sent, &connections.proxy) {
            (Ok(response), _) => response,
            (Err(error), None) => return Err(ClientError::transport(server, error)),
            (Err(error), Some(proxy)) => return Err(through_proxy(proxy, server, error).await),
        };
        let status = response.status();
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(Reply::new(server.clone(), response, if call.is_stream { Duration::MAX } else { call.silence }));
        }
        let error = api_error(server.clone(), response, call.silence).await;
        if let Some(certificate) = connections.certificate().filter(|_| error.problem.certificate_revoked) {
            self.stop_asking(certificate, &error);
        }
        Err(ClientError::Api(Box::new(error)))
    }

    /// Refuses further requests with this certificate. Logged here, because the parts of a program that make
    /// requests in the background treat a refusal as one of many.
    fn stop_asking(&self, certificate: Fingerprint, error: &ApiError) {
        let hint = error.problem.hint.as_deref().unwrap_or_default();
        let revoked = Revoked { certificate, error: error.clone(), since: Instant::now() };
        let known = self.inner.revoked.swap(Some(Arc::new(revoked)));
        if known.is_none_or(|known| known.certificate != certificate) {
            tracing::error!(server = %error.server, hint, "{}; this program asks again once an hour", error.problem.detail);
        }
    }
}

impl std::fmt::Debug for ApiClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiClient")
            .field("servers", &self.servers())
            .field("credentials", &self.inner.credentials)
            .finish()
    }
}

fn is_slow_to_connect(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { cause, .. } => cause.is_timeout(),
        ClientError::Setup { what, .. } => *what == ClientError::PROXY_TIMEOUT,
        _ => false,
    }
}

/// Returns the error of a request that went through a proxy. If no connection was made, a probe finds the reason.
async fn through_proxy(proxy: &Proxy, server: &ServerUrl, error: reqwest::Error) -> ClientError {
    let error = ClientError::transport(server, error);
    if !matches!(error, ClientError::Connect { .. }) || error.is_about_certificate() {
        return error;
    }
    if is_slow_to_connect(&error) {
        return proxy.error(server, &TunnelError::TimedOut);
    }
    let failure = match tokio::time::timeout(CONNECT_TIMEOUT, proxy.probe(server)).await {
        Ok(Ok(())) => return error,
        Ok(Err(failure)) => failure,
        Err(_) => TunnelError::TimedOut,
    };
    proxy.error(server, &failure)
}

fn no_server() -> ClientError {
    ClientError::Setup { what: "servers", why: "no server is configured".into() }
}

fn tls_error(error: IdentityError) -> ClientError {
    ClientError::Setup { what: ClientError::TLS_SETUP, why: ec_wire::error::Chain(&error).to_string() }
}

fn new_pool(mut tls: rustls::ClientConfig, kind: &PoolKind, proxy: Option<&Arc<Proxy>>) -> Result<Pool, ClientError> {
    if kind.is_for_streams {
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    }
    let mut builder = reqwest::Client::builder().no_proxy();
    let lost_after = if kind.is_for_streams { STREAM_LOST_AFTER } else { LOST_AFTER };
    let mut relay = None;
    if let Some((proxy, server)) = proxy.zip(kind.relayed.clone()) {
        let started = Relay::start(Arc::clone(proxy), server, Keepalive { interval: PROBE_INTERVAL, lost_after });
        let started =
            started.map_err(|error| ClientError::Setup { what: ClientError::PROXY, why: error.to_string() })?;
        builder = builder.unix_socket(started.socket.as_str());
        relay = Some(started);
    } else if let Some(proxy) = proxy {
        builder = builder.proxy(proxy.for_reqwest().map_err(http_error)?);
    }
    let http = builder
        .tls_backend_preconfigured(tls)
        .https_only(true)
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(if kind.is_patient { PATIENT_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT })
        .http2_keep_alive_interval(PING_INTERVAL)
        .http2_keep_alive_timeout(if kind.is_patient { PATIENT_PING_TIMEOUT } else { PING_TIMEOUT })
        .tcp_keepalive(PROBE_INTERVAL)
        .tcp_keepalive_interval(PROBE_INTERVAL)
        .tcp_user_timeout(lost_after)
        .tcp_nodelay(true)
        .user_agent(format!("eccluster/{}", ec_wire::version::of_program()))
        .build()
        .map_err(http_error)?;
    Ok(Pool { http, _relay: relay })
}

fn http_error(error: reqwest::Error) -> ClientError {
    ClientError::Setup { what: "HTTP", why: ec_wire::error::root_cause(&error) }
}

async fn api_error(server: ServerUrl, response: reqwest::Response, silence: Duration) -> ApiError {
    let status = response.status();
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let request_id = header(X_REQUEST_ID);
    let retry_after = header(RETRY_AFTER.as_str()).and_then(|text| text.parse().ok()).map(Duration::from_secs);
    let body = Reply::new(server.clone(), response, silence).bytes(PROBLEM_LIMIT_BYTES).await.unwrap_or_default();
    let mut problem: Problem = serde_json::from_slice(&body).unwrap_or_else(|_| Problem {
        title: status.canonical_reason().unwrap_or("HTTP error").into(),
        detail: excerpt(&body),
        ..Problem::default()
    });
    problem.status = status.as_u16();
    let request_id = request_id.or_else(|| problem.request_id.clone());
    ApiError { server, status: status.as_u16(), request_id, retry_after, problem, in_doubt: false }
}

/// The beginning of a response that is not a problem document, such as a proxy's page or plain text.
fn excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(300)]);
    printable_with(&text, ' ').trim().to_owned()
}

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// Percent-encodes a path segment or query value, except for letters, digits and `-._~`.
pub fn escape(text: &str) -> String {
    percent_encode(text.as_bytes(), ESCAPED).to_string()
}

/// Percent-encodes a path except for its slashes. Takes bytes, because paths in git need not be UTF-8.
pub fn escape_path(path: &[u8]) -> String {
    percent_encode(path, ESCAPED_IN_PATH).to_string()
}
