//! A service is on probation from an update of its files or of its `health` until that `health` has been probed. Reports
//! name it, so that `eccfg wait` and the rings see the result.
//!
//! Invariants:
//! * Only a probe counts that began after the whole update, with the service's new declaration.
//! * A probation is decided within `health_fall` or `health_rise` equal results after the warm-up. It also ends when the
//!   service has no probes any more. One with a failure lasts until the service recovers.
//!
//! Non-goal: delaying the next update. The update is accepted first, and the core takes it back if the probation fails.

use std::time::{Duration, Instant};

use agent_core::Heads;
use ec_wire::report;
use ec_wire::{ServiceHealth, ServiceState};
use serde::{Deserialize, Serialize};

/// For so long after an update, a failing service may only be warming up.
const WARM_UP: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probation {
    pub(crate) reported: report::Probation,
    /// The service was healthy before the changes.
    has_worked: bool,
    /// From when probes count. `None` until the update has ended.
    #[serde(skip)]
    pub(crate) since: Option<Instant>,
}

/// What a probe means for a probation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Undecided,
    /// The service works, or the changes are not what has broken it.
    Over,
    Broken(String),
}

impl Probation {
    pub(crate) fn new(from: Heads, has_worked: bool) -> Self {
        Self { reported: report::Probation { from, ..report::Probation::default() }, has_worked, since: None }
    }

    /// Includes a further update, after which the service gets a new chance.
    pub(crate) fn extend(&mut self, from: &Heads, to: Heads) {
        // A target may lead back, and then forward again over the same revisions.
        for (repo, first) in &mut self.reported.from {
            if let Some(older) = from.get(repo).filter(|head| head.revision < first.revision) {
                first.clone_from(older);
            }
        }
        self.reported.to = to;
        self.reported.failure = None;
        self.since = None;
    }

    pub(crate) fn is_undecided(&self) -> bool {
        self.reported.failure.is_none()
    }

    /// Judges the probe that began at `begun`. `known` is the service's state after that probe.
    pub(crate) fn verdict(&self, known: ServiceHealth, found: &ServiceState, begun: Instant) -> Verdict {
        let Some(elapsed) = self.since.and_then(|since| begun.checked_duration_since(since)) else {
            return Verdict::Undecided;
        };
        // `health_rise` and `health_fall` ask for further probes.
        if found.state != known {
            return Verdict::Undecided;
        }
        if found.state != ServiceHealth::Failing || !self.has_worked {
            return Verdict::Over;
        }
        if elapsed < WARM_UP { Verdict::Undecided } else { Verdict::Broken(found.reason.clone().unwrap_or_default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_that_returns_is_covered() {
        let at = |revision| Heads::from([("default".to_owned(), ec_wire::Head { revision, commit: String::new() })]);
        let mut probation = Probation::new(at(5), true);
        probation.extend(&at(5), at(4));
        probation.extend(&at(4), at(5));
        assert_eq!((probation.reported.from, probation.reported.to), (at(4), at(5)));
    }

    #[test]
    fn only_a_lasting_new_failure_is_broken() {
        use ServiceHealth::{Failing, Healthy};
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // The update ends at second 5.
        for (has_worked, known, found, begun, expected) in [
            (true, Healthy, Healthy, 4, Verdict::Undecided),
            (true, Healthy, Healthy, 5, Verdict::Over),
            (true, Healthy, Failing, 20, Verdict::Undecided),
            (true, Failing, Failing, 14, Verdict::Undecided),
            (true, Failing, Failing, 15, Verdict::Broken("down".into())),
            (true, Failing, Healthy, 20, Verdict::Undecided),
            (false, Failing, Failing, 5, Verdict::Over),
        ] {
            let probation = Probation { since: Some(at(5)), ..Probation::new(Heads::new(), has_worked) };
            let found = ServiceState { state: found, reason: Some("down".into()), ..ServiceState::default() };
            assert_eq!(probation.verdict(known, &found, at(begun)), expected, "{known} {found} at {begun}");
        }
    }
}
