//! Tunnels to a server that is named by an IPv6 address.
//!
//! In its own tunnels, reqwest takes the brackets for a part of the server's name, and so cannot begin TLS. It accepts no
//! connection that its caller has opened, but it does connect to a Unix socket. So a task relays such a socket to tunnels.
//!
//! Invariant: only this process is served, because the tunnels have its login at the proxy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::ServerUrl;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;

use super::Proxy;

/// The client has given up by then.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause while this process has no free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until it is dropped. Open tunnels outlast it.
pub(crate) struct Relay {
    /// In the abstract namespace, so no file is left behind.
    pub(crate) socket: String,
    _task: AbortOnDropHandle<()>,
}

/// How a tunnel notices that the proxy has gone.
#[derive(Clone, Copy)]
pub(crate) struct Keepalive {
    pub(crate) interval: Duration,
    pub(crate) lost_after: Duration,
}

impl Relay {
    pub(crate) fn is_needed_for(server: &ServerUrl) -> bool {
        server.authority().starts_with('[')
    }

    pub(crate) fn start(proxy: Arc<Proxy>, server: ServerUrl, keepalive: Keepalive) -> io::Result<Self> {
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let socket = format!("\0eccluster-proxy-{random:016x}");
        let task = tokio::spawn(accept(UnixListener::bind(&socket)?, proxy, server, keepalive));
        Ok(Self { socket, _task: AbortOnDropHandle::new(task) })
    }
}

async fn accept(listener: UnixListener, proxy: Arc<Proxy>, server: ServerUrl, keepalive: Keepalive) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(relay(client, Arc::clone(&proxy), server.clone(), keepalive))),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// A failure closes the connection. The client then finds the reason with a probe.
async fn relay(mut client: UnixStream, proxy: Arc<Proxy>, server: ServerUrl, keepalive: Keepalive) -> io::Result<()> {
    if client.peer_cred()?.pid() != Some(nix::unistd::getpid().as_raw()) {
        return Ok(());
    }
    let mut tunnel = tokio::time::timeout(OPEN_TIMEOUT, proxy.open(&server)).await?.map_err(io::Error::other)?;
    configure_socket(&tunnel, keepalive)?;
    tokio::io::copy_bidirectional(&mut client, &mut tunnel).await.map(drop)
}

/// Gives a tunnel the options that reqwest gives its own.
fn configure_socket(stream: &TcpStream, keepalive: Keepalive) -> io::Result<()> {
    let interval_s = keepalive.interval.as_secs() as u32;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &interval_s)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &interval_s)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &(keepalive.lost_after.as_millis() as u32))?;
    stream.set_nodelay(true)
}
