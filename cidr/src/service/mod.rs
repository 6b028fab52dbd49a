//! The state that all parts of the daemon share: counters, outbox, store, settings.
//!
//! Every operation of the daemon is a method here, or in a module that extends it. HTTP, the control socket
//! and the inputs only translate.

pub mod blocks;
pub mod default_retention;
pub mod findings;
pub mod interfaces;
pub mod saved;
pub mod store_dir;
mod symptoms;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use cidr_engine::language::nearest;
use cidr_engine::live::Limits;
use cidr_engine::{Address, Block, Store, Timestamp};
use ec_daemon::control::Failure;
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, watch};

use self::blocks::Published;
use self::findings::{Problems, UNDELIVERED};
use self::interfaces::Interfaces;
use self::store_dir::StoreDirError;
use crate::alarms::Alarms;
use crate::arrivals::Arrivals;
use crate::clock::Clock;
use crate::counters::{Counters, Now};
use crate::finished::{FinishedWindows, Overloaded};
use crate::log_reports::LogReports;
use crate::metrics::Metrics;
use crate::networks::Databases;
use crate::outbox::Outbox;
use crate::peers::{PeerCounts, Peers};
use crate::positions::LogPositions;
use crate::settings::Settings;

/// How long a request waits for the disk before its events are refused.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);

/// The subjects of findings about the store, and about servers that the outbox could not register. No node has such
/// a name.
const STORE: &str = "the store";
const SERVERS: &str = "the servers";

/// Limits of the queries.
#[derive(Debug, Clone, Copy, clap::Args)]
#[command(next_help_heading = "Limits")]
pub struct QueryLimits {
    /// Concurrent queries; further ones wait up to two seconds and are then refused
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub max_queries: usize,
    /// Timeout of a query in seconds, including the time in which the client reads the response
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub query_seconds: u64,
    /// The maximum number of rows in a response
    #[arg(long, value_name = "N", default_value_t = 20_000_000)]
    pub query_rows: u64,
    /// The memory limit of a query in MiB
    #[arg(long, value_name = "MIB", default_value_t = 64)]
    pub query_memory_mib: usize,
}

pub struct Service {
    pub node: String,
    /// The directory of the daemon's state.
    pub data: PathBuf,
    pub limits: QueryLimits,
    pub clock: Clock,
    pub outbox: Outbox,
    pub metrics: Metrics,
    /// One permit for each concurrent query.
    pub query_permits: Arc<Semaphore>,
    pub peers: Peers,
    /// Notifies its waiters when other settings are in use.
    pub reconfigured: Notify,
    pub finished: FinishedWindows,
    /// What the patterns of series found in logs.
    pub log_reports: LogReports,
    /// The number of past windows from each node that is delivering a backlog.
    pub importing: Mutex<BTreeMap<String, u64>>,
    pub arrivals: Arrivals,
    /// Notifies the maintenance that an import has ended.
    pub imported: Notify,
    /// The names of networks, for queries.
    pub databases: Databases,
    pub alarms: Mutex<Alarms>,
    /// A random number of this process, to which the cursors of other nodes belong.
    pub run: u64,
    /// How far the saved alarms and monitors have counted the log of each series. Locked while a file is
    /// written, so that a later state follows an earlier one.
    pub saved_alarms: Mutex<LogPositions>,
    pub saved_monitors: Mutex<LogPositions>,
    /// The versions of the alarms' blocks, and of the events that other nodes read.
    pub blocks_changed: watch::Sender<u64>,
    pub events_changed: watch::Sender<u64>,
    /// The number of this node's last login.
    pub logins_changed: watch::Sender<u64>,
    /// The alarms' blocks as a list.
    pub blocked: ArcSwap<Published>,
    pub problems: Problems,
    /// This node's addresses, as the other nodes get them. `None` before the first configuration.
    pub shared_interfaces: ArcSwapOption<Vec<IpAddr>>,
    /// Locked before the alarms.
    interfaces: Mutex<Interfaces>,
    /// Held while the blocks are published.
    publishing: Mutex<()>,
    counters: Mutex<Counters>,
    /// The number of epochs (see [`Counters::epoch`]) whose windows are in the outbox.
    durable_epochs: AtomicU64,
    settings: ArcSwap<Settings>,
    /// `None` unless this node is a CIDR server.
    store: ArcSwapOption<Store>,
    /// Held while the settings change, and while the store is opened or moved.
    opening: Mutex<()>,
}

/// The recent count of a block in the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The sum over `nodes`.
    pub count: i64,
    /// The count of each node that responded.
    pub nodes: BTreeMap<String, i64>,
    /// The nodes that did not respond, with the reason. The sum lacks their counts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing: BTreeMap<String, String>,
    /// Set if no node has the series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<UnknownSeries>,
}

impl Count {
    /// The count of two blocks that have no address in common.
    pub fn plus(mut self, other: Self) -> Self {
        self.count = self.count.saturating_add(other.count);
        for (node, count) in other.nodes {
            let sum = self.nodes.entry(node).or_default();
            *sum = sum.saturating_add(count);
        }
        self.missing.extend(other.missing);
        self
    }
}

/// A count of zero, because there is no such series.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownSeries {
    pub series: String,
    /// The series with the most similar name.
    pub nearest: Option<String>,
}

/// Why events are not accepted now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAccepted {
    #[error(transparent)]
    Overloaded(#[from] Overloaded),
    #[error("the daemon is stopping")]
    Stopping,
}

impl Service {
    /// Returns the daemon before its first configuration.
    pub fn new(
        node: String,
        data: PathBuf,
        limits: QueryLimits,
        outbox: Outbox,
        peers: Peers,
        metrics: Metrics,
    ) -> Arc<Self> {
        let clock = Clock::start();
        let mut seed = [0; 8];
        // Without randomness, a client could choose addresses that collide; nothing worse.
        let _ = getrandom::fill(&mut seed);
        let counters = Counters::new(Limits::default(), u64::from_le_bytes(seed), 60, clock.now());
        let run = getrandom::u64().unwrap_or(clock.now().wall as u64);
        Arc::new(Self {
            alarms: Mutex::new(Alarms::new(&node)),
            node,
            data,
            limits,
            clock,
            outbox,
            metrics,
            query_permits: Arc::new(Semaphore::new(limits.max_queries.max(1))),
            peers,
            reconfigured: Notify::new(),
            finished: FinishedWindows::default(),
            log_reports: LogReports::default(),
            importing: Mutex::default(),
            arrivals: Arrivals::default(),
            imported: Notify::new(),
            databases: Databases::default(),
            run,
            saved_alarms: Mutex::default(),
            saved_monitors: Mutex::default(),
            blocks_changed: watch::Sender::new(0),
            events_changed: watch::Sender::new(0),
            logins_changed: watch::Sender::new(0),
            blocked: ArcSwap::from_pointee(Published::new(Vec::new())),
            problems: Problems::default(),
            shared_interfaces: ArcSwapOption::empty(),
            interfaces: Mutex::default(),
            publishing: Mutex::default(),
            counters: Mutex::new(counters),
            durable_epochs: AtomicU64::new(0),
            settings: ArcSwap::from_pointee(Settings::none()),
            store: ArcSwapOption::empty(),
            opening: Mutex::default(),
        })
    }

    /// The settings in use.
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// The store, if this node is a CIDR server.
    pub fn store(&self) -> Option<Arc<Store>> {
        self.store.load_full()
    }

    /// The store, or a failure that names the nodes that have one.
    pub fn require_store(&self) -> Result<Arc<Store>, Failure> {
        self.store().ok_or_else(|| {
            if let Some(problem) = self.store_problem() {
                return Failure::new(problem).code("no-store");
            }
            let settings = self.settings();
            if settings.servers.contains(&self.node) {
                let moving = Failure::new(format!("the counts of {} are moving to another directory", self.node));
                return moving.hint("try again in a moment").code("no-store");
            }
            let servers = settings.servers.join(", ");
            let hint =
                if servers.is_empty() { "no configuration was applied yet".into() } else { format!("ask {servers}") };
            Failure::new(format!("{} keeps no counts", self.node)).hint(hint).code("no-store")
        })
    }

    /// Why this server has no store.
    pub fn store_problem(&self) -> Option<String> {
        self.problems.get(UNDELIVERED, STORE)
    }

    /// Applies settings. After an error the previous ones remain in use. Blocks on the disk, for minutes if
    /// the store moves to another file system; `stop` ends that.
    pub fn apply(&self, settings: Settings, stop: &dyn Fn() -> bool) -> Result<(), StoreDirError> {
        let _exclusive = locked(&self.opening);
        // Steps that can fail come before the counters and peers change.
        if settings.servers.contains(&self.node) {
            self.open_store(&settings, stop)?;
        } else {
            self.set_store_problem(None);
            if self.store.swap(None).is_some() {
                tracing::info!("no longer a CIDR server; the stored counts remain on disk");
            }
        }
        self.register_servers(&settings);
        self.peers.set_addresses(&settings);
        self.with_counters(|counters, now| {
            counters.configure(settings.interval_s(), settings.monitor_shapes(), now);
        });
        self.configure_alarms(&settings);
        // Before the settings are in use, because the readers of logs begin where these have ended.
        if self.settings().version.is_empty() {
            saved::restore(self, &settings);
        }
        self.forget_former_zones(&settings);
        self.settings.store(Arc::new(settings));
        self.reconfigured.notify_waiters();
        Ok(())
    }

    fn configure_alarms(&self, settings: &Settings) {
        let protected = settings.protected();
        self.configure_interfaces(settings, protected.clone());
        self.with_alarms(|alarms, now| {
            for block in alarms.running_with(&protected, now) {
                tracing::warn!(%block, "a block ends, because it has an address that is now protected");
            }
            alarms.configure(settings.alarms(), protected.blocks().to_vec(), &settings.cidr.blocked, now);
        });
    }

    /// The service of node `n1`, before its first configuration.
    #[cfg(test)]
    pub fn for_test(dir: &std::path::Path) -> Arc<Self> {
        let outbox = Outbox::open(&dir.join("outbox"), "n1").expect("a new outbox opens");
        let limits = QueryLimits { max_queries: 1, query_seconds: 1, query_rows: 1, query_memory_mib: 1 };
        Self::new("n1".into(), dir.into(), limits, outbox, Peers::new(None), Metrics::new("n1"))
    }

    /// Opens the store. Only a running daemon that has another store refuses the settings for a failure: blocking must
    /// not depend on the store.
    fn open_store(&self, settings: &Settings, stop: &dyn Fn() -> bool) -> Result<(), StoreDirError> {
        match store_dir::open(self, settings, stop) {
            Ok(()) => {
                self.set_store_problem(None);
                default_retention::note(self, settings);
            }
            Err(error) if self.store().is_none() || self.settings().version.is_empty() => {
                let remedy = if self.store().is_some() { "; `systemctl restart cidr` tries again" } else { "" };
                self.set_store_problem(Some(format!("{}{remedy}", Chain(&error))));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn set_store_problem(&self, problem: Option<String>) {
        if problem.is_some() && problem != self.store_problem() {
            tracing::error!(problem, "the store cannot be opened; windows wait for it in the outbox");
        }
        self.problems.set(UNDELIVERED, STORE, problem);
    }

    fn register_servers(&self, settings: &Settings) {
        let error = self.outbox.set_servers(&settings.servers).err();
        let problem = error.map(|error| format!("the outbox cannot register the servers: {}", Chain(&error)));
        self.problems.set(UNDELIVERED, SERVERS, problem);
    }

    /// Repeats what has failed on a missing or full disk. Blocks on the disk.
    pub fn retry_storage(&self, stop: &dyn Fn() -> bool) {
        let _exclusive = locked(&self.opening);
        if self.problems.get(UNDELIVERED, SERVERS).is_some() {
            self.register_servers(&self.settings());
        }
        // After a failed move, the former store is in use. Each attempt would copy it again, and stop its queries.
        if self.store_problem().is_none() || self.store().is_some() {
            return;
        }
        match self.open_store(&self.settings(), stop) {
            // Deliveries and maintenance continue.
            Ok(()) if self.store().is_some() => self.reconfigured.notify_waiters(),
            Ok(()) => {}
            Err(error) => self.set_store_problem(Some(Chain(&error).to_string())),
        }
    }

    /// Replaces the store; `None` while it moves.
    pub fn set_store(&self, store: Option<Arc<Store>>) -> Option<Arc<Store>> {
        self.store.swap(store)
    }

    /// Runs `work` with the counters locked, then queues the windows that ended.
    ///
    /// Every event waits for this lock, also on the threads that drive sockets and timers. `work` must not
    /// sort, and if it copies or scans all addresses of a window, it must do nothing else.
    pub fn with_counters<T>(&self, work: impl FnOnce(&mut Counters, Now) -> T) -> T {
        // A panic leaves counters that are wrong by one event at most.
        let mut counters = locked(&self.counters);
        let result = work(&mut counters, self.clock.now());
        let finished = counters.take_finished();
        if !finished.is_empty() {
            self.finished.push(finished);
        }
        result
    }

    /// [`Service::with_counters`] for work that adds events. After [`Service::finish`] they would be lost.
    pub fn count_events<T>(&self, work: impl FnOnce(&mut Counters, Now) -> T) -> Result<T, NotAccepted> {
        self.with_counters(
            |counters, now| {
                if counters.is_closed() { Err(NotAccepted::Stopping) } else { Ok(work(counters, now)) }
            },
        )
    }

    /// Waits until the disk keeps up with the events, for inputs that can refuse some. Blocks.
    pub fn wait_for_space(&self) -> Result<(), NotAccepted> {
        Ok(self.finished.wait_for_space(SPACE_TIMEOUT)?)
    }

    /// The number of durable epochs: events counted in an epoch below it are in the outbox.
    pub fn durable_epochs(&self) -> u64 {
        self.durable_epochs.load(Ordering::Acquire)
    }

    pub fn set_durable_epochs(&self, epochs: u64) {
        self.durable_epochs.fetch_max(epochs, Ordering::AcqRel);
    }

    /// Ends all windows and closes their queue. Later events are refused.
    pub fn finish(&self) {
        self.with_counters(|counters, _| counters.close());
        self.finished.close();
    }

    /// Puts the new content of a list into use that was not accepted. Blocks on the disk.
    pub fn accept_list(&self, name: &str) -> bool {
        let _exclusive = locked(&self.opening);
        let mut settings = Settings::clone(&self.settings());
        let is_accepted = settings.lists.accept(name, &self.data, self.wall_clock());
        if is_accepted {
            self.configure_alarms(&settings);
            self.settings.store(Arc::new(settings));
        }
        is_accepted
    }

    /// This node's count of a block in the last `last_s` seconds. Blocks for a time proportional to the
    /// number of addresses.
    pub fn count_local_blocking(&self, series: &str, block: &Block, last_s: u64) -> Result<i64, Failure> {
        // The caller says that the series is unknown, whatever time it asked for.
        if !self.has_series(series) {
            return Ok(0);
        }
        let query = self.with_counters(|counters, now| counters.query(series, block, last_s, now));
        let query = query.map_err(|error| Failure::of(&error).code("too-far-back"))?;
        Ok(query.map(|query| query.evaluate()).unwrap_or_default())
    }

    /// [`Service::count_local_blocking`] on the blocking pool.
    pub async fn count_local(self: &Arc<Self>, series: &str, block: &Block, last_s: u64) -> Result<i64, Failure> {
        let (service, series, block) = (self.clone(), series.to_owned(), *block);
        blocking_command(move || service.count_local_blocking(&series, &block, last_s)).await
    }

    /// The count of this node alone, as a result for clients.
    pub async fn count_of_this_node(
        self: &Arc<Self>,
        series: &str,
        block: &Block,
        last_s: u64,
    ) -> Result<Count, Failure> {
        let count = self.count_local(series, block, last_s).await?;
        let unknown = if self.has_series(series) { None } else { Some(self.unknown_series(series)) };
        Ok(Count { count, nodes: BTreeMap::from([(self.node.clone(), count)]), missing: BTreeMap::new(), unknown })
    }

    /// The same count over the whole cluster. All nodes are queried concurrently.
    pub async fn count(self: &Arc<Self>, series: &str, block: &Block, last_s: u64) -> Result<Count, Failure> {
        let own = self.count_local(series, block, last_s).await?;
        let PeerCounts { mut nodes, missing, is_known } = self.peers.count(series, block, last_s).await;
        nodes.insert(self.node.clone(), own);
        let count = nodes.values().copied().fold(0, i64::saturating_add);
        let unknown = if is_known || self.has_series(series) { None } else { Some(self.unknown_series(series)) };
        Ok(Count { count, nodes, missing, unknown })
    }

    /// True if this node has counted, stored or configured the series.
    pub fn has_series(&self, series: &str) -> bool {
        self.settings().cidr.series.contains_key(series)
            || self.with_counters(|counters, _| counters.has_series(series))
            || self.store().is_some_and(|store| store.available().iter().any(|(name, ..)| name == series))
    }

    fn unknown_series(&self, series: &str) -> UnknownSeries {
        let stored = self.store().map(|store| store.available()).unwrap_or_default();
        let counted = self.with_counters(|counters, _| counters.monitor_shapes());
        let known = stored.iter().map(|(name, ..)| name.as_str()).chain(counted.keys().map(String::as_str));
        UnknownSeries { series: series.into(), nearest: nearest(series, known).map(str::to_owned) }
    }

    /// Removes an address from this node's counters.
    pub fn remove_local(&self, series: &str, address: Address) {
        self.with_counters(|counters, now| counters.remove(series, address, now));
    }

    /// Removes an address from all nodes' counters. Returns the nodes that could not be reached, with the
    /// reason.
    pub async fn remove(&self, series: &str, address: Address) -> BTreeMap<String, String> {
        self.remove_local(series, address);
        self.peers.remove(series, address).await
    }

    /// The wall clock, which queries such as `since 2h` refer to.
    pub fn wall_clock(&self) -> Timestamp {
        self.clock.now().wall
    }
}

/// Runs a command's work that blocks (disk, locks, long computations) on the blocking pool.
pub async fn blocking_command<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    blocking(work).await.unwrap_or_else(|error| Err(Failure::of(&error)))
}
