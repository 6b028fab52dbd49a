//! Reads the logs of one node: a connection that is re-established after failures, and a stream per log.
//!
//! A stream pulls a block while earlier ones are being written. It starts at the committed position and
//! continues behind the blocks that it submitted. The node's subscriber is moved only to committed positions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config_documents::schema::logd::{MASTER, PathPattern};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ownership::OwnershipError;
use super::state::SourceKey;
use super::writer::{Work, WriterHandle, about_files};
use super::{coverage, endings};
use crate::path::Names;
use crate::wire::protocol::{BLOCK_BYTES, JOURNAL_ENDS, JournalPosition, Request, Response, records};
use crate::wire::{Client, ClientError, Credentials};

/// Blocks of [`BLOCK_BYTES`] that all streams together may hold, pulled and not yet written. At the limit,
/// streams wait (backpressure).
pub const MAX_BLOCKS: usize = 96;
/// The size of a pull without such a permit: enough for the lines that arrive while the stream waits.
const SMALL_BYTES: u32 = 64 << 10;
/// The interval at which a stream checks whether it may write its files.
const CLAIM_INTERVAL: Duration = Duration::from_secs(2);
/// How long a pull waits for records.
const PULL_WAIT_MS: u32 = 10_000;
/// The same while a checkpoint is due.
const CHECK_WAIT_MS: u32 = 250;
/// How long a list request waits for a change.
const LIST_WAIT_MS: u32 = 10_000;
/// The interval of checkpoints. Each costs the node two syncs.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// The backoff between attempts to reach a node.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(5);
/// Blocks of a stream that may wait to be written while the next one is pulled. With several, a commit has
/// enough lines to be worth its syncs.
const MAX_PENDING_BLOCKS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// `host:port` of its log service.
    pub address: String,
    /// The subscriber as which the manager reads there.
    pub subscriber: String,
}

/// What the tasks of all nodes share.
#[derive(Debug, Clone)]
pub struct Shared {
    /// The name of this node.
    pub own_name: String,
    pub credentials: Credentials,
    pub writer: WriterHandle,
    /// Permits for blocks in memory; see [`MAX_BLOCKS`].
    pub blocks: Arc<Semaphore>,
    /// When this manager started, if it had no state then.
    pub begun_us: Option<u64>,
}

impl Shared {
    /// Records why a node's logs cannot be read, and logs a new reason.
    fn set_unreachable(&self, node: &Node, error: &ClientError) {
        let error = Chain(error).to_string();
        let former = locked(&self.writer.metrics.unreachable).insert(node.name.clone(), error.clone());
        if former.as_ref() != Some(&error) {
            tracing::warn!(node = node.name, error, "its logs cannot be read; retrying");
        }
    }

    fn clear_unreachable(&self, node: &Node) {
        locked(&self.writer.metrics.unreachable).remove(&node.name);
    }
}

/// Reads a node until `stop` is cancelled.
pub async fn follow(node: Node, shared: Shared, stop: CancellationToken) {
    let mut backoff = Backoff::new(BACKOFF.start, BACKOFF.end);
    while !stop.is_cancelled() {
        let connecting = Client::connect(&shared.credentials, &shared.own_name, &node.name, &node.address);
        let Some(connected) = stop.run_until_cancelled(connecting).await else { break };
        match connected {
            Ok(client) => {
                tracing::info!(node = node.name, "connected");
                backoff.reset();
                serve(&Arc::new(client), &node, &shared, &stop).await;
                if !stop.is_cancelled() {
                    tracing::info!(node = node.name, "the connection ended");
                }
            }
            Err(error) => shared.set_unreachable(&node, &error),
        }
        let _ = stop.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
    }
    shared.clear_unreachable(&node);
}

/// The streams of one connection.
struct Streams {
    client: Arc<Client>,
    shared: Shared,
    /// By log: the subscriber as which it is read, and the token that ends the stream.
    open: BTreeMap<String, (String, CancellationToken)>,
    tasks: TaskTracker,
    last_stream: u32,
    ended: CancellationToken,
}

async fn serve(client: &Arc<Client>, node: &Node, shared: &Shared, stop: &CancellationToken) {
    let mut streams = Streams {
        client: Arc::clone(client),
        shared: shared.clone(),
        open: BTreeMap::new(),
        tasks: TaskTracker::new(),
        last_stream: 0,
        ended: stop.child_token(),
    };
    let mut known = 0;
    loop {
        let request = client.request(Request::List { known, wait_ms: LIST_WAIT_MS });
        let response = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = client.ended() => break,
            response = request => response,
        };
        match response {
            Ok(Response::Logs { known: now, logs }) => {
                known = now;
                shared.clear_unreachable(node);
                streams.update(node, &logs).await;
            }
            Ok(other) => {
                shared.set_unreachable(node, &client.unexpected(&other));
                break;
            }
            Err(error) => {
                shared.set_unreachable(node, &error);
                break;
            }
        }
    }
    // Streams hold permits and unwritten blocks. Wait for them before the next connection opens the same
    // logs.
    streams.ended.cancel();
    streams.tasks.close();
    streams.tasks.wait().await;
}

impl Streams {
    /// Opens a stream for each log that has a subscriber for this manager, its own or else `master`, and ends
    /// the streams of logs without one.
    async fn update(&mut self, node: &Node, logs: &[(String, Vec<String>)]) {
        let mut readable = BTreeMap::new();
        for (log, subscribers) in logs {
            let names = [node.subscriber.as_str(), MASTER];
            let name = names.into_iter().find(|name| subscribers.iter().any(|one| one == name));
            readable.extend(name.map(|name| (log.clone(), name.to_owned())));
        }
        self.open.retain(|log, (subscriber, end)| {
            let unchanged = readable.get(log) == Some(subscriber) && !end.is_cancelled();
            if !unchanged {
                end.cancel();
            }
            unchanged
        });
        for (log, subscriber) in readable {
            if self.open.contains_key(&log) {
                continue;
            }
            self.last_stream += 1;
            let end = self.ended.child_token();
            let stream = Stream {
                client: Arc::clone(&self.client),
                shared: self.shared.clone(),
                number: self.last_stream,
                source: SourceKey { node: node.name.clone(), log: log.clone() },
                subscriber: subscriber.clone(),
                end: end.clone(),
            };
            self.tasks.spawn(stream.run());
            self.open.insert(log, (subscriber, end));
        }
    }
}

/// Why the files for a log's lines are not this manager's.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error("{0}; with %{{m}} in logfile, each manager has files of its own")]
    Owned(OwnershipError),
    #[error("{}", Chain(.0))]
    Failed(OwnershipError),
    #[error(transparent)]
    Task(std::io::Error),
}

/// Why a stream has stopped reading without an error.
enum Stopped {
    /// The writer has not taken a block. It is read again.
    Discarded,
    /// The node's daemon stops, and has sent all lines.
    JournalEnded,
}

struct Stream {
    client: Arc<Client>,
    shared: Shared,
    number: u32,
    source: SourceKey,
    subscriber: String,
    end: CancellationToken,
}

impl Stream {
    async fn run(self) {
        let mut reported = String::new();
        let about = format!("{}/{}", self.source.node, self.source.log);
        while !self.end.is_cancelled() {
            let Some(result) = self.end.run_until_cancelled(self.read(&about)).await else { break };
            match result {
                Ok(Stopped::Discarded) => {}
                Ok(Stopped::JournalEnded) | Err(ClientError::Disconnected { .. }) => break,
                Err(error) => {
                    self.mark_behind(None);
                    let message = error.to_string();
                    if message != reported {
                        tracing::warn!(log = self.source.log, error = message, "a log cannot be read; retrying");
                        reported = message;
                    }
                }
            }
            let _ = self.end.run_until_cancelled(tokio::time::sleep(BACKOFF.start * 10)).await;
        }
        [about, about_files(&self.source)].iter().for_each(|about| self.shared.writer.notes.clear(about));
        locked(&self.shared.writer.metrics.behind).remove(&self.source);
        // Free the number at the node. If the connection has ended, there is nothing to free.
        let _ = tokio::time::timeout(BACKOFF.end, self.client.request(Request::Close { stream: self.number })).await;
    }

    /// Records for searches that lines are not written yet, with the time of the first one if it is known.
    fn mark_behind(&self, since_us: Option<u64>) {
        let mut behind = locked(&self.shared.writer.metrics.behind);
        let known = behind.entry(self.source.clone()).or_default();
        *known = known.or(since_us);
    }

    /// Waits while the archive is missing, or another manager owns the files for this log's lines. They stay at the
    /// node.
    async fn wait_for_files(&self, about: &str) {
        while let Err(error) = self.claim(self.wait_for_archive().await).await {
            self.mark_behind(None);
            self.shared.writer.notes.set(about, &format!("lines wait at their nodes: {error}"));
            tokio::time::sleep(CLAIM_INTERVAL).await;
        }
        self.shared.writer.notes.clear(about);
        let mut behind = locked(&self.shared.writer.metrics.behind);
        if behind.get(&self.source) == Some(&None) {
            behind.remove(&self.source);
        }
    }

    /// Returns the pattern of the files once they are present. The writer reports why they are not.
    async fn wait_for_archive(&self) -> PathPattern {
        let mut present = self.shared.writer.present.clone();
        let pattern = present.wait_for(Option::is_some).await.ok().and_then(|pattern| pattern.clone());
        match pattern {
            Some(pattern) => pattern,
            // The writer has ended, and the stream is about to be cancelled.
            None => std::future::pending().await,
        }
    }

    /// Makes this manager the owner of the files for this log's lines.
    async fn claim(&self, pattern: PathPattern) -> Result<(), ClaimError> {
        let SourceKey { node, log } = self.source.clone();
        let names = Names { log, node, subcluster: self.client.subcluster().to_owned() };
        let ownership = self.shared.writer.ownership.clone();
        let claimed = blocking(move || ownership.claim(&pattern, &names));
        claimed.await.map_err(ClaimError::Task)?.map_err(|error| match error {
            OwnershipError::Owned { .. } => ClaimError::Owned(error),
            error => ClaimError::Failed(error),
        })
    }

    /// Opens the stream and reads as long as it can. Notes are `about` the log.
    async fn read(&self, about: &str) -> Result<Stopped, ClientError> {
        let committed = self.shared.writer.positions.borrow().get(&self.source).copied();
        let open = Request::Open {
            stream: self.number,
            log: self.source.log.clone(),
            subscriber: self.subscriber.clone(),
            from: committed,
        };
        let response = self.client.request(open).await?;
        let Response::Opened { position, moved } = response else { return Err(self.client.unexpected(&response)) };
        if moved.is_none() {
            let state = self.shared.writer.identity.dir().to_owned();
            let _ = blocking(move || endings::take(&state, position.uuid)).await;
        }
        // Not before the node has agreed: a manager must not own files for lines that it may not read.
        self.wait_for_files(about).await;
        if let Some(why) = &moved {
            tracing::error!(
                node = self.source.node,
                log = self.source.log,
                why,
                "the journal was replaced: reading from the position of the subscriber"
            );
            // The former journal may have had lines behind the committed position.
            self.record_gap(false).await;
        }
        if committed.is_none() && position.next > 1 {
            self.record_gap(true).await;
        }
        let mut jump = moved.is_some();
        // A new journal is committed even without lines, or each connection would report the same loss again.
        let is_new_journal = committed.is_some_and(|committed| committed.uuid != position.uuid);
        let mut position = position;
        // The node may have missed the checkpoint of an earlier commit.
        let known = if committed.is_some() { 0 } else { position.next };
        let mut checkpointed = (known, Instant::now());
        let mut pending: Vec<oneshot::Receiver<()>> = Vec::new();
        let mut more = false;
        loop {
            if !wait_for_writer(&mut pending).await {
                return Ok(Stopped::Discarded);
            }
            // After the journal was replaced, the committed position belongs to the old one until the first
            // block is committed.
            let committed = if jump { 0 } else { self.committed(position) };
            if committed > checkpointed.0 && checkpointed.1.elapsed() >= CHECKPOINT_EVERY {
                self.client.request(Request::Checkpoint { stream: self.number, next: committed }).await?;
                checkpointed = (committed, Instant::now());
            }
            let permit = match more {
                true => Arc::clone(&self.shared.blocks).acquire_owned().await.ok(),
                false => None,
            };
            let (max_bytes, wait_ms) = match more {
                true => (BLOCK_BYTES, 0),
                // Wait only briefly if a checkpoint is due.
                false if checkpointed.0 < position.next => (SMALL_BYTES, CHECK_WAIT_MS),
                false => (SMALL_BYTES, PULL_WAIT_MS),
            };
            let response = match self.client.request(Request::Pull { stream: self.number, max_bytes, wait_ms }).await {
                Err(ClientError::Refused { message, .. }) if message == JOURNAL_ENDS => {
                    return Ok(self.record_end(position.uuid, pending).await);
                }
                response => response?,
            };
            let Response::Records(block) = response else { return Err(self.client.unexpected(&response)) };
            more = block.more;
            if !block.gaps.is_empty() {
                self.record_gap(false).await;
            }
            let to = JournalPosition { next: block.next, segment_created_us: block.segment_created_us, ..position };
            if block.records > 0 || to.next != position.next || (jump && is_new_journal) {
                let Some(receipt) = self.submit(block, position, jump, permit).await? else {
                    return Ok(Stopped::Discarded);
                };
                position = to;
                if !std::mem::take(&mut jump) {
                    pending.push(receipt);
                } else if receipt.await.is_err() {
                    return Ok(Stopped::Discarded);
                }
            } else if pending.is_empty() {
                locked(&self.shared.writer.metrics.behind).remove(&self.source);
            }
        }
    }

    /// Records that a journal is delivered to its end, once its last blocks are committed.
    async fn record_end(&self, journal: [u8; 16], pending: Vec<oneshot::Receiver<()>>) -> Stopped {
        for receipt in pending {
            if receipt.await.is_err() {
                return Stopped::Discarded;
            }
        }
        let state = self.shared.writer.identity.dir().to_owned();
        if let Ok(Err(error)) = blocking(move || endings::record(&state, journal)).await {
            tracing::warn!(log = self.source.log, %error, "a replacement of this journal will count as a loss");
        }
        Stopped::JournalEnded
    }

    /// Records that the node no longer sends lines which this manager has not written.
    async fn record_gap(&self, is_new_source: bool) {
        let (source, writer) = (self.source.clone(), self.shared.writer.clone());
        let begun_us = self.shared.begun_us.filter(|_| is_new_source);
        let pattern = self.wait_for_archive().await;
        let recorded = blocking(move || {
            let dir_mode = writer.output.borrow().options.dir;
            if is_new_source && coverage::has_files(&pattern, &source) {
                return Ok(());
            }
            coverage::record_gap(&pattern, &source.log, begun_us, dir_mode)
        });
        if let Ok(Err(error)) = recorded.await {
            tracing::error!(log = self.source.log, error = %Chain(&error), "searches will not say that earlier lines are missing");
        }
    }

    /// The committed position of this stream's journal.
    fn committed(&self, position: JournalPosition) -> u64 {
        let positions = self.shared.writer.positions.borrow();
        positions
            .get(&self.source)
            .filter(|committed| committed.uuid == position.uuid)
            .map_or(0, |committed| committed.next)
    }

    /// Submits a block to the writer; `None` if the writer has ended.
    async fn submit(
        &self,
        block: crate::wire::protocol::Block,
        from: JournalPosition,
        jump: bool,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Option<oneshot::Receiver<()>>, ClientError> {
        let refused = |message: String| ClientError::Refused { node: self.source.node.clone(), message };
        let to = JournalPosition { next: block.next, segment_created_us: block.segment_created_us, ..from };
        let more = block.more;
        let gaps = block.gaps.clone();
        let unpacked = blocking(move || block.unpack()).await;
        let raw = unpacked.map_err(|error| refused(error.to_string()))?.map_err(|error| refused(error.to_string()))?;
        if let Some((time_us, _)) = records(&raw).next() {
            self.mark_behind(Some(time_us));
        }
        let (done, receipt) = oneshot::channel();
        let subcluster = self.client.subcluster().to_owned();
        let work = Work { source: self.source.clone(), subcluster, from, to, jump, more, raw, gaps, done, permit };
        Ok(self.shared.writer.work.send(work).await.is_ok().then_some(receipt))
    }
}

/// Waits while [`MAX_PENDING_BLOCKS`] are being written. False if a block was discarded.
async fn wait_for_writer(pending: &mut Vec<oneshot::Receiver<()>>) -> bool {
    while pending.len() >= MAX_PENDING_BLOCKS {
        if pending.remove(0).await.is_err() {
            return false;
        }
    }
    let mut written = true;
    pending.retain_mut(|receipt| match receipt.try_recv() {
        Ok(()) => false,
        Err(oneshot::error::TryRecvError::Empty) => true,
        Err(oneshot::error::TryRecvError::Closed) => {
            written = false;
            false
        }
    });
    written
}
