//! The addresses of the other members.
//!
//! An address has four sources, in order of precedence: the member itself, when it connected; the operator
//! (`--peer`); another member, to which it had announced itself; the log, whose address comes with the
//! target. Any of them may be outdated, so an address that failed is tried again only after all others have
//! failed, too. Security does not depend on this: certificates decide who answers at an address.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard};

use ec_wire::sync::locked;

use super::Target;

/// The known addresses; bounded by the number of members, see [`Addresses::retain`].
pub(super) struct Addresses {
    /// By node name, from the operator.
    configured: BTreeMap<String, String>,
    learned: Mutex<Learned>,
}

#[derive(Default)]
struct Learned {
    /// By member id, announced by the members themselves.
    announced: BTreeMap<u64, String>,
    /// By member id, relayed by other members.
    relayed: HashMap<u64, String>,
    /// Addresses that failed, with the number of the attempt.
    failed: HashMap<(u64, String), u64>,
    attempts: u64,
}

impl Addresses {
    pub(super) fn new(configured: BTreeMap<String, String>) -> Self {
        Self { configured, learned: Mutex::default() }
    }

    fn learned(&self) -> MutexGuard<'_, Learned> {
        locked(&self.learned)
    }

    /// The member with the address to try next.
    pub(super) fn resolve(&self, target: &Target) -> Target {
        let (learned, id) = (self.learned(), target.raft_id);
        let known = [
            learned.announced.get(&id),
            self.configured.get(&target.node),
            learned.relayed.get(&id),
            Some(&target.address),
        ];
        // On a tie `min_by_key` returns the first: without failures, the order of precedence decides.
        let best = known.into_iter().flatten().min_by_key(|address| learned.failed.get(&(id, (*address).clone())));
        Target { address: best.unwrap_or(&target.address).clone(), ..target.clone() }
    }

    /// Records whether a connection to the member succeeded.
    pub(super) fn record_attempt(&self, target: &Target, connected: bool) {
        let mut learned = self.learned();
        learned.attempts += 1;
        let (address, attempt) = ((target.raft_id, target.address.clone()), learned.attempts);
        match connected {
            true => learned.failed.remove(&address),
            false => learned.failed.insert(address, attempt),
        };
    }

    /// Records an address that the member itself has announced.
    pub(super) fn set_announced(&self, raft_id: u64, address: &str) {
        let mut learned = self.learned();
        learned.announced.insert(raft_id, address.to_owned());
        learned.failed.remove(&(raft_id, address.to_owned()));
    }

    /// The addresses that members have announced themselves.
    pub(super) fn announced(&self) -> BTreeMap<u64, String> {
        self.learned().announced.clone()
    }

    /// Records addresses that another member relays.
    pub(super) fn add_relayed(&self, addresses: BTreeMap<u64, String>) {
        self.learned().relayed.extend(addresses);
    }

    /// Forgets members that are not in the list.
    pub(super) fn retain(&self, members: &[Target]) {
        let mut learned = self.learned();
        let is_member = |id: u64| members.iter().any(|member| member.raft_id == id);
        learned.announced.retain(|id, _| is_member(*id));
        learned.relayed.retain(|id, _| is_member(*id));
        learned.failed.retain(|(id, _), _| is_member(*id));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn addresses_are_tried_by_precedence_then_in_turn() {
        let addresses = Addresses::new(BTreeMap::from([("b".into(), "configured:1".into())]));
        let member = Target { raft_id: 2, node: "b".into(), address: "log:1".into() };
        let miss = || {
            let found = addresses.resolve(&member);
            addresses.record_attempt(&found, false);
            found.address
        };
        addresses.add_relayed(BTreeMap::from([(2, "relayed:1".into()), (3, "other:1".into())]));
        assert_eq!(
            [miss(), miss(), miss(), miss(), miss()],
            ["configured:1", "relayed:1", "log:1", "configured:1", "relayed:1"]
        );
        // An address that the member announces is tried next, and preferred again after it has worked.
        addresses.set_announced(2, "announced:1");
        assert_eq!([miss(), miss()], ["announced:1", "log:1"]);
        addresses.record_attempt(&Target { address: "announced:1".into(), ..member.clone() }, true);
        assert_eq!(addresses.resolve(&member).address, "announced:1");
        // Only announced addresses are relayed; nothing remains of a removed member.
        assert_eq!(addresses.announced(), BTreeMap::from([(2, "announced:1".into())]));
        addresses.retain(&[]);
        assert_eq!(addresses.resolve(&member).address, "configured:1");
    }
}
