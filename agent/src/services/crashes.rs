//! Notices a program that crashes, and that systemd starts again. Between two crashes, it passes every probe.
//!
//! systemd counts only the restarts that it has decided itself, so a restart by a person is no crash. Nor is the restart
//! of a program that has ended without an error, as a worker does after some jobs.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use agent_core::Service;
use agent_machine::systemd::{self, endings};
use config_plan::reload::UnitReload;

/// A program is in a loop if so many probes within [`LOOP_WINDOW`] find a further crash. Several attempts at one start are fewer.
const LOOP_CRASHES: usize = 3;
const LOOP_WINDOW: Duration = Duration::from_secs(150);

/// Returns the units that have to run for a service.
pub(crate) fn units_of(service: &Service) -> Option<UnitReload> {
    let reloaded = service.unit_reload.as_ref().map(UnitReload::for_watching);
    reloaded.or_else(|| UnitReload::of_units(&service.units))
}

/// What systemd has counted for some units, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Crashes(BTreeMap<String, Counted>);

#[derive(Clone, Copy, Debug)]
struct Counted {
    restarts: u32,
    has_failed: bool,
    /// Since the count before.
    has_crashed: bool,
}

impl Crashes {
    /// Leaves out the units that run only now and then. Empty where systemd does not answer.
    pub(crate) async fn count(command: &UnitReload, earlier: Option<&Self>) -> Self {
        let units = systemd::show(command).await.unwrap_or_default();
        let mut crashes = Self::default();
        for (name, unit) in command.units.iter().zip(units).filter(|(_, unit)| !unit.is_oneshot()) {
            let restarts = unit.get("NRestarts").parse().unwrap_or_default();
            let has_failed = unit.has_failed();
            let has_crashed = match earlier.and_then(|earlier| earlier.0.get(name)) {
                None => false,
                Some(then) if has_failed && !then.has_failed => true,
                Some(then) => restarts > then.restarts && !endings::were_clean(&unit, restarts - then.restarts).await,
            };
            crashes.0.insert(name.clone(), Counted { restarts, has_failed, has_crashed });
        }
        crashes
    }

    /// Returns a unit that has crashed since the earlier count.
    pub(crate) fn crashed(&self) -> Option<&String> {
        self.0.iter().find(|(_, counted)| counted.has_crashed).map(|(name, _)| name)
    }

    /// A start by a person or by an update sets systemd's count back.
    fn was_reset_since(&self, earlier: &Self) -> bool {
        self.0.iter().any(|(name, now)| earlier.0.get(name).is_some_and(|then| now.restarts < then.restarts))
    }
}

/// The crashes that the probes of one service have found lately.
#[derive(Debug, Default)]
pub(super) struct CrashLoop {
    last: Crashes,
    /// Oldest first, each with its unit.
    found: VecDeque<(Instant, String)>,
}

impl CrashLoop {
    /// Counts for a probe. Returns the unit that is in a loop.
    pub(super) async fn find(&mut self, command: &UnitReload) -> Option<&String> {
        let counted = Crashes::count(command, Some(&self.last)).await;
        self.note(counted, Instant::now())
    }

    fn note(&mut self, counted: Crashes, now: Instant) -> Option<&String> {
        if counted.was_reset_since(&self.last) {
            self.found.clear();
        }
        self.found.extend(counted.crashed().map(|unit| (now, unit.clone())));
        self.last = counted;
        while self.found.len() > LOOP_CRASHES || self.found.front().is_some_and(|(at, _)| now - *at > LOOP_WINDOW) {
            self.found.pop_front();
        }
        if self.found.len() < LOOP_CRASHES {
            return None;
        }
        self.found.back().map(|(_, unit)| unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_crashes_are_a_loop() {
        let start = Instant::now();
        // The count of restarts at probes that are 30 seconds apart, and the probes that find a loop.
        for (counts, expected) in [
            (vec![0, 6, 12, 18, 24], vec![3, 4]),
            (vec![0, 5, 5, 5, 5], vec![]),
            (vec![0, 1, 2, 3, 0, 0], vec![3]),
            (vec![0, 1, 2, 3, 3, 3, 3, 3], vec![3, 4, 5, 6]),
        ] {
            let mut watch = CrashLoop::default();
            let mut found = Vec::new();
            let mut earlier = 0;
            for (probe, restarts) in (0..).zip(counts.clone()) {
                let counted = Counted { restarts, has_failed: false, has_crashed: restarts > earlier };
                earlier = restarts;
                let counted = Crashes([("shop".to_owned(), counted)].into());
                if watch.note(counted, start + Duration::from_secs(30 * probe)).is_some() {
                    found.push(probe);
                }
            }
            assert_eq!(found, expected, "{counts:?}");
        }
    }
}
