//! What the patterns of series found in logs, for `cidr status`: a pattern that matches and yields no address
//! would otherwise count nothing without a word, and lines in an unknown time zone would count in wrong windows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use ec_wire::sync::locked;
use serde::Serialize;

/// Characters of a quoted text.
const MAX_QUOTED_CHARS: usize = 80;
/// Hosts that a report names.
const MAX_HOSTS: usize = 10;
/// After so many lines, a series without a match is logged.
const LINES_WITHOUT_MATCH: u64 = 1_000;

/// Since the start of the daemon, for one series.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct LogReport {
    pub log: String,
    #[serde(flatten)]
    pub found: Found,
}

/// What a pattern found in some lines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Found {
    /// Lines that were read.
    pub lines: u64,
    /// Lines that the pattern matched.
    pub matched: u64,
    /// Lines among them in which the group `ip` had no address.
    pub without_address: u64,
    /// What the group had instead in the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub example: Option<String>,
    /// Lines among them that do not count, because a client of nginx may have written them.
    pub maybe_forged: u64,
    /// Lines among them that raise no alarm, because they are not known to be recent.
    pub age_unknown: u64,
    /// Old lines among them whose time zone had to be assumed.
    pub zone_assumed: u64,
    /// The first hosts that these lines name.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub zone_assumed_for: BTreeSet<String>,
    /// Lines that a ready pattern has ignored, because they came from another user than its program's.
    pub wrong_sender: u64,
    /// The user who sent the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrong_sender_example: Option<String>,
}

impl Found {
    /// Adds a line whose zone is assumed. It may name no host.
    pub fn add_assumed_zone(&mut self, host: &str) {
        self.zone_assumed += 1;
        self.add_host(host);
    }

    pub fn add_wrong_sender(&mut self, user: &str) {
        self.wrong_sender += 1;
        self.wrong_sender_example = Some(quoted(user));
    }

    fn add_host(&mut self, host: &str) {
        if !host.is_empty() && self.zone_assumed_for.len() < MAX_HOSTS && !self.zone_assumed_for.contains(host) {
            self.zone_assumed_for.insert(quoted(host));
        }
    }
}

fn quoted(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_QUOTED_CHARS).collect()
}

#[derive(Default)]
pub struct LogReports(Mutex<BTreeMap<String, LogReport>>);

impl LogReports {
    /// Adds what a batch of lines had for a series.
    pub fn add(&self, series: &str, log: &str, new: Found) {
        if new == Found::default() {
            return;
        }
        let mut reports = locked(&self.0);
        let report = reports.entry(series.to_owned()).or_default();
        if report.log != log {
            *report = LogReport { log: log.to_owned(), ..LogReport::default() };
        }
        let all = &mut report.found;
        if let Some(example) = new.example.as_deref().map(quoted) {
            if all.without_address == 0 {
                tracing::warn!(series, log, example, "the pattern matches, but its group \"ip\" has no address");
            }
            all.example = Some(example);
        }
        if new.zone_assumed > 0 && all.zone_assumed == 0 {
            tracing::warn!(
                series,
                log,
                hosts = ?new.zone_assumed_for,
                "old lines name no time zone, and none that is logged now shows it: they count in an assumed one, \
                 perhaps hours off, and raise no alarm"
            );
        }
        if let Some(user) = new.wrong_sender_example {
            if all.wrong_sender == 0 {
                tracing::warn!(
                    series,
                    log,
                    user,
                    "a line does not count, because the program does not run as its sender"
                );
            }
            all.wrong_sender_example = Some(user);
        }
        all.wrong_sender += new.wrong_sender;
        new.zone_assumed_for.iter().for_each(|host| all.add_host(host));
        all.matched += new.matched;
        if all.matched == 0 && all.lines < LINES_WITHOUT_MATCH && all.lines + new.lines >= LINES_WITHOUT_MATCH {
            tracing::warn!(series, log, "no line has matched so far; cidr test tries the patterns on a file");
        }
        all.lines += new.lines;
        all.maybe_forged += new.maybe_forged;
        all.age_unknown += new.age_unknown;
        all.without_address += new.without_address;
        all.zone_assumed += new.zone_assumed;
    }

    /// The reports, also of these series with their logs, whose patterns may have matched nothing.
    pub fn all<'a>(&self, series: impl Iterator<Item = (&'a String, &'a String)>) -> BTreeMap<String, LogReport> {
        let mut reports = locked(&self.0).clone();
        for (name, log) in series {
            reports.entry(name.clone()).or_insert_with(|| LogReport { log: log.clone(), ..LogReport::default() });
        }
        reports
    }
}
