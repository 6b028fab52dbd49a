//! The agent's loop: waits for an event, and makes an attempt to reach the target after each.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent_core::{Agent, Probations, Settings, Situation};
use agent_machine::systemd;
use config_documents::schema::boot::Autoupdate;
use ec_daemon::identity::ReloadingIdentity;
use ec_daemon::os::service_manager;
use ec_daemon::os::watch_dir::DirWatch;
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::spec::NodeSpec;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use ec_wire::{ReportState, Target};
use repos::worktree::{Scan, WorkingCopy, WorktreeError};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use ec_client::local_agent::AgentStatus;
use ec_client::metadata::CopyMetadata;

use super::config::{Config, ConfigError, declarations};
use super::control::hand_work::{Inspection, Inspections};
use super::control::revert::{Discard, Restoration, Reverts};
use super::control::run::{RunRequest, RunRequests};
use super::control::trial::{Trial, Trials};
use super::damage::Stores;
use super::effects::addresses::begin_unready;
use super::effects::driver::{Driver, system_clock};
use super::effects::error::UpdaterError;
use super::effects::persistent_error::PersistentError;
use super::effects::stored::LedgerFiles;
use super::effects::{Effects, Shared};
use super::report::Reporter;
use super::servers::Cluster;
use super::states::States;
use super::{AgentError, Options, closing, downloads, fault, follow, verify_node};

/// The bounds of the pause between two runs of `verify` during a hold; it is a tenth of the hold.
const HOLD_INTERVAL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The state of the agent's loop.
pub(super) struct EventLoop {
    pub(super) options: Options,
    pub(super) node: String,
    /// That of the certificate at the agent's start.
    pub(super) subcluster: String,
    pub(super) config: Config,
    pub(super) identity: Arc<ReloadingIdentity>,
    pub(super) cluster: Cluster,
    pub(super) rescue: super::rescue::Rescue,
    /// The earliest time at which the cluster pins a commit that this node has.
    pub(super) deadline: watch::Sender<Option<Instant>>,
    /// The services whose probes failed when the last attempt began.
    pub(super) failing: Vec<String>,
    /// Those that were on probation then.
    pub(super) probations: Probations,
    /// A way back ends with a probation, and no further target may come. It can have the former value of a secret.
    pub(super) awaits_probations: bool,
    /// When the services were last verified.
    pub(super) verified: Instant,
    pub(super) targets: follow::Targets,
    /// Notified when an operator wants a failed target to be tried again.
    pub(super) retries: Arc<Notify>,
    /// The interval at which the target is polled while it cannot be watched. Sending also makes the follower
    /// check whether the servers have changed.
    pub(super) poll: watch::Sender<Duration>,
    pub(super) reporter: Reporter,
    /// Changes with every SIGHUP.
    pub(super) reloads: watch::Receiver<u64>,
    /// Notified by the control command `update`.
    pub(super) updates: Arc<Notify>,
    /// Edits of installed files that an operator discards.
    pub(super) reverts: Reverts,
    /// Revisions that users want to be checked.
    pub(super) trials: Trials,
    pub(super) inspections: Inspections,
    pub(super) runs: RunRequests,
    /// Watches `boot.toml` and `agent.toml`.
    pub(super) files: Option<DirWatch>,
    pub(super) stop: CancellationToken,
    /// What the control socket answers.
    pub(super) status: Arc<Mutex<AgentStatus>>,
    /// Has a symptom while all users can read the working copy.
    pub(super) exposure: Arc<Mutex<Vec<Symptom>>>,
    /// False until the agent has tried to reach its target for the first time.
    pub(super) has_attempted: bool,
    /// Cancelled when the files are back that a reboot has removed.
    pub(super) restored: CancellationToken,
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
    /// The node has heard no leader since a deadline, or does again.
    CutOff,
    /// A service has begun or ceased to fail its probes.
    Health,
    /// It is time to repeat `verify` during a hold.
    Verify,
    /// `eccfg revert` of installed files, or `eccfg node discard`.
    Revert(Restoration),
    /// `eccfg try`.
    Try(Trial),
    /// `eccfg node diff`, or `eccfg adopt` from another machine.
    Inspect(Inspection),
    /// `eccfg run`.
    Run(Box<RunRequest>),
    Stop,
}

impl EventLoop {
    pub(super) async fn run(mut self, mut files: LedgerFiles, shared: Shared) -> Result<(), AgentError> {
        let Some(wc) = self.open_or_create(&mut files).await? else { return Ok(()) };
        self.close(&wc).await;
        let mut stores = Stores::new(wc.clone());
        let mut driver = self.start(wc, files, shared).await;
        let mut reverted: Option<Restoration> = None;
        let mut backoff = Backoff::default();
        let mut persistent_error = PersistentError::default();
        let mut scan = Scan::Full;
        let mut is_starting = true;
        let mut is_verifying = false;
        loop {
            let mut wait = self.config.boot.poll.get();
            if let Some(target) = self.target()
                && stores.repair(&self.cluster, &target).await
            {
                driver.expect_installation();
                driver.tell(Agent::retry_failed);
            }
            let attempted = self.attempt(&mut driver).await;
            self.has_attempted = true;
            if std::mem::take(&mut is_verifying) {
                self.verified = Instant::now();
            }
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
                        driver.tell(|agent| agent.ledger.report_unstuck());
                    }
                    self.set_status(&driver, None);
                }
                Ok(Some(remaining)) => wait = remaining,
                Err(error) => {
                    wait = backoff.next_delay();
                    let why = error.explain();
                    if persistent_error.has_to_log(&why) {
                        tracing::warn!(error = why, "the update is tried again");
                        if !error.is_outage() {
                            stores.suspect();
                        }
                    }
                    let target = self.target().filter(|_| !error.is_outage());
                    if let Some(target) = target.filter(|_| backoff.failures() > 1)
                        && persistent_error.has_to_report(target.serial, &why)
                    {
                        driver.tell(|agent| agent.ledger.report_stuck(&target, &why, error.failure()));
                    }
                    self.set_status(&driver, Some(why));
                }
            }
            wait = wait.min(driver.agent().pause(Instant::now()).unwrap_or(wait));
            wait = wait.min(stores.pause().unwrap_or(wait));
            // The wait does not scan if the next event is already pending.
            if driver.effects.is_scan_due() && driver.notice_writes().await {
                wait = Duration::ZERO;
            }
            // Concurrently with the wait: work that is done now does not delay the next update.
            let maintenance = driver.effects.tree.start_maintenance(std::mem::replace(&mut scan, Scan::Watched));
            let event = self.wait(wait, &mut driver).await;
            driver.effects.tree.finish_maintenance(maintenance).await;
            match event {
                Wake::Target | Wake::CutOff | Wake::Health => {}
                // A canary that is rebooted in its hold has not started all services yet.
                Wake::Verify if systemd::is_booting().await => self.verified = Instant::now(),
                Wake::Verify => {
                    // A hold may be shorter than a service's `health_interval`.
                    if let Some(machine) = &driver.effects.machine {
                        driver.ledger().way_back.watched().for_each(|name| machine.watcher.probe_now(name));
                    }
                    driver.tell(Agent::expect_verification);
                    is_verifying = true;
                }
                Wake::Timer => {
                    driver.tell(Agent::retry_blocked);
                    driver.report_edits(Scan::Full).await;
                    scan = Scan::Full;
                }
                Wake::Reload | Wake::FilesChanged => {
                    let reload = matches!(event, Wake::Reload).then(service_manager::Reload::begin);
                    driver.report_edits(Scan::Full).await;
                    if self.follow_config(&event, &mut driver) {
                        driver.tell(Agent::retry_failed);
                        self.close(&driver.effects.tree.wc).await;
                    }
                    if let Some(reload) = reload {
                        reload.end(locked(&self.status).settings_error.clone());
                    }
                }
                Wake::Retry => driver.tell(Agent::retry_on_request),
                Wake::Revert(mut request) => {
                    if let Some(Discard { service, answer }) = request.discard.take() {
                        // The operator's command may have disconnected.
                        let _ = answer.send(driver.discard_edits(service).await);
                        if driver.tell(Agent::retry_blocked) {
                            // The next attempt tries the target. A later retry would load a bad one a second time.
                            driver.tell(Agent::retry_failed);
                        } else {
                            // After the files are restored: an edit may be what a service has refused.
                            self.retries.notify_one();
                        }
                    }
                    driver.expect_installation();
                    driver.tell(Agent::retry_blocked);
                    reverted = Some(request);
                }
                Wake::Try(trial) => trial.run(&mut driver, &self.cluster).await,
                Wake::Inspect(inspection) => inspection.run(&mut driver).await,
                Wake::Run(request) => request.begin(&mut driver).await,
                Wake::Update => {
                    self.follow_config(&event, &mut driver);
                    driver.tell(Agent::retry_blocked);
                }
                Wake::Stop => return Ok(()),
            }
        }
    }

    /// Returns the driver of updates, once it has ended what the last agent has left, and has restored lost files.
    async fn start(&mut self, wc: WorkingCopy, files: LedgerFiles, shared: Shared) -> Driver {
        let effects = Effects::new(wc, &self.node, &self.subcluster, shared);
        effects.tree.watch();
        let mut driver = Driver::new(files, effects);
        self.configure(&mut driver);
        // The last run may have had invalid files.
        driver.tell(|agent| agent.ledger.report_config_error(None));
        self.publish_deadline(&driver);
        if let Err(error) = driver
            .attempt(Situation { only_restores: true, ..Situation::default() }, &self.cluster, &system_clock)
            .await
        {
            tracing::debug!(error = error.explain(), "the next attempt resumes it");
        }
        self.restored.cancel();
        driver
    }

    /// Waits for an event, and reports meanwhile which files are edited by hand. A target that such edits
    /// blocked is tried again when they change.
    async fn wait(&mut self, wait: Duration, driver: &mut Driver) -> Wake {
        let mut event = std::pin::pin!(self.wake(wait));
        loop {
            tokio::select! {
                biased;
                event = &mut event => return event,
                () = driver.effects.written() => {
                    if driver.notice_writes().await {
                        return Wake::Target;
                    }
                }
            }
        }
    }

    async fn wake(&mut self, wait: Duration) -> Wake {
        let verification = self.next_verification();
        let is_watched = self.targets.borrow().as_ref().is_some_and(|newest| newest.timers.hold_ms.is_some());
        let mut outbox = self.reporter.subscribe();
        let failing = self.failing.clone();
        let known = self.probations.clone();
        let awaits_probations = self.awaits_probations;
        let has_news = move |states: &States| {
            let probations = states.probation_failures();
            let has_failed = probations.iter().any(|(name, why)| why.is_some() && known.get(name) != Some(why));
            has_failed || (awaits_probations && probations != known) || (is_watched && states.failing() != failing)
        };
        let health = async move { outbox.wait_for(|outbox| has_news(&outbox.states)).await.map(drop) };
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
            Some(inspection) = self.inspections.recv() => Wake::Inspect(inspection),
            Some(request) = self.runs.recv() => Wake::Run(Box::new(request)),
            Ok(()) = self.cluster.cut_off.changed() => Wake::CutOff,
            Ok(()) = health => Wake::Health,
            () = tokio::time::sleep(verification.unwrap_or_default()), if verification.is_some() => Wake::Verify,
            () = tokio::time::sleep(wait) => Wake::Timer,
        }
    }

    /// See [`Driver::attempt`].
    async fn attempt(&mut self, driver: &mut Driver) -> Result<Option<Duration>, UpdaterError> {
        // Also before the attempt, which may wait for a server that never answers.
        self.publish_deadline(driver);
        self.note_health();
        let newest = self.targets.borrow_and_update().clone();
        let situation = Situation {
            newest: self.rescue.admit(newest, &self.cluster).await,
            has_waited: self.has_attempted,
            only_restores: false,
            is_cut_off: *self.cluster.cut_off.borrow_and_update(),
        };
        let attempted = driver.attempt(situation, &self.cluster, &system_clock).await;
        if let Some(machine) = &driver.effects.machine {
            machine.watcher.start_probations();
        }
        let is_in_rings = self.targets.borrow().as_ref().is_some_and(|newest| newest.timers.in_rings);
        self.awaits_probations = !is_in_rings && !driver.ledger().way_back.entries().is_empty();
        self.publish_deadline(driver);
        attempted
    }

    fn note_health(&mut self) {
        let states = self.reporter.states();
        self.failing = states.failing();
        self.probations = states.probation_failures();
    }

    fn publish_deadline(&self, driver: &Driver) {
        let deadline = driver.ledger().way_back.deadline();
        self.deadline.send_if_modified(|known| std::mem::replace(known, deadline) != deadline);
    }

    /// How long until `verify` is repeated; `None` outside of a hold.
    fn next_verification(&self) -> Option<Duration> {
        let (hold_ms, received) =
            self.targets.borrow().as_ref().and_then(|newest| Some((newest.timers.hold_ms?, newest.received)))?;
        let hold = Duration::from_millis(hold_ms);
        let next = self.verified.max(received) + (hold / 10).clamp(HOLD_INTERVAL.0, HOLD_INTERVAL.1);
        (next.duration_since(received) < hold && received.elapsed() < hold)
            .then(|| next.saturating_duration_since(Instant::now()))
    }

    /// The newest known target.
    fn target(&self) -> Option<Target> {
        self.targets.borrow().as_ref().map(|newest| newest.target.clone())
    }

    /// True if the last attempt had a target, and none has arrived since then.
    fn has_tried_newest(&self) -> bool {
        // In this order: a target that arrives in between has changed.
        self.targets.borrow().is_some() && !self.targets.has_changed().unwrap_or(false)
    }

    /// Reads the node-local files again, and applies them. Returns false when they cannot be used.
    fn follow_config(&mut self, event: &Wake, driver: &mut Driver) -> bool {
        let error = self.reload_config(event).err();
        let is_valid = error.is_none();
        if is_valid {
            self.configure(driver);
            self.refresh_metadata(&driver.effects.tree.wc);
        }
        driver.tell(|agent| agent.ledger.report_config_error(error.map(|error| Chain(&error).to_string())));
        is_valid
    }

    /// Reads the node-local files again. If they cannot be used, returns why, and the old configuration stays in
    /// effect.
    fn reload_config(&mut self, event: &Wake) -> Result<(), AgentError> {
        match self.load_config(event) {
            Ok(config) => {
                config.template_limits().apply();
                locked(&self.status).settings_error = None;
                self.config = config;
                self.poll.send_replace(self.config.boot.poll.get());
                tracing::info!("read boot.toml and agent.toml again");
                Ok(())
            }
            Err(error) => {
                tracing::error!(error = %Chain(&error), "boot.toml and agent.toml stay as they were");
                locked(&self.status).settings_error = Some(Chain(&error).to_string());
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
        let proxy = match config.proxy(self.options.proxy.as_ref(), &self.options.config) {
            Some(setting) => setting.load()?,
            None => None,
        };
        self.cluster.client.api().set_servers(servers).map_err(AgentError::Client)?;
        ec_daemon::proxy::set(proxy);
        Ok(config)
    }

    fn configure(&mut self, driver: &mut Driver) {
        let boot = &self.config.boot;
        driver.effects.only_unchanged = boot.autoupdate == Autoupdate::IfUnchanged;
        driver.effects.package_time = boot.package_time.get();
        driver.effects.downloads.settings = downloads::Settings::of(boot, &self.options.config);
        let settings = Settings {
            node: self.node.clone(),
            boot_id: ec_lock::boot_id(),
            is_managed: boot.managed,
            firewall_unit: agent_recipes::nftables::UNIT.to_owned(),
            is_manual: boot.autoupdate == Autoupdate::Never,
            keeps_own_files: self.config.keeps_own_files,
            reloads: boot.reload_config_on_update,
            ..Settings::default()
        };
        driver.configure(settings, self.config.services.clone());
    }

    fn set_status(&self, driver: &Driver, last_error: Option<String>) {
        let mut status = locked(&self.status);
        status.target = self.target();
        let record = &driver.ledger().record;
        status.report = self.reporter.shown(record.report.as_ref());
        let report = status.report.as_ref();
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
    async fn open_or_create(&mut self, files: &mut LedgerFiles) -> Result<Option<WorkingCopy>, AgentError> {
        if let Some(above) = self.options.wc.parent() {
            ec_daemon::os::files::create_dirs(above, 0o755).map_err(|error| AgentError::Start(Box::new(error)))?;
        }
        match WorkingCopy::open(&self.options.wc) {
            Err(WorktreeError::NotAWorkingCopy(_)) => {}
            opened => {
                let wc = opened?.remount(&self.subcluster)?;
                // No servers: a crash came before the metadata was written, or another program made the
                // working copy.
                if CopyMetadata::load(&wc).is_ok_and(|metadata| metadata.servers.is_empty()) {
                    self.write_metadata(&wc);
                }
                self.follow_move(&wc);
                self.refresh_metadata(&wc);
                return Ok(Some(wc));
            }
        }
        self.restored.cancel();
        loop {
            self.targets.mark_unchanged();
            let (client, is_managed) = (self.cluster.client.api(), self.config.boot.managed);
            if let Some(target) = self.target()
                && begin_unready(client, &self.node, is_managed, &self.options.config, files).await.is_ok()
            {
                // The main loop has yet to act on this target.
                self.targets.mark_changed();
                return Ok(Some(self.create(&target)?));
            }
            match self.wake(Duration::from_secs(1)).await {
                Wake::Target | Wake::Timer | Wake::Retry | Wake::CutOff | Wake::Verify => {}
                Wake::Health => self.note_health(),
                // Nothing is installed yet.
                Wake::Revert(request) => drop(request),
                Wake::Try(trial) => drop(trial),
                Wake::Inspect(inspection) => drop(inspection),
                Wake::Run(request) => drop(request),
                // No target may mean that the configured servers are wrong.
                event @ (Wake::Reload | Wake::FilesChanged | Wake::Update) => drop(self.reload_config(&event)),
                Wake::Stop => return Ok(None),
            }
        }
    }

    fn create(&self, target: &Target) -> Result<WorkingCopy, AgentError> {
        let repos = target.repos.keys().map(String::as_str);
        let mounts = ec_client::update::mounts(repos, &self.cluster.client.preferred_server());
        let wc = WorkingCopy::create(&self.options.wc, self.config.permissions.create_options(mounts))?;
        fault::point("agent.created");
        self.write_metadata(&wc);
        tracing::info!(path = %self.options.wc.display(), "created the working copy");
        Ok(wc)
    }

    /// Closes the working copy to other users, or reports why it stays open.
    async fn close(&mut self, wc: &WorkingCopy) {
        let wc = wc.clone();
        let permissions = self.config.permissions;
        let declared = declarations(&self.config.services, self.config.boot.managed);
        let spec = NodeSpec::new(&self.node, &self.subcluster, declared);
        if let Ok(symptom) = blocking(move || closing::close(&wc, permissions, &spec)).await {
            *locked(&self.exposure) = Vec::from_iter(symptom);
        }
    }

    /// Lets `eccfg` and plain git in the working copy use the repository of the node's new subcluster.
    fn follow_move(&self, wc: &WorkingCopy) {
        let Ok(mut metadata) = CopyMetadata::load(wc) else { return };
        if metadata.subcluster == self.subcluster {
            return;
        }
        let mounts = ec_client::update::mounts([self.subcluster.as_str()], &self.cluster.client.preferred_server());
        if let Err(error) = ec_client::update::connect_git(wc, &mounts) {
            tracing::warn!(error = %Chain(&error), "plain git in the working copy still uses the previous subcluster");
        }
        metadata.subcluster.clone_from(&self.subcluster);
        if let Err(error) = metadata.store(wc, self.identity.current().ca_pem().as_bytes()) {
            tracing::warn!(error = %Chain(&error), "eccfg in the working copy still uses the previous subcluster");
        }
    }

    /// Updates the servers in the metadata of a working copy that the agent made, so that `eccfg` in it uses
    /// them, too. One that an operator made with `bootstrap` keeps the servers that were chosen then.
    fn refresh_metadata(&self, wc: &WorkingCopy) {
        if let Err(error) = ec_client::update::share_proxy_with_git(wc) {
            tracing::warn!(error = %Chain(&error), "plain git in the working copy does not know the proxy");
        }
        if let Ok(mut metadata) = CopyMetadata::load(wc)
            && metadata.node.is_some()
            && metadata.username.is_none()
            && metadata.servers != self.servers()
        {
            metadata.servers = self.servers();
            if let Err(error) = metadata.store(wc, self.identity.current().ca_pem().as_bytes()) {
                tracing::warn!(error = %Chain(&error), "eccfg in the working copy does not know the new servers");
            }
        }
    }

    fn servers(&self) -> Vec<String> {
        self.cluster.client.api().servers().iter().map(ToString::to_string).collect()
    }

    /// Lets `eccfg` and plain git in the working copy find and trust the servers. A failure is only logged:
    /// the agent does not need the metadata.
    fn write_metadata(&self, wc: &WorkingCopy) {
        let servers = self.servers();
        let subcluster = wc.mounts().first().map(|mount| mount.name.clone()).unwrap_or_default();
        let metadata = CopyMetadata { servers, subcluster, node: Some(self.node.clone()), username: None };
        if let Err(error) = metadata.store(wc, self.identity.current().ca_pem().as_bytes()) {
            tracing::warn!(error = %Chain(&error), "eccfg in the working copy does not know the servers; name them with --server");
        }
        // One by one: a repository that fails must not keep the others from it.
        for mount in wc.mounts() {
            if let Err(error) = ec_client::update::connect_git(wc, std::slice::from_ref(mount)) {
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
