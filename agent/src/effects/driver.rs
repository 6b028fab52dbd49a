//! Owns the agent's core, and runs it on the [real machine](super::real_machine).

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use agent_core::{Agent, Heads, Ledger, MachineError, Now, Rest, Service, Settings, Situation, TrialResult};
use ec_client::update::UpdateError;
use ec_daemon::control::Parts;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ec_wire::sync::locked;
use ec_wire::{ClientError, Revert, SecretBytes, SecretFetch, Target};
use repos::worktree::{Targets, WorkingCopy};

use super::Effects;
use super::error::UpdaterError;
use super::plans::Plans;
use super::real_machine::RealMachine;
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
        driver.tell(|agent| was_left_unbegun.then(|| agent.ledger.forget_unbegun()));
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
        let _ = store_and_report(&mut self.agent.ledger, &mut self.files, &self.effects.reporter);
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
        let Self { agent, files, effects } = self;
        let mut machine = RealMachine { effects, files, servers, clock, stop: &stop, client: None };
        let result = agent.attempt(&mut machine, situation).await;
        Ok(if let Rest::Postponed(wait) = self.end(result).await? { Some(wait) } else { None })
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
        let Self { agent, files, effects } = self;
        let mut machine = RealMachine { effects, files, servers, clock: &system_clock, stop, client: Some((parts, 0)) };
        let result = agent.try_edit(&mut machine, committed, edited).await;
        let result = self.end(result).await?;
        Ok(if stop.has_expired() { TrialResult::Interrupted } else { result })
    }

    /// Follows the core's last piece of work. After an error, nothing is under way any more.
    async fn end<T>(&mut self, result: Result<T, MachineError>) -> Result<T, UpdaterError> {
        self.effects.without_turn();
        // The log has the error, and the next attempt writes again.
        let _ = store_and_report(&mut self.agent.ledger, &mut self.files, &self.effects.reporter);
        if result.is_err() {
            self.effects.abandon().await;
        }
        result.map_err(UpdaterError::from_core)
    }
}

pub(super) fn store_and_report(
    ledger: &mut Ledger,
    files: &mut LedgerFiles,
    reporter: &Reporter,
) -> Result<(), UpdaterError> {
    // A restart repeats a rollback until the ledger has its end. So its failure is stored first.
    let recorded = reporter
        .store_unverified(&ledger.unverified)
        .map_err(|failed| RecordError::Write(failed.path, std::io::Error::other(failed.cause)));
    let stored = recorded.and_then(|()| files.store(ledger));
    if let Some(report) = ledger.take_report() {
        reporter.set_update(ledger.last_update());
        reporter.send(report, ledger.reported_partial());
    }
    Ok(stored?)
}
