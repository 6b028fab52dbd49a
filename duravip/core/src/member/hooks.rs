//! Connects a member with its hooks.

use std::net::IpAddr;

use super::Member;
use crate::action::{Action, Notice};
use crate::ascending::Ascending;
use crate::assign::Liveness;
use crate::held::HoldState;
use crate::hooks::{Hooks, Situation};
use crate::ids::{FencingNumber, MemberId, Version};
use crate::message::HookMessage;
use crate::time::Time;

impl Member {
    /// The hooks whose last run has failed: on all live members if this one leads, or else here.
    pub fn failed_hooks(&self, now: Time) -> Vec<(MemberId, IpAddr, &str)> {
        let reports = match self.cluster_state(now) {
            Some((state, _)) => {
                let alive = state.members.into_iter().filter(|member| member.liveness == Liveness::Alive);
                alive.filter_map(|member| Some((member.id, member.report?))).collect()
            }
            None => vec![(self.me, &*self.report)],
        };
        let mut failed = Vec::new();
        for (member, report) in reports {
            failed.extend(report.hooks.failures.iter().map(|(address, why)| (member, *address, why.as_str())));
        }
        failed
    }

    pub(super) fn hooks_at(&mut self, now: Time) -> (&mut Hooks, Situation<'_>) {
        let group = self.partition.group().unwrap_or(&self.cluster);
        let situation = Situation {
            now,
            me: self.me,
            table: &group.table,
            held: &self.held,
            timing: group.timing(),
            is_informed: self.may_hold(now) && group.is_current(),
            number: self.fencing_number(now),
        };
        (&mut self.hooks, situation)
    }

    /// From the table's version and not the entry's: a new leader may have an older entry than its predecessor.
    fn fencing_number(&self, now: Time) -> FencingNumber {
        let version = self.cluster.table.version;
        if self.partition.group().is_none() {
            return FencingNumber::of(version);
        }
        let term = if version == Version::ZERO { self.cluster_term() } else { version.term.number };
        let wall_clock_ms = self.incarnation.0 + now.since(self.started_at).as_millis() as u64;
        FencingNumber::without_quorum(term, wall_clock_ms / 1000)
    }

    pub(super) fn on_installed(&mut self, now: Time, addresses: &[IpAddr]) {
        if !self.hooks.is_empty() {
            let (hooks, situation) = self.hooks_at(now);
            let awaited =
                addresses.iter().filter(|address| situation.held.get(**address) == Some(HoldState::Installing));
            awaited.for_each(|address| hooks.installed(*address, &situation));
        }
        self.set_states(addresses, HoldState::Installing, Some(HoldState::Installed));
    }

    pub(super) fn on_hook_message(&mut self, now: Time, from: MemberId, message: HookMessage, out: &mut Vec<Action>) {
        match message {
            HookMessage::Retry => out.push(Action::Notice(Notice::Retrying)),
            HookMessage::RetryPorts => out.push(Action::Notice(Notice::RetryingPorts)),
            _ => {}
        }
        let (hooks, situation) = self.hooks_at(now);
        hooks.receive(from, message, &situation, out);
    }

    pub(super) fn advance_hooks(&mut self, now: Time, out: &mut Vec<Action>) {
        let has_table = self.has_rejoined && self.cluster.leadership() == Some(self.cluster.table.version.term);
        self.has_rejoined &= !has_table;
        let (hooks, situation) = self.hooks_at(now);
        if has_table {
            hooks.renumber(&situation);
        }
        hooks.advance(&situation, out);
        let Some(report) = hooks.take_report(now) else { return };
        let setbacks = hooks.setbacks();
        if report != *self.hook_report || setbacks != self.setbacks {
            (self.hook_report, self.setbacks) = (report.into(), setbacks);
            self.report_stale = true;
        }
    }

    /// Releases what the table does not assign to this member. If the leader waits for that anyway, hooks may run
    /// first. A new leader must not wait: it assigns nothing until all members have applied its table.
    pub(super) fn release_unowned(&mut self, now: Time, out: &mut Vec<Action>) {
        let table = &self.active().table;
        let mut entries = Ascending::new(&table.entries);
        let unowned = self.held.iter().filter(|(address, state)| {
            *state != HoldState::Removing && entries.get(*address).and_then(|entry| entry.owner) != Some(self.me)
        });
        let mut unowned: Vec<IpAddr> = unowned.map(|(address, _)| address).collect();
        let is_planned = !self.hooks.is_empty()
            && self.applied.term == table.version.term
            && unowned.iter().all(|address| table.owner(*address).is_none());
        if is_planned {
            self.revoked.extend(unowned);
            self.hooks.prepare_release(now, &self.revoked);
        } else {
            unowned.extend(&self.revoked);
            self.release(now, unowned, false, out);
        }
    }

    /// Releases all revoked addresses together, since one acknowledgement covers them.
    pub(super) fn release_prepared(&mut self, now: Time, out: &mut Vec<Action>) {
        if !self.hooks.delays_release(now) && !self.revoked.is_empty() {
            self.release(now, self.revoked.iter().copied().collect(), true, out);
        }
    }

    /// Whether the shutdown waits for hooks, or for the leader to learn that they have ended.
    pub(super) fn hooks_delay_shutdown(&mut self, now: Time) -> bool {
        let is_unreported = !self.hook_report.required.is_empty() && self.active().owes_report(self.report.number);
        let (hooks, situation) = self.hooks_at(now);
        if !hooks.is_busy(&situation) && !is_unreported {
            return false;
        }
        now < *self.leave_at.get_or_insert_with(|| now + self.hooks.longest_wait())
    }
}
