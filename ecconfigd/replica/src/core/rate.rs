//! A rate limit for background transfers and scrubbing, so that they leave disk and network to commits.

use std::time::{Duration, Instant};

/// Holds one operation to an average rate since it began.
pub struct RateLimit {
    began: Instant,
    bytes: u64,
    bytes_per_s: u64,
}

impl RateLimit {
    pub fn new(bytes_per_s: u64) -> Self {
        Self { began: Instant::now(), bytes: 0, bytes_per_s: bytes_per_s.max(1) }
    }

    /// Counts bytes and returns how long the caller is ahead of the rate; it has to wait that long.
    pub fn spend(&mut self, bytes: u64) -> Option<Duration> {
        self.bytes += bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / self.bytes_per_s as f64);
        due.checked_sub(self.began.elapsed())
    }
}
