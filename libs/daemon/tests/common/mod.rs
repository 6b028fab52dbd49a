//! A cluster's CA and a TLS server on a free loopback port, for the tests in this directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::identity::{Ca, DEFAULT_VALIDITY, Identity, KeyRequest, NodeCert, NodeRole, Peer, ReloadingIdentity};
use ec_wire::ServerUrl;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use jiff::Timestamp;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub use lab::reserve_port;

/// Far longer than any step takes on a busy machine, so that only a hang ends at it.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A CA and a directory for identities.
pub struct Trust {
    pub ca: Ca,
    pub dir: tempfile::TempDir,
}

impl Trust {
    pub fn new() -> Self {
        Self { ca: Ca::create("test").unwrap(), dir: tempfile::tempdir().unwrap() }
    }

    pub fn issue(&self, node: &str, validity: Duration, now: Timestamp) -> Identity {
        let key = KeyRequest::generate(node).unwrap();
        let cert = NodeCert::new(node, "default", NodeRole::Voter);
        let chain = self.ca.issue_at(key.csr_pem(), &cert, validity, now).unwrap();
        key.into_identity(&chain.pem, &chain.ca_pem).unwrap()
    }

    pub fn dir_of(&self, node: &str) -> PathBuf {
        self.dir.path().join(node)
    }

    /// Issues an identity and stores it on disk.
    pub fn identity(&self, node: &str) -> Arc<ReloadingIdentity> {
        self.issue(node, DEFAULT_VALIDITY, Timestamp::now()).store(&self.dir_of(node)).unwrap();
        ReloadingIdentity::load(self.dir_of(node)).unwrap()
    }

    /// Serves a router as `node`.
    pub async fn serve(&self, node: &str, router: axum::Router) -> Served {
        let identity = self.identity(node);
        let tls = ec_daemon::identity::tls::server_config(identity.clone(), self.ca.certificate_pem()).unwrap();
        Served::start(identity, tls, router).await
    }
}

/// A running server, which ends with the test's runtime.
pub struct Served {
    pub address: SocketAddr,
    pub identity: Arc<ReloadingIdentity>,
    task: tokio::task::JoinHandle<()>,
}

impl Served {
    async fn start(identity: Arc<ReloadingIdentity>, tls: ServerConfig, router: axum::Router) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (acceptor, router) = (acceptor.clone(), router.clone());
                connections.spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let peer = Peer::from_connection(stream.get_ref().1).unwrap();
                    let service = TowerToHyperService::new(router.layer(axum::Extension(peer)));
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { address, identity, task }
    }

    pub fn url(&self) -> ServerUrl {
        format!("https://{}", self.address).parse().unwrap()
    }

    /// Aborts the server with all its connections, like `kill -9`.
    pub async fn kill(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

/// The URL of an address where no process listens.
pub fn dead_server() -> ServerUrl {
    format!("https://{}", reserve_port(Ipv4Addr::LOCALHOST)).parse().unwrap()
}

/// Waits for a future with a timeout.
pub async fn within_deadline<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}
