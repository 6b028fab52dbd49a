//! Syslog over UDP, TCP, TLS and unix datagrams.
//!
//! None of these has acknowledgements: what is in a socket's buffer when the daemon dies is lost. Over TCP
//! and TLS a journal that blocks makes senders wait (backpressure); datagrams that arrive meanwhile are dropped by the
//! kernel, and counted. If a sender closes its side of a connection and waits, the other side is closed once everything it
//! sent was accepted (with `mode = "safe"`: is on disk). logd's own sinks rely on this.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::identity::ReloadingIdentity;
use logd_journal::Batch;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixDatagram};
use tokio_rustls::TlsAcceptor;

use super::lines::one_line;
use super::syslog::{Frames, Source, line_of};
use super::{Feed, credentials, drops, listen};
use crate::log::{Outcome, Receipt};
use crate::path::now_us;

/// The largest datagram that a unix socket lets through by default is a little more than 200 KiB.
const DATAGRAM_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 64 << 10;
/// The kernel's receive buffer: for bursts, and for the duration of a sync.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Datagrams of one chunk. They share a sync; a chunk does not wait for datagrams that have not arrived.
const CHUNK_DATAGRAMS: usize = 512;
/// Chunks that may wait for their acknowledgement.
const MAX_UNACKNOWLEDGED: usize = 4;
/// The timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Converts messages to lines and writes them to the log.
struct Messages<'a> {
    feed: &'a Feed,
    batch: Batch,
    raw: Vec<u8>,
    line: Vec<u8>,
    unacknowledged: Vec<Receipt>,
    has_refused: bool,
}

impl<'a> Messages<'a> {
    fn new(feed: &'a Feed) -> Self {
        Self {
            feed,
            batch: Batch::new(),
            raw: Vec::new(),
            line: Vec::new(),
            unacknowledged: Vec::new(),
            has_refused: false,
        }
    }

    fn add(&mut self, message: &[u8], host: &str, local: bool) {
        let now_us = now_us();
        line_of(message, Source { host, local, now_us, original: self.feed.original }, &mut self.raw);
        let truncated = one_line(&self.raw, self.feed.max_line_bytes, &mut self.line);
        self.feed.count_truncated(truncated.into());
        self.feed.push(&mut self.batch, now_us, &self.line);
    }

    /// Queues the collected lines; false if the log is closed.
    async fn send(&mut self) -> bool {
        if self.batch.is_empty() {
            return true;
        }
        let Ok(receipt) = self.feed.log.offer(std::mem::take(&mut self.batch), false).await else { return false };
        self.unacknowledged.push(receipt);
        if self.unacknowledged.len() < MAX_UNACKNOWLEDGED {
            return true;
        }
        let outcome = self.unacknowledged.remove(0).wait().await;
        self.has_refused |= outcome == Ok(Outcome::Refused);
        outcome.is_ok()
    }

    /// Waits until everything is acknowledged; false if that fails.
    async fn finish(mut self) -> bool {
        let mut acknowledged = self.send().await && !self.has_refused;
        for receipt in self.unacknowledged {
            acknowledged &= receipt.wait().await == Ok(Outcome::Stored);
        }
        acknowledged
    }
}

pub(super) fn start_udp(feed: &Feed, address: SocketAddr) {
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let what = format!("udp://{address}");
        let bind = || {
            let socket = std::net::UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            let socket = UdpSocket::from_std(socket)?;
            // Without the privilege for this size the kernel uses a smaller one.
            let _ = setsockopt(&socket, sockopt::RcvBuf, &SOCKET_BUFFER_BYTES);
            Ok(socket)
        };
        let Some(socket) = listen::until_bound(&feed, &what, bind).await else { return };
        drops::watch(&feed, &socket, address.is_ipv6(), what);
        let mut messages = Messages::new(&feed);
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let stopped = feed.stop.run_until_cancelled(socket.readable()).await.is_none();
            for _ in 0..CHUNK_DATAGRAMS {
                let Ok((bytes, from)) = socket.try_recv_from(&mut buffer) else { break };
                messages.add(&buffer[..bytes], &from.ip().to_canonical().to_string(), false);
            }
            if !messages.send().await || stopped {
                break;
            }
        }
        messages.finish().await;
    });
}

pub(super) fn start_unix(feed: &Feed, path: PathBuf, node: &str) {
    let (feed, node) = (feed.clone(), node.to_owned());
    feed.clone().spawn(async move {
        let what = path.display().to_string();
        let bind = || {
            listen::prepare_path(&path)?;
            let socket = UnixDatagram::bind(&path)?;
            credentials::request(&socket)?;
            listen::allow_all_users(&path)?;
            listen::remove_at_stop(&feed, &path, &socket)?;
            let _ = setsockopt(&socket, sockopt::RcvBuf, &SOCKET_BUFFER_BYTES);
            Ok(socket)
        };
        let Some(socket) = listen::until_bound(&feed, &what, bind).await else { return };
        let mut messages = Messages::new(&feed);
        let mut receiver = credentials::Receiver::new();
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let stopped = feed.stop.run_until_cancelled(socket.readable()).await.is_none();
            for _ in 0..CHUNK_DATAGRAMS {
                let Ok((bytes, user)) = receiver.try_receive(&socket, &mut buffer) else { break };
                messages.batch.set_sender(Some(user));
                messages.add(&buffer[..bytes], &node, true);
            }
            if !messages.send().await || stopped {
                break;
            }
        }
        messages.finish().await;
    });
}

pub(super) fn start_tls(feed: &Feed, address: SocketAddr, identity: Option<Arc<ReloadingIdentity>>) {
    let Some(identity) = identity else {
        tracing::error!(log = feed.log.name(), "syslog over TLS needs the node's identity (--identity)");
        return;
    };
    let ca = identity.current().ca_pem().to_owned();
    match ec_daemon::identity::tls::server_config(identity, &ca) {
        Ok(mut config) => {
            // Syslog senders do not negotiate HTTP.
            config.alpn_protocols.clear();
            start_tcp(feed, address, Some(TlsAcceptor::from(Arc::new(config))));
        }
        Err(error) => {
            let error = ec_wire::error::Chain(&error);
            tracing::error!(log = feed.log.name(), %error, "syslog over TLS cannot be served");
        }
    }
}

pub(super) fn start_tcp(feed: &Feed, address: SocketAddr, tls: Option<TlsAcceptor>) {
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let what = format!("{}://{address}", if tls.is_some() { "tls" } else { "tcp" });
        let bind = || {
            let listener = std::net::TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        let Some(listener) = listen::until_bound(&feed, &what, bind).await else { return };
        let connections = listen::Connections::new(&feed, &what);
        while let Some((accepted, permit)) = connections.accept(listener.accept()).await {
            let Ok((stream, from)) = accepted else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            keep_alive(&stream);
            let (connection_feed, tls) = (feed.clone(), tls.clone());
            feed.spawn(async move {
                let host = from.ip().to_canonical().to_string();
                match tls {
                    None => serve(stream, |stream| stream, &connection_feed, &host).await,
                    Some(tls) => match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
                        Ok(Ok(stream)) => serve(stream, |stream| stream.get_ref().0, &connection_feed, &host).await,
                        Ok(Err(error)) => tracing::debug!(%from, %error, "no TLS"),
                        Err(_) => tracing::debug!(%from, "no TLS in time"),
                    },
                }
                drop(permit);
            });
        }
    });
}

/// Ends the connection of a sender that vanished within two minutes. logd never writes to it, so nothing else would.
fn keep_alive(stream: &TcpStream) {
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &60);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &10);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &6);
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    socket: fn(&S) -> &TcpStream,
    feed: &Feed,
    host: &str,
) {
    let mut messages = Messages::new(feed);
    let mut frames = Frames::new(feed.max_line_bytes);
    let mut buffer = vec![0; READ_BYTES];
    let mut ended = false;
    loop {
        let read: Option<io::Result<usize>> = feed.stop.run_until_cancelled(stream.read(&mut buffer)).await;
        let Some(Ok(bytes)) = read else { break };
        if bytes == 0 {
            ended = true;
            break;
        }
        frames.feed(&buffer[..bytes], |message| messages.add(message, host, false));
        if !messages.send().await {
            return;
        }
    }
    frames.finish(|message| messages.add(message, host, false));
    if !messages.finish().await {
        // A reset, because a waiting sender would take a plain end for a confirmation.
        let _ = setsockopt(socket(&stream), sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 });
    } else if ended {
        // Tells a waiting sender that everything was accepted. Others are gone already.
        let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.shutdown()).await;
    }
}
