//! The daemon around the core: threads, sockets, files, and the order in which they start and stop.
//!
//! | thread | task | never |
//! |---|---|---|
//! | `vip-engine` | the event loop around the core, datagrams, durable state | waits for anything but its socket and its pipe |
//! | `vip-fence` | opens the kernel's fence for each lease | |
//! | `vip-packer` | packs and unpacks tables, reports and replies about many addresses | blocks the event loop |
//! | `vip-installer` | adds and removes addresses | blocks the event loop |
//! | `vip-announcer` | announces addresses on the segment | blocks the installer |
//! | `vip-watcher` | follows the kernel's notifications, and compares the state periodically | |
//! | `vip-prober` | duplicate address detection before the first installation of an address | |
//! | `vip-reach` | checks whether clients get an answer from this node | |
//! | `vip-network` | with `no_quorum = "probe"`: checks whether the network is alive | |
//! | `vip-history` | writes the history to disk | blocks a caller |
//! | tokio | configuration, commands, checks, hooks | is needed for a failover |
//!
//! `engine` is the event loop. `peers` connects it to the other members, `health` reports what this node can serve,
//! `addresses` carries out its decisions, and `status` answers operators.
//!
//! Before the first packet is sent, the addresses of earlier processes are removed and the fence is closed.
//! After the last one, all addresses have been handed over, or the guard removes them.

pub mod addresses;
pub mod engine;
mod former_group;
pub mod health;
mod hold;
pub mod inbox;
pub mod node_config;
pub mod peers;
pub mod status;
pub mod store;
pub mod writer;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use duravip_core::envelope::{Envelope, Key};
use duravip_core::{Event, Incarnation, Member, Startup};
use ec_daemon::control::{Server, ServerOptions};
use ec_daemon::http_server::MetricsOptions;
use ec_daemon::identity::ReloadingIdentity;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::subscription::{Daemon, DaemonOptions, Reporter, Snapshot, Subscription, Version, Wanted};
use ec_wire::error::Chain;
use jiff::Timestamp;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::addresses::announcer::Announcer;
use self::addresses::guard::Guard;
use self::addresses::hooks::outcomes::Outcomes;
use self::addresses::hooks::tenures::Tenures;
use self::addresses::hooks::{HookContext, Hooks};
use self::addresses::installer::{InstalledAddresses, Installer, InstallerContext};
use self::addresses::lease::Lease;
use self::addresses::prober::Prober;
use self::addresses::watcher::{Watcher, WatcherInput};
use self::engine::{Engine, Pending, StableSince, Workers};
use self::health::checks::Checks;
use self::health::owner_checks::Holdings;
use self::health::ports::Ports;
use self::health::reach::Reach;
use self::inbox::{Inbox, Input, inbox};
use self::node_config::{NodeConfig, NodeConfigError};
use self::peers::key_exchange::KeyExchange;
use self::peers::known_keys::MemberKeys;
use self::peers::members::Endpoints;
use self::peers::resolver::{PeerResolver, Resolved};
use self::peers::roster::Roster;
use self::peers::transport::Transport;
use self::status::control::ControlService;
use self::status::history::History;
use self::status::metrics::Metrics;
use self::status::readiness::Readiness;
use self::status::troubles::Troubles;
use self::store::Store;
use crate::effects::address_manager::AddressManager;
use crate::effects::fence::Fence;
use crate::sys;

pub const PROGRAM: &str = "duravip";
/// Queue limit for queries of other daemons, which people trigger. Surplus queries are dropped and repeated
/// by the sender.
const QUERIES: usize = 16;
/// A planned shutdown gives up after this time without progress: there is time for an election, and possibly
/// no member is left to take over. While addresses are being handed over it takes as long as needed; the
/// kernel needs 10 s to remove 10,240 IPv6 addresses.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn wall_clock_ms() -> u64 {
    Timestamp::now().as_millisecond() as u64
}

/// Runs the daemon until a shutdown is requested, and hands all addresses over before it returns. A witness
/// may vote in another subcluster.
pub async fn run(
    options: &DaemonOptions,
    votes_in: Option<String>,
    metrics: MetricsOptions,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    abort_on_thread_panic();
    // Includes the layers of other members: the leader must know every address.
    let wanted = Wanted::documents([node_config::DOCUMENT, "cluster.toml"]).of_all_nodes();
    let daemon = options.open(PROGRAM, wanted, shutdown).await?;
    ec_daemon::relocation::stop_daemon_on_move(&daemon, options, shutdown);
    let Daemon { node, subcluster, data, identity, cluster_key, mut subscription, lock, .. } = daemon;
    if let Some(subcluster) = subcluster.filter(|_| votes_in.is_none()) {
        former_group::forget(&data, &subcluster);
    }
    let credentials = match (cluster_key, identity) {
        (Some(key), _) => Credentials::Shared(Key::new(*key.as_bytes())),
        (None, Some(identity)) => Credentials::Identity(identity),
        (None, None) => bail!(
            "nothing authenticates this member to the others: give --cluster-key FILE, or --identity DIR with the node's identity"
        ),
    };
    let metrics_server = metrics.bind().await?;
    let readiness = Readiness::default();
    let control = Server::bind(&ServerOptions::new(PROGRAM, &node))?;
    let router = subscription.add_commands(status::control::router(&readiness), shutdown);
    shutdown.spawn(control.serve(router, shutdown.token()));
    ec_daemon::os::service_manager::notify_ready();
    let reader = ConfigReader { votes_in };
    let Some(first) = reader.first_config(&mut subscription, &readiness).await else { return Ok(()) };
    let first = Arc::new(first);
    let mut versions = subscription.versions();
    let mut running = start(&node, &data, credentials, first, subscription.reporter(), &readiness, shutdown).await?;
    readiness.finish(running.control_service.clone());
    let metrics = running.control_service.metrics.clone();
    let order = ec_daemon::os::node_orders::Order::metrics(&ec_daemon::os::node_files::config_dir(), &node, PROGRAM);
    shutdown.spawn(ec_daemon::http_server::serve_metrics(
        metrics_server,
        order,
        move || metrics.render(),
        shutdown.token(),
    ));
    loop {
        tokio::select! {
            snapshot = subscription.next() => match snapshot {
                Some(snapshot) => running.reconfigure(&reader, snapshot).await,
                None => break,
            },
            changed = versions.changed() => match changed {
                Ok(()) => running.advance_version(&mut versions),
                Err(_) => break,
            },
            // Members of this subcluster have them from their own configuration.
            Ok(()) = running.endpoints.changed() => running.learn_endpoints(),
            () = running.ended.cancelled() => bail!("the event loop has ended"),
        }
    }
    running.leave(shutdown).await;
    let _ = shutdown.drain(Duration::from_secs(5)).await;
    Checks::save(&running.checks, &running.control_service.troubles);
    running.control_service.history.flush(Duration::from_secs(1));
    drop(lock);
    Ok(())
}

/// Aborts the process if one of its threads panics. Without that thread it would hold addresses and do
/// nothing for them; the guard, the service manager and the other members handle a dead process.
fn abort_on_thread_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        if std::thread::current().name().is_some_and(|name| name.starts_with("vip-")) {
            std::process::abort();
        }
    }));
}

struct ConfigReader {
    /// The subcluster in which this witness votes, if it is not its own.
    votes_in: Option<String>,
}

impl ConfigReader {
    /// The first valid configuration; `None` if the shutdown comes first.
    async fn first_config(&self, subscription: &mut Subscription, readiness: &Readiness) -> Option<NodeConfig> {
        while let Some(snapshot) = subscription.next().await {
            match self.read(&snapshot) {
                Ok(config) => {
                    snapshot.applied().await;
                    readiness.set_waiting(None);
                    return Some(config);
                }
                Err(error) => {
                    readiness.set_waiting(Some(format!("its configuration is refused: {}", Chain(&error))));
                    snapshot.refused(Chain(&error)).await;
                }
            }
        }
        None
    }

    fn read(&self, snapshot: &Snapshot) -> Result<NodeConfig, NodeConfigError> {
        node_config::read(&snapshot.conf()?, snapshot.version(), self.votes_in.as_deref())
    }
}

/// What authenticates this member to the others.
enum Credentials {
    /// The cluster key, shared by all members.
    Shared(Key),
    /// Pairwise keys, derived with this identity.
    Identity(Arc<ReloadingIdentity>),
}

/// A random key for members with which no key has been derived yet: it rejects all their messages.
fn random_key() -> anyhow::Result<Key> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| anyhow::anyhow!("no random numbers: {error}"))?;
    Ok(Key::new(key))
}

/// The running daemon.
struct Running {
    inbox: Inbox,
    config: watch::Sender<Arc<NodeConfig>>,
    next: Arc<Mutex<WatcherInput>>,
    witness: bool,
    checks: Arc<Mutex<Checks>>,
    ended: CancellationToken,
    control_service: ControlService,
    /// What the leader of another subcluster has sent to this witness.
    endpoints: watch::Receiver<Endpoints>,
}

async fn start(
    node: &str,
    data: &std::path::Path,
    credentials: Credentials,
    config: Arc<NodeConfig>,
    subscription: Reporter,
    readiness: &Readiness,
    shutdown: &Shutdown,
) -> anyhow::Result<Running> {
    let store = Store::in_dir(data);
    let stored = store.load()?;
    let roster = Roster::open(data, &stored.as_ref().map(|stored| stored.electorate.all_voters()).unwrap_or_default());
    let metrics = Metrics::new(node);
    let history = History::open(data).context("the history cannot be opened")?;
    let (inbox, inputs) = inbox()?;
    let witness = config.core.spec.members.get(&config.me).is_some_and(|member| member.witness);
    let (troubles, holdings) = (Troubles::default(), Holdings::default());
    let mut resolver = PeerResolver::in_dir(data);
    let socket = peers::endpoint::bind(&config, &mut resolver, readiness, &history, shutdown).await?;
    readiness.set_waiting(None);
    if let Err(error) = sys::lock_memory() {
        tracing::debug!(%error, "memory is not locked");
    }
    let (workers, lease, next) = if witness {
        (None, Lease::start(None)?, Arc::default())
    } else {
        start_workers(&config, &inbox, &history, &metrics, &holdings, &troubles)?
    };
    let tenures = load_tenures(data, &troubles);
    let unfinished = tenures.open.values().cloned().collect();
    let context = HookContext {
        node: node.into(),
        inbox: inbox.clone(),
        history: history.clone(),
        metrics: metrics.clone(),
        troubles: troubles.clone(),
        processes: workers.as_ref().map(|workers| workers.guard.hook_processes()).transpose()?,
    };
    let outcomes = Outcomes::load(data, &config.core.hooks);
    let last_outcomes = outcomes.all.clone();
    let hooks = Hooks::start(shutdown.tracker(), config.clone(), tenures, outcomes, context);
    if !resolver.recall(&config) {
        resolver.resolve(&config).await;
    }
    let last_incarnation = stored.as_ref().map_or(0, |stored| stored.incarnation.0);
    let incarnation = Incarnation(wall_clock_ms().max(last_incarnation + 1));
    let seed = config.me.0 ^ incarnation.0 ^ u64::from(std::process::id());
    let startup = Startup { me: config.me, stored, incarnation, config: config.core.clone(), seed };
    let (member, mut actions) = Member::with_tenures(sys::now(), startup, unfinished, &last_outcomes);
    let duravip_core::Action::Persist(first) = actions.remove(0) else { anyhow::bail!("the core has no first state") };
    let writer = tokio::task::block_in_place(|| writer::Writer::start(store, first, inbox.clone(), history.clone()))?;
    let local_address = socket.local_addr()?;
    let (key, identity) = match credentials {
        Credentials::Shared(key) => (key, None),
        Credentials::Identity(identity) => (random_key()?, Some(identity)),
    };
    let mut transport = Transport::new(socket, Envelope::new(config.me, member.incarnation(), key))?;
    transport.derives_keys = identity.is_some();
    transport.set_peers(sys::now(), roster.endpoints().into_iter().chain(resolver.all()).collect());
    let (queries, query_receiver) = mpsc::channel(QUERIES);
    let now = sys::now();
    let since = Arc::new(Mutex::new(StableSince { view: now, config: now, owners: now }));
    let ended = CancellationToken::new();
    let debug = Arc::new(AtomicBool::new(false));
    let checks = Checks::start(config.clone(), data, holdings.clone(), inbox.clone());
    let (configs, config_receiver) = watch::channel(config.clone());
    let control_service = ControlService {
        uptake: status::uptake::Uptake::at_start(),
        node: node.into(),
        inbox: inbox.clone(),
        config: config_receiver,
        subscription,
        history: history.clone(),
        metrics: metrics.clone(),
        lease: lease.clone(),
        checks: checks.clone(),
        since: since.clone(),
        debug: debug.clone(),
        data: data.to_owned(),
        troubles: troubles.clone(),
        onsets: Arc::default(),
        roster: roster.clone(),
    };
    shutdown.spawn(control_service.clone().answer_queries(query_receiver));
    let (learned, learned_endpoints) = watch::channel(Endpoints::new());
    if config.core.external_witness {
        shutdown.spawn(peers::members::follow(control_service.clone(), learned, ended.clone()));
    }
    // Not stopped by the first signal: the next owner may still have to be resolved.
    let (endpoints, known_endpoints) = watch::channel(resolver.all());
    let (own_address, listening) = watch::channel(local_address);
    let resolved = Resolved { endpoints, own_address, inbox: inbox.clone() };
    tokio::spawn(resolver.run(control_service.config.clone(), resolved, ended.clone()));
    tokio::spawn(roster.follow(control_service.config.clone(), known_endpoints.clone()));
    if let Some(identity) = identity {
        let listener = peers::key_exchange::listen(local_address)
            .await
            .with_context(|| format!("cannot listen on {local_address} (TCP)"))?;
        let config = control_service.config.clone();
        let exchange = KeyExchange {
            identity,
            config,
            endpoints: known_endpoints,
            listening,
            inbox: inbox.clone(),
            member_keys: Arc::new(MemberKeys::open(data)),
            no_key: random_key()?,
            watchers: Arc::default(),
        };
        // Not stopped by the first signal: the handover needs these keys.
        tokio::spawn(exchange.run(listener, ended.clone()));
    }
    if !witness {
        tokio::spawn(shutdown.token().run_until_cancelled_owned(hold::Hold::open(control_service.clone()).run()));
        let ports = Ports::open(control_service.clone(), holdings.clone());
        tokio::spawn(shutdown.token().run_until_cancelled_owned(ports.run()));
        tokio::spawn(shutdown.token().run_until_cancelled_owned(health::vouchers::exchange(control_service.clone())));
    }
    let engine = Engine {
        member,
        transport,
        packer: peers::packer::Packer::start(inbox.clone())?,
        writer,
        inputs,
        workers,
        hooks,
        holdings,
        troubles,
        lease,
        history,
        metrics,
        names: config.names.clone(),
        queries,
        since,
        debug,
        ended: ended.clone(),
        pending: Pending::default(),
    };
    std::thread::Builder::new().name("vip-engine".into()).spawn(move || engine.run(actions))?;
    tracing::info!(node, "duravip runs");
    Ok(Running { inbox, config: configs, next, witness, checks, ended, control_service, endpoints: learned_endpoints })
}

/// A damaged file does not keep the node from serving.
fn load_tenures(data: &std::path::Path, troubles: &Troubles) -> Tenures {
    let mut tenures = Tenures::in_dir(data);
    if let Err(error) = tenures.load() {
        let warning = format!("the hook released has not run for the addresses of the last run: {}", Chain(&error));
        troubles.set("lost-tenures", Some(warning));
    }
    tenures
}

type StartedWorkers = (Option<Workers>, Lease, Arc<Mutex<WatcherInput>>);

/// Starts the threads that change the node's network state, after removing the addresses of earlier processes
/// and closing the fence.
fn start_workers(
    config: &Arc<NodeConfig>,
    inbox: &Inbox,
    history: &History,
    metrics: &Metrics,
    holdings: &Holdings,
    troubles: &Troubles,
) -> anyhow::Result<StartedWorkers> {
    let needs = "addresses are managed with CAP_NET_ADMIN and CAP_NET_RAW";
    // Remove leftovers before the fence of their process is replaced: in between there is none.
    let mut address_manager = AddressManager::open().context(needs)?;
    if !address_manager.keeps_marks().context(needs)? {
        bail!(
            "this kernel does not keep what marks an address as ours (Linux 4.18 does), so it could not be removed again"
        );
    }
    let left = address_manager.clear().context(needs)?;
    let mut fence = Fence::open().and_then(|mut fence| fence.create().map(|()| fence));
    if left > 0 {
        history.record("leftovers", format!("{left} addresses of an earlier run taken off"));
    }
    if let Err(error) = &mut fence {
        let warning = format!(
            "no kernel fence ({error}): a daemon that hangs answers until its guard has taken the addresses off"
        );
        troubles.set("fence", Some(warning));
    }
    let fence = fence.ok();
    if fence.as_ref().is_some_and(|fence| !fence.filters_outgoing) {
        let warning =
            "this kernel filters no outgoing packets (Linux 5.16 does): a node without a lease may still send".into();
        troubles.set("outgoing-fence", Some(warning));
    }
    let lease = Lease::start(fence.is_some().then(Fence::open).transpose()?)?;
    let installed = InstalledAddresses::default();
    let guard = Guard::start(fence.is_some()).context("the guard cannot be started")?;
    let announcer = Announcer::start(installed.clone(), lease.clone(), metrics.clone())?;
    let installer = Installer::start(InstallerContext {
        address_manager: AddressManager::open()?,
        installed: installed.clone(),
        inbox: inbox.clone(),
        unfenced: fence.is_none(),
        announcer: announcer.clone(),
        holdings: holdings.clone(),
        metrics: metrics.clone(),
        history: history.clone(),
    })?;
    let prober = Prober::start(lease.clone(), inbox.clone(), history.clone())?;
    let reach = Reach::start(config.clone(), installed.clone(), announcer.clone(), inbox.clone(), history.clone())?;
    if !reach.may_announce() {
        let warning =
            "this node may not announce addresses (CAP_NET_RAW): it gets them only if no other node can serve".into();
        troubles.set("announcements", Some(warning));
    }
    prober.configure(config.clone());
    let next = Arc::<Mutex<WatcherInput>>::default();
    let watcher = Watcher {
        address_manager,
        fence,
        installed,
        installer: installer.clone(),
        announcer: announcer.clone(),
        lease: lease.clone(),
        renewals: guard.renewals(),
        reach,
        inbox: inbox.clone(),
        history: history.clone(),
        metrics: metrics.clone(),
        next: next.clone(),
    };
    watcher.start(config.clone()).context("the node's addresses cannot be watched")?;
    Ok((Some(Workers { installer, announcer, prober, guard }), lease, next))
}

impl Running {
    async fn reconfigure(&mut self, reader: &ConfigReader, snapshot: Snapshot) {
        self.control_service.note_change().await;
        let config = match reader.read(&snapshot) {
            Ok(config) => Arc::new(config.with_members(&self.endpoints.borrow())),
            Err(error) => {
                if matches!(error, NodeConfigError::NotMember(_) | NodeConfigError::Excluded(_)) {
                    self.retire(reader, &snapshot);
                }
                return snapshot.refused(Chain(&error)).await;
            }
        };
        let witness = config.core.spec.members.get(&config.me).is_some_and(|member| member.witness);
        if witness != self.witness {
            let reason = "a change of this node's witness role requires a restart of duravip";
            return snapshot.refused(reason).await;
        }
        self.apply(config);
        snapshot.applied().await;
    }

    /// Helps the others to adopt a configuration that no longer has this node. It serves until they have.
    fn retire(&mut self, reader: &ConfigReader, snapshot: &Snapshot) {
        let Ok(conf) = snapshot.conf() else { return };
        let subcluster = reader.votes_in.as_deref().unwrap_or(conf.subcluster());
        let config = self.config.borrow().retired(snapshot.version(), conf.cluster().members_of(subcluster));
        self.apply(Arc::new(config));
    }

    fn learn_endpoints(&mut self) {
        let before = self.config.borrow().clone();
        let config = (*before).clone().with_members(&self.endpoints.borrow_and_update());
        if config.peers != before.peers {
            let detail = format!("their leader names members at {}", config.endpoints());
            self.control_service.history.record("members", detail);
            self.apply(Arc::new(config));
        }
    }

    /// Applies a new version that changes nothing for this node.
    fn advance_version(&mut self, versions: &mut watch::Receiver<Option<Version>>) {
        let version = versions.borrow_and_update().clone();
        let config = version.and_then(|version| self.config.borrow().at(&version));
        if let Some(config) = config {
            self.apply(Arc::new(config));
        }
    }

    fn apply(&mut self, config: Arc<NodeConfig>) {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner).configure(config.clone());
        self.config.send_replace(config.clone());
        if self.witness {
            self.inbox.send(Input::Config(config));
        } else {
            // The watcher passes the configuration on, once the fence protects its new addresses.
            self.next.lock().unwrap_or_else(PoisonError::into_inner).config = Some(config);
        }
    }

    /// How long hooks may keep a handover from making progress: up to three follow each other.
    fn longest_hooks(&self) -> Duration {
        let longest = self.config.borrow().core.hooks.bindings.iter().map(|binding| binding.hook.timeout).max();
        longest.unwrap_or_default().saturating_mul(3)
    }

    /// Hands all addresses over. Waits while there is progress, or until a second signal.
    async fn leave(&self, shutdown: &Shutdown) {
        self.inbox.event(Event::Leave);
        let mut progress = Progress::new(Instant::now());
        let left = loop {
            tokio::select! {
                () = self.ended.cancelled() => break true,
                () = shutdown.forced() => break false,
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    let metrics = &self.control_service.metrics;
                    if metrics.hooks_running.get() > 0 {
                        progress.patience = HANDOVER_TIMEOUT.max(self.longest_hooks());
                    }
                    if progress.stalled(metrics.held.get(), Instant::now()) {
                        break false;
                    }
                }
            }
        };
        if !left {
            tracing::warn!("some addresses could not be handed over in time");
            self.inbox.send(Input::Stop);
            let _ = tokio::time::timeout(Duration::from_secs(1), self.ended.cancelled()).await;
        }
        self.next.lock().unwrap_or_else(PoisonError::into_inner).ended = true;
        if left && !self.witness {
            // No address is left that the fence would have to block.
            let removed = Fence::open().and_then(|mut fence| fence.remove());
            if let Err(error) = removed {
                tracing::warn!(%error, "the fence cannot be removed; it stays closed");
            }
        }
    }
}

/// The progress of a planned shutdown.
struct Progress {
    least: i64,
    since: Instant,
    patience: Duration,
}

impl Progress {
    fn new(now: Instant) -> Self {
        Self { least: i64::MAX, since: now, patience: HANDOVER_TIMEOUT }
    }

    /// Whether the handover has made no progress for too long.
    fn stalled(&mut self, held: i64, now: Instant) -> bool {
        if held < self.least {
            (self.least, self.since) = (held, now);
        }
        now.duration_since(self.since) >= self.patience
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn a_handover_continues_while_it_makes_progress() {
        let start = Instant::now();
        let mut progress = Progress::new(start);
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        for second in 0..100 {
            assert!(!progress.stalled(10_240 - second as i64, at(second)), "after {second} s");
        }
        assert!(!progress.stalled(10_200, at(105)), "some came back, and some time is left");
        assert!(progress.stalled(10_141, at(109)));
        // Nothing to hand over, and no confirmation.
        let mut progress = Progress::new(start);
        assert!(!progress.stalled(0, at(9)) && progress.stalled(0, at(19)));
    }

    /// Not a test of its own: the next test runs it in a separate process.
    #[test]
    #[ignore = "child process"]
    fn a_thread_panics() {
        abort_on_thread_panic();
        // Panics of other threads do not abort the process.
        let other = std::thread::Builder::new().name("other".into()).spawn(|| panic!("on purpose")).unwrap();
        assert!(other.join().is_err());
        println!("lives");
        let ours = std::thread::Builder::new().name("vip-test".into()).spawn(|| panic!("on purpose")).unwrap();
        let _ = ours.join();
        println!("lives on");
    }

    #[test]
    fn a_thread_panic_aborts_the_process() {
        let ended = tiers::child("daemon::tests::a_thread_panics").output().unwrap();
        let output = String::from_utf8_lossy(&ended.stdout);
        assert!(output.contains("lives") && !output.contains("lives on"), "{output}");
        assert_eq!(ended.status.signal(), Some(libc::SIGABRT));
    }
}
