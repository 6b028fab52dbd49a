//! The task that repeats one version of a check. The check changes its state after `rise` successes or `fall` failures
//! in a row, and its first success counts at once.

use std::time::Instant;

use ec_wire::error::Chain;
use tokio::time::{MissedTickBehavior, interval};

use super::definition::{Definition, service_of};
use super::owner_checks::{Holdings, Schedule, Turn};
use super::probes::{CheckError, Runner};

/// What is known of a check after an interval.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    /// The state of the check; `None` before a new one has a result.
    pub(super) passes: Option<bool>,
    pub(super) verdict: Verdict,
    /// A check of the owner has passed since this node got its address.
    pub(super) is_proven: bool,
    /// Why the check gets no result.
    pub(super) trouble: Option<String>,
    /// The version of the service's `health`, if the agent has just named one.
    pub(super) health: Option<String>,
}

/// What the runs have shown, whatever state the check has started with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Undecided,
    /// It runs on the owner alone, which this node is not.
    Skipped,
    Passing,
    Failing(String),
}

pub(super) struct Watch {
    name: String,
    definition: Definition,
    schedule: Option<Schedule>,
    runner: Runner,
    seen: Observation,
    /// Results in a row that contradict the state.
    streak: u32,
    has_result: bool,
}

impl Watch {
    pub(super) fn new(name: &str, definition: Definition, seen: Observation, holdings: &Holdings) -> Self {
        let schedule = definition.check.owner_grace.map(|grace| Schedule::new(holdings.clone(), grace.get()));
        Self {
            name: name.to_owned(),
            definition,
            schedule,
            runner: Runner::default(),
            seen,
            streak: 0,
            has_result: false,
        }
    }

    /// Reports after every interval, until it is dropped.
    pub(super) async fn run(mut self, report: impl Fn(Observation)) {
        let mut ticks = interval(self.definition.check.interval.get());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            match self.next_result().await {
                Some(result) => self.count(&result),
                None => self.streak = 0,
            }
            report(Observation { health: self.runner.health.take(), ..self.seen.clone() });
        }
    }

    fn count(&mut self, result: &Result<(), CheckError>) {
        let is_first = !std::mem::replace(&mut self.has_result, true);
        let needed = match result {
            Ok(()) if is_first || self.seen.passes.is_none() => 1,
            Ok(()) => self.definition.check.rise,
            Err(_) => self.definition.check.fall,
        };
        let is_change = self.seen.passes != Some(result.is_ok());
        self.streak += 1;
        if is_change && self.streak < needed {
            return;
        }
        self.streak = 0;
        self.seen.passes = Some(result.is_ok());
        self.seen.verdict = match result {
            Ok(()) => Verdict::Passing,
            Err(error) => Verdict::Failing(Chain(error).to_string()),
        };
        match result {
            _ if !is_change && !is_first => {}
            Ok(()) => tracing::info!(check = self.name, "the check passes"),
            Err(error) => tracing::warn!(check = self.name, error = %Chain(error), "the check fails"),
        }
    }

    /// `None` if nothing counts in this interval.
    async fn next_result(&mut self) -> Option<Result<(), CheckError>> {
        let turn = self.turn();
        self.seen.is_proven &= turn == Turn::Run;
        self.seen.trouble = None;
        self.seen.verdict = Verdict::Undecided;
        if turn == Turn::Forgive {
            tracing::info!(check = self.name, "the last failure of the check no longer counts");
            self.seen.passes = Some(true);
        }
        if matches!(turn, Turn::Skip | Turn::Forgive) {
            self.seen.verdict = Verdict::Skipped;
            return None;
        }
        let result = self.probe().await?;
        if let Some(schedule) = self.schedule.as_mut().filter(|_| result.is_ok()) {
            schedule.passed(Instant::now());
            self.seen.is_proven = true;
        }
        // The address may have left during the run, and its service with it.
        (result.is_ok() || self.seen.passes == Some(false) || self.turn() == Turn::Run).then_some(result)
    }

    fn turn(&mut self) -> Turn {
        let is_passing = self.seen.passes != Some(false);
        self.schedule.as_mut().map_or(Turn::Run, |schedule| schedule.turn(&self.name, is_passing, Instant::now()))
    }

    /// `None` if the agent has no verdict: the last result then stands.
    async fn probe(&mut self) -> Option<Result<(), CheckError>> {
        let result = self.runner.run(&self.definition).await;
        match &result {
            Ok(()) | Err(CheckError::Unhealthy(_)) => {}
            Err(CheckError::Probing(_)) => return None,
            Err(error) if service_of(&self.definition.check).is_some() => {
                self.seen.trouble = Some(Chain(error).to_string());
                self.seen.verdict = Verdict::Failing(Chain(error).to_string());
                return None;
            }
            Err(error @ (CheckError::Run { .. } | CheckError::Trust(_))) => {
                self.seen.trouble = Some(Chain(error).to_string());
            }
            Err(_) => {}
        }
        Some(result)
    }
}
