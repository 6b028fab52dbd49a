//! The command `ecconfigd run`: the process around the server, with its signals and its restart after a full disk.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use config_documents::schema::values::{HostPort, ValueError};
use config_documents::{LocalError, Mistakes};
use ec_daemon::command_line::Failure;
use ec_daemon::identity::IdentityError;
use ec_daemon::os::heap;
use ec_daemon::os::shutdown::{Reason, Shutdown};
use ec_daemon::telemetry;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_replica::error::Error;
use tokio::sync::watch;

use crate::server::{self, Reloaded, Server, StartError};

/// How often a server that stopped because of a full disk checks the free space.
const FREE_SPACE_CHECK: Duration = Duration::from_secs(1);
/// How long, and how often, a restart within the process is retried.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// How long the service manager waits for a server that is not ready.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often free memory is returned to the system.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Run the server until it is stopped.
///
/// SIGTERM and SIGINT shut it down gracefully, SIGHUP reloads ecconfigd.toml. Inherited sockets (LISTEN_FDS,
/// as systemd passes them) are served in addition to the addresses in `ecconfigd.toml`.
#[derive(Debug, Args)]
pub(super) struct Run {
    /// The data directory that init or join made
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The address to listen on, instead of those in ecconfigd.toml; may be repeated
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Vec<HostPort>,
    /// The current address of another server, when all servers have moved; may be repeated. The cluster stores the new
    /// address
    #[arg(long, value_name = "NODE=HOST:PORT", value_parser = peer)]
    peer: Vec<(String, HostPort)>,
    /// Write the addresses to this file, one per line, once the server listens
    #[arg(long, value_name = "FILE")]
    port_file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum BadPeer {
    #[error("expected NODE=HOST:PORT")]
    Form,
    #[error(transparent)]
    Node(#[from] IdentityError),
    #[error("{0}: {1}")]
    Address(String, ValueError),
}

/// Parses `NODE=HOST:PORT`.
fn peer(text: &str) -> Result<(String, HostPort), BadPeer> {
    let (node, address) = text.split_once('=').ok_or(BadPeer::Form)?;
    ec_daemon::identity::check_node_name(node)?;
    let parsed = address.parse().map_err(|error| BadPeer::Address(address.to_owned(), error))?;
    Ok((node.to_owned(), parsed))
}

pub(super) async fn run(options: Run, log: &str) -> Result<(), Failure> {
    raise_file_limit();
    tokio::spawn(trim_heap());
    let failed = |message: String| Failure::new(message);
    let shutdown = Shutdown::on_signals().map_err(|error| failed(format!("cannot wait for signals: {error}")))?;
    let inherited =
        ec_daemon::os::listen::inherited().map_err(|error| failed(format!("inherited sockets: {error}")))?;
    // Subscribed before the settings are read for the first time, so that a SIGHUP during the start is not
    // lost.
    let mut reloads = shutdown.reloads();
    let mut restarting: Option<Instant> = None;
    loop {
        // Duplicates, so that the sockets stay open when the server is restarted within the process.
        let sockets: std::io::Result<Vec<_>> = inherited.iter().map(std::net::TcpListener::try_clone).collect();
        let sockets = sockets.map_err(|error| failed(format!("inherited sockets: {error}")))?;
        let listen = options.listen.clone();
        let peers = options.peer.iter().map(|(node, address)| (node.clone(), address.to_string())).collect();
        let server_options =
            server::Options { data: options.data.clone(), listen, peers, inherited: sockets, settings: None };
        let server = match Server::start(server_options).await {
            Ok(server) => server,
            Err(error) if error.is_disk_full(&options.data).await => {
                tracing::error!(error = %Chain(&error), "the disk is full: the server starts when there is free space");
                ec_daemon::os::service_manager::set_status("the disk is full: waiting for free space");
                // Units that are ordered after this one, such as the agent's, need not wait.
                ec_daemon::os::service_manager::notify_ready();
                if wait_for_free_space(&options.data, 0, &shutdown).await { continue } else { return Ok(()) }
            }
            // Work of the previous run that exceeded the shutdown timeout may still hold the state open.
            Err(error) if restarting.is_some_and(|since| since.elapsed() < RESTART_TIMEOUT) => {
                tracing::warn!(error = %Chain(&error), "the server cannot restart yet");
                tokio::time::sleep(RESTART_PAUSE).await;
                continue;
            }
            Err(error) => return Err(start_failure(error)),
        };
        if let Some(path) = &options.port_file {
            let lines: String = server.addresses().iter().map(|address| format!("{address}\n")).collect();
            let written = ec_daemon::os::files::write_atomic(path, lines.as_bytes(), 0o644);
            written.map_err(|error| failed(Chain(&error).to_string()))?;
        }
        let addresses: Vec<String> = server.addresses().iter().map(ToString::to_string).collect();
        ec_daemon::os::service_manager::set_status(&format!("listening on {}", addresses.join(", ")));
        notify_when_ready(&server, &shutdown);
        let control = crate::control::serve(&server, &shutdown);
        use_filter(&server, log);
        let (mut failure, mut restart) = (None, false);
        tokio::select! {
            () = reload_on_sighup(&server, &mut reloads, log) => {}
            reason = shutdown.requested() => tracing::info!(%reason, "stopping"),
            why = server.failed() => match why {
                server::Failure::Fatal(why) => failure = Some(why),
                server::Failure::Rebuild => restart = true,
                // Reads are served until there is free space.
                server::Failure::DiskFull(_) => {
                    restart = wait_for_free_space(&options.data, server.unstored_bytes(), &shutdown).await;
                    if restart {
                        tracing::info!("the disk has free space again: restarting");
                    }
                }
            },
        }
        tokio::select! {
            _ = server.shutdown() => {}
            // A second signal means: do not wait for requests in flight.
            () = hurried(&shutdown) => restart = false,
        }
        if let Some((stop, task)) = control {
            stop.cancel();
            let _ = task.await;
        }
        match failure {
            None if restart => restarting = Some(Instant::now()),
            None => return Ok(()),
            Some(why) => {
                shutdown.trigger(Reason::Requested);
                return Err(Failure::new(why));
            }
        }
    }
}

/// Notifies the service manager once requests can be answered. After the timeout it is notified all the same: a
/// server without a majority is useful, and must not be ended for its state.
fn notify_when_ready(server: &Server, shutdown: &Shutdown) {
    let app = server.app().clone();
    shutdown.spawn(async move {
        let _ = app.core.wait_ready(NOTIFY_TIMEOUT).await;
        ec_daemon::os::service_manager::notify_ready();
    });
}

/// Reloads `ecconfigd.toml` at every SIGHUP.
async fn reload_on_sighup(server: &Server, reloads: &mut watch::Receiver<u64>, log: &str) {
    while reloads.changed().await.is_ok() {
        let reload = ec_daemon::os::service_manager::Reload::begin();
        match server.reload() {
            Ok(Reloaded { changed, after_restart }) => {
                use_filter(server, log);
                tracing::info!(?changed, "reloaded ecconfigd.toml");
                if !after_restart.is_empty() {
                    tracing::warn!(keys = ?after_restart, "changes of these keys take effect after a restart");
                }
            }
            Err(error) => {
                server.app().refuse_settings();
                tracing::error!(error = %Chain(&error), "ecconfigd.toml is invalid; the settings in force are kept");
                reload.end(Some(Chain(&error).to_string()));
            }
        }
    }
    std::future::pending().await
}

/// Applies the log filter of `ecconfigd.toml`, or else that of the command line.
fn use_filter(server: &Server, log: &str) {
    if let Err(error) = telemetry::set_filter(server.log().as_deref().unwrap_or(log)) {
        tracing::error!(error = %Chain(&error), "the log filter is invalid; the present one is kept");
    }
}

/// Waits until the disk has free space again, also to store this much; false if shutdown is requested first.
async fn wait_for_free_space(data: &Path, to_store: u64, shutdown: &Shutdown) -> bool {
    loop {
        // First of all: what a start needs may be more than can be known.
        tokio::select! {
            _ = shutdown.requested() => return false,
            () = tokio::time::sleep(FREE_SPACE_CHECK) => {}
        }
        if server::has_free_space(data, to_store).await {
            return true;
        }
    }
}

async fn hurried(shutdown: &Shutdown) {
    shutdown.forced().await;
    tracing::warn!("second signal: not waiting for requests in flight");
}

fn start_failure(error: StartError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        StartError::NoCluster { .. } => {
            Failure::new(message).hint("ecconfigd init creates a cluster there, ecconfigd join joins an existing one")
        }
        StartError::Lock(_) => Failure::new(message).conflict(),
        StartError::Identity(IdentityError::Missing { .. }) => Failure::new(message)
            .hint("the cluster's state is there, the node's key is missing: restore DIR/identity from a backup"),
        StartError::Core(Error::Internal(why)) => Failure::new(format!("the replicated state cannot be opened: {why}")),
        StartError::Config(LocalError::Refused(mistakes)) => mistakes_failure(&mistakes),
        _ => Failure::new(message),
    }
}

/// Prints the mistakes in a file, one a line, with the first hint on a line of its own.
fn mistakes_failure(mistakes: &Mistakes) -> Failure {
    let mut mistakes: Vec<_> = mistakes.iter().cloned().collect();
    let hint = mistakes.first_mut().and_then(|first| first.hint.take());
    let lines: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
    Failure { hint, ..Failure::new(lines.join("\n")) }
}

/// Raises the limit of open files: every watcher is a file descriptor, and the usual soft limit of 1024
/// exists only for programs that use `select`.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < hard
    {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// Returns free memory to the system, for as long as the process runs.
async fn trim_heap() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        let _ = blocking(heap::trim).await;
    }
}
