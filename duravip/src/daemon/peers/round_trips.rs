//! The round trips to all other members, for people: the protocol does not use them.
//!
//! A ping is a query without content, whose number is the time of its sending.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use duravip_core::{MemberId, Time};

const INTERVAL: Duration = Duration::from_secs(2);
/// Of the answers within this time, the fastest counts: a busy moment is no long way.
const WINDOW: Duration = Duration::from_secs(9);

#[derive(Debug, Default)]
pub struct RoundTrips {
    ping_at: Time,
    /// The member, when the answer arrived, and after how long. Bounded by WINDOW.
    answers: VecDeque<(MemberId, Time, Duration)>,
}

impl RoundTrips {
    /// The number of the next ping, if one is due.
    pub fn due(&mut self, now: Time) -> Option<u64> {
        if now < self.ping_at {
            return None;
        }
        self.ping_at = now + INTERVAL;
        self.answers.retain(|(_, at, _)| now.since(*at) < WINDOW);
        Some(now.since_start().as_micros() as u64)
    }

    pub fn answered(&mut self, now: Time, member: MemberId, number: u64) {
        self.answers.push_back((member, now, now.since(Time::from_start(Duration::from_micros(number)))));
    }

    /// Of the members that have answered lately.
    pub fn all(&self) -> BTreeMap<MemberId, Duration> {
        let mut fastest: BTreeMap<MemberId, Duration> = BTreeMap::new();
        for &(member, _, took) in &self.answers {
            fastest.entry(member).and_modify(|known| *known = took.min(*known)).or_insert(took);
        }
        fastest
    }
}
