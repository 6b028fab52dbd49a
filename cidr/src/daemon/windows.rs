//! Ends windows by the clock, and writes finished ones to the outbox.

use std::sync::Arc;
use std::time::Duration;

use cidr_engine::live::ClosedWindow;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use logd_journal::{Batch, JournalError};
use tokio_util::sync::CancellationToken;

use crate::counters::FinishedWindow;
use crate::delivery::SeriesWindow;
use crate::outbox::Outbox;
use crate::positions::LogPositions;
use crate::service::Service;
use crate::service::findings::UNDELIVERED;

/// How often the clock is read: a window ends up to this late, and a jump is detected within this time.
const CLOCK_INTERVAL: Duration = Duration::from_millis(100);
/// How often the monitors' closed windows are sorted. A query before that sorts them itself.
const SORT_INTERVAL: Duration = Duration::from_secs(1);
/// The disk may be full: the window stays in memory until there is free space.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The subject of the finding while windows cannot be written.
const OUTBOX: &str = "the outbox";

/// Ends windows on time, also without events.
pub async fn end_on_time(service: Arc<Service>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(CLOCK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        service.with_counters(|counters, now| counters.advance(now));
    }
}

/// Sorts the closed windows of the monitors in the background, so that queries need not.
pub async fn sort_monitors(service: Arc<Service>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(SORT_INTERVAL)).await.is_some() {
        let closed = service.with_counters(|counters, _| counters.take_closed_monitor_windows());
        if !closed.is_empty() {
            let _ = blocking(move || closed.iter().for_each(ClosedWindow::sort)).await;
        }
    }
}

/// Writes finished windows to the outbox until their queue is closed.
///
/// Runs on its own thread, because it sorts millions of rows and waits for the disk. Failed writes are
/// retried; once `give_up` is cancelled, each batch has a single attempt left.
pub fn write(service: &Service, give_up: &CancellationToken) {
    while let Some(finished) = service.finished.take() {
        write_finished(service, finished, give_up);
    }
}

pub fn write_finished(service: &Service, finished: Vec<FinishedWindow>, give_up: &CancellationToken) {
    let complete_epochs = finished.iter().map(|window| window.complete_epochs).max().unwrap_or_default();
    let mut positions = LogPositions::new();
    let mut windows = Vec::new();
    for mut window in finished {
        positions.extend(std::mem::take(&mut window.positions));
        windows.extend(included_series(service, window));
    }
    let mut is_lost = false;
    match Outbox::encode(&windows, &positions) {
        Ok(batches) => {
            batches.into_iter().for_each(|mut batch| is_lost |= !append(service, &mut batch, give_up));
        }
        Err(error) => tracing::error!(error = %Chain(&error), "windows cannot be encoded"),
    }
    // The next start reads the lines of lost windows again.
    if !is_lost {
        service.metrics.windows.inc_by(windows.len() as u64);
        service.set_durable_epochs(complete_epochs);
    }
}

/// Returns false if the batch is lost.
fn append(service: &Service, batch: &mut Batch, give_up: &CancellationToken) -> bool {
    while let Err(error) = try_append(service, batch) {
        if give_up.is_cancelled() {
            service.metrics.windows_lost.inc();
            tracing::error!(error = %Chain(&error), "windows were lost during shutdown");
            return false;
        }
        if !service.finished.set_stalled(true) {
            tracing::error!(error = %Chain(&error), "windows cannot be written; retrying");
        }
        service.problems.set(UNDELIVERED, OUTBOX, Some(format!("counts wait in memory: {}", Chain(&error))));
        std::thread::sleep(RETRY_DELAY);
    }
    service.finished.set_stalled(false);
    service.problems.set(UNDELIVERED, OUTBOX, None);
    true
}

fn try_append(service: &Service, batch: &mut Batch) -> Result<(), JournalError> {
    // The last windows of a daemon that stops may use the reserve, because they cannot wait.
    if !service.finished.is_closed() {
        service.outbox.admit(batch)?;
    }
    service.outbox.append(batch)
}

/// The counts of the series that `as_logger` includes.
fn included_series(service: &Service, mut window: FinishedWindow) -> Vec<SeriesWindow> {
    let settings = service.settings();
    let logger = &settings.cidr.as_logger;
    let (start, end) = (window.start.max(0), window.end);
    let included = window.counts.seal().into_iter().filter(|(series, _)| logger.includes(series));
    included.map(|(series, counts)| SeriesWindow { series, start, end, counts }).collect()
}
