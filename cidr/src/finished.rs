//! The queue of finished windows between the counters and the disk.
//!
//! Counting never waits for the disk and never loses a window, so the queue itself accepts everything. Its
//! bound slows the senders instead: every input waits for free space *before* it accepts events. What a
//! window's end adds beyond the bound is limited by what was accepted before.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use tokio::sync::Notify;

use crate::counters::FinishedWindow;

/// About an hour of windows of a minute. With more of them waiting, no further events are accepted.
const MAX_WAITING_WINDOWS: usize = 64;
/// Alarms must go on while the disk is full. So three days of windows may wait then, …
const MAX_STALLED_WINDOWS: usize = 4_320;
/// … unless they have more addresses than this, which take some tens of MiB.
const MAX_STALLED_ADDRESSES: usize = 4 << 20;

/// The disk does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the disk does not keep up: too many windows wait for it; send the events again")]
pub struct Overloaded;

#[derive(Default)]
pub struct FinishedWindows {
    state: Mutex<State>,
    /// Signals the writer when a window arrives, and blocking senders when there is free space.
    changed: Condvar,
    freed: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<FinishedWindow>,
    /// Windows that the writer has taken and not written yet.
    in_progress: usize,
    /// The addresses in `waiting`.
    addresses: usize,
    /// The disk takes no windows.
    is_stalled: bool,
    is_closed: bool,
}

impl State {
    fn is_full(&self) -> bool {
        let may_grow = self.is_stalled && self.addresses <= MAX_STALLED_ADDRESSES;
        let max_windows = if may_grow { MAX_STALLED_WINDOWS } else { MAX_WAITING_WINDOWS };
        self.waiting.len() + self.in_progress > max_windows && !self.is_closed
    }
}

impl FinishedWindows {
    /// Adds windows, of which [`Self::take`] returns all or none. Called with the counters locked, so that the
    /// windows are in order.
    pub fn push(&self, windows: Vec<FinishedWindow>) {
        let mut state = locked(&self.state);
        for window in windows {
            state.addresses += window.counts.len();
            match state.waiting.back_mut() {
                // While the disk is stalled, the ends of empty windows must not fill the memory.
                Some(last) if window.counts.is_empty() => last.absorb(window),
                _ => state.waiting.push_back(window),
            }
        }
        self.changed.notify_all();
    }

    /// Accepts no more waiting senders; [`Self::take`] returns what is left, then `None`.
    pub fn close(&self) {
        locked(&self.state).is_closed = true;
        self.changed.notify_all();
        self.freed.notify_waiters();
    }

    /// Records whether the writer's last attempt has failed. Returns the former value.
    pub fn set_stalled(&self, is_stalled: bool) -> bool {
        let was_stalled = std::mem::replace(&mut locked(&self.state).is_stalled, is_stalled);
        self.changed.notify_all();
        self.freed.notify_waiters();
        was_stalled
    }

    pub fn is_closed(&self) -> bool {
        locked(&self.state).is_closed
    }

    /// Waits for windows and takes all of them. Calling it again means that they are written.
    pub fn take(&self) -> Option<Vec<FinishedWindow>> {
        let mut state = locked(&self.state);
        state.in_progress = 0;
        self.changed.notify_all();
        self.freed.notify_waiters();
        while state.waiting.is_empty() && !state.is_closed {
            state = self.changed.wait(state).unwrap_or_else(std::sync::PoisonError::into_inner);
        }
        state.in_progress = state.waiting.len();
        state.addresses = 0;
        Some(state.waiting.drain(..).collect()).filter(|windows: &Vec<_>| !windows.is_empty())
    }

    /// Waits until events may be accepted.
    pub async fn has_space(&self) {
        loop {
            // Registered before the check, so that no change in between is missed.
            let freed = self.freed.notified();
            if !locked(&self.state).is_full() {
                return;
            }
            freed.await;
        }
    }

    /// [`Self::has_space`] for threads that may block, with a timeout.
    pub fn wait_for_space(&self, timeout: Duration) -> Result<(), Overloaded> {
        let deadline = Instant::now() + timeout;
        let mut state = locked(&self.state);
        while state.is_full() {
            let left = deadline.checked_duration_since(Instant::now()).ok_or(Overloaded)?;
            state = self.changed.wait_timeout(state, left).unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cidr_engine::Address;
    use cidr_engine::live::{EventSink as _, Limits, LiveWindow};

    use super::*;
    use crate::positions::LogPositions;

    fn window(end: i64) -> FinishedWindow {
        let mut counts = LiveWindow::new(Limits::default(), 1);
        let series = counts.series(b"spam").unwrap();
        counts.add(series, Address::V4(1), 1).unwrap();
        FinishedWindow { start: end - 1, end, counts, complete_epochs: 0, positions: LogPositions::new() }
    }

    #[test]
    fn events_go_on_while_the_disk_is_full() {
        let finished = FinishedWindows::default();
        finished.push((1..=65).map(window).collect());
        assert_eq!(finished.wait_for_space(Duration::ZERO), Err(Overloaded));
        finished.set_stalled(true);
        assert_eq!(finished.wait_for_space(Duration::ZERO), Ok(()));
        finished.push((66..=4_321).map(window).collect());
        assert_eq!(finished.wait_for_space(Duration::ZERO), Err(Overloaded));
    }
}
