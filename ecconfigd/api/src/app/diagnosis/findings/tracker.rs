//! Follows findings from one diagnosis to the next: when each began, and when it has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::clock::is_of_the_future;
use ecconfigd_replica::entry::{FindingRecord, SilenceRecord};
use tokio::time::Instant;

use super::codes::{DIAGNOSIS_FAILED, Onset};
use super::replacement::replaces;
use super::{Diagnosis, Found, Tracked, Verdicts};

/// How long a server looks for a finding that it knows only from its record.
const RECORD_ENDS_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Tracker {
    open: BTreeMap<String, Open>,
    /// Ended findings whose records the leader has not removed yet, and when each was first missing.
    ended: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Open {
    node: Option<String>,
    since_ms: u64,
    first_seen: Instant,
    missing_since: Option<Instant>,
    is_recorded: bool,
    /// As this server last saw it.
    last: Option<Found>,
}

impl Tracker {
    /// Takes the verdicts of this moment, with the records of the replicated state.
    pub fn step(
        &mut self,
        verdicts: Verdicts,
        records: &[FindingRecord],
        silences: &[SilenceRecord],
        (now, now_ms): (Instant, u64),
    ) -> Diagnosis {
        let Verdicts { found, passed, unobserved, undecided, .. } = verdicts;
        let is_blind = found.iter().any(|found| found.kind.code == DIAGNOSIS_FAILED.code);
        let stands = |last: &&Found| undecided.contains(&(last.node.clone().unwrap_or_default(), last.kind.code));
        let last = self.open.values().filter(|open| open.missing_since.is_none()).filter_map(|open| open.last.as_ref());
        let present: BTreeMap<String, Found> =
            last.filter(stands).cloned().chain(found).map(|found| (found.id(), found)).collect();
        let new = |node: &Option<String>| Open {
            node: node.clone(),
            since_ms: now_ms,
            first_seen: now,
            missing_since: None,
            is_recorded: false,
            last: None,
        };

        // A record knows of the time before this server started.
        let recorded: BTreeSet<&String> = records.iter().map(|record| &record.id).collect();
        self.ended.retain(|id, _| recorded.contains(id) && !present.contains_key(id));
        for record in records.iter().filter(|record| !self.ended.contains_key(&record.id)) {
            let open = self.open.entry(record.id.clone()).or_insert_with(|| new(&record.node));
            if !is_of_the_future(record.since_ms, now_ms) {
                open.since_ms = record.since_ms;
            }
            open.is_recorded = true;
        }

        // A finding ends only on evidence.
        self.open.retain(|id, open| {
            let is_unobserved = is_blind || open.node.as_ref().is_some_and(|node| unobserved.contains(node));
            if is_unobserved || present.contains_key(id) {
                open.missing_since = None;
                return true;
            }
            // One that was not recorded was not sent either, and begins anew if it returns.
            if open.is_recorded && is_replaced(id, &present) {
                open.missing_since = None;
                open.last = None;
                return true;
            }
            let ends_after = open.last.as_ref().map_or(RECORD_ENDS_AFTER, |last| last.kind.ends_after());
            let missing_for = now.saturating_duration_since(*open.missing_since.get_or_insert(now));
            if missing_for < ends_after {
                return true;
            }
            let missing_ms = u64::try_from(missing_for.as_millis()).unwrap_or(u64::MAX);
            self.ended.insert(id.clone(), now_ms.saturating_sub(missing_ms).max(open.since_ms));
            false
        });

        let mut findings = Vec::new();
        for (id, found) in present {
            let open = self.open.entry(id).or_insert_with(|| new(&found.node));
            open.last = Some(found.clone());
            // It began while the clock was ahead, and would look new until that date.
            if is_of_the_future(open.since_ms, now_ms) {
                open.since_ms = now_ms;
            }
            let (Onset::SentAfter(wait) | Onset::ShownAfter(wait)) = found.kind.onset;
            let is_established = open.is_recorded || now >= open.first_seen + wait;
            if is_established || matches!(found.kind.onset, Onset::SentAfter(_)) {
                let silence = silences.iter().find(|silence| found.matches(&silence.selector)).cloned();
                findings.push(Tracked { found, since_ms: open.since_ms, is_established, silence });
            }
        }
        Diagnosis { findings, passed, unobserved, open: self.open.keys().cloned().collect(), ended: self.ended.clone() }
    }
}

fn is_replaced(id: &str, present: &BTreeMap<String, Found>) -> bool {
    Found::of_id(id).is_some_and(|old| present.values().any(|new| replaces(new, &old)))
}

impl Tracked {
    pub(super) fn record(&self) -> FindingRecord {
        FindingRecord { id: self.found.id(), node: self.found.node.clone(), since_ms: self.since_ms }
    }
}

#[cfg(test)]
mod tests {
    use ecconfigd_replica::entry::{DiagnosisChange, FindingDescription, FindingEpisode};

    use super::*;
    use crate::app::diagnosis::findings::codes::{
        CERTIFICATE_EXPIRED, CERTIFICATE_EXPIRING, DAEMON_DOWN, Kind, NODE_BEHIND, SERVICE_FAILING, SINK_FAILING,
        UPDATE_FAILED,
    };

    /// A leader and its replicated state.
    struct Leader {
        tracker: Tracker,
        records: Vec<FindingRecord>,
        writes: usize,
        start: Instant,
        /// What every round has beside its findings.
        gaps: Verdicts,
    }

    impl Leader {
        fn new() -> Self {
            let (tracker, records, gaps) = Default::default();
            Self { tracker, records, writes: 0, start: Instant::now(), gaps }
        }

        /// Returns the second since which each shown finding holds.
        fn at(&mut self, second: u64, kinds: &[&'static Kind]) -> Vec<u64> {
            let found = kinds.iter().map(|kind| Found::new(kind, second.to_string()).on("web1")).collect();
            let verdicts = Verdicts { found, ..self.gaps.clone() };
            let now = (self.start + Duration::from_secs(second), second * 1000);
            let diagnosis = self.tracker.step(verdicts, &self.records, &[], now);
            let lasting: Vec<_> = self.records.iter().map(described).collect();
            if let Some(DiagnosisChange::Timeline { begun, ended, .. }) = diagnosis.change_of_timeline(&lasting, now.1)
            {
                self.records.retain(|record| !ended.iter().any(|(id, _)| *id == record.id));
                self.records.extend(begun.into_iter().map(|(record, _)| record));
                self.writes += 1;
            }
            diagnosis.findings.iter().map(|finding| finding.since_ms / 1000).collect()
        }
    }

    fn described(record: &FindingRecord) -> FindingEpisode {
        let description = Some(FindingDescription { message: String::new(), revision: None });
        FindingEpisode { record: record.clone(), description, until_ms: None }
    }

    #[test]
    fn time_survives_a_gap_and_a_restart() {
        let mut leader = Leader::new();
        assert_eq!(leader.at(2, &[&SERVICE_FAILING]), [2]);
        assert!(leader.at(4, &[]).is_empty());
        assert_eq!(leader.at(6, &[&SERVICE_FAILING]), [2]);
        leader.tracker = Tracker::default();
        assert_eq!(leader.at(60, &[&SERVICE_FAILING]), [2]);
        assert_eq!(leader.writes, 1);
        leader.at(62, &[]);
        leader.at(66, &[]);
        assert_eq!(leader.records, []);
        assert_eq!(leader.at(68, &[&SERVICE_FAILING]), [68]);
    }

    #[test]
    fn finding_never_begins_in_the_future() {
        let mut leader = Leader::new();
        assert_eq!(leader.at(9000, &[&SERVICE_FAILING]), [9000]);
        assert_eq!([leader.at(2, &[&SERVICE_FAILING]), leader.at(60, &[&SERVICE_FAILING])], [[2], [2]]);
    }

    #[test]
    fn finding_of_unobserved_node_does_not_end() {
        let mut leader = Leader::new();
        leader.at(0, &[&SERVICE_FAILING]);
        leader.gaps.unobserved.insert("web1".into());
        leader.at(10, &[]);
        leader.at(900, &[]);
        assert_eq!(leader.records.len(), 1);
    }

    #[test]
    fn replaced_finding_ends_with_its_successor() {
        let mut leader = Leader::new();
        leader.at(0, &[&CERTIFICATE_EXPIRING]);
        leader.at(2, &[&CERTIFICATE_EXPIRED]);
        leader.tracker = Tracker::default();
        leader.at(60, &[&CERTIFICATE_EXPIRED]);
        assert_eq!(leader.at(900, &[&CERTIFICATE_EXPIRED]), [2], "only the successor is shown");
        assert_eq!(leader.records.len(), 2);
        leader.at(902, &[]);
        leader.at(906, &[]);
        assert_eq!(leader.records, []);
        assert_eq!(Vec::from_iter(leader.tracker.ended.into_values()), [902_000, 902_000]);
    }

    #[test]
    fn failure_stands_until_an_attempt_succeeds() {
        let mut leader = Leader::new();
        leader.at(0, &[&UPDATE_FAILED]);
        leader.gaps.defer("web1", [&UPDATE_FAILED]);
        assert_eq!([leader.at(2, &[]), leader.at(60, &[])], [[0], [0]]);
        let attempt = std::mem::take(&mut leader.gaps);
        assert!(leader.at(62, &[]).is_empty());
        leader.gaps = attempt;
        assert!(leader.at(66, &[]).is_empty() && leader.records.is_empty(), "the next update does not bring it back");
    }

    #[test]
    fn restart_of_logd_ends_no_finding() {
        let mut leader = Leader::new();
        leader.at(0, &[&SINK_FAILING]);
        leader.at(2, &[]);
        leader.at(16, &[]);
        assert_eq!((leader.at(18, &[&SINK_FAILING]), leader.writes), (vec![0], 1));
    }

    #[test]
    fn restarts_and_updates_write_nothing() {
        let mut leader = Leader::new();
        assert_eq!(leader.at(0, &[&DAEMON_DOWN, &NODE_BEHIND]), [0]);
        assert!(leader.at(2, &[&NODE_BEHIND]).is_empty());
        assert_eq!(leader.writes, 0);
        assert_eq!(leader.at(300, &[&NODE_BEHIND]), [0]);
        assert_eq!(leader.writes, 1);
    }
}
