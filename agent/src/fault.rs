//! Points at which a test can kill the agent, besides those of the working copy (`repos::worktree::fault` has
//! the mechanism).

/// The points of a successful update, in the order in which it passes them.
pub const POINTS: &[&str] = &[
    "agent.fetched",
    "agent.staged",
    "agent.checked",
    "agent.begun",
    "agent.exchanged",
    "agent.reloaded",
    "agent.verified",
    "agent.activated",
    "agent.recorded",
];

/// The additional points of an update that is rolled back.
pub const ROLLBACK_POINTS: &[&str] =
    &["agent.failed", "agent.back-staged", "agent.back-exchanged", "agent.back-activated", "agent.given-up"];

/// The additional points of an update that installs files. The second one is passed with every file, also on
/// the way back.
pub const INSTALL_POINTS: &[&str] =
    &["agent.install-begun", "agent.installing", "agent.installed", "agent.install-recorded"];

/// The points of an agent's first start.
pub const CREATE_POINTS: &[&str] = &["agent.created"];

/// Passes the point `name`; kills the process there if a test requested it.
#[inline]
pub(crate) fn point(name: &'static str) {
    debug_assert!(
        [POINTS, ROLLBACK_POINTS, INSTALL_POINTS, CREATE_POINTS].iter().any(|points| points.contains(&name)),
        "{name} is missing in the lists"
    );
    #[cfg(test)]
    crash::pass();
    repos::worktree::fault::kill_if_requested(name);
}

/// Lets a test end a thread's work at any point, thousands of times.
#[cfg(test)]
pub(crate) mod crash {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

    thread_local! {
        static REMAINING: Cell<Option<usize>> = const { Cell::new(None) };
    }

    struct Killed;

    /// Runs `work` up to the fault point of this number. `None` if it ended there.
    pub(crate) fn after<T>(points: usize, work: impl FnOnce() -> T) -> Option<T> {
        REMAINING.set(Some(points));
        let result = catch_unwind(AssertUnwindSafe(work));
        REMAINING.set(None);
        match result {
            Ok(result) => Some(result),
            Err(cause) if cause.is::<Killed>() => None,
            Err(cause) => resume_unwind(cause),
        }
    }

    pub(super) fn pass() {
        match REMAINING.get() {
            // Without a message, unlike a panic.
            Some(0) => resume_unwind(Box::new(Killed)),
            remaining => REMAINING.set(remaining.map(|remaining| remaining - 1)),
        }
    }
}
