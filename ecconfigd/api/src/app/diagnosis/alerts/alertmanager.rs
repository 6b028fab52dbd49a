//! The body for `POST /api/v2/alerts` of Prometheus Alertmanager.
//!
//! Alertmanager identifies an alert by its labels, and resolves it at `endsAt`. So a finding has the same labels from its
//! beginning to its end, and its [repeats](super::repeats) move `endsAt` forward.
//!
//! Alertmanager's templates pass labels and annotations to chats as they are, so these have no markup either.

use config_documents::schema::outbound::AlertEvent;
use ec_wire::Level;
use ecconfigd_replica::entry::rfc3339;
use serde_json::{Value, json};

use super::markup::{plain, with_commands, with_entities};
use super::notice::Notice;
use crate::app::diagnosis::findings::one_line;

/// A finding fires for so long without a repeat. That outlasts an election, and clocks that differ by minutes.
const FINDING_VALID_MS: u64 = 5 * 60 * 1000;
/// An event fires for so long. By default, Alertmanager waits up to five minutes before it notifies a receiver.
const EVENT_VALID_MS: u64 = 10 * 60 * 1000;
/// An end is noticed at least so long after the finding has vanished. Alertmanager ignores an end that is ahead of its
/// own clock.
const END_NOTICED_AFTER_MS: u64 = 3000;

pub(super) fn body(notices: &[Notice], now_ms: u64) -> Value {
    notices.iter().map(|notice| alert(notice, now_ms)).collect()
}

fn alert(notice: &Notice, now_ms: u64) -> Value {
    let (since, ends_ms) = match &notice.finding {
        Some(finding) if notice.is_end() => {
            (finding.since.clone(), notice.time_ms.saturating_sub(END_NOTICED_AFTER_MS))
        }
        Some(finding) => (finding.since.clone(), now_ms + FINDING_VALID_MS),
        None => (rfc3339(notice.time_ms), now_ms + EVENT_VALID_MS),
    };
    // Alertmanager refuses an alert that ends before it starts, as after a clock was set back. These texts sort by time.
    let starts = since.min(rfc3339(ends_ms.min(now_ms)));
    json!({
        "labels": labels(notice),
        "annotations": annotations(notice),
        "startsAt": starts,
        "endsAt": rfc3339(ends_ms),
        "generatorURL": notice.link(),
    })
}

fn labels(notice: &Notice) -> Value {
    let mut labels = json!({ "cluster": notice.cluster, "severity": severity(notice) });
    let subject = match &notice.finding {
        Some(finding) => {
            labels["alertname"] = json!(finding.code);
            if let Some(node) = &finding.node {
                labels["node"] = json!(node);
            }
            &finding.subject
        }
        None => {
            labels["alertname"] = json!(notice.event);
            // Otherwise a second event with this subject would only prolong the first one.
            labels["id"] = json!(notice.id);
            &notice.subject
        }
    };
    if !subject.is_empty() {
        labels["subject"] = json!(with_entities(subject));
    }
    labels
}

fn severity(notice: &Notice) -> &'static str {
    match &notice.finding {
        Some(finding) if finding.level == Level::Bad => "critical",
        Some(_) => "warning",
        None if notice.event == AlertEvent::RolloutStopped.as_str() => "warning",
        None => "info",
    }
}

fn annotations(notice: &Notice) -> Value {
    let description = plain(&one_line(&notice.message));
    let mut annotations = match &notice.finding {
        Some(finding) => json!({
            "summary": with_commands(&finding.title),
            "description": description,
            "remedy": with_commands(&finding.remedy),
        }),
        None => json!({ "summary": description, "description": description }),
    };
    if !notice.commits.is_empty() {
        let lines: Vec<String> = notice.commits.iter().map(|commit| plain(&commit.line())).collect();
        annotations["commit"] = json!(lines.join("\n"));
    }
    annotations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::diagnosis::alerts::notice::samples;

    #[test]
    fn finding_keeps_its_labels_until_its_end() {
        let sent = body(&samples::stopped_rollout("Tell @all"), 61_000);
        let labels =
            json!({"cluster": "prod", "severity": "critical", "alertname": "rollout-stopped", "subject": "default:r7"});
        for (alert, ends) in [(&sent[0], "1970-01-01T00:06:01.000Z"), (&sent[1], "1970-01-01T00:00:57.000Z")] {
            assert_eq!(alert["labels"], labels);
            assert_eq!(alert["startsAt"], "1970-01-01T00:00:05.000Z");
            assert_eq!(alert["endsAt"], ends);
            assert_eq!(alert["annotations"]["commit"], "r7 of default by Ann, pushed by ci: Tell @\u{200b}all");
            assert_eq!(alert["generatorURL"], "https://n1:2027/configuration/default/commit/7");
        }
    }

    #[test]
    fn event_is_an_alert_of_its_own() {
        let notice = samples::moved_address();
        let sent = alert(&notice, 6000);
        assert_eq!(sent["labels"]["alertname"], "address_moved");
        assert_eq!(sent["labels"]["id"], notice.id);
        assert_eq!(sent["endsAt"], "1970-01-01T00:10:06.000Z");
    }

    #[test]
    fn alert_never_starts_in_the_future() {
        let [begun, _] = samples::stopped_rollout("");
        assert_eq!(alert(&begun, 1000)["startsAt"], "1970-01-01T00:00:01.000Z");
    }
}
