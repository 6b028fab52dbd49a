//! What is wrong in the cluster right now. Pure decisions; the leader collects the facts.

use std::collections::BTreeMap;

use cluster::api::{NodeReport, ReportState};
use cluster::documents::schema::outbound::AlertEvent;
use cluster::text::printable;
use ecconfigd_replica::entry::{NodeName, RepoName, RevertRecord};
use ecconfigd_replica::rollout::why_blocked;

/// Certificates are renewed after two thirds of their lifetime, so one that ends so soon was not renewed.
const CERTIFICATE_ENDS_MS: u64 = 7 * 24 * 3600 * 1000;
/// The longest reason in a message.
const REASON_CHARS: usize = 300;

/// What is known about a node.
#[derive(Debug, Clone)]
pub struct NodeFacts {
    pub name: NodeName,
    pub subcluster: RepoName,
    /// The newest report of each of its programs.
    pub reports: Vec<NodeReport>,
    /// Its agent is not heard, and there is one.
    pub is_silent: bool,
    /// The end of its newest certificate, by the wall clock.
    pub certificate_until_ms: Option<u64>,
}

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

/// The conditions by their keys. A key is the same for as long as a condition lasts, and another one when it
/// begins anew with another target or certificate.
pub fn of_nodes(nodes: &[NodeFacts], now_ms: u64) -> BTreeMap<String, Condition> {
    let mut conditions = BTreeMap::new();
    for node in nodes {
        let subject = node.name.to_string();
        let mut add = |event: AlertEvent, detail: &str, message: String| {
            let key = format!("{}/{subject}{detail}", event.as_str());
            conditions.insert(key, Condition { event, subject: subject.clone(), message, is_news: true });
        };
        for report in node.reports.iter().filter(|report| is_refusal(report)) {
            let detail = format!("/{}/{}", report.program, report.serial);
            add(AlertEvent::NodeRefused, &detail, refusal(&subject, report));
        }
        if node.is_silent {
            add(AlertEvent::NodeSilent, "", format!("the agent of {subject} is not heard"));
        }
        if let Some(until_ms) = node.certificate_until_ms.filter(|until| *until < now_ms + CERTIFICATE_ENDS_MS) {
            let left_h = until_ms.saturating_sub(now_ms) / 3_600_000;
            let message = if until_ms <= now_ms {
                format!("the certificate of {subject} has expired")
            } else {
                format!("the certificate of {subject} expires in {left_h} hours and was not renewed")
            };
            add(AlertEvent::CertificateEnds, &format!("/{until_ms}"), message);
        }
    }
    conditions
}

/// A rollout has stopped, and the cluster cannot revert its change by itself.
pub fn of_reverts(reverts: &[RevertRecord]) -> BTreeMap<String, Condition> {
    let condition = |revert: &RevertRecord| {
        let message = why_blocked(revert)?;
        let (repo, (_, upto)) = revert.ranges.first_key_value()?;
        let (event, subject) = (AlertEvent::RolloutStopped, repo.to_string());
        let key = format!("{}/{subject}/revert/{upto}", event.as_str());
        Some((key, Condition { event, subject, message, is_news: true }))
    };
    reverts.iter().filter_map(condition).collect()
}

fn is_refusal(report: &NodeReport) -> bool {
    matches!(report.state, ReportState::Refused | ReportState::Failed)
}

fn refusal(node: &str, report: &NodeReport) -> String {
    let revisions: Vec<String> =
        report.repos.iter().map(|(repo, head)| format!("r{} of {repo}", head.revision)).collect();
    let revisions = if revisions.is_empty() { format!("target {}", report.serial) } else { revisions.join(", ") };
    let what = match report.state {
        ReportState::Refused => "refuses",
        _ => "could not apply",
    };
    let reason = report.detail.trim().lines().next().map(printable).unwrap_or_default();
    let reason: String = reason.chars().take(REASON_CHARS).collect();
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    format!("{} of {node} {what} {revisions}{reason}", report.program)
}

#[cfg(test)]
mod tests {
    use ecconfigd_replica::entry::Obstacle;

    use super::*;

    fn report(program: &str, serial: u64, state: ReportState, detail: &str) -> NodeReport {
        NodeReport {
            program: program.into(),
            serial,
            repos: [("default".to_owned(), cluster::api::Head { revision: 48, commit: String::new() })].into(),
            state,
            detail: detail.into(),
            steps: Vec::new(),
            search_path: None,
            version: String::new(),
            time: None,
        }
    }

    #[test]
    fn conditions_have_keys_that_last() {
        const HOUR: u64 = 3_600_000;
        let node = |name: &str| NodeFacts {
            name: name.parse().expect("a name"),
            subcluster: "default".parse().expect("a name"),
            reports: Vec::new(),
            is_silent: false,
            certificate_until_ms: Some(1000 * HOUR),
        };
        let refusal = report("agent", 13, ReportState::Refused, "nginx -t\x1b[2J fails\nmore");
        let nodes = [
            NodeFacts { reports: vec![refusal, report("logd", 13, ReportState::Applied, "")], ..node("web1") },
            NodeFacts { is_silent: true, certificate_until_ms: None, ..node("web2") },
            NodeFacts { certificate_until_ms: Some(30 * HOUR), ..node("web3") },
            node("web4"),
        ];
        let found = of_nodes(&nodes, 10 * HOUR);
        let shown: Vec<String> = found.iter().map(|(key, one)| format!("{key}: {}", one.message)).collect();
        assert_eq!(
            shown,
            [
                "certificate_ends/web3/108000000: the certificate of web3 expires in 20 hours and was not renewed",
                "node_refused/web1/agent/13: agent of web1 refuses r48 of default: nginx -t[2J fails",
                "node_silent/web2: the agent of web2 is not heard",
            ]
        );
        assert_eq!(of_nodes(&nodes, 10 * HOUR).keys().collect::<Vec<_>>(), found.keys().collect::<Vec<_>>());
    }

    #[test]
    fn reverts_that_conflict_are_alerts() {
        let obstacle = Obstacle { why: "later commits have changed f".into(), heads: BTreeMap::new() };
        let revert = |obstacle| RevertRecord {
            ranges: [(RepoName::global(), (24, 25))].into(),
            why: "It was not confirmed.".into(),
            obstacle,
        };
        assert!(of_reverts(&[revert(None)]).is_empty());
        let found = of_reverts(&[revert(Some(obstacle))]);
        let message = &found["rollout_stopped/global/revert/25"].message;
        assert!(message.starts_with("r25 of global cannot be reverted: later commits have changed f."), "{message}");
    }
}
