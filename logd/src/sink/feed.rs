//! Sends one log to one sink: read, send, wait for confirmation, checkpoint. After a failure it restarts from
//! the last checkpoint.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use config_documents::schema::logd::{Sink as Settings, SinkUrl, TooLarge};
use ec_wire::backoff::Backoff;
use ec_wire::sync::blocking;
use logd_journal::{Item, JournalError, Reader};
use tokio_util::sync::CancellationToken;

use super::connect::Connector;
use super::{Context, Delivery, Learned, Message, Sent, SinkConnection, SinkError, SinkMetrics, open};
use crate::log::Log;
use crate::log::problems::Kind;
use crate::path::Names;

/// The size of a batch. Together with the sink's own copy of it, this is all the memory that a log and a sink
/// need.
const BATCH_BYTES: usize = 256 << 10;
/// The same limit in records.
const BATCH_RECORDS: usize = 1024;
/// The backoff between attempts to reach a sink.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_secs(10);
/// Attempts to store an object before it is made again from the journal, with the sink's present credentials.
const OBJECT_ATTEMPTS: u32 = 8;
/// The longest time between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(20);
/// Without records to send, a failure is over once a connection has lasted so long.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Feed {
    pub(super) sink: String,
    pub(super) settings: Settings,
    pub(super) log: Arc<Log>,
    pub(super) context: Context,
    pub(super) metrics: Arc<SinkMetrics>,
    pub(super) learned: Learned,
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

impl Progress {
    /// Counts the first records of a list as sent, and removes them from it.
    fn pass(&mut self, rest: &mut &[Message], count: usize) {
        let (passed, behind) = rest.split_at(count.min(rest.len()));
        self.unconfirmed += passed.len() as u64;
        self.sent = passed.last().map_or(self.sent, |last| last.sequence + 1);
        *rest = behind;
    }
}

impl Feed {
    pub(super) async fn run(self) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.watch_aside() => {}
            () = self.send_forever() => {}
        }
        self.log.problems.end_others(&self.about(""), &[]);
    }

    /// Returns when the log is closed.
    async fn send_forever(&self) {
        let mut backoff = Backoff::new(BACKOFF.start, BACKOFF.end);
        let mut batch_records = BATCH_RECORDS;
        while let Err(error) = self.send_while_trusted(&mut backoff, batch_records).await {
            // Retry an oversized line alone, or the lines behind it would be sent with each attempt.
            let is_oversized = matches!(error, SinkError::TooLarge(_) | SinkError::StoreOversized { .. });
            batch_records = if is_oversized { 1 } else { BATCH_RECORDS };
            self.pause_after(&error, &mut backoff).await;
        }
    }

    /// Reports a failure, and waits for the backoff or as long as the sink has asked.
    async fn pause_after(&self, error: &SinkError, backoff: &mut Backoff) {
        self.metrics.failures.fetch_add(1, Ordering::Relaxed);
        self.metrics.waiting.store(true, Ordering::Relaxed);
        let message = format!("the records of the sink {} wait: {}", self.sink, ec_wire::error::Chain(error));
        self.log.problems.begin_as(Kind::SinkFails(self.sink.clone()), &self.about("waits"), message);
        tokio::time::sleep(backoff.next_delay().max(error.retry_after())).await;
    }

    fn end_failure(&self) {
        self.metrics.waiting.store(false, Ordering::Relaxed);
        self.log.problems.end(&self.about("waits"));
    }

    async fn send_while_trusted(&self, backoff: &mut Backoff, batch_records: usize) -> Result<(), SinkError> {
        let Context { secrets, identity, .. } = &self.context;
        let connector = Connector { sink: &self.sink, secrets, identity: identity.as_ref() };
        // Sinks over HTTP never rely on the cluster's CA. A server of NATS may demand TLS whatever the URL says.
        let may_use_ca = matches!(self.settings.url, SinkUrl::Nats(_) | SinkUrl::NatsTls(_) | SinkUrl::SyslogTls(_));
        tokio::select! {
            biased;
            () = connector.until_ca_ends(), if may_use_ca => Err(SinkError::CaEnded),
            result = self.send(backoff, batch_records) => result,
        }
    }

    /// Connects and sends until an error occurs. Returns `Ok` when the log is closed.
    async fn send(&self, backoff: &mut Backoff, mut batch_records: usize) -> Result<(), SinkError> {
        let mut connection = self.open().await?;
        let mut reader = self.log.journal().subscriber_reader(&self.settings.subscriber)?;
        let mut synced = self.log.synced();
        let mut progress = Progress { sent: reader.position().next, unconfirmed: 0, since: Instant::now() };
        // The records of an object that failed have waited for their interval already.
        let backlog_end = *synced.borrow();
        let is_repeated = |backoff: &Backoff| backoff.failures() > 0;
        loop {
            let messages;
            (reader, messages) = self.read(reader, batch_records).await?;
            let next = reader.position().next;
            if messages.is_empty() && progress.unconfirmed == 0 {
                // Skipped numbers (damage, `max_backlog`) have no records to wait for.
                progress.sent = next;
                let has_failed = self.metrics.waiting.load(Ordering::Relaxed);
                tokio::select! {
                    arrived = synced.wait_for(|synced| *synced > next) => if arrived.is_err() { return Ok(()) },
                    // The next read closes a file that was removed meanwhile. Without its space, no record may come.
                    () = tokio::time::sleep(READ_INTERVAL) => {}
                    () = tokio::time::sleep(RECOVERED_AFTER), if has_failed => self.end_failure(),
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
                let sent = self.send_messages(&mut *connection, &messages, &mut progress, backoff).await;
                if sent.is_err() && connection.delivery() == Delivery::Requests && progress.unconfirmed > 0 {
                    self.confirm(&mut *connection, &mut progress, backoff).await?;
                }
                sent?;
                progress.sent = next;
                batch_records = BATCH_RECORDS;
            }
            // Confirm after a fixed interval, even if records arrive continuously: this limits what a failure
            // repeats.
            let due = progress.since + connection.confirm_every();
            let is_overdue = connection.delivery() == Delivery::Objects && is_repeated(backoff) && next >= backlog_end;
            if due <= Instant::now() || is_overdue {
                self.confirm(&mut *connection, &mut progress, backoff).await?;
            } else if messages.is_empty() {
                tokio::select! {
                    arrived = synced.wait_for(|synced| *synced > next) => if arrived.is_err() { return Ok(()) },
                    () = tokio::time::sleep_until(due.into()) => {}
                    error = connection.idle() => return Err(error),
                }
            }
        }
    }

    /// Sends records. Those that the sink does not accept are saved on the node. With `too_large = "wait"`, an
    /// oversized one ends the connection after everything before it is confirmed.
    async fn send_messages(
        &self,
        connection: &mut dyn SinkConnection,
        messages: &[Message],
        progress: &mut Progress,
        backoff: &mut Backoff,
    ) -> Result<(), SinkError> {
        let mut rest = messages;
        while !rest.is_empty() {
            match connection.send(rest).await? {
                Sent::All => {
                    progress.pass(&mut rest, usize::MAX);
                    return Ok(());
                }
                Sent::Part { count } => progress.pass(&mut rest, count),
                Sent::Refused { count, refused, reason } => {
                    self.save_refused(&rest[..count], refused, &reason).await;
                    progress.pass(&mut rest, count);
                    progress.unconfirmed -= refused as u64;
                }
                Sent::Before { count, reason } => {
                    progress.pass(&mut rest, count);
                    let Some(too_large) = rest.first() else { return Ok(()) };
                    progress.sent = too_large.sequence;
                    if self.settings.too_large == TooLarge::Wait {
                        self.checkpoint(connection, progress).await?;
                        return Err(SinkError::TooLarge(reason));
                    }
                    if progress.unconfirmed > 0 {
                        // Otherwise a failure to save it would repeat the records before it with each attempt.
                        self.confirm(connection, progress, backoff).await?;
                    }
                    self.save_oversized(too_large, &reason).await?;
                    progress.pass(&mut rest, 1);
                }
            }
            // Otherwise a failure behind them would send or save these records again.
            self.confirm(connection, progress, backoff).await?;
        }
        Ok(())
    }

    async fn open(&self) -> Result<Box<dyn SinkConnection>, SinkError> {
        let names = Names { log: self.log.name().into(), ..self.context.names.clone() };
        open(&self.sink, &self.settings, &names, &self.log, &self.context, &self.learned).await
    }

    /// Has the sink confirm what was sent. An object that it does not take is offered again at once, with a backoff.
    async fn confirm(
        &self,
        connection: &mut dyn SinkConnection,
        progress: &mut Progress,
        backoff: &mut Backoff,
    ) -> Result<(), SinkError> {
        let mut attempts = if connection.delivery() == Delivery::Objects { OBJECT_ATTEMPTS } else { 1 };
        while let Err(error) = self.checkpoint(connection, progress).await {
            attempts -= 1;
            if attempts == 0 || !error.is_transient() {
                return Err(error);
            }
            self.pause_after(&error, backoff).await;
        }
        backoff.reset();
        Ok(())
    }

    async fn checkpoint(&self, connection: &mut dyn SinkConnection, progress: &mut Progress) -> Result<(), SinkError> {
        connection.confirm().await?;
        let (log, subscriber, next) = (self.log.clone(), self.settings.subscriber.clone(), progress.sent);
        blocking(move || log.journal().checkpoint(&subscriber, next).map(drop)).await??;
        self.metrics.confirmed.fetch_add(std::mem::take(&mut progress.unconfirmed), Ordering::Relaxed);
        self.end_failure();
        progress.since = Instant::now();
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
