//! The alarms with `below`, which report that too few lines arrive.
//!
//! Invariant: an alarm is judged only after it has counted for its whole `within`. So neither a start nor a new rule
//! looks like silence.
//!
//! A node knows only the lines that have reached it. The servers' diagnosis decides whether that is all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cidr_engine::Timestamp;
use config_documents::schema::cidr::Alarm;

use super::seconds;

/// By series.
#[derive(Debug, Default)]
pub struct Minimums(BTreeMap<Arc<str>, Minimum>);

#[derive(Debug, Clone, Copy)]
struct Minimum {
    rule: Alarm,
    /// Since when its lines are counted without a gap.
    counted_since: Timestamp,
}

impl Minimums {
    /// A rule that has changed begins anew, because only as many events were kept as the former one needed.
    pub fn configure(&mut self, rules: &BTreeMap<Arc<str>, Alarm>, now: Timestamp) {
        self.0.retain(|series, minimum| rules.get(series) == Some(&minimum.rule));
        for (series, &rule) in rules.iter().filter(|(_, rule)| rule.is_minimum) {
            self.0.entry(series.clone()).or_insert(Minimum { rule, counted_since: now });
        }
    }

    /// Notes that the lines of a series could not be counted until now.
    pub fn interrupt(&mut self, series: &str, now: Timestamp) {
        if let Some(minimum) = self.0.get_mut(series) {
            minimum.counted_since = now;
        }
    }

    pub fn interrupt_all(&mut self, now: Timestamp) {
        self.0.values_mut().for_each(|minimum| minimum.counted_since = now);
    }

    /// Judges a series at once. An earlier process has found too few lines, and a restart must not end that finding.
    pub fn resume(&mut self, series: &str, now: Timestamp) {
        if let Some(minimum) = self.0.get_mut(series) {
            minimum.counted_since = now - seconds(minimum.rule.within);
        }
    }

    /// The alarms that have counted for long enough.
    pub fn due(&self, now: Timestamp) -> impl Iterator<Item = (&Arc<str>, &Alarm)> {
        let due = self.0.iter().filter(move |(_, minimum)| now - minimum.counted_since >= seconds(minimum.rule.within));
        due.map(|(series, minimum)| (series, &minimum.rule))
    }
}
