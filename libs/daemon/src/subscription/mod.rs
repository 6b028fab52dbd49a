//! Subscriptions: a daemon gets its configuration as snapshots, and reports whether it applied or refused
//! them.
//!
//! ```no_run
//! # use ec_daemon::{os::shutdown::Shutdown, subscription::{DaemonOptions, Wanted}};
//! # use {config_documents::schema::duravip::Duravip};
//! # async fn run(options: DaemonOptions) -> Result<(), Box<dyn std::error::Error>> {
//! let shutdown = Shutdown::on_signals()?;
//! let mut daemon = options.open("duravip", Wanted::documents(["duravip.toml", "cluster.toml"]), &shutdown).await?;
//! while let Some(snapshot) = daemon.subscription.next().await {
//!     match snapshot.load::<Duravip>() {
//!         Ok(settings) => { /* use them */ snapshot.applied().await }
//!         Err(error) => snapshot.refused(error).await,
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! The source is either a directory, which is watched ([`Subscription::conf_dir`]), or the cluster's servers
//! ([`Subscription::server`]). Invariants for both:
//! * A snapshot is complete and immutable.
//! * Only a change of the wanted files yields a snapshot. Any other commit just advances the version, which
//!   is reported as applied.
//! * A refused configuration is not offered again until it changes or SIGHUP arrives. The configuration in
//!   use remains.
//! * The last applied configuration is on disk. It is offered to a daemon that starts while no server is
//!   available, or whose new configuration is refused.
//!
//! Non-goals: applying a configuration. The daemon reads a snapshot as a whole, then decides.

mod cache;
mod commands;
mod conf_dir;
mod content;
mod options;
mod report;
mod server;
mod snapshot;
mod wanted;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use content::{Content, Version};
pub use options::{Daemon, DaemonError, DaemonOptions};
pub use report::Reporter;
pub use snapshot::Snapshot;
pub use wanted::{Wanted, WantedError};

use self::cache::Cache;
use self::conf_dir::DirSource;
use self::server::ServerSource;
use self::snapshot::Shared;
use crate::client::ApiClient;
use crate::os::service_manager::Reload;
use config_documents::{MemoryFiles, SearchPath};
use ec_wire::ReportState;

/// The time that a starting daemon waits for a server before it gets the cached configuration.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a subscription.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the program in reports.
    pub program: String,
    /// The node whose configuration the program uses.
    pub node: String,
    /// The subcluster in the node's certificate; without a certificate, `cluster.toml` defines it.
    pub subcluster: Option<String>,
    /// The program's data directory, for the cached configuration.
    pub data: PathBuf,
    pub wanted: Wanted,
    /// Overrides the node's search path; reports include it.
    pub search_path: Option<SearchPath>,
    /// Changes when the program should read its configuration again (SIGHUP).
    pub reloads: watch::Receiver<u64>,
    /// Ends the subscription.
    pub stop: CancellationToken,
}

/// An update from a source.
#[derive(Debug)]
enum Update {
    /// The wanted files of a version.
    Files { files: MemoryFiles, version: Version },
    /// The files of this version could not be read as a configuration.
    Invalid { version: Version, why: String },
    /// The source is not available.
    Unavailable { why: String },
}

#[derive(Debug)]
enum Source {
    Directory(DirSource),
    Server(Box<ServerSource>),
}

impl Source {
    /// Cancel safe.
    async fn next(&mut self) -> Update {
        match self {
            Self::Directory(source) => source.next().await,
            Self::Server(source) => source.next().await,
        }
    }

    /// Makes the source read what there is again. Returns false if there is nothing yet.
    fn mark_changed(&mut self) -> bool {
        match self {
            Self::Directory(source) => source.mark_changed(),
            Self::Server(source) => source.mark_changed(),
        }
    }
}

/// A daemon's subscription to its configuration. Dropping it ends the updates; the cached configuration
/// remains.
#[derive(Debug)]
pub struct Subscription {
    source: Source,
    shared: Arc<Shared>,
    reloads: watch::Receiver<u64>,
    stop: CancellationToken,
    /// The configuration of the previous run; `None` once it was offered or another one was applied.
    cached: Option<Arc<Content>>,
    /// The end of the wait for a newer configuration than `cached`; `None` once one was offered.
    startup_deadline: Option<Instant>,
    /// The last problem that was logged, so that it is not logged again.
    logged_problem: String,
    /// SIGHUP arrived, and what there is has not been read again yet.
    reload: Option<Reload>,
}

impl Subscription {
    /// Subscribes to a working copy, or a directory with the same layout.
    pub fn conf_dir(dir: impl Into<PathBuf>, settings: Settings) -> Self {
        let source = DirSource::new(dir.into(), &settings);
        Self::new(Source::Directory(source), settings, None)
    }

    /// Subscribes to the node's target at the cluster's servers. The client must authenticate as the node.
    pub fn server(client: ApiClient, settings: Settings) -> Self {
        let source = ServerSource::new(client.clone(), &settings);
        Self::new(Source::Server(Box::new(source)), settings, Some(client))
    }

    fn new(source: Source, settings: Settings, client: Option<ApiClient>) -> Self {
        let (reloads, stop) = (settings.reloads.clone(), settings.stop.clone());
        let cache = Cache::new(&settings.data);
        let cached = cache.load(&settings).map(Arc::new);
        let shared = Arc::new(Shared::new(settings, cache, client));
        let startup_deadline = Some(Instant::now() + STARTUP_TIMEOUT);
        Self { source, shared, reloads, stop, cached, startup_deadline, logged_problem: String::new(), reload: None }
    }

    /// Waits for the next configuration; `None` when the program stops. The caller must apply or refuse a
    /// snapshot before it calls this again.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Snapshot> {
        loop {
            if let Some(fallback) = self.fallback() {
                return Some(fallback);
            }
            // Without a cached configuration there is nothing to fall back to, so there is no deadline.
            let startup_deadline = self.startup_deadline.filter(|_| self.cached.is_some());
            let startup_timeout = async {
                match startup_deadline {
                    Some(end) => tokio::time::sleep_until(end).await,
                    None => std::future::pending().await,
                }
            };
            let update = tokio::select! {
                           biased;
                           () = self.stop.cancelled() => return None,
                           Ok(()) = self.reloads.changed() => {
                               self.shared.forget_refusal();
                               self.logged_problem.clear();
                               if self.source.mark_changed() {
                                   self.reload.get_or_insert_with(Reload::begin).restart();
            } else { Reload::begin().end(Some("no server has sent a configuration yet".into())); }
                               continue;
                           }
                           update = self.source.next() => update,
                           () = startup_timeout => {
                               self.startup_deadline = None;
                               continue;
                           }
                       };
            let reload = self.reload.take();
            if let Some(snapshot) = self.handle(update) {
                self.startup_deadline = None;
                return Some(snapshot.ending(reload));
            }
            if let Some(reload) = reload {
                reload.end(Some(self.logged_problem.clone()).filter(|problem| !problem.is_empty()));
            }
        }
    }

    /// The version in use. It also changes with commits that do not change wanted files.
    pub fn versions(&self) -> watch::Receiver<Option<Version>> {
        self.shared.versions()
    }

    /// For reports about the configuration in use, such as that it is healthy.
    pub fn reporter(&self) -> Reporter {
        Reporter::new(self.shared.clone())
    }

    /// The configuration of the previous run, once no newer one is available in time or the newer one was
    /// refused.
    fn fallback(&mut self) -> Option<Snapshot> {
        if self.shared.is_running() {
            self.cached = None;
            return None;
        }
        let is_due = self.startup_deadline.is_none() || self.shared.has_refused();
        let cached = self.cached.take_if(|_| is_due)?;
        if self.shared.refused_reason(&cached).is_some() {
            return None;
        }
        tracing::warn!(version = %cached.version(), "using the last good configuration");
        Some(Snapshot::new(cached, self.shared.clone()))
    }

    fn handle(&mut self, update: Update) -> Option<Snapshot> {
        match update {
            Update::Files { files, version } => match Content::new(self.shared.settings(), files, version.clone()) {
                Ok(content) => self.offer(content),
                Err(error) => self.refuse_invalid(version, error.to_string()),
            },
            Update::Invalid { version, why } => self.refuse_invalid(version, why),
            Update::Unavailable { why } => {
                self.log_problem(format!("the configuration is not available: {why}"));
                // Waiting longer is useless, so use the cached configuration at once.
                self.startup_deadline = None;
                None
            }
        }
    }

    fn offer(&mut self, content: Content) -> Option<Snapshot> {
        self.logged_problem.clear();
        if self.shared.is_same_as_running(&content) {
            self.shared.advance(content);
            return None;
        }
        if let Some(reason) = self.shared.refused_reason(&content) {
            self.shared.report(content.version(), ReportState::Refused, reason);
            return None;
        }
        Some(Snapshot::new(Arc::new(content), self.shared.clone()))
    }

    fn refuse_invalid(&mut self, version: Version, why: String) -> Option<Snapshot> {
        self.log_problem(format!("the configuration is refused: {why}"));
        self.shared.refuse_unreadable(version, why);
        None
    }

    fn log_problem(&mut self, message: String) {
        if self.logged_problem != message {
            let program = &self.shared.settings().program;
            if self.shared.is_running() {
                tracing::warn!(program, "{message}; the one in use remains");
            } else if self.cached.is_some() {
                tracing::warn!(program, "{message}");
            } else {
                tracing::error!(program, "{message}; waiting for a valid one");
            }
            self.logged_problem = message;
        }
    }
}
