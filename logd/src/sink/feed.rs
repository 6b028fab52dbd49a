//! Sends one log to one sink: read, send, wait for confirmation, checkpoint. After a failure it restarts from
//! the last checkpoint.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::backoff::Backoff;
use cluster::documents::schema::logd::{Sink as Settings, TooLarge};
use cluster::sync::blocking;
use logd_journal::{Item, JournalError, Reader};
use tokio_util::sync::CancellationToken;

use super::syslog::TlsEnds;
use super::{Context, Message, Sent, SinkConnection, SinkError, SinkMetrics, open, oversized};
use crate::log::Log;
use crate::path::Names;

/// The size of a batch. Together with the sink's own copy of it, this is all the memory that a log and a sink
/// need.
const BATCH_BYTES: usize = 256 << 10;
/// The same limit in records.
const BATCH_RECORDS: usize = 1024;
/// The backoff between attempts to reach a sink.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_secs(10);
/// The longest time between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(20);

pub(super) struct Feed {
    pub(super) sink: String,
    pub(super) settings: Settings,
    pub(super) log: Arc<Log>,
    pub(super) context: Context,
    pub(super) metrics: Arc<SinkMetrics>,
    /// What earlier connections showed about the receiver.
    pub(super) tls_ends: Arc<TlsEnds>,
    pub(super) stop: CancellationToken,
}

/// The progress of a connection.
struct Progress {
    /// The number after the last record that was sent.
    sent: u64,
    /// Records that were sent and are not confirmed.
    unconfirmed: u64,
    /// When the first of them was sent.
    since: Instant,
}

impl Feed {
    pub(super) async fn run(self) {
        let mut backoff = Backoff::new(BACKOFF.start, BACKOFF.end);
        let mut reported = String::new();
        let mut batch_records = BATCH_RECORDS;
        loop {
            let sending = self.send(&mut backoff, batch_records);
            let Some(result) = self.stop.run_until_cancelled(sending).await else { return };
            let Err(error) = result else { return };
            // Retry an oversized line alone, or the lines behind it would be sent with each attempt.
            batch_records = if matches!(error, SinkError::TooLarge(_)) { 1 } else { BATCH_RECORDS };
            self.metrics.failures.fetch_add(1, Ordering::Relaxed);
            self.metrics.waiting.store(true, Ordering::Relaxed);
            let message = cluster::error::Chain(&error).to_string();
            if message != reported {
                tracing::warn!(
                    sink = self.sink,
                    log = self.log.name(),
                    error = message,
                    "the records of this sink wait"
                );
                reported = message;
            }
            if self.stop.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_none() {
                return;
            }
        }
    }

    /// Connects and sends until an error occurs. Returns `Ok` when the log is closed.
    async fn send(&self, backoff: &mut Backoff, mut batch_records: usize) -> Result<(), SinkError> {
        let mut connection = self.open().await?;
        let mut reader = self.log.journal().subscriber_reader(&self.settings.subscriber)?;
        let mut synced = self.log.synced();
        let mut progress = Progress { sent: reader.position().next, unconfirmed: 0, since: Instant::now() };
        loop {
            let messages;
            (reader, messages) = self.read(reader, batch_records).await?;
            let next = reader.position().next;
            if messages.is_empty() && progress.unconfirmed == 0 {
                // Skipped numbers (damage, `max_backlog`) have no records to wait for.
                progress.sent = next;
                tokio::select! {
                    arrived = synced.wait_for(|synced| *synced > next) => if arrived.is_err() { return Ok(()) },
                    // The next read closes a file that was removed meanwhile. Without its space, no record may come.
                    () = tokio::time::sleep(READ_INTERVAL) => {}
                    error = connection.idle(), if !connection.is_spent() => return Err(error),
                }
                continue;
            }
            if !messages.is_empty() {
                if connection.is_spent() {
                    connection = self.open().await?;
                }
                if progress.unconfirmed == 0 {
                    progress.since = Instant::now();
                }
                self.send_messages(&mut *connection, &messages, &mut progress).await?;
                progress.sent = next;
                batch_records = BATCH_RECORDS;
            }
            // Confirm after a fixed interval, even if records arrive continuously: this limits what a failure
            // repeats.
            let due = progress.since + connection.confirm_every();
            if due <= Instant::now() {
                self.confirm(&mut *connection, &mut progress).await?;
                backoff.reset();
            } else if messages.is_empty() {
                tokio::select! {
                    arrived = synced.wait_for(|synced| *synced > next) => if arrived.is_err() { return Ok(()) },
                    () = tokio::time::sleep_until(due.into()) => {}
                    error = connection.idle() => return Err(error),
                }
            }
        }
    }

    /// Sends records. An oversized one is stored on the node, or, with `too_large = "wait"`, ends the
    /// connection after everything before it is confirmed.
    async fn send_messages(
        &self,
        connection: &mut dyn SinkConnection,
        messages: &[Message],
        progress: &mut Progress,
    ) -> Result<(), SinkError> {
        let mut rest = messages;
        while !rest.is_empty() {
            let Sent::Before { count, reason } = connection.send(rest).await? else {
                progress.unconfirmed += rest.len() as u64;
                return Ok(());
            };
            let (before, behind) = rest.split_at(count);
            progress.unconfirmed += before.len() as u64;
            let Some((too_large, behind)) = behind.split_first() else { return Ok(()) };
            progress.sent = too_large.sequence;
            if self.settings.too_large == TooLarge::Wait {
                self.confirm(connection, progress).await?;
                return Err(SinkError::TooLarge(reason));
            }
            self.store_oversized(too_large, &reason).await?;
            progress.unconfirmed += 1;
            progress.sent = too_large.sequence + 1;
            // Or a failure behind it would store it again with each attempt.
            self.confirm(connection, progress).await?;
            rest = behind;
        }
        Ok(())
    }

    async fn store_oversized(&self, message: &Message, reason: &str) -> Result<(), SinkError> {
        let path = oversized::path_of(&self.context.data, &self.sink, self.log.name());
        let (file, copy) = (path.clone(), message.clone());
        let done = blocking(move || oversized::append(&file, &copy)).await;
        done.and_then(|stored| stored).map_err(|source| SinkError::StoreOversized { path: path.clone(), source })?;
        self.metrics.oversized.fetch_add(1, Ordering::Relaxed);
        let (sink, log, bytes) = (&self.sink, self.log.name(), message.payload.len());
        tracing::error!(sink, log, bytes, reason, path = %path.display(), "a line is too long for the sink and stored on this node");
        Ok(())
    }

    async fn open(&self) -> Result<Box<dyn SinkConnection>, SinkError> {
        let names = Names { log: self.log.name().into(), ..self.context.names.clone() };
        open(&self.sink, &self.settings, &names, &self.context, &self.tls_ends).await
    }

    async fn confirm(&self, connection: &mut dyn SinkConnection, progress: &mut Progress) -> Result<(), SinkError> {
        connection.confirm().await?;
        let (log, subscriber, next) = (self.log.clone(), self.settings.subscriber.clone(), progress.sent);
        blocking(move || log.journal().checkpoint(&subscriber, next).map(drop)).await??;
        self.metrics.confirmed.fetch_add(std::mem::take(&mut progress.unconfirmed), Ordering::Relaxed);
        self.metrics.waiting.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// The next records; empty at the end of the journal.
    async fn read(&self, mut reader: Reader, batch_records: usize) -> Result<(Reader, Vec<Message>), SinkError> {
        let (uuid, sink, log) = (self.log.journal().uuid(), self.sink.clone(), self.log.name().to_owned());
        let read = blocking(move || {
            let (mut messages, mut bytes) = (Vec::new(), 0);
            while messages.len() < batch_records && bytes < BATCH_BYTES {
                match reader.next_item()? {
                    Some(Item::Record(record)) => {
                        bytes += record.payload.len();
                        let id = format!("{uuid}-{}", record.sequence);
                        let (sequence, time_us) = (record.sequence, record.time_us);
                        messages.push(Message { id, sequence, time_us, payload: record.payload.to_vec() });
                    }
                    Some(Item::Gap(gap)) => tracing::error!(sink, log, what = %gap, "lines are missing"),
                    None => break,
                }
            }
            Ok::<_, JournalError>((reader, messages))
        });
        Ok(read.await??)
    }
}
