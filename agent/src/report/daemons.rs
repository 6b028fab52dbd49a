//! Asks the daemons of this machine what they have made of their configuration, which the agent reports for them.
//!
//! They are asked before each report, so their answers are about its working copy. An answer is asked for again until it
//! is final. Only another state makes a new report, so that a daemon's changing warnings cause no log entries.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_daemon::control::{self, ControlError};
use ec_wire::ReportState;
use ec_wire::daemon_report::{self, DaemonReport, Uptake};
use ec_wire::report::Report;
use serde_json::Value;
use tokio::time::{Instant, timeout};

const DURAVIP: &str = "duravip";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// For so long after a report, a daemon may be about to start.
const STARTING_FOR: Duration = Duration::from_secs(10);
/// How long DuraVIP's checks may take to notice that a service works.
const NOTICING_FOR: Duration = Duration::from_secs(5);
/// How often daemons are asked that a client may be waiting for.
const SHORT_PAUSE: Duration = Duration::from_millis(400);
/// How often a daemon is asked that has failed.
const LONG_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Daemons {
    /// Has each running daemon.
    reports: BTreeMap<&'static str, DaemonReport>,
    /// When the agent's own report last changed.
    news: Option<Instant>,
    /// The daemons were not asked since.
    is_outdated: bool,
}

/// What has to change for a report to be sent again.
pub(super) type Summary = Vec<(&'static str, Uptake)>;

impl Daemons {
    /// Call it when the working copy may have changed.
    pub(super) fn expect_news(&mut self) {
        self.news = Some(Instant::now());
        self.is_outdated = true;
    }

    /// `report` is the agent's own.
    pub(super) async fn ask(&mut self, report: &Report) {
        let is_outdated = std::mem::take(&mut self.is_outdated);
        let had_failed = self.reports.get(DURAVIP).is_some_and(|report| report.state == Uptake::Failed);
        for daemon in daemon_report::DAEMONS {
            let is_final = self.reports.get(daemon).is_some_and(|report| report.state == Uptake::InEffect);
            if !self.is_running(daemon).await {
                self.reports.remove(daemon);
            } else if is_outdated || !is_final {
                self.reports.insert(daemon, ask_report(daemon).await);
            }
        }
        if !had_failed && self.may_await_service(report) {
            self.defer_failure_of_addresses();
        }
    }

    /// Whether a service may be about to work, or DuraVIP about to notice that.
    fn may_await_service(&self, report: &Report) -> bool {
        let is_updating =
            matches!(report.progress.state, ReportState::Fetched | ReportState::Checked | ReportState::Applied);
        let is_warming_up = report.probations.values().any(|probation| probation.failure.is_none());
        is_updating || is_warming_up || self.news.is_some_and(|news| news.elapsed() < NOTICING_FOR)
    }

    /// DuraVIP loads a commit before the services do. An address that waits for one of them has not failed yet.
    fn defer_failure_of_addresses(&mut self) {
        if let Some(report) = self.reports.get_mut(DURAVIP).filter(|report| report.state == Uptake::Failed) {
            report.state = Uptake::Pending;
        }
    }

    async fn is_running(&self, daemon: &str) -> bool {
        match timeout(ANSWER_TIMEOUT, control::call(daemon, "version", ())).await {
            Ok(Ok(_)) => true,
            Ok(Err(ControlError::NotRunning { .. })) => false,
            // A busy daemon keeps its last known state.
            _ => self.reports.contains_key(daemon),
        }
    }

    pub(super) fn reports(&self) -> BTreeMap<String, DaemonReport> {
        self.reports.iter().map(|(daemon, report)| ((*daemon).to_owned(), report.clone())).collect()
    }

    pub(super) fn summary(&self) -> Summary {
        self.reports.iter().map(|(daemon, report)| (*daemon, report.state)).collect()
    }

    /// Returns how soon they have to be asked again. `None` if all answers are final.
    pub(super) fn pause(&self) -> Option<Duration> {
        let is_any = |state| self.reports.values().any(|report| report.state == state);
        if is_any(Uptake::Pending) || self.news.is_some_and(|news| news.elapsed() < STARTING_FOR) {
            return Some(SHORT_PAUSE);
        }
        is_any(Uptake::Failed).then_some(LONG_PAUSE)
    }
}

async fn ask_report(daemon: &str) -> DaemonReport {
    let answer: Option<Value> =
        timeout(ANSWER_TIMEOUT, control::call(daemon, daemon_report::COMMAND, ())).await.ok().and_then(Result::ok);
    let report = answer.and_then(|answer| serde_json::from_value(answer).ok());
    report.unwrap_or_else(|| DaemonReport::pending("it does not answer"))
}
