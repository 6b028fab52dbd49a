//! The subscribers of this node's journals: their lag, their readers, and who may change them.
//!
//! The log service (`server`) and the commands on this machine (`control`) both work on this.

pub mod leases;
pub mod past;
pub mod permissions;
pub mod programs;
pub mod unread;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use config_documents::schema::logd::Logd;
use logd_journal::JournalError;
use tokio_util::sync::CancellationToken;

use crate::log::Log;
use crate::node::Logs;
use crate::path::now_us;
use crate::sink::AllSinkMetrics;
use crate::wire::protocol::{LogStatus, SubscriberStatus};
use leases::{Held, Leases};
use past::Past;
use permissions::{Caller, Permissions};
use programs::Programs;

#[derive(Debug)]
pub struct Subscriptions {
    node: String,
    logs: Arc<Logs>,
    pub permissions: Permissions,
    leases: Leases,
    sinks: ArcSwap<AllSinkMetrics>,
    programs: Programs,
    pub past: Past,
}

#[derive(Debug, thiserror::Error)]
pub enum SubscriptionError {
    #[error("{node} has no log {log}")]
    UnknownLog { node: String, log: String },
    #[error("logd.toml does not let {node} read {log} as {subscriber} here")]
    MayNotRead { node: String, log: String, subscriber: String },
    #[error("{node} is neither a manager nor a voter")]
    MayNotChange { node: String },
    #[error("{node} reads {log} as {subscriber}; one subscriber has one reader")]
    HasReader { node: String, log: String, subscriber: String },
    #[error("the daemon has no configuration yet, which may give {subscriber} to a manager")]
    NotConfigured { subscriber: String },
    #[error("no program reads {log} as {subscriber} at the moment")]
    NotHeld { log: String, subscriber: String },
    #[error("the log {log} on {node} has no subscriber {subscriber}, but {}", known.join(", "))]
    NoSubscriber { node: String, log: String, subscriber: String, known: Vec<String> },
    #[error("logd.toml still names {subscriber} as a subscriber of {log}")]
    Configured { subscriber: String, log: String },
    #[error("logd.toml still names {subscriber} as the subscriber of the sink {sink}")]
    ConfiguredForSink { subscriber: String, sink: String },
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("an internal error of logd")]
    Internal(#[source] std::io::Error),
}

/// A change of subscribers. Without `logs` it applies to all.
#[derive(Debug, Clone)]
pub enum Change {
    /// `at_end`: skip the records that exist.
    Add {
        subscriber: String,
        logs: Vec<String>,
        at_end: bool,
    },
    Remove {
        subscriber: String,
        logs: Vec<String>,
    },
}

impl Subscriptions {
    pub fn new(node: &str, logs: Arc<Logs>) -> Self {
        let permissions = Permissions::new(node);
        Self {
            node: node.into(),
            logs,
            permissions,
            leases: Leases::default(),
            sinks: ArcSwap::default(),
            programs: Programs::default(),
            past: Past::default(),
        }
    }

    /// Applies a new configuration, and the metrics of its sinks.
    pub fn configure(&self, conf: &Logd, sinks: AllSinkMetrics) {
        self.permissions.configure(conf);
        self.sinks.store(Arc::new(sinks));
        // Programs check whether their subscribers still belong to them.
        self.logs.notify_changed();
    }

    /// Makes a stream of the caller the reader of a subscriber. `lost` is cancelled when another stream takes
    /// over.
    pub fn start_reading(
        &self,
        caller: &Caller,
        log: &str,
        subscriber: &str,
        lost: &CancellationToken,
    ) -> Result<(), SubscriptionError> {
        self.leases.take(log, subscriber, &caller.node, lost).map_err(|Held { node }| SubscriptionError::HasReader {
            node,
            log: log.into(),
            subscriber: subscriber.into(),
        })
    }

    /// Records that the reader of a subscriber is alive.
    pub fn renew_lease(&self, log: &str, subscriber: &str) {
        self.leases.renew(log, subscriber);
    }

    /// The sink or node that reads as this subscriber.
    fn reader(&self, log: &str, subscriber: &str) -> Option<String> {
        let Some(sink) = self.permissions.sink_of(log, subscriber) else { return self.leases.holder(log, subscriber) };
        let sinks = self.sinks.load();
        let metrics = sinks.iter().find(|((of, to), _)| *of == sink && to == log);
        let state = metrics.and_then(|(_, metrics)| metrics.state());
        Some(state.map_or_else(|| format!("sink {sink}"), |state| format!("sink {sink} ({state})")))
    }

    /// The content of this node's journals and the lag of their subscribers. Reads the disk.
    pub fn status(&self) -> Result<Vec<LogStatus>, JournalError> {
        let status = self.logs.all().iter().map(|log| self.status_of(log)).collect::<Result<Vec<_>, _>>()?;
        self.past.add(&status, now_us() / 1_000_000);
        Ok(status)
    }

    fn status_of(&self, log: &Log) -> Result<LogStatus, JournalError> {
        let status = log.journal().status()?;
        let now = now_us();
        let subscribers = status.subscribers.iter().map(|lag| SubscriberStatus {
            name: lag.subscriber.name.clone(),
            next: lag.subscriber.next,
            records: lag.records,
            bytes: lag.bytes,
            seconds: lag.oldest_us.map_or(0, |oldest| now.saturating_sub(oldest) / 1_000_000),
            dropped: lag.subscriber.dropped_records,
            reader: self.reader(log.name(), &lag.subscriber.name),
        });
        Ok(LogStatus {
            log: log.name().into(),
            configured: log.settings().is_some(),
            bytes: status.bytes(),
            first: status.first,
            next: status.next,
            cut_lines: log.counters.truncated_lines.load(Relaxed),
            full: log.counters.full.load(Relaxed),
            blocked: log.counters.blocked.load(Relaxed),
            max_backlog: log.settings().map_or(0, |settings| settings.max_backlog.bytes()),
            subscribers: subscribers.collect(),
        })
    }

    /// Adds or removes a subscriber, and returns the number of logs that changed. Idempotent. Reads the disk.
    pub fn change(&self, change: &Change) -> Result<u32, SubscriptionError> {
        let mut changed = 0;
        let (name, named) = match change {
            Change::Add { subscriber, logs, .. } | Change::Remove { subscriber, logs } => (subscriber, logs),
        };
        let all = self.logs.all();
        if let Some(missing) = named.iter().find(|name| !all.iter().any(|log| log.name() == *name)) {
            return Err(SubscriptionError::UnknownLog { node: self.node.clone(), log: missing.clone() });
        }
        for log in all.iter().filter(|log| named.is_empty() || named.iter().any(|name| name == log.name())) {
            let journal = log.journal();
            let result = match change {
                Change::Add { at_end: true, .. } => journal.subscribe_at_end(name).map(drop),
                Change::Add { .. } => journal.subscribe(name).map(drop),
                Change::Remove { .. } => {
                    self.refuse_configured(log, name)?;
                    journal.unsubscribe(name).map(drop)
                }
            };
            match result {
                Ok(()) => changed += 1,
                Err(JournalError::SubscriberExists { .. } | JournalError::NoSubscriber { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if changed > 0 {
            self.logs.notify_changed();
        }
        Ok(changed)
    }

    /// A subscriber that `logd.toml` names would be added again with the next configuration, without its
    /// position.
    fn refuse_configured(&self, log: &Log, subscriber: &str) -> Result<(), SubscriptionError> {
        let subscriber = subscriber.to_owned();
        if log.settings().is_some_and(|settings| settings.subscribers.contains(&subscriber)) {
            return Err(SubscriptionError::Configured { subscriber, log: log.name().into() });
        }
        match self.permissions.sink_of(log.name(), &subscriber) {
            Some(sink) => Err(SubscriptionError::ConfiguredForSink { subscriber, sink }),
            None => Ok(()),
        }
    }
}
