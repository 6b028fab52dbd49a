//! `cidr run`: starts the daemon's tasks, applies configurations, and shuts down without losing counts.

mod alarms;
mod backlog;
pub mod control;
pub mod deliver;
mod exchange;
mod http;
pub mod inputs;
mod interfaces;
mod line_clocks;
mod line_order;
pub mod logs;
pub mod maintenance;
mod own_address;
pub mod queries;
mod retries;
pub mod windows;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use config_documents::schema::values::HostPort;
use ec_daemon::client::accounts::Accounts;
use ec_daemon::control::Server as ControlServer;
use ec_daemon::identity::ReloadingIdentity;
use ec_daemon::os::shutdown::{Drained, Shutdown};
use ec_daemon::os::{data_owner, service_manager};
use ec_daemon::subscription::{Daemon, DaemonOptions, Snapshot};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;
use crate::outbox::Outbox;
use crate::peers::Peers;
use crate::service::store_dir::StoreDirError;
use crate::service::{QueryLimits, Service, findings, saved};
use crate::settings::{self, Settings, SettingsError};

const PROGRAM: &str = "cidr";
/// Other units wait no longer for a daemon without a configuration: the server may start after it.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for running queries, connections and writes at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for each input to count what it has received.
const INPUT_TIMEOUT: Duration = Duration::from_secs(5);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Count events, store windows and serve queries until stopped.
#[derive(Debug, Args)]
pub struct RunOptions {
    #[command(flatten)]
    daemon: DaemonOptions,
    /// Address of the HTTP server: plain on loopback addresses, TLS with the node's identity elsewhere;
    /// repeatable [default: 127.0.0.1:9000, and the node's address in cluster.toml if this machine has it]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Vec<HostPort>,
    /// Address for events over UDP, which does not authenticate senders [default: the loopback address of
    /// --listen]
    #[arg(long, value_name = "ADDR:PORT")]
    udp: Vec<HostPort>,
    /// The unix socket for events [default: cidr-events.sock beside the control socket]
    #[arg(long, value_name = "PATH")]
    events: Option<PathBuf>,
    /// The directory of logd's journals, with a directory per log [default: /var/lib/eccluster/logd/NODE/journal]
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// Write the bound addresses to this file, one per line, once the daemon listens
    #[arg(long, value_name = "FILE")]
    port_file: Option<PathBuf>,
    /// Database of networks or countries in MaxMind's format, or a directory of such databases; repeatable [default:
    /// those in /var/lib/GeoIP and /usr/share/GeoIP]
    #[arg(long, value_name = "PATH")]
    networks: Vec<PathBuf>,
    #[command(flatten)]
    limits: QueryLimits,
}

/// Why a configuration was refused.
#[derive(Debug, thiserror::Error)]
enum ConfigureError {
    #[error(transparent)]
    Read(#[from] SettingsError),
    #[error(transparent)]
    Store(#[from] StoreDirError),
}

/// Runs the daemon until a signal stops it.
pub async fn run(options: RunOptions) -> Result<(), BoxError> {
    let shutdown = Shutdown::on_signals()?;
    // First, since a large outbox takes time to open.
    service_manager::limit_start(START_TIMEOUT);
    let daemon = options.daemon.open(PROGRAM, settings::wanted()?, &shutdown).await?;
    ec_daemon::relocation::stop_daemon_on_move(&daemon, &options.daemon, &shutdown);
    let Daemon { node, subcluster, data, identity, client, cluster_key, mut subscription, lock } = daemon;
    data_owner::claim(&data, &node)?;
    let identity = match (identity, &cluster_key) {
        (None, Some(key)) => {
            let subcluster = subcluster.as_deref().unwrap_or("default");
            Some(key.identity(&node, subcluster, &data.join("members"))?)
        }
        (identity, _) => identity,
    };
    // Before anything else is opened: the error names another daemon that serves this socket.
    let control = ControlServer::bind(&ec_daemon::control::ServerOptions::new(PROGRAM, &node))?;
    let outbox = Outbox::open(&data.join("outbox"), &node)?;
    let peers = Peers::new(identity.clone());
    let service = Service::new(node.clone(), data, options.limits, outbox, peers, Metrics::new(&node));

    service.databases.set_paths(options.networks.clone());
    let sockets = Sockets::bind(&options, identity.as_ref()).await?;
    sockets.write_port_file(options.port_file.as_deref())?;
    let public = control::bind_public(&node)?;
    let give_up = CancellationToken::new();
    let writer = {
        let (service, give_up) = (service.clone(), give_up.clone());
        let thread = std::thread::Builder::new().name("windows".into());
        thread.spawn(move || windows::write(&service, &give_up))?
    };
    let router = http::router(service.clone(), Accounts::new(identity.clone(), client), shutdown.token());
    let follows_address = sockets.follows_address;
    let mut inputs = sockets.serve(&service, &router, &shutdown);
    let stop = shutdown.token();
    if let Some(identity) = identity.filter(|_| follows_address) {
        inputs.push(shutdown.spawn(own_address::serve(service.clone(), identity, router, stop.clone())));
    }
    shutdown.spawn(windows::end_on_time(service.clone(), stop.clone()));
    shutdown.spawn(windows::sort_monitors(service.clone(), stop.clone()));
    shutdown.spawn(deliver::run(service.clone(), stop.clone()));
    shutdown.spawn(alarms::publish(service.clone(), stop.clone()));
    shutdown.spawn(alarms::save_large_state(service.clone(), stop.clone()));
    shutdown.spawn(alarms::keep_firewall(service.clone(), stop.clone()));
    shutdown.spawn(alarms::report_findings(service.clone(), stop.clone()));
    shutdown.spawn(exchange::run(service.clone(), stop.clone()));
    shutdown.spawn(interfaces::run(service.clone(), stop.clone()));
    shutdown.spawn(maintenance::run(service.clone(), stop.clone()));
    shutdown.spawn(saved::run(service.clone(), stop.clone()));
    shutdown.spawn(retries::run(service.clone(), options.daemon.conf.clone(), stop.clone()));
    let logs = options.logs.unwrap_or_else(|| PathBuf::from("/var/lib/eccluster/logd").join(&node).join("journal"));
    shutdown.spawn(logs::follow(service.clone(), logs, stop.clone()));
    let commands = subscription.add_commands(control::router(service.clone()), &shutdown);
    shutdown.spawn(control.serve(commands, stop.clone()));
    shutdown.spawn(public.serve(control::public_router(service.clone()), stop.clone()));

    while let Some(snapshot) = subscription.next().await {
        let conf_dir = options.daemon.conf.as_deref();
        let result = tokio::task::block_in_place(|| configure(&service, &snapshot, conf_dir, &|| stop.is_cancelled()));
        service.problems.set(findings::REFUSED, "", result.as_ref().err().map(|error| Chain(error).to_string()));
        match result {
            Ok(()) => snapshot.applied().await,
            Err(error) => snapshot.refused(Chain(&error)).await,
        }
        service_manager::notify_ready();
    }
    let drained = stop_in_order(&shutdown, &service, inputs, writer, give_up).await;
    drop((service, lock));
    match drained {
        Drained::Clean => Ok(()),
        unfinished => Err(unfinished.to_string().into()),
    }
}

/// Blocks on the disk.
fn configure(
    service: &Service,
    snapshot: &Snapshot,
    conf_dir: Option<&Path>,
    stop: &dyn Fn() -> bool,
) -> Result<(), ConfigureError> {
    let (previous, now) = (service.settings(), service.wall_clock());
    let settings = Settings::read(snapshot, conf_dir, &service.node, &previous, &service.data, now)?;
    Ok(service.apply(settings, stop)?)
}

/// Stops the inputs first, so that the last windows contain everything they received, and then waits until
/// these windows are written.
async fn stop_in_order(
    shutdown: &Shutdown,
    service: &Arc<Service>,
    inputs: Vec<JoinHandle<()>>,
    writer: std::thread::JoinHandle<()>,
    give_up: CancellationToken,
) -> Drained {
    for input in inputs {
        let _ = tokio::time::timeout(INPUT_TIMEOUT, input).await;
    }
    service.finish();
    if tokio::time::timeout(DRAIN_TIMEOUT / 2, blocking(move || writer.join())).await.is_err() {
        give_up.cancel();
    }
    let saving = service.clone();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT / 2, blocking(move || saved::save_at_stop(&saving))).await;
    shutdown.run(DRAIN_TIMEOUT).await
}

/// All sockets. They are bound before the first one is served, so that an address in use prevents the start.
struct Sockets {
    http: Vec<http::Listener>,
    udp: Vec<tokio::net::UdpSocket>,
    events: tokio::net::UnixListener,
    events_path: PathBuf,
    /// No address was given, so the daemon also listens on the node's own.
    follows_address: bool,
}

/// The address of the HTTP server that clients on this machine use.
const DEFAULT_ADDRESS: (std::net::Ipv4Addr, u16) = (std::net::Ipv4Addr::LOCALHOST, 9_000);

impl Sockets {
    async fn bind(options: &RunOptions, identity: Option<&Arc<ReloadingIdentity>>) -> Result<Self, BoxError> {
        let mut http = Vec::new();
        for socket in ec_daemon::os::listen::inherited()? {
            http.push(http::Listener::new(tokio::net::TcpListener::from_std(socket)?, identity)?);
        }
        // Sockets inherited from systemd replace the default addresses, but not those that were given.
        let follows_address = http.is_empty() && options.listen.is_empty();
        let default = follows_address.then(|| SocketAddr::from(DEFAULT_ADDRESS).to_string());
        for address in options.listen.iter().map(HostPort::to_string).chain(default) {
            let socket = tokio::net::TcpListener::bind(&address).await;
            let socket = socket.map_err(|error| format!("cannot listen on {address}: {error}"))?;
            http.push(http::Listener::new(socket, identity)?);
        }
        let mut udp = Vec::new();
        let addresses: Vec<SocketAddr> = match options.udp.as_slice() {
            [] => {
                http.iter().map(http::Listener::address).filter(|address| address.ip().is_loopback()).take(1).collect()
            }
            given => resolve(given).await?,
        };
        for address in addresses {
            let socket = inputs::bind_udp(address).await;
            udp.push(socket.map_err(|error| format!("cannot bind UDP on {address}: {error}"))?);
        }
        let events_path = options.events.clone().unwrap_or_else(default_events_path);
        let events = inputs::bind_unix(&events_path);
        let events = events.map_err(|error| format!("cannot listen on {}: {error}", events_path.display()))?;
        Ok(Self { http, udp, events, events_path, follows_address })
    }

    fn write_port_file(&self, path: Option<&Path>) -> Result<(), BoxError> {
        let Some(path) = path else { return Ok(()) };
        let http = self.http.iter().map(|listener| listener.address().to_string());
        let udp = self.udp.iter().filter_map(|socket| Some(format!("udp:{}", socket.local_addr().ok()?)));
        let lines: Vec<String> = http.chain(udp).collect();
        Ok(ec_daemon::os::files::write_atomic(path, (lines.join("\n") + "\n").as_bytes(), 0o644)?)
    }

    /// Starts a task per socket. They end when the shutdown begins.
    fn serve(self, service: &Arc<Service>, router: &axum::Router, shutdown: &Shutdown) -> Vec<JoinHandle<()>> {
        let stop = shutdown.token();
        let mut tasks = Vec::new();
        for listener in self.http {
            tracing::info!(address = %listener.address(), tls = listener.requires_tls(), "listening");
            tasks.push(shutdown.spawn(listener.serve(router.clone(), stop.clone())));
        }
        for socket in self.udp {
            tasks.push(shutdown.spawn(inputs::serve_udp(service.clone(), socket, stop.clone())));
        }
        tracing::info!(path = %self.events_path.display(), "listening for events");
        tasks.push(shutdown.spawn(inputs::serve_unix(service.clone(), self.events, stop)));
        tasks
    }
}

fn default_events_path() -> PathBuf {
    ec_daemon::control::run_dir().join("cidr-events.sock")
}

async fn resolve(addresses: &[HostPort]) -> Result<Vec<SocketAddr>, std::io::Error> {
    let mut resolved = Vec::new();
    for address in addresses {
        resolved.extend(tokio::net::lookup_host(address.to_string()).await?.next());
    }
    Ok(resolved)
}
