//! Programs on this machine that read a log as a subscriber of their own (`logd read`).
//!
//! A program holds its subscriber for as long as its connection lasts, pulls records, and acknowledges them.
//! Records that it did not acknowledge are given again.
//!
//! Invariant: a program never holds or moves a subscriber that a manager or a sink reads as. It loses one that
//! a new configuration gives to them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ec_wire::sync::{blocking, locked};
use logd_journal::{Item, JournalError, Reader};
use serde::{Deserialize, Serialize};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::leases::Held;
use super::{SubscriptionError, Subscriptions};

/// A program that reads a log as a subscriber.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HoldArgs {
    pub log: String,
    pub subscriber: String,
    /// Its process id.
    pub program: u32,
}

/// A request for records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecordsArgs {
    pub log: String,
    pub subscriber: String,
    /// The number of the first one.
    pub next: u64,
    pub max_records: u32,
    pub wait_ms: u32,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Records {
    /// Each with its number, its time in microseconds since 1970, and the line as base64.
    pub records: Vec<(u64, u64, String)>,
    /// What is missing among them.
    pub gaps: Vec<String>,
    /// The number for the next request.
    pub next: u64,
}

/// The size of an answer.
const BLOCK_BYTES: usize = 512 << 10;
/// The longest time that a request waits for records.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// The interval at which a program shows that it is alive.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Prefix of the names of programs among the readers, which nodes cannot have.
pub const PREFIX: &str = "program ";

/// The readers of programs, by log and subscriber: finding a position costs half a segment.
#[derive(Debug, Default)]
pub struct Programs(Mutex<HashMap<(String, String), Reader>>);

/// A subscriber that a program holds until this is dropped.
#[derive(Debug)]
pub struct Hold {
    log: String,
    subscriber: String,
    /// The first record that it has not acknowledged.
    pub next: u64,
    lost: CancellationToken,
    _ended: DropGuard,
}

impl Subscriptions {
    /// Makes a program the reader of a subscriber.
    pub async fn hold(&self, args: HoldArgs) -> Result<Hold, SubscriptionError> {
        let HoldArgs { log, subscriber, program } = args;
        let next = self.position_for_program(&log, &subscriber).await?;
        let lost = CancellationToken::new();
        if let Err(Held { node }) = self.leases.take(&log, &subscriber, &format!("{PREFIX}{program}"), &lost) {
            return Err(SubscriptionError::HasReader { node, log, subscriber });
        }
        let _ended = lost.clone().drop_guard();
        Ok(Hold { log, subscriber, next, lost, _ended })
    }

    /// The first record that a subscriber has not acknowledged; an error if it is not for programs.
    async fn position_for_program(&self, log: &str, subscriber: &str) -> Result<u64, SubscriptionError> {
        if !self.permissions.is_configured() {
            return Err(SubscriptionError::NotConfigured { subscriber: subscriber.into() });
        }
        let of = self.find(log)?;
        let subscribers = blocking(move || of.journal().subscribers()).await.map_err(SubscriptionError::Internal)??;
        let known: Vec<String> = subscribers.iter().map(|one| one.name.clone()).collect();
        let (node, log, name) = (self.node.clone(), log.to_owned(), subscriber.to_owned());
        let Some(found) = subscribers.iter().find(|one| one.name == subscriber) else {
            return Err(SubscriptionError::NoSubscriber { node, log, subscriber: name, known });
        };
        let has = |name: &str| known.iter().any(|known| known == name);
        match self.permissions.conf().reader_of(&node, &log, subscriber, has) {
            Some(reader) => Err(SubscriptionError::HasReader { node: reader.into(), log, subscriber: name }),
            None => Ok(found.next.max(1)),
        }
    }

    /// Keeps a subscriber for a program until another reader has it.
    pub async fn keep(&self, hold: &Hold) -> Result<(), SubscriptionError> {
        let mut changes = self.logs.changes();
        // One may have come since the position was read.
        changes.mark_changed();
        let mut renewal = tokio::time::interval(RENEW_INTERVAL);
        loop {
            tokio::select! {
                () = hold.lost.cancelled() => return Ok(()),
                Ok(()) = changes.changed() => {
                    self.position_for_program(&hold.log, &hold.subscriber).await?;
                }
                _ = renewal.tick() => self.leases.renew(&hold.log, &hold.subscriber),
            }
        }
    }

    /// The next records for a program. Waits for some; returns none if there are still none.
    pub async fn records(&self, args: RecordsArgs) -> Result<Records, SubscriptionError> {
        let log = self.find(&args.log)?;
        let wait = Duration::from_millis(args.wait_ms.into()).min(MAX_WAIT);
        let mut synced = log.synced();
        let _ = tokio::time::timeout(wait, synced.wait_for(|synced| *synced > args.next)).await;
        let key = (args.log.clone(), args.subscriber.clone());
        let known = locked(&self.programs.0).remove(&key).filter(|reader| reader.position().next == args.next);
        let read = blocking(move || {
            let mut reader = known.unwrap_or_else(|| log.journal().reader(args.next));
            let (mut records, mut bytes) = (Records::default(), 0);
            while bytes < BLOCK_BYTES && records.records.len() < args.max_records as usize {
                match reader.next_item()? {
                    Some(Item::Record(record)) => {
                        bytes += record.payload.len();
                        let line = STANDARD.encode(record.payload);
                        records.records.push((record.sequence, record.time_us, line));
                    }
                    Some(Item::Gap(gap)) => records.gaps.push(gap.to_string()),
                    None => break,
                }
            }
            records.next = reader.position().next;
            Ok::<_, JournalError>((reader, records))
        });
        let (reader, records) = read.await.map_err(SubscriptionError::Internal)??;
        locked(&self.programs.0).insert(key, reader);
        Ok(records)
    }

    /// Records that a program needs nothing below `next` any more.
    pub async fn acknowledge(&self, log: &str, subscriber: &str, next: u64) -> Result<(), SubscriptionError> {
        if !self.leases.holder(log, subscriber).is_some_and(|holder| holder.starts_with(PREFIX)) {
            return Err(SubscriptionError::NotHeld { log: log.into(), subscriber: subscriber.into() });
        }
        let (log, subscriber) = (self.find(log)?, subscriber.to_owned());
        let done = blocking(move || log.journal().checkpoint(&subscriber, next).map(drop));
        Ok(done.await.map_err(SubscriptionError::Internal)??)
    }

    fn find(&self, log: &str) -> Result<std::sync::Arc<crate::log::Log>, SubscriptionError> {
        let unknown = || SubscriptionError::UnknownLog { node: self.node.clone(), log: log.into() };
        self.logs.get(log).ok_or_else(unknown)
    }
}
