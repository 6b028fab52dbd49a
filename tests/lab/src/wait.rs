//! Waiting for real processes: for a condition, never for a fixed time.

use std::time::{Duration, Instant};

/// Far longer than any step takes on a busy machine, so that only a hang ends at it.
pub const DEADLINE: Duration = Duration::from_secs(180);

/// Many conditions start a program. So the pause between two tries grows, and a long wait leaves the processor to others.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(300);

/// Polls `condition` until it returns a value. Panics with `what` at the [`DEADLINE`].
#[track_caller]
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    eventually_within(DEADLINE, what, condition)
}

/// The same with another deadline.
#[track_caller]
pub(crate) fn eventually_within<T>(deadline: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(begun.elapsed() < deadline, "not within {deadline:?}: {what}");
        std::thread::sleep((begun.elapsed() / 5).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}
