//! The core between attempts, and what its driver can ask of it.

mod attempt;
mod chores;
mod endings;
mod transitions;
mod trial;

use std::sync::Arc;
use std::time::{Duration, Instant};

use self::attempt::Attempt;
use crate::machine::{Context, Memory};
use crate::pursuit::Pursuit;
use crate::{Halt, Heads, Ledger, Machine, MachineError, Rest, Services, Settings, Situation, TrialResult};

pub struct Agent {
    pub ledger: Ledger,
    memory: Memory,
    agenda: Agenda,
}

/// What is due. A restart loses it.
#[derive(Default)]
struct Agenda {
    pursuit: Option<Pursuit>,
    /// The revisions whose plan the installed files are known to be, with the present `agent.toml`.
    planned_at: Option<Heads>,
    /// The installed files may differ from the accepted plan: after a start, a change of `agent.toml`, or when an
    /// operator discards an edit.
    is_install_due: bool,
    is_restore_due: bool,
    is_verify_due: bool,
}

impl Agent {
    /// Returns an agent at its start. A rejected target gets another try.
    pub fn new(mut ledger: Ledger) -> Self {
        let pending = ledger.record.pending.as_ref();
        ledger.progress.take_if(|progress| pending.is_none_or(|pending| !progress.belongs_to(pending)));
        let agenda = Agenda { is_restore_due: true, ..Agenda::default() };
        let mut agent = Self { ledger, memory: Memory::default(), agenda };
        agent.retry_failed();
        agent
    }

    /// Takes the node to its newest target, as far as that is possible now.
    pub async fn attempt(&mut self, machine: &mut dyn Machine, situation: Situation) -> Result<Rest, MachineError> {
        let result = match Context::new(machine, &mut self.ledger, &mut self.memory).await {
            Ok(cx) => Attempt::new(cx, &mut self.agenda, situation).run().await,
            Err(halt) => Err(halt),
        };
        match result {
            Ok(()) => Ok(Rest::Ended),
            Err(Halt::Postponed(wait)) => Ok(Rest::Postponed(wait)),
            Err(Halt::Interrupted) => Ok(Rest::Interrupted),
            Err(Halt::Error(error)) => Err(error),
        }
    }

    /// Makes a trial run of the edit between two sets of revisions, unless an update has not ended.
    pub async fn try_edit(
        &mut self,
        machine: &mut dyn Machine,
        committed: Heads,
        edited: Heads,
    ) -> Result<TrialResult, MachineError> {
        if !self.ledger.is_between_updates() {
            return Ok(TrialResult::Busy);
        }
        let result = match Context::new(machine, &mut self.ledger, &mut self.memory).await {
            Ok(mut cx) => trial::run(&mut cx, &self.agenda, committed, edited).await,
            Err(halt) => Err(halt),
        };
        match result {
            Ok(result) => Ok(result),
            Err(Halt::Postponed(_) | Halt::Interrupted) => Ok(TrialResult::Interrupted),
            Err(Halt::Error(error)) => Err(error),
        }
    }

    /// Returns the accepted plan, as the last list has read it.
    pub fn plan(&self) -> &Arc<Services> {
        &self.memory.plan
    }

    pub fn configure(&mut self, settings: Settings) {
        self.ledger.footprint.configure(settings.is_managed, settings.local.clone());
        self.ledger.reporting.is_manual = settings.is_manual;
        if let Some(progress) = &mut self.ledger.progress {
            progress.note_boot(&settings.boot_id);
        }
        self.memory.settings = settings;
    }

    /// Lets the next attempt compare all installed files, if the node has any or should have.
    pub fn expect_installation(&mut self, installs: bool) {
        self.agenda.is_install_due = installs || !self.ledger.way_back.went_back().is_empty();
        self.agenda.planned_at = None;
    }

    /// Lets the next attempt remove a file that must be absent, and has come back.
    pub fn expect_removal(&mut self) {
        self.agenda.is_install_due = true;
    }

    /// Lets the next attempt repeat `verify` of the services that the running rollout has changed.
    pub fn expect_verification(&mut self) {
        self.agenda.is_verify_due = true;
    }

    /// Gives the rejected target, every failed plan and the services whose rollback has failed another try.
    pub fn retry_failed(&mut self) {
        self.agenda.forget_failures(&mut self.ledger, &mut self.memory);
        for service in self.ledger.unverified.values_mut() {
            service.needs_reload = true;
            service.tried_at = None;
        }
    }

    /// The same at the request of an operator. If nothing has failed, it confirms that retired services have stopped.
    pub fn retry_on_request(&mut self) {
        if self.ledger.record.rejected.is_none() && self.ledger.unverified.is_empty() {
            self.ledger.footprint.unstopped.clear();
        }
        // A removed package may have been installed by hand.
        self.agenda.is_install_due |= !self.memory.plan.removed_packages().is_empty();
        let repairable = self.memory.plan.running().filter(|service| service.is_repairable());
        self.memory.repairs = repairable.map(|service| service.name.clone()).collect();
        self.agenda.is_install_due |= !self.memory.repairs.is_empty();
        self.retry_failed();
    }

    /// Gives a target another try whose obstacle may have gone. Returns false if there is none.
    pub fn retry_blocked(&mut self) -> bool {
        let was_blocked = self.ledger.record.rejected.take_if(|rejected| rejected.is_transient).is_some();
        if was_blocked {
            self.agenda.pursuit = None;
        }
        was_blocked
    }

    /// Returns how long it is until the agent has work without any event.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        let clean_up = self.memory.clean_up_retry.map(|(due, _)| due);
        // What is overdue waits for the next attempt, and so causes no busy loop.
        let due = self.agenda.pursuit.as_ref().and_then(Pursuit::paused_until).into_iter().chain(clean_up);
        due.filter_map(|due| due.checked_duration_since(now)).chain(self.memory.retry_pause).min()
    }
}

impl Agenda {
    fn forget_failures(&mut self, ledger: &mut Ledger, memory: &mut Memory) {
        ledger.record.rejected = None;
        self.pursuit = None;
        memory.failed_plans.clear();
    }
}
