//! Whether this server keeps up with the cluster: its disk answers, and it is not far behind the leader.
//!
//! A server that does not is not ready. If that lasts and another server works, it disconnects its watchers, so that
//! agents move to a server that has their commits.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use ec_wire::sync::locked;

use super::Core;
use crate::timing::Timing;

/// Watchers stay for so long: a short stall is not worth thousands of new connections.
const MOVE_AFTER: Duration = Duration::from_secs(3);
/// The leader's progress is noted at this interval, …
const MARK_INTERVAL: Duration = Duration::from_millis(500);
/// … up to so many times. Then the newest mark is moved, which can only make this server seem further behind.
const MAX_MARKS: usize = 4096;
/// A server that lacks more entries for two seconds is far behind, however short a time it has known of them.
const MANY_ENTRIES: u64 = 1000;

#[derive(Default)]
pub(crate) struct KeepingUp {
    /// Indexes that the leader has applied and this server has not, with the times when it learned of them.
    marks: Mutex<VecDeque<(u64, Duration)>>,
    /// The applied index, and when it was first seen.
    applied: Mutex<(u64, Duration)>,
    lagging_since: Mutex<Option<Duration>>,
    /// Why watchers are refused.
    refusal: Mutex<Option<String>>,
}

impl KeepingUp {
    /// Records the index that the leader has applied.
    pub(crate) fn mark(&self, index: u64, now: Duration) {
        let mut marks = locked(&self.marks);
        // A new leader may have applied less.
        marks.retain(|(marked, _)| *marked <= index);
        let is_full = marks.len() >= MAX_MARKS;
        match marks.back_mut() {
            Some((marked, at)) if *marked == index || now < *at + MARK_INTERVAL => {}
            Some((marked, _)) if is_full => *marked = index,
            _ => marks.push_back((index, now)),
        }
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        locked(&self.refusal).clone()
    }

    /// Whether the others have committed without this server, well into a sync that has lasted for half of the timeout.
    /// Then its disk alone stands still, and there is no reason to wait for the other half.
    fn is_overtaken(&self, applied: u64, timing: &Timing) -> bool {
        let (mut seen, now) = (locked(&self.applied), timing.now());
        if seen.0 != applied {
            *seen = (applied, now);
        }
        let waited = timing.syncs().hung(now, timing.settings().disk_timeout / 2);
        waited.is_some_and(|waited| seen.1 + waited > now + MARK_INTERVAL)
    }

    fn is_far_behind(&self, applied: u64, now: Duration, timeout: Duration) -> bool {
        let mut marks = locked(&self.marks);
        marks.retain(|(index, _)| *index > applied);
        let allowed = |index: u64| if index > applied + MANY_ENTRIES { 4 * MARK_INTERVAL } else { timeout };
        marks.iter().any(|(index, at)| now > *at + allowed(*index))
    }
}

impl Core {
    /// Why this server does not keep up, if so. Called several times a second; disconnects the watchers when it is time.
    pub(crate) fn check_keeping_up(&self) -> Option<String> {
        let (own, timing) = (&self.inner.keeping_up, self.timing());
        let (now, timeout) = (timing.now(), timing.stretch(timing.settings().lag_timeout));
        let applied = self.view().applied_index();
        let is_behind = !self.is_leader() && own.is_far_behind(applied, now, timeout);
        let why = if own.is_overtaken(applied, timing) || timing.hung().is_some() {
            Some("the disk of this server hangs: a sync does not end".to_owned())
        } else {
            is_behind.then(|| "this server is far behind the leader".to_owned())
        };
        let mut since = locked(&own.lagging_since);
        match (&why, *since) {
            (Some(why), None) => tracing::warn!("not ready: {why}"),
            (None, Some(_)) => tracing::info!("this server keeps up again"),
            _ => {}
        }
        *since = why.as_ref().map(|_| since.unwrap_or(now));
        let must_move = since.is_some_and(|since| now > since + MOVE_AFTER) && !timing.working_members().is_empty();
        let before = std::mem::replace(&mut *locked(&own.refusal), why.clone().filter(|_| must_move));
        if must_move && before.is_none() {
            self.inner.proposer.state.hub().disconnect_watchers();
        }
        why
    }

    /// Why requests that need the log are left to other servers, if so: here they would only wait.
    pub(crate) fn stuck(&self) -> Option<String> {
        self.inner.keeping_up.refusal().filter(|_| self.timing().hung().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_counts_by_time_and_by_entries() {
        let seconds = Duration::from_secs;
        let first_behind = |entries_per_s: u64, lag_s: u64| {
            let own = KeepingUp::default();
            (1..60).find(|now| {
                own.mark(now * entries_per_s, seconds(*now));
                own.is_far_behind(now.saturating_sub(lag_s) * entries_per_s, seconds(*now), seconds(10))
            })
        };
        assert_eq!(first_behind(1, 5), None);
        assert_eq!(first_behind(1, 20), Some(12));
        assert_eq!(first_behind(5000, 1), None);
        assert_eq!(first_behind(5000, 5), Some(4));
    }
}
