//! What may let an offender pass, for `cidr status`, the metrics and the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cluster_api::daemons::cidr::StatusFinding;
use cluster_api::sync::locked;

use super::Service;
use crate::alarms::Usage;
use crate::log_reports::LogReport;
use crate::settings::Settings;

/// How long a full list remains a finding.
const OVERFLOW_S: i64 = 86_400;

/// The kinds of findings.
pub const CODES: [&str; 11] = [
    REFUSED,
    BLOCKS_FULL,
    WATCHED_FULL,
    FIREWALL,
    NODE_SILENT,
    LOG_UNREADABLE,
    NEVER_MATCHED,
    LINES_OLD,
    UNDELIVERED,
    BLOCKS_LOST,
    BLOCKS_UNDELIVERED,
];
pub(super) const BLOCKS_FULL: &str = "blocks-full";
pub(super) const BLOCKS_LOST: &str = "blocks-lost";
pub(super) const WATCHED_FULL: &str = "watched-full";
pub const REFUSED: &str = "configuration-refused";
pub const FIREWALL: &str = "firewall";
pub const NODE_SILENT: &str = "node-silent";
pub const LOG_UNREADABLE: &str = "log-unreadable";
pub const NEVER_MATCHED: &str = "never-matched";
pub const LINES_OLD: &str = "lines-old";
pub const UNDELIVERED: &str = "undelivered";
pub const BLOCKS_UNDELIVERED: &str = "blocks-undelivered";

/// The findings that tasks begin and end, by code and subject.
#[derive(Default)]
pub struct Problems(Mutex<BTreeMap<(&'static str, String), Problem>>);

struct Problem {
    message: String,
    since: Instant,
}

impl Problems {
    pub fn set(&self, code: &'static str, subject: &str, message: Option<String>) {
        let (mut all, key) = (locked(&self.0), (code, subject.to_owned()));
        let since = all.remove(&key).map_or_else(Instant::now, |former| former.since);
        all.extend(message.map(|message| (key, Problem { message, since })));
    }

    /// Removes all problems with a code.
    pub fn clear(&self, code: &str) {
        locked(&self.0).retain(|key, _| key.0 != code);
    }

    pub fn get(&self, code: &'static str, subject: &str) -> Option<String> {
        locked(&self.0).get(&(code, subject.to_owned())).map(|problem| problem.message.clone())
    }

    /// The subjects and messages of the problems with a code that have lasted for some time.
    pub(super) fn lasting(&self, code: &str, time: Duration) -> Vec<(String, String)> {
        let all = locked(&self.0);
        let lasting = all.iter().filter(|(key, problem)| key.0 == code && problem.since.elapsed() >= time);
        lasting.map(|((_, subject), problem)| (subject.clone(), problem.message.clone())).collect()
    }
}

impl Service {
    pub fn findings(&self) -> Vec<StatusFinding> {
        let (settings, mut found) = (self.settings(), Vec::new());
        let mut add = |code: &str, message| found.push(StatusFinding { code: code.into(), message });
        let (usage, limits) = (locked(&self.alarms).usage(), &settings.cidr.blocked);
        if self.was_list_full(&usage) {
            let (max, early, refused) = (limits.max_blocks, usage.overflow.displaced, usage.overflow.refused);
            let lost = format!("{early} blocks ended early, and {refused} were not made");
            add(BLOCKS_FULL, format!("the list was full at blocked.max_blocks = {max}: {lost}"));
        }
        if usage.is_forgetting {
            let (max, forgotten) = (limits.max_watched, usage.forgotten);
            add(
                WATCHED_FULL,
                format!("at blocked.max_watched = {max}, alarms forgot the events of {forgotten} addresses"),
            );
        }
        locked(&self.problems.0).iter().for_each(|((code, _), problem)| add(code, problem.message.clone()));
        for (series, report) in self.unmatched_series() {
            let (lines, log) = (report.found.lines, report.log);
            add(NEVER_MATCHED, format!("{series} has matched none of {lines} lines of the log {log} since the start"));
        }
        found
    }

    pub(super) fn was_list_full(&self, usage: &Usage) -> bool {
        usage.overflow.last.is_some_and(|last| self.wall_clock() - last < OVERFLOW_S)
    }

    /// The series whose patterns have matched no line.
    pub(super) fn unmatched_series(&self) -> BTreeMap<String, LogReport> {
        let rules = &self.settings().rules;
        let mut reports = self.log_reports.all(rules.iter().map(|rule| (&rule.series, &rule.log)));
        reports.retain(|series, report| report.found.matched == 0 && rules.iter().any(|rule| rule.series == *series));
        reports
    }

    /// Ends the findings about the time zones that new settings correct or remove.
    pub(super) fn forget_former_zones(&self, new: &Settings) {
        let former = self.settings();
        for (name, series) in &former.cidr.series {
            if new.cidr.series.get(name).is_none_or(|new| new.source != series.source) {
                self.problems.set(LINES_OLD, name, None);
            }
        }
    }
}
