//! What is wrong with a log, for the daemon's own log and for `logd logs`.
//!
//! A problem is logged once, when it begins, and once when it is over, however often its cause is tried again.
//! Possible losses have no end; they stay in `logd logs` for a day, and are a symptom for an hour.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;

use crate::path::{now_us, rfc3339_local};

/// How long a possible loss is shown.
const LOSS_SHOWN_US: u64 = 24 * 3_600 * 1_000_000;
/// How long a log counts as losing lines after its last loss.
pub(crate) const LOSING_FOR: Duration = Duration::from_secs(3_600);
/// The interval at which a loss that goes on is logged.
const LOSS_LOGGED_US: u64 = 60 * 1_000_000;
/// Possible losses that are shown; the daemon's log has all.
const MAX_LOSSES: usize = 20;
/// Problems of one log, so that a directory with thousands of unreadable files is not one list of them.
const MAX_PROBLEMS: usize = 50;

/// What a problem means for the lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An input does not take them.
    Input,
    /// They wait for this sink.
    SinkFails(String),
    /// This sink has refused some.
    SavedAside(String),
    /// None is known to be held up.
    Warning,
}

#[derive(Debug, Default)]
pub struct Problems {
    log: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By what they concern.
    current: BTreeMap<String, (Kind, String)>,
    losses: VecDeque<Loss>,
    losing: Option<Losing>,
}

/// Successive losses.
#[derive(Debug)]
struct Losing {
    began_us: u64,
    /// Identifies the first loss if it goes on; otherwise empty.
    about: String,
    /// The newest message of the first loss.
    message: String,
    last: Instant,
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

    /// Records a problem of an input, and logs it if it is new. `about` identifies it.
    pub fn begin(&self, about: &str, message: impl Into<String>) {
        self.begin_as(Kind::Input, about, message);
    }

    /// The same for any kind of problem.
    pub(crate) fn begin_as(&self, kind: Kind, about: &str, message: impl Into<String>) {
        let message = message.into();
        let mut state = self.state();
        let is_known = state.current.get(about).is_some_and(|(_, known)| *known == message);
        if is_known || (kind == Kind::Input && state.current.len() >= MAX_PROBLEMS) {
            return;
        }
        tracing::error!(log = self.log, "{message}");
        state.current.insert(about.into(), (kind, message));
    }

    /// Ends a problem, and logs that if there was one.
    pub fn end(&self, about: &str) {
        if let Some((_, message)) = self.state().current.remove(about) {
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
        self.state().current.retain(|_, (kind, _)| matches!(kind, Kind::SinkFails(_) | Kind::SavedAside(_)));
    }

    /// Records that lines may be missing.
    pub fn may_be_missing(&self, message: impl Into<String>) {
        self.may_be_missing_of("", message);
    }

    /// The same for a loss that goes on, which `about` identifies. Its newest message replaces the former one.
    pub fn may_be_missing_of(&self, about: &str, message: impl Into<String>) {
        let message = message.into();
        self.mark_losing_of(about, &message, Instant::now());
        self.list_loss(about, message);
    }

    /// Records a loss for the symptoms only.
    pub(crate) fn mark_losing(&self, message: &str, now: Instant) {
        self.mark_losing_of("", message, now);
    }

    fn mark_losing_of(&self, about: &str, message: &str, now: Instant) {
        let mut state = self.state();
        let recent = state.losing.take().filter(|losing| now.duration_since(losing.last) < LOSING_FOR);
        let mut losing = recent.unwrap_or_else(|| Losing {
            began_us: now_us(),
            about: about.into(),
            message: message.into(),
            last: now,
        });
        if !about.is_empty() && losing.about == about {
            losing.message = message.into();
        }
        losing.last = now;
        state.losing = Some(losing);
    }

    /// How the losses began, if the last one is recent.
    pub(crate) fn losing(&self, now: Instant) -> Option<String> {
        let state = self.state();
        let losing = state.losing.as_ref().filter(|losing| now.duration_since(losing.last) < LOSING_FOR)?;
        Some(format!("{}: {}", &rfc3339_local(losing.began_us)[..19], losing.message))
    }

    /// Records a loss for the daemon's log and `logd logs` only.
    pub(crate) fn list_loss(&self, about: &str, message: String) {
        let (time_us, mut state) = (now_us(), self.state());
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
        state.current.values().map(|(_, message)| message.clone()).chain(losses).collect()
    }

    pub(crate) fn current(&self) -> Vec<(Kind, String)> {
        self.state().current.values().cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losing_ends_an_hour_after_last_loss() {
        let (problems, start) = (Problems::new("a"), Instant::now());
        problems.mark_losing("1 line is missing", start);
        problems.mark_losing("2 lines are missing", start + LOSING_FOR / 2);
        assert!(problems.losing(start + LOSING_FOR).is_some_and(|first| first.ends_with(": 1 line is missing")));
        assert_eq!(problems.losing(start + LOSING_FOR * 3 / 2), None);
    }

    #[test]
    fn loss_that_goes_on_shows_its_total() {
        let problems = Problems::new("a");
        problems.may_be_missing_of("refused", "5 lines are missing");
        problems.may_be_missing_of("refused", "20 lines are missing");
        problems.may_be_missing("another loss");
        assert!(problems.losing(Instant::now()).is_some_and(|loss| loss.ends_with(": 20 lines are missing")));
    }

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
