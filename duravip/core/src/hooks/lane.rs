//! The hooks of one binding: which command is due, and what its result means. One command runs at a time.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::held::{HeldAddresses, HoldState};
use crate::hook_spec::{Binding, HookConfig, HookEvent, HookSpec, Outcome, Tenure};
use crate::ids::FencingNumber;
use crate::message::{HookStage, HookStatus};
use crate::time::Time;

/// The backoff doubles at most this often.
const MAX_DOUBLINGS: u32 = 5;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Lane {
    pub(super) binding: Binding,
    /// The configuration no longer has the binding. The lane stays until its `released` has run.
    pub(super) retired: bool,
    /// Its addresses that are installed here.
    pub(super) held: BTreeSet<IpAddr>,
    /// The addresses of the current or last tenure.
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) number: FencingNumber,
    pub(super) phase: Phase,
    pub(super) running: Option<(u64, HookEvent)>,
    /// When `acquired` runs again, because a call of a former owner may have landed until then.
    pub(super) repeat_at: Option<Time>,
    /// What the daemon has stored.
    pub(super) recorded: Option<Tenure>,
    pub(super) outcome: Outcome,
    /// As in [`Setback`](crate::Setback).
    pub(super) is_intact: bool,
    /// The outcome that the daemon has stored.
    pub(super) remembered: Outcome,
    /// Why the last run has failed.
    pub(super) failure: Option<String>,
    /// Failures in a row.
    failures: u32,
    backoff_until: Time,
    /// A call of this tenure, or of an earlier owner, may still land.
    in_doubt: bool,
    gave_up: bool,
    /// Tenures in a row that it gave up.
    given_up: u32,
    /// When failures of past tenures stop counting.
    forgive_at: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Phase {
    /// There is no tenure. After a handover, no call of the last one can still land.
    Idle { handed_over: bool },
    /// `due`: `acquired` has to run. `ready`: it has succeeded, and nothing is known to have undone that.
    Owning { due: bool, ready: bool },
    /// A planned release waits for `before_release`.
    Preparing { due: bool },
    /// `released` has to run. In a planned move, the leader waits for it until this time.
    Releasing { awaited_until: Option<Time> },
}

impl Lane {
    pub(super) fn new(binding: Binding) -> Self {
        Self {
            binding,
            retired: false,
            held: BTreeSet::new(),
            addresses: BTreeSet::new(),
            number: FencingNumber::default(),
            phase: Phase::Idle { handed_over: false },
            running: None,
            repeat_at: None,
            recorded: None,
            failure: None,
            failures: 0,
            backoff_until: Time::ZERO,
            in_doubt: false,
            outcome: Outcome::default(),
            is_intact: false,
            remembered: Outcome::default(),
            gave_up: false,
            given_up: 0,
            forgive_at: Time::NEVER,
        }
    }

    /// The lane of a tenure that an earlier incarnation did not finish.
    pub(super) fn recover(tenure: Tenure) -> Self {
        Self {
            addresses: tenure.addresses.clone(),
            number: tenure.number,
            outcome: Outcome { succeeded: tenure.succeeded, ..Outcome::default() },
            phase: Phase::Releasing { awaited_until: None },
            recorded: Some(tenure.clone()),
            ..Self::new(tenure.binding)
        }
    }

    /// The lane of a required hook that replaces this one, as after the renaming of its table. It continues the tenure,
    /// and knows where the provider points.
    pub(super) fn successor(&self, binding: Binding) -> Self {
        let is_owning = matches!(self.phase, Phase::Owning { .. }) && self.held.contains(&binding.subject.address);
        let mut lane = Self { outcome: self.outcome, is_intact: self.is_intact, ..Self::new(binding) };
        if is_owning {
            lane.phase = Phase::Owning { due: true, ready: false };
            lane.number = self.number;
        }
        lane
    }

    /// Continues with what an earlier incarnation has stored.
    pub(super) fn recall(&mut self, stored: Outcome) {
        self.remembered = stored;
        if stored.succeeded >= self.outcome.succeeded {
            self.outcome = stored;
        }
    }

    pub(super) fn hook(&self) -> &HookSpec {
        &self.binding.hook
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle { .. })
    }

    /// Applies a new configuration. Another `acquired` runs for the addresses that are here.
    pub(super) fn rebind(&mut self, mut binding: Binding) {
        let (old, new) = (self.hook(), &binding.hook);
        if old.acquired != new.acquired || old.required != new.required {
            // An outage lasts until the owner succeeds, or the others would get turns with their old command.
            let failed = self.outcome.failed.filter(|_| !self.is_idle());
            self.retry();
            self.outcome.failed = failed;
        }
        // The current tenure still owes its `released`.
        if binding.hook.released.is_none() && self.hook().released.is_some() && !self.is_idle() {
            Arc::make_mut(&mut binding.hook).released.clone_from(&self.hook().released);
        }
        self.binding = binding;
    }

    /// Has `acquired` run again. A precaution leaves the address safe meanwhile.
    pub(super) fn repeat(&mut self, as_precaution: bool) {
        if let Phase::Owning { ready, .. } = self.phase {
            self.phase = Phase::Owning { due: true, ready: ready && as_precaution };
        }
    }

    /// Starts over, because an operator has asked for it or has changed the command.
    pub(super) fn retry(&mut self) {
        self.forgive();
        self.outcome.failed = None;
        self.repeat(false);
    }

    /// Forgets all failures, and ends the backoff.
    pub(super) fn forgive(&mut self) {
        (self.gave_up, self.failure, self.failures) = (false, None, 0);
        (self.backoff_until, self.forgive_at) = (Time::ZERO, Time::NEVER);
    }

    /// How long the next command may take, with one that runs now.
    pub(super) fn longest_wait(&self) -> Duration {
        self.hook().timeout.saturating_mul(1 + u32::from(self.running.is_some()))
    }

    /// Has `before_release` run.
    pub(super) fn prepare(&mut self) {
        self.phase = Phase::Preparing { due: true };
    }

    /// Ends the tenure, because its last address is being removed.
    pub(super) fn end_tenure(&mut self, now: Time, planned: bool, retry_after: Duration) {
        self.in_doubt |= self.repeat_at.take().is_some();
        if !matches!(self.phase, Phase::Owning { .. } | Phase::Preparing { .. }) {
            return;
        }
        self.phase = Phase::Releasing { awaited_until: planned.then(|| now + self.longest_wait()) };
        (self.failures, self.backoff_until) = (0, Time::ZERO);
        self.forgive_at = now + HookConfig::avoidance(retry_after, self.given_up);
        self.given_up = self.given_up.saturating_add(self.gave_up.into());
    }

    /// Makes the transitions that need no command. A new tenure gets `number`.
    pub(super) fn advance(&mut self, now: Time, number: FencingNumber) {
        if let Phase::Releasing { awaited_until } = &mut self.phase {
            awaited_until.take_if(|until| now >= *until);
            // A new tenure does not wait for repetitions.
            let is_abandoned = self.failures > 0 && !self.held.is_empty();
            if self.running.is_none() && (self.hook().released.is_none() || is_abandoned) {
                self.become_idle();
            }
        }
        if self.is_idle() && !self.held.is_empty() {
            self.phase = Phase::Owning { due: true, ready: false };
            (self.number, self.in_doubt, self.forgive_at) = (number, false, Time::NEVER);
            (self.failures, self.backoff_until) = (0, Time::ZERO);
            self.addresses.clear();
            self.failure.take_if(|_| !self.gave_up);
        }
        if matches!(self.phase, Phase::Owning { .. }) {
            self.addresses.extend(&self.held);
            if self.repeat_at.take_if(|at| now >= *at).is_some() {
                self.repeat(true);
            }
            if self.retired || self.hook().acquired.is_none() {
                self.phase = Phase::Owning { due: false, ready: true };
                self.succeed();
            }
        }
        if now >= self.forgive_at {
            self.forgive();
        }
    }

    fn succeed(&mut self) {
        self.outcome = Outcome { succeeded: self.number, is_released: false, failed: None };
        self.is_intact = true;
    }

    fn become_idle(&mut self) {
        self.phase = Phase::Idle { handed_over: self.is_awaited() && !self.in_doubt };
    }

    pub(super) fn is_awaited(&self) -> bool {
        matches!(self.phase, Phase::Releasing { awaited_until: Some(_) })
    }

    /// The command to run now. Those of a group wait until the kernel has changed all of its addresses.
    pub(super) fn due(&self, now: Time, held: &HeldAddresses) -> Option<HookEvent> {
        let is_arriving =
            |address: &IpAddr| matches!(held.get(*address), Some(HoldState::Probing | HoldState::Installing));
        let is_leaving = |address: &IpAddr| held.get(*address) == Some(HoldState::Removing);
        match self.phase {
            _ if self.running.is_some() => None,
            Phase::Preparing { due: true } => Some(HookEvent::BeforeRelease),
            _ if now < self.backoff_until => None,
            Phase::Owning { due: true, .. } if !self.binding.subject.addresses.iter().any(is_arriving) => {
                Some(HookEvent::Acquired)
            }
            Phase::Releasing { .. } if !self.addresses.iter().any(is_leaving) => Some(HookEvent::Released),
            _ => None,
        }
    }

    /// Delays the repetition of a failed `released`. A member without a lease could not notify the owner of it.
    pub(super) fn postpone_repetition(&mut self, now: Time) {
        if matches!(self.phase, Phase::Releasing { .. }) && self.failures > 0 && now >= self.backoff_until {
            self.backoff_until = now + self.hook().backoff;
        }
    }

    /// Begins a run, and returns its addresses.
    pub(super) fn start(&mut self, id: u64, event: HookEvent) -> &BTreeSet<IpAddr> {
        self.running = Some((id, event));
        if let Phase::Owning { due, .. } = &mut self.phase {
            *due = false;
        }
        if event == HookEvent::Released { &self.addresses } else { &self.held }
    }

    /// Takes the result of the running command.
    pub(super) fn finish(&mut self, now: Time, result: &Result<(), String>, retry_after: Duration) {
        let Some((_, event)) = self.running.take() else { return };
        if event != HookEvent::Acquired && result.is_ok() {
            self.is_intact = false;
        }
        if let Err(reason) = result {
            self.in_doubt = true;
            // The reason for giving up matters more than what follows from it.
            if !self.gave_up || event == HookEvent::Acquired {
                self.failure = Some(format!("{}.{event}: {reason}", self.hook().name));
            }
        }
        match (event, self.phase) {
            (HookEvent::Acquired, Phase::Owning { due, .. }) if result.is_ok() => {
                self.forgive();
                self.succeed();
                self.given_up = 0;
                self.phase = Phase::Owning { due, ready: true };
            }
            (HookEvent::Acquired, Phase::Owning { .. }) if self.hook().required => {
                self.gave_up |= !self.back_off(now);
                if self.gave_up {
                    self.outcome.failed = Some(self.number);
                }
                self.repeat(false);
            }
            (HookEvent::Acquired, _) if result.is_ok() => self.succeed(),
            (HookEvent::BeforeRelease, Phase::Preparing { .. }) => self.phase = Phase::Preparing { due: false },
            (HookEvent::Released, _) if result.is_ok() => {
                self.failure.take_if(|_| self.failures > 0 && !self.gave_up);
                self.outcome.is_released = true;
                self.become_idle();
            }
            (HookEvent::Released, _) => {
                if self.forgive_at == Time::NEVER {
                    self.forgive_at = now + retry_after;
                }
                if !self.hook().required || !self.back_off(now) {
                    self.become_idle();
                }
            }
            _ => {}
        }
    }

    /// Counts a failure; returns whether attempts are left.
    fn back_off(&mut self, now: Time) -> bool {
        self.backoff_until = now + self.hook().backoff.saturating_mul(1 << self.failures.min(MAX_DOUBLINGS));
        self.failures = self.failures.saturating_add(1);
        self.failures < self.hook().attempts
    }

    /// The next time at which it changes without an event.
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        let awaited = if let Phase::Releasing { awaited_until } = self.phase { awaited_until } else { None };
        let times = [awaited, self.repeat_at, Some(self.backoff_until), Some(self.forgive_at)];
        times.into_iter().flatten().filter(|at| now < *at && *at != Time::NEVER).min()
    }

    /// What the next incarnation needs of the current or last tenure, if anything.
    pub(super) fn tenure(&self) -> Option<Tenure> {
        (self.hook().released.is_some() || self.hook().required).then(|| Tenure {
            binding: self.binding.clone(),
            addresses: self.addresses.clone(),
            number: self.number,
            succeeded: if self.hook().required { self.outcome.succeeded } else { FencingNumber::default() },
        })
    }

    /// What the leader needs to know about one of its addresses.
    pub(super) fn status(&self, address: IpAddr) -> HookStatus {
        let stage = match self.phase {
            Phase::Idle { handed_over: true } => HookStage::HandedOver,
            Phase::Releasing { awaited_until: Some(_) } => HookStage::Ending,
            _ if !self.held.contains(&address) => HookStage::Idle,
            Phase::Owning { ready: true, .. } => HookStage::Ready,
            Phase::Owning { .. } if self.failure.is_some() => HookStage::Failing,
            Phase::Preparing { .. } => HookStage::Ending,
            _ => HookStage::Starting,
        };
        HookStatus { stage, gave_up: self.gave_up, succeeded: self.outcome.succeeded }
    }
}
