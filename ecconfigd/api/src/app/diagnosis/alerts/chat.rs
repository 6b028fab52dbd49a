//! The default body of an alert, which programs read by `type` and `data`, and chats by `text` and `attachments`.
//!
//! ```text
//! {"type":"node_silent","timestamp":"…","data":{"cluster":"…","subject":"web1","message":"…","finding":{…},"others":[…]},
//!  "text":"…","attachments":[{"color":"…","fallback":"…","text":"…","mrkdwn_in":["text"]}]}
//! ```
//!
//! Invariant: there is always an attachment. Mattermost takes `type` for the type of its post and refuses ours, unless
//! the body has one.

use ec_wire::Level;
use ec_wire::diagnosis::ClusterFinding;
use ecconfigd_replica::entry::rfc3339;
use serde_json::{Value, json};

use super::markup::{plain, with_commands};
use super::notice::Notice;
use crate::app::diagnosis::findings::one_line;

const RED: &str = "#c62828";
const YELLOW: &str = "#f9a825";
const GREEN: &str = "#2e7d32";
const GREY: &str = "#757575";
/// The further findings of a cause whose messages the text has. The others are counted.
const MAX_QUOTED: usize = 5;

pub(super) fn body(notice: &Notice) -> Value {
    let mut data = json!({ "cluster": notice.cluster, "subject": notice.subject, "message": notice.message });
    if let Some(finding) = &notice.finding {
        data["finding"] = json!(finding);
    }
    if !notice.others.is_empty() {
        data["others"] = notice.others.iter().map(|other| identity(&other.finding)).collect();
    }
    json!({
        "type": notice.event,
        "timestamp": rfc3339(notice.time_ms),
        "data": data,
        "text": text(notice),
        "attachments": [attachment(notice)],
    })
}

/// Without the texts, which hundreds of nodes would repeat.
fn identity(finding: &ClusterFinding) -> Value {
    json!({ "code": finding.code, "node": finding.node, "subject": finding.subject })
}

/// The finding, its facts, the other findings of its cause, its commits and the link, each on a line.
fn text(notice: &Notice) -> String {
    let mut lines = vec![headline(notice)];
    if notice.finding.is_some() {
        lines.push(plain(&one_line(&notice.message)));
    }
    lines.extend(notice.others.iter().take(MAX_QUOTED).map(|other| plain(&one_line(&other.message))));
    if notice.others.len() > MAX_QUOTED {
        lines.push(format!("and {} more", notice.others.len() - MAX_QUOTED));
    }
    lines.extend(notice.commits.iter().map(|commit| plain(&commit.line())));
    lines.push(notice.link());
    lines.join("\n")
}

fn headline(notice: &Notice) -> String {
    let cluster = plain(&notice.cluster);
    match &notice.finding {
        Some(finding) => {
            format!("[{cluster}] {}: {} ({})", state(notice).0, with_commands(&finding.title), finding.code)
        }
        None => format!("[{cluster}] {}", plain(&one_line(&notice.message))),
    }
}

/// The remedy of a finding that has begun, and otherwise the time.
fn attachment(notice: &Notice) -> Value {
    let text = match &notice.finding {
        Some(finding) if notice.is_end() => format!("It began at {}.", finding.since),
        Some(finding) => with_commands(&finding.remedy),
        None => format!("Noticed at {}.", rfc3339(notice.time_ms)),
    };
    json!({ "color": state(notice).1, "fallback": headline(notice), "text": text, "mrkdwn_in": ["text"] })
}

/// A word and a colour.
fn state(notice: &Notice) -> (&'static str, &'static str) {
    match &notice.finding {
        None => ("Event", GREY),
        Some(_) if notice.is_end() => ("Ended", GREEN),
        Some(finding) if finding.level == Level::Bad => ("Error", RED),
        Some(_) => ("Warning", YELLOW),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::diagnosis::alerts::conditions::Content;
    use crate::app::diagnosis::alerts::notice::samples;

    #[test]
    fn text_has_finding_commit_and_link() {
        let [begun, ended] = samples::stopped_rollout("Raise the workers");
        let expected = "[prod] Error: A rollout has stopped, and services are pinned to an earlier revision (rollout-stopped)\n\
                        r7 of default has stopped\n\
                        r7 of default by Ann, pushed by ci: Raise the workers\n\
                        https://n1:2027/configuration/default/commit/7";
        assert_eq!(body(&begun)["text"], expected);
        assert!(attachment(&begun)["text"].as_str().is_some_and(|text| text.contains("Commit a fix")));
        assert!(text(&ended).starts_with("[prod] Ended: A rollout has stopped"), "{}", text(&ended));
    }

    #[test]
    fn message_names_the_others_of_its_cause() {
        let [mut notice, _] = samples::stopped_rollout("");
        for number in 1..=7 {
            let finding = ClusterFinding { node: Some(format!("web{number}")), ..notice.finding.clone().unwrap() };
            notice.others.push(Content { message: format!("web{number}: it fails"), finding });
        }
        assert!(text(&notice).contains("\nweb4: it fails\nweb5: it fails\nand 2 more\n"), "{}", text(&notice));
        let last = json!({"code": "rollout-stopped", "node": "web7", "subject": "default:r7"});
        assert_eq!(body(&notice)["data"]["others"][6], last);
    }

    #[test]
    fn event_keeps_its_fields_and_has_an_attachment() {
        let body = body(&samples::moved_address());
        let message = "10.0.0.1 has moved from lb1 to lb2";
        assert_eq!(body["type"], "address_moved");
        assert_eq!(body["timestamp"], "1970-01-01T00:00:05.000Z");
        assert_eq!(body["data"], json!({"cluster": "prod", "subject": "10.0.0.1", "message": message}));
        assert_eq!(body["text"], format!("[prod] {message}\nhttps://n1:2027/"));
        assert_eq!(body["attachments"][0]["text"], "Noticed at 1970-01-01T00:00:05.000Z.");
    }

    #[test]
    fn title_of_a_commit_mentions_no_channel() {
        let [begun, _] = samples::stopped_rollout("<!channel> @all");
        assert!(text(&begun).contains(": &lt;!channel&gt; @\u{200b}all\n"), "{}", text(&begun));
    }
}
