//! Service without a quorum, for sites that configure it. A member that finds no leader exchanges hello
//! messages. With `no_quorum = "serve"`, members with bidirectional connectivity form a group of their own,
//! with its own elections, leases and table, which starts as a copy of the cluster's last table. With
//! `"probe"` (two members, no witness), the survivor forms such a group alone; its lease runs only while
//! another station on the network answers, and it probes before it acquires an address that it did not hold.
//! Either way an address may have two owners, which `show` reports.
//!
//! The cluster's group continues unchanged: the state of a partition is volatile and never affects the
//! cluster's elections. As soon as the cluster has a leader again, the partition dissolves: its members act
//! on the cluster's table, and release what they do not own there before they acquire anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::action::{Action, HardState, Notice};
use crate::config::NoQuorum;
use crate::electorate::Electorate;
use crate::group::Group;
use crate::ids::{MemberId, Version};
use crate::member::Member;
use crate::message::{GroupId, Message};
use crate::time::Time;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct PartitionState {
    policy: NoQuorum,
    pub(crate) group: Option<Group>,
    /// When each member's last hello arrived, and whether it listed this member.
    hellos: BTreeMap<MemberId, (Time, bool)>,
    leaderless_since: Option<Time>,
    next_hello: Time,
    /// The members with bidirectional connectivity, and since when this set has been stable.
    reachable: (BTreeSet<MemberId>, Time),
    network_alive_at: Option<Time>,
    /// The highest term of any partition so far. Table versions of partitions must not repeat.
    term: u64,
}

impl PartitionState {
    pub(crate) fn new(policy: NoQuorum) -> Self {
        Self {
            policy,
            group: None,
            hellos: BTreeMap::new(),
            leaderless_since: None,
            next_hello: Time::ZERO,
            reachable: (BTreeSet::new(), Time::ZERO),
            network_alive_at: None,
            term: 0,
        }
    }

    pub(crate) fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    pub(crate) fn configure(&mut self, now: Time, policy: NoQuorum) {
        if policy != self.policy {
            *self = Self { next_hello: now, term: self.term, ..Self::new(policy) };
        }
    }

    pub(crate) fn record_network_alive(&mut self, now: Time) {
        self.network_alive_at = Some(now);
    }

    pub(crate) fn hello(&mut self, now: Time, from: MemberId, me: MemberId, neighbours: &BTreeSet<MemberId>) {
        if self.policy == NoQuorum::Serve {
            self.hellos.insert(from, (now, neighbours.contains(&me)));
        }
    }
}

impl Member {
    pub(crate) fn tick_partition(&mut self, now: Time, out: &mut Vec<Action>) {
        if self.partition.policy == NoQuorum::Stop || self.leaving {
            return;
        }
        if self.cluster.leadership().is_some() {
            self.partition.leaderless_since = None;
            return;
        }
        let timing = self.cluster.timing();
        let since = *self.partition.leaderless_since.get_or_insert(now);
        self.exchange_hellos(now, out);
        // Early enough to extend leases that still run, and late enough for a regular election to finish
        // first. A single survivor has no other members to wait for.
        let alone = self.partition.policy == NoQuorum::Probe;
        let stable = alone || now >= self.partition.reachable.1 + timing.heartbeat();
        let may_start = now >= since + timing.promise() / 4 && stable;
        if may_start && self.may_serve_without_quorum(now) {
            self.start_partition_group(now, out);
        }
        let mut effects = Vec::new();
        if let Some(group) = self.partition.group.as_mut() {
            group.tick(now, &mut effects);
            let id = group.id;
            self.execute(now, id, effects, out);
        }
    }

    pub(crate) fn wake_partition_at(&self) -> Time {
        if self.partition.policy == NoQuorum::Stop || self.cluster.leadership().is_some() {
            return Time::NEVER;
        }
        if self.leaving {
            // It sends no hello and starts no election any more, however long its hooks take.
            return self.partition.group().filter(|group| group.leader().is_some()).map_or(Time::NEVER, Group::wake_at);
        }
        self.partition.group().map_or(Time::NEVER, Group::wake_at).min(self.partition.next_hello)
    }

    /// With `"probe"`, the lease ends when the network has not answered for a lease's duration.
    pub(crate) fn limit_partition_lease(&self, until: Time) -> Time {
        if self.partition.policy != NoQuorum::Probe || self.partition.group.is_none() {
            return until;
        }
        let seen = self.partition.network_alive_at.unwrap_or(Time::ZERO);
        until.min(seen + self.cluster.timing().lease())
    }

    /// Sends hello messages, and updates the set of reachable members.
    fn exchange_hellos(&mut self, now: Time, out: &mut Vec<Action>) {
        let timing = self.cluster.timing();
        if now < self.partition.next_hello {
            return;
        }
        self.partition.next_hello = now + timing.heartbeat() / 2;
        let max_age = timing.heartbeat() * 3;
        let neighbours: BTreeSet<MemberId> = self
            .partition
            .hellos
            .iter()
            .filter(|(_, (at, _))| now.since(*at) <= max_age)
            .map(|(member, _)| *member)
            .collect();
        let mut reachable: BTreeSet<MemberId> = neighbours
            .iter()
            .filter(|member| self.partition.hellos.get(member).is_some_and(|(_, mutual)| *mutual))
            .copied()
            .collect();
        reachable.insert(self.me);
        if reachable != self.partition.reachable.0 {
            self.partition.reachable = (reachable, now);
        }
        if self.partition.policy == NoQuorum::Serve {
            let all = self.cluster.table.header.electorate.all_voters();
            let others = all.into_iter().filter(|member| *member != self.me);
            out.extend(others.map(|member| Action::Send(member, Message::Hello(neighbours.clone()))));
        }
    }

    /// Whether the reachable members may serve on their own: not if they could elect a leader of the cluster.
    fn may_serve_without_quorum(&self, now: Time) -> bool {
        let reachable = &self.partition.reachable.0;
        let electorate = &self.cluster.table.header.electorate;
        let same = self.partition.group().is_some_and(|group| group.table.header.electorate.voters == *reachable);
        if same || !electorate.contains(self.me) || electorate.has_quorum(|member| reachable.contains(&member)) {
            return false;
        }
        match self.partition.policy {
            NoQuorum::Stop => false,
            NoQuorum::Serve => true,
            NoQuorum::Probe => {
                let seen = self.partition.network_alive_at.is_some_and(|at| now < at + self.cluster.timing().lease());
                electorate.all_voters().len() == 2 && seen
            }
        }
    }

    fn start_partition_group(&mut self, now: Time, out: &mut Vec<Action>) {
        let reachable = self.partition.reachable.0.clone();
        let base = self.active();
        let mut table = base.table.clone();
        let commit = base.commit;
        table.header.electorate = Electorate::new(reachable.iter().copied());
        // Skips a pseudo-random number of terms, so that the versions of different partitions and
        // incarnations do not collide.
        self.partition.term = self.partition.term.max(self.cluster_term())
            + 1
            + (self.incarnation.0 ^ now.since_start().as_micros() as u64) % 65_521;
        if self.partition.policy == NoQuorum::Probe {
            let held: BTreeSet<_> = self.held().collect();
            for (address, entry) in &mut table.entries {
                entry.probe_first |= !held.contains(address);
            }
        }
        let hard_state = Arc::new(HardState {
            incarnation: self.incarnation,
            term: self.partition.term,
            voted_for: None,
            electorate: table.header.electorate.clone(),
            electorate_version: Version::ZERO,
            admin: table.header.admin.clone(),
            longest_timing: table.header.longest_timing,
            reserved_term: 0,
        });
        let id = GroupId::Partition(member_set_hash(&reachable));
        let timing = self.cluster.timing();
        let mut group = Group::new(self.me, id, hard_state, timing, now, false, self.partition.term ^ self.me.0);
        table.header.electorate_version = Version::ZERO;
        group.table = table;
        group.commit = commit;
        group.partition_leases = true;
        group.must_probe = self.partition.policy == NoQuorum::Probe;
        self.cluster.partition_leases = true;
        self.partition.group = Some(group);
        self.reset_scan();
        out.push(Action::Notice(Notice::ServingWithoutQuorum(reachable)));
    }

    /// Dissolves the partition, because the cluster has a leader again.
    pub(crate) fn rejoin(&mut self, out: &mut Vec<Action>) {
        self.partition.leaderless_since = None;
        self.cluster.partition_leases = false;
        let Some(group) = self.partition.group.take() else { return };
        self.partition.term = self.partition.term.max(group.table.version.term.number);
        // If this member leads the cluster, it continues with the partition's owners, so that addresses do
        // not move back and forth.
        self.cluster.continue_partition(&group.table);
        self.has_rejoined = true;
        self.reset_scan();
        out.push(Action::Notice(Notice::Rejoined));
    }
}

/// FNV-1a hash of a set of members.
fn member_set_hash(members: &BTreeSet<MemberId>) -> u64 {
    let bytes = members.iter().flat_map(|member| member.0.to_le_bytes());
    bytes.fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3))
}
