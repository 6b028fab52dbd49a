//! A stream: one log for one subscriber, in blocks that the manager pulls.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use logd_journal::{Item, JournalError, Position, Reader, Uuid};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::responses::{Responses, internal_error, refused};
use crate::log::Log;
use crate::subscriptions::Subscriptions;
use crate::wire::protocol::{BLOCK_BYTES, BlockBuilder, JOURNAL_ENDS, JournalPosition, Request, Response};

/// Blocks that are built concurrently for all connections: bounded by processors, and by half a dozen buffers
/// of memory.
const MAX_CONCURRENT_BUILDS: usize = 2;
/// The longest time that a request waits at the node, whatever it asks for.
pub const MAX_WAIT: Duration = Duration::from_secs(20);

/// The block builders of all streams, reused for their buffers.
#[derive(Debug)]
pub struct BlockBuilders {
    permits: Semaphore,
    idle: Mutex<Vec<BlockBuilder>>,
}

impl Default for BlockBuilders {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT_BUILDS), idle: Mutex::default() }
    }
}

impl BlockBuilders {
    fn take(&self) -> BlockBuilder {
        locked(&self.idle).pop().unwrap_or_default()
    }

    fn put_back(&self, builder: BlockBuilder) {
        locked(&self.idle).push(builder);
    }
}

/// Determines where a stream begins, and if that is not the manager's position, why. Reads the disk.
pub fn start_position(
    log: &Log,
    subscriber: &str,
    from: Option<JournalPosition>,
) -> Result<(Position, Option<String>), JournalError> {
    let journal = log.journal();
    let subscribers = journal.subscribers()?;
    let Some(found) = subscribers.iter().find(|one| one.name == subscriber) else {
        return Err(JournalError::NoSubscriber { path: log.dir().into(), name: subscriber.into() });
    };
    let own = Position { uuid: journal.uuid(), next: found.next.max(1) };
    let Some(from) = from else { return Ok((own, None)) };
    let wanted = Position { uuid: Uuid(from.uuid), next: from.next };
    match journal.reader_at(wanted) {
        Ok(_) => {
            // The position exists in this journal. It may still be an older backup that was written again,
            // with the same numbers for other records.
            let created_us = journal.segment_created_us(from.next)?;
            let known = from.segment_created_us;
            if known != 0 && created_us.is_some_and(|created_us| created_us != known) {
                let reason = format!("record {} is another one: an older copy was put here", from.next - 1);
                return Ok((own, Some(reason)));
            }
            Ok((wanted, None))
        }
        Err(JournalError::InvalidPosition { what, .. }) => Ok((own, Some(what))),
        Err(error) => Err(error),
    }
}

pub struct Stream {
    pub subscriptions: Arc<Subscriptions>,
    pub builders: Arc<BlockBuilders>,
    pub log: Arc<Log>,
    /// See [`Log::ended`].
    pub ended: watch::Receiver<bool>,
    pub subscriber: String,
    /// `None` while a block is being read, and after a read failed.
    pub reader: Option<Reader>,
    /// Cancelled when another stream takes over the subscriber, or the connection ends.
    pub lost: CancellationToken,
    pub responses: Responses,
    /// The permits for blocks of this connection.
    pub blocks: Arc<Semaphore>,
}

fn taken_over() -> Response {
    refused("another connection reads as this subscriber now")
}

impl Stream {
    /// Serves pulls and checkpoints in order, until the stream is closed or lost.
    pub async fn serve(mut self, mut requests: mpsc::Receiver<(u32, Request)>) {
        loop {
            let next = self.lost.run_until_cancelled(requests.recv()).await;
            let Some(Some((number, request))) = next else { break };
            self.subscriptions.renew_lease(self.log.name(), &self.subscriber);
            let (response, permit) = match request {
                Request::Pull { max_bytes, wait_ms, .. } => self.pull(max_bytes, wait_ms).await,
                Request::Checkpoint { next, .. } => (self.checkpoint(next).await, None),
                _ => (refused("not a request for a stream"), None),
            };
            self.responses.send_block(number, &response, permit).await;
        }
        self.lost.cancel();
        // Queued requests must not remain without a response.
        requests.close();
        while let Ok((number, _)) = requests.try_recv() {
            self.responses.send(number, &taken_over()).await;
        }
    }

    /// Waits for records and returns a block of them, with its permit.
    async fn pull(&mut self, max_bytes: u32, wait_ms: u32) -> (Response, Option<OwnedSemaphorePermit>) {
        let Some(reader) = self.reader.take() else { return (refused("the stream is broken"), None) };
        let next = reader.position().next;
        let mut synced = self.log.synced();
        let wait = Duration::from_millis(wait_ms.into()).min(MAX_WAIT);
        tokio::select! {
            _ = synced.wait_for(|synced| *synced > next) => {}
            _ = self.ended.wait_for(|ended| *ended) => {}
            () = self.lost.cancelled() => {}
            () = tokio::time::sleep(wait) => {}
        }
        let has_ended = *self.ended.borrow();
        if has_ended && self.log.journal().synced() <= next {
            return (refused(JOURNAL_ENDS), None);
        }
        // The connection's permit first: a stream that waits for a slow client must not occupy a build
        // permit.
        let block_permit = self.lost.run_until_cancelled(self.blocks.clone().acquire_owned()).await;
        let build_permit = self.lost.run_until_cancelled(self.builders.permits.acquire()).await;
        if self.lost.is_cancelled() {
            return (taken_over(), None);
        }
        let journal = Arc::clone(self.log.journal());
        let max_bytes = max_bytes.min(BLOCK_BYTES) as usize;
        let builders = Arc::clone(&self.builders);
        let built = blocking(move || {
            let mut reader = reader;
            let mut builder = builders.take();
            let block = fill(&mut builder, &mut reader, max_bytes).map(|()| {
                let next = reader.position().next;
                let created_us = journal.segment_created_us(next).ok().flatten().unwrap_or(0);
                builder.finish(next, created_us, journal.synced() > next)
            });
            // After an error the builder holds a partial block.
            if block.is_ok() {
                builders.put_back(builder);
            }
            (reader, block)
        });
        let built = built.await;
        drop(build_permit);
        let response = match built {
            Ok((reader, Ok(block))) => {
                self.reader = Some(reader);
                // Only a reader finds damage in a segment before the last one.
                if let Some(gap) = block.gaps.first() {
                    self.log.problems.mark_losing(&gap.message, Instant::now());
                }
                Response::Records(block)
            }
            Ok((_, Err(error))) => refused(Chain(&error).to_string()),
            Err(_) => internal_error(),
        };
        (response, block_permit.and_then(Result::ok))
    }

    async fn checkpoint(&self, next: u64) -> Response {
        let (log, subscriber) = (Arc::clone(&self.log), self.subscriber.clone());
        let done = blocking(move || log.journal().checkpoint(&subscriber, next).map(drop)).await;
        match done {
            Ok(Ok(())) => Response::Done { changed: 1 },
            Ok(Err(error)) => refused(Chain(&error).to_string()),
            Err(_) => internal_error(),
        }
    }
}

/// Adds records until `max_bytes` are exceeded, so that a longer record gets through, too.
fn fill(builder: &mut BlockBuilder, reader: &mut Reader, max_bytes: usize) -> Result<(), JournalError> {
    while builder.bytes() < max_bytes {
        match reader.next_item()? {
            Some(Item::Record(record)) => builder.push(record.time_us, record.payload),
            Some(Item::Gap(gap)) => builder.push_gap(gap.to - gap.from, gap.to_string()),
            None => break,
        }
    }
    Ok(())
}
