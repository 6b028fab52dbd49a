//! The durations of this server's syncs.

use std::collections::VecDeque;
use std::time::Duration;

/// Few, so that a disk that has become slow or fast counts as such after three syncs.
const KEPT: usize = 5;
/// A longer sync was a hang, and says nothing about the next one.
const LONGEST: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct SyncTimes {
    newest: VecDeque<Duration>,
    /// When the running syncs began, oldest first: the log's and the probe's.
    running: Vec<Duration>,
    last_end: Duration,
}

impl SyncTimes {
    pub(super) fn begin(&mut self, now: Duration) {
        self.running.push(now);
    }

    pub(super) fn end(&mut self, begun: Duration, now: Duration) {
        self.end_unmeasured(begun, now);
        self.newest.push_front(now.saturating_sub(begun));
        self.newest.truncate(KEPT);
    }

    pub(super) fn end_unmeasured(&mut self, begun: Duration, now: Duration) {
        if let Some(at) = self.running.iter().position(|running| *running == begun) {
            self.running.remove(at);
        }
        self.last_end = now;
    }

    /// The median.
    pub(crate) fn typical(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.newest.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len().checked_sub(1)? / 2).copied()
    }

    pub(crate) fn last(&self) -> Duration {
        self.newest.front().copied().unwrap_or_default()
    }

    /// How long the next sync may take.
    pub(crate) fn expected(&self) -> Duration {
        self.typical().unwrap_or_default().max(self.last()).min(LONGEST)
    }

    /// Since when no sync has run; `None` while one does.
    pub(crate) fn idle_since(&self) -> Option<Duration> {
        self.running.is_empty().then_some(self.last_end)
    }

    /// On a slow disk, a sync may have to wait for several others.
    pub(crate) fn hung(&self, now: Duration, timeout: Duration) -> Option<Duration> {
        let waited = now.saturating_sub(*self.running.first()?);
        (waited > timeout + 4 * self.typical().unwrap_or_default().min(LONGEST)).then_some(waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_disk_gets_more_time_than_fast_one() {
        let seconds = Duration::from_secs;
        let hangs_after = |syncs_s: [u64; 3]| {
            let mut times = SyncTimes::default();
            syncs_s.into_iter().for_each(|took| times.end(Duration::ZERO, seconds(took)));
            times.begin(seconds(100));
            (0..100).find(|waited| times.hung(seconds(100 + waited), seconds(3)).is_some())
        };
        assert_eq!(hangs_after([0, 0, 0]), Some(4));
        assert_eq!(hangs_after([0, 0, 60]), Some(4), "one hang does not hide the next");
        assert_eq!(hangs_after([1, 1, 1]), Some(8));
    }

    #[test]
    fn unmeasured_sync_keeps_the_typical_time() {
        let ms = Duration::from_millis;
        let mut times = SyncTimes::default();
        times.end(ms(0), ms(20));
        for begun in [1000, 2000, 3000] {
            times.begin(ms(begun));
            times.end_unmeasured(ms(begun), ms(begun + 1));
        }
        assert_eq!(times.typical(), Some(ms(20)));
        assert_eq!(times.idle_since(), Some(ms(3001)));
    }
}
