//! Decides when this member's hooks run. A hook may tell a provider where an address is, and its call may land at any
//! time until its timeout, even if the member has crashed meanwhile.
//!
//! Invariants:
//! * Every `acquired` is followed by a `released`. The tenure is stored first, and the next incarnation finishes it.
//! * The last required hook of an address is its owner's `acquired`. In a planned move the leader waits for the former
//!   owner's hooks. Unless it says so, the owner repeats its own after the timeout. It also does when a former owner
//!   reports a late run.
//! * Every wait is bounded by timeouts, and none delays the end of a lease.
//!
//! An event costs time for the lanes that it touches: there may be thousands.

mod lane;
mod late;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use self::lane::{Lane, Phase};
use self::late::LateRuns;
use self::queue::Queue;
use crate::action::Action;
use crate::config::Timing;
use crate::held::{HeldAddresses, HoldState};
use crate::hook_spec::{Binding, BindingKey, HookAction, HookConfig, HookEvent, Outcome, Tenure};
use crate::ids::{FencingNumber, MemberId, Version};
use crate::message::{HookMessage, HookReport, Message, Setback};
use crate::rules::{Rule, enforced};
use crate::table::Table;
use crate::time::Time;

/// Failures that a report names. Thousands of addresses usually fail for one reason.
const MAX_FAILURES: usize = 64;
/// The pause between two reports for each hundred lanes, since a report lists all of them.
const REPORT_PAUSE: Duration = Duration::from_millis(5);

/// What hooks need to know of their member.
pub(crate) struct Situation<'a> {
    pub(crate) now: Time,
    pub(crate) me: MemberId,
    pub(crate) table: &'a Table,
    pub(crate) held: &'a HeldAddresses,
    pub(crate) timing: Timing,
    /// It has a lease and the newest table.
    pub(crate) is_informed: bool,
    /// That of a tenure that begins now.
    pub(crate) number: FencingNumber,
}

impl Situation<'_> {
    fn other_owner(&self, address: IpAddr) -> Option<MemberId> {
        self.table.owner(address).filter(|owner| *owner != self.me)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Hooks {
    config: Arc<HookConfig>,
    configured: Arc<BTreeMap<BindingKey, Binding>>,
    lanes: BTreeMap<BindingKey, Lane>,
    lanes_of: Arc<BTreeMap<IpAddr, BTreeSet<BindingKey>>>,
    /// The lanes that have changed since the last call of `advance`.
    changed: BTreeSet<BindingKey>,
    timers: BTreeSet<(Time, BindingKey)>,
    queues: BTreeMap<Arc<str>, Queue>,
    next_run: u64,
    /// The lanes whose `before_release` delays a release, and until when.
    preparing: BTreeMap<BindingKey, Time>,
    /// Assignments before which the leader has waited for the former owner's hooks.
    handed_over: BTreeMap<IpAddr, Version>,
    late: LateRuns,
    is_unreported: bool,
    report_at: Time,
}

impl Hooks {
    /// Continues with the tenures that the previous incarnation did not finish.
    pub(crate) fn recover(tenures: Vec<Tenure>) -> Self {
        let lanes = tenures.into_iter().map(|tenure| (tenure.binding.key(), Lane::recover(tenure)));
        Self { lanes: lanes.collect(), ..Self::default() }
    }

    /// Takes the outcomes that earlier incarnations have stored, after the first configuration.
    pub(crate) fn recall(&mut self, outcomes: &BTreeMap<BindingKey, Outcome>) {
        for (key, lane) in &mut self.lanes {
            if let Some(stored) = outcomes.get(key) {
                lane.recall(*stored);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Applies a configuration. New hooks run for the addresses that are installed.
    pub(crate) fn configure(&mut self, config: &Arc<HookConfig>, held: &HeldAddresses) {
        self.config = config.clone();
        self.configured = Arc::new(config.bindings.iter().map(|binding| (binding.key(), binding.clone())).collect());
        for (key, binding) in self.configured.iter() {
            let successor = self.replaced_lane(binding).map(|replaced| replaced.successor(binding.clone()));
            let lane = self.lanes.entry(key.clone()).or_insert(successor.unwrap_or_else(|| Lane::new(binding.clone())));
            lane.rebind(binding.clone());
            for address in &binding.subject.addresses {
                if held.get(*address) == Some(HoldState::Installed) && (lane.held.insert(*address) || lane.retired) {
                    lane.repeat(false);
                }
            }
        }
        let mut lanes_of: BTreeMap<IpAddr, BTreeSet<BindingKey>> = BTreeMap::new();
        for (key, lane) in &mut self.lanes {
            lane.retired = !self.configured.contains_key(key);
            if lane.retired {
                lane.forgive();
            }
            for address in lane.binding.subject.addresses.iter().chain(&lane.addresses).chain(&lane.held) {
                lanes_of.entry(*address).or_default().insert(key.clone());
            }
            self.changed.insert(key.clone());
        }
        self.lanes_of = Arc::new(lanes_of);
    }

    /// The lane of a required hook that the new configuration has replaced with this binding.
    fn replaced_lane(&self, binding: &Binding) -> Option<&Lane> {
        let keys = self.lanes_of.get(&binding.subject.address).filter(|_| binding.hook.required)?;
        let removed = keys.iter().filter(|key| !self.configured.contains_key(*key) || key.0 == binding.hook.name);
        removed.filter_map(|key| self.lanes.get(key)).find(|lane| lane.hook().required && !lane.retired)
    }

    fn change_lanes_of(&mut self, address: IpAddr, mut change: impl FnMut(&mut Lane)) {
        for key in self.lanes_of.get(&address).into_iter().flatten() {
            if let Some(lane) = self.lanes.get_mut(key) {
                change(lane);
                self.changed.insert(key.clone());
            }
        }
    }

    /// When no call that another member has begun by now can land any more.
    fn quiet_at(&self, situation: &Situation<'_>) -> Time {
        situation.now + self.config.longest_timeout + situation.timing.lease()
    }

    /// The address is on the network: for the first time, or again after another program has removed it.
    pub(crate) fn installed(&mut self, address: IpAddr, situation: &Situation<'_>) {
        let since = situation.table.entries.get(&address).map(|entry| entry.since);
        let is_handed_over = self.handed_over.remove(&address).is_some_and(|version| Some(version) == since);
        let repeat_at = (!is_handed_over && enforced(Rule::RepeatAfterTimeout)).then(|| self.quiet_at(situation));
        self.change_lanes_of(address, |lane| {
            if lane.retired || !lane.binding.subject.addresses.contains(&address) {
                return;
            }
            let is_new = lane.held.insert(address);
            if is_new && lane.hook().required {
                lane.repeat_at = lane.repeat_at.max(repeat_at);
            }
            lane.repeat(!is_new);
        });
    }

    /// These addresses are about to be released in a planned move.
    pub(crate) fn prepare_release(&mut self, now: Time, addresses: &BTreeSet<IpAddr>) {
        let mut preparing = Vec::new();
        for address in addresses {
            self.change_lanes_of(*address, |lane| {
                let has_command = lane.hook().before_release.is_some() && !lane.retired;
                if has_command && matches!(lane.phase, Phase::Owning { .. }) && lane.held.is_subset(addresses) {
                    lane.prepare();
                    preparing.push((lane.binding.key(), now + lane.longest_wait()));
                }
            });
        }
        self.timers.extend(preparing.iter().map(|(key, until)| (*until, key.clone())));
        self.preparing.extend(preparing);
    }

    /// Whether the release has to wait for a `before_release`.
    pub(crate) fn delays_release(&mut self, now: Time) -> bool {
        let is_due =
            |key: &BindingKey| self.lanes.get(key).is_some_and(|lane| lane.phase == Phase::Preparing { due: true });
        self.preparing.retain(|key, until| now < *until && is_due(key));
        !self.preparing.is_empty()
    }

    /// The address is being removed.
    pub(crate) fn removing(&mut self, now: Time, address: IpAddr, planned: bool, out: &mut Vec<Action>) {
        let retry_after = self.config.retry_after;
        self.change_lanes_of(address, |lane| {
            if !lane.held.remove(&address) || !lane.held.is_empty() {
                return;
            }
            lane.end_tenure(now, planned, retry_after);
            // The next owner allows for one timeout, and `released` needs that.
            if let Some((id, HookEvent::Acquired | HookEvent::BeforeRelease)) = lane.running
                && lane.hook().required
                && !planned
            {
                out.push(Action::Hook(HookAction::Stop(id)));
            }
        });
    }

    /// Has the lanes of an address checked again, because something that they may wait for has happened.
    pub(crate) fn touch(&mut self, address: IpAddr) {
        self.change_lanes_of(address, |_| {});
    }

    pub(crate) fn ended(&mut self, id: u64, result: &Result<(), String>, situation: &Situation<'_>) {
        let keys = self.queues.values_mut().find_map(|queue| queue.running.remove(&id));
        for key in keys.into_iter().flatten() {
            let Some(lane) = self.lanes.get_mut(&key) else { continue };
            if lane.hook().required && enforced(Rule::ReportLateHooks) {
                let is_awaited = lane.is_awaited() && situation.is_informed;
                let is_late = |address: &IpAddr| {
                    !lane.held.contains(address) && (!is_awaited || situation.other_owner(*address).is_some())
                };
                self.late.add(lane.addresses.iter().copied().filter(is_late));
            }
            lane.finish(situation.now, result, self.config.retry_after);
            self.changed.insert(key);
        }
    }

    pub(crate) fn receive(
        &mut self,
        from: MemberId,
        message: HookMessage,
        situation: &Situation<'_>,
        out: &mut Vec<Action>,
    ) {
        match message {
            HookMessage::HandedOver(version, addresses) => {
                self.handed_over.extend(addresses.into_iter().map(|address| (address, version)));
            }
            HookMessage::RanLate(serial, mut addresses) => {
                addresses.retain(|address| situation.held.is_kept(*address));
                addresses.iter().for_each(|address| self.repeat_required(*address, situation));
                out.push(Action::Send(from, Message::Hook(HookMessage::Repeats(serial, addresses))));
            }
            HookMessage::Repeats(serial, addresses) => {
                for address in addresses {
                    self.late.confirm(serial, address);
                    self.touch(address);
                }
            }
            HookMessage::RetryPorts => {}
            HookMessage::Retry => {
                let has_failed = |lane: &Lane| lane.failure.is_some() || lane.outcome.failed.is_some();
                for (key, lane) in self.lanes.iter_mut().filter(|(_, lane)| has_failed(lane)) {
                    lane.retry();
                    self.changed.insert(key.clone());
                }
            }
        }
    }

    /// Repeats the required hooks now, and once more when a call that was killed cannot land any more.
    fn repeat_required(&mut self, address: IpAddr, situation: &Situation<'_>) {
        let quiet_at = self.quiet_at(situation);
        self.handed_over.remove(&address);
        self.change_lanes_of(address, |lane| {
            if lane.hook().required && lane.held.contains(&address) {
                lane.repeat(false);
                lane.repeat_at = Some(quiet_at);
            }
        });
    }

    /// Gives the addresses that stay here after a partition a number above those that its other side has used.
    pub(crate) fn renumber(&mut self, situation: &Situation<'_>) {
        for address in situation.held.addresses() {
            self.change_lanes_of(address, |lane| {
                if lane.hook().required && matches!(lane.phase, Phase::Owning { .. }) {
                    lane.number = situation.number;
                }
            });
            self.repeat_required(address, situation);
        }
    }

    /// Runs after every event: stores tenures, starts the commands that are due, and notifies owners.
    pub(crate) fn advance(&mut self, situation: &Situation<'_>, out: &mut Vec<Action>) {
        while self.timers.first().is_some_and(|(at, _)| *at <= situation.now) {
            self.changed.extend(self.timers.pop_first().map(|(_, key)| key));
        }
        for address in self.late.notify(situation, out) {
            self.repeat_required(address, situation);
        }
        for key in std::mem::take(&mut self.changed) {
            self.is_unreported = true;
            self.advance_lane(key, situation, out);
        }
        for queue in self.queues.values_mut() {
            while let Some(run) = queue.start(self.next_run, &mut self.lanes, situation) {
                self.next_run += 1;
                out.push(Action::Hook(HookAction::Run(run)));
            }
        }
    }

    fn advance_lane(&mut self, key: BindingKey, situation: &Situation<'_>, out: &mut Vec<Action>) {
        let Some(lane) = self.lanes.get_mut(&key) else { return };
        if let Some(binding) = self.configured.get(&key).filter(|_| lane.is_idle()) {
            lane.binding = binding.clone();
        }
        lane.advance(situation.now, situation.number);
        if !situation.is_informed {
            lane.postpone_repetition(situation.now);
        }
        // A tenure stays on disk until the owner knows of its late run.
        let is_over = lane.is_idle() && !lane.addresses.iter().any(|address| self.late.contains(*address));
        let tenure = if is_over { None } else { lane.tenure() };
        if tenure != lane.recorded && enforced(Rule::RecordTenures) {
            out.push(Action::Hook(tenure.clone().map_or(HookAction::Forget(key.clone()), HookAction::Record)));
            lane.recorded = tenure;
        }
        let outcome = if lane.hook().required && !lane.retired { lane.outcome } else { Outcome::default() };
        if std::mem::replace(&mut lane.remembered, outcome) != outcome {
            out.push(Action::Hook(HookAction::Remember(key.clone(), outcome)));
        }
        self.timers.extend(lane.wake_at(situation.now).map(|at| (at, key.clone())));
        if is_over && lane.retired {
            self.lanes.remove(&key);
        } else if lane.due(situation.now, situation.held).is_some() {
            self.queues.entry(key.0.clone()).or_default().waiting.insert(key);
        }
    }

    pub(crate) fn wake_at(&self) -> Time {
        let timer = self.timers.first().map_or(Time::NEVER, |(at, _)| *at);
        timer.min(self.late.wake_at()).min(if self.is_unreported { self.report_at } else { Time::NEVER })
    }

    /// Whether a shutdown has something to wait for.
    pub(crate) fn is_busy(&self, situation: &Situation<'_>) -> bool {
        !self.lanes.values().all(Lane::is_idle) || situation.is_informed && self.late.awaits_owner(situation)
    }

    /// The limit of that wait.
    pub(crate) fn longest_wait(&self) -> Duration {
        self.lanes.values().map(Lane::longest_wait).max().unwrap_or_default()
    }

    /// What belongs to the report that was just taken.
    pub(crate) fn setbacks(&self) -> BTreeMap<IpAddr, Setback> {
        let mut setbacks = BTreeMap::new();
        for lane in self.lanes.values().filter(|lane| lane.hook().required && !lane.retired) {
            let Outcome { failed: Some(failed), is_released, .. } = lane.outcome else { continue };
            let setback = Setback { failed, is_released, is_intact: lane.is_intact };
            setbacks.extend(lane.binding.subject.addresses.iter().map(|address| (*address, setback)));
        }
        setbacks
    }

    /// The next report, if it may have changed and is due.
    pub(crate) fn take_report(&mut self, now: Time) -> Option<HookReport> {
        if !self.is_unreported || now < self.report_at {
            return None;
        }
        self.is_unreported = false;
        self.report_at = now + REPORT_PAUSE * (self.lanes.len() / 100) as u32;
        let mut report = HookReport::default();
        for lane in self.lanes.values() {
            for address in &lane.binding.subject.addresses {
                if lane.hook().required {
                    let status = lane.status(*address);
                    report.required.entry(*address).and_modify(|other| other.merge(status)).or_insert(status);
                }
                if let Some(failure) = lane.failure.as_ref().filter(|_| report.failures.len() < MAX_FAILURES) {
                    report.failures.push((*address, failure.clone()));
                }
            }
        }
        Some(report)
    }
}
