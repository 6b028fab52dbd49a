//! Maintenance of the store, periodically and after imports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cidr_engine::{MaintenanceReport, RetentionPolicy, Store};
use ec_daemon::clock_leaps::pauses_retention;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio_util::sync::CancellationToken;

use crate::service::{Service, default_retention};

/// A round without work takes microseconds, and a day is built at most this long after its end.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(900);
/// The pause between the end of an import and the round that condenses and expires it.
const IMPORT_DELAY: Duration = Duration::from_secs(1);
/// How long an import may take to end: its sender waits for a minute.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Builds days, condenses and expires, periodically and after each change of the settings.
pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    let mut last_round = Duration::ZERO;
    loop {
        let interval = tokio::time::sleep(MAINTENANCE_INTERVAL);
        tokio::select! {
            () = stop.cancelled() => return,
            () = service.reconfigured.notified() => {}
            // More may follow, which gets half of the time.
            () = service.imported.notified() => {
                let _ = stop.run_until_cancelled(tokio::time::sleep(last_round.max(IMPORT_DELAY))).await;
            }
            () = interval => {}
        }
        let began = Instant::now();
        let (service, stop) = (service.clone(), stop.clone());
        match blocking(move || maintain(&service, &|| stop.is_cancelled())).await {
            Ok(Ok(Some(report))) if report != MaintenanceReport::default() => tracing::info!(?report, "maintenance"),
            Ok(Err(error)) if !matches!(error, cidr_engine::Error::Cancelled) => {
                tracing::error!(error = %Chain(&error), "maintenance failed; the next round retries");
            }
            _ => {}
        }
        last_round = began.elapsed();
    }
}

/// Runs one round. Returns `None` if this node has no store.
pub fn maintain(service: &Service, stop: &dyn Fn() -> bool) -> Result<Option<MaintenanceReport>, cidr_engine::Error> {
    let Some(store) = service.store() else { return Ok(None) };
    let settings = service.settings();
    // The checks below hold only for this reading of the clock.
    let now = service.wall_clock();
    let has_jumped = service.clock.has_jumped();
    if has_jumped {
        tracing::warn!("the clock jumped ahead by more than a day: nothing is expired or condensed until a restart");
    }
    let is_paused = pauses_retention(&service.data, now) || has_jumped;
    let policy = |series: &str| if is_paused { RetentionPolicy::default() } else { settings.retention_of(series) };
    let kept_through = default_retention::kept_through(service, &store, &settings);
    store.maintain_keeping(now, policy, kept_through, stop).map(Some)
}

/// Builds what queries of an import need, before its last delivery is acknowledged: once no windows wait for
/// this server, queries are fast. The next round does what is left.
pub fn finish_import(service: &Service, store: &Store) {
    let began = Instant::now();
    let stop = || began.elapsed() > FINISH_TIMEOUT || service.finished.is_closed();
    match store.finish_import(service.wall_clock(), &stop) {
        Ok(report) => tracing::info!(?report, seconds = began.elapsed().as_secs_f32(), "an import has ended"),
        Err(cidr_engine::Error::Cancelled) => {}
        Err(error) => tracing::error!(error = %Chain(&error), "maintenance after an import failed"),
    }
    service.imported.notify_one();
}
