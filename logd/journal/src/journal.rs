//! The writing side of a journal.
//!
//! An append assigns sequence numbers to its batch and writes it from the calling thread, under the writers'
//! lock: one copy into the page cache and no hand-over to another thread. With `Safe` it then waits for the
//! group commit ([`crate::commit`]). Writers that form a group leave small batches to the one that syncs, which
//! writes all of them with one call. The state of the file being written is in [`Tail`], protected by that lock.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use ec_lock::Owner;

use crate::commit::{Epoch, GroupCommit, Stats, locked};
use crate::error::{JournalError, Result};
use crate::flusher::Flusher;
use crate::fs::{Fs, FsFile, LockGuard, System};
use crate::layout::{self, LogEnd, TAIL_FILE, Uuid};
use crate::metadata::Metadata;
use crate::open::{self, Recovered};
use crate::options::{AtLimit, Durability, Event, Options};
use crate::record::Batch;
use crate::retention::{Removed, Retention};
use crate::subscribers::{Registry, Subscriber};
use crate::tail::{Tail, forget_segments};

/// What writers, readers and the flusher share.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) registry: Registry,
    pub(crate) commit: GroupCommit,
    pub(crate) stats: Stats,
    options: RwLock<Options>,
    pub(crate) tail: Mutex<Tail>,
    /// The table with which the next segment begins. It changes under the writers' lock, except for removed
    /// entries. It has a lock of its own because the writers' lock is held during a sync, and reading
    /// metadata must not wait for the disk. For the same reason this lock is never held during disk access.
    pub(crate) metadata: Mutex<Metadata>,
    /// Signalled when a subscriber's checkpoint or a new limit may let a blocked writer continue.
    pub(crate) space_freed: Condvar,
}

/// A journal that this process writes. It can be shared by reference or `Arc`; every method takes `&self`.
#[derive(Debug)]
pub struct Journal {
    inner: Arc<Inner>,
    flusher: Option<Flusher>,
    _lock: Box<dyn LockGuard>,
}

impl Journal {
    /// Opens or creates the journal in `dir`. Fails if another process has it open for writing.
    pub fn open(dir: &Path, options: Options) -> Result<Self> {
        Self::open_on(Arc::new(System), dir, options)
    }

    /// The same on the given file system.
    pub fn open_on(fs: Arc<dyn Fs>, dir: &Path, options: Options) -> Result<Self> {
        fs.create_dirs(dir).map_err(JournalError::io("create", dir))?;
        let lock = fs.lock_dir(dir, &Owner::current(&options.program, &options.node))?;
        let found = open::open(&fs, dir)?;
        let inner = Arc::new(Inner::new(found, options)?);
        let flusher = Flusher::start(&inner);
        Ok(Self { inner, flusher, _lock: lock })
    }

    pub fn uuid(&self) -> Uuid {
        self.inner.registry.uuid
    }

    pub fn dir(&self) -> &Path {
        &self.inner.registry.dir
    }

    /// Changes the backlog limit, what happens there, and the retention without subscribers. Takes effect
    /// with the next append.
    pub fn set_limits(&self, max_backlog_bytes: Option<u64>, at_limit: AtLimit, retention: Retention) {
        let mut options = self.inner.options.write().unwrap_or_else(PoisonError::into_inner);
        *options = Options { max_backlog_bytes, at_limit, retention, ..options.clone() };
        drop(options);
        self.inner.space_freed.notify_all();
    }

    /// Counters since the journal was opened.
    pub fn stats(&self) -> &Stats {
        &self.inner.stats
    }

    /// Appends one record with the current time and returns its sequence number.
    pub fn append(&self, payload: &[u8]) -> Result<u64> {
        let mut batch = Batch::new();
        batch.push(self.inner.registry.fs.now_us(), payload)?;
        self.append_batch(&mut batch).map(|sequences| sequences.start)
    }

    /// Appends all records of a batch with the journal's default durability and returns their sequence
    /// numbers. After an error the same batch can be appended again; after [`JournalError::SyncFailed`] and a
    /// crash its records may then exist twice, under different numbers.
    pub fn append_batch(&self, batch: &mut Batch) -> Result<Range<u64>> {
        self.append_with(batch, self.inner.options().durability)
    }

    /// Like [`Journal::append_batch`], with a durability for this batch.
    pub fn append_with(&self, batch: &mut Batch, durability: Durability) -> Result<Range<u64>> {
        // A single writer writes by itself, so that it learns at once that the disk is full.
        let until_sync = durability == Durability::Safe && self.inner.commit.has_group();
        let (sequences, epoch) = match self.inner.write(batch, until_sync) {
            Err(JournalError::DiskFull { .. }) if self.inner.release_consumed() => {
                self.inner.write(batch, until_sync)?
            }
            other => other?,
        };
        match (durability, &self.flusher) {
            (Durability::Safe, _) => self.inner.wait_synced(sequences.end, &epoch)?,
            (Durability::Fast, Some(flusher)) => flusher.mark_dirty(),
            (Durability::Fast, None) => {}
        }
        Ok(sequences)
    }

    /// The value that the newest batch set for a metadata key. Does not wait for the disk.
    pub fn metadata(&self, key: &[u8]) -> Option<Vec<u8>> {
        locked(&self.inner.metadata).get(key).cloned()
    }

    /// Removes metadata entries. They reappear if the process dies before the next segment is created, so use
    /// this only to keep the table small.
    pub fn remove_metadata<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut metadata = locked(&self.inner.metadata);
        keys.for_each(|key| drop(metadata.remove(key)));
    }

    /// The whole metadata table. Does not wait for the disk.
    pub fn all_metadata(&self) -> Metadata {
        locked(&self.inner.metadata).clone()
    }

    /// Waits until everything appended so far is on disk.
    pub fn sync(&self) -> Result<()> {
        self.inner.sync()
    }

    /// The number after the last record on disk: readers see the records below it.
    pub fn synced(&self) -> u64 {
        self.inner.commit.synced().next
    }

    /// The size of all segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        locked(&self.inner.tail).total_bytes()
    }

    /// Begins a new segment if the records of the last one are larger than this, or if an earlier run wrote it.
    pub(crate) fn seal_beyond(&self, bytes: u64) -> Result<()> {
        let mut tail = locked(&self.inner.tail);
        self.inner.check_writable(&mut tail)?;
        let is_due = match &tail.segment {
            Some(segment) => tail.has_records() && tail.offset - segment.head_bytes > bytes,
            None => true,
        };
        if is_due {
            self.inner.roll(&mut tail)?;
        }
        // A subscriber in another process removes segments by itself.
        self.inner.refresh_sealed(&mut tail)
    }

    /// The number of the oldest record.
    pub fn first(&self) -> Result<u64> {
        self.inner.first()
    }

    /// Adds a subscriber that starts at the oldest record, and returns its position.
    pub fn subscribe(&self, name: &str) -> Result<u64> {
        let locked = self.inner.registry.lock()?;
        let next = self.inner.first()?;
        locked.add(name, next).map(|()| next)
    }

    /// Adds a subscriber that starts at the end, and returns its position.
    pub fn subscribe_at_end(&self, name: &str) -> Result<u64> {
        let locked = self.inner.registry.lock()?;
        let next = self.inner.commit.synced().next;
        locked.add(name, next).map(|()| next)
    }

    /// Adds a subscriber unless it exists.
    pub fn ensure_subscriber(&self, name: &str) -> Result<()> {
        match self.subscribe(name) {
            Err(JournalError::SubscriberExists { .. }) => Ok(()),
            other => other.map(drop),
        }
    }

    /// Removes a subscriber, and the segments that no other subscriber needs.
    pub fn unsubscribe(&self, name: &str) -> Result<Removed> {
        self.inner.registry.lock()?.remove(name)?;
        self.inner.apply_retention()
    }

    /// All subscribers, sorted by name.
    pub fn subscribers(&self) -> Result<Vec<Subscriber>> {
        self.inner.registry.load()
    }

    /// Durably records that a subscriber needs no record below `next`, and removes the segments that all
    /// subscribers have consumed.
    pub fn checkpoint(&self, name: &str, next: u64) -> Result<Removed> {
        let synced = self.synced();
        if next > synced {
            let what = format!("record {} was never written, the newest is {}", next - 1, synced - 1);
            return Err(JournalError::InvalidPosition { path: self.dir().into(), what });
        }
        self.inner.registry.lock()?.set(name, next, false)?;
        // The new position is durable. A failed removal is repeated with the next checkpoint.
        self.inner.apply_retention().or_else(|error| {
            self.inner.emit(&Event::RemovalFailed { reason: error.to_string() });
            Ok(Removed::default())
        })
    }

    /// Removes the segments that no subscriber needs. Journals without subscribers delete by age and size;
    /// call this periodically for them.
    pub fn apply_retention(&self) -> Result<Removed> {
        self.inner.apply_retention()
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Syncs everything and marks the journal as cleanly closed.
    pub fn close(mut self) -> Result<()> {
        self.close_once()
    }

    fn close_once(&mut self) -> Result<()> {
        if let Some(flusher) = self.flusher.take() {
            flusher.stop();
        }
        self.inner.close()
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        // Callers that need the result call `close`. After an error here the next open recovers, as after a
        // crash.
        drop(self.close_once());
    }
}

impl Inner {
    fn new(found: Recovered, options: Options) -> Result<Self> {
        let Recovered { registry, end, synced_end, next, last, cut_bytes, events, metadata } = found;
        let sealed = layout::segments(&*registry.fs, &registry.dir)?;
        let (segment, offset) = last.unwrap_or((0, 0));
        let tail_file = open_tail_file(&registry)?;
        let boot = layout::boot_hash(&registry.fs.boot_id());
        let synced = LogEnd { next: end, segment, offset };
        let commit = GroupCommit::new(registry.dir.clone(), synced, tail_file, registry.uuid, boot);
        let tail = Tail {
            segment: None,
            offset: 0,
            unwritten: Vec::new(),
            reserved_end: 0,
            synced_offset: 0,
            small_syncs: 0,
            next,
            previous_end: synced_end,
            cut_bytes,
            marked_offset: 0,
            marked_synced: 0,
            epoch: Arc::default(),
            sealed: VecDeque::new(),
            poison: None,
            closed: false,
        };
        let inner = Self {
            registry,
            commit,
            stats: Stats::default(),
            options: RwLock::new(options),
            tail: Mutex::new(tail),
            metadata: Mutex::new(metadata),
            space_freed: Condvar::new(),
        };
        for event in &events {
            inner.emit(event);
        }
        let mut tail = locked(&inner.tail);
        inner.refresh_sealed(&mut tail)?;
        if sealed.is_empty() {
            // Created immediately, so that a directory without segments can only be one whose segments were
            // deleted.
            inner.create_segment(&mut tail)?;
        } else if synced_end > end {
            // Its header makes the lost records a gap for readers. On a full disk, the next append tries again.
            drop(inner.create_segment(&mut tail));
        }
        drop(tail);
        Ok(inner)
    }

    pub(crate) fn options(&self) -> RwLockReadGuard<'_, Options> {
        self.options.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn emit(&self, event: &Event) {
        if let Some(on_event) = &self.options().on_event {
            on_event(event);
        }
    }

    pub(crate) fn sync_delay(&self) -> Option<Duration> {
        self.options().sync_delay
    }

    /// The retention without subscribers. It is kept below half of `max_backlog`, so that appends rarely
    /// reach the limit.
    pub(crate) fn retention(&self) -> Retention {
        let options = self.options();
        let Retention { age, bytes } = options.retention;
        Retention { age, bytes: bytes.min(options.max_backlog_bytes.map_or(u64::MAX, |max| max / 2)) }
    }

    fn first(&self) -> Result<u64> {
        let segments = layout::segments(&*self.registry.fs, &self.registry.dir)?;
        Ok(segments.first().copied().unwrap_or(1).min(self.commit.synced().next))
    }

    pub(crate) fn wait_synced(&self, end: u64, epoch: &Arc<Epoch>) -> Result<()> {
        // An error is recorded in the epoch.
        let target = || self.prepare_sync(&mut locked(&self.tail)).ok().flatten();
        self.commit.wait(end, epoch, &self.stats, &target)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        let (end, epoch) = {
            let tail = locked(&self.tail);
            if tail.segment.is_none() {
                return Ok(());
            }
            (tail.next, Arc::clone(&tail.epoch))
        };
        self.wait_synced(end, &epoch)
    }

    fn apply_retention(&self) -> Result<Removed> {
        let removed = self.registry.lock()?.apply_retention(self.retention())?;
        forget_segments(&mut locked(&self.tail), &removed);
        self.space_freed.notify_all();
        Ok(removed)
    }

    fn close(&self) -> Result<()> {
        let mut tail = locked(&self.tail);
        if std::mem::replace(&mut tail.closed, true) {
            return Ok(());
        }
        let result = self.write_end(&mut tail);
        drop(tail);
        self.commit.close();
        result
    }
}

/// The file is overwritten in place, never replaced, because readers in other processes watch it.
fn open_tail_file(registry: &Registry) -> Result<Arc<dyn FsFile>> {
    let path = registry.dir.join(TAIL_FILE);
    match registry.fs.open(&path, true) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            registry.fs.create_new(&path).map_err(JournalError::io("create", &path))
        }
        other => other.map_err(JournalError::io("open", &path)),
    }
}
