//! What logd reports to the cluster's diagnosis.
//!
//! A task observes the daemon, so the command answers from memory, also while a disk hangs. A condition becomes a
//! symptom once it has lasted longer than it does during a start, a rotation or the restart of a peer.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use config_documents::schema::logd::SinkUrl;
use ec_wire::error::Chain;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use tokio_util::sync::CancellationToken;

use super::messages::PROGRAM;
use super::{Control, Current};
use crate::log::Log;
use crate::log::problems::Kind;
use crate::manager::losses::LOST_LINES;
use crate::manager::survey::UNRECORDED;
use crate::manager::writer::{ARCHIVE, DISK};
use crate::notes::{CONFIGURATION, SUBSCRIBER};
use crate::subscriptions::unread::{COUNTS, unread};
use crate::wire::protocol::LogStatus;

const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);
/// Finding a reader's lag reads the disk, so it is done rarely while no reader is late.
const LAG_INTERVAL: Duration = Duration::from_secs(30);
const LAG_INTERVAL_WHILE_LATE: Duration = Duration::from_secs(3);
/// A reader is late when it is so far behind, beyond the time for which it collects lines.
const LATE: Duration = Duration::from_secs(300);
/// cidr confirms lines at the end of a window, whose length logd does not know. A cidr that is down or cannot read
/// has findings of its own.
const MAX_COUNTS_WINDOW: Duration = Duration::from_secs(86_400);

/// A code of the diagnosis, and for how many seconds its condition has to last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Code(&'static str, u64);

const CONFIGURATION_REFUSED: Code = Code("configuration-refused", 0);
const DISK_FULL: Code = Code("log-disk-full", 0);
const ARCHIVE_MISSING: Code = Code("log-archive-missing", 0);
const FILES_UNRECORDED: Code = Code("log-files-unrecorded", 0);
const BLOCKED: Code = Code("log-blocked", 5);
const LOSES_LINES: Code = Code("log-loses-lines", 0);
const INPUT_FAILING: Code = Code("log-input-failing", 3);
const LAGS: Code = Code("log-lags", 15);
const SINK_FAILING: Code = Code("sink-failing", 10);
const SINK_REFUSES_LINES: Code = Code("sink-refuses-lines", 0);
const UNREACHABLE: Code = Code("logd-unreachable", 10);
const WARNING: Code = Code("logd-warning", 10);

/// What holds at one moment: the first message of each code and subject.
#[derive(Debug, Clone, Default)]
struct Conditions(BTreeMap<(Code, String), String>);

/// Since when each condition holds.
#[derive(Debug, Default)]
struct Onsets(BTreeMap<(Code, String), Instant>);

/// Keeps the answer to the command up to date until `stop` is cancelled.
pub async fn watch(control: Control, stop: CancellationToken) {
    let mut onsets = Onsets::default();
    let mut of_journals = Conditions::default();
    let mut journals_read = Instant::now();
    while stop.run_until_cancelled(tokio::time::sleep(OBSERVE_INTERVAL)).await.is_some() {
        let interval = if of_journals.0.is_empty() { LAG_INTERVAL } else { LAG_INTERVAL_WHILE_LATE };
        if journals_read.elapsed() >= interval {
            let control = control.clone();
            of_journals = blocking(move || Conditions::of_journals(&control)).await.unwrap_or_default();
            journals_read = Instant::now();
        }
        let mut conditions = of_journals.clone();
        control.logs.all().iter().for_each(|log| conditions.add_log(log));
        conditions.add_daemon(&control);
        *locked(&control.symptoms) = onsets.lasting(conditions, Instant::now());
    }
}

impl Conditions {
    /// Several messages of one kind are joined, so that a harmless one hides no other.
    fn add(&mut self, code: Code, subject: &str, message: String) {
        const JOINED_BYTES: usize = 500;
        let joined = self.0.entry((code, subject.to_owned())).or_insert_with(|| message.clone());
        if joined.len() < JOINED_BYTES && !joined.contains(&message) {
            *joined = format!("{joined}; {message}");
        }
    }

    /// Reads the disk.
    fn of_journals(control: &Control) -> Self {
        let mut found = Self::default();
        match control.subscriptions.status() {
            Ok(logs) => found.add_late_readers(&control.current(), &control.node, &logs),
            Err(error) => found.add(WARNING, "journals", format!("the journals cannot be read: {}", Chain(&error))),
        }
        found
    }

    fn add_late_readers(&mut self, current: &Current, node: &str, logs: &[LogStatus]) {
        let without_reader: BTreeMap<_, _> = unread(&current.logd, node, logs).into_iter().collect();
        for LogStatus { log, subscribers, .. } in logs {
            for reader in subscribers {
                let name = &reader.name;
                let limit_s = (LATE + collecting_time(current, name)).as_secs();
                if reader.seconds < limit_s {
                    continue;
                }
                let mut message = format!("{name} is more than {} minutes behind with the log {log}", limit_s / 60);
                if current.applied && without_reader.contains_key(&(log.clone(), name.clone())) {
                    message.push_str(", and no manager or sink has that name");
                }
                self.add(LAGS, &format!("{log}/{name}"), message);
            }
        }
    }

    fn add_log(&mut self, log: &Log) {
        let name = log.name();
        if log.counters.full.load(Relaxed) {
            self.add(DISK_FULL, name, format!("the log {name} takes no more lines: its disk is full"));
        }
        if log.counters.blocked.load(Relaxed) {
            self.add(BLOCKED, name, format!("the log {name} takes no more lines: it has reached max_backlog"));
        }
        if let Some(loss) = log.problems.losing(Instant::now()) {
            self.add(LOSES_LINES, name, format!("log {name}: {loss}"));
        }
        for (kind, message) in log.problems.current() {
            let (code, subject) = match &kind {
                Kind::Input => (INPUT_FAILING, name),
                Kind::SinkFails(sink) => (SINK_FAILING, sink.as_str()),
                Kind::SavedAside(sink) => (SINK_REFUSES_LINES, sink.as_str()),
                Kind::Warning => (WARNING, name),
            };
            self.add(code, subject, format!("log {name}: {message}"));
        }
    }

    fn add_daemon(&mut self, control: &Control) {
        for (about, text) in control.notes.all() {
            match about.as_str() {
                CONFIGURATION => self.add(CONFIGURATION_REFUSED, PROGRAM, text),
                ARCHIVE => self.add(ARCHIVE_MISSING, "", text),
                UNRECORDED => self.add(FILES_UNRECORDED, "", text),
                LOST_LINES => self.add(LOSES_LINES, "", text),
                DISK => self.add(DISK_FULL, "", format!("aggregated files: {text}")),
                // A program may read as this subscriber now and then. If none does, the subscriber becomes late.
                about if about.starts_with(SUBSCRIBER) => {}
                about => self.add(WARNING, about, text),
            }
        }
        let Some(manager) = control.current().manager.clone() else { return };
        for (node, error) in locked(&manager.unreachable).iter() {
            self.add(UNREACHABLE, node, format!("the logs of {node} cannot be read: {error}"));
        }
    }
}

/// How long a healthy reader collects lines before it confirms them.
fn collecting_time(current: &Current, reader: &str) -> Duration {
    if reader == COUNTS {
        return MAX_COUNTS_WINDOW;
    }
    let mut sinks = current.logd.sinks.values();
    let store = sinks.find(|sink| sink.subscriber == reader && matches!(sink.url, SinkUrl::S3(_)));
    store.map_or(Duration::ZERO, |sink| sink.every.get())
}

impl Onsets {
    /// Takes the present conditions, and returns those that have lasted long enough.
    fn lasting(&mut self, conditions: Conditions, now: Instant) -> Vec<Symptom> {
        self.0.retain(|key, _| conditions.0.contains_key(key));
        let mut symptoms = Vec::new();
        for (key, message) in conditions.0 {
            let since = *self.0.entry(key.clone()).or_insert(now);
            let (Code(code, after_s), subject) = key;
            if now.duration_since(since).as_secs() >= after_s {
                symptoms.push(Symptom::new(code, subject, message));
            }
        }
        symptoms
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config_documents::{MemoryFiles, NodeConf};

    use super::*;
    use crate::wire::protocol::SubscriberStatus;

    #[test]
    fn interrupted_condition_starts_anew() {
        let (mut onsets, start) = (Onsets::default(), Instant::now());
        let mut failing = Conditions::default();
        failing.add(SINK_FAILING, "bus", "refused".into());
        let mut at = |s, conditions: &Conditions| onsets.lasting(conditions.clone(), start + Duration::from_secs(s));
        assert_eq!(at(0, &failing), []);
        assert_eq!(at(9, &Conditions::default()), []);
        assert_eq!(at(10, &failing), []);
        assert_eq!(at(20, &failing), [Symptom::new("sink-failing", "bus", "refused")]);
    }

    #[test]
    fn readers_that_collect_lines_are_late_later() {
        let document = "[log.a]\n[sinks.store]\nurl = \"s3+https://127.0.0.1/logs\"\nevery = \"1h\"\n";
        let files = MemoryFiles::from_texts([("default/logd.toml", document)]);
        let logd = NodeConf::read(&files, "n1", None).unwrap().load().unwrap();
        let current = Current { logd, ..Current::default() };
        let store = current.logd.sinks["store"].subscriber.as_str();
        for (name, limit_s) in [("master", 300), ("cidr", 86_700), (store, 3_900)] {
            let late_at = |seconds| {
                let subscribers = vec![SubscriberStatus { name: name.into(), seconds, ..SubscriberStatus::default() }];
                let mut found = Conditions::default();
                found.add_late_readers(
                    &current,
                    "n1",
                    &[LogStatus { log: "a".into(), subscribers, ..LogStatus::default() }],
                );
                found.0.into_keys().collect::<Vec<_>>()
            };
            assert_eq!(late_at(limit_s - 1), []);
            assert_eq!(late_at(limit_s), [(LAGS, format!("a/{name}"))]);
        }
    }
}
