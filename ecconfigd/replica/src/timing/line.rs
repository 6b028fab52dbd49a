//! The round trip to another member: a moving mean and deviation, as TCP keeps them.

use std::time::Duration;

/// A sample that comes this long after the last one has the greatest weight.
const MEMORY: Duration = Duration::from_millis(400);
/// A member that stood still has answered late, and its failure must be noticed all the same.
const MAX_ALLOWANCE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Line {
    mean: Duration,
    deviation: Duration,
    measured: Option<Duration>,
}

impl Line {
    pub(super) fn record(&mut self, took: Duration, now: Duration) {
        let Some(before) = self.measured.replace(now) else {
            self.mean = took;
            return;
        };
        // By time, because a leader measures twenty times as often as the others.
        let weight = now.saturating_sub(before).div_duration_f64(MEMORY).clamp(0.05, 0.8);
        let blend = |old: Duration, new: Duration| old.mul_f64(1.0 - weight) + new.mul_f64(weight);
        self.deviation = blend(self.deviation, self.mean.abs_diff(took));
        self.mean = blend(self.mean, took);
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.measured.map(|_| self.mean)
    }

    /// A time that few round trips exceed.
    pub(super) fn allowance(&self) -> Duration {
        (self.mean + 2 * self.deviation).min(MAX_ALLOWANCE)
    }
}
