//! Alerts: the leader compares what is wrong with what it has raised, and sends what is new to the webhook.
//!
//! Invariants:
//! * Every alert is in the replicated state before it is sent, and marked there once the receiver has
//!   accepted it: it arrives at least once, also when the leader changes. Repeated ones have the same id.
//! * A receiver that fails delays alerts and nothing else. They wait in their order, up to [`MAX_WAITING`].
//! * An alert that the receiver refuses delays no other.
//!
//! A rollout that stops raises its alert itself, with the entry that stops it: its successor may begin at once.
//!
//! Without `[webhook]` in `ecconfigd.toml` nothing else is written. The leader sends, so the section belongs into the
//! file of every voter.

mod addresses;
mod conditions;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster::api::NodeReport;
use cluster::backoff::Backoff;
use cluster::documents::schema::outbound::{AlertEvent, Webhook};
use cluster::sync::blocking;
use cluster::version::Feature;
use ecconfigd_replica::applied::Agent;
use ecconfigd_replica::entry::{AlertChanges, AlertRecord, NodeName};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::{Error, Result};
use http::StatusCode;
use time::OffsetDateTime;
use tokio::time::Instant;

use crate::app::App;
use crate::outbound::OutboundError;
use addresses::Survey;
use conditions::{Condition, NodeFacts};
use webhook::{Key, KeyError};

/// How often the leader looks for changes. A silent node counts as such after half a minute anyway.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Alerts that are sent between two checks: their marks share a log entry.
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
}

/// Runs until the server stops.
pub async fn run(app: Arc<App>) {
    let (mut attempts, mut survey) = (Attempts::default(), Survey::default());
    while app.draining.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        if !app.core.is_leader() || !app.core.supports(Feature::Alerts) {
            (attempts, survey) = (Attempts::default(), Survey::default());
            continue;
        }
        let webhook = app.webhook.load_full();
        let work = async {
            let Some(webhook) = webhook else { return forget(&app).await };
            raise(&app, &webhook, &mut survey).await?;
            if attempts.receiver.is_due() { deliver(&app, &webhook, &mut attempts).await } else { Ok(()) }
        };
        if let Some(Err(error)) = app.draining.run_until_cancelled(work).await {
            tracing::warn!("alerts cannot be processed: {}", cluster::error::Chain(&error));
        }
    }
}

/// Writes down what is new and what has ended.
async fn raise(app: &Arc<App>, webhook: &Webhook, survey: &mut Survey) -> Result<()> {
    let contacts = app.core.agents().contacts().await;
    let is_uncertain = contacts.uncertain.is_some();
    let shared = app.clone();
    let collecting = blocking(move || facts(&shared, &contacts));
    let nodes = collecting.await.map_err(Error::internal)??;
    let mut current = conditions::of_nodes(&nodes, now_ms());
    current.extend(conditions::of_reverts(&app.core.rollouts().owed_reverts()));
    current.retain(|_, condition| webhook.events.contains(&condition.event));
    let known = app.core.alerts().all()?;
    if webhook.events.contains(&AlertEvent::AddressMoved) {
        let groups = survey.owners(&app.core, &nodes).await;
        current.extend(addresses::conditions(&known, &groups, now_ms()));
    }
    let (mut known, unwanted): (Vec<_>, Vec<_>) =
        known.into_iter().partition(|alert| webhook.events.iter().any(|event| event.as_str() == alert.event));
    if is_uncertain {
        // A server that has just started takes no node for silent. Alerts that ended for that would be repeated.
        known.retain(|alert| alert.event != AlertEvent::NodeSilent.as_str());
    }
    let mut changes = changes(&known, current, now_ms());
    changes.ended.extend(unwanted.into_iter().map(|alert| alert.key));
    for alert in changes.raised.iter().filter(|alert| !alert.is_delivered) {
        tracing::info!(event = alert.event, "alert: {}", alert.message);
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

/// What is known about every node. Blocks.
fn facts(app: &App, contacts: &ecconfigd_replica::applied::Contacts) -> Result<Vec<NodeFacts>> {
    let mut reports: BTreeMap<NodeName, Vec<NodeReport>> = BTreeMap::new();
    for record in app.core.reports().all()? {
        // One of a later build may be unreadable here.
        if let Ok(report) = serde_json::from_slice(&record.json) {
            reports.entry(record.node).or_default().push(report);
        }
    }
    let fact = |record: Arc<ecconfigd_replica::entry::NodeRecord>| {
        let reports = reports.remove(&record.name).unwrap_or_default();
        let agent = Agent::new(&record.name, &reports, contacts, OffsetDateTime::now_utc());
        let certificate_until_ms = record.certificates.iter().map(|certificate| certificate.not_after_time_ms).max();
        NodeFacts {
            is_silent: agent.is_silent(),
            name: record.name.clone(),
            subcluster: record.subcluster.clone(),
            reports,
            certificate_until_ms,
        }
    };
    Ok(app.core.nodes().all().into_iter().map(fact).collect())
}

/// Compares the alerts with what is wrong now. An alert that was not delivered stays when its condition has ended.
fn changes(known: &[AlertRecord], current: BTreeMap<String, Condition>, now_ms: u64) -> AlertChanges {
    let mut ended: Vec<String> = Vec::new();
    let has_ended = |alert: &&AlertRecord| alert.is_delivered && !current.contains_key(&alert.key);
    ended.extend(known.iter().filter(has_ended).map(|alert| alert.key.clone()));
    let mut waiting: Vec<&AlertRecord> = known.iter().filter(|alert| !alert.is_delivered).collect();
    if waiting.len() > MAX_WAITING {
        waiting.sort_by_key(|alert| alert.time_ms);
        let dropped = &waiting[..waiting.len() - MAX_WAITING];
        tracing::error!("{} alerts are dropped: the webhook's receiver has not accepted any for long", dropped.len());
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
    AlertChanges { raised: raised.collect(), delivered: Vec::new(), ended }
}

/// Sends the oldest alerts that wait, and marks those that arrived.
async fn deliver(app: &App, webhook: &Webhook, attempts: &mut Attempts) -> Result<()> {
    let mut waiting = app.core.alerts().all()?;
    waiting.retain(|alert| !alert.is_delivered);
    let count = waiting.len();
    attempts.select_due(&mut waiting);
    let (mut delivered, mut refusals, mut is_unsent) = (Vec::new(), 0_usize, false);
    for alert in waiting.iter().take(BATCH) {
        match send(app, webhook, alert).await {
            Ok(()) => delivered.push(alert.key.clone()),
            Err(refusal @ SendError::Refused(_)) => {
                if refusals == 0 {
                    tracing::warn!(alert = alert.message, "an alert waits for the webhook: {refusal}");
                }
                attempts.refused.entry(alert.key.clone()).or_default().failed();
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
    let has_delivered = !delivered.is_empty();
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

async fn send(app: &App, webhook: &Webhook, alert: &AlertRecord) -> std::result::Result<(), SendError> {
    // Relative to the data directory, as the file that names it. Read each time, so that a new one needs no
    // restart.
    let file = app.core.data_dir().join(&webhook.secret_file);
    let key = blocking(move || Key::load(file)).await??;
    let (headers, body) = webhook::request(alert, app.cluster(), &key, now_ms());
    let answer = app.outbound.post(&webhook.url, headers, body).await?;
    if answer.status.is_success() { Ok(()) } else { Err(SendError::Refused(answer.status)) }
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
        let changes = changes(&known, [silent("lasts"), silent("new")].into(), 7);
        assert_eq!(changes.raised, [AlertRecord { time_ms: 7, ..alert("new", false) }]);
        assert_eq!(changes.ended, ["node_silent/ended"], "what was not delivered has to arrive first");
    }
}
