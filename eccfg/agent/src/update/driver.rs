//! Drives the agent's core: handle, store, report, act.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use cluster_api::changes::{ChangesRequest, NodeChanges};
use cluster_api::sync::locked;
use cluster_api::{ClientError, Revert, SecretBytes, SecretFetch, ServiceHealth, Target};
use eccfg_agent_core::{Action, Agent, Ledger, Now, Observed, Rest, Situation};
use repos::worktree::{Targets, WorkingCopy};

use super::effects::Effects;
use super::error::UpdaterError;
use super::managed::Settings;
use super::stored::LedgerFiles;
use super::uplink::Uplink;
use crate::install::Installer;
use crate::report::Reporter;
use crate::services::activated::ActivatedServices;
use eccfg_base::update::UpdateError;

/// What an update needs of the servers.
pub(crate) trait Servers {
    /// Fetches the objects of these commits. False if the agent has something more urgent to do.
    async fn fetch(&self, wc: &WorkingCopy, targets: &Targets) -> Result<bool, UpdateError>;

    /// The reverts among the revisions after the first number, up to the second.
    async fn reverts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<Revert>, UpdateError>;

    /// Returns the target as the leader has it now. `None` if the agent has something more urgent to do.
    async fn current_target(&self, node: &str) -> Result<Option<Target>, UpdateError>;

    /// Says which commit changes which services of a node. `None` if no server has answered in time.
    async fn changes(&self, node: &str, request: &ChangesRequest) -> Option<NodeChanges>;

    /// Fetches the value of a secret. `None` if the agent has something more urgent to do.
    async fn secret(&self, node: &str, request: &SecretFetch) -> Option<Result<SecretBytes, ClientError>>;
}

/// What an agent keeps in its data directory.
pub(crate) struct Stored {
    pub(crate) data: PathBuf,
    pub(crate) ledger: LedgerFiles,
    pub(crate) activated: ActivatedServices,
    pub(crate) installer: Arc<Mutex<Installer>>,
    pub(crate) uplink: Uplink,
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
        let mut driver = Self { agent: Agent::new(files.ledger()), files, effects };
        if locked(&driver.effects.installer).was_left_unbegun() {
            driver.agent.forget_unbegun();
        }
        driver.retry_failed();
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

    /// Takes over `boot.toml` and `agent.toml`.
    pub(crate) fn configure(&mut self, settings: Settings, is_manual: bool) {
        self.effects.managed.configure(settings, &self.agent.ledger.accepted());
        self.expect_installation();
        let installs = self.effects.installs();
        self.tell(|agent| {
            agent.set_manual(is_manual);
            agent.ledger.report_installs(installs);
        });
    }

    /// Lets the next attempt compare the installed files with what the accepted plan gives.
    pub(crate) fn expect_installation(&mut self) {
        self.agent.expect_installation(self.effects.has_files());
    }

    /// Gives the rejected target, and the services whose rollback has failed, another try.
    pub(crate) fn retry_failed(&mut self) {
        self.tell(Agent::retry_failed);
        self.effects.commands.retry_unverified();
    }

    /// Takes the node to its newest target, as far as that is possible now. Returns how long to wait if the update is
    /// postponed.
    pub(crate) async fn attempt(
        &mut self,
        situation: Situation,
        servers: &impl Servers,
        clock: &impl Fn() -> Now,
    ) -> Result<Option<Duration>, UpdaterError> {
        let rest = self.run(situation, servers, clock).await;
        if matches!(rest, Ok(Rest::Ended)) {
            // A postponed update still needs the prerequisites that a clean-up would take back.
            self.effects.retry_clean_up(&self.agent.ledger).await;
        } else {
            self.agent.abort();
            self.effects.abandon().await;
        }
        self.effects.settle_services(&self.agent).await;
        match rest? {
            Rest::Postponed(wait) => Ok(Some(wait)),
            Rest::Interrupted => Ok(None),
            Rest::Ended => {
                let is_at_rest = self.agent.is_at_rest(&self.observe(clock())?);
                self.effects.end_attempt(&self.agent.ledger, is_at_rest).await?;
                Ok(None)
            }
        }
    }

    async fn run(
        &mut self,
        situation: Situation,
        servers: &impl Servers,
        clock: &impl Fn() -> Now,
    ) -> Result<Rest, UpdaterError> {
        let seen = self.observe(clock())?;
        let mut action = self.agent.start(situation, &seen);
        loop {
            let stored = self.store_and_report();
            if action.needs_durable_ledger(self.ledger().way_back().is_returning()) {
                stored?;
            }
            if let Action::Rest(rest) = action {
                return Ok(rest);
            }
            let event = self.effects.perform(action, &self.agent, servers).await?;
            let seen = self.observe(clock())?;
            action = self.agent.handle(event, &seen);
        }
    }

    fn store_and_report(&mut self) -> Result<(), UpdaterError> {
        let stored = self.files.store(&self.agent.ledger);
        if let Some(report) = self.agent.ledger.take_report() {
            self.reporter().send(report, self.ledger().accepted().partial());
        }
        Ok(stored?)
    }

    fn observe(&self, now: Now) -> Result<Observed, UpdaterError> {
        let mut working = BTreeSet::new();
        let mut failing = BTreeMap::new();
        for (name, service) in self.reporter().states().services {
            if service.state == ServiceHealth::Failing {
                failing.insert(name, service.reason.unwrap_or_default());
            } else if !service.needs_attention() {
                working.insert(name);
            }
        }
        for service in self.effects.managed.services.0.iter().filter(|service| service.health_depends_on_users()) {
            failing.remove(&service.name);
        }
        Ok(Observed { now, tree: self.effects.tree.base()?, working, failing, installs: self.effects.installs() })
    }

    fn reporter(&self) -> &Reporter {
        &self.effects.commands.reporter
    }
}
