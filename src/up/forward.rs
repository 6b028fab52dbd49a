//! Leads programs of the host, such as a browser, to the cluster's virtual address.
//!
//! The address exists only in the nodes' network. This process has an address there, too, and an inherited
//! socket of the host. While the address moves to another node, a connection waits for the new owner.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

/// How long a connection waits for an owner of the address.
const OWNER_DEADLINE: Duration = Duration::from_secs(10);
/// An owner that has just vanished does not refuse connections, so each attempt is short.
const ATTEMPT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Internal: lead connections of the host to an address in the nodes' network
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The virtual address, with its port
    #[arg(long)]
    to: SocketAddr,
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let inherited = ec_daemon::os::listen::inherited().context("cannot take the inherited socket")?;
    let socket = inherited.into_iter().next().context("there is no inherited socket")?;
    let listener = TcpListener::from_std(socket)?;
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(forward(client, options.to));
            }
            // Too many open files, for example.
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn forward(mut client: TcpStream, to: SocketAddr) {
    if let Some(mut owner) = connect(to).await {
        // Either side may end the connection at any time.
        let _ = copy_bidirectional(&mut client, &mut owner).await;
    }
}

async fn connect(to: SocketAddr) -> Option<TcpStream> {
    let begun = Instant::now();
    while begun.elapsed() < OWNER_DEADLINE {
        if let Ok(Ok(stream)) = timeout(ATTEMPT, TcpStream::connect(to)).await {
            return Some(stream);
        }
        sleep(RETRY_PAUSE).await;
    }
    None
}
