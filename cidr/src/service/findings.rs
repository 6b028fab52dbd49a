//! What may let an offender pass or lock a client out, for `cidr status`, the metrics and the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::daemons::cidr::StatusFinding;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::locked;

use super::Service;
use crate::alarms::{Alarms, Usage};
use crate::block_set::BlockSet;
use crate::log_reports::LogReport;
use crate::settings::Settings;

/// How long a full list remains a finding.
const OVERFLOW_S: i64 = 86_400;

/// The kinds of findings.
pub const CODES: [&str; 17] = [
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
    ADDRESSES_UNPROTECTED,
    ADDRESSES_EXEMPTED,
    PRIVATE_BLOCKED,
    NEVER_LIST_MISSING,
    LINES_MATCHED,
    LINES_MISSING,
];
pub(super) const ADDRESSES_UNPROTECTED: &str = "addresses-unprotected";
pub(super) const ADDRESSES_EXEMPTED: &str = "addresses-exempted";
const PRIVATE_BLOCKED: &str = "private-blocked";
const NEVER_LIST_MISSING: &str = "never-list-missing";
const LINES_MATCHED: &str = "lines-matched";
const LINES_MISSING: &str = "lines-missing";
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
        for Symptom { code, message, .. } in self.symptoms_of_alarms() {
            add(&code, message);
        }
        found
    }

    /// The findings that are the same in the status and in the diagnosis.
    pub(super) fn symptoms_of_alarms(&self) -> Vec<Symptom> {
        let settings = self.settings();
        let mut found = Vec::from_iter(self.private_block());
        if settings.may_block() {
            found.extend(self.large_exemptions());
        }
        for name in settings.missing_lists() {
            let message = format!("alarms only report, because the list {name} of blocked.never is missing or empty");
            found.push(Symptom::new(NEVER_LIST_MISSING, name, message));
        }
        for entry in self.with_alarms(|alarms, now| alarms.raised_rates(now)) {
            let Some(rule) = settings.rules.iter().find(|rule| rule.series == entry.series) else { continue };
            found.push(Symptom::new(LINES_MATCHED, &rule.series, format!("{} in the log {}", entry.reason, rule.log)));
        }
        for (series, alarm) in self.with_alarms(Alarms::below_minimum) {
            let Some(rule) = settings.rules.iter().find(|rule| rule.series == series) else { continue };
            let lines = if alarm.count == 1 { "no line".into() } else { format!("fewer than {} lines", alarm.count) };
            let message = format!("{series}: {lines} within {} in the log {}", alarm.within, rule.log);
            found.push(Symptom::new(LINES_MISSING, series, message));
        }
        found
    }

    /// A block made by hand is intended, and no finding.
    fn private_block(&self) -> Option<Symptom> {
        let private = BlockSet::from_iter(ec_blocks::private_networks());
        let alarms = locked(&self.alarms);
        let mut blocks =
            alarms.running(self.wall_clock()).filter(|(block, entry)| !entry.by_hand && private.covers(block));
        let (first, _) = blocks.next()?;
        let others = if blocks.next().is_some() { " and others" } else { "" };
        let message =
            format!("an alarm has blocked the private address {first}{others}; a proxy there loses all its clients");
        Some(Symptom::new(PRIVATE_BLOCKED, "", message))
    }

    pub(super) fn was_list_full(&self, usage: &Usage) -> bool {
        usage.overflow.last.is_some_and(|last| self.wall_clock() - last < OVERFLOW_S)
    }

    /// The series whose patterns have matched no line. For a series that counts lines, that is the normal state.
    pub(super) fn unmatched_series(&self) -> BTreeMap<String, LogReport> {
        let rules = &self.settings().rules;
        let mut reports = self.log_reports.all(rules.iter().map(|rule| (&rule.series, &rule.log)));
        reports.retain(|series, report| {
            report.found.matched == 0 && rules.iter().any(|rule| rule.series == *series && !rule.counts_lines)
        });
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
