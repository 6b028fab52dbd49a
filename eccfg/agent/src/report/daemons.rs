//! Asks the daemons of this machine what the agent reports for them: their versions, and what they have made of their
//! configuration.
//!
//! They are asked before each report, so their answers are about its working copy. An answer is asked for again until it
//! is final. Only another state makes a new report, so that a daemon's changing warnings cause no log entries.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_api::daemon_report::{self, DaemonReport, Uptake};
use cluster_api::report::Report;
use cluster_api::{ReportState, version};
use cluster_daemon::control::{self, ControlError};
use serde_json::Value;
use tokio::time::{Instant, timeout};

const DURAVIP: &str = "duravip";
/// The daemons that read the working copy.
const DAEMONS: [&str; 3] = [DURAVIP, "logd", "cidr"];
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// For so long after a report, a daemon may be about to start.
const STARTING_FOR: Duration = Duration::from_secs(10);
/// How long DuraVIP's checks may take to notice that a service works.
const NOTICING_FOR: Duration = Duration::from_secs(5);
/// How often daemons are asked that a client may be waiting for.
const SHORT_PAUSE: Duration = Duration::from_millis(400);
/// How often a daemon is asked that has failed, or is of an older release. An upgrade restarts it after the agent.
const LONG_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Daemons {
    /// The cluster version that each running daemon knows.
    versions: BTreeMap<&'static str, u32>,
    reports: BTreeMap<&'static str, DaemonReport>,
    /// When the agent's own report last changed.
    news: Option<Instant>,
    /// The daemons were not asked since.
    is_outdated: bool,
}

/// What has to change for a report to be sent again.
#[derive(PartialEq, Eq)]
pub(super) struct Summary {
    oldest_version: u32,
    states: Vec<(&'static str, Uptake)>,
}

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
        for daemon in DAEMONS {
            self.ask_version(daemon).await;
            let is_final = self.reports.get(daemon).is_some_and(|report| report.state == Uptake::InForce);
            let knows_command =
                self.versions.get(daemon).is_some_and(|its| *its >= version::Feature::Verdicts.version());
            if !knows_command || !daemon_report::DAEMONS.contains(&daemon) {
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

    async fn ask_version(&mut self, daemon: &'static str) {
        match timeout(ANSWER_TIMEOUT, control::call(daemon, "version", ())).await {
            Ok(Ok(answer)) => {
                // The first release does not say it.
                let its = answer["cluster_version"].as_u64().and_then(|its| u32::try_from(its).ok());
                self.versions.insert(daemon, its.unwrap_or(version::FIRST));
            }
            Ok(Err(ControlError::NotRunning { .. })) => {
                self.versions.remove(daemon);
            }
            // A busy daemon keeps its last known version: the cluster version cannot be lowered again.
            _ => {}
        }
    }

    /// The oldest cluster version that a program on this machine knows.
    pub(super) fn oldest_version(&self) -> u32 {
        self.versions.values().copied().fold(version::known(), u32::min)
    }

    pub(super) fn reports(&self) -> BTreeMap<String, DaemonReport> {
        self.reports.iter().map(|(daemon, report)| ((*daemon).to_owned(), report.clone())).collect()
    }

    pub(super) fn summary(&self) -> Summary {
        let states = self.reports.iter().map(|(daemon, report)| (*daemon, report.state)).collect();
        Summary { oldest_version: self.oldest_version(), states }
    }

    /// Returns how soon they have to be asked again. `None` if all answers are final.
    pub(super) fn pause(&self) -> Option<Duration> {
        let is_any = |state| self.reports.values().any(|report| report.state == state);
        if is_any(Uptake::Pending) || self.news.is_some_and(|news| news.elapsed() < STARTING_FOR) {
            return Some(SHORT_PAUSE);
        }
        (is_any(Uptake::Failed) || self.oldest_version() < version::known()).then_some(LONG_PAUSE)
    }
}

async fn ask_report(daemon: &str) -> DaemonReport {
    let answer: Option<Value> =
        timeout(ANSWER_TIMEOUT, control::call(daemon, daemon_report::COMMAND, ())).await.ok().and_then(Result::ok);
    let report = answer.and_then(|answer| serde_json::from_value(answer).ok());
    report.unwrap_or_else(|| DaemonReport::pending("it does not answer"))
}
