//! What may let an offender pass, for `cidr status`, the metrics and the log.

use std::collections::BTreeMap;
use std::sync::Mutex;

use cluster::api::daemons::cidr::StatusFinding;
use cluster::sync::locked;

use super::Service;

/// How long a full list remains a finding.
const OVERFLOW_S: i64 = 86_400;

/// The kinds of findings.
pub const CODES: [&str; 8] =
    [REFUSED, BLOCKS_FULL, WATCHED_FULL, FIREWALL, NODE_SILENT, LOG_UNREADABLE, NEVER_MATCHED, LINES_OLD];
const BLOCKS_FULL: &str = "blocks-full";
const WATCHED_FULL: &str = "watched-full";
pub const REFUSED: &str = "configuration-refused";
pub const FIREWALL: &str = "firewall";
pub const NODE_SILENT: &str = "node-silent";
pub const LOG_UNREADABLE: &str = "log-unreadable";
pub const NEVER_MATCHED: &str = "never-matched";
pub const LINES_OLD: &str = "lines-old";

/// The findings that tasks begin and end, by code and subject.
#[derive(Default)]
pub struct Problems(Mutex<BTreeMap<(&'static str, String), String>>);

impl Problems {
    pub fn set(&self, code: &'static str, subject: &str, message: Option<String>) {
        let (mut all, key) = (locked(&self.0), (code, subject.to_owned()));
        _ = match message {
            Some(message) => all.insert(key, message),
            None => all.remove(&key),
        };
    }

    pub fn get(&self, code: &'static str, subject: &str) -> Option<String> {
        locked(&self.0).get(&(code, subject.to_owned())).cloned()
    }
}

impl Service {
    pub fn findings(&self) -> Vec<StatusFinding> {
        let (settings, mut found) = (self.settings(), Vec::new());
        let mut add = |code: &str, message| found.push(StatusFinding { code: code.into(), message });
        let (usage, limits) = (locked(&self.alarms).usage(), &settings.cidr.blocked);
        if usage.overflow.last.is_some_and(|last| self.wall_clock() - last < OVERFLOW_S) {
            let (max, early, refused) = (limits.max_blocks, usage.overflow.displaced, usage.overflow.refused);
            let lost = format!("{early} blocks ended early, and {refused} were not made");
            add(BLOCKS_FULL, format!("the list was full at blocked.max_blocks = {max}: {lost}"));
        }
        if usage.forgotten > 0 && usage.watched >= limits.max_watched as usize / 2 {
            let (max, forgotten) = (limits.max_watched, usage.forgotten);
            add(
                WATCHED_FULL,
                format!("at blocked.max_watched = {max}, alarms forgot the events of {forgotten} addresses"),
            );
        }
        locked(&self.problems.0).iter().for_each(|((code, _), message)| add(code, message.clone()));
        for (series, report) in self.log_reports.all(settings.rules.iter().map(|rule| (&rule.series, &rule.log))) {
            if report.found.matched == 0 && settings.rules.iter().any(|rule| rule.series == series) {
                let (lines, log) = (report.found.lines, report.log);
                add(
                    NEVER_MATCHED,
                    format!("{series} has matched none of {lines} lines of the log {log} since the start"),
                );
            }
        }
        found
    }
}
