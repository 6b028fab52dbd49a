//! How long a candidate waits for answers. Only this adapts to the network: leases, promises and the quiet time
//! come from the configuration alone.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Time;

/// More rounds of pre-votes than fit into a promise. The oldest is dropped.
const ROUNDS_REMEMBERED: usize = 16;
/// The random delay doubles at most so often, which makes it about a promise.
const MAX_DOUBLINGS: u32 = 2;

/// What this member has learned since it last knew a leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Pace {
    /// When the last rounds of pre-votes began.
    rounds: VecDeque<(u64, Time)>,
    round_trip: Duration,
    elections: u32,
}

impl Pace {
    pub(super) fn begin_round(&mut self, now: Time, round: u64) {
        if self.rounds.len() == ROUNDS_REMEMBERED {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, now));
    }

    /// Measures the answer to a pre-vote, and returns whether it counts. One to an earlier round does, unless a vote
    /// that slow could not elect anyone.
    pub(super) fn accept_answer(&mut self, now: Time, round: u64, promise: Duration) -> bool {
        let sent = self.rounds.iter().find(|(number, _)| *number == round);
        let round_trip = sent.map(|(_, at)| now.since(*at)).filter(|round_trip| *round_trip < promise);
        self.round_trip = round_trip.unwrap_or(self.round_trip);
        round_trip.is_some()
    }

    /// Counts an election, and returns how long to wait for its votes.
    pub(super) fn begin_election(&mut self, random_delay: Duration) -> Duration {
        self.rounds.clear();
        let wait = self.round_trip * 3 / 2 + random_delay * (1 << self.elections);
        self.elections = MAX_DOUBLINGS.min(self.elections + 1);
        wait
    }
}
