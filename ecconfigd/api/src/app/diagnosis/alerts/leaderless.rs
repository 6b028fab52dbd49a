//! The alert of a cluster that can write nothing, and so cannot raise one the usual way.
//!
//! Each server that reaches no leader sends that itself, and later its end. It remembers both only while it runs.
//! Meanwhile it also repeats the alerts that it knows. Alertmanager would otherwise resolve findings that have not ended.

use std::sync::Arc;

use ecconfigd_replica::entry::AlertRecord;
use ecconfigd_replica::environment::now_ms;

use super::repeats::Repeats;
use super::{Retry, changes, conditions, next_diagnosis, send};
use crate::app::App;
use crate::app::diagnosis::findings::{Diagnosis, Tracked, codes};

pub(super) fn is_sent_directly(finding: &Tracked) -> bool {
    finding.found.kind.code == codes::NO_LEADER.code
}

/// Runs until it is dropped.
pub(super) async fn run(app: &Arc<App>) {
    let mut latest = app.findings.latest.subscribe();
    let mut alerts: Vec<AlertRecord> = Vec::new();
    let mut retry = Retry::default();
    let mut repeats = Repeats::default();
    while let Some(diagnosis) = next_diagnosis(&mut latest).await {
        let Some(webhook) = app.webhook.load_full() else { continue };
        let findings = diagnosis.findings.iter().filter(|finding| is_sent_directly(finding));
        let current = conditions::of_findings(findings, &webhook.events);
        let changes = changes(&alerts, current, &diagnosis, &webhook.events, now_ms());
        alerts.retain(|alert| !changes.ended.contains(&alert.key));
        alerts.extend(changes.raised);
        if lacks_leader(&diagnosis) {
            repeats.send_if_due(app, &webhook, &alerts).await;
        }
        let Some(alert) = alerts.iter_mut().find(|alert| !alert.is_delivered && retry.is_due()) else { continue };
        match send(app, &webhook, alert, &[]).await {
            Ok(()) => (alert.is_delivered, retry) = (true, Retry::default()),
            Err(error) => {
                tracing::warn!("an alert waits for the webhook: {error}");
                retry.failed();
            }
        }
    }
}

/// Also if that finding is silenced, or is not among the webhook's events.
fn lacks_leader(diagnosis: &Diagnosis) -> bool {
    diagnosis.findings.iter().any(|finding| is_sent_directly(finding) && finding.is_established)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::diagnosis::findings::Found;

    #[test]
    fn only_a_lasting_loss_starts_repeats() {
        let diagnosis = |kind, is_established| {
            let finding = Tracked { found: Found::new(kind, ""), since_ms: 0, is_established, silence: None };
            Diagnosis { findings: vec![finding], ..Diagnosis::default() }
        };
        assert!(lacks_leader(&diagnosis(&codes::NO_LEADER, true)));
        assert!(!lacks_leader(&diagnosis(&codes::NO_LEADER, false)));
        assert!(!lacks_leader(&diagnosis(&codes::NO_BACKUP, true)));
    }
}
