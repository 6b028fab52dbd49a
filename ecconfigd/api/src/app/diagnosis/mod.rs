//! The one place that decides what is wrong with the cluster. `eccfg doctor`, `node list`, the console, the webhook and
//! the metrics only present its [`findings`].
//!
//! Every server repeats a round: it collects [`facts`], and the pure [`rules`] judge them. The leader writes the
//! beginnings and ends of findings to the replicated state, and sends the [`alerts`].
//!
//! Invariants:
//! * What could not be measured is a finding. So all is well if there is none.
//! * While no finding begins or ends, nothing is written.
//! * A round needs no leader and no write.

pub mod alerts;
pub(crate) mod conditions;
pub(crate) mod date_refusals;
mod examination;
mod facts;
pub mod findings;
pub(crate) mod forgotten;
pub(crate) mod moved;
mod provider;
mod rules;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::DiagnosisChange;
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::{Error, Result};
use tokio::time::{Instant, sleep};

pub use self::examination::examine;
use self::facts::Facts;
use self::findings::{Diagnosis, Found, Verdicts, codes};
use crate::app::App;

/// With the daemons' and the agent's delays, an address without an owner is known within ten seconds.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the server stops.
pub async fn run(app: Arc<App>) {
    let rounds = async {
        loop {
            survey::ask_members(&app).await;
            diagnose(&app).await;
            sleep(INTERVAL).await;
        }
    };
    let all = async {
        tokio::join!(
            rounds,
            survey::repeat_checkups(&app),
            record(&app),
            conditions::report_own(&app),
            provider::repeat_checks(&app)
        )
    };
    app.draining.run_until_cancelled(all).await;
}

/// The diagnosis of the last round.
pub(crate) async fn latest(app: &Arc<App>) -> Arc<Diagnosis> {
    let latest = app.findings.latest.borrow().clone();
    match latest {
        Some(latest) => latest,
        None => fresh(app).await,
    }
}

/// The diagnosis of this moment. Only the servers' disks may be some seconds old.
pub(crate) async fn fresh(app: &Arc<App>) -> Arc<Diagnosis> {
    survey::ask_members(app).await;
    diagnose(app).await
}

async fn diagnose(app: &Arc<App>) -> Arc<Diagnosis> {
    let (contacts, needs) = tokio::join!(app.core.agents().contacts(), app.required_daemons());
    let mut tracker = app.findings.tracker.lock().await;
    let shared = app.clone();
    let judge = move || -> Result<_> {
        let facts = Facts::read(&shared, &contacts, &needs)?;
        let verdicts = rules::judge(&facts);
        locked(&shared.findings.counting_gaps).clone_from(&verdicts.counting_gaps);
        Ok((verdicts, facts.recorded, shared.core.diagnosis().silences()?))
    };
    let judged = blocking(judge).await.map_err(Error::internal).and_then(|judged| judged);
    let (verdicts, records, silences) = judged.unwrap_or_else(|error| {
        let failed = Found::new(&codes::DIAGNOSIS_FAILED, Chain(&error).to_string()).on(app.node_name().as_str());
        (Verdicts { found: vec![failed], ..Verdicts::default() }, Vec::new(), Vec::new())
    });
    let diagnosis = Arc::new(tracker.step(verdicts, &records, &silences, (Instant::now(), now_ms())));
    app.findings.latest.send_replace(Some(diagnosis.clone()));
    diagnosis
}

/// Keeps the records of findings up to date while this server leads. A write may wait long for a majority, so this
/// is no part of a round.
async fn record(app: &App) {
    let mut latest = app.findings.latest.subscribe();
    while latest.changed().await.is_ok() {
        let diagnosis = latest.borrow_and_update().clone();
        let Some(diagnosis) = diagnosis else { continue };
        if !app.core.is_leader() {
            continue;
        }
        let core = app.core.clone();
        let Ok(Ok(Some(change))) = blocking(move || change_of_records(&core, &diagnosis)).await else { continue };
        if let Err(error) = app.core.diagnosis().change(&Actor::Server, change).await {
            tracing::debug!(%error, "the findings are recorded later");
        }
    }
}

/// Blocks.
fn change_of_records(core: &Core, diagnosis: &Diagnosis) -> Result<Option<DiagnosisChange>> {
    Ok(diagnosis.change_of_timeline(&core.diagnosis().lasting_findings()?, now_ms()))
}
