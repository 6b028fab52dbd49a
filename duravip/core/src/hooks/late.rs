//! Notifies the present owner of an address that a required hook of this former owner has run late, until the
//! owner confirms that it repeats its own. The leader has no part in this, so an election loses nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Situation;
use crate::action::Action;
use crate::ids::{ConfigId, MemberId};
use crate::message::{HookMessage, Message};
use crate::time::Time;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct LateRuns {
    /// The serial of the newest late run of each address.
    unconfirmed: BTreeMap<IpAddr, u64>,
    serial: u64,
    send_at: Time,
}

impl LateRuns {
    pub(super) fn add(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        self.serial += 1;
        self.unconfirmed.extend(addresses.map(|address| (address, self.serial)));
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.unconfirmed.contains_key(&address)
    }

    /// A confirmation counts only for the runs that had ended when its notification was sent.
    pub(super) fn confirm(&mut self, serial: u64, address: IpAddr) {
        if self.unconfirmed.get(&address).is_some_and(|newest| *newest <= serial) {
            self.unconfirmed.remove(&address);
        }
    }

    /// Whether an owner has yet to confirm.
    pub(super) fn awaits_owner(&self, situation: &Situation<'_>) -> bool {
        self.unconfirmed.keys().any(|address| situation.other_owner(*address).is_some())
    }

    pub(super) fn wake_at(&self) -> Time {
        if self.unconfirmed.is_empty() { Time::NEVER } else { self.send_at }
    }

    /// Sends the notifications if they are due. Returns the addresses that need none any more: this member has them
    /// itself, or they are no longer managed.
    pub(super) fn notify(&mut self, situation: &Situation<'_>, out: &mut Vec<Action>) -> Vec<IpAddr> {
        let mut finished = Vec::new();
        if situation.now < self.wake_at() {
            return finished;
        }
        self.send_at = situation.now + situation.timing.heartbeat() * 2;
        let table = situation.table;
        let mut by_owner: BTreeMap<MemberId, Vec<IpAddr>> = BTreeMap::new();
        for address in self.unconfirmed.keys().copied() {
            let is_unmanaged = table.config != ConfigId::NONE && !table.entries.contains_key(&address);
            if situation.held.is_kept(address) || situation.is_informed && is_unmanaged {
                finished.push(address);
            } else if let Some(owner) = situation.other_owner(address).filter(|_| situation.is_informed) {
                by_owner.entry(owner).or_default().push(address);
            }
        }
        for (owner, addresses) in by_owner {
            out.push(Action::Send(owner, Message::Hook(HookMessage::RanLate(self.serial, addresses))));
        }
        finished.iter().for_each(|address| self.confirm(self.serial, *address));
        finished
    }
}
