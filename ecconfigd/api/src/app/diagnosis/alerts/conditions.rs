//! Which alerts the findings of a diagnosis become.
//!
//! A finding is one alert: under its own event if it has one that the webhook wants, else as `finding`. The
//! record's message is the JSON of [`Content`], so that a later leader can send it, and its end.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::outbound::AlertEvent;
use ec_wire::diagnosis::ClusterFinding;
use ecconfigd_replica::entry::AlertRecord;
use serde::{Deserialize, Serialize};

use crate::app::diagnosis::findings::{Diagnosis, Tracked};

/// Begin the keys of alerts that have a [`Content`]. The finding's id follows.
const BEGUN: &str = "finding/";
const ENDED: &str = "finding_ended/";

/// Something that is worth an alert while it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub event: AlertEvent,
    /// The node, repository or address.
    pub subject: String,
    pub message: String,
    /// False for what is only written down, to be compared later.
    pub is_news: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Content {
    pub message: String,
    pub finding: ClusterFinding,
}

impl Content {
    pub fn of(alert: &AlertRecord) -> Option<Self> {
        let has_content = alert.key.starts_with(BEGUN) || alert.key.starts_with(ENDED);
        serde_json::from_str(&alert.message).ok().filter(|_| has_content)
    }

    fn encode(&self) -> String {
        serde_json::to_string(self).expect("texts always encode")
    }
}

/// The conditions of findings that are due, by their keys.
pub fn of_findings<'a>(
    findings: impl Iterator<Item = &'a Tracked>,
    wanted: &BTreeSet<AlertEvent>,
) -> BTreeMap<String, Condition> {
    let due = findings.filter(|finding| finding.is_established && finding.silence.is_none());
    due.filter_map(|finding| of_finding(finding, wanted)).collect()
}

fn of_finding(tracked: &Tracked, wanted: &BTreeSet<AlertEvent>) -> Option<(String, Condition)> {
    let found = &tracked.found;
    let (event, subject, message) = match found.event.clone().filter(|named| wanted.contains(&named.event)) {
        Some(named) => (named.event, named.subject, named.message),
        None if !wanted.contains(&AlertEvent::Finding) => return None,
        None => match &found.node {
            Some(node) => (AlertEvent::Finding, node.clone(), format!("{node}: {}", found.message)),
            None => (AlertEvent::Finding, found.subject.clone(), found.message.clone()),
        },
    };
    let message = Content { message, finding: tracked.api() }.encode();
    Some((format!("{BEGUN}{}", found.id()), Condition { event, subject, message, is_news: true }))
}

/// Whether an alert goes on without a condition: its finding is silenced, was replaced, or cannot be observed.
pub fn lasts(alert: &AlertRecord, diagnosis: &Diagnosis) -> bool {
    match alert.key.strip_prefix(BEGUN) {
        Some(id) => diagnosis.open.contains(id),
        None => alert.event == AlertEvent::NodeSilent.as_str() && diagnosis.unobserved.contains(&alert.subject),
    }
}

/// The finding of an alert whose beginning the receiver has, and whose end is not raised yet.
pub fn delivered_finding(alert: &AlertRecord) -> Option<ClusterFinding> {
    if !alert.is_delivered || !alert.key.starts_with(BEGUN) {
        return None;
    }
    Content::of(alert).map(|content| content.finding)
}

/// The alert that says that the finding of this one has ended.
pub fn end_of(alert: &AlertRecord, now_ms: u64) -> Option<AlertRecord> {
    let id = alert.key.strip_prefix(BEGUN)?;
    let Content { message, finding } = Content::of(alert)?;
    Some(AlertRecord {
        key: format!("{ENDED}{id}/{}", alert.time_ms),
        event: AlertEvent::FindingEnded.as_str().to_owned(),
        subject: alert.subject.clone(),
        message: Content { message: format!("ended: {message}"), finding }.encode(),
        time_ms: now_ms,
        is_delivered: false,
    })
}

/// When the finding of an alert, or of an end, was raised.
pub fn begun_ms(alert: &AlertRecord) -> u64 {
    let of_end = alert.key.strip_prefix(ENDED).and_then(|rest| rest.rsplit_once('/'));
    of_end.and_then(|(_, time_ms)| time_ms.parse().ok()).unwrap_or(alert.time_ms)
}

/// The key of the alert whose end this one is.
pub fn key_ended_by(end: &AlertRecord) -> Option<String> {
    let (id, _) = end.key.strip_prefix(ENDED)?.rsplit_once('/')?;
    Some(format!("{BEGUN}{id}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::diagnosis::findings::{Found, codes};

    #[test]
    fn finding_is_one_event_that_is_wanted() {
        let silent = Found::new(&codes::NODE_SILENT, "").on("w").sent_as(AlertEvent::NodeSilent, "w", "");
        let findings = [silent, Found::new(&codes::NO_BACKUP, "")];
        let findings = findings.map(|found| Tracked { found, since_ms: 0, is_established: true, silence: None });
        let sent = |wanted: &[AlertEvent]| {
            let conditions = of_findings(findings.iter(), &wanted.iter().copied().collect());
            conditions.iter().map(|(key, sent)| format!("{key} as {}", sent.event.as_str())).collect::<Vec<_>>()
        };
        let both = [AlertEvent::NodeSilent, AlertEvent::Finding];
        assert_eq!(sent(&both), ["finding/no-backup// as finding", "finding/node-silent/w/ as node_silent"]);
        assert_eq!(sent(&both[1..]), ["finding/no-backup// as finding", "finding/node-silent/w/ as finding"]);
        assert_eq!(sent(&both[..1]), ["finding/node-silent/w/ as node_silent"]);
    }
}
