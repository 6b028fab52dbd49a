//! One node, its servers, and the events that happen to them.

mod pins;
mod releases;
mod removals;
mod returns;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use ec_wire::{ReportState, Target, Timers, Unconfirmed};

use super::driver::{Driver, STEPS, run_until_killed};
use super::history::{Flaw, History, Part, REPO, SERVICES, Text, heads};
use super::machine::{Machine, Servers};
use super::promises::require;
use super::{Checked, Promise};
use crate::{
    Agent, AgentReport, Followed, GRACE, Heads, Host as _, Ledger, NodeRevisions, Now, Observed, Pins, Settings,
    Situation,
};

const CONFIRMATION: Duration = Duration::from_secs(60);

pub(super) struct World {
    random: fastrand::Rng,
    pub(super) broken: Option<Promise>,
    pub(super) history: History,
    pub(super) machine: Machine,
    pub(super) agent: Agent,
    /// The last report that was sent.
    pub(super) report: Option<AgentReport>,
    /// The plans whose commands have cost something since the agent's start, and must not do so again.
    pub(super) costly: Vec<(String, Part)>,
    /// The files that have failed during a hold. They count as flawed if a later commit brings them again.
    pub(super) unhealthy: Vec<Text>,
    /// The node has taken a change back by itself, and has not had a target since.
    pub(super) has_gone_back: bool,
    /// By service: the revision that it gets instead of the newest.
    pub(super) pins: BTreeMap<&'static str, u64>,
    /// The revisions that the node has had whole. Only those become pins.
    stable: Vec<u64>,
    newest: Option<Followed>,
    now: Now,
    failing: Option<&'static str>,
    /// The service whose `health` has not passed since its update.
    on_probation: Option<&'static str>,
    pub(super) story: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, broken: Option<Promise>) -> Self {
        let mut history = History::new();
        let first = |name| {
            // Some services get their first file later.
            let has_file = name == "r" || (name != "a" && !seed.is_multiple_of(3));
            let file = has_file.then_some(Text { id: 1, flaw: None });
            (name, Part { is_declared: name != "d", file, role: 1, release: 1, ..Part::default() })
        };
        history.commit(&SERVICES.map(first), None);
        Self {
            random: fastrand::Rng::with_seed(seed),
            broken,
            history,
            machine: Machine::in_use(),
            agent: start(Ledger::default(), 0),
            report: None,
            costly: Vec::new(),
            unhealthy: Vec::new(),
            has_gone_back: false,
            pins: BTreeMap::new(),
            stable: Vec::new(),
            newest: None,
            now: Now { instant: Instant::now(), wall: SystemTime::UNIX_EPOCH },
            failing: None,
            on_probation: None,
            story: Vec::new(),
        }
    }

    /// Plays one random event.
    pub(super) fn step(&mut self) -> Checked {
        match self.random.usize(..20) {
            0..9 => self.commit(),
            9..12 => self.revert(),
            12 => self.take_back(Promise::WayBack)?,
            13 if self.history.head().is_multiple_of(2) => self.take_back(Promise::Probation)?,
            13 => self.take_back(Promise::Canary)?,
            14..17 => self.deliver(Timers::default(), 0)?,
            _ => self.deliver(Timers::default(), 2)?,
        }
        Ok(())
    }

    /// Corrects all mistakes. The node must then get the newest revision.
    pub(super) fn finish(&mut self) -> Checked {
        self.pins.clear();
        let good = Some(Text { id: self.history.head() + 1, flaw: None });
        let parts = SERVICES.map(|name| (name, Part { file: good, ..self.newest_part(name) }));
        self.record(&parts, None);
        self.deliver(Timers::default(), 0)?;
        let is_healthy = self.report.as_ref().is_some_and(|report| report.state == ReportState::Healthy);
        require(is_healthy, Promise::Plan, || format!("the node ends with {:?}", self.report))
    }

    fn pass(&mut self, time: Duration) {
        self.now.instant += time;
        self.now.wall += time;
    }

    fn newest_part(&self, service: &str) -> Part {
        self.history.part(self.history.head(), service)
    }

    fn record(&mut self, changes: &[(&'static str, Part)], restores: Option<u64>) {
        self.history.commit(changes, restores);
        self.story.push(format!("r{}, which restores {restores:?}: {changes:?}", self.history.head()));
    }

    fn commit(&mut self) {
        let count = if self.random.usize(..5) == 0 { 2 } else { 1 };
        let mut services = self.random.choose_multiple(SERVICES, count);
        // Most faults need several commits of one service.
        if count == 1 && self.random.bool() {
            services = self.history.changed(self.history.head() - 1, self.history.head());
        }
        let changes: Vec<_> = services.into_iter().map(|name| (name, self.changed_part(name))).collect();
        self.record(&changes, None);
    }

    fn changed_part(&mut self, service: &str) -> Part {
        let part = self.newest_part(service);
        let id = self.history.head() + 1;
        let flaw = match self.random.usize(..15) {
            0..4 if service == "d" => return Part { is_declared: !part.is_declared, ..part },
            0..2 if service == "b" => return Part { role: id, ..part },
            2..4 if service == "b" => return Part { release: id, ..part },
            0..4 if service == "c" => return Part { removes_spam: !part.removes_spam, ..part },
            4 | 14 if service != "r" => return Part { file: None, ..part },
            5 => Some(Flaw::FailsCheck),
            6 => Some(Flaw::HangsCheck),
            7..10 => Some(Flaw::FailsVerify),
            10 if service != "a" => self.newest_part("a").file.map(|text| Flaw::NeedsA(text.id)),
            _ => None,
        };
        Part { is_declared: true, file: Some(Text { id, flaw }), ..part }
    }

    /// Reverts one of the last commits, unless that would conflict.
    fn revert(&mut self) {
        let undone = self.history.head().saturating_sub(self.random.u64(..3));
        if undone >= 2 {
            self.undo(undone);
        }
    }

    fn undo(&mut self, undone: u64) {
        let changed =
            SERVICES.into_iter().filter(|name| self.history.part(undone - 1, name) != self.history.part(undone, name));
        let changes: Vec<_> = changed.map(|name| (name, self.history.part(undone - 1, name))).collect();
        if changes.iter().all(|(name, _)| self.newest_part(name) == self.history.part(undone, name)) {
            self.record(&changes, Some(undone - 1));
        }
    }

    /// Gives the node the newest revision, and kills its agent up to so many times.
    fn deliver(&mut self, timers: Timers, crashes: usize) -> Checked {
        let revision = self.history.head();
        self.send_target(timers);
        self.story.push(format!("the node gets r{revision}, with the pins {:?}", self.pins));
        if self.broken == Some(Promise::NotRepeated) {
            self.agent.retry_failed();
        }
        let before = self.agent.ledger.accepted();
        let has_crashed = self.attempt(false, crashes);
        for retries in 0.. {
            let Some(pause) = self.agent.pause(self.now.instant).filter(|pause| !pause.is_zero()) else { break };
            require(retries < STEPS, Promise::Completed, || format!("the retries do not end: {:?}", self.report))?;
            self.pass(pause);
            self.agent.retry_blocked();
            self.attempt(false, 0);
        }
        if self.agent.ledger.accepted() == NodeRevisions::whole(heads(revision)) {
            self.stable.push(revision);
        }
        self.check_pins(&before)?;
        self.check_state()?;
        self.check_update(&before, has_crashed)
    }

    /// The serial grows with each change of the target.
    fn send_target(&mut self, timers: Timers) {
        let repos = heads(self.history.head());
        let pins = if self.broken == Some(Promise::Pinned) { Pins::new() } else { self.sent_pins() };
        let last = self.newest.take();
        let is_same = last.as_ref().is_some_and(|last| *last.target.unpinned() == repos && last.target.pins == pins);
        let serial = last.map_or(0, |last| last.target.serial) + u64::from(!is_same);
        let target = Target::new(serial, repos, pins);
        self.newest = Some(Followed { target, timers, received: self.now.instant });
    }

    /// The node accepts a change, and then has to take it back by itself: after its deadline, during its hold, or
    /// on probation.
    fn take_back(&mut self, promise: Promise) -> Checked {
        self.deliver(Timers::default(), 0)?;
        let service = self.random.choice(["a", "b", "c", "r"]).unwrap();
        let before = self.machine.unit(service).loaded;
        let revision = self.history.head() + 1;
        let text = Some(Text { id: revision, flaw: None });
        self.record(&[(service, Part { file: text, ..self.newest_part(service) })], None);
        let mut timers = Timers::default();
        if promise == Promise::WayBack {
            let remaining_ms = (self.broken != Some(promise)).then_some(CONFIRMATION.as_secs() * 1000);
            timers.unconfirmed.push(Unconfirmed { repo: REPO.into(), revision, remaining_ms });
        } else if promise == Promise::Probation {
            self.on_probation = (self.broken != Some(promise)).then_some(service);
        } else {
            timers.in_rings = self.broken != Some(promise);
            timers.hold_ms = Some(1);
        }
        self.deliver(timers, 1)?;
        if promise == Promise::Probation && self.random.bool() {
            let other = if service == "c" { "b" } else { "c" };
            let file = Some(Text { id: revision + 1, flaw: None });
            self.record(&[(other, Part { file, ..self.newest_part(other) })], None);
            self.deliver(Timers::default(), 1)?;
        }

        if self.machine.unit(service).loaded == text {
            self.story.push(format!("the node has to take r{revision} back: {promise:?}"));
            self.pass(CONFIRMATION + GRACE);
            self.failing = (promise != Promise::WayBack).then_some(service);
            self.attempt(promise == Promise::WayBack, usize::from(promise == Promise::WayBack));
            self.unhealthy.extend(self.failing.take().and(text));
            self.has_gone_back = true;
            let loaded = self.machine.unit(service).loaded;
            require(loaded != text, promise, || format!("{service} has {loaded:?} instead of {before:?}"))?;
        }
        self.on_probation = None;
        self.undo(revision);
        self.machine.loads.clear();
        self.costly.clear();
        self.deliver(Timers::default(), 0)
    }

    /// Repeats an attempt until it ends without a crash. Returns whether there was one.
    fn attempt(&mut self, is_cut_off: bool, crashes: usize) -> bool {
        for crash in 0..=crashes {
            let killed_at = (crash < crashes).then(|| self.random.usize(..2 * STEPS));
            if self.run(is_cut_off, killed_at) {
                return crash > 0;
            }
            self.restart();
        }
        unreachable!("the last attempt is not killed")
    }

    /// Returns false if the agent was killed. An even `killed_at` is before a step, and an odd one after it.
    fn run(&mut self, is_cut_off: bool, killed_at: Option<usize>) -> bool {
        let situation = Situation { newest: self.newest.clone(), has_waited: true, only_restores: false, is_cut_off };
        let (agent, driver) = self.parts();
        let mut driver = Driver { is_cut_off, killed_at, ..driver };
        let Some(rest) = run_until_killed(agent.attempt(&mut driver, situation)) else { return false };
        rest.unwrap();
        driver.store(&mut agent.ledger).unwrap();
        true
    }

    fn parts(&mut self) -> (&mut Agent, Driver<'_>) {
        let driver = Driver {
            seen: self.observe(),
            machine: &mut self.machine,
            servers: Servers { history: &self.history, broken: self.broken },
            is_cut_off: false,
            killed_at: None,
            steps: 0,
            report: &mut self.report,
            story: &mut self.story,
        };
        (&mut self.agent, driver)
    }

    fn restart(&mut self) {
        let mut ledger = Ledger { reporting: Default::default(), ..self.agent.ledger.clone() };
        if self.broken == Some(Promise::Completed) {
            ledger.record.pending = None;
        }
        ledger.way_back.resume_timers(self.now);
        self.report = ledger.record.report.clone();
        if self.random.bool() {
            self.story.push("the machine reboots".to_owned());
            self.machine.reboot(&self.history);
        }
        self.agent = start(ledger, self.machine.boots);
        if self.machine.kill_agent() {
            self.agent.ledger.forget_unbegun();
        }
        self.costly.clear();
    }

    fn observe(&self) -> Observed {
        let is_at_risk =
            self.newest.as_ref().is_some_and(|newest| newest.timers.hold_ms.is_some()) || self.on_probation.is_some();
        let failure = self.failing.map(|_| String::new());
        Observed {
            now: self.now,
            tree: Heads::new(),
            healthy: BTreeSet::new(),
            working: if is_at_risk { SERVICES.map(str::to_owned).into() } else { BTreeSet::new() },
            failing: self.failing.map(|name| (name.to_owned(), String::new())).into_iter().collect(),
            probations: self.on_probation.map(|name| (name.to_owned(), failure)).into_iter().collect(),
            is_stopping: false,
        }
    }
}

fn start(ledger: Ledger, boots: u32) -> Agent {
    let mut agent = Agent::new(ledger);
    agent.configure(Settings { boot_id: boots.to_string(), is_managed: true, reloads: true, ..Settings::default() });
    agent.expect_installation(true);
    agent
}
