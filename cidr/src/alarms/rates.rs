//! The alarms that count lines without an address, once they have reached their thresholds. Each is a finding.
//!
//! A finding lasts for `block_for` after the threshold was last reached, so that a short burst is not missed.

use std::collections::BTreeMap;
use std::sync::Arc;

use cidr_engine::Timestamp;
use config_documents::schema::cidr::Alarm;

use super::tally::{Key, Reached};
use super::{BlockedEntry, Outcome, Raised, seconds};

/// By series.
#[derive(Debug, Default)]
pub struct Rates(BTreeMap<String, BlockedEntry>);

impl Rates {
    pub fn restore(saved: Vec<BlockedEntry>) -> Self {
        Self(saved.into_iter().map(|entry| (entry.series.clone(), entry)).collect())
    }

    /// Begins or extends a finding, and returns it if it begins. Only the nodes that have some of the lines raise it.
    pub fn raise(&mut self, (series, block): &Key, rule: &Alarm, reached: &Reached, now: Timestamp) -> Option<Raised> {
        if !reached.has_own {
            return None;
        }
        let entry = BlockedEntry {
            block: block.to_string(),
            until: now + seconds(rule.block_for),
            changed: now,
            reason: format!("{series}: {} or more lines within {}", rule.count, rule.within),
            series: series.to_string(),
            ..BlockedEntry::default()
        };
        let former = self.0.insert(series.to_string(), entry.clone());
        former.is_none_or(|former| former.until <= now).then_some(Raised { entry, outcome: Outcome::Finding })
    }

    /// Ends the findings of alarms that no longer exist, and applies a shorter `block_for` to the others.
    pub fn retain(&mut self, rules: &BTreeMap<Arc<str>, Alarm>) {
        self.0.retain(|series, entry| {
            let Some(rule) = rules.get(series.as_str()) else { return false };
            entry.until = entry.until.min(entry.changed + seconds(rule.block_for));
            rule.counts_lines && !rule.is_minimum
        });
    }

    pub fn running(&self, now: Timestamp) -> impl Iterator<Item = &BlockedEntry> {
        self.0.values().filter(move |entry| entry.until > now)
    }
}
