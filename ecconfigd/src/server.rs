//! The whole server as a library: start it, query its addresses, shut it down.
//!
//! Start locks the data directory, binds the sockets, opens the core and serves at once; `/readyz` reports
//! when the core has caught up. Shutdown is the reverse: no new connections and watches, requests in flight
//! finish within the shutdown timeout, then the core is closed.

mod own_certificate;
mod renewal;
mod settings;
mod trust;
mod upgrade;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use config_documents::schema::ecconfigd::{Ecconfigd, Limits as Settings};
use config_documents::schema::values::{Host, HostPort};
use config_documents::{LocalError, load_local};
use config_plan::templates;
use ec_daemon::identity::{IdentityError, ReloadingIdentity};
use ec_daemon::os::shutdown::Drained;
use ec_lock::{DirLock, LockError, Owner};
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use ecconfigd_api::accounts::password::PasswordError;
use ecconfigd_api::app::App;
use ecconfigd_api::transport::connection::Acceptor;
use ecconfigd_api::web::Web;
use ecconfigd_console::Console;
use ecconfigd_replica::core::{Core, CoreLimits, CoreOptions, Readiness};
use ecconfigd_replica::entry::BadName;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub use self::renewal::{RenewalError, renew_now};
use self::renewal::{certificate_names, renew};
use crate::setup::data_dir::{CONFIG_FILE, IDENTITY_DIR};
use crate::setup::machine::advertised;

/// Accept queue of the kernel: large enough for a thundering herd of reconnecting clients.
const BACKLOG: i32 = 4096;

#[derive(Debug, Default)]
pub struct Options {
    /// The data directory that `init` or `join` made.
    pub data: PathBuf,
    /// Overrides the listen addresses of `ecconfigd.toml`.
    pub listen: Vec<HostPort>,
    /// Addresses of other servers, by node; they override what the cluster has on record. For servers that
    /// have all moved.
    pub peers: BTreeMap<String, String>,
    /// Sockets that already listen; served in addition to the configured addresses.
    pub inherited: Vec<std::net::TcpListener>,
    /// Overrides the limits of `ecconfigd.toml`, for tests.
    pub settings: Option<Settings>,
}

/// Why the server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{} contains no cluster", data.display())]
    NoCluster { data: PathBuf },
    /// Another process uses the data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// `ecconfigd.toml` cannot be read.
    #[error(transparent)]
    Config(#[from] LocalError),
    #[error("the node's identity cannot be used")]
    Identity(#[from] IdentityError),
    #[error("cannot listen on {address}")]
    Listen { address: String, source: std::io::Error },
    #[error("the replicated state cannot be opened")]
    Core(#[from] ecconfigd_replica::error::Error),
    #[error("there is no address to listen on")]
    NoAddress,
    #[error("the identity's node name is not valid")]
    NodeName(#[from] BadName),
    #[error("logins cannot be verified")]
    Accounts(#[from] PasswordError),
}

/// Why a running server has to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The process should exit.
    Fatal(String),
    /// A write failed because the disk is full. Reads are still served; restart the server when there is free
    /// space.
    DiskFull(String),
    /// The server's log does not continue the cluster's. Restart the server, which then begins with an empty one.
    Rebuild,
}

/// A running server.
pub struct Server {
    addresses: Vec<SocketAddr>,
    app: Arc<App>,
    acceptor: Arc<Acceptor<Web>>,
    readiness: watch::Receiver<Readiness>,
    /// The settings in effect, which [`Server::reload`] compares with the file.
    config: Mutex<Ecconfigd>,
    _lock: DirLock,
}

impl Server {
    /// Starts a server on the current runtime.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        let (lock, identity, config) = open_data_dir(&options)?;
        // A failure is logged by `own_certificate::watch`, which tries again.
        drop(own_certificate::replace_invalid(&options.data, &identity));
        let settings = options.settings.unwrap_or_else(|| config.limits.clone());
        let in_effect = Ecconfigd { limits: settings.clone(), ..config.clone() };
        let listen_on = if options.listen.is_empty() { config.listen } else { options.listen };
        // Bound before the core is opened, because with port 0 only the socket knows the address that the
        // members get.
        let listeners = listeners(options.inherited, &listen_on).await?;
        let addresses: Vec<SocketAddr> = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
        let first = addresses.first().ok_or(StartError::NoAddress)?;
        let listen = HostPort { host: Host::Ip(first.ip()), port: first.port() };
        let address = advertised(&[listen], config.advertise.as_ref()).ok_or(StartError::NoAddress)?.to_string();
        let core_options = CoreOptions {
            data: options.data.clone(),
            node: identity.current().node().parse()?,
            address,
            peers: options.peers,
            limits: core_limits(&settings),
        };
        template_limits(&settings).apply();
        let core = Core::open_with(core_options, identity.clone()).await?;
        let app = App::new(core, identity, &in_effect)?;
        let mut tls = ecconfigd_replica::peer::server_tls(&app.identity)?;
        app.console_certificate.add_to(&mut tls);
        let acceptor = Acceptor::new(
            tls,
            Web::new(app.clone(), router(&app)),
            app.limits.clone(),
            app.connections.clone(),
            app.draining.clone(),
        )
        .with_peers(app.core.peers().clone());
        for listener in listeners {
            Web::spawn_listener(acceptor.clone(), listener);
        }
        // Tracked, so that nothing holds the state open after shutdown.
        acceptor.tasks.spawn(ec_daemon::program_trust::follow(
            "ecconfigd".into(),
            app.identity.clone(),
            app.draining.clone(),
        ));
        acceptor.tasks.spawn(own_certificate::watch(app.core.clone(), app.identity.clone(), app.draining.clone()));
        acceptor.tasks.spawn(upgrade::run(app.core.clone(), app.draining.clone()));
        let diagnosis = ecconfigd_api::app::diagnosis::run(app.clone());
        acceptor.tasks.spawn(upgrade::afterwards(app.core.clone(), app.draining.clone(), diagnosis));
        let alerts = ecconfigd_api::app::diagnosis::alerts::run(app.clone());
        acceptor.tasks.spawn(upgrade::afterwards(app.core.clone(), app.draining.clone(), alerts));
        acceptor.tasks.spawn(renew(app.clone(), certificate_names(&listen_on, &in_effect)));
        acceptor.tasks.spawn(trust::run(app.clone()));
        app.spawn_tasks(&acceptor.tasks);
        let readiness = app.core.watch_readiness();
        tracing::info!(node = %app.core.node_name(), cluster = app.cluster(), ?addresses, "serving");
        Ok(Self { addresses, app, acceptor, readiness, config: Mutex::new(in_effect), _lock: lock })
    }

    /// The log filter of `ecconfigd.toml`, if it has one.
    pub fn log(&self) -> Option<String> {
        self.config().log.clone()
    }

    /// Reads `ecconfigd.toml` again and applies the settings that can change at run time. An error changes
    /// nothing.
    pub fn reload(&self) -> Result<Reloaded, LocalError> {
        let fresh = settings::load(self.app.core.data_dir())?.unwrap_or_default();
        let mut config = self.config();
        let limits = reloadable(&config.limits, &fresh.limits);
        let mut reload =
            Reloaded { changed: config.limits.changed(&limits), after_restart: limits.changed(&fresh.limits) };
        reload.after_restart.extend((config.listen != fresh.listen).then_some("listen"));
        reload.after_restart.extend((config.advertise != fresh.advertise).then_some("advertise"));
        reload
            .after_restart
            .extend((config.certificate_names != fresh.certificate_names).then_some("certificate_names"));
        reload.after_restart.extend((config.console != fresh.console).then_some("console"));
        reload.changed.extend((config.log != fresh.log).then_some("log"));
        reload.changed.extend((config.backup != fresh.backup).then_some("backup"));
        reload.changed.extend((config.outbound != fresh.outbound).then_some("outbound"));
        reload.changed.extend((config.webhook != fresh.webhook).then_some("webhook"));
        reload.changed.extend((config.heartbeat != fresh.heartbeat).then_some("heartbeat"));
        reload.changed.extend((config.oidc != fresh.oidc).then_some("oidc"));
        reload
            .changed
            .extend((config.console_certificate != fresh.console_certificate).then_some("console_certificate"));
        template_limits(&limits).apply();
        self.app.core.adjust(&core_limits(&limits));
        (config.limits, config.log, config.backup) = (limits, fresh.log, fresh.backup);
        (config.outbound, config.webhook) = (fresh.outbound, fresh.webhook);
        config.console_certificate = fresh.console_certificate;
        config.heartbeat = fresh.heartbeat;
        config.oidc = fresh.oidc;
        self.app.reconfigure(&config);
        Ok(reload)
    }

    fn config(&self) -> MutexGuard<'_, Ecconfigd> {
        locked(&self.config)
    }

    /// The bound addresses, inherited sockets first.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub fn app(&self) -> &Arc<App> {
        &self.app
    }

    /// Waits until the server cannot continue, and returns the reason.
    pub async fn failed(&self) -> Failure {
        tokio::select! {
            failure = self.core_failed() => failure,
            ordered = self.app.core.continuity().await_rebuild() => match ordered {
                Ok(()) => Failure::Rebuild,
                Err(error) => Failure::Fatal(format!("this server cannot be rebuilt: {}", Chain(&error))),
            },
        }
    }

    async fn core_failed(&self) -> Failure {
        let mut readiness = self.readiness.clone();
        loop {
            match &*readiness.borrow_and_update() {
                Readiness::Failed(why) => return Failure::Fatal(why.clone()),
                Readiness::DiskFull(why) => return Failure::DiskFull(why.clone()),
                _ => {}
            }
            if readiness.changed().await.is_err() {
                return Failure::Fatal("the core has stopped".into());
            }
        }
    }

    /// What the disk needs space for, after [`Failure::DiskFull`] and beyond what every start needs.
    pub fn unstored_bytes(&self) -> u64 {
        self.app.core.unstored_bytes()
    }

    /// Shuts down gracefully: accepts nothing new, ends watches at once, and gives requests in flight until
    /// the shutdown timeout.
    pub async fn shutdown(self) -> Drained {
        // Connections are accepted until the successor has made its own.
        self.app.core.hand_over().await;
        self.app.draining.cancel();
        let tasks = &self.acceptor.tasks;
        tasks.close();
        let drained = match tokio::time::timeout(self.app.limits.current().shutdown_timeout, tasks.wait()).await {
            Ok(()) => Drained::Clean,
            Err(_) => Drained::DeadlinePassed { unfinished: tasks.len() },
        };
        self.app.core.shutdown().await;
        tracing::info!(outcome = %drained, "stopped");
        drained
    }
}

/// The API with the console beside it.
pub fn router(app: &Arc<App>) -> axum::Router {
    ecconfigd_api::routes::router(app, |api| Console::new(app, api))
}

impl StartError {
    /// Whether a full disk is the cause.
    pub async fn is_disk_full(&self, data: &Path) -> bool {
        matches!(self, Self::Core(_) | Self::Lock(_) | Self::Identity(_))
            && (ecconfigd_replica::core::reports_full_disk(&Chain(self).to_string()) || !has_free_space(data, 0).await)
    }
}

/// Whether the disk has the free space that a server needs to start and to store this much.
pub async fn has_free_space(data: &Path, to_store: u64) -> bool {
    let config = load_local::<Ecconfigd>(&data.join(CONFIG_FILE)).ok().flatten().unwrap_or_default();
    ecconfigd_replica::core::has_free_space(data, config.limits.min_free_bytes.bytes(), to_store).await
}

/// The result of [`Server::reload`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reloaded {
    /// Keys whose new values are in effect now.
    pub changed: Vec<&'static str>,
    /// Changed keys that take effect at the next start.
    pub after_restart: Vec<&'static str>,
}

/// The new limits, except those that sized queues and semaphores at start.
fn reloadable(old: &Settings, new: &Settings) -> Settings {
    Settings {
        requests: old.requests,
        queue: old.queue,
        queue_timeout: old.queue_timeout,
        watchers: old.watchers,
        git_transfers: old.git_transfers,
        git_pushes: old.git_pushes,
        password_checks: old.password_checks,
        commit_queue: old.commit_queue,
        commit_size: old.commit_size,
        commit_paths: old.commit_paths,
        render_time: old.render_time,
        file_size: old.file_size,
        log_entries: old.log_entries,
        log_size: old.log_size,
        ..new.clone()
    }
}

/// Reads settings and identity from the data directory, and locks it.
fn open_data_dir(options: &Options) -> Result<(DirLock, Arc<ReloadingIdentity>, Ecconfigd), StartError> {
    let data = &options.data;
    let no_cluster = || StartError::NoCluster { data: data.clone() };
    let config = settings::load(data)?.ok_or_else(no_cluster)?;
    let identity = ReloadingIdentity::load(data.join(IDENTITY_DIR))?;
    let lock = DirLock::acquire(data, &Owner::current("ecconfigd", identity.current().node()))?;
    Ok((lock, identity, config))
}

fn template_limits(settings: &Settings) -> templates::Limits {
    templates::Limits { time: settings.template_time, memory: settings.template_memory }
}

fn core_limits(settings: &Settings) -> CoreLimits {
    CoreLimits {
        max_commit_bytes: settings.commit_size.bytes(),
        commit_queue: settings.commit_queue as usize,
        max_watchers: settings.watchers as usize,
        gate: settings.into(),
        timing: settings.into(),
        compact_entries: settings.log_entries.into(),
        compact_bytes: settings.log_size.bytes(),
        min_free_bytes: Some(settings.min_free_bytes.bytes().into()),
        catch_up_bytes_per_s: settings.catch_up_bytes_per_s.bytes().into(),
        backup_bytes_per_s: settings.backup_bytes_per_s.bytes().into(),
        scrub_interval_ms: settings.scrub_interval.as_millis().into(),
        scrub_bytes_per_s: settings.scrub_bytes_per_s.bytes().into(),
        command_answers_bytes: settings.command_answers.bytes().into(),
        ..CoreLimits::default()
    }
}

/// Collects the inherited sockets and binds the configured addresses. An address in use counts as bound if an
/// inherited socket has it (as with systemd). In a network namespace of its own, where the address is free,
/// the server binds it in addition.
///
/// An IPv6 wildcard accepts IPv4 connections too, unless an IPv4 address with its port is configured as well.
async fn listeners(inherited: Vec<std::net::TcpListener>, wanted: &[HostPort]) -> Result<Vec<TcpListener>, StartError> {
    let mut listeners = Vec::new();
    let mut inherited_addresses = Vec::new();
    for listener in inherited {
        let failed = |source| StartError::Listen { address: "an inherited socket".into(), source };
        inherited_addresses.push(listener.local_addr().map_err(failed)?);
        listener.set_nonblocking(true).map_err(failed)?;
        listeners.push(TcpListener::from_std(listener).map_err(failed)?);
    }
    let mut resolved = Vec::new();
    for address in wanted {
        let found = tokio::net::lookup_host(address.to_string()).await;
        let found = found.map_err(|source| StartError::Listen { address: address.to_string(), source })?;
        resolved.extend(found.map(|found| (address, found)));
    }
    let v4_ports: Vec<u16> = resolved.iter().filter(|(_, found)| found.is_ipv4()).map(|(_, at)| at.port()).collect();
    for (address, resolved) in resolved {
        match bind(resolved, v4_ports.contains(&resolved.port())) {
            Ok(listener) => listeners.push(listener),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && inherited_addresses.contains(&resolved) => {}
            Err(source) => return Err(StartError::Listen { address: address.to_string(), source }),
        }
    }
    Ok(listeners)
}

fn bind(address: SocketAddr, only_own_family: bool) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { tokio::net::TcpSocket::new_v4()? } else { tokio::net::TcpSocket::new_v6()? };
    if address.is_ipv6() && only_own_family {
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG as u32)
}
