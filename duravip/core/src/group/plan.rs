//! The leader's planner: derives the next version of the table from what the leader knows of the members.
//!
//! An address moves in three steps that never overlap. It is *revoked*: its entry loses the owner, and
//! `releasing` lists the address until the old owner has acknowledged its removal or its lease has expired.
//! It is then *free*, provided that every address any member may hold is accounted for. It is *assigned*: the
//! entry names the new owner, which acquires the address once that version is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::leader::Leader;
use super::peer::Peer;
use super::{Effect, Group, LocalState, Role};
use crate::ascending::Ascending;
use crate::assign::{Assignment, ClusterState, Liveness, MemberStatus, Reason, Unit, units};
use crate::config::Config;
use crate::electorate::Electorate;
use crate::ids::{ConfigId, Incarnation, MemberId, Version};
use crate::message::{GroupId, HookMessage, Report, Unservable};
use crate::rules::{Rule, enforced};
use crate::table::{Entry, MemberView, Table};
use crate::time::Time;

/// Number of addresses that a rebalancing step moves. Small enough that clients do not notice the gap between
/// removal and installation.
const REBALANCE_BATCH: usize = 64;
/// Number of addresses that live owners hand over at a time: at least this many, and with thousands of
/// addresses one part in so many. An address is unreachable while its batch is in transit, so neither the
/// size of a batch nor the number of batches may grow too large.
const HANDOVER_MIN: usize = 64;
const HANDOVER_DIVISOR: usize = 16;
/// A member that departs again within this time is flapping.
const FLAP_WINDOW: Duration = Duration::from_secs(600);
/// Upper limit of the time for which a flapping member gets no addresses back.
const MAX_MATURE: Duration = Duration::from_secs(300);
/// How long a new address waits until all members have its configuration and have run its checks.
const NEW_ADDRESS_WAIT: Duration = Duration::from_secs(2);
/// How long voluntary moves wait for members to get a change and to run its checks. A member may refuse the change, and
/// the check of an unknown service never has a result.
const CHANGE_WAIT: Duration = Duration::from_secs(60);

/// What the next version changes.
#[derive(Default)]
struct Draft {
    /// May name an address twice.
    entries: Vec<IpAddr>,
    header: bool,
    spec: bool,
    /// The addresses that each member gets after the hooks of their former owners have ended.
    handed_over: BTreeMap<MemberId, Vec<IpAddr>>,
}

impl Draft {
    fn is_empty(&self) -> bool {
        self.entries.is_empty() && !self.header && !self.spec
    }
}

/// The input of the assignment, as the leader knows it.
pub(super) fn cluster_state<'a>(now: Time, me: MemberId, leader: &'a Leader, table: &'a Table) -> ClusterState<'a> {
    let mut ids: BTreeSet<MemberId> = leader.peers.keys().copied().collect();
    ids.insert(me);
    let members = ids.into_iter().map(|id| match leader.peers.get(&id) {
        Some(peer) => MemberStatus {
            id,
            liveness: liveness(now, peer, leader),
            leaving: peer.progress.leaving,
            mature: peer.alive_since.is_some_and(|since| now >= since + mature(now, id, leader, table)),
            report: peer.report.as_deref(),
        },
        None => MemberStatus {
            id,
            liveness: Liveness::Alive,
            leaving: leader.own_progress.leaving,
            mature: now >= leader.elected_at + mature(now, id, leader, table),
            report: leader.own_report.as_deref(),
        },
    });
    let admin = leader.admin.as_ref().unwrap_or(&table.header.admin);
    ClusterState {
        config: table.config,
        spec: &table.spec,
        admin,
        members: members.collect(),
        entries: &table.entries,
        destinations: &leader.destinations,
        ordered_moves: &leader.ordered_moves,
        is_changing: now < leader.spec_since + CHANGE_WAIT,
    }
}

fn liveness(now: Time, peer: &Peer, leader: &Leader) -> Liveness {
    match (peer.expired, peer.is_alive(now, leader.lease_timing)) {
        (true, _) => Liveness::Dead,
        (false, true) => Liveness::Alive,
        (false, false) => Liveness::Suspect,
    }
}

/// How long a member must have been alive before addresses move back to it; doubled with each recent
/// departure.
fn mature(now: Time, member: MemberId, leader: &Leader, table: &Table) -> Duration {
    let departures = table.header.view.get(&member).map_or(0, |seen| seen.departures);
    let departed_at = leader.departed_at.get(&member).copied().unwrap_or(leader.elected_at);
    if now.since(departed_at) >= FLAP_WINDOW {
        return table.spec.mature;
    }
    let doubled = table.spec.mature * (1 << departures.saturating_sub(1).min(10));
    doubled.min(MAX_MATURE.max(table.spec.mature))
}

impl Group {
    pub(super) fn plan_if_due(&mut self, now: Time, local: LocalState<'_>, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let silent = leader.peers.values().any(|peer| !peer.expired && now >= peer.expires_at);
        if now < leader.plan_not_before || !(leader.plan_due || silent || now >= leader.plan_at) {
            return;
        }
        // The tick follows the events that are waiting. With a long plan after each of them, the acknowledgements among
        // them would be read too late to extend the leadership.
        if !local.is_tick {
            // Makes the tick due now rather than in the past, which the metrics would count as lateness.
            leader.plan_not_before = now;
            return;
        }
        // A heartbeat leaves only when its event has been handled, so it gets a tick of its own.
        if now >= leader.next_heartbeat {
            return self.delay_plans(now, 0);
        }
        self.plan(now, local, effects);
    }

    fn plan(&mut self, now: Time, local: LocalState<'_>, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let from = self.table.version;
        let next = Version { term: leader.term, step: from.step + 1 };
        let mut draft = Draft::default();
        let mut planner = Planner {
            now,
            me: self.me,
            next,
            leader,
            table: &mut self.table,
            commit: self.commit,
            draft: &mut draft,
            incarnation: self.hard_state.incarnation,
            is_partition: self.id != GroupId::Cluster,
            must_probe: self.must_probe,
        };
        // The order matters: expired members and the new configuration determine which addresses are free.
        planner.leader.plan_due = false;
        planner.apply_admin_commands();
        planner.expire_silent_members();
        planner.update_view();
        planner.adopt_config(local.config);
        planner.forget_deleted();
        planner.change_electorate();
        planner.shrink_longest_timing();
        planner.process_reports();
        planner.finish_releases();
        planner.assign_owners();
        planner.finish_ordered_moves();
        let plan_at = planner.next_plan_at();
        leader.plan_at = plan_at;
        if !draft.is_empty() {
            for (owner, addresses) in draft.handed_over {
                effects.push(Effect::Hook(owner, HookMessage::HandedOver(next, addresses)));
            }
            let changed = BTreeSet::from_iter(draft.entries);
            let decided = changed.len();
            leader.decided += decided;
            leader.hold_back(now, next);
            leader.history.push(from, changed, draft.spec);
            self.table.version = next;
            leader.plan_due = true;
            self.request_heartbeat();
            self.delay_plans(now, decided);
            self.persist(effects);
        }
    }
}

/// One run of the planner.
struct Planner<'a> {
    now: Time,
    me: MemberId,
    next: Version,
    leader: &'a mut Leader,
    table: &'a mut Table,
    commit: Version,
    draft: &'a mut Draft,
    incarnation: Incarnation,
    is_partition: bool,
    must_probe: bool,
}

impl Planner<'_> {
    fn apply_admin_commands(&mut self) {
        if let Some(admin) = self.leader.admin.take()
            && admin != self.table.header.admin
        {
            self.table.header.admin = admin;
            self.leader.admin_version = self.next;
            self.draft.header = true;
        }
        for address in std::mem::take(&mut self.leader.forced) {
            self.change(address, |entry| {
                entry.conflict = None;
                entry.probe_first = false;
            });
        }
    }

    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.table.entries.get_mut(&address) {
            let before = *entry;
            change(entry);
            if *entry != before {
                self.draft.entries.push(address);
            }
        }
    }

    /// Members that have been silent for so long that their leases have expired. They may still be removing
    /// their addresses. The plan and its replication take part of that time, and its commit waits for the
    /// rest.
    fn expire_silent_members(&mut self) {
        for (member, peer) in &mut self.leader.peers {
            if peer.expired || self.now < peer.expires_at {
                continue;
            }
            peer.expired = true;
            peer.alive_since = None;
            peer.accounted_at = peer.accounted_at.max(self.next);
            let member = *member;
            self.leader.releasing.retain(|_, (owner, _)| *owner != member);
        }
    }

    /// The membership view, for `show`, for the order of election timeouts, and for the next leader, which waits
    /// for all members in it.
    fn update_view(&mut self) {
        let mut view: BTreeMap<MemberId, (bool, Incarnation)> = self
            .leader
            .peers
            .iter()
            .filter(|(_, peer)| peer.last_heard.is_some() || peer.expired)
            .map(|(member, peer)| (*member, (!peer.expired && peer.alive_since.is_some(), peer.incarnation)))
            .collect();
        view.insert(self.me, (true, self.incarnation));
        for (member, (present, incarnation)) in view {
            let old = self.table.header.view.get(&member).copied().unwrap_or_default();
            let left = old.present && (!present || incarnation != old.incarnation && member != self.me);
            let mut seen = MemberView { present, incarnation, departures: old.departures };
            if left {
                let departed_at = self.leader.departed_at.insert(member, self.now).unwrap_or(self.leader.elected_at);
                let flapping = self.now.since(departed_at) < FLAP_WINDOW;
                seen.departures = if flapping { old.departures.saturating_add(1) } else { 1 };
            }
            if seen != old {
                self.table.header.view.insert(member, seen);
                self.draft.header = true;
            }
        }
    }

    /// Adopts a new configuration once most live members have it or a later revision; otherwise the table
    /// would name addresses that the others cannot serve. Witnesses do not count: they serve no addresses,
    /// and one from another subcluster never has the configuration.
    fn adopt_config(&mut self, config: &Arc<Config>) {
        if config.external_witness || config.successors.is_some() || !config.id.can_replace(self.table.config) {
            return;
        }
        // Immediately after an election no other member has reported anything.
        let alive = |member| match self.leader.peers.get(&member) {
            Some(peer) => peer.is_alive(self.now, self.leader.lease_timing),
            None => member == self.me,
        };
        if self.table.config != ConfigId::NONE && !self.table.header.electorate.has_quorum(alive) {
            return;
        }
        let witness = |member: &MemberId| config.spec.members.get(member).is_some_and(|spec| spec.witness);
        let reporting = self
            .leader
            .peers
            .iter()
            .filter(|(member, peer)| !witness(member) && peer.is_alive(self.now, self.leader.lease_timing));
        let own = usize::from(!witness(&self.me));
        let (mut all, mut adopters) = (own, own);
        for (member, peer) in reporting {
            all += 1;
            // A plain directory has another hash on a node that it does not name.
            let is_deleted = !config.spec.members.contains_key(member);
            let has_left = |id: ConfigId| is_deleted && id.revision == 0 && id.can_replace(self.table.config);
            let has = |id: ConfigId| id == config.id || id.revision > config.id.revision || has_left(id);
            adopters += usize::from(peer.report.as_ref().is_some_and(|report| has(report.config)));
        }
        if adopters * 2 <= all && all > 0 {
            return;
        }
        let is_first = std::mem::replace(&mut self.table.config, config.id) == ConfigId::NONE;
        self.draft.header = true;
        // A commit that does not change the content is not replicated.
        if *self.table.spec != config.spec {
            self.table.spec = Arc::new(config.spec.clone());
            self.draft.spec = true;
            self.leader.spec_since = self.now;
            self.leader.units = Arc::new(units(&config.spec));
        }
        let header = &mut self.table.header;
        if header.timing != Some(config.timing) {
            let known = header.longest_timing.or(header.timing).unwrap_or(config.timing);
            header.longest_timing = Some(known.elementwise_max(config.timing));
            header.timing = Some(config.timing);
            self.leader.timing_since = self.next;
        }
        for address in config.spec.vips.keys() {
            if !self.table.entries.contains_key(address) {
                self.table.entries.insert(*address, Entry { probe_first: true, ..Entry::default() });
                self.draft.entries.push(*address);
                if !is_first && enforced(Rule::PlaceNewAddressesOnce) {
                    self.leader.new_addresses_wait_until = self.now + NEW_ADDRESS_WAIT;
                }
            }
        }
        let accounted_at = Version { term: self.leader.term, step: 0 };
        let released_by = self.now + config.timing.elementwise_max(self.leader.lease_timing).release_bound();
        for member in config.spec.members.keys().filter(|member| **member != self.me) {
            self.leader
                .peers
                .entry(*member)
                .or_insert_with(|| Peer::unknown(released_by, Duration::ZERO, accounted_at));
        }
    }

    /// Ends the pins and drains of deleted members and addresses. A later one with the same name is another one.
    fn forget_deleted(&mut self) {
        if self.table.config == ConfigId::NONE {
            return;
        }
        let (admin, spec) = (&mut self.table.header.admin, &self.table.spec);
        let before = admin.pins.len() + admin.drained.len();
        admin.pins.retain(|address, member| spec.vips.contains_key(address) && spec.members.contains_key(member));
        admin.drained.retain(|member| spec.members.contains_key(member));
        self.draft.header |= admin.pins.len() + admin.drained.len() != before;
    }

    fn finish_ordered_moves(&mut self) {
        let mut ordered = std::mem::take(&mut self.leader.ordered_moves);
        ordered.retain(|address| {
            let pin = self.table.header.admin.pins.get(address).copied();
            pin != self.table.owner(*address) && pin.is_some_and(|pin| self.liveness_of(pin) == Liveness::Alive)
        });
        self.leader.ordered_moves = ordered;
    }

    /// The electorate follows the configuration by joint consensus, one step at a time; each step starts from
    /// a committed table.
    fn change_electorate(&mut self) {
        let awaits_members = self.awaits_members();
        let header = &mut self.table.header;
        if self.is_partition || self.commit < header.electorate_version {
            return;
        }
        let changed = match header.electorate.next.take() {
            Some(next) => {
                header.electorate = Electorate::new(next);
                true
            }
            None => {
                let configured: BTreeSet<MemberId> = self.table.spec.members.keys().copied().collect();
                let differs = !configured.is_empty() && configured != header.electorate.voters && !awaits_members;
                if differs && enforced(Rule::JointConsensus) {
                    header.electorate.next = Some(configured);
                } else if differs {
                    header.electorate = Electorate::new(configured);
                }
                differs
            }
        };
        if changed {
            self.table.header.electorate_version = self.next;
            self.draft.header = true;
        }
        // The leader stops sending to members that neither vote nor hold an address. One that is still removing
        // its addresses holds back the commit of the version that reassigns them.
        let now = self.now;
        let (electorate, members) = (&self.table.header.electorate, &self.table.spec.members);
        let releasing = &self.leader.releasing;
        self.leader.peers.retain(|member, peer| {
            if electorate.contains(*member) || members.contains_key(member) {
                return true;
            }
            let owns = self.table.owned_by(*member).next().is_some();
            let releases = releasing.values().any(|(owner, _)| owner == member);
            owns || releases || peer.is_removing(now) || !peer.is_accounted_for()
        });
        // The view keeps every member that may hold an address, so that the next leader waits for it, too.
        let (known, me) = (self.leader.peers.keys().copied().collect::<BTreeSet<_>>(), self.me);
        let header = &mut self.table.header;
        let before = header.view.len();
        header.view.retain(|member, _| known.contains(member) || *member == me);
        self.draft.header |= header.view.len() != before;
    }

    /// Whether no majority of the configured members runs yet. With them as voters, the leader would have no quorum.
    fn awaits_members(&self) -> bool {
        // If the members can elect a leader of their own, this one must not serve without them.
        if !self.table.header.electorate.meets_every_majority_of(&self.table.spec) {
            return false;
        }
        let configured = Electorate::new(self.table.spec.members.keys().copied());
        let has_majority = configured.has_quorum(|member| self.liveness_of(member) == Liveness::Alive);
        !has_majority && enforced(Rule::AwaitNewMajority)
    }

    /// Forgets a longer timing than the current one when no lease or promise made by it can be running.
    fn shrink_longest_timing(&mut self) {
        let header = &mut self.table.header;
        let (Some(longest), Some(timing)) = (header.longest_timing, header.timing) else { return };
        let expired = self.commit >= self.leader.timing_since
            && self.leader.lease_timing == timing
            && self.now >= self.leader.lease_timing_since + longest.release_bound() * 2;
        if longest != timing && expired {
            header.longest_timing = Some(timing);
            self.draft.header = true;
        }
    }

    /// Evaluates the results of duplicate address detection: the owner has installed the address, or found a
    /// conflict.
    fn process_reports(&mut self) {
        let to_probe: Vec<IpAddr> =
            self.table.entries.iter().filter(|(_, entry)| entry.probe_first).map(|(address, _)| *address).collect();
        for address in to_probe {
            let Some(entry) = self.table.entries.get(&address).copied() else { continue };
            if let Some(finder) = entry.conflict {
                if self.is_conflict_over(address, finder) {
                    self.change(address, |entry| entry.conflict = None);
                }
                continue;
            }
            let Some(owner) = entry.owner else { continue };
            let (progress, report) = match self.leader.peers.get(&owner) {
                Some(peer) => (peer.progress, peer.report.as_deref()),
                None if owner == self.me => (self.leader.own_progress, self.leader.own_report.as_deref()),
                None => continue,
            };
            if report.is_some_and(|report| report.unservable.get(&address) == Some(&Unservable::Conflict)) {
                if self.must_probe {
                    self.leader.retry_at.insert(address, self.now + self.leader.lease_timing.lease());
                    self.revoke(address, owner);
                } else {
                    self.change(address, |entry| entry.conflict = Some(owner));
                }
                continue;
            }
            // An acknowledgement may overtake the report of a conflict.
            let current = report.filter(|report| report.number >= progress.report);
            let is_servable = current.is_some_and(|report| !report.unservable.contains_key(&address));
            if is_servable && progress.installed >= entry.since {
                self.change(address, |entry| entry.probe_first = false);
            }
        }
    }

    /// Whether the member that found a conflict no longer reports it, or is gone. The next owner probes the
    /// address again before it installs it.
    fn is_conflict_over(&self, address: IpAddr, finder: MemberId) -> bool {
        let report = match self.leader.peers.get(&finder) {
            Some(peer) if peer.expired => return true,
            Some(peer) => peer.report.as_deref(),
            None if finder == self.me => self.leader.own_report.as_deref(),
            None => return true,
        };
        report.is_some_and(|report| report.unservable.get(&address) != Some(&Unservable::Conflict))
    }

    /// Ends the release of addresses that their previous owners have removed.
    fn finish_releases(&mut self) {
        let (peers, own_progress, me) = (&self.leader.peers, self.leader.own_progress, self.me);
        self.leader.releasing.retain(|_, (member, since)| {
            let applied = match peers.get(member) {
                Some(peer) => peer.progress.applied,
                None if *member == me => own_progress.applied,
                None => return false,
            };
            applied < *since && enforced(Rule::ReleaseBeforeAcquire)
        });
    }

    /// Whether the table accounts for every address that any member may hold.
    fn all_accounted_for(&self) -> bool {
        let first = Version { term: self.leader.term, step: 0 };
        self.leader.own_progress.applied >= first && self.leader.peers.values().all(Peer::is_accounted_for)
    }

    /// Whether all silent members have removed their addresses.
    fn all_released(&self) -> bool {
        !self.leader.peers.values().any(|peer| peer.is_removing(self.now))
    }

    /// On the first start of a cluster the leader waits briefly for members that are still starting;
    /// otherwise the first members would get all addresses.
    fn is_starting_up(&self) -> bool {
        let untouched = self.table.entries.values().all(|entry| entry.probe_first && entry.owner.is_none());
        let missing =
            self.table.spec.members.keys().any(|member| {
                *member != self.me && self.leader.peers.get(member).is_none_or(|peer| peer.report.is_none())
            });
        untouched && missing && self.now < self.leader.elected_at + self.leader.lease_timing.lease()
    }

    /// Whether the report of a member that may own addresses is still missing. Choosing owners without it
    /// would give the others more than their share, and rebalancing would then move addresses unnecessarily.
    /// The report comes with the first acknowledgement; if it is lost, the leader waits only for a few
    /// heartbeats.
    fn is_awaiting_reports(&self) -> bool {
        let serves = |member: &MemberId| self.table.spec.members.get(member).is_some_and(|spec| !spec.witness);
        let awaited = |(member, peer): (&MemberId, &Peer)| {
            let silent = !peer.expired && peer.report.is_none();
            silent && serves(member) && peer.report_deadline.is_none_or(|due| self.now < due)
        };
        enforced(Rule::CollectReportsFirst) && self.leader.peers.iter().any(awaited)
    }

    /// Whether new addresses wait for a member that may soon be able to own them. Placing them without that member
    /// would upset the balance, and rebalancing would then move addresses that are in use.
    fn new_addresses_wait(&self, state: &ClusterState<'_>) -> bool {
        let is_ready = |report: &Report| {
            let has_config = report.config == state.config || report.config.revision > state.config.revision;
            has_config && report.untested_checks.is_empty()
        };
        let serves = |id: MemberId| state.spec.members.get(&id).is_some_and(|spec| !spec.witness);
        let mut awaited = state.members.iter().filter(|member| member.liveness == Liveness::Alive && serves(member.id));
        self.now < self.leader.new_addresses_wait_until && awaited.any(|member| !member.report.is_some_and(is_ready))
    }

    /// Whether the primary address of a unit has never had an owner, and no follower needs a new one.
    fn is_new(&self, unit: &Unit) -> bool {
        let is_new = |address: &IpAddr| self.table.entries.get(address).is_some_and(Entry::is_new);
        let is_served =
            |address: IpAddr| self.table.owner(address).is_some_and(|owner| self.liveness_of(owner) == Liveness::Alive);
        is_new(&unit.primary) && unit.addresses.iter().all(|address| is_new(address) || is_served(*address))
    }

    fn assign_owners(&mut self) {
        let units = self.leader.units.clone();
        let state = cluster_state(self.now, self.me, self.leader, self.table);
        let mut entries = Ascending::new(&self.table.entries);
        let owners: Vec<Option<MemberId>> = units.iter().map(|unit| entries.get(unit.primary)?.owner).collect();
        // Voluntary moves wait until the previous ones are finished and committed.
        let idle = self.leader.releasing.is_empty() && self.commit == self.table.version && self.draft.is_empty();
        // The number of addresses in transit must not grow with every batch.
        let installing = self.count_installing();
        let idle = idle && installing < REBALANCE_BATCH;
        let awaiting = self.is_awaiting_reports();
        let idle = idle && !awaiting;
        let may_move = idle && self.leader.is_rebalancing(self.table);
        let is_as_assigned = |assignments: &[Assignment]| {
            assignments.iter().zip(&owners).all(|(to, owner)| to.owner.is_none() || to.owner == *owner)
        };
        let (mut assignments, moves) =
            state.assign_and_rebalance(&units, REBALANCE_BATCH, |assignments| may_move && is_as_assigned(assignments));
        // These followers get no owner, because the owner of their unit cannot serve them.
        let stranded = stranded(&state, &units, &assignments);
        let new_addresses_wait = self.new_addresses_wait(&state);
        if moves.as_ref().is_some_and(Vec::is_empty) && self.now >= self.leader.rebalance_until {
            self.leader.rebalance_requested = false;
        }
        for moved in moves.into_iter().flatten() {
            if let Ok(number) = units.binary_search_by_key(&moved.primary, |unit| unit.primary) {
                assignments[number] = Assignment { owner: Some(moved.to), reason: moved.reason };
            }
        }
        let accounted = self.all_accounted_for();
        // Members act on this without waiting for the commit.
        if accounted && self.all_released() && self.table.header.recovered_term != self.leader.term.number {
            self.table.header.recovered_term = self.leader.term.number;
            self.draft.header = true;
        }
        let may_assign = accounted && !self.is_starting_up();
        let batch = HANDOVER_MIN.max(self.table.entries.len() / HANDOVER_DIVISOR);
        // One batch is released while the previous one is installed.
        let missing = |((unit, assignment), owner): ((&Unit, &Assignment), &Option<MemberId>)| match owner {
            None if assignment.owner.is_some() => unit.addresses.len(),
            _ => 0,
        };
        let ownerless: usize = units.iter().zip(&assignments).zip(&owners).map(missing).sum();
        let mut budget = (2 * batch).saturating_sub(ownerless + installing).min(batch);
        let awaited = self.leader.awaited_by_hooks(self.now, self.table);
        let destinations = self.leader.destinations.clone();
        let mut bound = Ascending::new(&destinations);
        for ((unit, assignment), owner) in units.iter().zip(&assignments).zip(owners) {
            // Nearly all units are in place, and cost no search in the table.
            let is_in_place = owner == assignment.owner && unit.addresses.len() == 1;
            if is_in_place && bound.get(unit.primary).is_none() {
                continue;
            }
            if awaiting && assignment.reason == Reason::Balance || new_addresses_wait && self.is_new(unit) {
                continue;
            }
            if self.is_handover(owner, assignment.owner) {
                // It is handed over in a later batch; until then its owner keeps answering.
                if budget == 0 || !assignment.owner.is_some_and(|to| self.has_admin_state(to)) {
                    continue;
                }
                budget = budget.saturating_sub(unit.addresses.len());
            }
            let may_assign = may_assign && !unit.addresses.iter().any(|address| awaited.contains(address));
            for address in &unit.addresses {
                let target = assignment.owner.filter(|_| !stranded.contains(address));
                self.advance(*address, unit.primary, target, may_assign);
            }
        }
        self.remove_unconfigured(may_assign);
    }

    /// Whether the last change of the administrative state has reached a quorum and this member. A member of a former
    /// release syncs its disk then, and the address would be unreachable in the meantime.
    fn has_admin_state(&self, member: MemberId) -> bool {
        let since = self.leader.admin_version;
        self.commit >= since && self.leader.peers.get(&member).is_none_or(|peer| peer.progress.table_version >= since)
    }

    /// Whether a live owner would have to hand the address over.
    fn is_handover(&self, owner: Option<MemberId>, target: Option<MemberId>) -> bool {
        target.is_some() && target != owner && owner.is_some_and(|owner| self.liveness_of(owner) == Liveness::Alive)
    }

    /// Number of addresses that are assigned to live members and not yet installed.
    fn count_installing(&self) -> usize {
        let installed = |owner| match self.leader.peers.get(&owner) {
            Some(peer) => peer.progress.installed,
            None if owner == self.me => self.leader.own_progress.installed,
            None => Version::ZERO,
        };
        // Assignments of earlier terms were installed before the election, or are assigned anew.
        let here = |owner: &MemberId| self.liveness_of(*owner) == Liveness::Alive;
        let arriving = |entry: &&Entry| {
            entry.since.term == self.leader.term
                && entry.owner.filter(here).is_some_and(|owner| installed(owner) < entry.since)
        };
        self.table.entries.values().filter(arriving).count()
    }

    fn liveness_of(&self, member: MemberId) -> Liveness {
        match self.leader.peers.get(&member) {
            Some(peer) => liveness(self.now, peer, self.leader),
            None if member == self.me => Liveness::Alive,
            None => Liveness::Dead,
        }
    }

    /// Advances an address by one step towards its target.
    fn advance(&mut self, address: IpAddr, primary: IpAddr, target: Option<MemberId>, may_assign: bool) {
        let Some(entry) = self.table.entries.get(&address).copied() else { return };
        match entry.owner {
            Some(owner) if Some(owner) == target => {
                if address == primary {
                    self.leader.destinations.remove(&primary);
                }
            }
            Some(owner) => {
                if self.reassign(address, owner, target, may_assign) {
                    return;
                }
                // Only an address that has to be released gets a destination; for all others the target is
                // determined when they can be assigned.
                if self.revoke(address, owner)
                    && self.leader.releasing.contains_key(&address)
                    && let Some(target) = target
                    && address == primary
                {
                    self.leader.destinations.insert(primary, target);
                }
                let released = !self.leader.releasing.contains_key(&address);
                if released && self.table.owner(address).is_none() {
                    self.assign(address, primary, target, may_assign);
                }
            }
            None => self.assign(address, primary, target, may_assign),
        }
    }

    /// Reassigns an address of a dead member in one step, since nothing has to be released. Thousands of
    /// addresses may be affected at once.
    fn reassign(&mut self, address: IpAddr, owner: MemberId, target: Option<MemberId>, may_assign: bool) -> bool {
        let waits = self.leader.releasing.contains_key(&address) || self.leader.retry_at.contains_key(&address);
        if target.is_none() || !may_assign || waits || self.must_probe || self.liveness_of(owner) != Liveness::Dead {
            return false;
        }
        self.leader.destinations.remove(&address);
        let next = self.next;
        self.change(address, |entry| (entry.owner, entry.since) = (target, next));
        true
    }

    fn assign(&mut self, address: IpAddr, primary: IpAddr, target: Option<MemberId>, may_assign: bool) {
        if !may_assign || self.leader.releasing.contains_key(&address) {
            return;
        }
        let Some(target) = target else { return };
        if self.leader.retry_at.get(&address).is_some_and(|at| self.now < *at) {
            return;
        }
        if self.leader.finish_handover(self.now, address) {
            self.draft.handed_over.entry(target).or_default().push(address);
        }
        let next = self.next;
        let must_probe = self.must_probe;
        self.change(address, |entry| {
            entry.owner = Some(target);
            entry.since = next;
            entry.probe_first |= must_probe;
        });
        if address == primary {
            self.leader.destinations.remove(&primary);
        }
    }

    /// Revokes an address, unless its owner is suspect. A dead owner has nothing to release.
    fn revoke(&mut self, address: IpAddr, owner: MemberId) -> bool {
        let liveness = self.liveness_of(owner);
        if liveness == Liveness::Suspect {
            return false;
        }
        if liveness == Liveness::Alive {
            self.leader.releasing.insert(address, (owner, self.next));
            self.leader
                .former_owners
                .extend(self.table.entries.get(&address).map(|entry| (address, (owner, entry.since))));
        }
        let next = self.next;
        self.change(address, |entry| {
            entry.owner = None;
            entry.since = next;
        });
        true
    }

    /// Removes addresses that the configuration no longer contains.
    fn remove_unconfigured(&mut self, may_assign: bool) {
        let mut configured = Ascending::new(&self.table.spec.vips);
        let addresses = self.table.entries.keys().copied();
        let addresses: Vec<IpAddr> = addresses.filter(|address| configured.get(*address).is_none()).collect();
        for address in addresses {
            if let Some(owner) = self.table.owner(address) {
                self.revoke(address, owner);
            }
            let off = self.table.owner(address).is_none() && !self.leader.releasing.contains_key(&address);
            if off && may_assign {
                self.table.entries.remove(&address);
                self.leader.former_owners.remove(&address);
                self.draft.entries.push(address);
                self.leader.destinations.remove(&address);
            }
        }
    }

    /// The next time at which the plan may change without an event.
    fn next_plan_at(&self) -> Time {
        let mut times = Vec::new();
        for (member, peer) in &self.leader.peers {
            times.extend(peer.alive_since.map(|since| since + mature(self.now, *member, self.leader, self.table)));
        }
        times.push(self.leader.elected_at + mature(self.now, self.me, self.leader, self.table));
        times.push(self.leader.elected_at + self.leader.lease_timing.lease());
        times.extend([self.leader.new_addresses_wait_until, self.leader.spec_since + CHANGE_WAIT]);
        times.push(self.leader.rebalance_until);
        times.extend(self.leader.retry_at.values().copied());
        let has_hooks = |peer: &&Peer| peer.report.as_ref().is_some_and(|report| !report.hooks.required.is_empty());
        times.extend(self.leader.peers.values().filter(has_hooks).map(|peer| self.leader.report_expires_at(peer)));
        if self.table.header.recovered_term != self.leader.term.number {
            times.extend(self.leader.peers.values().filter(|peer| peer.expired).map(|peer| peer.released_by));
        }
        let silent = self.leader.peers.values().filter(|peer| peer.report.is_none());
        times.extend(silent.filter_map(|peer| peer.report_deadline));
        if self.table.header.longest_timing != self.table.header.timing
            && let Some(longest) = self.table.header.longest_timing
        {
            times.push(self.leader.lease_timing_since + longest.release_bound() * 2);
        }
        times.into_iter().filter(|time| *time > self.now).min().unwrap_or(Time::NEVER)
    }
}

/// Followers that the owner of their primary address cannot serve.
fn stranded(state: &ClusterState<'_>, units: &[Unit], assignments: &[Assignment]) -> BTreeSet<IpAddr> {
    let mut stranded = BTreeSet::new();
    for (unit, assignment) in units.iter().zip(assignments).filter(|(unit, _)| unit.addresses.len() > 1) {
        let owner = assignment.owner.and_then(|owner| state.members.iter().find(|member| member.id == owner));
        // A new leader may not have the owner's report yet.
        let is_known = |owner: &&MemberStatus<'_>| owner.liveness == Liveness::Alive && owner.report.is_some();
        let Some(owner) = owner.filter(is_known) else { continue };
        let cannot = |address: &&IpAddr| state.address_eligibility(owner, **address).rank().is_none();
        stranded.extend(unit.addresses.iter().skip(1).filter(cannot));
    }
    stranded
}
