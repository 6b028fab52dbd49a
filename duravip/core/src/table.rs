//! The replicated ownership table: which member owns which address. Only the leader of a term creates
//! versions in that term, and it never creates two that differ, so a version identifies a content. Members
//! exchange versions all the time and contents only when one lacks them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ascending::Ascending;
use crate::config::{Spec, Timing};
use crate::electorate::Electorate;
use crate::ids::{ConfigId, Incarnation, MemberId, Version};

/// Number of versions that a leader can describe as an incremental update. With one version per heartbeat, a
/// member that is further behind has missed more than its lease; it gets the full table.
const HISTORY_STEPS: usize = 64;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Table {
    pub version: Version,
    pub header: Header,
    /// The configuration that it was derived from.
    pub config: ConfigId,
    pub spec: Arc<Spec>,
    pub entries: BTreeMap<IpAddr, Entry>,
}

/// The table without the entries of single addresses.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Header {
    pub electorate: Electorate,
    /// The version that set `electorate`.
    pub electorate_version: Version,
    /// The timing of leases and promises once this version is committed; `None` in the empty table.
    pub timing: Option<Timing>,
    /// The longest timing by which a lease that may still run was granted.
    pub longest_timing: Option<Timing>,
    /// The newest term whose leader has accounted for every holder of an address. Assignments of earlier
    /// terms may be acted upon from then on.
    pub recovered_term: u64,
    /// The membership view.
    pub view: BTreeMap<MemberId, MemberView>,
    pub admin: AdminState,
}

/// A member in the view.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct MemberView {
    pub present: bool,
    pub incarnation: Incarnation,
    /// Number of recent departures. It is replicated so that a new leader continues to damp a flapping
    /// member.
    pub departures: u32,
}

/// The administrative state, set by operators' commands and kept until they revoke it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct AdminState {
    /// Addresses pinned to a member, for as long as it is eligible.
    pub pins: BTreeMap<IpAddr, MemberId>,
    /// Members that get no addresses.
    pub drained: BTreeSet<MemberId>,
    /// Number of requests so far that all owners announce their addresses.
    pub announce: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    pub owner: Option<MemberId>,
    /// The version that set `owner`. The owner acts on it once that version is committed.
    pub since: Version,
    /// The address has never been in use: its owner runs duplicate address detection before it adds it.
    pub probe_first: bool,
    /// The member that found a host outside the cluster answering for the address. It is assigned to no
    /// member until an operator resolves the conflict.
    pub conflict: Option<MemberId>,
}

impl Entry {
    /// Whether the address has never had an owner.
    pub(crate) fn is_new(&self) -> bool {
        self.since == Version::ZERO
    }
}

impl Table {
    pub fn empty() -> Self {
        Self {
            version: Version::ZERO,
            header: Header::default(),
            config: ConfigId::NONE,
            spec: Arc::new(Spec::default()),
            entries: BTreeMap::new(),
        }
    }

    pub fn owner(&self, address: IpAddr) -> Option<MemberId> {
        self.entries.get(&address)?.owner
    }

    pub fn owned_by(&self, member: MemberId) -> impl Iterator<Item = (IpAddr, &Entry)> {
        self.entries
            .iter()
            .filter(move |(_, entry)| entry.owner == Some(member))
            .map(|(address, entry)| (*address, entry))
    }

    /// An update that needs no base.
    pub fn full_update(&self) -> TableUpdate {
        TableUpdate {
            base: None,
            version: self.version,
            header: self.header.clone(),
            config: self.config,
            spec: Some(self.spec.clone()),
            entries: self.entries.iter().map(|(address, entry)| (*address, Some(*entry))).collect(),
        }
    }

    /// Applies an update. Returns false, and changes nothing, unless this table's version is the update's
    /// base or lies between its base and its result; in the latter case the update repeats changes, which is
    /// idempotent.
    #[must_use]
    pub fn apply(&mut self, update: &TableUpdate) -> bool {
        let between = |base| base < self.version && self.version.term == update.version.term;
        match update.base {
            None => self.entries.clear(),
            Some(base) if base == self.version || between(base) => {}
            Some(_) => return false,
        }
        for (address, entry) in &update.entries {
            match entry {
                Some(entry) => self.entries.insert(*address, *entry),
                None => self.entries.remove(address),
            };
        }
        self.version = update.version;
        self.header = update.header.clone();
        self.config = update.config;
        if let Some(spec) = &update.spec {
            self.spec = spec.clone();
        }
        true
    }
}

/// The last owner of each address, in the order of the addresses.
#[derive(Debug, Default)]
pub struct LastOwners(Vec<(IpAddr, MemberId)>);

impl LastOwners {
    /// Returns the addresses that have moved since the last call, by their former and their new owner. It takes one pass
    /// without lookups, because the event loop calls it for each new table.
    pub fn follow(&mut self, table: &Table) -> BTreeMap<(MemberId, MemberId), Vec<IpAddr>> {
        let mut moved: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
        let mut known = std::mem::take(&mut self.0).into_iter().peekable();
        for (address, entry) in &table.entries {
            while known.next_if(|(deleted, _)| deleted < address).is_some() {}
            let last = known.next_if(|(same, _)| same == address).map(|(_, owner)| owner);
            if let Some(owners) = last.zip(entry.owner).filter(|(from, to)| from != to) {
                moved.entry(owners).or_default().push(*address);
            }
            // Without an owner it may be in transit.
            self.0.extend(entry.owner.or(last).map(|owner| (*address, owner)));
        }
        moved
    }
}

/// A full table, or the difference to an older version.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct TableUpdate {
    /// The version that it applies to; `None` for a full table.
    pub base: Option<Version>,
    /// The resulting version.
    pub version: Version,
    /// Always complete, since it is small.
    pub header: Header,
    pub config: ConfigId,
    /// Present if it changed since the base.
    pub spec: Option<Arc<Spec>>,
    /// The changed entries; `None` removes one.
    pub entries: Vec<(IpAddr, Option<Entry>)>,
}

/// The most recent changes of a leader's table, from which incremental updates are built.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct UpdateHistory {
    // Bounded by HISTORY_STEPS: the oldest step is dropped, and members that would need it get the full
    // table.
    steps: VecDeque<Step>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Step {
    from: Version,
    /// Shared, because the event loop copies the member for each query.
    changed: Arc<BTreeSet<IpAddr>>,
    new_spec: bool,
}

impl UpdateHistory {
    /// Records the step from the version `from` to the next one.
    pub fn push(&mut self, from: Version, changed: BTreeSet<IpAddr>, new_spec: bool) {
        if self.steps.len() == HISTORY_STEPS {
            self.steps.pop_front();
        }
        self.steps.push_back(Step { from, changed: changed.into(), new_spec });
    }

    /// The update from `base` to `table`; a full table if `base` is no longer in the history.
    pub fn update_from(&self, base: Version, table: &Table) -> TableUpdate {
        let Some(first) = self.steps.iter().position(|step| step.from == base) else {
            return table.full_update();
        };
        let steps = || self.steps.iter().skip(first);
        let changed: BTreeSet<IpAddr> = steps().flat_map(|step| step.changed.iter()).copied().collect();
        let mut entries = Ascending::new(&table.entries);
        TableUpdate {
            base: Some(base),
            version: table.version,
            header: table.header.clone(),
            config: table.config,
            spec: steps().any(|step| step.new_spec).then(|| table.spec.clone()),
            entries: changed.into_iter().map(|address| (address, entries.get(address).copied())).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::Term;
    use proptest::prelude::*;

    fn version(step: u64) -> Version {
        Version { term: Term { number: 1, leader: MemberId(1) }, step }
    }

    proptest! {
        #[test]
        fn incremental_and_full_updates_yield_the_same_table(
            steps in proptest::collection::vec(proptest::collection::vec((0u8..12, 0u64..4), 0..5), 1..90),
            behind in 0usize..90,
            meanwhile in 0usize..3,
        ) {
            let mut table = Table::empty();
            let mut history = UpdateHistory::default();
            let mut past = vec![table.clone()];
            for (number, changes) in steps.iter().enumerate() {
                let mut changed = BTreeSet::new();
                let from = table.version;
                for (last, owner) in changes {
                    let address = IpAddr::from([10, 0, 0, *last]);
                    changed.insert(address);
                    if *owner == 0 {
                        table.entries.remove(&address);
                    } else {
                        table.entries.insert(address, Entry { owner: Some(MemberId(*owner)), ..Entry::default() });
                    }
                }
                table.version = version(number as u64);
                history.push(from, changed, false);
                past.push(table.clone());
            }
            let mut member = past[past.len().saturating_sub(1 + behind)].clone();
            let update = history.update_from(member.version, &table);
            // A later update may have arrived first.
            let later = past.iter().position(|table| table.version == member.version).unwrap() + meanwhile;
            if member.version != Version::ZERO && later < past.len() {
                member = past[later].clone();
            }
            prop_assert!(update.base.is_none() || steps.len() <= HISTORY_STEPS || behind <= HISTORY_STEPS);
            prop_assert!(member.apply(&update));
            prop_assert_eq!(member, table);
        }
    }

    #[test]
    fn a_move_is_seen_across_its_transit() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let owned = |member| Entry { owner: Some(MemberId(member)), ..Entry::default() };
        let mut table = Table { entries: [1, 2, 3].map(|last| (address(last), owned(1))).into(), ..Table::empty() };
        let mut owners = LastOwners::default();
        assert!(owners.follow(&table).is_empty());
        table.entries.remove(&address(1));
        table.entries.insert(address(2), Entry::default());
        assert!(owners.follow(&table).is_empty());
        table.entries.extend([(address(1), owned(2)), (address(2), owned(2))]);
        assert_eq!(owners.follow(&table), BTreeMap::from([((MemberId(1), MemberId(2)), vec![address(2)])]));
    }

    #[test]
    fn an_update_with_an_unknown_base_is_rejected() {
        let mut member = Table::empty();
        let mut update = member.full_update();
        update.base = Some(version(7));
        let before = member.clone();
        assert!(!member.apply(&update));
        assert_eq!(member, before);
    }
}
