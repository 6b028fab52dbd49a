//! A cluster of three etcd from Debian, and a minimal client with gRPC over HTTP/2, like etcd's own clients.
//! Its few messages are encoded here, so that the benchmark needs no gRPC library.
//!
//! The secured cluster is set up like ecconfigd: TLS with the same kind of certificates, client certificates
//! between members, and an administrator with a password. As etcd's own clients do, the benchmark exchanges the
//! password for a token and sends that token with every request. The token is of etcd's default kind, `simple`,
//! which costs a lookup per request. A JWT would cost a signature check.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use ec_daemon::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole, tls};
use http::HeaderValue;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;

type Body = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

/// The name of etcd's administrator, and of the role with all permissions.
const ROOT: &str = "root";
const PASSWORD: &str = "benchmark";

/// Whether a cluster encrypts and authenticates.
#[derive(Clone)]
enum Security {
    /// No TLS and no login.
    Plain,
    /// TLS for clients and peers, and a login. The connector trusts the cluster's CA.
    Secured(TlsConnector),
}

impl Security {
    fn url(&self, port: u16) -> String {
        match self {
            Security::Plain => format!("http://127.0.0.1:{port}"),
            Security::Secured(_) => format!("https://127.0.0.1:{port}"),
        }
    }
}

/// Three members on the loopback address, with the numbers 0 to 2.
pub struct Etcd {
    dir: tempfile::TempDir,
    security: Security,
    client_ports: Vec<u16>,
    peer_ports: Vec<u16>,
    children: Vec<Option<Child>>,
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

impl Etcd {
    /// Starts a cluster without TLS and without a login.
    pub async fn start_plain() -> Etcd {
        Etcd::start(tempfile::tempdir().unwrap(), Security::Plain).await
    }

    /// Starts a cluster that requires TLS and a login.
    pub async fn start_secured() -> Etcd {
        let dir = tempfile::tempdir().unwrap();
        let connector = create_certificate(dir.path());
        let etcd = Etcd::start(dir, Security::Secured(connector)).await;
        etcd.enable_authentication().await;
        etcd
    }

    async fn start(dir: tempfile::TempDir, security: Security) -> Etcd {
        let ports = || (0..3).map(|_| free_port()).collect::<Vec<_>>();
        let mut etcd =
            Etcd { dir, security, client_ports: ports(), peer_ports: ports(), children: vec![None, None, None] };
        for number in 0..3 {
            etcd.run(number);
        }
        etcd.leader().await;
        etcd
    }

    async fn enable_authentication(&self) {
        let mut client = self.anonymous(self.leader().await).connect().await.unwrap();
        client.call("/etcdserverpb.Auth/UserAdd", strings(&[ROOT, PASSWORD])).await.unwrap();
        client.call("/etcdserverpb.Auth/RoleAdd", strings(&[ROOT])).await.unwrap();
        client.call("/etcdserverpb.Auth/UserGrantRole", strings(&[ROOT, ROOT])).await.unwrap();
        client.call("/etcdserverpb.Auth/AuthEnable", Bytes::new()).await.unwrap();
        assert!(client.put("bench/anonymous", b"x").await.is_err(), "etcd accepts a put without a login");
    }

    fn data(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("e{number}"))
    }

    pub fn run(&mut self, number: usize) {
        let peer_url = |member: usize| self.security.url(self.peer_ports[member]);
        let cluster: Vec<String> = (0..3).map(|other| format!("e{other}={}", peer_url(other))).collect();
        let client = self.security.url(self.client_ports[number]);
        let peer = peer_url(number);
        let child = Command::new("etcd")
            .args([
                "--name",
                &format!("e{number}"),
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"])
            .args(self.tls_options())
            .arg("--data-dir")
            .arg(self.data(number))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd comes from Debian: apt-get install etcd-server");
        self.children[number] = Some(child);
    }

    /// There is no `--trusted-ca-file`, because etcd would then require a certificate of every client.
    fn tls_options(&self) -> Vec<String> {
        let dir = self.dir.path().display();
        match self.security {
            Security::Plain => Vec::new(),
            Security::Secured(_) => vec![
                format!("--cert-file={dir}/cert.pem"),
                format!("--key-file={dir}/key.pem"),
                format!("--peer-cert-file={dir}/cert.pem"),
                format!("--peer-key-file={dir}/key.pem"),
                format!("--peer-trusted-ca-file={dir}/ca.pem"),
                "--peer-client-cert-auth".to_owned(),
            ],
        }
    }

    pub fn kill(&mut self, number: usize) {
        let mut child = self.children[number].take().expect("it runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Logs in, and returns the endpoints of all members by their numbers.
    ///
    /// Each measurement logs in again: a token expires after five idle minutes, and a member forgets it in a restart.
    pub async fn endpoints(&self) -> Vec<Endpoint> {
        let token = match self.security {
            Security::Plain => None,
            Security::Secured(_) => Some(self.login().await),
        };
        (0..3).map(|number| Endpoint { token: token.clone(), ..self.anonymous(number) }).collect()
    }

    /// Logs in, and returns the endpoint of the leader.
    pub async fn leader_endpoint(&self) -> Endpoint {
        let mut endpoints = self.endpoints().await;
        endpoints.remove(self.leader().await)
    }

    /// Returns a token that all running members accept.
    async fn login(&self) -> HeaderValue {
        let mut client = self.anonymous(self.leader().await).connect().await.unwrap();
        let response = client.call("/etcdserverpb.Auth/Authenticate", strings(&[ROOT, PASSWORD])).await.unwrap();
        // AuthenticateResponse: `token`.
        let token = field_bytes(&response, 2).expect("a successful login returns a token");
        HeaderValue::from_bytes(&token).expect("a token is ASCII")
    }

    fn anonymous(&self, number: usize) -> Endpoint {
        Endpoint { port: self.client_ports[number], security: self.security.clone(), token: None }
    }

    /// Waits for a leader, and returns its number.
    pub async fn leader(&self) -> usize {
        let start = Instant::now();
        loop {
            for number in 0..3 {
                let Ok(mut client) = self.anonymous(number).connect().await else { continue };
                let Ok(status) = client.call("/etcdserverpb.Maintenance/Status", Bytes::new()).await else { continue };
                // StatusResponse: `header.member_id` and `leader`.
                let member_id = field(&field_bytes(&status, 1).unwrap_or_default(), 2);
                if member_id.is_some() && member_id == field(&status, 4) {
                    return number;
                }
            }
            assert!(start.elapsed() < Duration::from_secs(60), "etcd has no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes `ca.pem`, `cert.pem` and `key.pem`, which all members share. Returns a connector that trusts the CA.
fn create_certificate(dir: &Path) -> TlsConnector {
    let ca = Ca::create("etcd").unwrap();
    let key = KeyRequest::generate("etcd").unwrap();
    let subject = NodeCert::new("etcd", "default", NodeRole::Voter);
    let chain = ca.issue(key.csr_pem(), &subject, DEFAULT_VALIDITY).unwrap();
    key.into_identity(&chain.pem, &chain.ca_pem).unwrap().store(dir).unwrap();
    let mut config = tls::client_config(&chain.ca_pem, None).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsConnector::from(Arc::new(config))
}

/// The address of a member, and the credentials for it.
#[derive(Clone)]
pub struct Endpoint {
    port: u16,
    security: Security,
    token: Option<HeaderValue>,
}

impl Endpoint {
    pub async fn connect(&self) -> Result<Client, String> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await.map_err(|error| error.to_string())?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let sender = match &self.security {
            Security::Plain => start_http2(stream).await?,
            Security::Secured(connector) => {
                let name = ServerName::from(Ipv4Addr::LOCALHOST);
                let stream = connector.connect(name, stream).await.map_err(|error| error.to_string())?;
                start_http2(stream).await?
            }
        };
        Ok(Client { sender, url: self.security.url(self.port), token: self.token.clone() })
    }
}

async fn start_http2<S>(stream: S) -> Result<SendRequest<Body>, String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
    tokio::spawn(connection);
    Ok(sender)
}

/// A connection to a member.
#[derive(Clone)]
pub struct Client {
    sender: SendRequest<Body>,
    url: String,
    token: Option<HeaderValue>,
}

impl Client {
    fn request(&self, method: &str, body: Body) -> http::Request<Body> {
        let mut request = http::Request::post(format!("{}{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token.clone());
        }
        request.body(body).expect("a request")
    }

    /// A unary call.
    async fn call(&mut self, method: &str, message: Bytes) -> Result<Bytes, String> {
        let body = http_body_util::Full::new(framed(&message)).boxed();
        let response = self.sender.send_request(self.request(method, body)).await.map_err(|error| error.to_string())?;
        // The status is a header of responses without a body, and a trailer of the others.
        let refused = response.headers().get("grpc-status").is_some_and(|status| status != "0");
        let body = response.into_body().collect().await.map_err(|error| error.to_string())?;
        let status = body.trailers().and_then(|trailers| trailers.get("grpc-status")).cloned();
        if refused || status.is_some_and(|status| status != "0") {
            return Err("refused".into());
        }
        let bytes = body.to_bytes();
        Ok(bytes.slice(FRAME_HEADER_BYTES.min(bytes.len())..))
    }

    pub async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), String> {
        let mut message = BytesMut::new();
        put_bytes(&mut message, 1, key.as_bytes());
        put_bytes(&mut message, 2, value);
        self.call("/etcdserverpb.KV/Put", message.freeze()).await.map(drop)
    }

    /// Watches a key. The receiver gets one message when the watch is created, and one for every response
    /// with events.
    pub async fn watch(mut self, key: &str) -> mpsc::Receiver<()> {
        let mut create = BytesMut::new();
        put_bytes(&mut create, 1, key.as_bytes());
        let mut message = BytesMut::new();
        put_bytes(&mut message, 1, &create);
        // The request's body stays open after its first message, or etcd would end the watch.
        let (frames, mut body_frames) = mpsc::channel::<Result<Frame<Bytes>, std::convert::Infallible>>(1);
        frames.send(Ok(Frame::data(framed(&message)))).await.expect("the channel has capacity");
        let stream = futures::stream::poll_fn(move |cx| body_frames.poll_recv(cx));
        let body = StreamBody::new(stream).boxed();
        let request = self.request("/etcdserverpb.Watch/Watch", body);
        let response = self.sender.send_request(request).await.expect("a watch");
        let (notify, events) = mpsc::channel(16);
        tokio::spawn(async move {
            let _open = frames;
            let mut body = response.into_body();
            // Each message is small enough for an HTTP/2 frame of its own.
            while let Some(Ok(frame)) = body.frame().await {
                if frame.is_data() && notify.send(()).await.is_err() {
                    return;
                }
            }
        });
        events
    }
}

// ── gRPC frames and protobuf ────────────────────────────────────────────────────────────────────────────

/// A byte that marks compression, and the length.
const FRAME_HEADER_BYTES: usize = 5;

fn framed(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(FRAME_HEADER_BYTES + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("small"));
    frame.put_slice(message);
    frame.freeze()
}

fn put_varint(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn put_bytes(out: &mut BytesMut, number: u64, bytes: &[u8]) {
    put_varint(out, number << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// A message whose fields 1, 2 and so on are these strings.
fn strings(values: &[&str]) -> Bytes {
    let mut message = BytesMut::new();
    for (number, value) in (1..).zip(values) {
        put_bytes(&mut message, number, value.as_bytes());
    }
    message.freeze()
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// The number of each field of a message, with its value as a varint or as bytes.
fn fields(mut bytes: &[u8]) -> Vec<(u64, u64, Bytes)> {
    let mut found = Vec::new();
    while let Some(tag) = read_varint(&mut bytes) {
        match tag & 7 {
            0 => match read_varint(&mut bytes) {
                Some(value) => found.push((tag >> 3, value, Bytes::new())),
                None => break,
            },
            2 => {
                let Some(length) = read_varint(&mut bytes).and_then(|length| usize::try_from(length).ok()) else {
                    break;
                };
                let Some((value, rest)) = bytes.split_at_checked(length) else { break };
                found.push((tag >> 3, 0, Bytes::copy_from_slice(value)));
                bytes = rest;
            }
            _ => break,
        }
    }
    found
}

fn field(bytes: &[u8], number: u64) -> Option<u64> {
    fields(bytes).into_iter().find(|(found, ..)| *found == number).map(|(_, value, _)| value)
}

fn field_bytes(bytes: &[u8], number: u64) -> Option<Bytes> {
    fields(bytes).into_iter().find(|(found, ..)| *found == number).map(|(.., value)| value)
}
