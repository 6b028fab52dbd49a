//! The Raft log on disk: an append-only file in segments.
//!
//! It is no database, because a commit then waits for nothing but one append and one fdatasync. [`record`]
//! and [`segment`] describe the bytes.
//!
//! Invariants:
//! * An entry is readable when `append` returns, and acknowledged only after its sync.
//! * A write that a crash tore was never acknowledged. The next start removes it and logs that.
//! * Damage anywhere else is an error: the records after it prove that an acknowledged write is lost.
//! * After a failed sync nothing more is written.
//!
//! Non-goals: reading past damage. A damaged member is rebuilt from the others; a single server, from a
//! backup.

mod index;
mod record;
mod segment;
#[cfg(test)]
mod simulated;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_wire::sync::locked;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};

use self::index::{Gap, Index, Location, Lookup};
use self::record::Record;
use self::segment::{HEADER_BYTES, Segment};
#[cfg(test)]
pub(crate) use self::simulated::SimulatedDisk;
use self::writer::FullSegment;
pub(crate) use self::writer::{Request, Writer};
use super::{Entry, FAR_BEHIND, LogId, RaftTypes, Vote};
use crate::environment::{self, Environment};
use crate::timing::Timing;

/// Requests queued for the writer. openraft has a handful in flight; when the queue is full, openraft waits.
const QUEUE: usize = 256;
/// Limit of one read for applying, beyond the first entry.
const READ_BYTES: usize = 8 << 20;
/// The same for a replication request, which is sent again as a whole if its connection breaks.
const REQUEST_BYTES: usize = 1 << 20;
const REQUEST_ENTRIES: u64 = 64;
/// The same for a follower that is far behind: a large sync there would delay other syncs on its disk.
const FAR_BEHIND_READ_BYTES: usize = 256 << 10;

/// Why the log cannot be opened or used.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("could not {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} has log version {version}, this build knows 1: it was written by a newer ecconfigd, run that", path.display())]
    Version { path: PathBuf, version: u32 },
    #[error("{} at offset {offset}: a record of kind {kind}, version {version}, which this build does not know: it was written by a newer ecconfigd, run that", path.display())]
    UnknownRecord { path: PathBuf, offset: u64, kind: u8, version: u8 },
    /// Damage to acknowledged writes.
    #[error("{} is damaged at offset {offset}: {what}. Acknowledged entries are lost, so this node must not continue; restore its data directory or let it join again", path.display())]
    Damaged { path: PathBuf, offset: u64, what: String },
    /// The log ends before the state does.
    #[error(
        "the log ends at index {last}, but the state has index {applied}: acknowledged entries are lost, so this node must not continue; restore its data directory or let it join again"
    )]
    EndsBeforeState { last: u64, applied: u64 },
    /// The state ends before the log begins.
    #[error(
        "the state ends at index {applied}, and the log begins behind index {purged}: neither the database nor the snapshot can be used, so this node cannot recover by itself; let it join again (`eccfg node replace`), or restore its data directory"
    )]
    BeginsAfterState { applied: u64, purged: u64 },
}

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct LogStats {
    syncs: AtomicU64,
    sync_ns: AtomicU64,
    bytes: AtomicU64,
    sequence: AtomicU64,
    /// Durations of the newest syncs, for percentiles.
    recent_ns: Mutex<VecDeque<u64>>,
}

impl LogStats {
    fn synced(&self, took: Duration) {
        const KEPT: usize = 1024;
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_ns.fetch_add(ns, Ordering::Relaxed);
        let mut recent = locked(&self.recent_ns);
        if recent.len() == KEPT {
            recent.pop_front();
        }
        recent.push_back(ns);
    }

    fn written_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The number of syncs and their total duration.
    pub fn syncs(&self) -> (u64, Duration) {
        (self.syncs.load(Ordering::Relaxed), Duration::from_nanos(self.sync_ns.load(Ordering::Relaxed)))
    }

    /// The sequence number of the last durable record. No crash lowers it.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence.load(Ordering::SeqCst)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// A quantile of the newest syncs' durations; `share` is between 0 and 1.
    pub fn sync_quantile(&self, share: f64) -> Duration {
        let mut recent: Vec<u64> = locked(&self.recent_ns).iter().copied().collect();
        recent.sort_unstable();
        let at = ((recent.len() as f64) * share) as usize;
        Duration::from_nanos(recent.get(at.min(recent.len().saturating_sub(1))).copied().unwrap_or(0))
    }
}

/// The Raft log on this node. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    index: Arc<Mutex<Index>>,
    requests: mpsc::Sender<Request>,
    stats: Arc<LogStats>,
    environment: Arc<dyn Environment>,
    timing: Arc<Timing>,
    is_saving_vote: Arc<AtomicBool>,
}

impl LogStore {
    /// Opens the log in a directory, which is created if it is missing, and starts its writer.
    pub fn open(dir: &Path, segment_bytes: u64) -> Result<LogStore, LogError> {
        let (log, writer, receiver) =
            LogStore::open_without_writer(dir, segment_bytes, environment::SystemEnvironment::shared())?;
        std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || writer.run(receiver))
            .map_err(|source| LogError::Io { action: "start the writer of", path: dir.to_owned(), source })?;
        Ok(log)
    }

    /// The same in another environment and without the writer's thread: the caller serves the requests.
    pub(crate) fn open_without_writer(
        dir: &Path,
        segment_bytes: u64,
        environment: Arc<dyn Environment>,
    ) -> Result<(LogStore, Writer, mpsc::Receiver<Request>), LogError> {
        let io = |action, source| LogError::Io { action, path: dir.to_owned(), source };
        std::fs::create_dir_all(dir).map_err(|e| io("create", e))?;
        let stats = Arc::new(LogStats::default());
        let timing = Timing::new(environment.clone());
        let mut writer = recover(dir, segment_bytes, stats.clone(), timing.clone())?;
        locked(&writer.index).shrink_cache();
        writer.synced = writer.next_sequence.saturating_sub(1);
        stats.sequence.store(writer.synced, Ordering::SeqCst);
        let index = writer.index.clone();
        let (requests, receiver) = mpsc::channel(QUEUE);
        Ok((LogStore { index, requests, stats, environment, timing, is_saving_vote: Arc::default() }, writer, receiver))
    }

    /// The measurements that this log reports its syncs to.
    pub(crate) fn timing(&self) -> Arc<Timing> {
        self.timing.clone()
    }

    /// The vote and the last entry, which may not be durable yet.
    pub(super) fn position(&self) -> (Vote, Option<LogId>) {
        let index = locked(&self.index);
        (index.vote.unwrap_or_else(|| Vote::new(0, 0)), index.last())
    }

    pub(super) fn is_saving_vote(&self) -> bool {
        self.is_saving_vote.load(Ordering::Relaxed)
    }

    pub fn stats(&self) -> Arc<LogStats> {
        self.stats.clone()
    }

    /// Checks at the start that the log did not lose entries that the state has.
    ///
    /// A single voter commits nothing before it is synced in this log, so a log that ends before the state is
    /// damaged. With other voters it may end there. Either a crash came between installing a snapshot and
    /// purging the log, or an entry was durable on a quorum of the others, hence committed and applied here,
    /// before it was written here. This node was not part of that quorum, and openraft fills the gap. The
    /// vote must exist in any case, because it is synced before anything else: without it this node could
    /// vote twice in a term.
    pub fn check_covers(&self, applied: u64, others_vote: bool) -> Result<(), LogError> {
        let index = locked(&self.index);
        let last = index.last().map_or(0, |id| id.index);
        if last >= applied || (others_vote && index.vote.is_some()) {
            return Ok(());
        }
        Err(LogError::EndsBeforeState { last, applied })
    }

    /// Checks at the start that the log reaches back to the state: entries between the two would be in
    /// neither.
    pub fn check_reaches(&self, applied: u64) -> Result<(), LogError> {
        let purged = locked(&self.index).purged.map_or(0, |id| id.index);
        if applied >= purged { Ok(()) } else { Err(LogError::BeginsAfterState { applied, purged }) }
    }

    /// Up to where the log is to be compacted if its entries have more bytes than this. Half of them are left,
    /// so that it is rarely due.
    pub(crate) fn excess(&self, limit_bytes: u64) -> Option<u64> {
        locked(&self.index).excess(limit_bytes)
    }

    /// Syncs the log and stops the writer. Later writes fail.
    pub async fn close(&self) -> io::Result<()> {
        self.request(|done| Request::Close { done }).await
    }

    async fn send(&self, request: Request) -> io::Result<()> {
        self.requests.send(request).await.map_err(|_| io::Error::other("the log is closed"))
    }

    /// Sends a request and waits until the writer acknowledges it.
    async fn request(&self, request: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Request) -> io::Result<()> {
        let (done, acknowledged) = oneshot::channel();
        self.send(request(done)).await?;
        acknowledged.await.map_err(|_| io::Error::other("the log is closed"))?
    }

    /// Reads the entries of `start..end`, or the first of them that fit into the limit, at least one.
    ///
    /// Cached entries are returned at once. Files are read on a blocking thread, since the disk may be slow.
    async fn read(&self, start: u64, end: u64, limit_bytes: usize) -> io::Result<Vec<Entry>> {
        let lookups = locked(&self.index).range(start, end, limit_bytes);
        let all_cached = lookups.iter().all(Lookup::is_cached);
        let load = move || lookups.into_iter().map(Lookup::load).collect();
        if all_cached { load() } else { self.environment.blocking(load).await? }
    }

    /// Reads without the async runtime, for the simulation's invariants. Blocks.
    #[cfg(test)]
    pub(crate) fn read_now(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        locked(&self.index).range(start, end, usize::MAX).into_iter().map(Lookup::load).collect()
    }
}

/// Reads all segments and returns a writer that continues after them.
fn recover(dir: &Path, segment_bytes: u64, stats: Arc<LogStats>, timing: Arc<Timing>) -> Result<Writer, LogError> {
    let mut index = Index::default();
    let mut full: Vec<FullSegment> = Vec::new();
    let mut end = HEADER_BYTES;
    let mut next_sequence = 1;
    let list = segment::list(dir).map_err(|source| LogError::Io { action: "list", path: dir.to_owned(), source })?;
    for (at, (number, path)) in list.iter().enumerate() {
        let io = |action| move |source| LogError::Io { action, path: path.clone(), source };
        let segment = Arc::new(Segment::open(*number, path).map_err(io("open"))?);
        let Some(scan) = segment.scan(at + 1 == list.len())? else {
            tracing::warn!(path = %path.display(), "removed a segment of the log whose creation a crash interrupted");
            std::fs::remove_file(path).map_err(io("remove"))?;
            continue;
        };
        // Purging removes the oldest segments, so a gap can only be at the beginning.
        if full.last().is_some_and(|before| before.segment.number + 1 != *number)
            || (!full.is_empty() && scan.first_sequence != next_sequence)
        {
            let what = "segments before it are missing".into();
            return Err(LogError::Damaged { path: path.clone(), offset: 0, what });
        }
        if scan.torn_bytes > 0 {
            tracing::warn!(
                path = %path.display(), offset = scan.end, bytes = scan.torn_bytes,
                "removed a torn write from the end of the log; it was never acknowledged"
            );
        }
        (end, next_sequence) = (scan.end, scan.next_sequence);
        let replayed = replay(&mut index, &segment, scan.records);
        let highest_index = replayed.map_err(|(offset, gap)| {
            let what = gap.to_string();
            LogError::Damaged { path: path.clone(), offset, what }
        })?;
        full.push(FullSegment { segment, highest_index });
    }
    // The writer keeps what the disk says. If the index drops it, the two differ, and the next batch corrects
    // the disk.
    let committed = index.committed;
    index.drop_committed_without_entry();
    let index = Arc::new(Mutex::new(index));
    let dir_path = dir.to_owned();
    let (segment, highest_index, capacity) = match full.pop() {
        Some(last) => {
            let length = last.segment.file.metadata().map_err(|e| last.segment.io("read", e))?.len();
            // The records that were read may still be in the page cache only, if the process was killed. From
            // here on they count as synced.
            last.segment.file.sync_data().map_err(|e| last.segment.io("sync", e))?;
            (last.segment, last.highest_index, length)
        }
        None => {
            let number = list.last().map_or(1, |(number, _)| *number);
            let created = Segment::create(dir, number, next_sequence, segment_bytes);
            let created = created.map_err(|source| LogError::Io { action: "create", path: dir.to_owned(), source })?;
            (Arc::new(created), None, segment_bytes)
        }
    };
    Ok(Writer {
        dir: dir_path,
        segment_bytes,
        index,
        stats,
        timing,
        full,
        segment,
        highest_index,
        end,
        capacity,
        next_sequence,
        synced: 0,
        committed,
        failed: None,
    })
}

/// Applies a segment's records to the index. Returns the highest index that was ever written to the segment.
fn replay(
    index: &mut Index,
    segment: &Arc<Segment>,
    records: Vec<(u64, record::Frame)>,
) -> Result<Option<u64>, (u64, Gap)> {
    let mut highest = None;
    for (offset, frame) in records {
        match frame.record {
            Record::Entry(entry) => {
                highest = highest.max(Some(entry.log_id.index));
                if index.purged.is_some_and(|purged| entry.log_id.index <= purged.index) {
                    continue;
                }
                let location = Location { segment: segment.clone(), offset, bytes: frame.bytes };
                index.push(entry, Some(location)).map_err(|gap| (offset, gap))?;
            }
            Record::Vote(vote) => index.vote = Some(vote),
            Record::Committed(id) => index.committed = id,
            Record::Truncate(keep_upto) => index.truncate(keep_upto),
            Record::Purge(upto) => index.purge(upto),
        }
    }
    Ok(highest)
}

/// A range as `start..end`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl<C: RaftTypes> RaftLogReader<C> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX).await
    }

    /// Reads in pieces: after a start there may be more entries to apply than fit into memory.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (log, (start, end)) = (self.clone(), bounds(&range));
        let pieces = stream::try_unfold(start, move |from| {
            let log = log.clone();
            async move {
                let piece = log.read(from, end, READ_BYTES).await?;
                let next = from + piece.len() as u64;
                io::Result::Ok((!piece.is_empty()).then(|| (stream::iter(piece).map(Ok), next)))
            }
        });
        Box::pin(pieces.try_flatten())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let last = locked(&self.index).last().map_or(0, |id| id.index);
        let far_behind = start + FAR_BEHIND < last;
        let end = end.min(start + REQUEST_ENTRIES);
        self.read(start, end, if far_behind { FAR_BEHIND_READ_BYTES } else { REQUEST_BYTES }).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(locked(&self.index).vote)
    }
}

impl<C: RaftTypes> RaftLogStorage<C> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        let index = locked(&self.index);
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let before = locked(&self.index).vote.replace(*vote);
        // That a durable vote has won is no promise: a member that forgets it learns it again. This saves an election
        // two syncs.
        if vote.committed && before.is_some_and(|before| before.leader_id == vote.leader_id) {
            return self.send(Request::Won { vote: *vote }).await;
        }
        self.is_saving_vote.store(true, Ordering::Relaxed);
        let saved = self.request(|done| Request::Vote { vote: *vote, done }).await;
        self.is_saving_vote.store(false, Ordering::Relaxed);
        saved
    }

    /// Written with the next batch, never by itself: it only lets a restarted member apply entries before an
    /// election.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        locked(&self.index).committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(locked(&self.index).committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        // Readable before they are durable: openraft replicates them while this node's disk works.
        {
            let mut index = locked(&self.index);
            for entry in &entries {
                index.push(entry.clone(), None).map_err(io::Error::other)?;
            }
        }
        let done = Box::new(move |result| callback.io_completed(result));
        self.send(Request::Append { entries, done }).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let keep_upto = last_log_id.map(|id| id.index);
        locked(&self.index).truncate(keep_upto);
        self.request(|done| Request::Truncate { keep_upto, done }).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        locked(&self.index).purge(log_id);
        self.request(|done| Request::Purge { upto: log_id, done }).await
    }
}
