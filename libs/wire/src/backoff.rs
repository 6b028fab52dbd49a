//! Exponential backoff with jitter.

use std::time::Duration;

/// Delays that double up to a limit. The jitter prevents that a thousand clients that lost the same server
/// reconnect at the same moment.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Delays begin at about `first` and double up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// Counts a failure and returns the delay after it: between half of the current step and the full step.
    pub fn next_delay(&mut self) -> Duration {
        let step = self.first.saturating_mul(1 << self.failures.min(20)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        let mut random = [0; 4];
        // If this fails, the delay only has no jitter.
        let _ = getrandom::fill(&mut random);
        step.mul_f64(0.5 + f64::from(u32::from_le_bytes(random)) / f64::from(u32::MAX) / 2.0)
    }

    /// Returns the full step that follows the last one. It has no jitter and counts nothing, for callers that must be
    /// deterministic or that decide by the length of the step.
    pub fn step_after(&self, last: Option<Duration>) -> Duration {
        last.map_or(self.first, |last| last.saturating_mul(2).min(self.max))
    }

    /// Starts again from the first delay; to be called after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// The number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

impl Default for Backoff {
    /// From 100 ms to 10 s: clients find a restarted server soon, and send few requests to one that is down
    /// for long.
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_secs(10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_to_maximum_and_resets() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for step_ms in [100, 200, 400, 800, 1000, 1000] {
            let delay_ms = backoff.next_delay().as_millis();
            assert!((step_ms / 2..=step_ms).contains(&delay_ms), "{delay_ms} is not within {step_ms}");
        }
        (0..100).for_each(|_| {
            backoff.next_delay();
        });
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(100));
    }
}
