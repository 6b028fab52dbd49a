//! The log's writer: the only thread that writes its files.
//!
//! Group commit: it takes all queued requests as one batch, writes the batch with one call, syncs once, and
//! only then acknowledges the requests. After a failed sync the content of the disk is unknown, so it refuses
//! all further writes and the process has to end.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use tokio::sync::{mpsc, oneshot};

use super::LogStats;
use super::index::{Index, Location};
use super::record::{self, Record};
use super::segment::{HEADER_BYTES, Segment};
use crate::raft::{Entry, LogId, Vote};
use crate::timing::Timing;

/// Size of a batch: enough that one sync serves all queued requests, small enough for the processor's caches.
const BATCH_BYTES: usize = 8 << 20;

/// openraft's callback for appended entries.
type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

pub(crate) enum Request {
    Append { entries: Vec<Entry>, done: Flushed },
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    Won { vote: Vote },
    Truncate { keep_upto: Option<u64>, done: oneshot::Sender<io::Result<()>> },
    Purge { upto: LogId, done: oneshot::Sender<io::Result<()>> },
    Close { done: oneshot::Sender<io::Result<()>> },
}

enum Acknowledgement {
    Callback(Flushed),
    Channel(oneshot::Sender<io::Result<()>>),
}

impl Acknowledgement {
    fn send(self, result: io::Result<()>) {
        match self {
            Acknowledgement::Callback(done) => done(result),
            // The caller may have been cancelled.
            Acknowledgement::Channel(done) => drop(done.send(result)),
        }
    }
}

/// A segment that is full. Only purging removes it.
pub(super) struct FullSegment {
    pub(super) segment: Arc<Segment>,
    /// The highest index that was ever written to it.
    pub(super) highest_index: Option<u64>,
}

pub(crate) struct Writer {
    pub(super) dir: PathBuf,
    pub(super) segment_bytes: u64,
    pub(super) index: Arc<Mutex<Index>>,
    pub(super) stats: Arc<LogStats>,
    pub(super) timing: Arc<Timing>,
    /// The segments before the current one, oldest first.
    pub(super) full: Vec<FullSegment>,
    pub(super) segment: Arc<Segment>,
    pub(super) highest_index: Option<u64>,
    /// The offset of the next record in the current segment.
    pub(super) end: u64,
    /// The current segment's size.
    pub(super) capacity: u64,
    pub(super) next_sequence: u64,
    /// All records up to this sequence number are durable.
    pub(super) synced: u64,
    /// The committed log id that was written last.
    pub(super) committed: Option<LogId>,
    /// Why no further write is accepted.
    pub(super) failed: Option<String>,
}

/// Records that are written and synced together.
#[derive(Default)]
pub(super) struct Batch {
    buffer: Vec<u8>,
    /// The entries in the buffer with offset and length.
    entries: Vec<(LogId, usize, usize)>,
    acknowledgements: Vec<Acknowledgement>,
    purge: Option<LogId>,
    pub(super) must_sync: bool,
    pub(super) close: bool,
    /// When the write began, if it ends with a sync.
    begun: Option<Duration>,
}

impl Writer {
    /// Serves requests until one closes the log or all senders are dropped.
    pub(super) fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut batch = Batch::default();
        while let Some(first) = requests.blocking_recv() {
            self.gather(&mut batch, first, &mut requests);
            let close = batch.close;
            self.write_batch(&mut batch);
            self.complete_batch(&mut batch);
            if close {
                return;
            }
        }
    }

    /// Fills the batch with the request and those that are queued after it.
    pub(super) fn gather(&mut self, batch: &mut Batch, first: Request, requests: &mut mpsc::Receiver<Request>) {
        self.add_committed(batch);
        self.add(batch, first);
        while batch.buffer.len() < BATCH_BYTES && !batch.close {
            match requests.try_recv() {
                Ok(next) => self.add(batch, next),
                Err(_) => break,
            }
        }
    }

    /// The committed log id only saves a restarted member an election, so it is written along with other
    /// records and never causes a write of its own.
    fn add_committed(&mut self, batch: &mut Batch) {
        let committed = locked(&self.index).committed;
        if committed != self.committed {
            self.encode(batch, &Record::Committed(committed));
            self.committed = committed;
        }
    }

    fn add(&mut self, batch: &mut Batch, request: Request) {
        match request {
            Request::Append { entries, done } => {
                for entry in entries {
                    self.add_entry(batch, entry);
                }
                batch.must_sync = true;
                batch.acknowledgements.push(Acknowledgement::Callback(done));
            }
            Request::Vote { vote, done } => self.add_record(batch, &Record::Vote(vote), done),
            Request::Won { vote } => _ = self.encode(batch, &Record::Vote(vote)),
            Request::Truncate { keep_upto, done } => self.add_record(batch, &Record::Truncate(keep_upto), done),
            Request::Purge { upto, done } => {
                self.add_record(batch, &Record::Purge(upto), done);
                batch.purge = Some(upto);
            }
            Request::Close { done } => {
                batch.must_sync = true;
                batch.close = true;
                batch.acknowledgements.push(Acknowledgement::Channel(done));
            }
        }
    }

    fn add_record(&mut self, batch: &mut Batch, record: &Record, done: oneshot::Sender<io::Result<()>>) {
        self.encode(batch, record);
        batch.must_sync = true;
        batch.acknowledgements.push(Acknowledgement::Channel(done));
    }

    fn add_entry(&mut self, batch: &mut Batch, entry: Entry) {
        let id = entry.log_id;
        let bytes = self.encode(batch, &Record::Entry(entry));
        batch.entries.push((id, batch.buffer.len() - bytes, bytes));
        self.highest_index = self.highest_index.max(Some(id.index));
    }

    /// Encodes a record at the end of the batch and returns its size. If the current segment has no space for
    /// it, writes the records before it and creates the next segment first.
    fn encode(&mut self, batch: &mut Batch, record: &Record) -> usize {
        let start = batch.buffer.len();
        let bytes = record::encode(&mut batch.buffer, self.next_sequence, self.synced, record);
        if self.end + batch.buffer.len() as u64 > self.capacity && self.failed.is_none() {
            batch.buffer.truncate(start);
            if let Err(error) = self.write(batch).and_then(|()| self.open_next_segment(bytes as u64)) {
                self.fail("open a new segment of the log", &error);
            }
            batch.buffer.clear();
            // Encoded anew: the next segment took sequence numbers, and the records before it are synced now.
            record::encode(&mut batch.buffer, self.next_sequence, self.synced, record);
        }
        self.next_sequence += 1;
        bytes
    }

    /// Writes the batch, without a sync.
    pub(super) fn write_batch(&mut self, batch: &mut Batch) {
        batch.begun = batch.must_sync.then(|| self.timing.begin_sync());
        if self.failed.is_none()
            && let Err(error) = self.write(batch)
        {
            self.fail("write the log", &error);
        }
    }

    /// Syncs the written batch, removes purged segments, acknowledges the requests and clears the batch.
    ///
    /// After a failure, in this batch or an earlier one, all of its requests get the error.
    pub(super) fn complete_batch(&mut self, batch: &mut Batch) {
        if self.failed.is_none()
            && batch.must_sync
            && let Err(error) = self.sync()
        {
            self.fail("sync the log", &error);
        }
        if let Some(begun) = batch.begun {
            self.timing.end_sync(begun);
        }
        if self.failed.is_none()
            && let Some(upto) = batch.purge
            && let Err(error) = self.remove_segments(upto)
        {
            self.fail("remove a segment of the log", &error);
        }
        for acknowledgement in batch.acknowledgements.drain(..) {
            acknowledgement.send(match &self.failed {
                None => Ok(()),
                Some(why) => Err(io::Error::other(format!("the log takes no more writes: {why}"))),
            });
        }
        // The buffer is reused, unless a large entry made it grow far beyond a batch.
        *batch = Batch { buffer: std::mem::take(&mut batch.buffer), ..Batch::default() };
        batch.buffer.clear();
        if batch.buffer.capacity() > 2 * BATCH_BYTES {
            batch.buffer = Vec::new();
        }
    }

    /// Writes the buffer and gives its entries their locations in the index.
    fn write(&mut self, batch: &mut Batch) -> io::Result<()> {
        if batch.buffer.is_empty() {
            return Ok(());
        }
        self.segment.file.write_all_at(&batch.buffer, self.end)?;
        let mut index = locked(&self.index);
        for (id, start, bytes) in batch.entries.drain(..) {
            let location = Location { segment: self.segment.clone(), offset: self.end + start as u64, bytes };
            index.set_location(id, location);
        }
        index.shrink_cache();
        drop(index);
        self.end += batch.buffer.len() as u64;
        self.stats.written_bytes(batch.buffer.len());
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let begin = Instant::now();
        self.segment.file.sync_data()?;
        self.stats.synced(begin.elapsed());
        self.synced = self.next_sequence - 1;
        self.stats.sequence.store(self.synced, std::sync::atomic::Ordering::SeqCst);
        Ok(())
    }

    /// Syncs the full segment and creates the next one.
    ///
    /// The new segment begins with the current vote, committed and purged log ids, so that older segments can
    /// be removed. Its predecessor is synced first: damage in a segment that has a successor is never a torn
    /// write.
    fn open_next_segment(&mut self, needed: u64) -> io::Result<()> {
        self.sync()?;
        let carried_over = {
            let index = locked(&self.index);
            let vote = index.vote.map(Record::Vote);
            let committed = index.committed.map(|id| Record::Committed(Some(id)));
            [vote, committed, index.purged.map(Record::Purge)]
        };
        let bytes = self.segment_bytes.max(needed + HEADER_BYTES + 4096);
        let segment = Segment::create(&self.dir, self.segment.number + 1, self.next_sequence, bytes)?;
        let full = std::mem::replace(&mut self.segment, Arc::new(segment));
        self.full.push(FullSegment { segment: full, highest_index: self.highest_index.take() });
        (self.end, self.capacity) = (HEADER_BYTES, bytes);
        let mut buffer = Vec::new();
        for record in carried_over.into_iter().flatten() {
            record::encode(&mut buffer, self.next_sequence, self.synced, &record);
            self.next_sequence += 1;
        }
        self.segment.file.write_all_at(&buffer, self.end)?;
        self.end += buffer.len() as u64;
        self.sync()
    }

    /// Removes the oldest segments, as far as all of their entries are purged.
    fn remove_segments(&mut self, upto: LogId) -> io::Result<()> {
        let keep = self.full.iter().position(|full| full.highest_index.is_some_and(|highest| highest > upto.index));
        let purged: Vec<FullSegment> = self.full.drain(..keep.unwrap_or(self.full.len())).collect();
        for FullSegment { segment, .. } in &purged {
            std::fs::remove_file(&segment.path)?;
            tracing::debug!(path = %segment.path.display(), "removed a purged segment of the log");
        }
        if !purged.is_empty() {
            // The file system frees the blocks when the last handle is closed. With ext4 and `discard` that
            // takes tens of milliseconds, which must not delay commits. If no thread can be started, it
            // happens here.
            let _ = std::thread::Builder::new().name("log-remover".into()).spawn(move || drop(purged));
        }
        Ok(())
    }

    fn fail(&mut self, action: &str, error: &io::Error) {
        let why = format!("could not {action} in {}: {error}", self.dir.display());
        tracing::error!("{why}; no further write is accepted");
        self.failed = Some(why);
    }
}
