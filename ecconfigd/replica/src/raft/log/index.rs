//! The log's index in memory: the location of each entry on disk, and a cache of the newest entries.
//!
//! Invariants: indexes are contiguous; an entry without a location is cached, because it is not written yet.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::record::{self, Record};
use super::segment::Segment;
use crate::raft::{Entry, LogId, Vote};

/// The cache's capacity, so that applying and replicating new entries reads no file. Entries that are not
/// written yet come on top; openraft bounds those.
const CACHE_BYTES: usize = 8 << 20;

/// Where a written entry's record is.
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u64,
    pub(super) bytes: usize,
}

#[derive(Debug)]
struct Slot {
    id: LogId,
    /// The entry's approximate size.
    bytes: usize,
    location: Option<Location>,
    cached: Option<Entry>,
}

/// The log as readers see it: ahead of the disk by the requests in the writer's queue.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    slots: VecDeque<Slot>,
    /// The sum of the entries' sizes.
    bytes: u64,
    /// The first so many slots have no cached entry.
    uncached: usize,
    cached_bytes: usize,
}

/// An entry, or where to read it.
pub(super) enum Lookup {
    Cached(Entry),
    OnDisk(LogId, Location),
}

/// An entry does not follow the last one.
#[derive(Debug, thiserror::Error)]
#[error("entry {entry} cannot follow index {last}")]
pub(super) struct Gap {
    entry: LogId,
    last: u64,
}

/// The memory that an entry takes, roughly.
fn weight(entry: &Entry) -> usize {
    const OVERHEAD: usize = 128;
    match &entry.payload {
        openraft::EntryPayload::Normal(command) => OVERHEAD + command.0.len(),
        _ => OVERHEAD,
    }
}

impl Index {
    pub(super) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.id).or(self.purged)
    }

    fn first_index(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.id.index)
    }

    /// Appends an entry, and caches it if it is not written yet.
    ///
    /// openraft never leaves a gap. If it did, the next start would refuse the log, so this refuses the
    /// entry.
    pub(super) fn push(&mut self, entry: Entry, location: Option<Location>) -> Result<(), Gap> {
        if let Some(last) = self.slots.back().map(|slot| slot.id.index)
            && entry.log_id.index != last + 1
        {
            return Err(Gap { entry: entry.log_id, last });
        }
        let (id, bytes) = (entry.log_id, weight(&entry));
        let cached = location.is_none().then_some(entry);
        self.cached_bytes += cached.as_ref().map_or(0, weight);
        self.bytes += bytes as u64;
        self.slots.push_back(Slot { id, bytes, location, cached });
        Ok(())
    }

    /// Records where an entry was written, unless it was truncated in the meantime.
    pub(super) fn set_location(&mut self, id: LogId, location: Location) {
        if let Some(slot) = self.slot_mut(id.index)
            && slot.id == id
        {
            slot.location = Some(location);
        }
    }

    /// Evicts the oldest cached entries, as far as they can be read from a file.
    pub(super) fn shrink_cache(&mut self) {
        while self.cached_bytes > CACHE_BYTES
            && let Some(slot) = self.slots.get_mut(self.uncached)
            && slot.location.is_some()
        {
            if let Some(entry) = slot.cached.take() {
                self.cached_bytes -= weight(&entry);
            }
            self.uncached += 1;
        }
    }

    /// Removes the entries after `keep_upto`; all of them without one.
    pub(super) fn truncate(&mut self, keep_upto: Option<u64>) {
        while self.slots.back().is_some_and(|slot| keep_upto.is_none_or(|upto| slot.id.index > upto)) {
            let slot = self.slots.pop_back();
            self.release(slot);
        }
        self.uncached = self.uncached.min(self.slots.len());
    }

    /// Removes the entries up to `upto`. Idempotent, and never moves backwards.
    pub(super) fn purge(&mut self, upto: LogId) {
        if self.purged.is_none_or(|purged| purged.index <= upto.index) {
            self.purged = Some(upto);
        }
        while self.first_index().is_some_and(|first| first <= upto.index) {
            let slot = self.slots.pop_front();
            self.release(slot);
            self.uncached = self.uncached.saturating_sub(1);
        }
    }

    /// Drops a committed log id whose entry is missing, after a restart.
    ///
    /// The committed log id is written with the next batch, while the entry itself may still be queued behind
    /// that batch, being durable on a quorum of other members. A crash in between leaves the log id without
    /// its entry, or with another entry at its index that was about to be truncated.
    pub(super) fn drop_committed_without_entry(&mut self) {
        let exists = self.committed.is_some_and(|id| match self.purged.filter(|purged| purged.index >= id.index) {
            Some(_) => true,
            None => self.slot_mut(id.index).is_some_and(|slot| slot.id == id),
        });
        if !exists {
            self.committed = None;
        }
    }

    fn release(&mut self, slot: Option<Slot>) {
        let Some(slot) = slot else { return };
        self.bytes -= slot.bytes as u64;
        self.cached_bytes -= slot.cached.as_ref().map_or(0, weight);
    }

    /// The last entry to remove so that half of `limit_bytes` is left; `None` while the limit is kept.
    pub(super) fn excess(&self, limit_bytes: u64) -> Option<u64> {
        let mut kept = 0;
        let exceeds = |slot: &&Slot| {
            kept += slot.bytes as u64;
            kept > limit_bytes / 2
        };
        let last = || self.slots.iter().rev().find(exceeds).map(|slot| slot.id.index);
        (self.bytes > limit_bytes).then(last).flatten()
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let offset = index.checked_sub(self.first_index()?)?;
        self.slots.get_mut(usize::try_from(offset).ok()?)
    }

    /// Looks up the entries of `start..end` that exist: the first one, and as many more as fit into the limit
    /// with it.
    pub(super) fn range(&self, start: u64, end: u64, limit_bytes: usize) -> Vec<Lookup> {
        let Some(first) = self.first_index() else { return Vec::new() };
        let from = start.saturating_sub(first);
        let upto = end.saturating_sub(first).min(self.slots.len() as u64);
        let mut sum = 0;
        (from..upto)
            .map(|at| {
                let slot = &self.slots[at as usize];
                match (&slot.cached, &slot.location) {
                    (Some(entry), _) => Lookup::Cached(entry.clone()),
                    (None, Some(location)) => Lookup::OnDisk(slot.id, location.clone()),
                    (None, None) => unreachable!("an entry is cached until it is written"),
                }
            })
            .take_while(|lookup| {
                let first = sum == 0;
                sum += lookup.bytes();
                first || sum <= limit_bytes
            })
            .collect()
    }
}

impl Lookup {
    pub(super) fn is_cached(&self) -> bool {
        matches!(self, Lookup::Cached(_))
    }

    /// The entry's size, known before it is read.
    fn bytes(&self) -> usize {
        match self {
            Lookup::Cached(entry) => weight(entry),
            Lookup::OnDisk(_, location) => location.bytes,
        }
    }

    /// Returns the entry, reading it from its file if necessary. Blocks.
    pub(super) fn load(self) -> io::Result<Entry> {
        let (id, location) = match self {
            Lookup::Cached(entry) => return Ok(entry),
            Lookup::OnDisk(id, location) => (id, location),
        };
        let mut bytes = vec![0; location.bytes];
        location.segment.file.read_exact_at(&mut bytes, location.offset)?;
        match record::decode(&bytes) {
            Ok(record::Frame { record: Record::Entry(entry), .. }) if entry.log_id == id => Ok(entry),
            other => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} at offset {} no longer holds entry {id}: {other:?}",
                    location.segment.path.display(),
                    location.offset
                ),
            )),
        }
    }
}
