//! One log: its journal and the thread that writes it.
//!
//! Inputs hand over chunks: a batch of lines, with the position in their source as metadata of the batch. The
//! writer thread takes all waiting chunks (`queue.rs`), appends them, syncs once and acknowledges them. An
//! acknowledged chunk is on disk (with `mode = "fast"`: written), together with its source position. Chunks
//! that are not acknowledged are sent again by sources that can do so, and the stored position tells how far
//! the source was read.
//!
//! Backpressure: while the disk is full, or the backlog with `at_limit = "block"`, the thread retries until
//! there is space. Then the queue fills, and the inputs wait. A disk is full when only its reserve is left. Without
//! `at_limit = "block"`, the lines of programs are then refused, so that logging does not stop a service.

pub mod problems;
mod queue;
mod text_copy;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use config_documents::schema::logd::{AtLimit, JournalMode, Log as Settings, PathPattern};
use logd_journal::{Batch, Durability, Event, Journal, JournalError, Options, Reserve, Retention};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use problems::Problems;
use queue::{Chunk, Groups, Queue};
pub use queue::{Closed, Outcome, Receipt};
use text_copy::TextCopy;

use crate::path::{Names, now_us};

/// The interval of retries while the disk is full.
const RETRY: Duration = Duration::from_millis(200);
/// A disk counts as full once nothing could be written for so long. At the reserve, a journal that is being delivered
/// waits for the next checkpoint, which comes within two seconds.
const FULL_AFTER: Duration = Duration::from_secs(3);
/// The size of the chunk for which there has to be space before programs are heard again.
const PROBE_BYTES: u64 = 4 << 10;
/// The timeout of an append that blocks at `max_backlog`. The thread then checks whether it should stop, and
/// retries.
const BLOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of source positions that are kept; beyond it the least recently used ones are removed. Each has
/// some 60 bytes.
const MAX_SOURCES: usize = 4096;
/// The prefix of the keys of positions in files.
pub const FILE_KEY: &[u8] = b"file:";
/// The prefix of the keys of containers' unfinished lines.
pub const PARTS_KEY: &[u8] = b"parts:";
/// The key of the position in the systemd journal.
pub const JOURNALD_KEY: &[u8] = b"journald";
/// The age at which the position of an unused source is removed.
pub const SOURCE_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3600);

/// Counters since the daemon started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Lines that were truncated at `max_line`.
    pub truncated_lines: AtomicU64,
    /// Duplicate lines that a client sent again.
    pub repeated_lines: AtomicU64,
    /// Lines dropped unread at `max_backlog`.
    pub dropped_lines: AtomicU64,
    /// Lines of programs that were refused while the disk was full.
    pub refused_lines: AtomicU64,
    /// Syslog datagrams that the kernel dropped.
    pub dropped_datagrams: AtomicU64,
    /// How often a socket reached `max_connections`.
    pub connection_limits: AtomicU64,
    /// The disk is full.
    pub full: AtomicBool,
    /// Writers are blocked at `max_backlog`.
    pub blocked: AtomicBool,
}

#[derive(Debug)]
pub struct Log {
    name: String,
    journal: Arc<Journal>,
    queue: Queue,
    synced: watch::Sender<u64>,
    /// True once the journal gets no further record. Each stream of a manager has a receiver.
    ended: watch::Sender<bool>,
    text: watch::Sender<Option<PathPattern>>,
    fast: Arc<AtomicBool>,
    /// `None` once the log is no longer configured. Its journal is then only read.
    settings: watch::Sender<Option<Settings>>,
    pub counters: Arc<Counters>,
    /// What is wrong with its inputs and its text copy.
    pub problems: Arc<Problems>,
    /// Held by an input that reads from stored positions until its last lines are written. On a full disk that may
    /// be long after the next input was started, which continues behind them.
    pub source: tokio::sync::Mutex<()>,
    stop: CancellationToken,
    abandon: CancellationToken,
}

/// The writer thread of a log.
#[derive(Debug)]
pub struct Writer {
    thread: std::thread::JoinHandle<()>,
}

impl Writer {
    /// Waits until everything that was handed over is on disk and the thread has ended. Call [`Log::stop`]
    /// first.
    pub fn join(self) {
        if self.thread.join().is_err() {
            tracing::error!("the writer thread of a log panicked");
        }
    }
}

/// The context in which a log is opened.
#[derive(Debug, Clone)]
pub struct LogContext {
    /// The journal's directory.
    pub dir: PathBuf,
    pub names: Names,
    /// Cancelled when a journal of this node cannot be written any more. The daemon then ends, and the next
    /// start recovers what is on disk.
    pub failed: CancellationToken,
}

impl Log {
    /// Opens or creates the journal and starts the writer thread.
    pub fn open(context: &LogContext, settings: Option<&Settings>) -> Result<(Arc<Self>, Writer), JournalError> {
        let counters = Arc::new(Counters::default());
        let problems = Arc::new(Problems::new(&context.names.log));
        let options = Options {
            node: context.names.node.clone(),
            sync_delay: None,
            on_event: Some(event_listener(&context.names.log, &counters, &problems)),
            ..Options::default()
        };
        let journal = Arc::new(Journal::open(&context.dir, options)?);
        let (queue, groups) = queue::new();
        let synced = watch::Sender::new(journal.synced());
        let (text, text_changes) = watch::channel(None);
        let fast = Arc::new(AtomicBool::new(false));
        let (stop, abandon) = (CancellationToken::new(), CancellationToken::new());
        let log = Arc::new(Self {
            name: context.names.log.clone(),
            journal: Arc::clone(&journal),
            queue,
            synced: synced.clone(),
            ended: watch::Sender::new(false),
            text,
            fast: Arc::clone(&fast),
            settings: watch::Sender::new(None),
            counters: Arc::clone(&counters),
            problems: Arc::clone(&problems),
            source: tokio::sync::Mutex::default(),
            stop: stop.clone(),
            abandon: abandon.clone(),
        });
        log.configure(settings)?;
        // The log and its thread share the journal, the counters and the tokens; settings travel over
        // channels.
        let thread = WriterThread {
            journal,
            names: context.names.clone(),
            synced,
            text_changes,
            text: None,
            settings: log.settings.subscribe(),
            reserve: Reserve::default(),
            fast,
            counters,
            problems,
            failed: context.failed.clone(),
            stop,
            abandon,
        };
        let runtime = tokio::runtime::Handle::current();
        let spawned = std::thread::Builder::new()
            .name(format!("log-{}", context.names.log))
            .spawn(move || thread.run(groups, &runtime));
        let thread = spawned.map_err(|source| JournalError::Io {
            action: "start the writer of",
            path: context.dir.clone(),
            source,
        })?;
        Ok((log, Writer { thread }))
    }

    /// Applies new settings. Queued lines are not affected.
    pub fn configure(&self, settings: Option<&Settings>) -> Result<(), JournalError> {
        if let Some(settings) = settings {
            for subscriber in &settings.subscribers {
                self.journal.ensure_subscriber(subscriber)?;
            }
            let at_limit = match settings.at_limit {
                AtLimit::DropOldest => logd_journal::AtLimit::DropOldest,
                AtLimit::Block => logd_journal::AtLimit::Block(BLOCK_TIMEOUT),
            };
            let retention = Retention { age: settings.keep.into(), ..Retention::default() };
            self.journal.set_limits(Some(settings.max_backlog.bytes()), at_limit, retention);
            self.fast.store(settings.mode == JournalMode::Fast, Ordering::Relaxed);
        }
        self.text.send_replace(settings.and_then(|settings| settings.text.clone()));
        self.settings.send_replace(settings.cloned());
        Ok(())
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The settings; `None` once the log is no longer configured.
    pub fn settings(&self) -> Option<Settings> {
        self.settings.borrow().clone()
    }

    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    pub fn dir(&self) -> &Path {
        self.journal.dir()
    }

    /// The number after the last record that readers can see; updated after every sync.
    pub fn synced(&self) -> watch::Receiver<u64> {
        self.synced.subscribe()
    }

    /// Becomes true with [`Log::end`].
    pub fn ended(&self) -> watch::Receiver<bool> {
        self.ended.subscribe()
    }

    /// Notifies the streams that no record follows, and waits until they are closed. The writer has been joined.
    pub async fn end(&self) {
        self.ended.send_replace(true);
        self.ended.closed().await;
    }

    /// Refuses new lines. Lines that were handed over are still written.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Stops waiting for free space. Lines that are not written yet remain unacknowledged, and sources that
    /// can will send them again.
    pub fn abandon(&self) {
        self.abandon.cancel();
    }

    /// Queues lines for writing; waits while the queue is full. With `safe` they are acknowledged only after
    /// a sync, whatever the log's mode.
    pub async fn write(&self, batch: Batch, safe: bool) -> Result<Receipt, Closed> {
        self.queue.send(batch, safe, false).await
    }

    /// The same for the lines of a program, which are refused while the disk is full, unless the log blocks.
    pub async fn offer(&self, batch: Batch, safe: bool) -> Result<Receipt, Closed> {
        if self.counters.full.load(Ordering::Relaxed) && !blocks_writers(self.settings.borrow().as_ref()) {
            count_refused(&batch, &self.counters, &self.problems);
            return Ok(Receipt::refused());
        }
        self.queue.send(batch, safe, true).await
    }

    /// [`Log::write`] for threads of the runtime's blocking pool.
    pub fn write_blocking(&self, batch: Batch, safe: bool) -> Result<Receipt, Closed> {
        tokio::runtime::Handle::current().block_on(self.write(batch, safe))
    }
}

fn blocks_writers(settings: Option<&Settings>) -> bool {
    settings.is_some_and(|settings| settings.at_limit == AtLimit::Block)
}

fn count_refused(batch: &Batch, counters: &Counters, problems: &Problems) {
    let lines = batch.len() as u64;
    let all = counters.refused_lines.fetch_add(lines, Ordering::Relaxed) + lines;
    let message = format!("{all} lines are missing: they were refused since logd started, because the disk was full");
    problems.may_be_missing_of("refused", message);
}

/// How far an attempt to write a group got.
enum Attempt {
    Complete,
    /// The chunks that were appended are synced, and the others have to wait.
    DiskFull,
}

/// Turns journal events into log messages, counters and losses.
fn event_listener(log: &str, counters: &Arc<Counters>, problems: &Arc<Problems>) -> logd_journal::Listener {
    let (log, counters, problems) = (log.to_owned(), Arc::clone(counters), Arc::clone(problems));
    Arc::new(move |event| match event {
        Event::Dropped(dropped) => {
            let records = dropped.sequences.end - dropped.sequences.start;
            counters.dropped_lines.fetch_add(records, Ordering::Relaxed);
            problems.mark_losing("the oldest lines were dropped unread at max_backlog", Instant::now());
            tracing::error!(log, records, lost = ?dropped.lost, "max_backlog is reached: the oldest lines are dropped unread");
        }
        Event::Blocked { subscriber } => {
            if !counters.blocked.swap(true, Ordering::Relaxed) {
                tracing::error!(log, subscriber, "max_backlog is reached: writers wait for this subscriber");
            }
        }
        Event::Corrupted { .. } | Event::SegmentsMissing { .. } => {
            problems.mark_losing("lines may be missing, because the journal is damaged", Instant::now());
            tracing::error!(log, ?event, "the journal is damaged");
        }
        Event::DamagedSubscriber { .. } | Event::SyncFailed { .. } => {
            tracing::error!(log, ?event, "the journal is damaged");
        }
        Event::TornTail { .. } | Event::UnfinishedSegment { .. } => {
            tracing::info!(log, ?event, "recovered from an unclean shutdown; no acknowledged line is lost");
        }
        Event::RemovalFailed { reason } => {
            tracing::warn!(log, reason, "consumed records cannot be removed; retrying later")
        }
    })
}

/// The state of the writer thread.
struct WriterThread {
    journal: Arc<Journal>,
    names: Names,
    synced: watch::Sender<u64>,
    text_changes: watch::Receiver<Option<PathPattern>>,
    text: Option<TextCopy>,
    settings: watch::Receiver<Option<Settings>>,
    reserve: Reserve,
    fast: Arc<AtomicBool>,
    counters: Arc<Counters>,
    problems: Arc<Problems>,
    failed: CancellationToken,
    stop: CancellationToken,
    abandon: CancellationToken,
}

impl WriterThread {
    fn run(mut self, mut groups: Groups, runtime: &tokio::runtime::Handle) {
        self.remove_expired_sources();
        let mut dirty = false;
        loop {
            let Ok(group) = runtime.block_on(groups.next(dirty, &self.stop)) else {
                dirty = false;
                if !self.sync_written() {
                    break;
                }
                continue;
            };
            let Some(group) = group else { break };
            // One chunk that needs a sync makes the whole group safe, since the sync covers all of it.
            let safe = !self.fast.load(Ordering::Relaxed) || group.iter().any(|chunk| chunk.safe);
            let started = Instant::now();
            let written = self.write(group, &mut groups, safe);
            groups.synced(if safe { started.elapsed() } else { Duration::ZERO });
            if let Err(error) = written {
                if self.abandon.is_cancelled() {
                    tracing::warn!(log = self.names.log, "stopped without free space; queued lines are not written");
                    break;
                }
                let error = ec_wire::error::Chain(&error);
                tracing::error!(log = self.names.log, %error, "the journal cannot be written any more");
                self.failed.cancel();
                break;
            }
            dirty = !safe;
        }
        self.sync_written();
    }

    /// Appends and acknowledges a group, and syncs it if `safe`. Retries without limit while there is no space.
    fn write(&mut self, mut group: Vec<Chunk>, groups: &mut Groups, mut safe: bool) -> Result<(), JournalError> {
        let mut appended = Vec::new();
        let mut progressed = Instant::now();
        loop {
            match self.try_write(&mut group, &mut appended, safe) {
                Ok(Attempt::Complete) => {
                    self.acknowledge(group);
                    return Ok(());
                }
                Ok(Attempt::DiskFull) => {}
                // Network file systems notice only during a sync that the disk is full. The next append rolls back the
                // unsynced records. Others of the group may be on disk already, if a segment was full.
                Err(JournalError::SyncFailed { .. }) => {
                    let synced = self.journal.synced();
                    let is_kept = |numbers: &Range<u64>| !numbers.is_empty() && numbers.end <= synced;
                    appended.truncate(appended.iter().rposition(is_kept).map_or(0, |last| last + 1));
                }
                // The append itself has waited.
                Err(JournalError::BacklogFull { .. }) if !self.gives_up() => continue,
                Err(error) => return Err(error),
            }
            if !appended.is_empty() {
                self.acknowledge(group.drain(..appended.len()).collect());
                appended.clear();
                progressed = Instant::now();
            }
            if progressed.elapsed() >= FULL_AFTER {
                self.report_full();
                self.refuse(&mut group, groups);
                // The group may have got chunks that need a sync.
                safe = true;
            }
            if self.gives_up() {
                return Err(JournalError::Closed { path: self.journal.dir().into() });
            }
            if group.is_empty() && self.stop.is_cancelled() {
                return Ok(());
            }
            std::thread::sleep(RETRY);
        }
    }

    /// `appended` are the numbers of the chunks that need not be appended again.
    fn try_write(
        &mut self,
        group: &mut [Chunk],
        appended: &mut Vec<Range<u64>>,
        safe: bool,
    ) -> Result<Attempt, JournalError> {
        let attempt = match self.append(group, appended) {
            Ok(()) => Attempt::Complete,
            Err(JournalError::DiskFull { .. }) => Attempt::DiskFull,
            Err(error) => return Err(error),
        };
        if safe || matches!(attempt, Attempt::DiskFull) {
            self.journal.sync()?;
        }
        Ok(attempt)
    }

    fn append(&mut self, group: &mut [Chunk], appended: &mut Vec<Range<u64>>) -> Result<(), JournalError> {
        // All of its chunks were refused.
        if group.is_empty() {
            return self.reserve.admit(&self.journal, PROBE_BYTES);
        }
        while let Some(chunk) = group.get_mut(appended.len()) {
            self.reserve.admit(&self.journal, chunk.batch.size_bytes() as u64)?;
            appended.push(self.journal.append_with(&mut chunk.batch, Durability::Fast)?);
        }
        Ok(())
    }

    fn acknowledge(&mut self, chunks: Vec<Chunk>) {
        if self.counters.full.swap(false, Ordering::Relaxed) {
            tracing::info!(log = self.names.log, "there is free space again: inputs continue");
        }
        if self.counters.blocked.swap(false, Ordering::Relaxed) {
            tracing::info!(log = self.names.log, "the backlog is below max_backlog again: inputs continue");
        }
        self.copy_text(&chunks);
        self.synced.send_replace(self.journal.synced());
        for chunk in chunks {
            // The input may have ended without waiting for its receipt.
            let _ = chunk.done.send(Outcome::Stored);
        }
    }

    fn report_full(&self) {
        if !self.counters.full.swap(true, Ordering::Relaxed) {
            tracing::error!(log = self.names.log, dir = %self.journal.dir().display(), "no free space: inputs wait");
        }
    }

    /// Refuses the lines of programs in a group, and those that wait behind it.
    fn refuse(&self, group: &mut Vec<Chunk>, groups: &mut Groups) {
        if blocks_writers(self.settings.borrow().as_ref()) {
            return;
        }
        group.extend(groups.take_waiting());
        for chunk in group.extract_if(.., |chunk| chunk.may_be_refused) {
            count_refused(&chunk.batch, &self.counters, &self.problems);
            let _ = chunk.done.send(Outcome::Refused);
        }
    }

    fn gives_up(&self) -> bool {
        self.failed.is_cancelled() || self.abandon.is_cancelled()
    }

    /// Returns false if the journal cannot be written any more.
    fn sync_written(&self) -> bool {
        let result = self.journal.sync();
        self.synced.send_replace(self.journal.synced());
        match result {
            Ok(()) => true,
            // Reported as an event; the next append recovers.
            Err(JournalError::SyncFailed { .. }) => true,
            Err(error) => {
                tracing::error!(log = self.names.log, error = %ec_wire::error::Chain(&error), "the journal cannot be synced");
                self.failed.cancel();
                false
            }
        }
    }

    fn copy_text(&mut self, group: &[Chunk]) {
        if self.text_changes.has_changed().unwrap_or(false) || self.text.is_none() {
            let pattern = self.text_changes.borrow_and_update().clone();
            self.text = pattern.map(|pattern| TextCopy::new(pattern, self.names.clone(), Arc::clone(&self.problems)));
        }
        let Some(text) = &mut self.text else { return };
        for chunk in group {
            text.add(chunk.batch.payloads());
        }
        text.flush(now_us());
    }

    /// Removes the positions of sources that were not used for long. Each client has one, so they would
    /// accumulate. Those in files and in the systemd journal stay: a file may be quiet for months, and a machine
    /// off for weeks.
    fn remove_expired_sources(&self) {
        let now_s = now_us() / 1_000_000;
        let mut sources: Vec<(u64, Vec<u8>)> = self
            .journal
            .all_metadata()
            .into_iter()
            .filter(|(key, _)| !key.starts_with(FILE_KEY) && !key.starts_with(PARTS_KEY) && key != JOURNALD_KEY)
            .map(|(key, value)| (SourcePosition::parse(&value).map_or(0, |position| position.last_used_s), key))
            .collect();
        sources.sort_unstable();
        let surplus = sources.len().saturating_sub(MAX_SOURCES);
        let expired = |last_used_s: u64| now_s.saturating_sub(last_used_s) > SOURCE_EXPIRY.as_secs();
        let removed =
            sources.iter().enumerate().filter(|(index, (last_used_s, _))| *index < surplus || expired(*last_used_s));
        let mut keys = removed.map(|(_, (_, key))| key).peekable();
        if keys.peek().is_none() {
            return;
        }
        tracing::debug!(log = self.names.log, "removing the positions of expired sources");
        // The next segment starts without the removed entries.
        self.journal.remove_metadata(keys.map(Vec::as_slice));
    }
}

/// The stored position in a source, and when it was read last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourcePosition {
    /// A line number or a byte offset.
    pub position: u64,
    pub last_used_s: u64,
}

impl SourcePosition {
    /// A position read now.
    pub fn now(position: u64) -> Self {
        Self { position, last_used_s: now_us() / 1_000_000 }
    }

    /// The stored form: two little-endian numbers, followed by data of the source's own.
    pub fn encode(self, extra: &[u8]) -> Vec<u8> {
        let mut out = self.position.to_le_bytes().to_vec();
        out.extend_from_slice(&self.last_used_s.to_le_bytes());
        out.extend_from_slice(extra);
        out
    }

    /// `None` if the value is malformed.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let number = |at: usize| Some(u64::from_le_bytes(value.get(at..at + 8)?.try_into().ok()?));
        Some(Self { position: number(0)?, last_used_s: number(8)? })
    }
}
