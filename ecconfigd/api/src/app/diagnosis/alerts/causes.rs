//! One closed port sends one message to a chat: which waiting alerts are sent together, and when.
//!
//! Each finding keeps its own alert in the replicated state. Only the delivery joins them, from nothing but those
//! records, so a new leader continues where the former one has stopped.
//!
//! Invariant: an alert that no message names is about a peer whose failure the receiver already knows.
//!
//! Non-goal: the other formats. Programs rely on one request for each event, and Alertmanager groups alerts itself.

use std::collections::BTreeMap;

use ec_wire::Level;
use ec_wire::diagnosis::ClusterFinding;
use ecconfigd_replica::entry::{AlertRecord, SilenceRecord};

use super::conditions::{Content, begun_ms, key_ended_by};
use crate::app::diagnosis::findings::{SAME_OUTAGE_MS, codes, is_silenced};

/// Agents report every two seconds, and each at its own time. An alert waits so long for those of the other nodes.
const GATHER_MS: u64 = 5000;

/// What is to be done with the waiting alerts now. The others wait for more alerts of their causes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// The alerts of each message. The first one is the most severe, and stands for the others.
    pub messages: Vec<Vec<AlertRecord>>,
    /// The keys of the alerts that an earlier message covers.
    pub covered: Vec<String>,
}

/// A finding that a daemon does not reach its peer, which is the subject.
struct Outage {
    daemon: &'static str,
    finding: ClusterFinding,
    begun_ms: u64,
}

impl Due {
    /// A message for each alert.
    pub fn singly(waiting: Vec<AlertRecord>) -> Self {
        Self { messages: waiting.into_iter().map(|alert| vec![alert]).collect(), covered: Vec::new() }
    }

    /// A message for the outages of each daemon, and one for each other alert, in the order of the waiting alerts.
    pub fn by_cause(
        waiting: Vec<AlertRecord>,
        delivered: &[AlertRecord],
        silences: &[SilenceRecord],
        now_ms: u64,
    ) -> Self {
        let beginnings = delivered.iter().filter(|alert| key_ended_by(alert).is_none());
        let mut lasting: Vec<Outage> = beginnings.filter_map(Outage::of).collect();
        lasting.retain(|outage| !is_silenced(&outage.finding, silences));

        let mut due = Self::default();
        let mut positions: BTreeMap<(String, &str), usize> = BTreeMap::new();
        for alert in waiting {
            let Some(outage) = Outage::of(&alert) else {
                due.messages.push(vec![alert]);
                continue;
            };
            if lasting.iter().any(|known| known.is_related_to(&outage)) {
                // A beginning says nothing new. An end waits for the last finding of its outage.
                if key_ended_by(&alert).is_none() {
                    due.covered.push(alert.key);
                }
                continue;
            }
            let position = *positions.entry((alert.event.clone(), outage.daemon)).or_insert(due.messages.len());
            match due.messages.get_mut(position) {
                Some(message) => message.push(alert),
                None => due.messages.push(vec![alert]),
            }
        }
        due.messages.retain(|alerts| !alerts.iter().all(|alert| is_gathering(alert, now_ms)));
        due.messages.iter_mut().for_each(|alerts| alerts.sort_by_cached_key(|alert| !is_error(alert)));
        due
    }
}

impl Outage {
    /// `None` for an alert about anything else.
    fn of(alert: &AlertRecord) -> Option<Self> {
        let finding = Content::of(alert)?.finding;
        let daemon = codes::by_code(&finding.code)?.peer?;
        Some(Self { daemon, finding, begun_ms: begun_ms(alert) })
    }

    /// Between two nodes, some findings begin much later, as when the first block has to be delivered. But the finding
    /// of a third node counts only if it is about as old: one node that reaches no peer must not hide their failures.
    fn is_related_to(&self, other: &Self) -> bool {
        let own = &self.finding;
        let its = &other.finding;
        let is_same_peer = own.subject == its.subject;
        let is_same_way = is_same_peer && own.node == its.node;
        let is_way_back = own.node.as_ref() == Some(&its.subject) && its.node.as_ref() == Some(&own.subject);
        let is_same_time = self.begun_ms.abs_diff(other.begun_ms) < SAME_OUTAGE_MS;
        self.daemon == other.daemon && (is_same_way || is_way_back || (is_same_peer && is_same_time))
    }
}

/// An alert from a clock that was ahead does not wait until its date.
fn is_gathering(alert: &AlertRecord, now_ms: u64) -> bool {
    now_ms.abs_diff(alert.time_ms) < GATHER_MS && Outage::of(alert).is_some()
}

fn is_error(alert: &AlertRecord) -> bool {
    Content::of(alert).is_some_and(|content| content.finding.level == Level::Bad)
}

#[cfg(test)]
mod tests {
    use config_documents::schema::outbound::AlertEvent;
    use ecconfigd_replica::entry::Selector;

    use super::*;
    use crate::app::diagnosis::alerts::conditions::{end_of, of_findings};
    use crate::app::diagnosis::findings::{Found, Tracked};

    const LATER_MS: u64 = 9_000_000;

    fn alert(id: &str, second: u64) -> AlertRecord {
        let findings = [Tracked { found: Found::of_id(id).unwrap(), since_ms: 0, is_established: true, silence: None }];
        let (key, condition) = of_findings(findings.iter(), &[AlertEvent::Finding].into()).pop_first().unwrap();
        let (subject, message) = (condition.subject, condition.message);
        AlertRecord { key, event: "finding".into(), subject, message, time_ms: second * 1000, is_delivered: false }
    }

    fn delivered(alert: &AlertRecord) -> AlertRecord {
        AlertRecord { is_delivered: true, ..alert.clone() }
    }

    fn sizes(due: &Due) -> Vec<usize> {
        due.messages.iter().map(Vec::len).collect()
    }

    #[test]
    fn closed_port_begins_and_ends_once() {
        let mut alerts = Vec::new();
        for code in ["cidr-node-silent", "blocks-undelivered", "counts-undelivered"] {
            for pair in ["a/b", "a/c", "b/a", "b/c", "c/a", "c/b"] {
                alerts.push(alert(&format!("{code}/{pair}"), 100));
            }
        }
        assert_eq!(Due::by_cause(alerts.clone(), &[], &[], 104_000), Due::default());
        assert_eq!(sizes(&Due::by_cause(alerts.clone(), &[], &[], 105_000)), [18]);

        let ends: Vec<AlertRecord> = alerts.iter().map(|alert| end_of(alert, 200_000).unwrap()).collect();
        assert_eq!(sizes(&Due::by_cause(ends, &[], &[], 300_000)), [18]);
    }

    #[test]
    fn only_the_known_outage_covers_later_findings() {
        let known = [delivered(&alert("blocks-undelivered/a/b", 100))];
        let covered = [("cidr-node-silent/a/b", 900), ("cidr-node-silent/b/a", 900), ("cidr-node-silent/c/b", 130)];
        let news = [("cidr-node-silent/a/c", 130), ("cidr-node-silent/d/b", 900), ("logd-unreachable/a/b", 130)];
        let waiting = covered.iter().chain(&news).map(|(id, second)| alert(id, *second)).collect();
        let due = Due::by_cause(waiting, &known, &[], LATER_MS);
        assert_eq!(due.covered, covered.map(|(id, _)| format!("finding/{id}")));
        assert_eq!(sizes(&due), [2, 1]);
    }

    #[test]
    fn end_waits_only_for_its_own_outage() {
        let end = end_of(&alert("logd-unreachable/m1/web7", 1000), 5_000_000).unwrap();
        let sent = |id: &str, second, silences: &[SilenceRecord]| {
            let due = Due::by_cause(vec![end.clone()], &[delivered(&alert(id, second))], silences, LATER_MS);
            assert!(due.covered.is_empty(), "no end is dropped");
            due.messages.len()
        };
        assert_eq!(sent("logd-unreachable/m2/web7", 1010, &[]), 0);
        assert_eq!(sent("logd-unreachable/m1/dmz1", 1010, &[]), 1);
        assert_eq!(sent("logd-unreachable/m2/web7", 100, &[]), 1);

        let selector = Selector { code: None, node: Some("m2".parse().unwrap()), subject: None };
        let silence = SilenceRecord { selector, until_ms: u64::MAX, reason: String::new(), by: String::new() };
        assert_eq!(sent("logd-unreachable/m2/web7", 1010, &[silence]), 1);
    }

    #[test]
    fn other_findings_are_sent_singly_at_once() {
        let ids = ["service-failing/b/nginx", "service-failing/c/nginx", "disk-low/a//boot", "disk-full/a//var"];
        let waiting = ids.map(|id| alert(id, 110)).to_vec();
        assert_eq!(sizes(&Due::by_cause(waiting, &[], &[], 110_000)), [1, 1, 1, 1]);
    }

    #[test]
    fn most_severe_finding_leads_the_message() {
        let warning = alert("cidr-node-silent/a/b", 1);
        let mut error = alert("cidr-node-silent/a/c", 2);
        let mut content = Content::of(&error).unwrap();
        content.finding.level = Level::Bad;
        error.message = serde_json::to_string(&content).unwrap();
        assert_eq!(Due::by_cause(vec![warning.clone(), error.clone()], &[], &[], 9000).messages, [[error, warning]]);
    }
}
