//! The heartbeat: the leader calls an outside URL regularly, and the service there raises an alarm when the calls stop.
//! No alert of the cluster itself can report that all servers are dead.
//!
//! Invariant: a majority confirms the leadership before each call. A leader that is cut off sends none.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::heartbeat::Heartbeat;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::locked;
use http::HeaderMap;
use tokio::time::{Instant, sleep};

use super::{SendError, accepted};
use crate::app::App;
use crate::app::diagnosis::findings::codes;

/// A new leader, or a server with new settings, sends its first heartbeat within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A failed call is repeated after this time at the latest, so that one lost request raises no alarm.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// When the next heartbeat with these settings is due.
struct Schedule {
    settings: Arc<Heartbeat>,
    next: Instant,
}

/// Runs until it is dropped.
pub(super) async fn run(app: &App) {
    let mut schedule: Option<Schedule> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(settings) = app.heartbeat.load_full().filter(|_| app.core.is_leader()) else {
            schedule = None;
            *locked(&app.findings.heartbeat_failure) = None;
            continue;
        };
        let begun = Instant::now();
        let is_due = schedule.as_ref().is_none_or(|last| last.next <= begun || !Arc::ptr_eq(&last.settings, &settings));
        if !is_due || !leads_majority(app).await {
            continue;
        }
        let failure = send(app, &settings).await.err().map(|error| error.to_string());
        let pause = if failure.is_some() { settings.every.get().min(RETRY_INTERVAL) } else { settings.every.get() };
        note_failure(app, failure);
        schedule = Some(Schedule { settings, next: begun + pause });
    }
}

/// Why this server's heartbeats do not arrive.
pub(crate) fn symptom(app: &App) -> Option<Symptom> {
    let why = locked(&app.findings.heartbeat_failure).clone()?;
    Some(Symptom::new(codes::HEARTBEAT_FAILING.code, "", format!("heartbeats are not delivered: {why}")))
}

/// Catching up also succeeds at a server that has just lost its leadership to another one.
async fn leads_majority(app: &App) -> bool {
    app.core.catch_up().await.is_ok() && app.core.is_leader()
}

async fn send(app: &App, heartbeat: &Heartbeat) -> Result<(), SendError> {
    accepted(&app.outbound.get(&heartbeat.url, HeaderMap::new()).await?)
}

/// Logs only the first failure in a row.
fn note_failure(app: &App, failure: Option<String>) {
    let mut known = locked(&app.findings.heartbeat_failure);
    if let (None, Some(why)) = (known.as_ref(), &failure) {
        tracing::warn!("a heartbeat is not delivered: {why}");
    }
    *known = failure;
}
