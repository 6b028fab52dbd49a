//! A point in time by both clocks, and the rule by which tokens and sessions end.
//!
//! The cluster clock cannot jump, but stands still while all servers are off. The wall clock counts that time, but may
//! be wrong. So a credential is refused once either clock has reached its end, and its record is removed only by the
//! cluster clock: a wall clock that jumps ahead and returns destroys nothing.

use ec_wire::clock::is_of_the_future;

use super::TokenRecord;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// By the wall clock.
    pub time_ms: u64,
    /// By the cluster clock.
    pub clock_ms: u64,
}

impl Moment {
    /// Returns the date at which something with this end ends, or `None` if it has ended.
    ///
    /// That is its stored date, unless a clock that was ahead has given it. The cluster clock then ends it earlier.
    pub fn date_if_after(self, now: Moment) -> Option<u64> {
        if self.time_ms <= now.time_ms || self.clock_ms <= now.clock_ms {
            return None;
        }
        let latest_ms = now.time_ms.saturating_add(self.clock_ms - now.clock_ms);
        Some(if is_of_the_future(self.time_ms, latest_ms) { latest_ms } else { self.time_ms })
    }
}

impl TokenRecord {
    pub fn end(&self) -> Moment {
        Moment { time_ms: self.expires_time_ms, clock_ms: self.expires_clock_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;

    fn days(time: u64, clock: u64) -> Moment {
        Moment { time_ms: time * DAY, clock_ms: clock * DAY }
    }

    #[test]
    fn either_clock_ends_a_token() {
        let end = days(107, 7);
        assert_eq!(end.date_if_after(days(101, 1)), Some(107 * DAY));
        assert_eq!(end.date_if_after(days(106, 1)), Some(107 * DAY), "the servers were off for five days");
        assert_eq!(end.date_if_after(days(107, 1)), None);
        assert_eq!(end.date_if_after(days(50, 7)), None, "the clock was set back");
    }

    #[test]
    fn date_of_wrong_clock_is_corrected() {
        assert_eq!(days(2007, 7).date_if_after(days(101, 1)), Some(107 * DAY));
    }
}
