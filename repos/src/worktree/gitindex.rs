//! The git index file of a tree.
//!
//! It is read with `gix-index`, which knows all versions and extensions. It is written here: making a new
//! file of version 2 or 3 from a sorted list is simpler than editing one, and nothing else in it must be
//! preserved, because extensions are caches.
//!
//! ```text
//! "DIRC" · version u32 · count u32 · entries · sha1 of all before
//! entry: ctime s,ns · mtime s,ns · dev · ino · mode · uid · gid · size (u32 each)
//!        · oid 20 · flags u16 · [flags2 u16] · path · 1–8 NUL
//! ```
//! All numbers are big-endian.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use gix::index::entry::Flags;
use sha1::{Digest, Sha1};

use super::error::{Result, WorktreeError};
use super::fs_at::{StatData, try_lstat_at};
use super::manifest::Leaf;
use crate::gix;
use crate::{Mode, Oid};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexEntry<'a> {
    pub path: &'a [u8],
    pub leaf: Leaf,
    /// 0, or for conflicts: 1 base, 2 ours, 3 theirs.
    pub stage: u8,
    /// The stat data of the file, if it has exactly this content.
    pub stat: Option<StatData>,
    pub intent_to_add: bool,
}

/// A parsed index, with the stat data of its file.
pub(crate) struct GitIndex {
    state: Option<gix::index::File>,
    pub stat: Option<StatData>,
}

impl GitIndex {
    /// Reads `index` in a `.git` directory; a missing one is empty. `git_path` is only for messages.
    pub(crate) fn read(git: impl AsFd, git_path: &Path) -> Result<GitIndex> {
        let git = git.as_fd();
        let damaged = |reason: String| WorktreeError::Damaged { path: git_path.join("index"), reason };
        let stat = try_lstat_at(git, b"index").map_err(|err| damaged(err.to_string()))?;
        if stat.is_none() {
            return Ok(GitIndex { state: None, stat: None });
        }
        // By descriptor: the path may lead to the other tree by now.
        let path = format!("/proc/self/fd/{}/index", std::os::fd::AsRawFd::as_raw_fd(&git));
        let file = gix::index::File::at(path, gix::hash::Kind::Sha1, true, Default::default())
            .map_err(|err| damaged(err.to_string()))?;
        if file.is_sparse() {
            return Err(damaged("sparse indexes are not supported (git sparse-checkout disable)".into()));
        }
        Ok(GitIndex { state: Some(file), stat })
    }

    /// Sorted by path and stage.
    pub(crate) fn entries(&self) -> impl Iterator<Item = IndexEntry<'_>> {
        self.state.iter().flat_map(|file| {
            file.entries().iter().map(|e| IndexEntry {
                path: e.path(file),
                leaf: Leaf { mode: Mode::from_git(e.mode.bits()).unwrap_or(Mode::File), oid: Oid::from(e.id) },
                stage: e.stage_raw() as u8,
                stat: None,
                intent_to_add: e.flags.contains(Flags::INTENT_TO_ADD),
            })
        })
    }

    /// The paths with conflict stages.
    pub(crate) fn unmerged(&self) -> Vec<Vec<u8>> {
        let mut paths: Vec<_> = self.entries().filter(|e| e.stage != 0).map(|e| e.path.to_vec()).collect();
        paths.dedup();
        paths
    }
}

/// Encodes entries, which must be sorted by path and stage. `size_hint` is the expected size.
pub(crate) fn encode<'a>(entries: impl IntoIterator<Item = IndexEntry<'a>>, size_hint: usize) -> Vec<u8> {
    let (mut extended, mut count) = (false, 0);
    let mut out = Vec::with_capacity(size_hint);
    out.extend_from_slice(b"DIRC");
    out.extend_from_slice(&[0; 8]);
    for entry in entries {
        extended |= entry.intent_to_add;
        count += 1;
        put_entry(&mut out, &entry);
    }
    let version: u32 = if extended { 3 } else { 2 };
    out[4..8].copy_from_slice(&version.to_be_bytes());
    out[8..12].copy_from_slice(&u32::to_be_bytes(count));
    let sum = checksum(&out);
    out.extend_from_slice(&sum);
    out
}

/// Patches index files. It reads and hashes an index that it has patched before only from the first changed entry
/// on. The checksum cannot be left out, because `git fsck` before 2.40 requires it.
#[derive(Default)]
pub(crate) struct IndexPatcher {
    /// The checkpoints of the last results by their checksum, the oldest first.
    known: Vec<([u8; CHECKSUM_BYTES], Vec<Checkpoint>)>,
}

/// The state of parsing and hashing before an entry.
struct Checkpoint {
    path: Vec<u8>,
    offset: usize,
    /// The number of entries from here on.
    remaining: u32,
    hasher: Sha1,
}

/// Enough for both trees with four mounts. The oldest index is forgotten, and its next patch hashes all of it.
const KNOWN_INDEXES: usize = 8;
/// The distance between checkpoints. Unit tests need several with few entries.
const CHECKPOINT_ENTRIES: u32 = if cfg!(test) { 4 } else { 256 };

impl IndexPatcher {
    /// Replaces entries, which must be sorted by path. Returns false and changes nothing unless the index is a plain
    /// one of ours with exactly one entry for each path.
    pub(crate) fn patch(&mut self, file: &File, entries: &[IndexEntry<'_>]) -> std::io::Result<bool> {
        let size = file.metadata()?.len() as usize;
        let Some(end) = size.checked_sub(CHECKSUM_BYTES) else { return Ok(false) };
        let mut sum = [0; CHECKSUM_BYTES];
        file.read_exact_at(&mut sum, end as u64)?;

        // The checkpoints up to the first change stay valid.
        let known = self.known.iter().position(|(known, _)| *known == sum);
        let mut checkpoints = known.map(|at| self.known.remove(at).1).unwrap_or_default();
        checkpoints
            .retain(|point| point.offset < end && entries.first().is_none_or(|first| *point.path <= *first.path));
        let start = checkpoints.last().map_or(0, |point| point.offset);

        let mut bytes = vec![0; size - start];
        file.read_exact_at(&mut bytes, start as u64)?;
        let Some(parts) = patch(&mut bytes, entries, &mut checkpoints) else { return Ok(false) };
        // An unchanged index stays clean, so that its sync has nothing to write.
        if !bytes.ends_with(&sum) {
            for part in parts {
                file.write_all_at(&bytes[part.clone()], (start + part.start) as u64)?;
            }
        }

        sum.copy_from_slice(&bytes[end - start..]);
        if self.known.len() == KNOWN_INDEXES {
            self.known.remove(0);
        }
        self.known.push((sum, checkpoints));
        Ok(true)
    }
}

/// The number of entries, if the index has version 2.
fn entry_count(bytes: &[u8]) -> Option<u32> {
    let count = bytes.strip_prefix(b"DIRC\0\0\0\x02")?.first_chunk::<4>()?;
    Some(u32::from_be_bytes(*count))
}

/// Replaces entries in `bytes`, which is the index from the last checkpoint on, or all of it if there is none. Adds
/// the later checkpoints, and returns the changed ranges of `bytes`. `None` if the index cannot be patched.
fn patch(bytes: &mut [u8], entries: &[IndexEntry<'_>], checkpoints: &mut Vec<Checkpoint>) -> Option<Vec<Range<usize>>> {
    let end = bytes.len().checked_sub(CHECKSUM_BYTES)?;
    let mut at = if checkpoints.is_empty() { HEAD_BYTES } else { 0 };
    let start = match checkpoints.pop() {
        Some(checkpoint) => checkpoint,
        None => Checkpoint { path: Vec::new(), offset: 0, remaining: entry_count(bytes)?, hasher: Sha1::new() },
    };
    let mut places = Vec::with_capacity(entries.len());
    let mut stops = Vec::new();
    let mut wanted = entries.iter().peekable();
    for remaining in (1..=start.remaining).rev() {
        let entry = bytes.get(at..end)?;
        let flags = u16::from_be_bytes([*entry.get(FLAGS_AT)?, *entry.get(FLAGS_AT + 1)?]);
        // Larger flags mean a conflict, an extended entry or a long path, none of which is patched.
        if flags >= LONG_PATH {
            return None;
        }
        let len = usize::from(flags);
        let path = entry.get(PATH_AT..PATH_AT + len)?;
        let next = at + padded(PATH_AT + len);
        if wanted.next_if(|wanted| wanted.path == path).is_some() {
            places.push(at..next);
        }
        if remaining.is_multiple_of(CHECKPOINT_ENTRIES) {
            stops.push((at, remaining, path.to_vec()));
        }
        at = next;
    }
    // Extensions would follow, which would be outdated after the patch.
    if at != end || wanted.next().is_some() {
        return None;
    }
    let mut new = Vec::new();
    for (place, entry) in places.iter().zip(entries) {
        new.clear();
        put_entry(&mut new, entry);
        // The path is the same, so the length is, too.
        bytes[place.clone()].copy_from_slice(&new);
    }
    let mut hasher = start.hasher;
    let mut hashed = 0;
    for (at, remaining, path) in stops {
        hasher.update(&bytes[hashed..at]);
        hashed = at;
        checkpoints.push(Checkpoint { path, offset: start.offset + at, remaining, hasher: hasher.clone() });
    }
    hasher.update(&bytes[hashed..end]);
    let sum: [u8; CHECKSUM_BYTES] = hasher.finalize().into();
    bytes[end..].copy_from_slice(&sum);
    places.push(end..end + CHECKSUM_BYTES);
    Some(places)
}

const HEAD_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 20;
const FLAGS_AT: usize = 60;
const PATH_AT: usize = 62;
/// From this value on the flags do not contain the length of the path, or have other bits set.
const LONG_PATH: u16 = 0xfff;

/// Entries are padded with at least one NUL to a multiple of 8 bytes.
fn padded(len: usize) -> usize {
    (len + 8) & !7
}

/// Plain SHA-1: an index is no target of collision attacks, and detecting them takes five times as long.
fn checksum(bytes: &[u8]) -> [u8; 20] {
    Sha1::digest(bytes).into()
}

fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_be_bytes());
}

fn put_entry(out: &mut Vec<u8>, entry: &IndexEntry<'_>) {
    let start = out.len();
    let stat = entry.stat.unwrap_or_default();
    for time_ns in [stat.ctime_ns, stat.mtime_ns] {
        put_u32(out, time_ns.div_euclid(1_000_000_000) as u32);
        put_u32(out, time_ns.rem_euclid(1_000_000_000) as u32);
    }
    put_u32(out, stat.dev as u32);
    put_u32(out, stat.ino as u32);
    put_u32(out, entry.leaf.mode.to_git());
    put_u32(out, stat.uid);
    put_u32(out, stat.gid);
    put_u32(out, stat.size as u32);
    out.extend_from_slice(entry.leaf.oid.as_bytes());
    let len = entry.path.len().min(0xfff) as u16;
    let extended = u16::from(entry.intent_to_add) << 14;
    out.extend_from_slice(&(len | extended | u16::from(entry.stage) << 12).to_be_bytes());
    if entry.intent_to_add {
        out.extend_from_slice(&(1u16 << 13).to_be_bytes());
    }
    out.extend_from_slice(entry.path);
    out.resize(start + padded(out.len() - start), 0);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fs_at::open_dir;
    use super::*;

    #[test]
    fn gix_reads_encoded_index() {
        let temp = tempfile::tempdir().unwrap();
        let leaf = |n| Leaf { mode: Mode::Exec, oid: Oid::from_bytes([n; 20]) };
        let stat = StatData { mtime_ns: 1_234_567_890_123_456_789, size: 5, ..StatData::default() };
        let long = vec![b'x'; 3000];
        let entries = vec![
            IndexEntry { path: b"a", leaf: leaf(1), stage: 0, stat: Some(stat), intent_to_add: false },
            IndexEntry { path: b"b\xff", leaf: leaf(2), stage: 1, stat: None, intent_to_add: false },
            IndexEntry { path: b"b\xff", leaf: leaf(3), stage: 3, stat: None, intent_to_add: false },
            IndexEntry { path: b"c", leaf: leaf(4), stage: 0, stat: None, intent_to_add: true },
            IndexEntry { path: &long, leaf: leaf(5), stage: 0, stat: None, intent_to_add: false },
        ];
        std::fs::write(temp.path().join("index"), encode(entries.clone(), 0)).unwrap();
        let index = GitIndex::read(open_dir(temp.path()).unwrap(), temp.path()).unwrap();
        let back: Vec<_> = index.entries().collect();
        let expected: Vec<_> = entries.into_iter().map(|e| IndexEntry { stat: None, ..e }).collect();
        assert_eq!(back, expected);
        assert_eq!(index.unmerged(), [b"b\xff".to_vec()]);
    }

    #[test]
    fn patched_index_equals_newly_encoded_one() {
        let leaf = |n| Leaf { mode: Mode::File, oid: Oid::from_bytes([n; 20]) };
        // Every length modulo 8, which covers every padding.
        let paths: Vec<String> = (1..20).map(|n| format!("{:02}{}", n, "x".repeat(n))).collect();
        let entry = |path, n| IndexEntry { path, leaf: leaf(n), stage: 0, stat: None, intent_to_add: false };
        let old: Vec<_> = paths.iter().map(|p| entry(p.as_bytes(), 1)).collect();
        let stat = StatData { mtime_ns: 7, ino: 8, ..StatData::default() };
        let changes = [3, 4, 18].map(|i: usize| IndexEntry { stat: Some(stat), ..entry(paths[i].as_bytes(), 2) });
        let mut new = old.clone();
        [3, 4, 18].iter().zip(&changes).for_each(|(i, change)| new[*i] = change.clone());
        let mut bytes = encode(old.clone(), 0);
        let before = bytes.clone();
        let places = patch(&mut bytes, &changes, &mut Vec::new()).unwrap();
        assert_eq!(bytes, encode(new, 0));
        let mut rest = before.clone();
        places.into_iter().for_each(|place| rest[place.clone()].copy_from_slice(&bytes[place]));
        assert_eq!(rest, bytes, "nothing else differs");

        let refused = |bytes: &[u8], change: &IndexEntry<'_>| {
            let mut copy = bytes.to_vec();
            let refused = patch(&mut copy, std::slice::from_ref(change), &mut Vec::new()).is_none();
            refused && copy == bytes
        };
        assert!(refused(&before, &entry(b"zz", 2)), "an unknown path");
        assert!(refused(&encode([IndexEntry { stage: 1, ..entry(b"a", 1) }], 0), &entry(b"a", 2)), "a conflict");
        assert!(refused(&encode([IndexEntry { intent_to_add: true, ..entry(b"a", 1) }], 0), &entry(b"a", 2)));
        let mut extended = before.clone();
        extended.splice(before.len() - 20..before.len() - 20, *b"TREE\0\0\0\0");
        assert!(refused(&extended, &changes[0]), "an extension");
        for len in 0..before.len() {
            assert!(refused(&before[..len], &changes[0]), "{len}");
        }
    }

    fn version(path: &str, content: u8) -> IndexEntry<'_> {
        let leaf = Leaf { mode: Mode::File, oid: Oid::from_bytes([content; 20]) };
        IndexEntry { path: path.as_bytes(), leaf, stage: 0, stat: None, intent_to_add: false }
    }

    #[test]
    fn unchanged_index_is_not_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), encode([version("a", 1)], 0)).unwrap();
        let read_only = File::open(file.path()).unwrap();
        assert!(IndexPatcher::default().patch(&read_only, &[]).unwrap());
        assert!(IndexPatcher::default().patch(&read_only, &[version("a", 2)]).is_err());
    }

    proptest::proptest! {
        #[test]
        fn resumed_checksum_equals_a_whole_one(
            steps in proptest::collection::vec(proptest::collection::btree_map(0..19usize, 0..4u8, 0..3), 1..20),
        ) {
            let paths: Vec<String> = (1..20).map(|len| "x".repeat(len)).collect();
            let mut all: Vec<_> = paths.iter().map(|path| version(path, 0)).collect();
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), encode(all.clone(), 0)).unwrap();
            let mut patcher = IndexPatcher::default();
            for step in steps {
                let mut changes = Vec::new();
                for (at, content) in step {
                    all[at] = version(&paths[at], content);
                    changes.push(all[at].clone());
                }
                assert!(patcher.patch(file.as_file(), &changes).unwrap());
                assert_eq!(std::fs::read(file.path()).unwrap(), encode(all.clone(), 0));
            }
        }
    }
}
