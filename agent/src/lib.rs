//! The node agent: keeps this node's working copy at the node's target, and the services of `agent.toml` in
//! step with it.
//!
//! The agent watches the target and falls back to polling. It survives the loss of every server, because all
//! that it needs is on disk. Node-local files (`boot.toml`, `agent.toml`) decide what it runs, and whether the
//! repository may declare services too.
//!
//! One loop ([`event_loop`]) handles every event: a new target, a signal, a changed file, a timer. After each,
//! [`agent_core`] decides what is due, and [`effects`] does it. That runs the commands of [`services`], and has
//! [`install`] put their files in place. [`control`] answers the requests of operators.

mod address;
mod closing;
mod condition;
mod config;
mod control;
mod damage;
mod downloads;
mod drift;
mod effects;
mod epoch;
mod event_loop;
mod facts;
pub mod fault;
mod follow;
mod gatekeeper;
mod install;
mod left;
mod older_servers;
mod pool;
mod renewal;
mod report;
mod rescue;
mod servers;
mod services;
#[cfg(test)]
mod simulation;
mod states;
mod stop;
mod with_spare;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_daemon::client::ApiClient;
use ec_daemon::continuity::TargetGuard;
use ec_daemon::delegation::{ApiUplink, Delegate};
use ec_daemon::http_server::{MetricsError, serve_metrics};
use ec_daemon::identity::{IdentityError, ReloadingIdentity};
use ec_daemon::os::service_manager;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::os::watch_dir::{DirWatch, WatchError};
use ec_daemon::proxy::{self, ProxyError};
use ec_daemon::relocation;
use ec_lock::{DirLock, LockError, Owner};
use ec_wire::error::Chain;
use repos::worktree::WorktreeError;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use ec_client::client::ConfigClient;
use ec_client::linked_agent::{LinkedAgent, Options, RunError};
use ec_client::local_agent::AgentStatus;

use config::Config;
use control::revert::{self};
use control::trial::{self};
use control::{Commands, metrics};
use effects::driver::system_clock;
use effects::stored::LedgerFiles;
use effects::uplink::Uplink;
use effects::{Machine, Shared};
use epoch::SeenEpoch;
use event_loop::EventLoop;
use install::Installer;
use report::Reporter;
use servers::Cluster;
use services::command::TERM_GRACE;
use services::health::{self, Watcher};
use services::leftover;
use services::turns::Turns;
use stop::Stop;

pub use services::isolate;

/// The agent's entry points, which the binary passes to the command line.
pub const LINKED: LinkedAgent = LinkedAgent {
    run: |options, shutdown| Box::pin(async { Ok(run(options, shutdown).await?) }),
    search: install::adopt_locally::search,
    write: install::adopt_locally::write,
};

/// Why the agent cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    Config(#[from] config::ConfigError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    /// Another agent runs with this data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("the certificate in {identity} is of node {certified}, not {configured}", identity = .identity.display())]
    OtherNode { identity: PathBuf, certified: String, configured: String },
    #[error("boot.toml says that this node is in subcluster {configured}, its certificate says {certified}")]
    OtherSubcluster { configured: String, certified: String },
    #[error("cannot create a client for the servers")]
    Client(#[source] ec_wire::ClientError),
    /// The working copy cannot be used, and a retry would not change that.
    #[error(transparent)]
    Worktree(#[from] WorktreeError),
    #[error("cannot read the agent's state")]
    Record(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Metrics(#[from] MetricsError),
    /// The data directory, the working copy's parent or the control socket cannot be made.
    #[error("cannot start")]
    Start(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl From<AgentError> for RunError {
    fn from(error: AgentError) -> RunError {
        match error {
            AgentError::Worktree(error) => RunError::Worktree(error),
            other => RunError::Other(Box::new(other)),
        }
    }
}

/// Runs the agent until `shutdown` is triggered. An update that is running then may still end; if it takes
/// too long, the next start resumes it.
pub async fn run(options: Options, shutdown: Shutdown) -> Result<(), AgentError> {
    // Watched before they are read, so that no change is missed in between.
    let files = watch_files(&options.config);
    let config = Config::load(&options.config)?;
    let identity = ReloadingIdentity::load(&options.identity)?;
    let node = verify_node(&options, &config, &identity)?;
    let data = options.data.clone().unwrap_or_else(|| PathBuf::from("/var/lib/eccluster/agent").join(&node));
    ec_daemon::os::files::create_dirs(&data, 0o700).map_err(|error| AgentError::Start(Box::new(error)))?;
    let _lock = acquire(&data, &node).await?;
    left::make_way(&options.wc).map_err(|error| AgentError::Start(Box::new(error)))?;
    leftover::end(&data, &options.wc, TERM_GRACE).await;
    health::end_leftovers(&data, &options.wc).await;
    let subcluster = identity.current().peer().subcluster.clone();
    let local = config.services.iter().map(|service| service.name.clone()).collect();
    if LedgerFiles::may_be_of_released_agent(&data) {
        install::remove_outdated_spare(&data).map_err(|error| AgentError::Record(Box::new(error)))?;
    }
    let mut ledger =
        LedgerFiles::open(&data, system_clock(), local).map_err(|error| AgentError::Record(Box::new(error)))?;
    effects::moved::follow(&data, &mut ledger, &subcluster).map_err(|error| AgentError::Record(Box::new(error)))?;
    let installer = Installer::open(&data, &[&options.config, &options.identity, &options.wc])
        .map_err(|error| AgentError::Record(Box::new(error)))?;
    let installer = Arc::new(Mutex::new(installer));
    if let Some(setting) = config.proxy(options.proxy.as_ref(), &options.config) {
        proxy::set(setting.load_at_start()?);
    }
    let client = ApiClient::as_node(config.servers(&options.servers, &options.config)?, Arc::clone(&identity))
        .map_err(AgentError::Client)?;
    // The second file is for `eccfg` on this machine.
    let client =
        client.learning_servers([&data, &options.identity].map(|dir| dir.join(ec_daemon::client::SERVERS_FILE)).into());

    let stop = shutdown.token();
    config.template_limits().apply();
    let (poll, polls) = watch::channel(config.boot.poll.get());
    let retries = Arc::new(Notify::new());
    let seen = SeenEpoch::open(&data, &identity.current().peer().cluster_id);
    let (sender, mut delegated) = mpsc::channel(DELEGATED_QUEUE);
    let requests = follow::Requests { retry: Arc::clone(&retries), commands: sender };
    let (reporter, reporting) = Reporter::new(client.clone(), node.clone(), &data);
    let guard = TargetGuard::open(client.clone(), &node, PROGRAM, &data);
    let gatekeeper = gatekeeper::Gatekeeper::new(client.clone(), guard, reporter.clone(), subcluster.clone());
    let (targets, outage, following) =
        follow::follow(client.clone(), &node, seen, gatekeeper, polls, requests, stop.clone());
    reporter.declare(&config::declarations(&config.services, config.boot.managed));
    let environment = health::Environment {
        node: node.clone(),
        wc: options.wc.clone(),
        data: data.clone(),
        reporter: reporter.clone(),
        turns: Turns::default(),
        stop: Stop::new(&shutdown),
        versions: Default::default(),
    };
    let mut watcher = Watcher::new(environment);
    // A managed node knows its services once it has opened the working copy.
    if !config.boot.managed {
        watcher.watch(&config.services);
    }
    shutdown.spawn(reporting);
    shutdown.spawn(announce_stop(reporter.clone(), stop.clone()));
    shutdown.spawn(ec_daemon::program_trust::follow(PROGRAM.into(), Arc::clone(&identity), stop.clone()));
    if let Some(report) = &ledger.record().report {
        // The last run may have ended before a server received it.
        reporter.send(report.clone(), ledger.ledger().reported_partial());
    }
    // After that report, from which the gatekeeper knows what the node runs.
    shutdown.spawn(following);
    shutdown.spawn(renewal::run(Arc::clone(&identity), client.clone(), targets.clone(), stop.clone()));
    shutdown.spawn(renewal::share_ca(Arc::clone(&identity), options.wc.clone(), stop.clone()));
    relocation::stop_on_move(Arc::clone(&identity), subcluster.clone(), None, &shutdown);
    let mut successor = pool::watch(&options, client.clone(), outage.clone(), &shutdown);

    let status = AgentStatus {
        node: node.clone(),
        report: reporter.shown(ledger.record().report.as_ref()),
        ..AgentStatus::default()
    };
    let status = Arc::new(Mutex::new(status));
    let updates = Arc::new(Notify::new());
    let socket = ec_daemon::control::Server::bind(&ec_daemon::control::ServerOptions::new(PROGRAM, &node))
        .map_err(|error| AgentError::Start(Box::new(error)))?;
    let metrics = metrics::Metrics::new(&node, Arc::clone(&status), outage.clone());
    let order = ec_daemon::os::node_orders::Order::metrics(&options.config, &node, PROGRAM);
    shutdown.spawn(serve_metrics(options.metrics.bind().await?, order, move || metrics.render(), stop.clone()));
    let facts = Arc::new(facts::Gatherer {
        node: node.clone(),
        wc: options.wc.clone(),
        config: options.config.clone(),
        subcluster: subcluster.clone(),
        status: Arc::clone(&status),
        outdated: Mutex::default(),
    });
    tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&facts).watch()));
    let commands = Commands {
        facts: Arc::clone(&facts),
        status: Arc::clone(&status),
        outage,
        outbox: reporter.subscribe(),
        updates: Arc::clone(&updates),
        retries: Arc::clone(&retries),
        shutdown: shutdown.clone(),
        wc: options.wc.clone(),
        subcluster: subcluster.clone(),
    };
    let (commands, reverts) = revert::add_commands(commands.router(), Arc::clone(&installer));
    let (commands, trials) = trial::add_command(watcher.prober().add_command(commands));
    let (commands, inspections) = control::hand_work::add_command(commands);
    let (commands, runs) = control::run::add_command(commands);
    let (watched, expectations) = watch::channel(None);
    let commands = control::maintenance::add_commands(commands, &data, expectations.clone(), watcher.prober());
    let discrepancies = Arc::default();
    let proving = services::proofs::observe(expectations.clone(), Arc::clone(&installer), Arc::clone(&discrepancies));
    tokio::spawn(stop.clone().run_until_cancelled_owned(proving));
    let drifts = Arc::default();
    tokio::spawn(stop.clone().run_until_cancelled_owned(drift::observe(
        expectations,
        Arc::clone(&installer),
        Arc::clone(&drifts),
    )));
    let delegate = Delegate::new(PROGRAM, commands.clone(), ApiUplink::new(client.clone(), &node), stop.clone());
    shutdown.spawn(async move {
        while let Some(command) = delegated.recv().await {
            delegate.receive(&command);
        }
    });
    let exposure = Arc::default();
    let observed = [drifts, discrepancies, Arc::clone(&exposure)];
    let conditions = condition::report(client.clone(), node.clone(), data.clone(), options.wc.clone(), observed);
    tokio::spawn(stop.clone().run_until_cancelled_owned(conditions));
    shutdown.spawn(socket.serve(commands, stop));
    let restored = CancellationToken::new();
    // Untracked, because a stop does not wait for it.
    tokio::spawn(limit_start(targets.clone(), restored.clone()));
    let uplink = Uplink::new(client.clone(), Some(Arc::clone(&identity)), &data);
    let ((deadline, deadlines), (is_cut_off, cut_off)) = (watch::channel(None), watch::channel(false));
    shutdown.spawn(servers::listen(uplink.clone(), targets.clone(), deadlines, is_cut_off));
    let client = ConfigClient::new(client, identity.current().ca_pem().to_owned());
    let machine = Some(Machine { config: options.config.clone(), facts, watcher, watched });
    let event_loop = EventLoop {
        rescue: rescue::Rescue::open(&data, &node, Arc::clone(&installer)),
        node: node.clone(),
        subcluster,
        config,
        identity,
        cluster: Cluster { client, stop: shutdown.token(), cut_off, targets: targets.clone() },
        deadline,
        failing: Vec::new(),
        probations: agent_core::Probations::new(),
        awaits_probations: false,
        verified: Instant::now(),
        targets,
        retries,
        poll,
        reporter: reporter.clone(),
        reloads: shutdown.reloads(),
        updates,
        reverts,
        trials,
        inspections,
        runs,
        files,
        stop: shutdown.token(),
        status,
        exposure,
        has_attempted: false,
        restored,
        options: options.clone(),
    };
    let shared = Shared { data: data.clone(), installer, reporter, uplink, stop: Stop::new(&shutdown), machine };
    event_loop.run(ledger, shared).await?;
    match successor.try_recv() {
        Ok(identity) => pool::hand_over(&options, &data, &node, &identity),
        Err(_) => Ok(()),
    }
}

async fn announce_stop(reporter: Reporter, stop: CancellationToken) {
    stop.cancelled().await;
    reporter.announce_stop();
}

/// Locks the data directory. The lock of an agent that was killed a moment ago may still be held by a command
/// that it was starting: a child process has its parent's descriptors until exec. So a single failed attempt
/// does not prove that another agent runs.
async fn acquire(data: &std::path::Path, node: &str) -> Result<DirLock, LockError> {
    const ATTEMPTS: u32 = 20;
    const PAUSE: Duration = Duration::from_millis(100);
    for _ in 1..ATTEMPTS {
        match DirLock::acquire(data, &Owner::current(PROGRAM, node)) {
            Err(LockError::Held { .. }) => tokio::time::sleep(PAUSE).await,
            other => return other,
        }
    }
    DirLock::acquire(data, &Owner::current(PROGRAM, node))
}

/// Watches the node-local files. Where that is not possible, they are read again at SIGHUP only.
fn watch_files(dir: &std::path::Path) -> Option<DirWatch> {
    let warn = |error: &WatchError| {
        tracing::warn!(
            error = %Chain(error),
            "boot.toml and agent.toml are not watched; SIGHUP makes the agent read them"
        );
    };
    // inotify reports changes of the directory itself, not of a symbolic link to it.
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    DirWatch::files(&dir, config::FILES).inspect_err(warn).ok()
}

/// `systemctl start` returns when the node has the files of its target, so that the next command of a script finds
/// them. It does not wait longer than this for a server, …
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// … nor longer than this for the first update. systemd gives up after 90 s.
const FIRST_UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

/// Reports the agent as started, however far it got by then. Only the files that a reboot has removed come first.
async fn limit_start(targets: follow::Targets, restored: CancellationToken) {
    tokio::time::sleep(SERVER_TIMEOUT).await;
    if targets.borrow().is_some() {
        tokio::time::sleep(FIRST_UPDATE_TIMEOUT).await;
    }
    restored.cancelled().await;
    service_manager::notify_ready();
}

/// The name of the control socket, and of this program in reports.
const PROGRAM: &str = "agent";
/// Commands from servers that wait to be started, which takes no time. Then the stream is not read.
const DELEGATED_QUEUE: usize = 256;

/// The node's name, which is the certificate's. Options and files that name another node or subcluster are
/// refused.
fn verify_node(options: &Options, config: &Config, identity: &ReloadingIdentity) -> Result<String, AgentError> {
    let identity = identity.current();
    let certified = identity.node().to_owned();
    let configured = options.node.clone().or(config.boot.node.clone()).unwrap_or_else(|| certified.clone());
    if configured != certified {
        return Err(AgentError::OtherNode { identity: options.identity.clone(), certified, configured });
    }
    let subcluster = &identity.peer().subcluster;
    match &config.boot.subcluster {
        Some(configured) if configured != subcluster => {
            Err(AgentError::OtherSubcluster { configured: configured.clone(), certified: subcluster.clone() })
        }
        _ => Ok(certified),
    }
}
