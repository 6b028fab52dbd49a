//! The node agent: keeps this node's working copy at the node's target, and the services of `agent.toml` in
//! step with it.
//!
//! The agent watches the target and falls back to polling. It survives the loss of every server, because all
//! that it needs is on disk. Node-local files alone (`boot.toml`, `agent.toml`) decide what it runs, never
//! the repository.
//!
//! One loop handles every event: a new target, a signal, a changed file, a timer. One update runs at a time,
//! and [`update`] brings it to an end. It runs the commands of [`services`], and has [`install`] put their files in
//! place. [`control`] answers the requests of operators.

mod config;
mod control;
mod epoch;
pub mod fault;
mod follow;
pub(crate) mod install;
mod report;
mod services;
mod stop;
mod update;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::api::{ReportState, Target};
use cluster::backoff::Backoff;
use cluster::client::ApiClient;
use cluster::delegation::{ApiUplink, Delegate};
use cluster::documents::schema::boot::Autoupdate;
use cluster::enroll::Renewer;
use cluster::error::Chain;
use cluster::http_server::{MetricsError, MetricsOptions};
use cluster::identity::{IdentityError, ReloadingIdentity};
use cluster::lock::{DirLock, LockError, Owner};
use cluster::os::service_manager;
use cluster::os::shutdown::Shutdown;
use cluster::os::watch_dir::{DirWatch, WatchError};
use cluster::sync::locked;
use repos::worktree::{CreateOptions, Scan, WorkingCopy, WorktreeError};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::client::ConfigClient;
use crate::local_agent::AgentStatus;
use crate::working_copy::CopyMetadata;

use config::{Config, ConfigError};
use control::revert::{self, Reverted, Reverts};
use control::trial::{self, Trial, Trials};
use control::{Commands, metrics};
use epoch::SeenEpoch;
use install::Installer;
use report::Reporter;
use services::activated::ActivatedServices;
use services::debounce::Debounce;
use stop::Stop;
use update::edits::Writes;
use update::persistent_error::PersistentError;
use update::record::RecordFile;
use update::updater::{Outcome, Updater, UpdaterError};
use update::uplink::Uplink;

pub use services::isolate;

/// What the agent is started with. `boot.toml` or a default stands in for what is absent here.
#[derive(Clone, Debug)]
pub struct Options {
    /// Must be the name in the certificate.
    pub node: Option<String>,
    /// In the order to try.
    pub servers: Vec<String>,
    /// The working copy's root.
    pub wc: PathBuf,
    /// The directory of `boot.toml` and `agent.toml`.
    pub config: PathBuf,
    /// The directory of the agent's durable state; by default below `/var/lib/eccluster`.
    pub data: Option<PathBuf>,
    /// The directory of the node's key, certificate and CA.
    pub identity: PathBuf,
    pub metrics: MetricsOptions,
}

/// Why the agent cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    Config(#[from] config::ConfigError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Another agent runs with this data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("the certificate in {identity} is of node {certified}, not {configured}", identity = .identity.display())]
    OtherNode { identity: PathBuf, certified: String, configured: String },
    #[error("boot.toml says that this node is in subcluster {configured}, its certificate says {certified}")]
    OtherSubcluster { configured: String, certified: String },
    #[error("cannot speak to the servers")]
    Client(#[source] cluster::api::ClientError),
    /// The working copy cannot be used, and a retry would not change that.
    #[error(transparent)]
    Worktree(#[from] WorktreeError),
    #[error("cannot read what the agent remembers")]
    Record(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Metrics(#[from] MetricsError),
    /// The data directory, the working copy's parent or the control socket cannot be made.
    #[error("cannot start")]
    Start(#[source] Box<dyn std::error::Error + Send + Sync>),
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
    cluster::os::files::create_dirs(&data, 0o700).map_err(|error| AgentError::Start(Box::new(error)))?;
    let _lock = acquire(&data, &node).await?;
    let record = RecordFile::open(&data).map_err(|error| AgentError::Record(Box::new(error)))?;
    let is_new = record.get().applied.is_empty();
    let running = config.services.0.iter().filter(|_| !is_new).map(|service| service.name.clone());
    let activated = ActivatedServices::open(&data, running);
    let installer = Installer::open(&data, &[&options.config, &options.identity, &options.wc])
        .map_err(|error| AgentError::Record(Box::new(error)))?;
    let installer = Arc::new(Mutex::new(installer));
    let client = ApiClient::as_node(config.servers(&options.servers, &options.config)?, Arc::clone(&identity))
        .map_err(AgentError::Client)?;

    let stop = shutdown.token();
    config.template_limits().apply();
    let (poll, polls) = watch::channel(config.boot.poll.get());
    let retries = Arc::new(Notify::new());
    let seen = SeenEpoch::open(&data, &identity.current().peer().cluster_id);
    let (sender, mut delegated) = mpsc::channel(DELEGATED_QUEUE);
    let requests = follow::Requests { retry: Arc::clone(&retries), commands: sender };
    let (targets, outage, following) = follow::follow(client.clone(), &node, seen, polls, requests, stop.clone());
    let (reporter, reporting) = Reporter::new(client.clone(), node.clone());
    shutdown.spawn(following);
    shutdown.spawn(reporting);
    shutdown.spawn(Arc::clone(&identity).watch(stop.clone()));
    if let Some(report) = &record.get().report {
        // The last run may have ended before a server received it.
        reporter.send(report.clone());
    }
    shutdown.spawn(Renewer::new(Arc::clone(&identity)).run(client.clone(), stop.clone()));

    let status = AgentStatus { node: node.clone(), report: record.get().report.clone(), ..AgentStatus::default() };
    let status = Arc::new(Mutex::new(status));
    let updates = Arc::new(Notify::new());
    let socket = cluster::control::Server::bind(&cluster::control::ServerOptions::new(PROGRAM, &node))
        .map_err(|error| AgentError::Start(Box::new(error)))?;
    if let Some(server) = options.metrics.bind().await? {
        let metrics = metrics::Metrics::new(&node, Arc::clone(&status), outage.clone());
        shutdown.spawn(server.serve(move || metrics.render(), stop.clone()));
    }
    let commands = Commands {
        status: Arc::clone(&status),
        outage,
        updates: Arc::clone(&updates),
        retries: Arc::clone(&retries),
        shutdown: shutdown.clone(),
        wc: options.wc.clone(),
        subcluster: identity.current().peer().subcluster.clone(),
    };
    let (commands, reverts) = revert::add_commands(commands.router(), Arc::clone(&installer));
    let (commands, trials) = trial::add_command(commands);
    let delegate = Delegate::new(PROGRAM, commands.clone(), ApiUplink::new(client.clone(), &node), stop.clone());
    shutdown.spawn(async move {
        while let Some(command) = delegated.recv().await {
            delegate.receive(&command);
        }
    });
    shutdown.spawn(socket.serve(commands, stop));
    // Untracked, because a stop does not wait for it.
    tokio::spawn(limit_start(targets.clone()));
    let uplink = Uplink::new(client.clone(), &data);
    let client = ConfigClient::new(client, identity.current().ca_pem().to_owned());
    let agent = Agent {
        node,
        config,
        identity,
        client,
        targets,
        retries,
        poll,
        reporter,
        reloads: shutdown.reloads(),
        updates,
        reverts,
        trials,
        files,
        stop: shutdown.token(),
        status,
        has_attempted: false,
        options,
    };
    agent.run(record, activated, installer, uplink, Stop::new(&shutdown)).await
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

/// Reports the agent as started, however far it got by then.
async fn limit_start(targets: follow::Targets) {
    tokio::time::sleep(SERVER_TIMEOUT).await;
    if targets.borrow().is_some() {
        tokio::time::sleep(FIRST_UPDATE_TIMEOUT).await;
    }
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

/// The state of the agent's loop.
struct Agent {
    options: Options,
    node: String,
    config: Config,
    identity: Arc<ReloadingIdentity>,
    client: ConfigClient,
    targets: follow::Targets,
    /// Notified when an operator wants a failed target to be tried again.
    retries: Arc<Notify>,
    /// The interval at which the target is polled while it cannot be watched. Sending also makes the follower
    /// check whether the servers have changed.
    poll: watch::Sender<Duration>,
    reporter: Reporter,
    /// Changes with every SIGHUP.
    reloads: watch::Receiver<u64>,
    /// Notified by the control command `update`.
    updates: Arc<Notify>,
    /// Edits of installed files that an operator discards.
    reverts: Reverts,
    /// Revisions that users want to be checked.
    trials: Trials,
    /// Watches `boot.toml` and `agent.toml`.
    files: Option<DirWatch>,
    stop: CancellationToken,
    /// What the control socket answers.
    status: Arc<Mutex<AgentStatus>>,
    /// False until the agent has tried to reach its target for the first time.
    has_attempted: bool,
}

/// An event that the loop waits for.
enum Wake {
    /// There may be a new target.
    Target,
    /// The wait is over. Since the last attempt local edits may have been reverted, or the working copy moved
    /// by hand.
    Timer,
    /// SIGHUP.
    Reload,
    /// The control command `update`, which `eccfg` sends after it has moved the working copy. It is no
    /// request to try a failed target again: a bad commit on this node would run twice.
    Update,
    /// `boot.toml` or `agent.toml` has changed.
    FilesChanged,
    /// `eccfg node retry`.
    Retry,
    /// `eccfg revert` of installed files.
    Revert(Reverted),
    /// `eccfg try`.
    Try(Trial),
    Stop,
}

impl Agent {
    async fn run(
        mut self,
        record: RecordFile,
        activated: ActivatedServices,
        installer: Arc<Mutex<Installer>>,
        uplink: Uplink,
        stop: Stop,
    ) -> Result<(), AgentError> {
        let Some(wc) = self.open_or_create().await? else { return Ok(()) };
        let mut updater = Updater {
            wc,
            node: self.node.clone(),
            subcluster: self.identity.current().peer().subcluster.clone(),
            services: self.config.services.clone(),
            record,
            reporter: self.reporter.clone(),
            only_unchanged: self.config.boot.autoupdate == Autoupdate::IfUnchanged,
            is_manual: self.config.boot.autoupdate == Autoupdate::Never,
            config_error: None,
            reload: self.config.boot.reload_config_on_update,
            activated,
            installer,
            affected: Vec::new(),
            is_install_due: false,
            uplink,
            writes: Writes::new(),
            is_stuck: false,
            stop,
        };
        updater.watch();
        updater.forget_rejected();
        updater.expect_installation();
        updater.report_installs();
        // The last run may have had invalid files.
        updater.report_config_error(None);
        let mut reverted: Option<Reverted> = None;
        let mut backoff = Backoff::default();
        let mut persistent_error = PersistentError::default();
        let mut debounce = Debounce::default();
        let mut scan = Scan::Full;
        let mut is_starting = true;
        loop {
            let mut wait = self.config.boot.poll.get();
            let attempted = self.attempt(&mut updater, &mut debounce).await;
            self.has_attempted = true;
            if is_starting && matches!(attempted, Ok(None)) && self.has_tried_newest() {
                is_starting = false;
                service_manager::notify_ready();
            }
            if !matches!(attempted, Ok(Some(_))) {
                // The command that waits for it finds out what has become of the files.
                drop(reverted.take());
            }
            match attempted {
                Ok(None) => {
                    backoff.reset();
                    if persistent_error.end() {
                        updater.report_last();
                    }
                    self.set_status(&updater, None);
                }
                Ok(Some(remaining)) => wait = remaining,
                Err(error) => {
                    wait = backoff.next_delay();
                    let why = error.explain();
                    if persistent_error.has_to_log(&why) {
                        tracing::warn!(error = why, "the update is tried again");
                    }
                    let target = self.targets.borrow().clone().filter(|_| !error.is_outage());
                    if let Some(target) = target.filter(|_| backoff.failures() > 1)
                        && persistent_error.has_to_report(&why)
                    {
                        updater.report_stuck(&target, why.clone());
                    }
                    self.set_status(&updater, Some(why));
                }
            }
            // Concurrently with the wait: work that is done now does not delay the next update.
            let maintenance = updater.start_maintenance(std::mem::replace(&mut scan, Scan::Watched));
            let event = self.wait(wait, &mut updater).await;
            updater.finish_maintenance(maintenance).await;
            match event {
                Wake::Target => {}
                Wake::Timer => {
                    updater.retry_blocked();
                    updater.report_edits(Scan::Full).await;
                    scan = Scan::Full;
                }
                Wake::Reload | Wake::FilesChanged => {
                    let _reload = matches!(event, Wake::Reload).then(service_manager::Reload::begin);
                    updater.report_edits(Scan::Full).await;
                    if self.follow_config(&event, &mut updater) {
                        updater.forget_rejected();
                    }
                }
                Wake::Retry => updater.forget_rejected(),
                Wake::Revert(request) => {
                    updater.expect_installation();
                    updater.retry_blocked();
                    reverted = Some(request);
                }
                Wake::Try(trial) => self.try_revisions(&mut updater, trial).await,
                Wake::Update => {
                    self.follow_config(&event, &mut updater);
                    updater.retry_blocked();
                }
                Wake::Stop => return Ok(()),
            }
        }
    }

    /// Waits for an event, and reports meanwhile which files are edited by hand. A target that such edits
    /// blocked is tried again when they change.
    async fn wait(&mut self, wait: Duration, updater: &mut Updater) -> Wake {
        let mut event = std::pin::pin!(self.wake(wait));
        loop {
            tokio::select! {
                biased;
                event = &mut event => return event,
                () = updater.written() => {
                    if updater.report_edits(Scan::Watched).await && updater.retry_blocked() {
                        return Wake::Target;
                    }
                }
            }
        }
    }

    async fn wake(&mut self, wait: Duration) -> Wake {
        tokio::select! {
            // In this order: a stopping agent begins nothing new, and changed files count before the next
            // target does.
            biased;
            () = self.stop.cancelled() => Wake::Stop,
            reload = self.reloads.changed() => if reload.is_ok() { Wake::Reload } else { Wake::Stop },
            () = changed(&mut self.files) => Wake::FilesChanged,
            () = self.retries.notified() => Wake::Retry,
            Some(request) = self.reverts.recv() => Wake::Revert(request),
            () = self.updates.notified() => Wake::Update,
            changed = self.targets.changed() => if changed.is_ok() { Wake::Target } else { Wake::Stop },
            Some(trial) = self.trials.recv() => Wake::Try(trial),
            () = tokio::time::sleep(wait) => Wake::Timer,
        }
    }

    /// Takes the node to its newest target, as far as that is possible now. Returns how long to wait where an
    /// affected service was updated less than its debounce ago.
    async fn attempt(
        &mut self,
        updater: &mut Updater,
        debounce: &mut Debounce,
    ) -> Result<Option<Duration>, UpdaterError> {
        // An earlier attempt may have failed to write it.
        let stored = updater.record.store();
        debounce.start(&updater.interrupted_services());
        if updater.resume().await?.is_err() {
            return Ok(None);
        }
        if let Some(serial) = self.targets.borrow().as_ref().map(|target| target.serial) {
            updater.report_mode(serial)?;
        }
        let Some(target) = self.target(updater)? else { return Ok(None) };
        let applied = &updater.record.get().applied;
        let is_ahead = *applied != target.repos && *applied == updater.base()?;
        if updater.is_install_due && is_ahead && updater.has_rejected(&target) {
            let outcome = updater.reinstall(debounce).await?;
            return Ok(if let Outcome::Early(remaining) = outcome { Some(remaining) } else { None });
        }
        if !updater.needs_update(&target)? {
            if self.config.boot.autoupdate != Autoupdate::Never {
                updater.acknowledge(&target);
            }
            return Ok(None);
        }
        // The update would fail after its checks, time and again.
        stored?;
        tracing::debug!(serial = target.serial, "a new target");
        let targets = crate::update::targets_of(&updater.wc, &target.repos)?;
        tokio::select! {
            fetched = crate::update::fetch(&self.client, &updater.wc, &targets) => drop(fetched?),
            () = self.stop.cancelled() => return Ok(None),
        }
        tracing::debug!(serial = target.serial, "fetched the target's objects");
        fault::point("agent.fetched");
        let changed = updater.changed_since_applied(&target)?;
        if let Some(remaining) = debounce.remaining(&updater.services.affected(&changed, &BTreeSet::new())) {
            return Ok(Some(remaining));
        }
        let outcome = updater.update_to(&target, &changed, debounce).await?;
        if let Outcome::Early(remaining) = outcome {
            return Ok(Some(remaining));
        }
        debounce.start(&updater.affected);
        match outcome {
            Outcome::Healthy => tracing::info!(serial = target.serial, repos = ?target.repos, "at target"),
            Outcome::Rejected | Outcome::Interrupted | Outcome::Early(_) => {}
        }
        Ok(None)
    }

    /// True if the last attempt had a target, and none has arrived since then.
    fn has_tried_newest(&self) -> bool {
        // In this order: a target that arrives in between has changed.
        self.targets.borrow().is_some() && !self.targets.has_changed().unwrap_or(false)
    }

    /// The node's target. With `autoupdate = false` it is whatever the working copy was moved to by hand: the
    /// services follow that, too.
    fn target(&mut self, updater: &Updater) -> Result<Option<Target>, UpdaterError> {
        let newest = self.targets.borrow_and_update().clone();
        let repos = updater.base()?;
        // Without a server the installed files follow what is here. At the start a target is about to arrive.
        let is_offline = newest.is_none() && updater.is_install_due && self.has_attempted;
        if self.config.boot.autoupdate != Autoupdate::Never && !is_offline {
            return Ok(newest.map(|mut target| {
                target.keep_frozen(&repos);
                target
            }));
        }
        let serial = newest.map_or(updater.record.get().applied_serial, |target| target.serial);
        Ok((!repos.is_empty()).then_some(Target { serial, repos, frozen: Vec::new() }))
    }

    /// Reads the node-local files again, and applies them. Returns false when they cannot be used.
    fn follow_config(&mut self, event: &Wake, updater: &mut Updater) -> bool {
        let error = self.reload_config(event).err();
        let is_valid = error.is_none();
        if is_valid {
            self.apply_config(updater);
        }
        updater.report_config_error(error.map(|error| Chain(&error).to_string()));
        is_valid
    }

    /// Reads the node-local files again. If they cannot be used, returns why, and the old configuration stays in
    /// force.
    fn reload_config(&mut self, event: &Wake) -> Result<(), AgentError> {
        match self.load_config(event) {
            Ok(config) => {
                config.template_limits().apply();
                self.config = config;
                self.poll.send_replace(self.config.boot.poll.get());
                tracing::info!("read boot.toml and agent.toml again");
                Ok(())
            }
            Err(error) => {
                tracing::error!(error = %Chain(&error), "boot.toml and agent.toml stay as they were");
                Err(error)
            }
        }
    }

    /// Reads and validates the node-local files. The servers are set last, so that invalid files change
    /// nothing.
    fn load_config(&self, event: &Wake) -> Result<Config, AgentError> {
        let config = Config::load(&self.options.config)?;
        if let (Wake::FilesChanged, Some(missing)) = (event, config.missing_since(&self.config)) {
            return Err(ConfigError::Removed(missing).into());
        }
        // A running agent cannot become another node.
        verify_node(&self.options, &config, &self.identity)?;
        let servers = config.servers(&self.options.servers, &self.options.config)?;
        self.client.api().set_servers(servers).map_err(AgentError::Client)?;
        Ok(config)
    }

    fn apply_config(&self, updater: &mut Updater) {
        updater.services = self.config.services.clone();
        updater.reload = self.config.boot.reload_config_on_update;
        updater.only_unchanged = self.config.boot.autoupdate == Autoupdate::IfUnchanged;
        updater.is_manual = self.config.boot.autoupdate == Autoupdate::Never;
        updater.expect_installation();
        updater.report_installs();
        self.refresh_metadata(&updater.wc);
    }

    fn set_status(&self, updater: &Updater, last_error: Option<String>) {
        let mut status = locked(&self.status);
        status.target.clone_from(&self.targets.borrow());
        let record = updater.record.get();
        status.report.clone_from(&record.report);
        let report = record.report.as_ref();
        let failed = report.filter(|report| matches!(report.state, ReportState::Refused | ReportState::Failed));
        service_manager::set_status(&match (&last_error, failed) {
            (Some(error), _) => format!("tries again: {error}"),
            (None, Some(report)) => format!("does not use its target #{}, which has failed here", report.serial),
            (None, None) => format!("has its target #{}", record.applied_serial),
        });
        status.last_error = last_error;
    }

    /// Opens the working copy. At a node's first start it is created, as soon as a server has sent the target
    /// that names its repositories. `None` if the agent is stopped before that.
    async fn open_or_create(&mut self) -> Result<Option<WorkingCopy>, AgentError> {
        if let Some(above) = self.options.wc.parent() {
            cluster::os::files::create_dirs(above, 0o755).map_err(|error| AgentError::Start(Box::new(error)))?;
        }
        match WorkingCopy::open(&self.options.wc) {
            Err(WorktreeError::NotAWorkingCopy(_)) => {}
            opened => {
                let wc = opened?;
                // No servers: a crash came before the metadata was written, or another program made the
                // working copy.
                if CopyMetadata::load(&wc).is_ok_and(|metadata| metadata.servers.is_empty()) {
                    self.write_metadata(&wc);
                }
                return Ok(Some(wc));
            }
        }
        loop {
            let target = self.targets.borrow_and_update().clone();
            if let Some(target) = target {
                // The main loop has yet to act on this target.
                self.targets.mark_changed();
                return Ok(Some(self.create(&target)?));
            }
            match self.wake(Duration::MAX).await {
                Wake::Target | Wake::Timer | Wake::Retry => {}
                // Nothing is installed yet.
                Wake::Revert(request) => drop(request),
                Wake::Try(trial) => drop(trial),
                // No target may mean that the configured servers are wrong.
                event @ (Wake::Reload | Wake::FilesChanged | Wake::Update) => drop(self.reload_config(&event)),
                Wake::Stop => return Ok(None),
            }
        }
    }

    fn create(&self, target: &Target) -> Result<WorkingCopy, AgentError> {
        let repos = target.repos.keys().map(String::as_str);
        let mounts = crate::update::mounts(repos, &self.client.preferred_server());
        let wc = WorkingCopy::create(&self.options.wc, CreateOptions { mounts, ownership: self.config.ownership })?;
        fault::point("agent.created");
        self.write_metadata(&wc);
        tracing::info!(path = %self.options.wc.display(), "created the working copy");
        Ok(wc)
    }

    /// Updates the servers in the metadata of a working copy that the agent made, so that `eccfg` in it uses
    /// them, too. One that an operator made with `bootstrap` keeps the servers that were chosen then.
    fn refresh_metadata(&self, wc: &WorkingCopy) {
        if let Ok(mut metadata) = CopyMetadata::load(wc)
            && metadata.node.is_some()
            && metadata.username.is_none()
            && metadata.servers != self.servers()
        {
            metadata.servers = self.servers();
            if let Err(error) = metadata.store(wc, self.client.ca_pem().as_bytes()) {
                tracing::warn!(error = %Chain(&error), "eccfg in the working copy does not know the new servers");
            }
        }
    }

    fn servers(&self) -> Vec<String> {
        self.client.api().servers().iter().map(ToString::to_string).collect()
    }

    /// Lets `eccfg` and plain git in the working copy find and trust the servers. A failure is only logged:
    /// the agent does not need the metadata.
    fn write_metadata(&self, wc: &WorkingCopy) {
        let servers = self.servers();
        let subcluster = wc.mounts().first().map(|mount| mount.name.clone()).unwrap_or_default();
        let metadata = CopyMetadata { servers, subcluster, node: Some(self.node.clone()), username: None };
        if let Err(error) = metadata.store(wc, self.client.ca_pem().as_bytes()) {
            tracing::warn!(error = %Chain(&error), "eccfg in the working copy does not know the servers; name them with --server");
        }
        // One by one: a repository that fails must not keep the others from it.
        for mount in wc.mounts() {
            if let Err(error) = crate::update::connect_git(wc, std::slice::from_ref(mount)) {
                tracing::warn!(error = %Chain(&error), "plain git in the working copy does not trust the servers");
            }
        }
    }
}

/// Resolves when a watched file has changed; never, if none is watched.
async fn changed(files: &mut Option<DirWatch>) {
    match files {
        Some(files) => files.changed().await,
        None => std::future::pending().await,
    }
}
