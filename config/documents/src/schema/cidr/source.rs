//! The keys of `cidr.toml` that make a series from the lines of a log.

use serde::{Deserialize, Serialize};

use super::RawSeries;
use crate::location::KeyPath;
use crate::schema::Checker;
use crate::schema::values::Pattern;
use ec_wire::names;

/// Every line of the log is tried with each of them.
const MAX_PATTERNS: usize = 64;
/// Has the group `ip`, and matches no line.
const NO_LINE: &str = r"(?P<ip>\b\B)";

/// A series made from a log. A line counts once, by the first pattern that matches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSource {
    pub log: String,
    /// The first of `patterns`, for programs that know only one. It matches no line if the series has only `ready`.
    pub pattern: Pattern,
    pub ready: Option<Ready>,
    /// They match the lines to count; the group `ip` is the address.
    pub patterns: Vec<Pattern>,
    /// The zone of times that name none. Only the daemon knows whether its machine has it.
    pub timezone: Option<String>,
}

impl LogSource {
    pub fn new(log: String, ready: Option<Ready>, patterns: Vec<Pattern>, timezone: Option<String>) -> Self {
        let pattern = match patterns.first() {
            Some(first) => first.clone(),
            None => NO_LINE.parse().expect("the constant is a regular expression"),
        };
        Self { log, pattern, ready, patterns, timezone }
    }

    /// True if no pattern captures an address, so that all matching lines count together.
    pub fn counts_lines(&self) -> bool {
        self.ready.is_none() && !self.patterns.iter().any(captures_address)
    }
}

/// The patterns that the daemon has for a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ready {
    Sshd,
    /// Failed logins, attempts to relay, refused clients and the verdicts of postscreen.
    Postfix,
    PostfixSasl,
    PostfixRejects,
    PostfixPostscreen,
    Dovecot,
    Exim,
    Nginx,
    /// `Sshd`, and connections that end without an accepted key.
    SshdKeys,
}

fn captures_address(pattern: &Pattern) -> bool {
    pattern.regex().capture_names().flatten().any(|name| name == "ip")
}

pub(super) fn resolve(raw: &RawSeries, path: &KeyPath, check: &mut Checker<'_>) -> Option<LogSource> {
    if let Some(reason) = raw.log.as_deref().and_then(names::item_name_error) {
        check.refuse(&path.key("log"), reason);
    }
    let listed = raw.patterns.as_deref().unwrap_or_default();
    if listed.len() > MAX_PATTERNS {
        check.refuse(&path.key("patterns"), format!("a series has at most {MAX_PATTERNS} patterns"));
    }
    check_groups(raw, path, check);
    if raw.timezone.as_deref().is_some_and(|zone| !may_be_zone(zone)) {
        let hint = "such as \"Europe/Berlin\", \"UTC\" or \"+05:30\"";
        check.refuse_with_hint(&path.key("timezone"), "this is not the name of a time zone", hint);
    }
    let patterns: Vec<Pattern> = raw.pattern.iter().chain(listed).cloned().collect();
    let has_patterns = raw.ready.is_some() || !patterns.is_empty();
    match &raw.log {
        Some(log) if has_patterns => {
            return Some(LogSource::new(log.clone(), raw.ready, patterns, raw.timezone.clone()));
        }
        Some(_) => check.missing(path, "pattern"),
        None if has_patterns || raw.timezone.is_some() => check.missing(path, "log"),
        None => {}
    }
    None
}

/// Either all patterns of a series capture an address, or none does. The latter needs `report_only`, so that a forgotten
/// group cannot switch blocking off.
fn check_groups(raw: &RawSeries, path: &KeyPath, check: &mut Checker<'_>) {
    let mut patterns = Vec::from_iter(raw.pattern.iter().map(|pattern| (path.key("pattern"), pattern)));
    for (index, pattern) in raw.patterns.iter().flatten().take(MAX_PATTERNS).enumerate() {
        patterns.push((path.key("patterns").index(index), pattern));
    }
    let has_addresses = raw.ready.is_some() || patterns.iter().any(|(_, pattern)| captures_address(pattern));
    let only_reports = raw.alarm.as_ref().is_some_and(|alarm| alarm.report_only == Some(true) || alarm.below.is_some());
    let hint = match (has_addresses, only_reports) {
        (false, true) => return,
        (false, false) => {
            r"mark the address, for example (?P<ip>\S+), or set alarm.report_only = true to get a finding"
        }
        (true, _) => r"mark the address, for example (?P<ip>\S+)",
    };
    for (path, _) in patterns.iter().filter(|(_, pattern)| !captures_address(pattern)) {
        check.refuse_with_hint(path, "the pattern has no group named \"ip\"", hint);
    }
}

/// True for an offset, and for what has the form of a name in the time zone database.
fn may_be_zone(text: &str) -> bool {
    if let Some(offset) = text.strip_prefix(['+', '-']) {
        let is_below = |digits: &str, limit| digits.len() == 2 && digits.parse::<u8>().is_ok_and(|n| n < limit);
        return offset.split_once(':').is_some_and(|(hours, minutes)| is_below(hours, 24) && is_below(minutes, 60));
    }
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.len() <= 64
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte))
}
