//! The queue between the inputs of a log and its writer, and how chunks form the groups that share a sync.

use std::sync::Arc;
use std::time::{Duration, Instant};

use logd_journal::Batch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Capacity: enough that the next group is ready after a sync. It takes a few full chunks of 64 to 128 KiB, or a line
/// each of some hundred clients. As much again is in memory while a group is being written. When the queue is full,
/// inputs wait.
const CAPACITY_KIB: u32 = 512;
/// The longest time from writing a line to syncing it with `mode = "fast"`.
const FAST_SYNC: Duration = Duration::from_millis(5);
/// Upper bound of the time that a group is waited for. It is also bounded by the duration of the last sync.
const MAX_LINGER: Duration = Duration::from_millis(1);
/// The pause between two looks at the queue meanwhile.
const PAUSE: Duration = Duration::from_micros(20);

/// Lines to write.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) batch: Batch,
    /// Acknowledge only after a sync, also with `mode = "fast"`.
    pub(super) safe: bool,
    /// Its writer would rather lose these lines than wait for free space.
    pub(super) may_be_refused: bool,
    pub(super) done: oneshot::Sender<Outcome>,
}

/// What has become of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Stored,
    /// The disk is full. Only a chunk that was offered gets this.
    Refused,
}

/// The log accepts no more lines: the daemon is stopping, or the journal cannot be written any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log accepts no more lines")]
pub struct Closed;

/// Resolves when the lines are acknowledged or refused.
#[derive(Debug)]
pub struct Receipt(oneshot::Receiver<Outcome>);

impl Receipt {
    pub(super) fn refused() -> Self {
        let (done, receipt) = oneshot::channel();
        let _ = done.send(Outcome::Refused);
        Self(receipt)
    }

    pub async fn wait(self) -> Result<Outcome, Closed> {
        self.0.await.map_err(|_| Closed)
    }

    /// The same for threads outside the async runtime.
    pub fn wait_blocking(self) -> Result<Outcome, Closed> {
        self.0.blocking_recv().map_err(|_| Closed)
    }
}

/// A chunk, and its part of the capacity.
type Queued = (Chunk, OwnedSemaphorePermit);

/// The end of the inputs.
#[derive(Debug)]
pub(super) struct Queue {
    /// Bounded by the free capacity.
    chunks: mpsc::UnboundedSender<Queued>,
    free_kib: Arc<Semaphore>,
}

/// The end of the writer.
#[derive(Debug)]
pub(super) struct Groups {
    chunks: mpsc::UnboundedReceiver<Queued>,
    /// The number of chunks in the last group, and how long to wait for as many.
    expected: usize,
    linger: Duration,
}

pub(super) fn new() -> (Queue, Groups) {
    let (sender, chunks) = mpsc::unbounded_channel();
    let queue = Queue { chunks: sender, free_kib: Arc::new(Semaphore::new(CAPACITY_KIB as usize)) };
    (queue, Groups { chunks, expected: 1, linger: Duration::ZERO })
}

impl Queue {
    /// Waits while the queue is full.
    pub(super) async fn send(&self, batch: Batch, safe: bool, may_be_refused: bool) -> Result<Receipt, Closed> {
        let kib = u32::try_from(batch.size_bytes() >> 10).unwrap_or(u32::MAX).saturating_add(1).min(CAPACITY_KIB);
        let permit = Arc::clone(&self.free_kib).acquire_many_owned(kib).await.map_err(|_| Closed)?;
        let (done, receipt) = oneshot::channel();
        self.chunks.send((Chunk { batch, safe, may_be_refused, done }, permit)).map_err(|_| Closed)?;
        Ok(Receipt(receipt))
    }
}

impl Groups {
    /// The next group; `None` once the log is stopped and the queue is drained. An error means that written lines are
    /// due for a sync.
    pub(super) async fn next(
        &mut self,
        dirty: bool,
        stop: &CancellationToken,
    ) -> Result<Option<Vec<Chunk>>, tokio::time::error::Elapsed> {
        let wait = if dirty { FAST_SYNC } else { Duration::MAX };
        let first = tokio::select! {
            biased;
            chunk = tokio::time::timeout(wait, self.chunks.recv()) => chunk?,
            () = stop.cancelled() => {
                self.chunks.close();
                self.chunks.recv().await
            }
        };
        Ok(first.map(|first| self.gather(first)))
    }

    /// Takes all chunks that wait, and those that follow at once. Clients that were acknowledged together send their
    /// next lines within moments; without them, every other sync would be for one client.
    fn gather(&mut self, (first, mut permits): Queued) -> Vec<Chunk> {
        let (mut group, deadline) = (vec![first], Instant::now() + self.linger);
        loop {
            let before = group.len();
            while let Ok((chunk, permit)) = self.chunks.try_recv() {
                group.push(chunk);
                permits.merge(permit);
            }
            // Some have followed, and no more do.
            let is_over = before > 1 && group.len() == before;
            if group.len() >= self.expected || is_over || Instant::now() >= deadline {
                break;
            }
            // The thread is the writer's own.
            std::thread::sleep(PAUSE);
        }
        self.expected = group.len();
        // The permits are released only now, so that a group has no more than the queue.
        group
    }

    /// Takes the chunks that wait now. Each source has only a few unacknowledged ones, which bounds their memory.
    pub(super) fn take_waiting(&mut self) -> Vec<Chunk> {
        let count = self.chunks.len();
        std::iter::from_fn(|| self.chunks.try_recv().ok()).take(count).map(|(chunk, _)| chunk).collect()
    }

    /// Reports how long it took to write and sync the last group; zero if it was not synced.
    pub(super) fn synced(&mut self, duration: Duration) {
        self.linger = duration.min(MAX_LINGER);
    }
}
