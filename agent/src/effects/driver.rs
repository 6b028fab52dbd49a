//! Drives the agent's core: handle, store, report, act.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use agent_core::{Action, Agent, Heads, Ledger, Now, Observed, Rest, Service, Settings, Situation, TrialResult};
use ec_client::update::UpdateError;
use ec_daemon::control::Parts;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ec_wire::sync::locked;
use ec_wire::{ClientError, Revert, SecretBytes, SecretFetch, ServiceHealth, Target};
use repos::worktree::{Targets, WorkingCopy};

use super::Effects;
use super::error::UpdaterError;
use super::plans::Plans;
use super::stored::{LedgerFiles, RecordError};
use crate::report::Reporter;
use crate::stop::Stop;

/// What an update needs of the servers.
pub(crate) trait Servers {
    /// Fetches the objects of these commits. False if the agent has something more urgent to do.
    async fn fetch(&self, wc: &WorkingCopy, targets: &Targets) -> Result<bool, UpdateError>;

    /// The reverts among the revisions after the first number, up to the second.
    async fn reverts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<Revert>, UpdateError>;

    /// Returns the commit of a revision.
    async fn commit(&self, repo: &str, revision: u64) -> Result<String, UpdateError>;

    async fn clearance(&self, node: &str, request: &ClearanceRequest) -> Result<Clearance, ClientError>;

    /// Returns true if the servers have made a revision of them.
    async fn send_facts(&self, node: &str, facts: &FirstFacts) -> Result<bool, ClientError>;

    /// Returns the target as the leader has it now. `None` if the agent has something more urgent to do.
    async fn current_target(&self, node: &str) -> Result<Option<Target>, UpdateError>;

    /// Waits until a report about the target with this serial is stored. False if that takes too long, or the agent has
    /// something more urgent to do.
    async fn acknowledge(&self, reporter: &Reporter, serial: u64) -> bool;

    /// Says which commit changes which services of a node. `None` if no server has answered in time.
    async fn changes(&self, node: &str, request: &ChangesRequest) -> Option<NodeChanges>;

    /// Fetches the value of a secret. `None` if the agent has something more urgent to do.
    async fn secret(&self, node: &str, request: &SecretFetch) -> Option<Result<SecretBytes, ClientError>>;

    /// Waits until there is a later target than that with this serial, or the agent has something more urgent to do.
    async fn superseded(&self, serial: u64);
}

pub(crate) struct Driver {
    agent: Agent,
    files: LedgerFiles,
    pub(crate) effects: Effects,
}

pub(crate) fn system_clock() -> Now {
    Now { instant: Instant::now(), wall: SystemTime::now() }
}

impl Driver {
    /// Returns a driver without services, as at an agent's start.
    pub(crate) fn new(files: LedgerFiles, effects: Effects) -> Self {
        let mut ledger = files.ledger();
        ledger.unverified = effects.reporter.states().unverified;
        let mut driver = Self { agent: Agent::new(ledger), files, effects };
        let was_left_unbegun = locked(&driver.effects.installer).has_unbegun_plan();
        driver.tell(|agent| was_left_unbegun.then(|| agent.forget_unbegun()));
        locked(&driver.effects.installer).abandon();
        driver
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.agent.ledger
    }

    pub(crate) fn agent(&self) -> &Agent {
        &self.agent
    }

    /// Tells the core something between attempts, and stores and reports what follows from it.
    pub(crate) fn tell<T>(&mut self, change: impl FnOnce(&mut Agent) -> T) -> T {
        let result = change(&mut self.agent);
        // The log has the error, and the next attempt writes again.
        let _ = self.store_and_report();
        result
    }

    /// Takes over `boot.toml`, and the services of `agent.toml`.
    pub(crate) fn configure(&mut self, settings: Settings, local: Vec<Arc<Service>>) {
        let names = local.iter().map(|service| service.name.clone()).collect();
        self.effects.plans = Plans::new(local, settings.is_managed);
        self.expect_installation();
        self.tell(|agent| agent.configure(Settings { local: names, ..settings }));
    }

    /// Lets the next attempt compare the installed files with what the accepted plan gives.
    pub(crate) fn expect_installation(&mut self) {
        let has_files = self.effects.plans.may_install() || !locked(&self.effects.installer).is_empty();
        self.agent.expect_installation(has_files);
    }

    /// Takes the node to its newest target, as far as that is possible now. Returns how long to wait if the update is
    /// postponed.
    pub(crate) async fn attempt(
        &mut self,
        situation: Situation,
        servers: &impl Servers,
        clock: &impl Fn() -> Now,
    ) -> Result<Option<Duration>, UpdaterError> {
        let stop = self.effects.stop.clone();
        self.effects.reporter.begin_attempt();
        let first = self.agent.start(situation, &self.observe(clock())?);
        let last = self.run(first, servers, clock, &stop, None).await;
        if last.is_err()
            && let Ok(seen) = self.observe(clock())
        {
            let closing = self.agent.close_after_error(&seen);
            // The first error is the cause.
            let _ = self.run(closing, servers, clock, &stop, None).await;
        }
        Ok(if let Action::Rest(Rest::Postponed(wait)) = last? { Some(wait) } else { None })
    }

    /// Checks the edit between revisions whose objects are here, and discards it. `parts` gets the report of each check.
    pub(crate) async fn rehearse(
        &mut self,
        committed: Heads,
        edited: Heads,
        servers: &impl Servers,
        parts: &Parts,
        stop: &Stop,
    ) -> Result<TrialResult, UpdaterError> {
        let first = self.agent.start_trial(committed, edited, &self.observe(system_clock())?);
        Ok(match self.run(first, servers, &system_clock, stop, Some(parts)).await? {
            Action::Answer(result) if !stop.has_expired() => result,
            _ => TrialResult::Interrupted,
        })
    }

    /// Returns the first action that asks for no work. After an error, nothing is under way any more.
    async fn run(
        &mut self,
        first: Action,
        servers: &impl Servers,
        clock: &impl Fn() -> Now,
        stop: &Stop,
        parts: Option<&Parts>,
    ) -> Result<Action, UpdaterError> {
        let last = self.perform_all(first, servers, clock, stop, parts).await;
        self.effects.turn = None;
        if last.is_err() {
            self.agent.abort();
            self.effects.abandon().await;
        }
        last
    }

    async fn perform_all(
        &mut self,
        mut action: Action,
        servers: &impl Servers,
        clock: &impl Fn() -> Now,
        stop: &Stop,
        parts: Option<&Parts>,
    ) -> Result<Action, UpdaterError> {
        let mut shown = 0;
        loop {
            let stored = self.store_and_report();
            let Action::Perform(work) = action else { return Ok(action) };
            if work.needs_durable_ledger(self.ledger().way_back.is_returning()) {
                stored?;
            }
            while let Some((parts, report)) = parts.zip(self.agent.reports().get(shown)) {
                // If the receiver is gone, no client waits for the answer.
                let _ = parts.send(report.clone()).await;
                shown += 1;
            }
            self.effects.runs.until_ended(self.agent.updated_services()).await;
            let event = self.effects.perform(work, servers, stop).await?;
            let seen = self.observe(clock())?;
            action = self.agent.handle(event, &seen);
        }
    }

    fn store_and_report(&mut self) -> Result<(), UpdaterError> {
        let ledger = &mut self.agent.ledger;
        let reporter = &self.effects.reporter;
        // A restart repeats a rollback until the ledger has its end. So its failure is stored first.
        let recorded = reporter
            .store_unverified(&ledger.unverified)
            .map_err(|failed| RecordError::Write(failed.path, std::io::Error::other(failed.cause)));
        let stored = recorded.and_then(|()| self.files.store(ledger));
        if let Some(report) = ledger.take_report() {
            reporter.set_update(ledger.last_update());
            reporter.send(report, ledger.reported_partial());
        }
        Ok(stored?)
    }

    fn observe(&self, now: Now) -> Result<Observed, UpdaterError> {
        let mut seen = Observed {
            now,
            tree: self.effects.tree.base()?,
            healthy: Default::default(),
            working: Default::default(),
            failing: Default::default(),
            is_stopping: self.effects.stop.is_requested(),
        };
        for (name, service) in self.effects.reporter.states().services {
            if service.state == ServiceHealth::Healthy {
                seen.healthy.insert(name.clone());
            }
            if service.state == ServiceHealth::Failing {
                seen.failing.insert(name, service.reason.unwrap_or_default());
            } else if !service.needs_attention() {
                seen.working.insert(name);
            }
        }
        Ok(seen)
    }
}
