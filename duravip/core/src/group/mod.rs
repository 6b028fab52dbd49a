//! A group of voters: its elections, the leader's leases, and the replicated table. The whole cluster is a
//! group; where partitions may serve without a quorum, each partition is one too.
//!
//! Invariants, with the lease L and the promise P = L/2:
//! * At most one leader leads at any time. It leads until P after it sent a heartbeat that a quorum
//!   acknowledged, and every voter of that quorum grants no other vote before then.
//! * A member's lease runs from the time at which it sent an acknowledgement, and ends at most L − P after
//!   the leadership does. So a leader that has received nothing from a member for L, or a new leader L − P
//!   after its election, knows that the lease has expired.
//! * Leases are granted only once a quorum has the leader's table, so every later leader knows every owner.

mod admin;
mod durable;
mod election;
mod generation;
mod handover;
mod leader;
mod pace;
mod peer;
mod plan;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::action::{HardState, Notice};
use crate::config::{Config, Timing};
use crate::ids::{Incarnation, MemberId, Term, Version};
use crate::message::{Ack, GroupId, GroupMessage, Heartbeat, HookMessage, Progress, Report};
use crate::rules::{Rule, enforced};
use crate::table::{Entry, Table};
use crate::time::Time;

use durable::Durable;
pub(crate) use durable::TERMS_AHEAD;
use election::{Candidate, PreCandidate, Vote};
pub(crate) use leader::Leader;
use pace::Pace;

/// Number of recent acknowledgements whose send time is kept, to start a lease from. An echo normally returns
/// within a round trip; one that is further behind is older than any lease.
const ACKS_REMEMBERED: usize = 128;

/// A follower whose acknowledgements have not counted for a lease and this long takes a new incarnation.
const IGNORED_TIME: Duration = Duration::from_secs(10);

/// What a group asks of the member: persist, send, extend the lease, or record a notice.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub(crate) enum Effect {
    Persist(Arc<HardState>),
    Send(MemberId, GroupMessage),
    Lease(Time),
    Notice(Notice),
    /// For the hooks of a member, which may be this one.
    Hook(MemberId, HookMessage),
}

/// What the member reports to the leader.
#[derive(Clone, Copy)]
pub(crate) struct LocalState<'a> {
    pub(crate) progress: Progress,
    pub(crate) report: &'a Arc<Report>,
    pub(crate) config: &'a Arc<Config>,
    /// Whether the event is a tick.
    pub(crate) is_tick: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub(crate) enum Role {
    Follower,
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// This voter grants no vote to another candidate than `to` before `until`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Promise {
    to: MemberId,
    until: Time,
    /// The leader is known to have departed, so the promise no longer binds. Leases that it granted may still
    /// run.
    released: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Following {
    term: Term,
    incarnation: Incarnation,
    heartbeat: u64,
    /// The newest report that the leader has.
    report: u64,
    report_sent: bool,
    ack_due: bool,
    reported_progress: Progress,
    /// The acknowledgement that the leader echoes, and how many heartbeats have done so.
    echo: (Option<u64>, u32),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Group {
    pub(crate) me: MemberId,
    pub(crate) id: GroupId,
    pub(crate) table: Table,
    pub(crate) commit: Version,
    /// The newest table version that a heartbeat named. While its own table is older, this member acquires no
    /// addresses.
    announced_version: Version,
    pub(crate) role: Role,
    /// The newest state to be written. The group of a partition is volatile and never persists.
    hard_state: Arc<HardState>,
    persistent: bool,
    durable: Durable,
    pace: Pace,
    /// The voter's current term and vote. They differ from `hard_state` only while one event is handled.
    term: u64,
    voted_for: Option<MemberId>,
    following: Option<Following>,
    promise: Option<Promise>,
    quiet_until: Time,
    disk_lost: bool,
    no_election_before: Time,
    /// Until then this voter votes for candidates with an older table than its own, which it could not send
    /// as a leader. It had granted no lease, and all earlier ones had expired. This ends with its next table
    /// or leadership: such a candidate would not know of leases that are granted from then on.
    yields_until: Time,
    round: u64,
    seed: u64,
    // Bounded by ACKS_REMEMBERED: the oldest entry is dropped.
    acks: VecDeque<(u64, Time)>,
    next_ack: u64,
    /// The departed leader, and the newest term at that time. Only a leader of the very next term may rely on
    /// it: in later terms the departed member's next incarnation may have been granted a lease.
    departed_leader: Option<(MemberId, u64)>,
    /// The timing of this member's own configuration, used until a table sets one.
    timing: Timing,
    /// This member may hold addresses under a lease of a partition, which the usual wait after an election
    /// does not cover.
    pub(crate) partition_leases: bool,
    /// This group is a single member that has to probe before it acquires an address.
    pub(crate) must_probe: bool,
    /// The newest configuration no longer has this member, so another one should lead.
    pub(crate) is_retiring: bool,
}

impl Group {
    pub(crate) fn new(
        me: MemberId,
        id: GroupId,
        hard_state: Arc<HardState>,
        timing: Timing,
        quiet_until: Time,
        disk_lost: bool,
        seed: u64,
    ) -> Self {
        let mut table = Table::empty();
        table.header.electorate = hard_state.electorate.clone();
        table.header.electorate_version = hard_state.electorate_version;
        table.header.admin = hard_state.admin.clone();
        table.header.longest_timing = hard_state.longest_timing;
        Self {
            me,
            id,
            table,
            commit: Version::ZERO,
            announced_version: Version::ZERO,
            role: Role::Follower,
            term: hard_state.term,
            voted_for: hard_state.voted_for,
            persistent: id == GroupId::Cluster,
            durable: Durable::new(hard_state.reserved_term),
            pace: Pace::default(),
            hard_state,
            following: None,
            promise: None,
            quiet_until,
            disk_lost,
            no_election_before: Time::ZERO,
            yields_until: Time::ZERO,
            round: 0,
            seed,
            acks: VecDeque::new(),
            next_ack: 1,
            departed_leader: None,
            timing,
            partition_leases: false,
            must_probe: false,
            is_retiring: false,
        }
    }

    /// Sets the timing of a new configuration. It applies only until a table sets one.
    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// The timing in effect.
    pub(crate) fn timing(&self) -> Timing {
        self.table.header.timing.unwrap_or(self.timing)
    }

    /// The longest timing by which a lease or promise of this group may have been granted.
    pub(crate) fn longest(&self) -> Timing {
        let timing = self.timing();
        match self.table.header.longest_timing {
            Some(longest) if enforced(Rule::WaitForLongestLease) => longest.elementwise_max(timing),
            _ => timing,
        }
    }

    /// Replaces the incarnation in the durable state, which the caller must persist. No lease may run from an
    /// acknowledgement of the previous incarnation, whose addresses the leader considers free.
    pub(crate) fn set_incarnation(&mut self, incarnation: Incarnation) -> Arc<HardState> {
        self.acks.clear();
        if let Some(following) = &mut self.following {
            following.echo = (None, 0);
        }
        self.hard_state = Arc::new(HardState { incarnation, ..(*self.hard_state).clone() });
        self.hard_state.clone()
    }

    /// Whether the leader has long accepted nothing of this incarnation. A machine that continues from a snapshot of its
    /// memory repeats old sequence numbers. For the clone of a running member, the echo keeps changing.
    pub(crate) fn is_ignored(&self) -> bool {
        let limit = self.longest().release_bound() + IGNORED_TIME;
        self.following.is_some_and(|following| self.timing().heartbeat() * following.echo.1 > limit)
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Makes a new leader of the cluster that has served in a partition continue with the partition's owners.
    pub(crate) fn continue_partition(&mut self, partition: &Table) {
        if self.leader().is_none() {
            return;
        }
        for (address, entry) in &mut self.table.entries {
            if let Some(theirs) = partition.entries.get(address)
                && theirs.owner.is_some()
            {
                *entry = Entry { owner: theirs.owner, since: self.table.version, ..*entry };
            }
        }
        self.forget_history();
    }

    pub(crate) fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The term of the leader that this member follows, or its own.
    pub(crate) fn leadership(&self) -> Option<Term> {
        self.leader().map(|leader| leader.term).or(self.following.map(|following| following.term))
    }

    /// Whether it follows a leader that lacks this report.
    pub(crate) fn owes_report(&self, number: u64) -> bool {
        self.following.is_some_and(|following| following.report != number)
    }

    /// Whether the table is as new as the newest version named by the leader. Otherwise it must not be used
    /// to acquire addresses.
    pub(crate) fn is_current(&self) -> bool {
        self.table.version >= self.announced_version || !enforced(Rule::CurrentTable)
    }

    /// Whether the owner of this entry may acquire the address: the version that assigns it is committed, and
    /// the leader knows that no other member can hold it. An assignment of an earlier term may be older than
    /// tables that voters have lost since; it has to wait until every member has applied this leader's table
    /// or has no lease any more.
    pub(crate) fn may_acquire(&self, entry: &Entry) -> bool {
        let version = self.table.version;
        let recovered = entry.since.term == version.term || self.table.header.recovered_term == version.term.number;
        let committed = entry.since <= self.commit || !enforced(Rule::CommitBeforeAcquire);
        committed && (recovered || !enforced(Rule::RecoverHoldersFirst))
    }

    pub(crate) fn receive(
        &mut self,
        now: Time,
        from: MemberId,
        incarnation: Incarnation,
        body: GroupMessage,
        effects: &mut Vec<Effect>,
    ) {
        // A voter that lost its disk does not know what it has promised. It ignores the group until any such
        // promise has expired.
        if self.disk_lost && now < self.quiet_until && enforced(Rule::QuietAfterRestart) {
            return;
        }
        self.step_down_if_expired(now, effects);
        match body {
            GroupMessage::PreVote(candidacy) => self.on_pre_vote(now, from, candidacy, effects),
            GroupMessage::PreVoteReply { round, term, rejection } => {
                self.on_pre_vote_reply(now, from, round, term, rejection, effects)
            }
            GroupMessage::RequestVote { term, candidacy } => self.on_request_vote(now, from, term, candidacy, effects),
            GroupMessage::Vote { term, table_version, outstanding_leases, free_for } => {
                let vote = Vote { incarnation, table_version, free_since: now - free_for };
                self.on_vote(now, from, term, vote, outstanding_leases, effects)
            }
            GroupMessage::StaleTerm { term } => self.on_stale_term(now, from, term, effects),
            GroupMessage::Heartbeat(heartbeat) => self.on_heartbeat(now, from, incarnation, heartbeat, effects),
            GroupMessage::Table(term, update) => self.on_table(from, term, &update, effects),
            GroupMessage::Ack(ack) => self.on_ack(now, from, incarnation, &ack),
            GroupMessage::Report(term, report) => self.on_report(from, term, report),
        }
    }

    pub(crate) fn tick(&mut self, now: Time, effects: &mut Vec<Effect>) {
        self.step_down_if_expired(now, effects);
        let due = match &self.role {
            Role::Follower => now >= self.election_at(),
            Role::PreCandidate(candidate) => now >= candidate.retry_at,
            Role::Candidate(candidate) => now >= candidate.retry_at,
            Role::Leader(_) => false,
        };
        if due {
            self.start_pre_vote(now, effects);
        }
    }

    /// Completes the handling of an event, after the member has applied the table: a follower acknowledges, a
    /// leader plans and sends heartbeats. The network must conform to `progress` by then.
    pub(crate) fn finish(&mut self, now: Time, local: LocalState<'_>, effects: &mut Vec<Effect>) {
        match &self.role {
            Role::Leader(_) => self.finish_as_leader(now, local, effects),
            _ => self.acknowledge(now, local, effects),
        }
        self.durable.last_version = self.table.version;
    }

    pub(crate) fn wake_at(&self) -> Time {
        match &self.role {
            Role::Follower => self.election_at(),
            Role::PreCandidate(candidate) => candidate.retry_at,
            Role::Candidate(candidate) => candidate.retry_at,
            Role::Leader(leader) => leader.wake_at(),
        }
    }

    /// An incarnation of a member has ended, and its addresses are off the network.
    pub(crate) fn on_departed(&mut self, now: Time, member: MemberId, incarnation: Incarnation) {
        if let Role::Leader(leader) = &mut self.role {
            leader.member_departed(now, member, incarnation);
        }
        let applies = |ended: Incarnation| ended <= incarnation || !enforced(Rule::DepartureNamesRun);
        if self.following.is_some_and(|following| following.term.leader == member && applies(following.incarnation)) {
            self.following = None;
            self.departed_leader = Some((member, self.term));
            if let Some(promise) = self.promise.as_mut().filter(|promise| promise.to == member) {
                promise.released = true;
            }
            self.no_election_before = now;
        }
    }

    /// A new incarnation of a member has sent its first message. The previous one has ended, and its
    /// addresses were removed before the new one started.
    pub(crate) fn on_new_incarnation(&mut self, now: Time, member: MemberId, incarnation: Incarnation) {
        if let Role::Leader(leader) = &mut self.role {
            leader.member_restarted(now, member, incarnation);
        }
    }

    fn on_heartbeat(
        &mut self,
        now: Time,
        from: MemberId,
        incarnation: Incarnation,
        heartbeat: Heartbeat,
        effects: &mut Vec<Effect>,
    ) {
        if heartbeat.term.leader != from || self.depose_if_superseded(heartbeat.term, effects) {
            return;
        }
        if heartbeat.term.number < self.term && enforced(Rule::RejectStaleTerm) {
            effects.push(Effect::Send(from, GroupMessage::StaleTerm { term: self.term }));
            return;
        }
        if let Role::Leader(leader) = &self.role {
            if leader.term.number == heartbeat.term.number {
                effects.push(Effect::Notice(Notice::TwoLeaders(heartbeat.term)));
            }
            effects.push(Effect::Notice(Notice::SteppedDown(leader.term)));
        }
        // A heartbeat of the current or a later term proves an elected leader: whatever this member was, it
        // follows.
        self.role = Role::Follower;
        if heartbeat.term.number > self.term {
            self.term = heartbeat.term.number;
            self.voted_for = None;
            self.persist(effects);
        }
        let followed = self.following.filter(|following| following.term == heartbeat.term);
        if followed.is_none() {
            self.pace = Pace::default();
            effects.push(Effect::Notice(Notice::Following(heartbeat.term)));
        }
        self.make_promise(now, from, heartbeat.promise);
        let following = self.following.insert(followed.unwrap_or(Following {
            term: heartbeat.term,
            incarnation,
            heartbeat: 0,
            report: 0,
            report_sent: false,
            ack_due: true,
            reported_progress: Progress::NONE,
            echo: (None, 0),
        }));
        let repeats = if following.echo.0 == heartbeat.last_ack { following.echo.1.saturating_add(1) } else { 0 };
        following.echo = (heartbeat.last_ack, repeats);
        following.incarnation = incarnation;
        self.announced_version = self.announced_version.max(heartbeat.table_version);
        following.heartbeat = following.heartbeat.max(heartbeat.number);
        following.report = heartbeat.report;
        following.report_sent = false;
        following.ack_due = true;
        self.commit = self.commit.max(heartbeat.commit);
        // The lease runs from the time at which the echoed acknowledgement was sent, on this member's clock.
        // So it ends no later than the leader assumes, whatever the delay of either message.
        let echoed = heartbeat.last_ack.and_then(|number| self.acks.iter().find(|(sent, _)| *sent == number));
        if let Some((_, sent_at)) = echoed
            && !heartbeat.lease.is_zero()
        {
            effects.push(Effect::Lease(*sent_at + heartbeat.lease));
            if *sent_at >= self.quiet_until {
                self.durable.used_term = 0;
            }
        }
    }

    fn make_promise(&mut self, now: Time, to: MemberId, promise: Duration) {
        // This voter's clock may run faster than the leader's: extend the promise by more than the assumed
        // drift.
        let until = now + promise + promise / 250;
        match &mut self.promise {
            Some(made) if made.to == to && !made.released => made.until = made.until.max(until),
            made => *made = Some(Promise { to, until, released: false }),
        }
    }

    fn on_table(&mut self, from: MemberId, term: Term, update: &crate::table::TableUpdate, effects: &mut Vec<Effect>) {
        let Some(following) = self.following.as_mut().filter(|following| following.term == term) else {
            return;
        };
        if term.leader != from || update.version <= self.table.version {
            return;
        }
        if !self.table.apply(update) {
            following.ack_due = true;
            return;
        }
        self.yields_until = Time::ZERO;
        self.persist(effects);
    }

    /// Acknowledges a heartbeat, or reports progress without one.
    fn acknowledge(&mut self, now: Time, local: LocalState<'_>, effects: &mut Vec<Effect>) {
        let Some(following) = self.following.as_mut() else {
            return;
        };
        if following.ack_due || following.reported_progress != local.progress {
            following.ack_due = false;
            following.reported_progress = local.progress;
            let number = self.next_ack;
            self.next_ack += 1;
            if self.acks.len() == ACKS_REMEMBERED {
                self.acks.pop_front();
            }
            self.acks.push_back((number, now));
            // A forgotten vote for another candidate may still count, so this voter extends no leadership yet.
            let heartbeat = if now < self.quiet_until { 0 } else { following.heartbeat };
            let ack = Ack { term: following.term, heartbeat, number, progress: local.progress };
            effects.push(Effect::Send(following.term.leader, GroupMessage::Ack(ack)));
        }
        if following.report != local.report.number && !following.report_sent {
            following.report_sent = true;
            effects
                .push(Effect::Send(following.term.leader, GroupMessage::Report(following.term, local.report.clone())));
        }
    }

    fn other_voters(&self) -> impl Iterator<Item = MemberId> + use<> {
        let me = self.me;
        self.table.header.electorate.all_voters().into_iter().filter(move |member| *member != me)
    }

    /// The next pseudo-random number (splitmix64). Its sequence must stay as it is, or seeds no longer
    /// replay.
    fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.seed;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    }

    /// A random fraction of a duration, between two percentages.
    fn random_fraction(&mut self, span: Duration, from: u32, to: u32) -> Duration {
        let spread = self.random() % u64::from((to - from) * 100);
        span * (from * 100 + spread as u32) / 10_000
    }
}
