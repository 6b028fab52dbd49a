//! Series made of logs: patterns over the lines of logd's journals.
//!
//! Each journal is read in place, as the subscriber [`SUBSCRIBER`], so that lines are kept while this daemon
//! is down. A line counts in the window in which it was logged, however late it is read (see
//! [`super::line_clocks`]).
//!
//! Invariants:
//! * A line counts once (see [`crate::positions`]). The subscriber's position follows the stored ones, so
//!   that logd can remove the lines.
//! * A log has one reader, which picks up changed patterns between two batches.

mod follower;
mod users;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use logd_journal::{JournalError, View};
use tokio_util::sync::CancellationToken;

use self::follower::Follower;
use crate::service::Service;
use crate::service::findings::LOG_UNREADABLE;
use crate::settings::Settings;

/// The subscriber's name in every journal.
pub const SUBSCRIBER: &str = "cidr";
/// How long a reader waits for lines before it checks whether to stop.
const WAIT_TIMEOUT: Duration = Duration::from_millis(500);
/// The journal may not exist yet.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a stopping reader waits until its last counts are durable.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs one thread for every log that a series refers to.
pub async fn follow(service: Arc<Service>, logs: PathBuf, stop: CancellationToken) {
    let mut readers: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
    let mut cleaned = Arc::new(Settings::none());
    while !stop.is_cancelled() {
        let reconfigured = service.reconfigured.notified();
        readers.retain(|_, reader| !reader.is_finished());
        let settings = service.settings();
        let wanted = logs_of(&settings);
        // Other readers end first, with their positions.
        if !settings.version.is_empty()
            && !Arc::ptr_eq(&settings, &cleaned)
            && readers.keys().all(|log| wanted.contains(log))
        {
            let (logs, wanted) = (logs.clone(), wanted.clone());
            let _ = blocking(move || unsubscribe_others(&logs, &wanted)).await;
            cleaned = settings;
        }
        for log in wanted {
            if readers.contains_key(&log) {
                continue;
            }
            let (service, stop, dir, name) = (service.clone(), stop.clone(), logs.join(&log), log.clone());
            let thread = std::thread::Builder::new().name(format!("log {log}"));
            match thread.spawn(move || follow_log(&service, &name, &dir, &stop)) {
                Ok(reader) => drop(readers.insert(log, reader)),
                Err(error) => tracing::error!(log, %error, "cannot follow a log"),
            }
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = reconfigured => {}
            // A reader may just have ended when its log was configured again.
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    }
    // They commit their positions once the last windows are written.
    let _ = blocking(move || readers.into_values().for_each(|reader| drop(reader.join()))).await;
}

/// Ends the subscriptions of logs that no series refers to: their journals would keep all lines for them, and
/// then drop some or stop the log.
fn unsubscribe_others(logs: &Path, wanted: &[String]) {
    for entry in std::fs::read_dir(logs).into_iter().flatten().flatten() {
        let is_wanted = wanted.iter().any(|log| entry.file_name() == log.as_str());
        let Some(view) = (!is_wanted).then(|| View::open(&entry.path()).ok()).flatten() else { continue };
        if view.subscriber(SUBSCRIBER).is_err() {
            continue;
        }
        match view.unsubscribe(SUBSCRIBER) {
            Ok(_) => tracing::info!(log = ?entry.file_name(), "no series refers to this log any more"),
            Err(error) => tracing::warn!(log = ?entry.file_name(), error = %Chain(&error), "this log keeps its lines"),
        }
    }
}

fn logs_of(settings: &Settings) -> Vec<String> {
    let sources = settings.cidr.series.values().filter_map(|series| series.source.as_ref());
    let mut logs: Vec<String> = sources.map(|source| source.log.clone()).collect();
    logs.sort_unstable();
    logs.dedup();
    logs
}

/// Follows one log until `stop` or until no series refers to it, and retries after errors.
fn follow_log(service: &Service, log: &str, dir: &Path, stop: &CancellationToken) {
    let is_over = || stop.is_cancelled() || !logs_of(&service.settings()).iter().any(|known| known == log);
    let mut last_error = String::new();
    while !is_over() {
        if let Err(error) = read(service, log, dir, &is_over) {
            let message = Chain(&error).to_string();
            // The same error is logged once.
            if message != last_error {
                tracing::warn!(dir = %dir.display(), error = message, "this log cannot be read yet; retrying");
                last_error = message;
            }
            service.problems.set(LOG_UNREADABLE, log, Some(format!("the log {log} cannot be read: {last_error}")));
            for rule in service.settings().rules.iter().filter(|rule| rule.log == log) {
                service.with_alarms(|alarms, now| alarms.interrupt(&rule.series, now));
            }
            let deadline = Instant::now() + RETRY_DELAY;
            while Instant::now() < deadline && !is_over() {
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }
    service.problems.set(LOG_UNREADABLE, log, None);
}

/// Reads a journal until `is_over`, then waits until its windows are durable.
fn read(service: &Service, log: &str, dir: &Path, is_over: &dyn Fn() -> bool) -> Result<(), JournalError> {
    let mut follower = Follower::open(service, log, dir)?;
    tracing::info!(dir = %dir.display(), "following a log");
    service.problems.set(LOG_UNREADABLE, log, None);
    while !is_over() {
        // The journal keeps the lines, so there is no need to hurry a slow disk.
        if service.finished.wait_for_space(WAIT_TIMEOUT).is_err() {
            continue;
        }
        follower.check_journal()?;
        let Some(lines) = follower.count_batch()? else { break };
        follower.acknowledge()?;
        if lines == 0 {
            follower.reader.wait(Some(WAIT_TIMEOUT))?;
        }
    }
    // Another reader may follow soon, and begins behind the counted lines. This only frees the journal's
    // space.
    service.with_counters(|counters, _| counters.end_all());
    // No series may refer to the log any more, whose monitors are then not saved.
    follower.update_rules();
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    while !follower.acknowledge()? && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
