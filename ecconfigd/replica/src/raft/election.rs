//! Whether this member has a leader, and so whether it may seek votes or give its own.
//!
//! This takes the place of openraft's leader lease and PreVote, whose times are fixed at the start. It only ever
//! delays elections: openraft still decides every real vote, so safety does not depend on it.
//!
//! Invariants:
//! * A member that hears a leader helps no other member to an election.
//! * An election gets the time that the measured syncs and round trips need. That time doubles with each election
//!   that yields no leader, up to [`MAX_WAIT`].
//! * A candidate stays one until a majority agrees to the next election, so late votes count.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ec_wire::sync::locked;
use openraft::raft::{VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use super::log::LogStore;
use super::{LogId, RaftTypes, Vote};
use crate::timing::{Pace, Timing};

/// Failed elections make the wait no longer than this.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// A longer silence of a leader that then returned was an outage, and no property of its line.
const MAX_GAP: Duration = Duration::from_millis(1500);
/// For so long after such a gap, another one is expected.
const GAP_MEMORY: Duration = Duration::from_secs(5);

/// A sign of life, and also the answer to one. Unlike a heartbeat of Raft, it waits neither for a disk nor for the
/// answer to the one before. postcard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// The term and the candidate of the sender's vote.
    pub(super) ballot: (u64, u64),
    /// The sender's applied index, if it leads and is able to.
    pub(crate) leads_at: Option<u64>,
    pub(super) pace: Pace,
}

/// A vote without the mark of whether it has won.
pub(super) fn ballot(vote: &Vote) -> (u64, u64) {
    (vote.leader_id.term, vote.leader_id.node_id)
}

pub(crate) struct Election {
    pub(crate) timing: Arc<Timing>,
    log: LogStore,
    state: Mutex<State>,
}

/// What this member waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// For a first sign of a leader.
    Started,
    /// For the next sign of this leader, which may be this member.
    Following(u64),
    /// For the result of an election, after so many without one.
    Electing { failures: u32 },
}

/// The present wait. Whatever ends or restarts it changes `since`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) phase: Phase,
    pub(super) since: Duration,
    pub(super) length: Duration,
}

struct State {
    phase: Phase,
    since: Duration,
    /// The ballot that `phase` belongs to.
    ballot: (u64, u64),
    /// The longest recent silence of the leader, and when it ended.
    gap: (Duration, Duration),
    /// A leadership that is being transferred. It never continues.
    resigned: Option<(u64, u64)>,
    /// A leadership whose last pulse said that it cannot work.
    suspended: Option<(u64, u64)>,
    stands: bool,
    /// Why this member, which leads, cannot work.
    obstacle: Option<&'static str>,
}

impl State {
    fn begin_election(&mut self, now: Duration) {
        let failures = if let Phase::Electing { failures } = self.phase { failures.saturating_add(1) } else { 0 };
        (self.phase, self.since) = (Phase::Electing { failures }, now);
    }
}

impl Election {
    pub(crate) fn new(log: LogStore) -> Arc<Self> {
        let timing = log.timing();
        let state = State {
            phase: Phase::Started,
            since: timing.now(),
            ballot: ballot(&log.position().0),
            gap: Default::default(),
            resigned: None,
            suspended: None,
            stands: true,
            obstacle: None,
        };
        Arc::new(Self { timing, log, state: Mutex::new(state) })
    }

    /// Sets whether this member stands for election. It votes in any case.
    pub(crate) fn stand(&self, stands: bool) {
        locked(&self.state).stands = stands;
    }

    /// Why this member accepts no work although it leads, if so.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        locked(&self.state).obstacle
    }

    /// The newest leader that this member has heard. openraft shows one only when its vote is on the disk, which may hang.
    pub(crate) fn leader<C: RaftTypes>(&self, metrics: &openraft::RaftMetrics<C>) -> Option<u64> {
        let state = self.state();
        match state.phase {
            Phase::Following(leader) if state.ballot > ballot(&metrics.vote) => Some(leader),
            _ => metrics.current_leader,
        }
    }

    /// Records entries or a heartbeat of the leader with this vote.
    pub(crate) fn hear(&self, leader: &Vote) {
        self.hear_ballot(ballot(leader));
    }

    /// Records that the leader with this vote has asked another member to succeed it.
    pub(crate) fn resign(&self, leader: &Vote) {
        let (mut state, leader) = (self.state(), ballot(leader));
        if state.ballot == leader && state.resigned.replace(leader) != Some(leader) {
            state.begin_election(self.timing.now());
        }
    }

    pub(crate) fn answer_pulse(&self, from: u64, pulse: Pulse) -> Pulse {
        self.timing.record_pace(from, pulse.pace);
        if pulse.leads_at.is_some() {
            self.state().suspended.take_if(|suspended| *suspended <= pulse.ballot);
            self.hear_ballot(pulse.ballot);
        } else {
            let mut state = self.state();
            if state.phase == Phase::Following(from) && state.ballot == pulse.ballot {
                state.suspended = Some(pulse.ballot);
            }
        }
        self.pulse_for(from, None)
    }

    /// Terms do not count here: a candidate with an old term learns the present one in its election.
    pub(crate) fn answer_pre_vote<C: RaftTypes>(&self, request: &VoteRequest<C>) -> VoteResponse<C> {
        let (vote, last) = self.position();
        let agrees = self.bound_by().is_none() && request.last_log_id >= last && self.timing.hung().is_none();
        VoteResponse::new(vote, last, agrees)
    }

    /// The request as openraft is to decide it, or the refusal of a member that has a leader.
    pub(crate) fn admit_vote<C: RaftTypes>(&self, request: VoteRequest<C>) -> Result<VoteRequest<C>, VoteResponse<C>> {
        let (vote, last) = self.position();
        if request.leadership_transfer_from.is_none() && matches!(self.bound_by(), Some(Phase::Following(_))) {
            return Err(VoteResponse::new(vote, last, false));
        }
        // openraft ignores its own lease if this mark names the member's present vote. The mark has no other effect.
        Ok(VoteRequest { leadership_transfer_from: Some(vote), ..request })
    }

    pub(super) fn pulse_for(&self, to: u64, leads_at: Option<u64>) -> Pulse {
        Pulse { ballot: ballot(&self.position().0), leads_at, pace: self.timing.pace_for(to) }
    }

    pub(super) fn position(&self) -> (Vote, Option<LogId>) {
        self.log.position()
    }

    pub(super) fn stands(&self) -> bool {
        self.timing.hung().is_none() && locked(&self.state).stands
    }

    pub(super) fn has_resigned(&self, leader: &Vote) -> bool {
        locked(&self.state).resigned == Some(ballot(leader))
    }

    pub(super) fn set_obstacle(&self, obstacle: Option<&'static str>) {
        locked(&self.state).obstacle = obstacle;
    }

    pub(super) fn wait(&self) -> Wait {
        let (state, timeout) = (self.state(), self.timing.settings().election_timeout);
        let length = match state.phase {
            Phase::Started => timeout,
            Phase::Following(leader) => {
                let (gap, ended) = state.gap;
                let gap = if state.since < ended + GAP_MEMORY { gap } else { Duration::ZERO };
                (timeout + self.timing.delay(leader)).max(2 * gap)
            }
            Phase::Electing { failures } => {
                let needed = timeout / 2 + 3 * self.timing.round();
                needed.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_WAIT).max(needed)
            }
        };
        Wait { phase: state.phase, since: state.since, length }
    }

    /// The phase that keeps this member from agreeing to an election. It agrees somewhat before it would begin one
    /// itself, because the members' waits differ.
    fn bound_by(&self) -> Option<Phase> {
        let Wait { phase, since, length } = self.wait();
        (phase != Phase::Started && self.timing.now() < since + length * 2 / 3).then_some(phase)
    }

    fn hear_ballot(&self, leader: (u64, u64)) {
        let (mut state, now) = (self.state(), self.timing.now());
        if leader < state.ballot || [state.resigned, state.suspended].contains(&Some(leader)) {
            return;
        }
        let (gap, phase) = (now.saturating_sub(state.since), Phase::Following(leader.1));
        if state.phase != phase {
            state.gap = Default::default();
        } else if gap <= MAX_GAP && (gap > state.gap.0 || now > state.gap.1 + GAP_MEMORY) {
            state.gap = (gap, now);
        }
        (state.phase, state.since, state.ballot) = (phase, now, leader);
    }

    /// The state, brought up to date with the log's vote.
    fn state(&self) -> MutexGuard<'_, State> {
        let (voted, now) = (ballot(&self.position().0), self.timing.now());
        let mut state = locked(&self.state);
        if voted > state.ballot {
            state.ballot = voted;
            state.begin_election(now);
        }
        // An election's time begins when this member's vote is durable.
        if matches!(state.phase, Phase::Electing { .. }) && self.log.is_saving_vote() {
            state.since = now;
        }
        state
    }
}
