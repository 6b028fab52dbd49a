//! Leader election, as in Raft with pre-votes. A candidate first asks whether it could win, so that a member
//! that cannot receive does not increase terms, and then requests votes. A voter rejects candidates while it
//! is bound by a promise, and candidates with an older table than its own: the winner has the newest table of
//! a quorum, and so knows every assignment that any member may act on.

use std::collections::BTreeMap;
use std::time::Duration;

use super::durable::VoteRequest;
use super::{Effect, Group, Leader, Pace, Promise, Role};
use crate::action::Notice;
use crate::electorate::Electorate;
use crate::ids::{Incarnation, MemberId, Term, Version};
use crate::message::{Candidacy, GroupMessage, VoteRejection};
use crate::rules::{Rule, enforced};
use crate::time::Time;

/// A candidate in the pre-vote phase.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct PreCandidate {
    pub(super) retry_at: Time,
    /// The voters that would grant their vote, with the newest term that each knows.
    granted: BTreeMap<MemberId, u64>,
    /// The newest term known to any of them.
    term: u64,
}

/// A candidate in the election proper.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Candidate {
    pub(super) retry_at: Time,
    pub(super) started_at: Time,
    pub(super) promise: Duration,
    term: u64,
    pub(super) votes: BTreeMap<MemberId, Vote>,
    pub(super) outstanding_leases: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Vote {
    pub(super) incarnation: Incarnation,
    pub(super) table_version: Version,
    /// When the voter became free to vote.
    pub(super) free_since: Time,
}

impl Group {
    /// The election timeout: when this voter becomes a candidate if it receives nothing.
    pub(super) fn election_at(&self) -> Time {
        if !self.table.header.electorate.contains(self.me) {
            return Time::NEVER;
        }
        // One that has left the lead is bound as well: the wait of a new leader for earlier leases begins no
        // earlier.
        let free_at = match self.promise {
            Some(promise) if !promise.released => promise.until,
            _ => Time::ZERO,
        };
        free_at.max(self.no_election_before).max(self.quiet_until) + self.election_stagger()
    }

    /// Election timeouts are staggered so that the first candidate wins undisturbed: first the members in the
    /// view, by id and without the leader that fell silent, then the others. Witnesses come last; they should
    /// vote rather than lead. So should a member that is no longer configured.
    fn election_stagger(&self) -> Duration {
        let header = &self.table.header;
        let key = |member: MemberId| {
            let witness = self.table.spec.members.get(&member).is_some_and(|spec| spec.witness);
            let absent = header.view.get(&member).is_none_or(|seen| !seen.present);
            (witness, absent, member)
        };
        let mine = key(self.me);
        let old = self.promise.map(|promise| promise.to);
        let before =
            header.electorate.all_voters().into_iter().filter(|member| Some(*member) != old && key(*member) < mine);
        let turn = if self.is_retiring { header.electorate.all_voters().len() } else { before.count() };
        self.timing().heartbeat() / 2 * turn as u32
    }

    pub(super) fn candidacy(&self) -> Candidacy {
        Candidacy {
            round: self.round,
            table_version: self.table.version,
            electorate: self.table.header.electorate.clone(),
            electorate_version: self.table.header.electorate_version,
            promise: self.timing().promise(),
        }
    }

    pub(super) fn start_pre_vote(&mut self, now: Time, effects: &mut Vec<Effect>) {
        self.round += 1;
        self.pace.begin_round(now, self.round);
        self.following = None;
        // A failed attempt is repeated after a random delay, so that candidates that collided do not collide
        // again.
        let retry_at = now + self.random_fraction(self.timing().promise(), 15, 40);
        let granted = BTreeMap::from([(self.me, self.term)]);
        self.role = Role::PreCandidate(PreCandidate { retry_at, granted, term: self.last_used_term() });
        let request = GroupMessage::PreVote(self.candidacy());
        effects.extend(self.other_voters().map(|member| Effect::Send(member, request.clone())));
        self.start_election_if_granted(now, effects);
    }

    pub(super) fn on_pre_vote(&mut self, now: Time, from: MemberId, candidacy: Candidacy, effects: &mut Vec<Effect>) {
        let round = candidacy.round;
        self.yield_to_generation(&candidacy.electorate, candidacy.electorate_version, effects);
        // Otherwise the candidate's attempts might use up terms faster than this disk reserves them.
        let writing = self.durable.awaits_reservation().then_some(VoteRejection::Wait(candidacy.promise));
        let rejection = self.rejection(now, from, &candidacy).or(writing);
        if self.leader().is_none() {
            self.adopt_electorate(candidacy.electorate, candidacy.electorate_version, effects);
        }
        if rejection == Some(VoteRejection::StaleTable) && matches!(self.role, Role::Follower) {
            // Only a member with this table can win, so there is no reason to wait for the election timeout.
            self.no_election_before = Time::ZERO;
            if now >= self.election_at() - self.election_stagger() {
                self.start_pre_vote(now, effects);
            }
        }
        let term = if rejection.is_none() { self.last_used_term() } else { self.term };
        effects.push(Effect::Send(from, GroupMessage::PreVoteReply { round, term, rejection }));
    }

    /// Adopts a newer electorate from another voter. This is equivalent to a late message of the leader that
    /// set it.
    pub(super) fn adopt_electorate(
        &mut self,
        electorate: Electorate,
        since: Version,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let header = &mut self.table.header;
        let newer = since > header.electorate_version;
        if newer {
            header.electorate = electorate;
            header.electorate_version = since;
            self.persist(effects);
        }
        newer
    }

    /// Why this voter would reject the candidate; `None` if it would grant its vote.
    fn rejection(&self, now: Time, from: MemberId, candidacy: &Candidacy) -> Option<VoteRejection> {
        let header = &self.table.header;
        if candidacy.electorate_version < header.electorate_version {
            return Some(VoteRejection::NewerElectorate(header.electorate.clone(), header.electorate_version));
        }
        // It has learnt that it is no voter any more, and would bring its old configuration back.
        if !candidacy.electorate.contains(from) {
            return Some(VoteRejection::Wait(candidacy.promise));
        }
        if candidacy.table_version < self.table.version && now >= self.yields_until {
            return Some(VoteRejection::StaleTable);
        }
        if now < self.quiet_until && enforced(Rule::QuietAfterRestart) {
            return Some(VoteRejection::Wait(self.quiet_until.since(now)));
        }
        if let Some(leader) = self.leader() {
            return Some(VoteRejection::Wait(leader.until.since(now)));
        }
        match self.promise {
            Some(made) if made.to != from && !made.released && now < made.until && enforced(Rule::KeepPromise) => {
                Some(VoteRejection::Wait(made.until.since(now)))
            }
            _ => None,
        }
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        now: Time,
        from: MemberId,
        round: u64,
        term: u64,
        rejection: Option<VoteRejection>,
        effects: &mut Vec<Effect>,
    ) {
        // Just after the voter's promise ends, so that the retry is not rejected again.
        let margin = self.timing().heartbeat() / 16;
        let promise = self.timing().promise();
        let Role::PreCandidate(candidate) = &mut self.role else {
            return;
        };
        if !self.pace.accept_answer(now, round, promise) {
            return;
        }
        candidate.term = candidate.term.max(term);
        match rejection {
            None => {
                candidate.granted.insert(from, term);
            }
            // A later round is on its way already.
            Some(VoteRejection::Wait(_)) if round != self.round => {}
            Some(VoteRejection::Wait(wait)) => candidate.retry_at = candidate.retry_at.min(now + wait + margin),
            Some(VoteRejection::StaleTable) => {}
            Some(VoteRejection::NewerElectorate(electorate, since)) => {
                self.yield_to_generation(&electorate, since, effects);
                if self.adopt_electorate(electorate, since, effects) && self.table.header.electorate.contains(self.me) {
                    self.start_pre_vote(now, effects);
                }
                return;
            }
        }
        self.start_election_if_granted(now, effects);
    }

    pub(super) fn start_election_if_granted(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Role::PreCandidate(candidate) = &self.role else {
            return;
        };
        if self.table.header.electorate.has_quorum(|member| candidate.granted.contains_key(&member)) {
            let term = candidate.term + self.forgotten_terms(candidate.term);
            if self.reserve(term + 1, effects) {
                self.start_election(now, term, effects);
            }
        }
    }

    /// The number of terms to skip after the newest one that a quorum knows. A voter that lost its disk may
    /// have led in later ones, and must not lead twice in one term: equal versions would have different
    /// tables.
    fn forgotten_terms(&self, known: u64) -> u64 {
        let has_forgotten = self.disk_lost && self.term == 0 && known > 0;
        if has_forgotten { self.hard_state.incarnation.0 % 65_521 } else { 0 }
    }

    /// Starts an election in the term after `term`, which must be reserved.
    pub(super) fn start_election(&mut self, now: Time, term: u64, effects: &mut Vec<Effect>) {
        let outstanding_leases = self.may_have_outstanding_leases(now);
        let free_since = self.free_since();
        self.term = self.term.max(term) + 1;
        self.voted_for = Some(self.me);
        self.following = None;
        self.persist(effects);
        let vote = Vote { incarnation: self.hard_state.incarnation, table_version: self.table.version, free_since };
        let promise = self.timing().promise();
        let random_delay = self.random_fraction(promise, 15, 40);
        let retry_at = now + self.pace.begin_election(random_delay);
        let votes = BTreeMap::from([(self.me, vote)]);
        self.role = Role::Candidate(Candidate {
            retry_at,
            started_at: now,
            promise,
            term: self.term,
            votes,
            outstanding_leases,
        });
        let request = GroupMessage::RequestVote { term: self.term, candidacy: self.candidacy() };
        effects.extend(self.other_voters().map(|member| Effect::Send(member, request.clone())));
        self.become_leader_if_elected(now, effects);
    }

    pub(super) fn on_request_vote(
        &mut self,
        now: Time,
        from: MemberId,
        term: u64,
        candidacy: Candidacy,
        effects: &mut Vec<Effect>,
    ) {
        let is_open = term > self.last_used_term() || self.yields_to(from, term, &candidacy);
        if !is_open || self.rejection(now, from, &candidacy).is_some() {
            return;
        }
        if !self.reserve(term, effects) {
            self.durable.request = Some(VoteRequest { received_at: now, from, term, candidacy });
            return;
        }
        let outstanding_leases = self.may_have_outstanding_leases(now);
        let free_for = now.since(self.free_since());
        self.term = term;
        self.voted_for = Some(from);
        // This ends a candidacy of its own: two elections never count the same voter.
        self.role = Role::Follower;
        self.following = None;
        self.make_promise(now, from, candidacy.promise);
        self.persist(effects);
        effects.push(Effect::Send(
            from,
            GroupMessage::Vote { term, table_version: self.table.version, outstanding_leases, free_for },
        ));
    }

    /// Whether this candidate withdraws for a rival in the same term. No other member has counted its own vote. Where a
    /// round trip is longer than the stagger of the timeouts, most elections would otherwise be split.
    fn yields_to(&self, rival: MemberId, term: u64, candidacy: &Candidacy) -> bool {
        let runs = matches!(&self.role, Role::Candidate(candidate) if candidate.term == term);
        runs && (candidacy.table_version > self.table.version || rival < self.me)
    }

    /// Whether leases may run that a new leader's default wait does not cover: those of a leader from whose
    /// promise this voter was released, those of its own leadership, which it has left early, or those of a
    /// partition.
    fn may_have_outstanding_leases(&self, now: Time) -> bool {
        let is_void = |promise: Promise| promise.released || promise.to == self.me;
        self.partition_leases || self.promise.is_some_and(|promise| is_void(promise) && now < promise.until)
    }

    /// Since when nothing binds this voter. Every leadership that it has supported ended before: a promise lasts
    /// longer, and so does the silence after a restart.
    fn free_since(&self) -> Time {
        self.promise.map_or(Time::ZERO, |promise| promise.until).max(self.quiet_until)
    }

    pub(super) fn on_vote(
        &mut self,
        now: Time,
        from: MemberId,
        term: u64,
        vote: Vote,
        outstanding_leases: bool,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Candidate(candidate) = &mut self.role else {
            return;
        };
        if candidate.term != term {
            return;
        }
        candidate.outstanding_leases |= outstanding_leases;
        candidate.votes.insert(from, vote);
        self.become_leader_if_elected(now, effects);
    }

    fn become_leader_if_elected(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Role::Candidate(candidate) = &self.role else {
            return;
        };
        // Votes may arrive so late that the promises made with the first ones are nearly over.
        let elected = self.table.header.electorate.has_quorum(|member| candidate.votes.contains_key(&member));
        if !elected || now >= candidate.started_at + candidate.promise {
            return;
        }
        let term = Term { number: candidate.term, leader: self.me };
        let candidate = &candidate.clone();
        let has_forgotten = self.forget_lost_voters(Version { term, step: 0 });
        let longest = self.longest();
        // In a later term the departed member may have restarted and been granted a lease.
        let departed_leader =
            self.departed_leader.filter(|(_, known)| known + 1 == term.number).map(|(member, _)| member);
        let leader = Leader::new(now, term, candidate, longest, self.timing(), &self.table, departed_leader, self.me);
        self.table.version = Version { term, step: 0 };
        self.role = Role::Leader(Box::new(leader));
        if has_forgotten {
            self.forget_history();
        }
        self.promise = None;
        self.pace = Pace::default();
        self.yields_until = Time::ZERO;
        effects.push(Effect::Notice(Notice::Leading(term)));
    }

    /// A member has left this leader's term behind: it voted in a higher term that no candidate won, and only
    /// a leader of a higher term can bring it back. The other voters are bound by promises to this leader and
    /// elect it again at once.
    pub(super) fn on_stale_term(&mut self, now: Time, from: MemberId, term: u64, effects: &mut Vec<Effect>) {
        let behind = self.leader().is_some_and(|leader| leader.term.number < term);
        if behind && self.table.header.electorate.contains(from) && self.reserve(term + 1, effects) {
            self.step_down(effects);
            self.start_election(now, term, effects);
        }
    }
}
