//! Pairwise keys from node identities. Every pair of members derives a key over mutual TLS (TCP, the same
//! port as the datagrams) and authenticates its datagrams with it. The certificates must name the two nodes.
//!
//! Of two members, the one with the smaller id connects. The connection stays open: it breaks when the other
//! incarnation ends, and the next one yields a new key. It carries nothing but keepalives. The key is
//! exported from the TLS session (RFC 5705) and never transmitted. A member that is cut off for a while keeps
//! its key and needs no TCP to continue.
//!
//! A key ends when its certificate does for good: the member was removed from the cluster, or the CA was replaced.
//! It does not end with the certificate's dates, which count only for a public key that is new (`known_keys.rs`). After
//! a renewal, a member shows its new certificate in a handshake that derives no key, and so cannot disturb the group.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duravip_core::MemberId;
use duravip_core::envelope::Key;
use ec_daemon::client::node_connection::{self, ConnectError};
use ec_daemon::identity::{Admission, IdentityError, Peer, ReloadingIdentity, tls};
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::known_keys::MemberKeys;
use crate::daemon::inbox::{Inbox, Input};
use crate::daemon::node_config::NodeConfig;

/// Label of the exported key; other labels yield other keys from the same session.
const LABEL: &[u8] = b"EXPORTER-eccluster-duravip-1";
/// ALPN protocol, so that no other service of the node is mistaken for this one.
const ALPN: &[u8] = b"eccluster-duravip/1";
/// The same for a connection that only shows a renewed certificate.
const INTRODUCTION: &[u8] = b"eccluster-duravip-introduction/1";
/// A member that misses these attempts has lost its connection, too, and sees the certificate with the next one.
const INTRODUCTIONS: usize = 3;
/// The time for a new key after the CA was replaced, and for the handover of a member that was removed.
const DISTRUST_GRACE: Duration = Duration::from_secs(15);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next attempt to connect.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Keepalive interval. A machine that lost power answers the next keepalive with a reset once it is back.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// Limit of incoming connections: twice the number of members. Others wait for a permit.
const MAX_CONNECTIONS: usize = 128;

/// Why no key could be derived with another member.
#[derive(Debug, thiserror::Error)]
enum KeyExchangeError {
    #[error("{0} does not answer")]
    NoAnswer(String),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{0} is another node")]
    OtherNode(String),
    #[error("the TLS handshake timed out")]
    HandshakeTimeout,
    #[error("the TLS handshake failed")]
    Handshake(#[source] std::io::Error),
    #[error("the client presented no certificate")]
    NoCertificate,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{0} is not a member")]
    NotMember(String),
    #[error("the key cannot be exported from the TLS session")]
    Export(#[source] rustls::Error),
}

/// Derives keys with the other members, and follows changes of the configuration.
#[derive(Debug, Clone)]
pub struct KeyExchange {
    pub identity: Arc<ReloadingIdentity>,
    pub config: watch::Receiver<Arc<NodeConfig>>,
    /// The members' resolved addresses: the resolver may depend on the addresses that need these keys.
    pub endpoints: watch::Receiver<BTreeMap<MemberId, SocketAddr>>,
    /// This node's own address.
    pub listening: watch::Receiver<SocketAddr>,
    pub inbox: Inbox,
    pub member_keys: Arc<MemberKeys>,
    /// A key that no other member has.
    pub no_key: Key,
    /// For each member, the task that ends its key together with its certificate.
    pub watchers: Arc<Mutex<BTreeMap<MemberId, AbortHandle>>>,
}

impl KeyExchange {
    pub async fn run(mut self, listener: TcpListener, stop: CancellationToken) {
        let accepting = tokio::spawn(self.clone().accept(listener, stop.clone()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(self.clone().introduce_renewals()));
        while !stop.is_cancelled() {
            let config = self.config.borrow_and_update().clone();
            self.member_keys.retain(|name| config.peers.contains_key(&MemberId::from_name(name)));
            self.save_member_keys();
            let mut dialing = JoinSet::new();
            for (member, endpoint) in config.peers.iter().filter(|(member, _)| config.me < **member) {
                dialing.spawn(self.clone().maintain(*member, config.names[member].clone(), endpoint.to_string()));
            }
            // If members or their addresses change, all connections are replaced; the current keys stay in
            // use until then. No other change of the configuration may cause a new key, since one side always
            // has it a moment earlier.
            tokio::select! {
                () = stop.cancelled() => break,
                ended = async { self.config.wait_for(|next| next.peers != config.peers).await.is_err() } => if ended { break },
            }
        }
        let _ = accepting.await;
    }

    /// Keeps a connection to a member open.
    async fn maintain(self, member: MemberId, name: String, endpoint: String) {
        let mut last_error = String::new();
        loop {
            // Without a lookup first. The name itself may be what the certificate is valid for.
            let known = self.endpoints.borrow().get(&member).map(SocketAddr::to_string);
            let mut result = self.connect(member, &name, known.as_ref().unwrap_or(&endpoint)).await;
            if result.is_err() && known.is_some_and(|known| known != endpoint) {
                result = self.connect(member, &name, &endpoint).await;
            }
            match result {
                Ok(()) => last_error.clear(),
                Err(error) => {
                    let error = Chain(&error).to_string();
                    // Log each error once, not with every attempt.
                    if error != last_error {
                        tracing::warn!(member = name, error, "no key with this member");
                        last_error = error;
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Derives a key, and returns when the connection breaks.
    async fn connect(&self, member: MemberId, name: &str, endpoint: &str) -> Result<(), KeyExchangeError> {
        let mut stream = self.dial(name, endpoint, ALPN).await?;
        let connection = stream.get_ref().1;
        let peer = self.member_of(connection.peer_certificates())?;
        if MemberId::from_name(&peer.node) != member {
            return Err(KeyExchangeError::OtherNode(endpoint.into()));
        }
        self.use_key(&peer, connection.export_keying_material([0; 32], LABEL, None))?;
        let mut byte = [0];
        loop {
            tokio::select! {
                read = stream.read(&mut byte) => if !matches!(read, Ok(1)) { return Ok(()) },
                () = tokio::time::sleep(KEEPALIVE) => if stream.write_all(&[0]).await.is_err() { return Ok(()) },
                () = self.identity.until_distrusted(&peer) => return Ok(()),
            }
        }
    }

    async fn dial(
        &self,
        name: &str,
        endpoint: &str,
        protocol: &[u8],
    ) -> Result<TlsStream<TcpStream>, KeyExchangeError> {
        let config = tls::node_client_config(self.identity.clone(), Admission::AlsoKnown(self.member_keys.clone()))?;
        let connecting = node_connection::connect_with(config, name, endpoint, protocol);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await;
        Ok(stream.map_err(|_| KeyExchangeError::NoAnswer(endpoint.into()))??)
    }

    /// Shows each new key of this node to all members, while its certificate is valid.
    async fn introduce_renewals(self) {
        let mut changes = self.identity.changes();
        let mut shown = self.identity.current().peer().key;
        let mut introductions = JoinSet::new();
        while changes.changed().await.is_ok() {
            let key = self.identity.current().peer().key;
            if std::mem::replace(&mut shown, key) == key {
                continue;
            }
            introductions.shutdown().await;
            let config = self.config.borrow().clone();
            for (member, endpoint) in &config.peers {
                let known = self.endpoints.borrow().get(member).map(SocketAddr::to_string);
                let endpoint = known.unwrap_or_else(|| endpoint.to_string());
                introductions.spawn(self.clone().introduce(config.names[member].clone(), endpoint));
            }
        }
    }

    async fn introduce(self, name: String, endpoint: String) {
        for _ in 0..INTRODUCTIONS {
            if let Ok(mut stream) = self.dial(&name, &endpoint, INTRODUCTION).await
                && let Ok(Ok(_)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_u8()).await
            {
                return;
            }
            tokio::time::sleep(HANDSHAKE_TIMEOUT).await;
        }
    }

    async fn accept(mut self, mut listener: TcpListener, stop: CancellationToken) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut connections = JoinSet::new();
        loop {
            let Ok(permit) = permits.clone().acquire_owned().await else { return };
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
                Ok(()) = self.listening.changed() => {
                    let at = *self.listening.borrow_and_update();
                    match listen(at).await {
                        Ok(next) => listener = next,
                        Err(error) => tracing::warn!(%at, %error, "no keys at this node's new address"),
                    }
                    continue;
                }
            };
            let exchange = self.clone();
            match accepted {
                Ok((tcp, from)) => drop(connections.spawn(async move {
                    if let Err(error) = exchange.serve(tcp).await {
                        tracing::warn!(%from, error = %Chain(&error), "no key with the client at this address");
                    }
                    drop(permit);
                })),
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve(&self, tcp: TcpStream) -> Result<(), KeyExchangeError> {
        let mut config =
            tls::node_server_config(self.identity.clone(), Admission::AlsoKnown(self.member_keys.clone()))?;
        config.alpn_protocols = vec![ALPN.to_vec(), INTRODUCTION.to_vec()];
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(tcp);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
        let stream = stream.map_err(|_| KeyExchangeError::HandshakeTimeout)?;
        let mut stream = stream.map_err(KeyExchangeError::Handshake)?;
        let connection = stream.get_ref().1;
        let peer = self.member_of(connection.peer_certificates())?;
        if connection.alpn_protocol() == Some(INTRODUCTION) {
            // The member repeats its introduction unless this byte arrives.
            let _ = stream.write_all(&[0]).await;
            let _ = stream.shutdown().await;
            return Ok(());
        }
        self.use_key(&peer, connection.export_keying_material([0; 32], LABEL, None))?;
        // The client sends a keepalive every second; after ten missing ones it counts as dead.
        let alive = async { while let Ok(Ok(_)) = tokio::time::timeout(KEEPALIVE * 10, stream.read_u8()).await {} };
        tokio::select! {
            () = alive => Ok(()),
            () = self.identity.until_distrusted(&peer) => Ok(()),
        }
    }

    /// Identifies a member by the certificate that a handshake has accepted, and remembers its public key.
    fn member_of(&self, certificates: Option<&[CertificateDer<'static>]>) -> Result<Peer, KeyExchangeError> {
        let leaf = certificates.and_then(<[_]>::first).ok_or(KeyExchangeError::NoCertificate)?;
        let peer = Peer::from_certificate(leaf)?;
        if !self.config.borrow().peers.contains_key(&MemberId::from_name(&peer.node)) {
            return Err(KeyExchangeError::NotMember(peer.node));
        }
        self.member_keys.learn(&peer);
        self.save_member_keys();
        Ok(peer)
    }

    /// No handshake waits for the disk.
    fn save_member_keys(&self) {
        let keys = self.member_keys.clone();
        tokio::task::spawn_blocking(move || keys.save());
    }

    /// Authenticates a member's datagrams with this key, until another one follows or its certificate is distrusted.
    fn use_key(&self, peer: &Peer, exported: Result<[u8; 32], rustls::Error>) -> Result<(), KeyExchangeError> {
        let key = Key::new(exported.map_err(KeyExchangeError::Export)?);
        let member = MemberId::from_name(&peer.node);
        let watcher = tokio::spawn(self.clone().end_key(member, peer.clone()));
        if let Some(former) = locked(&self.watchers).insert(member, watcher.abort_handle()) {
            former.abort();
        }
        self.inbox.send(Input::Key(member, key));
        Ok(())
    }

    async fn end_key(self, member: MemberId, peer: Peer) {
        self.identity.until_distrusted(&peer).await;
        tokio::time::sleep(DISTRUST_GRACE).await;
        tracing::warn!(member = peer.node, "this member was removed or lacks the new CA; its messages are refused");
        self.inbox.send(Input::Key(member, self.no_key.clone()));
    }
}

/// Listens on the address and port of the datagrams.
pub async fn listen(at: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::bind(at).await
}
