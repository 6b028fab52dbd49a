//! Keeps retention from deleting everything when the clock is years ahead.
//!
//! A daemon cannot tell such a clock from a machine that was off for years, least of all at its start. So it stores
//! the time at which it last applied its retention, and pauses the retention after a leap. That gives the operator
//! time to correct the clock. The pause ends by itself, because a disk would fill up otherwise.
//!
//! Non-goal: smaller errors, which look like an ordinary shutdown.

use std::path::Path;

use ec_wire::error::Chain;
use serde::{Deserialize, Serialize};

use crate::os::files;

const DAY_S: i64 = 86_400;
/// A step ahead of more than this is a leap. A clock with a mistyped year makes one.
pub const LEAP_S: i64 = 180 * DAY_S;
/// The beginning of 2026. An earlier time is certainly wrong.
const EARLIEST_S: i64 = 1_767_225_600;
const PAUSE_S: i64 = 7 * DAY_S;
/// In the daemon's data directory.
const FILE: &str = "retention-clock.json";

/// Times are seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// Up to a day old, so that the file is rarely written.
    seen_s: i64,
    /// The time to which the clock has last leapt.
    leapt_to_s: Option<i64>,
}

/// Records the present time in the data directory, and returns whether nothing may be deleted for its age. Blocks.
pub fn pauses_retention(data: &Path, now_s: i64) -> bool {
    let path = data.join(FILE);
    let stored: Option<Record> = files::read_text(&path).ok().and_then(|text| serde_json::from_str(&text).ok());
    let record = stored.map_or(Record { seen_s: now_s, leapt_to_s: None }, |stored| stored.advanced_to(now_s));
    if stored != Some(record) {
        store(&path, record);
        if record.is_paused(now_s) {
            let file = path.display();
            tracing::warn!(%file, "the clock has leapt ahead by months; nothing is deleted for its age for a week");
        }
    }
    record.is_paused(now_s)
}

fn store(path: &Path, record: Record) {
    if let Err(error) = files::write_atomic(path, &serde_json::to_vec(&record).unwrap_or_default(), 0o644) {
        tracing::warn!(error = %Chain(&error), "the time of the retention cannot be recorded");
    }
}

impl Record {
    fn advanced_to(self, now_s: i64) -> Self {
        let step_s = now_s.saturating_sub(self.seen_s);
        if step_s > LEAP_S {
            Self { seen_s: now_s, leapt_to_s: Some(now_s) }
        } else if now_s < EARLIEST_S {
            // The machine has booted in the past. The correction of that is no leap.
            self
        } else if step_s.abs() >= DAY_S {
            Self { seen_s: now_s, ..self }
        } else {
            self
        }
    }

    /// A small step back does not end the pause. The return of the clock does.
    fn is_paused(self, now_s: i64) -> bool {
        self.leapt_to_s.is_some_and(|leapt_to_s| now_s.abs_diff(leapt_to_s) < PAUSE_S.unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns those of these days at which the retention is paused.
    fn paused_days(days: &[i64]) -> Vec<i64> {
        let data = tempfile::tempdir().unwrap();
        days.iter().copied().filter(|day| pauses_retention(data.path(), EARLIEST_S + day * DAY_S)).collect()
    }

    #[test]
    fn leap_pauses_the_retention_for_a_week() {
        assert_eq!(paused_days(&[1_000, 1_035, 1_200, 1_365]), [0_i64; 0]);
        assert_eq!(paused_days(&[1_000, 2_826, 2_832, 2_833]), [2_826, 2_832]);
    }

    #[test]
    fn boot_in_the_past_pauses_nothing() {
        assert_eq!(paused_days(&[1_000, -900, 1_001, -900, 1_008]), [0_i64; 0]);
    }

    #[test]
    fn returning_clock_ends_the_pause() {
        assert_eq!(paused_days(&[1_000, 2_826, 2_825, 1_001, 2_900]), [2_826, 2_825, 2_900]);
        assert_eq!(paused_days(&[2_826, 1_000, 2_827]), [2_827], "the first start had the wrong clock");
    }
}
