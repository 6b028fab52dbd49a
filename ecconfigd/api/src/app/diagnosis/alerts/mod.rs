//! Alerts: the leader compares the findings with what it has raised, and sends what is new to the webhook.
//!
//! Invariants:
//! * Every alert is in the replicated state before it is sent, and marked there once the receiver has
//!   accepted it: it arrives at least once, also when the leader changes. Repeated ones have the same id.
//!   The one exception is that of a [`leaderless`] cluster.
//! * A receiver that fails delays alerts and nothing else. They wait in their order, up to [`MAX_WAITING`].
//! * An alert that the receiver refuses delays no other.
//!
//! A rollout that stops raises its alert itself, with the entry that stops it: its successor may begin at once.
//!
//! The body of a request is that of [`chat`] or of [`alertmanager`], which also needs [`repeats`]. With the format
//! `chat`, alerts with one [cause](causes) share a request.
//!
//! Without `[webhook]` in `ecconfigd.toml` nothing else is written. The leader sends, so the section belongs into the
//! file of every voter.

mod addresses;
mod alertmanager;
mod causes;
mod chat;
mod conditions;
pub(crate) mod heartbeat;
mod leaderless;
mod markup;
mod notice;
mod repeats;
pub(crate) mod test_alert;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::outbound::{AlertEvent, Webhook, WebhookFormat};
use ec_wire::backoff::Backoff;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use ecconfigd_replica::entry::{AlertChanges, AlertRecord};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Result;
use http::StatusCode;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::app::App;
use crate::app::diagnosis::findings::{Diagnosis, codes};
use crate::outbound::{Answer, OutboundError};
use addresses::Survey;
use causes::Due;
use conditions::{Condition, Content};
use notice::Notice;
use repeats::Repeats;
use webhook::{Key, KeyError};

/// Messages that are sent between two checks: their marks share a log entry.
const BATCH: usize = 32;
/// Alerts that wait for a receiver that fails. Of more, the oldest are dropped: it is down for good.
const MAX_WAITING: usize = 10_000;
/// Refusals between two checks: a receiver may refuse everything, as behind a proxy without a backend. Those
/// that a former leader knew are found again.
const MAX_REFUSALS: usize = 10;
/// The pause after a failed attempt, doubled with each further one …
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// … up to this.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// Without a webhook, alerts of stopped rollouts are kept for so long: the next leader may have one.
const UNSENT_MS: u64 = 3600 * 1000;

/// When something that has failed is tried again.
#[derive(Debug)]
struct Retry {
    backoff: Backoff,
    next: Option<Instant>,
}

/// What has failed since this server leads.
#[derive(Debug, Default)]
struct Attempts {
    /// The receiver did not answer.
    receiver: Retry,
    /// It has refused these alerts, by their keys.
    refused: BTreeMap<String, Retry>,
    /// The last failure, until no alert waits for the receiver.
    failure: Option<String>,
    repeats: Repeats,
}

/// Why an alert has not arrived. All but a refusal concern every alert.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The server stops.
    #[error(transparent)]
    Task(#[from] io::Error),
    #[error(transparent)]
    Unsent(#[from] OutboundError),
    #[error("the receiver answers {0}")]
    Refused(StatusCode),
}

impl Default for Retry {
    fn default() -> Self {
        Self { backoff: Backoff::new(MIN_PAUSE, MAX_PAUSE), next: None }
    }
}

impl Retry {
    fn is_due(&self) -> bool {
        self.next.is_none_or(|next| next <= Instant::now())
    }

    fn failed(&mut self) {
        self.next = Some(Instant::now() + self.backoff.next_delay());
    }
}

impl Attempts {
    /// Keeps the alerts that are due, in their order; those that were refused come last.
    fn select_due(&mut self, waiting: &mut Vec<AlertRecord>) {
        let keys: BTreeSet<&str> = waiting.iter().map(|alert| alert.key.as_str()).collect();
        self.refused.retain(|key, _| keys.contains(key.as_str()));
        waiting.retain(|alert| self.refused.get(&alert.key).is_none_or(Retry::is_due));
        waiting.sort_by_key(|alert| (self.refused.contains_key(&alert.key), alert.time_ms));
    }

    /// The alerts of a refused message are due again at the same time, so that they stay one message.
    fn refuse(&mut self, alerts: &[AlertRecord]) {
        let mut next = None;
        for alert in alerts {
            let retry = self.refused.entry(alert.key.clone()).or_default();
            retry.failed();
            next = next.or(retry.next);
            retry.next = next;
        }
    }
}

/// Runs until the server stops.
pub async fn run(app: Arc<App>) {
    app.draining
        .run_until_cancelled(async { tokio::join!(lead(&app), leaderless::run(&app), heartbeat::run(&app)) })
        .await;
}

/// What is wrong with this server's webhook. A key that cannot be read shows before an alert needs it.
pub(crate) async fn symptoms(app: &App) -> Vec<Symptom> {
    let Some(webhook) = app.webhook.load_full() else { return Vec::new() };
    let key = load_key(app, &webhook).await;
    let failure = key.as_ref().err().map(ToString::to_string).or_else(|| locked(&app.findings.webhook_failure).clone());
    let failing =
        failure.map(|why| Symptom::new(codes::WEBHOOK_FAILING.code, "", format!("alerts are not delivered: {why}")));
    let plain = key.is_ok_and(|key| key.is_some_and(|key| key.is_plain)).then(|| {
        let message = format!("the key in {} does not begin with whsec_", webhook.secret_file.display());
        Symptom::new(codes::WEBHOOK_KEY_PLAIN.code, "", message)
    });
    failing.into_iter().chain(plain).collect()
}

async fn next_diagnosis(latest: &mut watch::Receiver<Option<Arc<Diagnosis>>>) -> Option<Arc<Diagnosis>> {
    latest.changed().await.ok()?;
    latest.borrow_and_update().clone()
}

/// Raises and delivers alerts after each diagnosis, while this server leads.
async fn lead(app: &Arc<App>) {
    let mut latest = app.findings.latest.subscribe();
    let (mut attempts, mut survey, mut settings) = (Attempts::default(), Survey::default(), None);
    while let Some(diagnosis) = next_diagnosis(&mut latest).await {
        let webhook = app.webhook.load_full();
        let leads = app.core.is_leader();
        let was_reloaded = settings.as_ref().map(Arc::as_ptr) != webhook.as_ref().map(Arc::as_ptr);
        if !leads || was_reloaded {
            (attempts, survey, settings) = (Attempts::default(), Survey::default(), webhook.clone());
        }
        let processed = match webhook {
            _ if !leads => Ok(()),
            None => forget(app).await,
            Some(webhook) => match raise(app, &webhook, &diagnosis, &mut survey).await {
                Ok(()) if attempts.receiver.is_due() => deliver(app, &webhook, &mut attempts).await,
                raised => raised,
            },
        };
        if let Err(error) = processed {
            tracing::warn!("alerts cannot be processed: {}", ec_wire::error::Chain(&error));
        }
        if leads && let Some(webhook) = &settings {
            attempts.repeats.send_if_due(app, webhook, &[]).await;
        }
        *locked(&app.findings.webhook_failure) = attempts.failure.clone().or_else(|| attempts.repeats.failure.clone());
    }
}

/// Writes down what is new and what has ended.
async fn raise(app: &Arc<App>, webhook: &Webhook, diagnosis: &Diagnosis, survey: &mut Survey) -> Result<()> {
    let findings = diagnosis.findings.iter().filter(|finding| !leaderless::is_sent_directly(finding));
    let mut current = conditions::of_findings(findings, &webhook.events);
    let known = app.core.alerts().all()?;
    if webhook.events.contains(&AlertEvent::AddressMoved) {
        let groups = survey.owners(app, &diagnosis.unobserved).await;
        current.extend(addresses::conditions(&known, &groups, now_ms()));
    }
    let (known, unwanted): (Vec<_>, Vec<_>) =
        known.into_iter().partition(|alert| webhook.events.iter().any(|event| event.as_str() == alert.event));
    let mut changes = changes(&known, current, diagnosis, &webhook.events, now_ms());
    changes.ended.extend(unwanted.into_iter().map(|alert| alert.key));
    for alert in changes.raised.iter().filter(|alert| !alert.is_delivered) {
        let message = Content::of(alert).map_or_else(|| alert.message.clone(), |content| content.message);
        tracing::info!(event = alert.event, "alert: {message}");
    }
    app.core.alerts().change(changes).await
}

/// Drops alerts that no webhook will get.
async fn forget(app: &App) -> Result<()> {
    let since = now_ms().saturating_sub(UNSENT_MS);
    let old = app.core.alerts().all()?.into_iter().filter(|alert| alert.time_ms < since);
    let ended = old.map(|alert| alert.key).collect();
    app.core.alerts().change(AlertChanges { ended, ..AlertChanges::default() }).await
}

/// Compares the alerts with what is wrong now. An alert that was not delivered stays when its condition has ended.
fn changes(
    known: &[AlertRecord],
    current: BTreeMap<String, Condition>,
    diagnosis: &Diagnosis,
    wanted: &BTreeSet<AlertEvent>,
    now_ms: u64,
) -> AlertChanges {
    let lasts = |alert: &AlertRecord| current.contains_key(&alert.key) || conditions::lasts(alert, diagnosis);
    let over: Vec<&AlertRecord> = known.iter().filter(|alert| alert.is_delivered && !lasts(alert)).collect();
    let mut ended: Vec<String> = over.iter().map(|alert| alert.key.clone()).collect();
    let ends = over.into_iter().filter(|_| wanted.contains(&AlertEvent::FindingEnded));
    let ends = ends.filter_map(|alert| conditions::end_of(alert, now_ms));
    // An end that has not arrived is outdated when its finding begins again, and could overtake that alert.
    let is_outdated = |end: &&AlertRecord| conditions::key_ended_by(end).is_some_and(|key| current.contains_key(&key));
    ended.extend(known.iter().filter(|end| !end.is_delivered).filter(is_outdated).map(|end| end.key.clone()));
    let mut waiting: Vec<&AlertRecord> = known.iter().filter(|alert| !alert.is_delivered).collect();
    if waiting.len() > MAX_WAITING {
        waiting.sort_by_key(|alert| alert.time_ms);
        let dropped = &waiting[..waiting.len() - MAX_WAITING];
        tracing::error!(
            "{} alerts are dropped: the webhook's receiver has not accepted any for a long time",
            dropped.len()
        );
        ended.extend(dropped.iter().map(|alert| alert.key.clone()));
    }
    let keys: BTreeSet<&str> = known.iter().map(|alert| alert.key.as_str()).collect();
    let new = current.into_iter().filter(|(key, _)| !keys.contains(key.as_str()));
    let raised = new.map(|(key, Condition { event, subject, message, is_news })| AlertRecord {
        key,
        event: event.as_str().to_owned(),
        subject,
        message,
        time_ms: now_ms,
        is_delivered: !is_news,
    });
    AlertChanges { raised: ends.chain(raised).collect(), delivered: Vec::new(), ended }
}

/// Sends the oldest alerts that wait, and marks those that arrived.
async fn deliver(app: &App, webhook: &Webhook, attempts: &mut Attempts) -> Result<()> {
    let (known, mut waiting): (Vec<_>, Vec<_>) =
        app.core.alerts().all()?.into_iter().partition(|alert| alert.is_delivered);
    let count = waiting.len();
    attempts.select_due(&mut waiting);
    let Due { messages, covered } = match webhook.format {
        WebhookFormat::Chat => Due::by_cause(waiting, &known, &app.core.diagnosis().silences()?, now_ms()),
        _ => Due::singly(waiting),
    };
    let (mut delivered, mut refusals, mut is_unsent) = (Vec::new(), 0_usize, false);
    for alerts in messages.iter().take(BATCH) {
        let Some((alert, others)) = alerts.split_first() else { continue };
        let sent = send(app, webhook, alert, others).await;
        if let Err(error) = &sent {
            attempts.failure = Some(error.to_string());
        }
        match sent {
            Ok(()) => delivered.extend(alerts.iter().map(|alert| alert.key.clone())),
            Err(refusal @ SendError::Refused(_)) => {
                if refusals == 0 {
                    tracing::warn!(alert = alert.key, "an alert waits for the webhook: {refusal}");
                }
                attempts.refuse(alerts);
                refusals += 1;
            }
            Err(error) => {
                tracing::warn!("{} alerts wait for the webhook: {error}", count - delivered.len());
                is_unsent = true;
            }
        }
        if is_unsent || refusals == MAX_REFUSALS {
            break;
        }
    }
    attempts.refused.retain(|key, _| !delivered.contains(key));
    if !is_unsent && attempts.refused.is_empty() && messages.len() <= BATCH {
        attempts.failure = None;
    }
    let has_delivered = !delivered.is_empty();
    delivered.extend(covered);
    let marked = app.core.alerts().change(AlertChanges { delivered, ..AlertChanges::default() }).await;
    if has_delivered && marked.is_ok() {
        // Also after a failure: a receiver that takes a few at a time gets the next ones soon.
        attempts.receiver = Retry::default();
    }
    // Alerts without their marks are sent again, as while the disk is full.
    if is_unsent || marked.is_err() {
        attempts.receiver.failed();
    }
    marked
}

/// The file is relative to the data directory, as the one that names it. It is read each time, so that a new key needs
/// no restart.
async fn load_key(app: &App, webhook: &Webhook) -> std::result::Result<Option<Key>, SendError> {
    let Some(file) = webhook.key_file() else { return Ok(None) };
    let file = app.core.data_dir().join(file);
    Ok(Some(blocking(move || Key::load(file)).await??))
}

async fn send(
    app: &App,
    webhook: &Webhook,
    alert: &AlertRecord,
    others: &[AlertRecord],
) -> std::result::Result<(), SendError> {
    accepted(&attempt(app, webhook, alert, others).await?)
}

fn accepted(answer: &Answer) -> std::result::Result<(), SendError> {
    if answer.status.is_success() { Ok(()) } else { Err(SendError::Refused(answer.status)) }
}

/// Sends one alert in the webhook's format, with the `others` of its cause. Returns the answer, whatever its status is.
async fn attempt(
    app: &App,
    webhook: &Webhook,
    alert: &AlertRecord,
    others: &[AlertRecord],
) -> std::result::Result<Answer, SendError> {
    let mut notice = Notice::read(app, alert).await?;
    notice.add_others(alert, others);
    let body = match webhook.format {
        WebhookFormat::Alertmanager => alertmanager::body(std::slice::from_ref(&notice), now_ms()),
        _ => chat::body(&notice),
    };
    post(app, webhook, &notice.id, &body).await
}

async fn post(app: &App, webhook: &Webhook, id: &str, body: &Value) -> std::result::Result<Answer, SendError> {
    let key = load_key(app, webhook).await?;
    let body = body.to_string();
    let headers = webhook::headers(id, body.as_bytes(), key.as_ref(), now_ms());
    Ok(app.outbound.post(&webhook.url, headers, body.into()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_follow_their_conditions() {
        let silent = |node: &str| {
            let condition = Condition {
                event: AlertEvent::NodeSilent,
                subject: node.into(),
                message: "silent".into(),
                is_news: true,
            };
            (format!("node_silent/{node}"), condition)
        };
        let alert = |node: &str, is_delivered| AlertRecord {
            key: format!("node_silent/{node}"),
            event: "node_silent".into(),
            subject: node.into(),
            message: "silent".into(),
            time_ms: 5,
            is_delivered,
        };
        let known = [alert("lasts", true), alert("ended", true), alert("ended-unsent", false)];
        let changes =
            changes(&known, [silent("lasts"), silent("new")].into(), &Diagnosis::default(), &BTreeSet::new(), 7);
        assert_eq!(changes.raised, [AlertRecord { time_ms: 7, ..alert("new", false) }]);
        assert_eq!(changes.ended, ["node_silent/ended"], "what was not delivered has to arrive first");
    }
}
