//! Manifests: the files of a tree at its last scan.
//!
//! A manifest lists every path that upstream has at the base or that the tree has on disk, in the order of
//! git's index. Comparing a tree with its manifest costs one `lstat` per file, comparing two manifests costs
//! no system call. The encoded form is a cache: if it is missing or damaged, it is rebuilt from the base
//! commit and the files.
//!
//! ```text
//! "ECMAN4\n\0" · boot id 16 · taken_ns i64 · base commit 20 · index stat 56
//!         · n_entries u32 · entries · n_dirs u32 · dirs · n_staged u32 · staged · crc32 u32
//! entry:  path_len u16 · path · flags u8 (1 base, 2 on disk, 4 content known, 8 shared)
//!         · [base: mode u8 · oid 20] · [on disk: stat 56 · oid 20]
//! dir:    path_len u16 · path · mode u32 · uid u32 · gid u32 · ino u64 · mtime_ns i64
//! staged: path_len u16 · path · flags u8 (1 present, 2 intent to add) · [mode u8 · oid 20]
//! ```
//! All numbers are little-endian.

use std::sync::Arc;

use super::entries::Entries;
use super::fs_at::{FileKind, StatData};
use super::sync::boot_id;
use crate::{Mode, Oid};

/// A path inside one repository. Shared, because both trees and every update have the same ten thousand of
/// them.
pub(crate) type PathKey = Arc<[u8]>;

/// A leaf of a git tree: a file or symbolic link as git knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leaf {
    pub mode: Mode,
    pub oid: Oid,
}

/// A file as it is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskFile {
    pub stat: StatData,
    /// The id of the content; `None` if it was never read.
    pub oid: Option<Oid>,
    /// The file is untracked, and the other tree has a hard link to the same inode.
    pub shared: bool,
}

impl DiskFile {
    pub(crate) fn kind(&self) -> FileKind {
        self.stat.kind()
    }

    pub(crate) fn leaf(&self) -> Option<Leaf> {
        Some(Leaf { mode: self.kind().mode()?, oid: self.oid? })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub path: PathKey,
    /// The version of the upstream base.
    pub base: Option<Leaf>,
    /// The version in this tree.
    pub on_disk: Option<DiskFile>,
}

impl Entry {
    /// True if the tree differs from upstream.
    pub(crate) fn is_dirty(&self) -> bool {
        match (&self.base, &self.on_disk) {
            (Some(base), Some(on_disk)) => on_disk.leaf() != Some(*base),
            (None, None) => false,
            _ => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirMeta {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Together with `mtime_ns` this tells whether names were added or removed. Zero if unknown.
    pub ino: u64,
    pub mtime_ns: i64,
}

impl DirMeta {
    pub(crate) fn of(stat: &rustix::fs::Stat) -> DirMeta {
        let stat = StatData::of(stat);
        DirMeta { mode: stat.perm(), uid: stat.uid, gid: stat.gid, ino: stat.ino, mtime_ns: stat.mtime_ns }
    }

    /// A directory that is yet to be created.
    pub(crate) fn wanted(mode: u32, uid: u32, gid: u32) -> DirMeta {
        DirMeta { mode, uid, gid, ino: 0, mtime_ns: 0 }
    }

    /// True if permissions and owner are equal.
    pub(crate) fn is_like(&self, other: &DirMeta) -> bool {
        (self.mode, self.uid, self.gid) == (other.mode, other.uid, other.gid)
    }

    /// True if it is the same directory with the same names in it.
    pub(crate) fn has_same_names(&self, other: &DirMeta) -> bool {
        self.ino != 0 && (self.ino, self.mtime_ns) == (other.ino, other.mtime_ns)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
/// An index entry that differs from the commit of HEAD.
pub(crate) struct Staged {
    pub path: PathKey,
    /// `None` if the path was removed from the index.
    pub leaf: Option<Leaf>,
    pub intent_to_add: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Manifest {
    /// The commit of the upstream base.
    pub commit: Option<Oid>,
    /// When the stat data was taken. It proves nothing about files that changed around that time.
    pub taken_ns: i64,
    /// Shared, because a manifest is cached, planned from and compared at the same time.
    pub entries: Arc<Entries>,
    /// Sorted by path, with the root as the empty path.
    pub dirs: Arc<Vec<(PathKey, DirMeta)>>,
    /// The stat data of the git index that `staged` was read from.
    pub index_stat: Option<StatData>,
    pub staged: Vec<Staged>,
}

/// The coarsest clock of a file system: two writes within this time may leave the same mtime.
const RACY_NS: i64 = 20_000_000;

impl Manifest {
    pub(crate) fn get(&self, path: &[u8]) -> Option<&Entry> {
        self.entries.position(path).map(|i| &self.entries[i])
    }

    pub(crate) fn base(&self, path: &[u8]) -> Option<Leaf> {
        self.get(path)?.base
    }

    /// The entries strictly below a directory.
    pub(crate) fn below<'a>(&'a self, dir: &[u8]) -> impl Iterator<Item = &'a Entry> + use<'a> {
        // Names like `a-b` and `a.b` sort between `a` and `a/…`.
        let slash = if dir.is_empty() { Vec::new() } else { [dir, b"/"].concat() };
        self.entries.with_prefix(0..self.entries.len(), &slash).map(move |at| &self.entries[at])
    }

    pub(crate) fn dir(&self, path: &[u8]) -> Option<DirMeta> {
        self.dirs.binary_search_by(|(p, _)| (**p).cmp(path)).ok().map(|i| self.dirs[i].1)
    }

    /// True if the file was changed so shortly before the scan that equal stat data proves nothing. git calls
    /// such an index entry racy.
    pub(crate) fn is_racy(&self, stat: &StatData) -> bool {
        self.is_young(stat.mtime_ns.max(stat.ctime_ns))
    }

    /// The entries whose files are [racy](Self::is_racy).
    pub(crate) fn racy(&self) -> impl Iterator<Item = &Entry> {
        self.entries.changed_after(self.taken_ns.saturating_sub(RACY_NS))
    }

    /// True for a time within [`RACY_NS`] of the scan, or later.
    pub(crate) fn is_young(&self, time_ns: i64) -> bool {
        time_ns.saturating_add(RACY_NS) > self.taken_ns
    }

    /// Replaces, adds or removes entries; one with neither side is removed. `changes` must be sorted by path.
    pub(crate) fn patch(&mut self, changes: Vec<Entry>) {
        if changes.is_empty() {
            return;
        }
        let old = &self.entries;
        if changes.iter().all(|c| (c.base.is_some() || c.on_disk.is_some()) && old.position(&c.path).is_some()) {
            self.entries = Arc::new(old.with_replaced(&changes));
            return;
        }
        let mut out = Vec::with_capacity(old.len() + changes.len());
        let mut changes = changes.into_iter().peekable();
        for entry in old.iter() {
            while let Some(change) = changes.next_if(|c| c.path < entry.path) {
                out.push(change);
            }
            match changes.next_if(|c| c.path == entry.path) {
                Some(change) => out.push(change),
                None => out.push(entry.clone()),
            }
        }
        out.extend(changes);
        out.retain(|e| e.base.is_some() || e.on_disk.is_some());
        self.entries = Arc::new(out.into_iter().collect());
    }

    /// The range of the directories strictly below `dir`, all of which must be within `range`.
    pub(crate) fn dirs_below(&self, dir: &[u8], range: std::ops::Range<usize>) -> std::ops::Range<usize> {
        let slash = if dir.is_empty() { Vec::new() } else { [dir, b"/"].concat() };
        let part = &self.dirs[range.clone()];
        let from = if dir.is_empty() {
            part.partition_point(|(p, _)| p.is_empty())
        } else {
            part.partition_point(|(p, _)| **p < *slash)
        };
        let len = part[from..].partition_point(|(p, _)| p.starts_with(&slash));
        range.start + from..range.start + from + len
    }

    /// True if there are files on disk below `dir`.
    pub(crate) fn holds_below(&self, dir: &[u8]) -> bool {
        self.below(dir).any(|e| e.on_disk.is_some())
    }
}

const MAGIC: &[u8; 8] = b"ECMAN4\n\0";

impl Manifest {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.entries.len() * 160);
        out.extend(self.head_bytes());
        for chunk in self.entries.chunks() {
            put_entries(&mut out, &chunk.entries);
        }
        out.extend(self.tail_bytes());
        let mut crc = flate2::Crc::new();
        crc.update(&out);
        put_u32(&mut out, crc.sum());
        out
    }

    /// The encoded form before the entries. Its length is constant.
    pub(crate) fn head_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(boot_id());
        out.extend_from_slice(&self.taken_ns.to_le_bytes());
        out.extend_from_slice(self.commit.unwrap_or(Oid::NULL).as_bytes());
        put_stat(&mut out, &self.index_stat.unwrap_or_default());
        put_u32(&mut out, self.entries.len() as u32);
        out
    }

    /// The encoded form between the entries and the checksum.
    pub(crate) fn tail_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_u32(&mut out, self.dirs.len() as u32);
        for (path, meta) in self.dirs.iter() {
            put_path(&mut out, path);
            put_u32(&mut out, meta.mode);
            put_u32(&mut out, meta.uid);
            put_u32(&mut out, meta.gid);
            out.extend_from_slice(&meta.ino.to_le_bytes());
            out.extend_from_slice(&meta.mtime_ns.to_le_bytes());
        }
        put_u32(&mut out, self.staged.len() as u32);
        for staged in &self.staged {
            put_path(&mut out, &staged.path);
            out.push(u8::from(staged.leaf.is_some()) | u8::from(staged.intent_to_add) << 1);
            if let Some(leaf) = &staged.leaf {
                put_leaf(&mut out, leaf);
            }
        }
        out
    }

    /// `None` if the bytes are damaged or from before the last restart of the machine: after a power failure,
    /// files that were not synced may have lost their content without a change of their stat data.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Manifest> {
        Manifest::decode(bytes).filter(|(boot, _)| boot == boot_id()).map(|(_, manifest)| manifest)
    }

    /// Decodes a manifest of any age, with the boot id of the machine at that time.
    pub(crate) fn decode(bytes: &[u8]) -> Option<([u8; 16], Manifest)> {
        // Damage is no error: without a manifest every file is scanned.
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let mut crc = flate2::Crc::new();
        crc.update(body);
        if crc.sum() != u32::from_le_bytes(*sum) {
            return None;
        }
        let mut from = Cursor(body);
        if from.take(8)? != MAGIC {
            return None;
        }
        let boot = from.array()?;
        let taken_ns = from.i64()?;
        let commit = Some(from.oid()?).filter(|oid| !oid.is_null());
        let index_stat = Some(from.stat()?).filter(|stat| *stat != StatData::default());
        let mut manifest = Manifest { commit, taken_ns, index_stat, ..Manifest::default() };
        let mut entries = Vec::new();
        for _ in 0..from.u32()? {
            let path = from.path()?;
            let flags = from.u8()?;
            let base = if flags & 1 != 0 { Some(from.leaf()?) } else { None };
            let on_disk = if flags & 2 != 0 {
                let stat = from.stat()?;
                // The record has room for an id whether or not it is known.
                let stored = from.oid()?;
                let oid = (flags & 4 != 0).then_some(stored);
                Some(DiskFile { stat, oid, shared: flags & 8 != 0 })
            } else {
                None
            };
            entries.push(Entry { path, base, on_disk });
        }
        let mut dirs = Vec::new();
        for _ in 0..from.u32()? {
            let path = from.path()?;
            let (mode, uid, gid) = (from.u32()?, from.u32()?, from.u32()?);
            dirs.push((path, DirMeta { mode, uid, gid, ino: from.u64()?, mtime_ns: from.i64()? }));
        }
        manifest.entries = Arc::new(entries.into_iter().collect());
        manifest.dirs = Arc::new(dirs);
        for _ in 0..from.u32()? {
            let path = from.path()?;
            let flags = from.u8()?;
            let leaf = if flags & 1 != 0 { Some(from.leaf()?) } else { None };
            manifest.staged.push(Staged { path, leaf, intent_to_add: flags & 2 != 0 });
        }
        from.0.is_empty().then_some((boot, manifest))
    }
}

pub(crate) fn put_entries(out: &mut Vec<u8>, entries: &[Entry]) {
    for entry in entries {
        put_path(out, &entry.path);
        let on_disk = entry.on_disk.as_ref();
        let flags = u8::from(entry.base.is_some())
            | u8::from(on_disk.is_some()) << 1
            | u8::from(on_disk.is_some_and(|h| h.oid.is_some())) << 2
            | u8::from(on_disk.is_some_and(|h| h.shared)) << 3;
        out.push(flags);
        if let Some(leaf) = &entry.base {
            put_leaf(out, leaf);
        }
        if let Some(on_disk) = on_disk {
            put_stat(out, &on_disk.stat);
            out.extend_from_slice(on_disk.oid.unwrap_or(Oid::NULL).as_bytes());
        }
    }
}

fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_path(out: &mut Vec<u8>, path: &[u8]) {
    // Paths are far shorter: the kernel accepts 4096 bytes per call, git 65,535.
    out.extend_from_slice(&(path.len().min(u16::MAX as usize) as u16).to_le_bytes());
    out.extend_from_slice(&path[..path.len().min(u16::MAX as usize)]);
}

fn put_leaf(out: &mut Vec<u8>, leaf: &Leaf) {
    out.push(match leaf.mode {
        Mode::File => 0,
        Mode::Exec => 1,
        Mode::Symlink => 2,
        Mode::Dir => 3,
        Mode::Submodule => 4,
    });
    out.extend_from_slice(leaf.oid.as_bytes());
}

fn put_stat(out: &mut Vec<u8>, stat: &StatData) {
    out.extend_from_slice(&stat.ino.to_le_bytes());
    out.extend_from_slice(&stat.size.to_le_bytes());
    out.extend_from_slice(&stat.mtime_ns.to_le_bytes());
    out.extend_from_slice(&stat.ctime_ns.to_le_bytes());
    put_u32(out, stat.mode);
    put_u32(out, stat.uid);
    put_u32(out, stat.gid);
    out.extend_from_slice(&stat.dev.to_le_bytes());
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(n)?;
        self.0 = rest;
        Some(head)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        Some(self.array::<1>()?[0])
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_le_bytes)
    }

    fn oid(&mut self) -> Option<Oid> {
        self.array().map(Oid::from_bytes)
    }

    fn path(&mut self) -> Option<PathKey> {
        let len = u16::from_le_bytes(self.array()?);
        Some(self.take(len.into())?.into())
    }

    fn leaf(&mut self) -> Option<Leaf> {
        let mode = match self.u8()? {
            0 => Mode::File,
            1 => Mode::Exec,
            2 => Mode::Symlink,
            3 => Mode::Dir,
            4 => Mode::Submodule,
            _ => return None,
        };
        Some(Leaf { mode, oid: self.oid()? })
    }

    fn stat(&mut self) -> Option<StatData> {
        Some(StatData {
            ino: self.u64()?,
            size: self.u64()?,
            mtime_ns: self.i64()?,
            ctime_ns: self.i64()?,
            mode: self.u32()?,
            uid: self.u32()?,
            gid: self.u32()?,
            dev: self.u64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn entry(path: &str, base: Option<u8>, on_disk: Option<u8>) -> Entry {
        let leaf = |n: u8| Leaf { mode: Mode::File, oid: Oid::from_bytes([n; 20]) };
        Entry {
            path: path.as_bytes().into(),
            base: base.map(leaf),
            on_disk: on_disk.map(|n| DiskFile {
                stat: StatData { mode: 0o100644, ino: n.into(), ..StatData::default() },
                oid: Some(leaf(n).oid),
                shared: n == 9,
            }),
        }
    }

    fn sample() -> Manifest {
        let entries = [
            entry("a", Some(1), Some(1)),
            entry("b-c", None, Some(9)),
            entry("b/x", Some(2), None),
            entry("b/y", Some(3), Some(4)),
        ];
        let meta = DirMeta { mode: 0o755, uid: 1, gid: 2, ino: 3, mtime_ns: 4 };
        Manifest {
            commit: Some(Oid::from_bytes([7; 20])),
            taken_ns: 5,
            entries: Arc::new(entries.into_iter().collect()),
            dirs: Arc::new(vec![(b""[..].into(), meta), (b"b"[..].into(), meta)]),
            index_stat: None,
            staged: vec![Staged { path: b"b/x"[..].into(), leaf: None, intent_to_add: false }],
        }
    }

    #[test]
    fn manifest_round_trips() {
        let manifest = sample();
        let bytes = manifest.to_bytes();
        let back = Manifest::from_bytes(&bytes).unwrap();
        assert_eq!(
            (back.entries, back.dirs, back.staged, back.commit),
            (manifest.entries, manifest.dirs, manifest.staged, manifest.commit)
        );
        for cut in 0..bytes.len() {
            assert!(Manifest::from_bytes(&bytes[..cut]).is_none());
        }
        // The checksum covers the boot id: a manifest of another boot decodes, but is not valid.
        let mut other = bytes.clone();
        other[8] ^= 1;
        let mut crc = flate2::Crc::new();
        crc.update(&other[..other.len() - 4]);
        let end = other.len() - 4;
        other[end..].copy_from_slice(&crc.sum().to_le_bytes());
        assert!(Manifest::from_bytes(&other).is_none() && Manifest::decode(&other).is_some());
        let mut flipped = bytes.clone();
        flipped[30] ^= 1;
        assert!(Manifest::from_bytes(&flipped).is_none());
    }

    #[test]
    fn below_skips_similar_names() {
        let manifest = sample();
        let names =
            |dir: &[u8]| manifest.below(dir).map(|e| String::from_utf8_lossy(&e.path).into_owned()).collect::<Vec<_>>();
        assert_eq!(names(b"b"), ["b/x", "b/y"]);
        assert_eq!(names(b"a"), Vec::<String>::new());
        assert_eq!(names(b"").len(), 4);
    }

    #[test]
    fn patch_merges_sorted_lists() {
        let mut manifest = sample();
        manifest.patch(vec![
            entry("0", None, Some(1)),
            entry("a", None, None),
            entry("b/x", Some(2), Some(2)),
            entry("c", Some(1), None),
        ]);
        let paths: Vec<_> = manifest.entries.iter().map(|e| String::from_utf8_lossy(&e.path).into_owned()).collect();
        assert_eq!(paths, ["0", "b-c", "b/x", "b/y", "c"]);
        assert!(!manifest.get(b"b/x").unwrap().is_dirty());
    }
}
