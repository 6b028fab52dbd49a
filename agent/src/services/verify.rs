//! Repeats `verify` until its answer can be trusted.
//!
//! After a reload old processes of a service still answer for a moment, and new ones are not ready yet. So
//! neither the first success nor the first failure says anything about the new configuration: `verify` has
//! to hold for the service's `settle` without a failure, within its `timeout`.
//!
//! Meanwhile the service itself must not end ([`super::running`]). One that fails ends the wait at once: the
//! sooner the former files are back, the shorter the outage.

use std::time::{Duration, Instant};

use agent_recipes::CRASHED;
use ec_wire::StepReport;

use super::command::{CommandLine, NOT_HELD};
use super::running::{Event, Units};
use crate::stop::Stop;

/// The bounds of the pause between two runs; it is a tenth of `settle`.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The shortest `settle` with which `verify` is repeated until it succeeds.
pub(super) const NO_SETTLE: Duration = Duration::from_millis(1);

/// When the first of the runs began that have succeeded without a failure since.
#[derive(Clone, Copy)]
struct Holding {
    since: Instant,
    /// How long the service had waited for a processor until then.
    waited: Duration,
}

impl Holding {
    /// How long it has held, without the time in which the service could do nothing.
    fn time(self, now: Instant, waited: Duration) -> Duration {
        now.duration_since(self.since).saturating_sub(waited.saturating_sub(self.waited))
    }
}

/// Runs `verify` until it has held for `settle`, or until its timeout is over. With a `settle` of 0 it runs
/// once, and that counts. Returns the report of the run that decided, with the duration of all.
///
/// It has held if two runs that began `settle` apart have succeeded, and all between them. The second one may
/// take the whole timeout again: a command that is slower than half of it would fail in any case otherwise.
pub(crate) async fn hold(verify: &CommandLine, settle: Duration, mut units: Units, stop: &Stop) -> StepReport {
    let begun = Instant::now();
    if settle.is_zero() {
        return verify.run(stop).await;
    }
    let pause = (settle / 10).clamp(PAUSE.0, PAUSE.1);
    let mut holding: Option<Holding> = None;
    let mut failure: Option<StepReport> = None;
    // The later ones are compared with it.
    let _ = units.look().await;
    loop {
        let (run_begun, waited) = (Instant::now(), units.waited());
        // From here on only a busy machine delays the end, and no run may be cut off for that.
        let has_held = holding.is_some_and(|holding| run_begun.duration_since(holding.since) >= settle);
        let is_last = has_held
            && (begun.elapsed() >= verify.timeout
                || holding.is_some_and(|holding| holding.time(run_begun, waited) >= settle));
        let left = if has_held { verify.timeout } else { verify.timeout.saturating_sub(begun.elapsed()) };
        let mut report = verify.run_within(left, stop).await;
        match units.look().await {
            Event::None => {}
            Event::Restarted(unit) => report = spoiled(report, &format!("{unit} was started again after its reload")),
            Event::Failed(unit) => {
                let why = format!("{unit} has failed after its reload; `journalctl -u {unit}` may say why");
                return with_duration(spoiled(report, &why), begun);
            }
        }
        if report.ok {
            if is_last {
                return with_duration(report, begun);
            }
            holding = holding.or(Some(Holding { since: run_begun, waited }));
        } else {
            holding = None;
            // A run that has ended says more than the run that the timeout has cut off.
            if report.exit.is_some() || failure.is_none() {
                failure = Some(report.clone());
            }
            if stop.is_requested() || report.output.contains(CRASHED) {
                return with_duration(report, begun);
            }
        }
        let next = Instant::now() + pause;
        let next_is_last = holding.is_some_and(|holding| holding.time(next, units.waited()) >= settle);
        if (begun.elapsed() + pause >= verify.timeout && !next_is_last) || stop.has_expired() {
            // A machine that stays so busy is no reason to refuse an update.
            if holding.is_some_and(|holding| run_begun.duration_since(holding.since) >= settle) {
                return with_duration(report, begun);
            }
            let last = failure.unwrap_or(report);
            return with_duration(not_held(last, settle, verify.timeout), begun);
        }
        // The last run begins as soon as it counts.
        let unsettled = holding.map(|holding| settle.saturating_sub(holding.time(Instant::now(), units.waited())));
        tokio::time::sleep(unsettled.map_or(pause, |unsettled| unsettled.clamp(PAUSE.0, pause))).await;
    }
}

/// The report of a run whose answer does not count.
pub(crate) fn spoiled(report: StepReport, why: &str) -> StepReport {
    let output = format!("{}\n{why}", report.output).trim_start().to_owned();
    StepReport { ok: false, exit: None, output, ..report }
}

fn not_held(report: StepReport, settle: Duration, timeout: Duration) -> StepReport {
    let reason = match (report.ok, report.exit) {
        (false, Some(exit)) => format!("; it last failed with status {exit}"),
        _ => String::new(),
    };
    // The command's own last line stays the last one: it becomes the reason in the node's report.
    let output = format!("{NOT_HELD} for {settle:?} within {timeout:?}{reason}\n{}", report.output);
    let output = output.trim_end().to_owned();
    StepReport { ok: false, output, ..report }
}

fn with_duration(report: StepReport, begun: Instant) -> StepReport {
    StepReport { duration_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX), ..report }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::services::command::Role;

    /// Runs a script with a scratch directory as `$D`. Returns the report and the number of runs.
    async fn verify(script: &str, settle_ms: u64, timeout_ms: u64) -> (StepReport, usize) {
        let dir = tempfile::tempdir().unwrap();
        let script = format!("D={}; echo >> $D/runs; {script}", dir.path().display());
        let step = CommandLine {
            service: "web".into(),
            role: Role::Verify,
            argv: ["sh", "-c", &script].map(Into::into).to_vec(),
            arg0: None,
            env: Vec::new(),
            cwd: "/".into(),
            timeout: Duration::from_millis(timeout_ms),
            data: None,
        };
        let report = hold(&step, Duration::from_millis(settle_ms), Units::default(), &Stop::never()).await;
        (report, std::fs::read_to_string(dir.path().join("runs")).unwrap().lines().count())
    }

    #[tokio::test]
    async fn early_failure_is_outlived() {
        let (report, runs) = verify("test $(wc -l < $D/runs) -gt 3", 200, 30_000).await;
        assert!(report.ok && runs > 4 && report.duration_ms >= 200, "{runs} {report:?}");
    }

    #[tokio::test]
    async fn early_success_alone_is_a_failure() {
        let (report, _) = verify("test $(wc -l < $D/runs) -lt 3 || { echo broken; exit 22; }", 500, 1_500).await;
        assert_eq!((report.ok, report.exit), (false, Some(22)));
        assert_eq!(report.output, "did not hold for 500ms within 1.5s; it last failed with status 22\nbroken");
    }

    #[tokio::test]
    async fn crash_ends_the_wait() {
        let (report, runs) = verify(&format!("echo wiki.service {CRASHED}; exit 1"), 200, 30_000).await;
        assert_eq!((report.ok, report.exit, runs), (false, Some(1), 1));
    }

    /// The first run may have asked a process that is about to end.
    #[tokio::test]
    async fn slow_success_is_repeated_after_settle() {
        let (report, runs) = verify("sleep 0.3", 200, 500).await;
        assert_eq!((report.ok, runs), (true, 2), "{report:?}");
        let (report, runs) = verify("sleep 0.3; test $(wc -l < $D/runs) = 1", 200, 500).await;
        assert_eq!((report.ok, runs), (false, 2), "{report:?}");
    }

    #[test]
    fn time_without_a_processor_does_not_count() {
        let since = Instant::now();
        let holding = Holding { since, waited: Duration::from_secs(5) };
        let time = |seconds, waited| holding.time(since + Duration::from_secs(seconds), Duration::from_secs(waited));
        assert_eq!([time(3, 5), time(3, 7), time(3, 9)], [3, 1, 0].map(Duration::from_secs));
    }

    #[tokio::test]
    async fn without_settle_one_run_decides() {
        let (report, runs) = verify("exit 3", 0, 30_000).await;
        assert_eq!((report.ok, report.exit, runs), (false, Some(3), 1));
    }
}
