//! The entries of a manifest, as a list of shared chunks.
//!
//! An update changes a few entries of many thousands, while the cache and the survey still refer to the former
//! list. So the new list shares all other chunks with the former one, and a search skips the chunks whose summary
//! rules them out.
//!
//! # Invariants
//! * The entries of a chunk never change, so nothing that is derived from them becomes stale.
//! * All chunks but the last are full. Adding or removing a path therefore rebuilds the list.

use std::ops::{Index, Range};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use flate2::Crc;

use super::manifest::{Entry, put_entries};
use crate::sync::locked;

/// Near the square root of a large tree's size, because a change copies one chunk and the list of chunks. Unit
/// tests need several chunks with few entries.
const CHUNK_ENTRIES: usize = if cfg!(test) { 3 } else { 256 };

/// Sorted by path.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    chunks: Vec<Arc<Chunk>>,
}

#[derive(Debug)]
pub(crate) struct Chunk {
    pub entries: Vec<Entry>,
    has_dirty: bool,
    /// The latest mtime or ctime of its files.
    newest_ns: i64,
    /// The chunk of the other tree that was last found to be up to date with this one.
    twin: Mutex<Weak<Chunk>>,
    crc: OnceLock<Crc>,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK_ENTRIES + last.entries.len())
    }

    pub(crate) fn get(&self, at: usize) -> Option<&Entry> {
        self.chunks.get(at / CHUNK_ENTRIES)?.entries.get(at % CHUNK_ENTRIES)
    }

    pub(crate) fn chunks(&self) -> &[Arc<Chunk>] {
        &self.chunks
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.chunks.iter().flat_map(|chunk| &chunk.entries)
    }

    /// The entries in which the tree differs from upstream.
    pub(crate) fn dirty(&self) -> impl Iterator<Item = &Entry> {
        let chunks = self.chunks.iter().filter(|chunk| chunk.has_dirty);
        chunks.flat_map(|chunk| &chunk.entries).filter(|entry| entry.is_dirty())
    }

    /// The entries whose file has an mtime or ctime later than `time_ns`.
    pub(crate) fn changed_after(&self, time_ns: i64) -> impl Iterator<Item = &Entry> {
        let chunks = self.chunks.iter().filter(move |chunk| chunk.newest_ns > time_ns);
        chunks.flat_map(|chunk| &chunk.entries).filter(move |entry| changed_ns(entry) > time_ns)
    }

    /// The first position in `range` whose entry `is_before` rejects, or the end of `range`. A binary search.
    pub(crate) fn partition_point(&self, mut range: Range<usize>, is_before: impl Fn(&Entry) -> bool) -> usize {
        while !range.is_empty() {
            let middle = range.start + range.len() / 2;
            if is_before(&self[middle]) {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        range.start
    }

    /// The positions in `range` of the paths that begin with `prefix`.
    pub(crate) fn with_prefix(&self, range: Range<usize>, prefix: &[u8]) -> Range<usize> {
        let start = self.partition_point(range.clone(), |entry| *entry.path < *prefix);
        start..self.partition_point(start..range.end, |entry| entry.path.starts_with(prefix))
    }

    pub(crate) fn position(&self, path: &[u8]) -> Option<usize> {
        let at = self.partition_point(0..self.len(), |entry| *entry.path < *path);
        (*self.get(at)?.path == *path).then_some(at)
    }

    /// A list in which `changes` replace the entries with their paths. Changes of unknown paths are ignored.
    pub(crate) fn with_replaced(&self, changes: &[Entry]) -> Entries {
        let located: Vec<(usize, &Entry)> =
            changes.iter().filter_map(|change| Some((self.position(&change.path)?, change))).collect();
        let mut chunks = self.chunks.clone();
        for group in located.chunk_by(|a, b| a.0 / CHUNK_ENTRIES == b.0 / CHUNK_ENTRIES) {
            let chunk = &mut chunks[group[0].0 / CHUNK_ENTRIES];
            let mut entries = chunk.entries.clone();
            for &(at, change) in group {
                entries[at % CHUNK_ENTRIES].clone_from(change);
            }
            *chunk = Arc::new(Chunk::new(entries));
        }
        Entries { chunks }
    }
}

impl Index<usize> for Entries {
    type Output = Entry;

    fn index(&self, at: usize) -> &Entry {
        &self.chunks[at / CHUNK_ENTRIES].entries[at % CHUNK_ENTRIES]
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Entries {
        let mut entries = entries.into_iter().peekable();
        let mut chunks = Vec::new();
        while entries.peek().is_some() {
            chunks.push(Arc::new(Chunk::new(entries.by_ref().take(CHUNK_ENTRIES).collect())));
        }
        Entries { chunks }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        self.len() == other.len()
            && self.chunks.iter().zip(&other.chunks).all(|(a, b)| Arc::ptr_eq(a, b) || a.entries == b.entries)
    }
}

impl Chunk {
    fn new(entries: Vec<Entry>) -> Chunk {
        Chunk {
            has_dirty: entries.iter().any(Entry::is_dirty),
            newest_ns: entries.iter().map(changed_ns).max().unwrap_or(i64::MIN),
            twin: Mutex::default(),
            crc: OnceLock::new(),
            entries,
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_entries(&mut bytes, &self.entries);
        bytes
    }

    /// The checksum and the length of the encoded form.
    pub(crate) fn crc(&self) -> &Crc {
        self.crc.get_or_init(|| {
            let mut crc = Crc::new();
            crc.update(&self.to_bytes());
            crc
        })
    }

    pub(crate) fn has_twin(&self, other: &Arc<Chunk>) -> bool {
        // The weak reference prevents the reuse of the address.
        std::ptr::eq(locked(&self.twin).as_ptr(), Arc::as_ptr(other))
    }

    pub(crate) fn set_twin(&self, other: &Arc<Chunk>) {
        *locked(&self.twin) = Arc::downgrade(other);
    }
}

fn changed_ns(entry: &Entry) -> i64 {
    entry.on_disk.as_ref().map_or(i64::MIN, |file| file.stat.mtime_ns.max(file.stat.ctime_ns))
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::super::fs_at::StatData;
    use super::super::manifest::{DiskFile, Leaf, Manifest};
    use super::*;
    use crate::{Mode, Oid};

    /// Random arguments for successive calls of [`Manifest::patch`].
    pub(crate) fn history() -> impl Strategy<Value = Vec<Vec<Entry>>> {
        let step = proptest::collection::btree_map(0..14u8, (0..3u8, 0..3u8), 0..4);
        let step = step.prop_map(|changes| changes.into_iter().map(entry).collect::<Vec<Entry>>());
        proptest::collection::vec(step, 1..40)
    }

    /// The version 0 stands for a missing side.
    fn entry((name, (base, on_disk)): (u8, (u8, u8))) -> Entry {
        let stat = StatData { mode: 0o100644, mtime_ns: on_disk.into(), ..StatData::default() };
        let file = DiskFile { stat, oid: Some(Oid::from_bytes([on_disk; 20])), shared: false };
        let leaf = Leaf { mode: Mode::File, oid: Oid::from_bytes([base; 20]) };
        Entry { path: vec![name].into(), base: (base > 0).then_some(leaf), on_disk: (on_disk > 0).then_some(file) }
    }

    proptest! {
        #[test]
        fn chunks_answer_like_a_plain_map(steps in history()) {
            let mut manifest = Manifest::default();
            let mut model: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
            for changes in steps {
                model.extend(changes.iter().map(|e| (e.path.to_vec(), e.clone())));
                model.retain(|_, e| e.base.is_some() || e.on_disk.is_some());
                manifest.patch(changes);
                assert!(manifest.entries.iter().eq(model.values()));
                assert!(manifest.entries.dirty().eq(model.values().filter(|e| e.is_dirty())));
                assert!(manifest.entries.changed_after(1).eq(model.values().filter(|e| changed_ns(e) > 1)));
                for name in 0..15u8 {
                    assert_eq!(manifest.get(&[name]), model.get([name].as_slice()));
                }
            }
        }
    }
}
