//! Comparing the wall clocks of two machines, and stored times with the present.
//!
//! Times are milliseconds since 1970. Nothing here reads a clock.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::units::HumanDuration;

/// Of two clocks that differ by this much, one is wrong.
pub const WRONG_MS: u64 = 60_000;
/// The code of that finding, and of an agent's symptom whose subject is the server that it has compared with.
pub const WRONG_CODE: &str = "clock-wrong";
/// The header `NAME TIME` with a server's name and clock. `Date` does not serve: hyper never sets it back.
pub const X_CLOCK: &str = "x-clock";

/// Whether a clock was ahead when it gave this time, or the present one is behind. The record's age is unknown then.
pub fn is_of_the_future(time_ms: u64, now_ms: u64) -> bool {
    time_ms.saturating_sub(now_ms) >= WRONG_MS
}

/// Returns how far another clock is at least ahead of this one, or a negative number if it is behind. The other clock
/// showed `other_ms` at some moment within `during_ms` of this one, so a slow answer is no difference.
pub fn lead_ms(other_ms: u64, during_ms: RangeInclusive<u64>) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(other_ms.saturating_sub(*during_ms.end())) - signed(during_ms.start().saturating_sub(other_ms))
}

/// Says how a clock with this lead differs from the clock of `other`.
pub fn describe_lead(lead_ms: i64, other: &str) -> String {
    let amount = coarse(Duration::from_millis(lead_ms.unsigned_abs()));
    let direction = if lead_ms < 0 { "behind" } else { "ahead of" };
    format!("its clock is {amount} {direction} that of {other}")
}

/// Rounds a duration to the unit that people would use.
pub fn coarse(duration: Duration) -> HumanDuration {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    let seconds = duration.as_secs();
    let unit = match seconds {
        0..120 => 1,
        120..7200 => MINUTE,
        7200..172_800 => HOUR,
        _ => DAY,
    };
    HumanDuration::from_secs(seconds / unit * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_answer_is_no_wrong_clock() {
        let leads = [1, 97_000, 100_001, 105_000, 108_000].map(|other_ms| lead_ms(other_ms, 100_000..=105_000));
        assert_eq!(leads, [-99_999, -3_000, 0, 0, 3_000]);
    }
}
