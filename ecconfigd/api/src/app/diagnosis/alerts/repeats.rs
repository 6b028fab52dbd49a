//! Repeats the alerts of findings that last. Alertmanager stores no alerts on its disk, and resolves those that are not
//! repeated.
//!
//! Invariants:
//! * A repeat writes nothing, so a cluster without a leader repeats its alerts too.
//! * The task that sends the ends also repeats, so its repeat never overtakes an end.

use std::time::Duration;

use config_documents::schema::outbound::{Webhook, WebhookFormat};
use ecconfigd_replica::entry::AlertRecord;
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Result;
use tokio::time::Instant;

use super::notice::Notice;
use super::{SendError, accepted, alertmanager, conditions, post};
use crate::app::App;
use crate::app::diagnosis::findings::is_silenced;

/// The shortest interval that Alertmanager's documentation recommends.
const INTERVAL: Duration = Duration::from_secs(30);
/// Alerts in one request, at about a kilobyte each. Further ones go into further requests.
const ALERTS_PER_REQUEST: usize = 100;

/// The first repeat is due at once, so that a new leader or a new receiver has no gap.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    next: Option<Instant>,
    /// Why the last one has failed.
    pub failure: Option<String>,
}

impl Repeats {
    /// Repeats the alerts of the replicated state, and those that only this server knows.
    pub async fn send_if_due(&mut self, app: &App, webhook: &Webhook, own: &[AlertRecord]) {
        if webhook.format != WebhookFormat::Alertmanager || self.next.is_some_and(|next| next > Instant::now()) {
            return;
        }
        self.next = Some(Instant::now() + INTERVAL);
        self.failure = match firing(app, own) {
            Ok(alerts) => send(app, webhook, &alerts).await.err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(failure) = &self.failure {
            tracing::warn!("alerts cannot be repeated: {failure}");
        }
    }
}

/// The delivered alerts whose findings last and are not silenced.
fn firing(app: &App, own: &[AlertRecord]) -> Result<Vec<AlertRecord>> {
    let silences = app.core.diagnosis().silences()?;
    let mut alerts = app.core.alerts().all()?;
    alerts.extend_from_slice(own);
    alerts
        .retain(|alert| conditions::delivered_finding(alert).is_some_and(|finding| !is_silenced(&finding, &silences)));
    Ok(alerts)
}

async fn send(app: &App, webhook: &Webhook, alerts: &[AlertRecord]) -> std::result::Result<(), SendError> {
    for (index, batch) in alerts.chunks(ALERTS_PER_REQUEST).enumerate() {
        let mut notices = Vec::new();
        for alert in batch {
            notices.push(Notice::read(app, alert).await?);
        }
        let id = format!("msg_repeat_{}_{index}", now_ms());
        let body = alertmanager::body(&notices, now_ms());
        accepted(&post(app, webhook, &id, &body).await?)?;
    }
    Ok(())
}
