//! `logd run`: the node's logs, its log service and its manager, as configured.
//!
//! One loop applies configurations: each is applied as a whole, or refused while the previous one stays in
//! use. Shutdown follows the way of the lines: first the inputs stop, then the writers and their journals.
//! The streams of managers continue until the journals are closed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use config_documents::ConfError;
use config_documents::schema::cluster::Cluster;
use config_documents::schema::logd::{Input, Log, Logd};
use ec_daemon::client::accounts::Accounts;
use ec_daemon::control::{ControlError, Server as ControlServer, ServerOptions};
use ec_daemon::os::data_owner::{self, OtherOwner};
use ec_daemon::os::files::FileError;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::os::{fstab, service_manager};
use ec_daemon::subscription::{Daemon, DaemonError, DaemonOptions, Snapshot, Wanted};
use ec_wire::sync::blocking;
use logd_journal::JournalError;
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::control::messages::PROGRAM;
use crate::control::{Control, Current, lag, symptoms};
use crate::http::Http;
use crate::input::Context;
use crate::manager::writer::WriterError;
use crate::manager::{Home, Manager};
use crate::mount;
use crate::node::{JOURNALS, Logs};
use crate::notes::CONFIGURATION;
use crate::path::{Names, as_glob};
use crate::server::Server;
use crate::sink::{self, Sinks};
use crate::subscriptions::Subscriptions;
use crate::wire::Credentials;

/// Other units wait no longer for a daemon without a configuration: the server may start after it.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a shutdown, which includes the last syncs on a busy disk.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay before a configuration is tried again that was refused because of the disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Run the log daemon of a node until it is stopped.
///
/// Writes the lines of the node's services to journals and serves them to managers. The node is a manager
/// itself if `logd.toml` says so. SIGHUP reloads the configuration, SIGTERM drains and stops the daemon.
#[derive(Debug, Args)]
pub struct Run {
    #[command(flatten)]
    daemon: DaemonOptions,
    /// Address of the log service [default: [::]:4802]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,
    /// A file to which the address is written once the service listens
    #[arg(long, value_name = "FILE")]
    port_file: Option<PathBuf>,
    /// Directory with the sinks' credentials and CAs: NAME and NAME.ca.pem
    #[arg(long, value_name = "DIR", default_value_os_t = sink::default_secrets())]
    sinks: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Daemon(#[from] DaemonError),
    #[error(transparent)]
    Identity(#[from] ec_daemon::identity::IdentityError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Writer(#[from] WriterError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Mount(#[from] mount::MountError),
    #[error("cannot listen on {address}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Owner(#[from] OtherOwner),
    #[error("cannot wait for signals")]
    Signals(#[source] std::io::Error),
    /// A journal or the manager's files cannot be written any more. The cause was logged.
    #[error("a journal or an aggregated file can no longer be written; the next start recovers what is on disk")]
    Failed,
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(transparent)]
    Conf(#[from] ConfError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Writer(#[from] WriterError),
}

/// The running parts that a configuration changes.
struct Running {
    logs: Arc<Logs>,
    subscriptions: Arc<Subscriptions>,
    control: Control,
    home: Home,
    manager: Option<Manager>,
    sinks: Sinks,
    sink_context: sink::Context,
    /// When the configuration is read again.
    retry_at: Option<Instant>,
}

impl Run {
    /// Runs the daemon until it is stopped or fails.
    pub async fn run(self) -> Result<(), RunError> {
        let shutdown = Shutdown::on_signals().map_err(RunError::Signals)?;
        let wanted = Wanted::documents(["logd.toml", "cluster.toml"]);
        let mut daemon = self.daemon.open(PROGRAM, wanted, &shutdown).await?;
        ec_daemon::relocation::stop_daemon_on_move(&daemon, &self.daemon, &shutdown);
        data_owner::claim(&daemon.data, &daemon.node)?;
        // A data directory that is in use without its mount shows that /etc/fstab is outdated. A manager may have no
        // journal there.
        if fstab::unmounted(&daemon.data).is_none() {
            fstab::refuse_unmounted(&daemon.data.join(JOURNALS))?;
        }
        let data = daemon.data.clone();
        match blocking(move || mount::check(&data)).await {
            // Managers must be able to read the journals, or the disk would stay full.
            Ok(Err(error)) if error.is_full() => {
                tracing::warn!(error = %ec_wire::error::Chain(&error), "the data directory was not checked");
            }
            checked => checked.unwrap_or(Ok(()))?,
        }
        let key = daemon.cluster_key.as_ref();
        let credentials = Credentials::new(daemon.identity.clone(), key, &daemon.node, &daemon.data.join("members"))?;
        // Listen before the first configuration arrives: the port file tells others that the daemon is
        // starting.
        let listener = self.listen(&credentials).await?;
        let own = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        if let (Some(path), Some(address)) = (&self.port_file, own) {
            ec_daemon::os::files::write_atomic(path, format!("{address}\n").as_bytes(), 0o644)?;
        }
        service_manager::limit_start(START_TIMEOUT);
        let Some(first) = daemon.subscription.next().await else { return Ok(()) };
        let subcluster = subcluster_of(&daemon, &first);
        let names = Names { log: String::new(), node: daemon.node.clone(), subcluster: subcluster.clone() };
        let logs = Logs::open(Context {
            data: daemon.data.clone(),
            sockets: ec_daemon::control::run_dir().join("log"),
            names: names.clone(),
            identity: daemon.identity.clone(),
        })?;
        let failed = logs.failed().clone();
        let subscriptions = Arc::new(Subscriptions::new(&daemon.node, logs.clone()));
        let control = Control::new(&daemon.node, credentials.clone(), logs.clone(), subscriptions.clone());
        let accounts = Accounts::new(daemon.identity.clone(), daemon.client.clone());
        let http = Http::new(control.clone(), accounts);
        let server =
            Server::new(&daemon.node, &subcluster, logs.clone(), subscriptions.clone(), credentials.clone(), http);
        let home = Home {
            node: daemon.node.clone(),
            subcluster,
            data: daemon.data.clone(),
            credentials,
            own_address: own.map(|own| local_address(own).to_string()),
            failed: failed.clone(),
            notes: control.notes().clone(),
        };
        let sink_context = sink::Context {
            names,
            identity: daemon.identity.clone(),
            data: daemon.data.clone(),
            secrets: self.sinks.clone(),
        };
        let sinks = Sinks::default();
        let mut running =
            Running { logs, subscriptions, control, home, manager: None, sinks, sink_context, retry_at: None };
        let ended = CancellationToken::new();
        let socket = ControlServer::bind(&ServerOptions::new(PROGRAM, &daemon.node))?;
        let commands = daemon.subscription.add_commands(running.control.router(), &shutdown);
        tokio::spawn(socket.serve(commands, ended.child_token()));
        let serving = listener.map(|listener| tokio::spawn(server.serve(listener, ended.child_token())));
        tokio::spawn(symptoms::watch(running.control.clone(), ended.child_token()));
        tokio::spawn(lag::watch(running.control.clone(), ended.child_token()));
        running.take(first).await;
        service_manager::notify_ready();
        crate::memory::drop_startup_pages();
        let outcome = running.follow(&mut daemon, &shutdown, &failed).await;
        running.stop().await;
        ended.cancel();
        if let Some(serving) = serving {
            // Streams hold references to journals, and a journal is closed cleanly only when the last one is
            // dropped.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, serving).await;
        }
        shutdown.trigger(ec_daemon::os::shutdown::Reason::Requested);
        let _ = shutdown.drain(DRAIN_TIMEOUT).await;
        outcome
    }

    async fn listen(&self, credentials: &Credentials) -> Result<Option<TcpListener>, RunError> {
        if matches!(credentials, Credentials::None) {
            tracing::warn!("neither an identity nor a cluster key: managers cannot connect");
            return Ok(None);
        }
        let port = config_documents::schema::cluster::Ports::default().logd;
        let bound = match self.listen {
            Some(address) => (TcpListener::bind(address).await, address),
            None => {
                let address = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, port));
                match TcpListener::bind(address).await {
                    Ok(listener) => (Ok(listener), address),
                    // The machine has no IPv6.
                    Err(_) => {
                        let address = SocketAddr::from((std::net::Ipv4Addr::UNSPECIFIED, port));
                        (TcpListener::bind(address).await, address)
                    }
                }
            }
        };
        let (listener, address) = bound;
        Ok(Some(listener.map_err(|source| RunError::Listen { address, source })?))
    }
}

/// An address on which this node reaches its own service: loopback if it listens on all addresses.
fn local_address(address: SocketAddr) -> SocketAddr {
    let ip = match address {
        SocketAddr::V4(v4) if v4.ip().is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        // A socket on all IPv6 addresses accepts IPv4 connections, too.
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        other => other.ip(),
    };
    SocketAddr::new(ip, address.port())
}

fn subcluster_of(daemon: &Daemon, first: &Snapshot) -> String {
    let of_conf = || first.conf().map(|conf| conf.subcluster().to_owned()).ok();
    daemon.subcluster.clone().or_else(of_conf).unwrap_or_else(|| "default".into())
}

impl Running {
    /// Applies configurations until the daemon is stopped or fails.
    async fn follow(
        &mut self,
        daemon: &mut Daemon,
        shutdown: &Shutdown,
        failed: &CancellationToken,
    ) -> Result<(), RunError> {
        loop {
            let retry = tokio::time::sleep_until(self.retry_at.unwrap_or_else(Instant::now));
            tokio::select! {
                biased;
                reason = shutdown.requested() => {
                    tracing::info!(%reason, "stopping");
                    return Ok(());
                }
                () = failed.cancelled() => return Err(RunError::Failed),
                () = retry, if self.retry_at.is_some() => {
                    self.retry_at = None;
                    shutdown.reload();
                }
                next = daemon.subscription.next() => match next {
                    Some(snapshot) => self.take(snapshot).await,
                    None => return Ok(()),
                },
            }
        }
    }

    async fn take(&mut self, snapshot: Snapshot) {
        match self.apply(&snapshot).await {
            Ok(()) => {
                self.control.notes().clear(CONFIGURATION);
                snapshot.applied().await;
            }
            Err(error) => {
                if matches!(error, ApplyError::Journal(_) | ApplyError::Writer(_)) {
                    self.retry_at = Some(Instant::now() + RETRY_DELAY);
                }
                let message = ec_wire::error::Chain(&error).to_string();
                self.control.notes().set(CONFIGURATION, &format!("the configuration is refused: {message}"));
                snapshot.refused(message).await;
            }
        }
    }

    async fn apply(&mut self, snapshot: &Snapshot) -> Result<(), ApplyError> {
        let logd: Logd = snapshot.load()?;
        let cluster: Cluster = snapshot.conf()?.cluster().clone();
        let settings = logd.managers.get(&self.home.node);
        // Steps that can fail come first, so that a refused configuration leaves the running one unchanged.
        let started = match (&self.manager, settings) {
            (None, Some(settings)) => Some(Manager::start(&self.home, &logd, settings, &cluster)?),
            _ => None,
        };
        if let Err(error) = self.configure_logs(&logd).await {
            if let Some(manager) = started {
                manager.stop().await;
            }
            return Err(error.into());
        }
        self.sinks.configure(&logd.sinks, &self.logs, &self.sink_context);
        self.subscriptions.configure(&logd, self.sinks.metrics());
        match settings {
            Some(settings) => {
                let manager = self.manager.take().or(started);
                if let Some(mut manager) = manager {
                    manager.configure(&self.home, &logd, settings, &cluster);
                    self.manager = Some(manager);
                }
            }
            None => {
                if let Some(manager) = self.manager.take() {
                    manager.stop().await;
                }
            }
        }
        self.control.configure(Current {
            applied: true,
            manager: self.manager.as_ref().map(|manager| manager.metrics().clone()),
            sources: self.manager.as_ref().map(Manager::sources),
            writer: self.manager.as_ref().map(Manager::writer),
            survey: self.manager.as_ref().map(Manager::survey),
            sinks: self.sinks.metrics(),
            logd,
            cluster,
        });
        Ok(())
    }

    /// Sinks read the logs of this configuration, so the logs come first.
    async fn configure_logs(&self, logd: &Logd) -> Result<(), JournalError> {
        self.logs.configure(&without_own_files(logd, &self.sink_context.names)).await?;
        Sinks::subscribe(&logd.sinks, &self.logs)
    }

    async fn stop(&mut self) {
        self.control.notes().freeze();
        self.sinks.stop().await;
        if let Some(manager) = self.manager.take() {
            manager.stop().await;
        }
        self.logs.stop().await;
    }
}

/// The logs, none of which follows the files in which this node aggregates it: that would never end.
fn without_own_files(logd: &Logd, names: &Names) -> BTreeMap<String, Log> {
    let mut logs = logd.logs.clone();
    let Some(manager) = logd.managers.get(&names.node) else { return logs };
    for (name, log) in logs.iter_mut().filter(|(_, log)| matches!(log.input, Some(Input::File(_)))) {
        let own = as_glob(&manager.logfile, &Names { log: name.clone(), ..names.clone() });
        log.exclude.extend(own.to_str().and_then(|glob| glob.parse().ok()));
    }
    logs
}
