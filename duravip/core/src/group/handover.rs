//! The leader's part in required hooks: a planned move waits for those of the former owner. That member limits the
//! wait by its timeout. The leader ends it when it no longer hears the member, or its reports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::leader::Leader;
use super::peer::{DEAF_LEASES, Peer};
use crate::ids::{FencingNumber, MemberId};
use crate::message::{HookReport, HookStage};
use crate::rules::{Rule, enforced};
use crate::table::Table;
use crate::time::Time;

impl Leader {
    /// The addresses for which hooks of a former owner still have to run.
    pub(super) fn awaited_by_hooks(&self, now: Time, table: &Table) -> BTreeSet<IpAddr> {
        let mut awaited = BTreeSet::new();
        for member in self.peers.keys().copied().chain([self.term.leader]).filter(|_| enforced(Rule::WaitForHooks)) {
            let hooks = self.hooks_of(now, member).into_iter().flat_map(|hooks| &hooks.required);
            let open = hooks.filter(|(_, hooks)| hooks.stage.delays_successor()).map(|(address, _)| *address);
            awaited.extend(open.filter(|address| table.owner(*address).is_none()));
        }
        awaited
    }

    /// Ends the move of an address; returns whether no hook of a former owner can still take effect.
    pub(super) fn finish_handover(&mut self, now: Time, address: IpAddr) -> bool {
        let Some((member, since)) = self.former_owners.remove(&address) else { return false };
        let hooks = self.hooks_of(now, member).and_then(|hooks| hooks.required.get(&address));
        // An older report may be about an earlier tenure.
        hooks.is_some_and(|hooks| hooks.stage == HookStage::HandedOver && hooks.succeeded >= FencingNumber::of(since))
    }

    /// When the last report of a member stops counting, because newer ones do not arrive.
    pub(super) fn report_expires_at(&self, peer: &Peer) -> Time {
        peer.mute_since.map_or(Time::NEVER, |since| since + self.lease_timing.lease() * DEAF_LEASES)
    }

    fn hooks_of(&self, now: Time, member: MemberId) -> Option<&HookReport> {
        let report = match self.peers.get(&member) {
            Some(peer) => peer.report.as_ref().filter(|_| !peer.expired && now < self.report_expires_at(peer)),
            None => self.own_report.as_ref().filter(|_| member == self.term.leader),
        };
        report.map(|report| &*report.hooks)
    }
}
