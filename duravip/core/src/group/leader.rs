//! The leader's state: what it knows of the members, how long it leads, what is committed, and its
//! heartbeats.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::election::Candidate;
use super::peer::{DEAF_LEASES, Peer};
use super::{Effect, Group, LocalState, Promise, Role};
use crate::action::Notice;
use crate::assign::Unit;
use crate::config::{Config, Timing};
use crate::ids::{ConfigId, Incarnation, MemberId, Term, Version};
use crate::message::{Ack, GroupMessage, Heartbeat, Progress, Report};
use crate::rules::{Rule, enforced};
use crate::table::{AdminState, Table, UpdateHistory};
use crate::time::Time;

/// Number of recent heartbeats whose send time is kept, to extend the leadership when a quorum acknowledges
/// one. Heartbeats are sent every h and after changes; one that is further behind would extend nothing.
const HEARTBEATS_REMEMBERED: usize = 128;

/// Number of reports of a member that may be lost in a row before the leader stops waiting for one. Until a
/// report arrives, the member answers every heartbeat with one.
const REPORT_ATTEMPTS: u32 = 4;

/// How long a leader whose first table reached no quorum votes for candidates with an older one.
const YIELD_TIME: Duration = Duration::from_secs(10);

/// The pause before a plan in which the leader's last messages are sent.
const PLAN_DELAY: Duration = Duration::from_micros(20);
/// For each address of a decision: how long the next plan waits for its commit, up to a heartbeat. A plan takes longer
/// with more addresses, and new owners must not wait for one that changes nothing.
const COMMIT_TIME_PER_ADDRESS: Duration = Duration::from_micros(10);
/// The same after the commit, until the first addresses are installed.
const INSTALL_TIME_PER_ADDRESS: Duration = Duration::from_nanos(500);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Leader {
    pub(crate) term: Term,
    /// End of the leadership, unless a quorum acknowledges another heartbeat.
    pub(crate) until: Time,
    pub(super) elected_at: Time,
    /// The timing by which leases are granted: that of the newest committed table.
    pub(super) lease_timing: Timing,
    /// The version that set the table's timing.
    pub(super) timing_since: Version,
    /// Since when no lease has been granted by a longer timing than `lease_timing`.
    pub(super) lease_timing_since: Time,
    heartbeat: u64,
    // Bounded by HEARTBEATS_REMEMBERED: the oldest entry is dropped.
    sent_heartbeats: VecDeque<SentHeartbeat>,
    pub(super) next_heartbeat: Time,
    heartbeat_due: bool,
    pub(super) plan_due: bool,
    pub(super) plan_at: Time,
    /// The next plan is delayed until then, so that the messages about the last decision are sent first.
    pub(super) plan_not_before: Time,
    /// Number of addresses that were decided upon since the last commit.
    pub(super) decided: usize,
    pub(super) peers: BTreeMap<MemberId, Peer>,
    /// Versions that reassign addresses of silent members, and when these are certainly removed. Until then
    /// no such version is committed. Both ascend, so there are at most as many as members.
    held_back: Vec<(Version, Time)>,
    pub(super) own_progress: Progress,
    pub(super) own_report: Option<Arc<Report>>,
    /// Addresses revoked from a member, until it has applied the version that revoked them.
    pub(super) releasing: BTreeMap<IpAddr, (MemberId, Version)>,
    /// Addresses revoked from a live member, with the version that had assigned them, until they are assigned again.
    pub(super) former_owners: BTreeMap<IpAddr, (MemberId, Version)>,
    /// The next owners of units that are moving.
    pub(super) destinations: BTreeMap<IpAddr, MemberId>,
    pub(super) history: UpdateHistory,
    pub(super) units: Arc<Vec<Unit>>,
    pub(super) departed_at: BTreeMap<MemberId, Time>,
    pub(super) rebalance_requested: bool,
    /// That request lasts at least until then.
    pub(super) rebalance_until: Time,
    /// The units whose move an operator has ordered, until they have arrived or the member is gone.
    pub(super) ordered_moves: BTreeSet<IpAddr>,
    /// When the table last got other addresses or members, or else the time of the election.
    pub(super) spec_since: Time,
    /// Until when new addresses wait for members that are not ready for them.
    pub(super) new_addresses_wait_until: Time,
    /// The administrative state for the next version, if it changed.
    pub(super) admin: Option<AdminState>,
    /// The version that last changed the administrative state.
    pub(super) admin_version: Version,
    /// When an address that another host answered for is probed again (only a single member that has to
    /// probe).
    pub(super) retry_at: BTreeMap<IpAddr, Time>,
    /// Addresses in conflict that an operator wants assigned nevertheless.
    pub(super) forced: BTreeSet<IpAddr>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct SentHeartbeat {
    number: u64,
    at: Time,
    /// The promise that it has asked for.
    promise: Duration,
}

impl Leader {
    #[allow(clippy::too_many_arguments, reason = "everything that an election determines")]
    pub(super) fn new(
        now: Time,
        term: Term,
        candidate: &Candidate,
        longest: Timing,
        timing: Timing,
        table: &Table,
        departed_leader: Option<MemberId>,
        me: MemberId,
    ) -> Self {
        let first = Version { term, step: 0 };
        // The election has taken part of the wait: a slow sync of a vote, or a second attempt, takes dozens of
        // milliseconds. No more than half a promise counts, since the other members need time to report.
        let counts = |member: MemberId| member == me || enforced(Rule::WaitFromLastPromise);
        let votes = candidate.votes.iter().filter(|(member, _)| counts(**member));
        let last_promise = votes.map(|(_, vote)| vote.free_since).max().unwrap_or(now);
        let waited = now.since(last_promise).min(timing.promise() / 2);
        let wait = match (candidate.outstanding_leases, enforced(Rule::WaitForInheritedLeases)) {
            (_, false) => Duration::ZERO,
            (true, true) => longest.release_bound(),
            (false, true) => longest.inherited_release_bound().saturating_sub(waited),
        };
        let mut members: BTreeSet<MemberId> = table.header.electorate.all_voters();
        members.extend(table.spec.members.keys());
        members.extend(table.entries.values().filter_map(|entry| entry.owner));
        // Its predecessor may have revoked the addresses of one that is no longer configured and still has them.
        if enforced(Rule::WaitForFormerMembers) {
            members.extend(table.header.view.keys());
        }
        members.remove(&me);
        let mut peers = BTreeMap::new();
        for member in members {
            let mut peer = Peer::unknown(now + wait, longest.removal(), first);
            // Only the departed leader is known to hold nothing. Any other member may still use a lease of
            // the previous term, whether it voted or not.
            if let Some(vote) = candidate.votes.get(&member) {
                peer.incarnation = vote.incarnation;
                peer.progress.table_version = vote.table_version;
            } else if departed_leader == Some(member) {
                peer.set_released_by(now, Duration::ZERO);
            }
            peers.insert(member, peer);
        }
        let mut history = UpdateHistory::default();
        // An empty step: members that have the inherited table get incremental updates.
        history.push(table.version, BTreeSet::new(), false);
        Self {
            term,
            until: candidate.started_at + candidate.promise,
            elected_at: now,
            lease_timing: timing,
            timing_since: first,
            lease_timing_since: now,
            heartbeat: 0,
            sent_heartbeats: VecDeque::new(),
            next_heartbeat: now,
            heartbeat_due: true,
            plan_due: true,
            plan_at: now,
            plan_not_before: Time::ZERO,
            decided: 0,
            peers,
            held_back: Vec::new(),
            own_progress: Progress::NONE,
            own_report: None,
            releasing: BTreeMap::new(),
            former_owners: BTreeMap::new(),
            destinations: BTreeMap::new(),
            history,
            units: Arc::new(crate::assign::units(&table.spec)),
            departed_at: BTreeMap::new(),
            rebalance_requested: false,
            rebalance_until: Time::ZERO,
            ordered_moves: BTreeSet::new(),
            spec_since: now,
            new_addresses_wait_until: Time::ZERO,
            admin: None,
            admin_version: Version::ZERO,
            retry_at: BTreeMap::new(),
            forced: BTreeSet::new(),
        }
    }

    pub(super) fn wake_at(&self) -> Time {
        if self.heartbeat_due {
            return Time::ZERO;
        }
        let expiries = self.peers.values().filter(|peer| !peer.expired).map(|peer| peer.expires_at);
        let plan = if self.plan_due { Time::ZERO } else { expiries.fold(self.plan_at, Time::min) };
        let commit = self.held_back.first().map_or(Time::NEVER, |(_, until)| *until);
        plan.max(self.plan_not_before).min(self.until).min(self.next_heartbeat).min(commit)
    }

    pub(super) fn member_departed(&mut self, now: Time, member: MemberId, incarnation: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&member)
            && (peer.incarnation <= incarnation || !enforced(Rule::DepartureNamesRun))
        {
            peer.end_incarnation();
            peer.last_heard = None;
            peer.set_released_by(now, Duration::ZERO);
            self.releasing.retain(|_, (owner, _)| *owner != member);
            self.plan_due = true;
        }
    }

    pub(super) fn member_restarted(&mut self, now: Time, member: MemberId, incarnation: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&member)
            && peer.incarnation < incarnation
        {
            let first_message = peer.incarnation == Incarnation(0);
            peer.incarnation = incarnation;
            if !first_message {
                peer.end_incarnation();
                self.releasing.retain(|_, (owner, _)| *owner != member);
                self.departed_at.insert(member, now);
                self.plan_due = true;
            }
        }
    }

    /// Delays the commit of a new version while addresses that it reassigns may still be on their interfaces.
    pub(super) fn hold_back(&mut self, now: Time, version: Version) {
        let silent = self.peers.values().filter(|peer| peer.expired);
        let latest = self.held_back.last().map_or(now, |(_, until)| now.max(*until));
        let until = silent.map(|peer| peer.released_by).max().filter(|until| *until > latest);
        self.held_back.extend(until.map(|until| (version, until)));
    }

    /// Extends the leadership from the newest heartbeat that a quorum has acknowledged.
    fn extend_leadership(&mut self, me: MemberId, table: &Table) {
        let heartbeat_of = |member| match self.peers.get(&member) {
            Some(peer) => peer.heartbeat,
            None if member == me => self.heartbeat,
            None => 0,
        };
        let Some(agreed) = table.header.electorate.quorum_value(heartbeat_of) else { return };
        while self.sent_heartbeats.front().is_some_and(|sent| sent.number < agreed) {
            self.sent_heartbeats.pop_front();
        }
        if let Some(sent) = self.sent_heartbeats.front().filter(|sent| sent.number == agreed) {
            let current = self.lease_timing.promise();
            let promise = if enforced(Rule::LeadWithinPromise) { current.min(sent.promise) } else { current };
            self.until = self.until.max(sent.at + promise);
        }
    }

    /// The newest version of this term that a quorum has.
    fn committed(&self, me: MemberId, saved_here: Version, table: &Table) -> Option<Version> {
        let steps = |member| {
            let version = match self.peers.get(&member) {
                Some(peer) => peer.saved,
                None if member == me => saved_here,
                None => Version::ZERO,
            };
            if version.term == self.term { version.step + 1 } else { 0 }
        };
        let agreed = table.header.electorate.quorum_value(steps)?;
        agreed.checked_sub(1).map(|step| Version { term: self.term, step })
    }

    /// Whether all members that have not expired answer for their addresses of this version.
    pub(crate) fn peers_have_installed(&self, version: Version) -> bool {
        self.peers.values().all(|peer| peer.expired || peer.progress.installed >= version)
    }

    /// Whether the leader has work that must be finished before it may step down: addresses that are moving,
    /// or a table that is not committed.
    pub(crate) fn has_pending_work(&self, commit: Version, table: &Table) -> bool {
        !self.releasing.is_empty() || commit < table.version || self.plan_due
    }

    /// The newest report number of each other member.
    pub(crate) fn reports(&self) -> Vec<(MemberId, u64)> {
        let number = |peer: &Peer| peer.report.as_ref().map_or(0, |report| report.number);
        self.peers.iter().map(|(member, peer)| (*member, number(peer))).collect()
    }

    /// The configuration that each other member has reported.
    pub(crate) fn configurations(&self) -> BTreeMap<MemberId, ConfigId> {
        let reported = self.peers.iter().filter(|(_, peer)| !peer.expired);
        reported.filter_map(|(member, peer)| Some((*member, peer.report.as_ref()?.config))).collect()
    }

    pub(crate) fn deaf_members(&self) -> Vec<MemberId> {
        self.peers.iter().filter(|(_, peer)| peer.deaf).map(|(member, _)| *member).collect()
    }

    /// Whether voluntary moves are made.
    pub(crate) fn is_rebalancing(&self, table: &Table) -> bool {
        table.spec.rebalance == crate::config::Rebalance::Auto || self.rebalance_requested
    }

    pub(crate) fn cluster_state<'a>(
        &'a self,
        now: Time,
        me: MemberId,
        table: &'a Table,
    ) -> Option<(crate::assign::ClusterState<'a>, Arc<Vec<Unit>>)> {
        Some((super::plan::cluster_state(now, me, self, table), self.units.clone()))
    }

    /// Duration of leases granted now: the configured one, but never longer than a successor waits for.
    fn lease(&self, now: Time) -> Duration {
        let left = self.until.since(now);
        let tied = left + (self.lease_timing.lease() - self.lease_timing.promise());
        if enforced(Rule::LeaseWithinLeadership) {
            self.lease_timing.lease().min(tied)
        } else {
            self.lease_timing.lease()
        }
    }
}

impl Group {
    /// Leaves the lead. Like the voters that have promised it, this one votes for no other member before its
    /// leadership would have ended: the leases that it granted may run until the corresponding limit.
    pub(super) fn step_down(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        effects.push(Effect::Notice(Notice::SteppedDown(leader.term)));
        self.promise = Some(Promise { to: self.me, until: leader.until, released: false });
        self.role = Role::Follower;
        self.following = None;
    }

    /// A leader whose heartbeats no quorum has acknowledged in time steps down.
    pub(super) fn step_down_if_expired(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Some(leader) = self.leader() else { return };
        if now < leader.until {
            return;
        }
        self.step_down(effects);
        // The other voters have waited just as long and hear each other better.
        self.no_election_before = now + self.random_fraction(self.timing().promise(), 15, 40);
    }

    pub(super) fn on_ack(&mut self, now: Time, from: MemberId, incarnation: Incarnation, ack: &Ack) {
        let longest = self.longest();
        let mut release_bound = longest.release_bound();
        if !enforced(Rule::WaitForExpiry) {
            release_bound = longest.lease() / 2;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if ack.term != leader.term || !leader.peers.contains_key(&from) {
            return;
        }
        leader.member_restarted(now, from, incarnation);
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        if peer.last_ack.is_some_and(|last| last >= ack.number) {
            return;
        }
        let before = (peer.progress, peer.alive_since.is_some());
        let tolerance = longest.lease() * DEAF_LEASES;
        // A member that waits for its disk is not deaf, and needs no table again.
        let progress = Progress { table_version: ack.progress.table_version.max(ack.progress.applied), ..ack.progress };
        peer.saved = ack.progress.table_version;
        peer.follow_progress(now, progress, self.table.version, tolerance);
        peer.last_ack = Some(ack.number);
        peer.last_heard = Some(now);
        peer.heartbeat = peer.heartbeat.max(ack.heartbeat);
        peer.progress = progress;
        if peer.is_left_behind(self.commit) {
            // Its lease is not extended from here on, so it has expired by `released_by`.
            leader.extend_leadership(self.me, &self.table);
            return;
        }
        peer.set_released_by(now + release_bound, longest.removal());
        peer.max_lease = longest.lease();
        // It has returned, and lacks what was decided in the meantime.
        leader.heartbeat_due |= std::mem::take(&mut peer.expired);
        // A member that was alive before the election counts as alive since then, whichever heartbeat its
        // first acknowledgement answers.
        let stayed =
            self.table.header.view.get(&from).is_some_and(|seen| seen.present && seen.incarnation == incarnation)
                && now < leader.elected_at + leader.lease_timing.lease();
        peer.alive_since.get_or_insert(if stayed { leader.elected_at } else { now });
        peer.report_deadline.get_or_insert(now + leader.lease_timing.heartbeat() * REPORT_ATTEMPTS);
        leader.plan_due |= before != (peer.progress, true);
        leader.extend_leadership(self.me, &self.table);
    }

    pub(super) fn on_report(&mut self, from: MemberId, term: Term, report: Arc<Report>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if term != leader.term {
            return;
        }
        if let Some(peer) = leader.peers.get_mut(&from)
            && peer.report.as_ref().is_none_or(|known| known.number < report.number)
        {
            peer.report = Some(report);
            leader.plan_due = true;
        }
    }

    /// Updates the commit, plans if something changed, and sends heartbeats that are due.
    pub(super) fn finish_as_leader(&mut self, now: Time, local: LocalState<'_>, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.own_progress != local.progress || leader.own_report.as_ref() != Some(local.report) {
            leader.own_progress = local.progress;
            leader.own_report = Some(local.report.clone());
            leader.plan_due = true;
        }
        leader.extend_leadership(self.me, &self.table);
        if self.advance_commit(now) {
            self.delay_plans_after_commit(now);
        }
        self.plan_if_due(now, local, effects);
        // A single member is its own quorum.
        self.advance_commit(now);
        self.send_heartbeat_if_due(now, effects);
        self.step_down_if_removed(effects);
        self.step_down_if_unheard(now, effects);
        if local.config.external_witness || self.is_retiring {
            self.step_down_for_informed_member(now, local.config, effects);
        }
        if let Role::Leader(leader) = &self.role
            && self.commit.term == leader.term
        {
            effects.push(Effect::Lease(leader.until + (leader.lease_timing.lease() - leader.lease_timing.promise())));
        }
    }

    /// A leader that is no longer a voter continues until nothing depends on it. Its silence then triggers an
    /// election.
    fn step_down_if_removed(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let header = &self.table.header;
        let out = !header.electorate.contains(self.me) && !self.table.spec.members.contains_key(&self.me);
        // The scan of the whole table is only evaluated for a leader that has been removed.
        if !out || self.table.owned_by(self.me).next().is_some() || leader.has_pending_work(self.commit, &self.table) {
            return;
        }
        self.step_down(effects);
    }

    /// A new leader whose first table reaches no other voter, or a leader that gets no report, although
    /// heartbeats pass, leaves the lead to the others. Their long messages may arrive.
    fn step_down_if_unheard(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let has_granted = self.commit.term == leader.term;
        // It goes on granting leases while a later table does not arrive. If no link carries that table, no
        // successor could grant any, and all addresses would lose their owners.
        if has_granted && self.commit < self.table.version {
            return;
        }
        let tolerance = self.longest().lease() * (2 * DEAF_LEASES);
        let first_waits = !has_granted && now >= leader.elected_at + tolerance;
        let is_cut_off = |peer: &Peer| {
            first_waits && peer.deaf || peer.mute_since.is_some_and(|since| now.since(since) >= tolerance)
        };
        if !leader.peers.values().any(is_cut_off) {
            return;
        }
        let voters = |(member, _): &(&MemberId, &Peer)| self.table.header.electorate.contains(**member);
        let mut alive = leader
            .peers
            .iter()
            .filter(voters)
            .filter(|(_, peer)| peer.last_heard.is_some_and(|at| now.since(at) < leader.lease_timing.lease()));
        // With a single such member it is not certain which side is the cause. A leader that has granted
        // leases goes on granting them.
        let least = if has_granted { 2 } else { 1 };
        if alive.clone().count() < least || !alive.all(|(_, peer)| is_cut_off(peer)) {
            return;
        }
        // Long enough for the others to elect a leader, and no longer: they may have left the lead, too.
        self.no_election_before = leader.until + self.timing().lease();
        if !has_granted {
            self.yields_until = now + YIELD_TIME;
        }
        self.step_down(effects);
    }

    /// An external witness had to lead because it alone had the newest table: no other member could win
    /// against its vote. Once a regular member has that table, the witness steps down. A leader that is no longer
    /// configured cannot adopt the new configuration, and steps down for a voter that has it.
    fn step_down_for_informed_member(&mut self, now: Time, config: &Config, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let witness = |member: &MemberId| self.table.spec.members.get(member).is_some_and(|spec| spec.witness);
        let succeeds = |member: &MemberId, peer: &Peer| {
            let Some(successors) = &config.successors else { return true };
            let has_config = peer.report.as_ref().is_some_and(|report| report.config.can_replace(self.table.config));
            has_config && successors.contains(member) && self.table.header.electorate.contains(*member)
        };
        let mut others = leader.peers.iter().filter(|(member, peer)| !witness(member) && succeeds(member, peer));
        let ready =
            |peer: &Peer| peer.progress.table_version == self.table.version && peer.is_alive(now, leader.lease_timing);
        if leader.has_pending_work(self.commit, &self.table) || !others.any(|(_, peer)| ready(peer)) {
            return;
        }
        self.no_election_before = leader.until + self.timing().lease();
        self.step_down(effects);
    }

    /// Advances the commit; returns whether it changed.
    fn advance_commit(&mut self, now: Time) -> bool {
        let saved_here = self.saved_version();
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.held_back.retain(|(_, until)| now < *until);
        let Some(mut committed) = leader.committed(self.me, saved_here, &self.table) else { return false };
        if let Some((version, _)) = leader.held_back.first()
            && committed >= *version
            && enforced(Rule::CommitAfterRemoval)
        {
            committed = Version { step: version.step - 1, ..*version };
        }
        // Versions before the electorate changed are committed together with that change: the new voters
        // alone are not a quorum for them.
        if committed <= self.commit || committed < self.table.header.electorate_version {
            return false;
        }
        self.commit = committed;
        leader.heartbeat_due = true;
        leader.plan_due = true;
        let timing = self.table.header.timing;
        if committed >= leader.timing_since
            && let Some(timing) = timing.filter(|timing| *timing != leader.lease_timing)
        {
            leader.lease_timing = timing;
            leader.lease_timing_since = now;
        }
        true
    }

    /// Delays the next plan until the messages about this event have been sent. With thousands of addresses a
    /// plan takes milliseconds, for which new owners would have to wait.
    pub(super) fn delay_plans(&mut self, now: Time, decided: usize) {
        if let Role::Leader(leader) = &mut self.role {
            let delay = PLAN_DELAY + COMMIT_TIME_PER_ADDRESS * decided as u32;
            leader.plan_not_before = now + delay.min(leader.lease_timing.heartbeat());
        }
    }

    fn delay_plans_after_commit(&mut self, now: Time) {
        if let Role::Leader(leader) = &mut self.role {
            let decided = std::mem::take(&mut leader.decided);
            leader.plan_not_before = now + PLAN_DELAY + INSTALL_TIME_PER_ADDRESS * decided as u32;
        }
    }

    fn send_heartbeat_if_due(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.heartbeat_due && now < leader.next_heartbeat {
            return;
        }
        leader.heartbeat_due = false;
        leader.next_heartbeat = now + leader.lease_timing.heartbeat();
        leader.heartbeat += 1;
        if leader.sent_heartbeats.len() == HEARTBEATS_REMEMBERED {
            leader.sent_heartbeats.pop_front();
        }
        let promise = leader.lease_timing.promise();
        leader.sent_heartbeats.push_back(SentHeartbeat { number: leader.heartbeat, at: now, promise });
        // A single member acknowledges itself.
        leader.extend_leadership(self.me, &self.table);
        let granted = if self.commit.term == leader.term { leader.lease(now) } else { Duration::ZERO };
        for (member, peer) in &mut leader.peers {
            let lease = if peer.is_left_behind(self.commit) { Duration::ZERO } else { granted };
            let heartbeat = Heartbeat {
                term: leader.term,
                number: leader.heartbeat,
                table_version: self.table.version,
                commit: self.commit,
                last_ack: peer.last_ack,
                lease: if enforced(Rule::LeaseWithinBound) { lease.min(peer.max_lease) } else { lease },
                promise,
                report: peer.report.as_ref().map_or(0, |report| report.number),
            };
            let heartbeat = Effect::Send(*member, GroupMessage::Heartbeat(heartbeat));
            // A table that does not arrive is repeated less often.
            let again = if peer.deaf { leader.lease_timing.lease() } else { leader.lease_timing.heartbeat() };
            let sent = peer.sent_table.is_some_and(|(sent, at)| sent == self.table.version && now.since(at) < again);
            // A dead member receives nothing, and encoding a table of thousands of addresses takes time.
            let known = (!peer.expired || peer.deaf)
                && (peer.last_ack.is_some() || peer.progress.table_version != Version::ZERO);
            if peer.progress.table_version == self.table.version || !known || sent {
                effects.push(heartbeat);
                continue;
            }
            peer.sent_table = Some((self.table.version, now));
            let update = leader.history.update_from(peer.progress.table_version, &self.table);
            let table = Effect::Send(*member, GroupMessage::Table(leader.term, update));
            // A member that does not follow this leader yet ignores tables, so the heartbeat goes first. For
            // any other member the table goes first, so that one acknowledgement covers both.
            let follows = peer.last_ack.is_some();
            effects.extend(if follows { [table, heartbeat] } else { [heartbeat, table] });
        }
    }

    /// Sends the next heartbeat immediately, because something changed.
    pub(super) fn request_heartbeat(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.heartbeat_due = true;
        }
    }
}
