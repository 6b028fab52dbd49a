//! Performs the actions of the agent's core, and keeps what one step of a transition leaves for the next.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_api::changes::ChangesRequest;
use cluster_api::error::Chain;
use cluster_api::sync::{blocking, locked};
use cluster_api::{ReportState, SecretFetch, StepReport, Target};
use eccfg_agent_core::{Action, Agent, Course, Ending, Event, Heads, Ledger, NodePlan, Survey, Transition};
use repos::worktree::{Settled, Staged, WorkingCopy};
use tokio::sync::watch;

use super::activation::{self, Commands, Interrupted, Progress};
use super::driver::{Servers, Stored};
use super::edits::Writes;
use super::error::UpdaterError;
use super::managed::{self, Managed};
use super::setup::{Moment, OnFailure};
use super::stored::LedgerFiles;
use super::tree::{Tree, log_settled};
use crate::drift::Expected;
use crate::fault;
use crate::install::{Installer, Planned};
use crate::os::enabled;
use crate::report::Reporter;
use crate::services::Service;
use crate::services::isolate::View;
use crate::stop::Stop;
use eccfg_base::update::{self, UpdateError};

/// How long the agent waits for a newer target before it asks again whether its own is outdated.
const OUTDATED_PAUSE: Duration = Duration::from_secs(3);

pub(crate) struct Effects {
    pub(crate) tree: Tree,
    pub(crate) commands: Commands,
    pub(crate) managed: Managed,
    pub(crate) installer: Arc<Mutex<Installer>>,
    /// True when local edits block every update (`autoupdate = "ifunchanged"`).
    pub(crate) only_unchanged: bool,
    pub(crate) expected: watch::Sender<Option<Expected>>,
    pub(super) writes: Writes,
    pub(super) work: Work,
    /// The value that the servers have refused last.
    pub(super) refused_secret: Option<SecretFetch>,
    /// The ways back whose journals were last kept.
    kept: Option<BTreeSet<u64>>,
}

/// The running transition.
#[derive(Default)]
pub(super) struct Work {
    pub(super) transition: Transition,
    /// In the order of their reloads.
    pub(super) affected: Vec<Service>,
    /// The services that were healthy when it began.
    pub(super) healthy: BTreeSet<String>,
    pub(super) planned: Planned,
    pub(super) staged: Option<Staged>,
    /// Reinstates the displaced tree while files are installed. It holds the working copy's lock.
    pub(super) settling: Option<Settling>,
    /// The services whose `reload` was due.
    activated: Vec<String>,
}

impl Work {
    pub(super) fn of(transition: Transition) -> Self {
        Self { transition, ..Self::default() }
    }
}

type Settling = Pin<Box<dyn Future<Output = Result<Settled, UpdateError>> + Send>>;

impl Effects {
    /// Returns effects without services, and the files of the ledger.
    pub(crate) fn new(
        wc: WorkingCopy,
        node: &str,
        subcluster: &str,
        stored: Stored,
        reporter: Reporter,
        stop: Stop,
    ) -> (Self, LedgerFiles) {
        let Stored { data, ledger, activated, installer, uplink } = stored;
        let tree = Tree { wc, node: node.to_owned(), subcluster: subcluster.to_owned() };
        let effects = Self {
            managed: Managed::open(&data, tree.clone(), reporter.clone()),
            commands: Commands::new(&tree, data, activated, uplink, reporter, stop),
            tree,
            installer,
            only_unchanged: false,
            expected: watch::Sender::new(None),
            writes: Writes::new(),
            work: Work::default(),
            refused_secret: None,
            kept: None,
        };
        (effects, ledger)
    }

    pub(super) async fn perform(
        &mut self,
        action: Action,
        agent: &Agent,
        servers: &impl Servers,
    ) -> Result<Event, UpdaterError> {
        let ledger = &agent.ledger;
        match action {
            Action::Tidy => self.tidy(ledger).await,
            Action::Fetch { from, to } => self.fetch(&from, &to, ledger, servers).await,
            Action::Survey(request, target) => Ok(self.survey(&request, &target, ledger, servers).await),
            Action::DropEdits(service) => self.drop_edits(&service).await,
            Action::Prepare(transition) => self.prepare(*transition, agent, servers).await,
            Action::Plan => self.plan(servers).await,
            Action::Stage => self.stage().await,
            Action::Check => Ok(self.check(ledger).await),
            Action::Abandon => {
                self.abandon().await;
                Ok(Event::Done)
            }
            Action::Begin => self.begin().await,
            Action::Switch => self.switch().await,
            Action::Activate(steps) => self.activate(steps).await,
            Action::Finish(ending) => self.finish(ending).await,
            Action::Settle(ending) => self.settle(ending, agent).await,
            Action::Reverify(target, names) => Ok(self.reverify(&target, &names, ledger).await),
            Action::Recover(target) => Ok(match self.commands.recover(&target, &self.managed).await {
                Ok(()) => Event::Done,
                Err(Interrupted) => Event::Interrupted,
            }),
            Action::Rest(_) => unreachable!("the driver ends the attempt"),
        }
    }

    /// Discards what is planned and staged, and releases the working copy's lock. Idempotent.
    pub(super) async fn abandon(&mut self) {
        if let Some(staged) = self.work.staged.take()
            && let Err(error) = update::discard(staged).await
        {
            tracing::warn!(error = %Chain(&error), "the staged tree is removed later");
        }
        if let Err(error) = self.await_settling().await {
            tracing::warn!(error = %Chain(&error), "the displaced tree is scanned later");
        }
        // If this thread has died, the next plan discards the last one.
        let _ = self.with_installer(Installer::abandon).await;
    }

    /// Repeats a clean-up that has failed, if its pause is over.
    pub(super) async fn retry_clean_up(&mut self, ledger: &Ledger) {
        // A package manager that waits for a mirror must not delay the way back from an unconfirmed commit.
        let is_free = ledger.is_between_updates() && ledger.way_back().deadline().is_none();
        if is_free && self.managed.clean_up_retry.is_due(Instant::now()) {
            let accepted = ledger.accepted();
            self.managed.use_accepted(&accepted);
            self.managed.clean_up(&accepted).await;
        }
    }

    /// Makes the machine follow the accepted services. Idempotent.
    pub(super) async fn settle_services(&mut self, agent: &Agent) {
        self.managed.use_accepted(&agent.ledger.accepted());
        if agent.ledger.is_between_updates() {
            self.managed.settle(&agent.ledger.accepted(), agent.is_complete()).await;
            let mut expected = self.managed.expected(&agent.ledger.accepted());
            expected
                .sysctl_files
                .extend(locked(&self.installer).files_below("/etc/sysctl.d").into_iter().map(PathBuf::from));
            self.expected.send_if_modified(|known| known.replace(expected.clone()) != Some(expected));
        }
    }

    /// Removes what nothing needs any more. `is_at_rest`: no update is due, and none can be taken back.
    pub(super) async fn end_attempt(&mut self, ledger: &Ledger, is_at_rest: bool) -> Result<(), UpdaterError> {
        self.remove_unused_journals(ledger).await?;
        let end = move |installer: &mut Installer| {
            installer.forget_discarded();
            if is_at_rest { installer.remove_unused_secrets() } else { Ok(()) }
        };
        Ok(self.with_installer(end).await??)
    }

    /// Whether the node has installed files, or should have.
    pub(super) fn has_files(&self) -> bool {
        let installs = self.managed.services.0.iter().any(|service| !service.install.is_empty());
        self.managed.is_on() || installs || !locked(&self.installer).is_empty()
    }

    /// Returns the step that says which directories of the layers are installed here.
    pub(super) fn installs(&self) -> Option<StepReport> {
        let mut all = Vec::new();
        let mut with_commands = Vec::new();
        for service in &self.managed.services.0 {
            for from in service.install.iter().map(|target| target.install.from.as_str()) {
                all.push(from);
                with_commands.extend(service.runs_commands.then_some(from));
            }
        }
        Some(StepReport::installs(all)?.with_commands(with_commands))
    }

    /// Runs a step that reads or changes installed files.
    pub(super) async fn with_installer<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&mut Installer) -> T + Send + 'static,
    ) -> Result<T, UpdaterError> {
        let installer = Arc::clone(&self.installer);
        let done = blocking(move || step(&mut locked(&installer))).await;
        Ok(done.map_err(UpdateError::Died)?)
    }

    pub(super) async fn await_settling(&mut self) -> Result<(), UpdaterError> {
        if let Some(settling) = self.work.settling.take() {
            log_settled(&settling.await.map_err(|error| self.tree.failed(error))?);
        }
        Ok(())
    }

    /// The directory of the agent's durable state.
    pub(super) fn data(&self) -> PathBuf {
        self.commands.data.clone()
    }

    async fn tidy(&mut self, ledger: &Ledger) -> Result<Event, UpdaterError> {
        self.with_installer(Installer::complete).await??;
        self.managed.use_accepted(&ledger.accepted());
        self.remove_unused_journals(ledger).await?;
        Ok(Event::Done)
    }

    async fn remove_unused_journals(&mut self, ledger: &Ledger) -> Result<(), UpdaterError> {
        let numbers = ledger.way_back().numbers();
        if self.kept.as_ref() != Some(&numbers) {
            self.kept = Some(numbers.clone());
            self.with_installer(move |installer| installer.keep_only(&numbers)).await?;
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        from: &NodePlan,
        to: &Target,
        ledger: &Ledger,
        servers: &impl Servers,
    ) -> Result<Event, UpdaterError> {
        if !self.is_current(from, to, ledger, servers).await? {
            return Ok(Event::Postponed(OUTDATED_PAUSE));
        }
        if !servers.fetch(&self.tree.wc, &update::targets_of(&self.tree.wc, &to.repos)?).await? {
            return Ok(Event::Interrupted);
        }
        tracing::debug!("fetched the target's objects");
        fault::point("agent.fetched");
        Ok(Event::Fetched(self.reverted(from, &to.repos, ledger.way_back(), servers).await?))
    }

    /// False for a target from a server that is behind. The last followed serial rules those out, unless a full disk or a
    /// power cut has lost it. So a node that has had later targets than it knows goes back only on a fresh answer.
    async fn is_current(
        &self,
        from: &NodePlan,
        to: &Target,
        ledger: &Ledger,
        servers: &impl Servers,
    ) -> Result<bool, UpdaterError> {
        let base = self.tree.base()?;
        let is_doubtful = is_ahead(&base, from.tree()) || to.serial < ledger.record().applied_serial;
        if !is_ahead(&base, &to.repos) || !is_doubtful {
            return Ok(true);
        }
        let Some(mut current) = servers.current_target(&self.tree.node).await? else { return Ok(false) };
        current.keep_frozen(&base);
        Ok(current.repos == to.repos)
    }

    async fn survey(
        &mut self,
        request: &ChangesRequest,
        target: &Heads,
        ledger: &Ledger,
        servers: &impl Servers,
    ) -> Event {
        let Some(changes) = servers.changes(&self.tree.node, request).await else { return Event::Surveyed(None) };
        Event::Surveyed(Some(Survey { changes, services: self.managed.ties(&ledger.accepted(), target) }))
    }

    async fn prepare(
        &mut self,
        transition: Transition,
        agent: &Agent,
        servers: &impl Servers,
    ) -> Result<Event, UpdaterError> {
        self.work = Work::of(transition);
        self.work.healthy = self.commands.healthy_services();
        let transition = &self.work.transition;
        if agent.ledger.record().pending.as_ref().is_some_and(|pending| pending.failure.is_some()) {
            fault::point("agent.failed");
        }
        let progress = Progress::new(&agent.ledger, transition);
        self.managed.prepare(transition, agent, &self.commands, &progress, servers).await
    }

    async fn check(&mut self, ledger: &Ledger) -> Event {
        let mut steps = Vec::new();
        let Ok(failure) = self.set_up_and_check(ledger, &mut steps).await else { return Event::Interrupted };
        let Some(mut why) = failure else {
            fault::point("agent.checked");
            return Event::Ran { steps, failure: None };
        };
        let back = Transition { to: ledger.accepted(), ..self.work.transition.clone() };
        for service in self.managed.accepted_with_other_setup(&back.to) {
            let target = back.target_of(&service.name);
            let Ok(problems) = self.commands.set_up_after_refusal(&service, &target, &mut steps).await else {
                return Event::Interrupted;
            };
            why.extend(problems.iter().map(|problem| format!("; with the revision before, {problem}")));
        }
        Event::Ran { steps, failure: Some(why) }
    }

    /// Returns why the first command has failed that did.
    async fn set_up_and_check(
        &mut self,
        ledger: &Ledger,
        steps: &mut Vec<StepReport>,
    ) -> Result<Option<String>, Interrupted> {
        let Work { transition, affected, planned, staged, .. } = &self.work;
        // A service that has no file any more has nothing to check.
        let checked: Vec<Service> =
            affected.iter().filter(|one| !planned.emptied.contains(&one.name)).cloned().collect();
        if checked.iter().any(|service| !service.check.is_empty()) {
            // Checks may take long; until they end, this report says what the node is doing.
            self.commands.say(&Progress::new(ledger, transition), ReportState::Fetched, String::new());
        }
        let staged = staged.as_ref().expect("the tree is staged before the checks").path().to_owned();
        let view = View { staged: &staged, over: self.tree.wc.root(), preview: planned.preview.as_ref(), sealed: None };
        for service in &checked {
            let target = transition.target_of(&service.name);
            let mut failures =
                self.commands.set_up(service, Moment::BeforeCheck, OnFailure::Stop, &target, steps).await?;
            if let Some(why) = failures.pop() {
                return Ok(Some(why));
            }
        }
        self.commands.check(&checked, view, transition, &self.commands.stop, steps).await
    }

    async fn begin(&mut self) -> Result<Event, UpdaterError> {
        let can_fail = self.work.transition.course.can_fail();
        if can_fail {
            fault::point("agent.begun");
        }
        self.commands.note_former_firewall(&self.work.affected).await;
        self.managed.note_abandoned(|service| locked(&self.installer).has_secrets(&service.install));
        self.with_installer(Installer::begin).await??;
        if can_fail {
            fault::point("agent.install-begun");
        }
        Ok(Event::Done)
    }

    async fn activate(&mut self, mut steps: Vec<StepReport>) -> Result<Event, UpdaterError> {
        let emptied = locked(&self.installer).emptied();
        let changed = locked(&self.installer).changed_paths();
        let unit_files: Vec<String> =
            changed.into_values().flatten().filter(|path| enabled::is_unit_file(path)).collect();
        if self.commands.reload && !unit_files.is_empty() {
            managed::load_units().await;
            let installed = locked(&self.installer).files_below("/etc/systemd/system");
            self.managed.relink_units(&self.work.affected, &unit_files, &installed).await;
        }
        // A service that has a directory of the working copy open must find the new files there. If settling
        // fails, the new tree is live all the same, and the services load it.
        let settled = self.await_settling().await;
        let Work { transition, affected, .. } = &self.work;
        let failure = self.commands.activate(affected, transition, emptied, &self.managed, &mut steps).await;
        settled?;
        let Ok(failure) = failure else { return Ok(Event::Interrupted) };
        match self.work.transition.course {
            Course::Rollback | Course::Return => fault::point("agent.back-activated"),
            _ => fault::point("agent.activated"),
        }
        self.work.activated = activation::activated(&steps).collect();
        Ok(Event::Ran { steps, failure })
    }

    async fn finish(&mut self, ending: Ending) -> Result<Event, UpdaterError> {
        self.await_settling().await?;
        if ending == Ending::Rejected {
            self.with_installer(Installer::forget).await??;
            return Ok(Event::Finished(Vec::new()));
        }
        let (mut remarks, finished) =
            self.with_installer(|installer| (installer.remarks(), installer.finish())).await?;
        if let Err(error) = finished {
            // The files are in place and accepted. Before the next update it is tried again.
            tracing::warn!(error = %Chain(&error), "what was installed is not recorded yet");
        }
        if ending == Ending::Accepted {
            fault::point("agent.install-recorded");
            remarks.append(&mut self.managed.remarks);
            self.commands.put_on_probation(&self.work);
        }
        Ok(Event::Finished(remarks))
    }

    async fn settle(&mut self, ending: Ending, agent: &Agent) -> Result<Event, UpdaterError> {
        match ending {
            Ending::Accepted => {
                fault::point("agent.recorded");
                self.commands.activated.add(std::mem::take(&mut self.work.activated));
            }
            Ending::Rejected => fault::point("agent.given-up"),
            Ending::Unchanged => {}
        }
        if ending != Ending::Unchanged {
            // Another attempt at the same target may be days later, with other servers.
            self.commands.uplink.forget();
        }
        if ending != Ending::Rejected {
            self.managed.accept(&agent.ledger.accepted());
        }
        let accepted = agent.ledger.accepted();
        self.managed.use_accepted(&accepted);
        if ending == Ending::Rejected || !accepted.is_whole() {
            self.managed.restore_directories().await;
        }
        if ending == Ending::Rejected || !accepted.is_stage() {
            self.managed.clean_up(&accepted).await;
        }
        self.settle_services(agent).await;
        self.remove_unused_journals(&agent.ledger).await?;
        Ok(Event::Done)
    }

    async fn reverify(&mut self, target: &Target, names: &[String], ledger: &Ledger) -> Event {
        let progress = Progress { ledger, target: Some(target.clone()) };
        let mut steps = Vec::new();
        match self.commands.verify_again(&self.managed.services.named(names), target, &progress, &mut steps).await {
            Ok(failure) => Event::Ran { steps, failure },
            Err(Interrupted) => Event::Interrupted,
        }
    }
}

fn is_ahead(heads: &Heads, other: &Heads) -> bool {
    heads.iter().any(|(repo, head)| other.get(repo).is_some_and(|other| other.revision < head.revision))
}
