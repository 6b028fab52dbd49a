//! One cause sends one message: which waiting alerts are sent together, and when.
//!
//! Each finding keeps its own alert in the replicated state. Only the delivery joins them, from nothing but those
//! records, so a new leader continues where the former one has stopped.
//!
//! Invariant: an alert that no message names is about a link between daemons whose failure the receiver already knows.
//!
//! Non-goal: Alertmanager, which groups alerts itself, and routes each by its labels.

use std::collections::BTreeMap;

use cluster_api::Level;
use cluster_api::diagnosis::ClusterFinding;
use ecconfigd_replica::entry::AlertRecord;

use super::conditions::{Content, delivered_finding, key_ended_by};
use crate::findings::codes;

/// Agents report every two seconds, and each at its own time. An alert waits so long for those of the other nodes.
const GATHER_MS: u64 = 5000;
/// The daemons notice a closed port within so long of each other, each with its own timeouts.
const SAME_OUTAGE_MS: u64 = 60 * 1000;

/// What the findings have in common that share a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The daemons of this name do not reach each other.
    Peers(&'static str),
    /// The disks of this node fill up. Several mounts may share their space.
    Space(String),
    /// Nodes have the same finding about one service, revision, log or series.
    Subject { code: String, subject: String },
}

/// What is to be done with the waiting alerts now. The others wait for more alerts of their causes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// The alerts of each message. The first one is the most severe, and stands for the others.
    pub messages: Vec<Vec<AlertRecord>>,
    /// The keys of the alerts that an earlier message covers.
    pub covered: Vec<String>,
}

/// A delivered alert about a missing peer, whose finding lasts.
struct KnownOutage {
    cause: Cause,
    finding: ClusterFinding,
    time_ms: u64,
}

impl Due {
    /// A message for each alert.
    pub fn singly(waiting: Vec<AlertRecord>) -> Self {
        Self { messages: waiting.into_iter().map(|alert| vec![alert]).collect(), covered: Vec::new() }
    }

    /// A message for each cause, in the order of the waiting alerts.
    pub fn by_cause(waiting: Vec<AlertRecord>, delivered: &[AlertRecord], now_ms: u64) -> Self {
        let outages: Vec<KnownOutage> = delivered.iter().filter_map(KnownOutage::of).collect();
        let mut due = Self::default();
        let mut positions: BTreeMap<(String, Cause), usize> = BTreeMap::new();
        for alert in waiting {
            let Some((cause, finding)) = cause_of(&alert) else {
                due.messages.push(vec![alert]);
                continue;
            };
            let mut known = outages.iter().filter(|outage| outage.cause == cause);
            if key_ended_by(&alert).is_some() {
                // An outage ends with its last finding.
                if known.next().is_some() {
                    continue;
                }
            } else if known.any(|outage| outage.covers(&finding, alert.time_ms)) {
                due.covered.push(alert.key);
                continue;
            }
            let position = *positions.entry((alert.event.clone(), cause)).or_insert(due.messages.len());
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

impl KnownOutage {
    fn of(alert: &AlertRecord) -> Option<Self> {
        let finding = delivered_finding(alert)?;
        let daemon = codes::by_code(&finding.code)?.peer?;
        Some(Self { cause: Cause::Peers(daemon), finding, time_ms: alert.time_ms })
    }

    /// Some findings begin much later, as when the first block has to be delivered.
    fn covers(&self, new: &ClusterFinding, time_ms: u64) -> bool {
        let known = &self.finding;
        let is_way_back = new.node.as_ref() == Some(&known.subject) && known.node.as_ref() == Some(&new.subject);
        new.subject == known.subject || is_way_back || time_ms.abs_diff(self.time_ms) < SAME_OUTAGE_MS
    }
}

/// `None` for an alert that is a cause of its own. Two silent nodes, for example, need not have the same one.
fn cause_of(alert: &AlertRecord) -> Option<(Cause, ClusterFinding)> {
    let finding = Content::of(alert)?.finding;
    let of_space = [&codes::DISK_LOW, &codes::DISK_FULL, &codes::SERVER_DISK_LOW];
    let cause = if let Some(daemon) = codes::by_code(&finding.code)?.peer {
        Cause::Peers(daemon)
    } else if of_space.iter().any(|kind| kind.code == finding.code) {
        Cause::Space(finding.node.clone()?)
    } else if finding.node.is_some() && !finding.subject.is_empty() {
        Cause::Subject { code: finding.code.clone(), subject: finding.subject.clone() }
    } else {
        return None;
    };
    Some((cause, finding))
}

/// An alert from a clock that was ahead does not wait until its date.
fn is_gathering(alert: &AlertRecord, now_ms: u64) -> bool {
    now_ms.abs_diff(alert.time_ms) < GATHER_MS && cause_of(alert).is_some()
}

fn is_error(alert: &AlertRecord) -> bool {
    Content::of(alert).is_some_and(|content| content.finding.level == Level::Bad)
}

#[cfg(test)]
mod tests {
    use cluster_documents::schema::outbound::AlertEvent;

    use super::*;
    use crate::alerts::conditions::{end_of, of_findings};
    use crate::findings::{Found, Tracked};

    fn alert(id: &str, second: u64) -> AlertRecord {
        let findings = [Tracked { found: Found::of_id(id).unwrap(), since_ms: 0, is_established: true, silence: None }];
        let (key, condition) = of_findings(findings.iter(), &[AlertEvent::Finding].into(), true).pop_first().unwrap();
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
        assert_eq!(Due::by_cause(alerts.clone(), &[], 104_000), Due::default());
        assert_eq!(sizes(&Due::by_cause(alerts.clone(), &[], 105_000)), [18]);

        let ends: Vec<AlertRecord> = alerts.iter().map(|alert| end_of(alert, 200_000).unwrap()).collect();
        assert_eq!(Due::by_cause(ends[1..].to_vec(), &[delivered(&alerts[0])], 300_000), Due::default());
        assert_eq!(sizes(&Due::by_cause(ends, &[], 300_000)), [18]);
    }

    #[test]
    fn only_the_known_outage_covers_later_findings() {
        let known = [delivered(&alert("blocks-undelivered/a/b", 100))];
        let covered = [("cidr-node-silent/c/b", 900), ("cidr-node-silent/b/a", 900), ("cidr-node-silent/c/d", 130)];
        let news = [("cidr-node-silent/a/c", 900), ("logd-unreachable/a/b", 130)];
        let waiting = covered.iter().chain(&news).map(|(id, second)| alert(id, *second)).collect();
        let due = Due::by_cause(waiting, &known, 1_000_000);
        assert_eq!(due.covered, covered.map(|(id, _)| format!("finding/{id}")));
        assert_eq!(sizes(&due), [1, 1]);
    }

    #[test]
    fn other_findings_are_never_left_out() {
        let known = [delivered(&alert("service-failing/a/nginx", 100))];
        let ids = ["service-failing/b/nginx", "node-silent/d/", "node-silent/e/", "service-failing/c/nginx"];
        let waiting = ids.iter().chain(&["service-failing/c/postfix"]).map(|id| alert(id, 110)).collect::<Vec<_>>();
        assert_eq!(sizes(&Due::by_cause(waiting.clone(), &known, 110_000)), [1, 1], "a silent node waits for nothing");
        assert_eq!(sizes(&Due::by_cause(waiting, &known, 115_000)), [2, 1, 1, 1]);
    }

    #[test]
    fn most_severe_finding_leads_the_message() {
        let waiting = vec![alert("disk-low/a//boot", 1), alert("disk-full/a//var", 2)];
        assert_eq!(Due::by_cause(waiting, &[], 9000).messages[0][0].key, "finding/disk-full/a//var");
    }
}
