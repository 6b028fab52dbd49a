//! What is wrong with a log, for the daemon's own log and for `logd logs`.
//!
//! A problem is logged once, when it begins, and once when it is over, however often its cause is tried again.
//! Possible losses have no end; they stay in `logd logs` for a day.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};

use cluster::sync::locked;

use crate::path::{now_us, rfc3339_local};

/// How long a possible loss is shown.
const LOSS_SHOWN_US: u64 = 24 * 3_600 * 1_000_000;
/// The interval at which a loss that goes on is logged.
const LOSS_LOGGED_US: u64 = 60 * 1_000_000;
/// Possible losses that are shown; the daemon's log has all.
const MAX_LOSSES: usize = 20;
/// Problems of one log, so that a directory with thousands of unreadable files is not one list of them.
const MAX_PROBLEMS: usize = 50;

#[derive(Debug, Default)]
pub struct Problems {
    log: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By what they concern.
    current: BTreeMap<String, String>,
    losses: VecDeque<Loss>,
}

#[derive(Debug)]
struct Loss {
    time_us: u64,
    /// Identifies a loss that goes on; otherwise empty.
    about: String,
    message: String,
    /// When the daemon's log had it last.
    logged_us: u64,
}

impl Problems {
    pub fn new(log: &str) -> Self {
        Self { log: log.into(), state: Mutex::default() }
    }

    /// Records a problem, and logs it if it is new. `about` identifies it.
    pub fn begin(&self, about: &str, message: impl Into<String>) {
        let message = message.into();
        let mut state = self.state();
        if state.current.get(about) == Some(&message) || state.current.len() >= MAX_PROBLEMS {
            return;
        }
        tracing::error!(log = self.log, "{message}");
        state.current.insert(about.into(), message);
    }

    /// Ends a problem, and logs that if there was one.
    pub fn end(&self, about: &str) {
        if let Some(message) = self.state().current.remove(about) {
            tracing::info!(log = self.log, "over: {message}");
        }
    }

    /// Ends the problems whose `about` begins with a prefix, and that are not in `remaining`.
    pub fn end_others(&self, prefix: &str, remaining: &[String]) {
        let is_over = |about: &&String| about.starts_with(prefix) && !remaining.contains(about);
        let over: Vec<String> = self.state().current.keys().filter(is_over).cloned().collect();
        over.iter().for_each(|about| self.end(about));
    }

    /// Removes all problems of inputs that do not run any more.
    pub fn clear(&self) {
        self.state().current.clear();
    }

    /// Records that lines may be missing.
    pub fn may_be_missing(&self, message: impl Into<String>) {
        self.may_be_missing_of("", message);
    }

    /// The same for a loss that goes on, which `about` identifies. Its newest message replaces the former one.
    pub fn may_be_missing_of(&self, about: &str, message: impl Into<String>) {
        let (message, time_us, mut state) = (message.into(), now_us(), self.state());
        let former = state.losses.iter().position(|loss| !about.is_empty() && loss.about == about);
        let logged_us = former.and_then(|at| state.losses.remove(at)).map(|former| former.logged_us);
        let logged_us = logged_us.filter(|logged_us| time_us.abs_diff(*logged_us) < LOSS_LOGGED_US);
        if logged_us.is_none() {
            tracing::warn!(log = self.log, "{message}");
        }
        state.losses.push_back(Loss { time_us, about: about.into(), message, logged_us: logged_us.unwrap_or(time_us) });
        if state.losses.len() > MAX_LOSSES {
            state.losses.pop_front();
        }
    }

    /// The number of possible losses of the last day that are shown.
    pub fn recent_losses(&self) -> usize {
        let since = now_us().saturating_sub(LOSS_SHOWN_US);
        self.state().losses.iter().filter(|loss| loss.time_us >= since).count()
    }

    /// The current problems and the possible losses of the last day.
    pub fn list(&self) -> Vec<String> {
        let state = self.state();
        let since = now_us().saturating_sub(LOSS_SHOWN_US);
        let losses = state.losses.iter().filter(|loss| loss.time_us >= since);
        let losses = losses.map(|loss| format!("{}: {}", &rfc3339_local(loss.time_us)[..19], loss.message));
        state.current.values().cloned().chain(losses).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_last_until_they_end() {
        let problems = Problems::new("a");
        problems.begin("file:/x", "cannot read /x");
        problems.begin("file:/x", "cannot read /x");
        problems.begin("file:/y", "cannot read /y");
        problems.may_be_missing("lines of /z may be missing");
        assert_eq!(problems.list().len(), 3);
        problems.end_others("file:", &["file:/y".into()]);
        assert_eq!(problems.list()[0], "cannot read /y");
        problems.end("file:/y");
        assert!(problems.list()[0].ends_with(": lines of /z may be missing"), "{:?}", problems.list());
    }
}
