//! Finds the differences between a tree on disk and its manifest.
//!
//! This is the main cost of an update: one `getdents` per directory and one `lstat` per file. The directories
//! are distributed over a few threads. Within a directory, the sorted names are merged with the manifest's
//! sorted entries, so there are no lookups.

use std::collections::{BTreeMap, HashSet};
use std::ffi::CStr;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex};

use rustix::fs::{self, AtFlags, FileType, RawDir};
use rustix::io::Errno;

use super::fs_at::{self, DirCursor, FileKind, StatData, is_absent, open_dir_at};
use super::manifest::{DirMeta, DiskFile, Entry, Manifest, PathKey};
use super::watch::{Depth, TouchedPaths};
use crate::sync::locked;

/// A path whose stat data differs from the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Diff {
    pub path: PathKey,
    /// `None` if the file does not exist any more.
    pub found: Option<StatData>,
}

#[derive(Debug, Default)]
pub(crate) struct Scanned {
    /// Sorted by path.
    pub diffs: Vec<Diff>,
    /// All directories, sorted by path.
    pub dirs: Vec<(PathKey, DirMeta)>,
}

/// With fewer files, threads cost more than they save.
const PARALLEL_FROM: usize = 1000;
/// More threads gain nothing: they contend for the kernel's directory locks.
const MAX_THREADS: usize = 4;

struct Job {
    path: Vec<u8>,
    parent: Arc<OwnedFd>,
    /// The manifest's entries below `path`.
    range: Range<usize>,
    /// The manifest's directories below `path`.
    dirs: Range<usize>,
}

struct Queue {
    /// Directories to scan. Bounded by the number of directories in the tree. A stack keeps the number of
    /// open descriptors low.
    jobs: Vec<Job>,
    /// Workers that may still add jobs. The scan is complete when this is 0 and there are no jobs.
    busy: usize,
    failed: bool,
}

struct Pool<'a> {
    queue: Mutex<Queue>,
    wake: Condvar,
    manifest: &'a Manifest,
    /// Names directly below the root that are not part of the mount: `.git`, nested repositories.
    skip: &'a [Vec<u8>],
}

/// Compares the tree at `root` with the manifest.
pub(crate) fn scan(root: &Arc<OwnedFd>, manifest: &Manifest, skip: &[Vec<u8>]) -> io::Result<Scanned> {
    let first = Job {
        path: Vec::new(),
        parent: Arc::clone(root),
        range: 0..manifest.entries.len(),
        dirs: manifest.dirs_below(b"", 0..manifest.dirs.len()),
    };
    let pool = Pool {
        queue: Mutex::new(Queue { jobs: vec![first], busy: 0, failed: false }),
        wake: Condvar::new(),
        manifest,
        skip,
    };
    // Counting the cores reads the cgroup's files, which costs more than a small scan.
    let threads = if manifest.entries.len() < PARALLEL_FROM {
        1
    } else {
        std::thread::available_parallelism().map_or(1, |n| n.get()).min(MAX_THREADS)
    };
    let mut all = Scanned::default();
    if threads == 1 {
        all = pool.work()?;
    } else {
        let parts = std::thread::scope(|scope| {
            let others: Vec<_> = (1..threads).map(|_| scope.spawn(|| pool.work())).collect();
            let own = pool.work();
            let mut parts = vec![own];
            parts.extend(
                others
                    .into_iter()
                    .map(|t| t.join().unwrap_or_else(|_| Err(io::Error::other("a scanning thread panicked")))),
            );
            parts
        });
        for part in parts {
            let part = part?;
            all.diffs.extend(part.diffs);
            all.dirs.extend(part.dirs);
        }
    }
    all.diffs.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    all.dirs.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(all)
}

/// Scans only the given paths; the manifest is assumed to be right about all others. Paths with
/// [`Depth::Subtree`] are scanned recursively. The metadata of parent directories is updated.
pub(crate) fn scan_touched(root: &Arc<OwnedFd>, manifest: &Manifest, touched: &TouchedPaths) -> io::Result<Scanned> {
    let mut scan = Touched {
        manifest,
        cursor: DirCursor::new(Arc::clone(root)),
        dirs: BTreeMap::new(),
        scanned: HashSet::new(),
        out: Scanned::default(),
    };
    for (path, depth) in touched {
        scan.path(path, *depth)?;
    }
    let Touched { dirs, mut out, .. } = scan;
    out.diffs.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    out.diffs.dedup_by(|a, b| a.path == b.path);
    let known = manifest.dirs.iter().filter(|(path, _)| !dirs.contains_key(path)).cloned();
    out.dirs = known.chain(dirs.iter().filter_map(|(path, meta)| Some((Arc::clone(path), (*meta)?)))).collect();
    out.dirs.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(out)
}

struct Touched<'a> {
    manifest: &'a Manifest,
    cursor: DirCursor,
    /// The metadata of scanned directories; `None` if they do not exist.
    dirs: BTreeMap<PathKey, Option<DirMeta>>,
    /// Subtrees that are completely scanned.
    scanned: HashSet<Vec<u8>>,
    out: Scanned,
}

impl<'a> Touched<'a> {
    fn path(&mut self, path: &[u8], depth: Depth) -> io::Result<()> {
        if path.is_empty() {
            return self.directory(path);
        }
        // Paths are sorted, so parent directories come first.
        if fs_at::ancestors(path).any(|dir| self.scanned.contains(dir)) {
            return Ok(());
        }
        self.directory(fs_at::split(path).0)?;
        let found = self.cursor.try_lstat(path)?;
        let known = self.manifest.get(path);
        if let Some(stat) = found.filter(|stat| stat.kind() == FileKind::Dir) {
            known.into_iter().for_each(|entry| push_missing(entry, &mut self.out));
            if depth == Depth::Entry && self.manifest.dir(path).is_some_and(|dir| dir.ino == stat.ino) {
                return self.directory(path);
            }
            return self.below(path);
        }
        self.forget_below(path);
        self.scanned.insert(path.to_vec());
        match (found, known) {
            // An untracked file such as a log is written all the time: only a new inode counts as a change.
            (Some(stat), Some(entry)) if entry.base.is_none() && entry.on_disk.is_some_and(|h| h.oid.is_none()) => {
                self.pool().compare(b"", path, known, stat, &mut self.out);
            }
            // Report it regardless of the stat data: a store through a mapping need not change the mtime.
            (Some(stat), _) => self.out.diffs.push(Diff { path: path.into(), found: Some(stat) }),
            (None, Some(entry)) => push_missing(entry, &mut self.out),
            (None, None) => {}
        }
        Ok(())
    }

    /// Records the metadata of a directory.
    fn directory(&mut self, path: &[u8]) -> io::Result<()> {
        if self.dirs.contains_key(path) {
            return Ok(());
        }
        let meta = match self.cursor.dir(path) {
            Ok(dir) => Some(DirMeta::of(&fs::fstat(dir)?)),
            Err(err) if is_absent(&err) => None,
            Err(err) => return Err(err),
        };
        self.dirs.insert(path.into(), meta);
        Ok(())
    }

    /// Scans a new directory recursively.
    fn below(&mut self, path: &[u8]) -> io::Result<()> {
        self.dirs.extend(self.known_dirs(path).map(|dir| (dir, None)).collect::<Vec<_>>());
        self.scanned.insert(path.to_vec());
        let (parent, _) = self.cursor.parent(path)?;
        let parent = Arc::new(parent.try_clone_to_owned()?);
        let all = 0..self.manifest.entries.len();
        let pool = self.pool();
        let job = pool.job(&parent, path.to_vec(), &all, &(0..self.manifest.dirs.len()));
        pool.lock().jobs.push(job);
        let found = pool.work()?;
        self.out.diffs.extend(found.diffs);
        self.dirs.extend(found.dirs.into_iter().map(|(path, meta)| (path, Some(meta))));
        Ok(())
    }

    /// Records that everything below a path was removed.
    fn forget_below(&mut self, path: &[u8]) {
        self.dirs.extend(self.known_dirs(path).map(|dir| (dir, None)).collect::<Vec<_>>());
        for entry in self.manifest.below(path) {
            push_missing(entry, &mut self.out);
        }
    }

    /// The manifest's directories at and below a path other than the root.
    fn known_dirs(&self, path: &[u8]) -> impl Iterator<Item = PathKey> {
        let dirs = &self.manifest.dirs;
        let itself = dirs.binary_search_by(|(dir, _)| (**dir).cmp(path)).ok();
        let below = self.manifest.dirs_below(path, 0..dirs.len());
        itself.into_iter().chain(below).map(|i| Arc::clone(&dirs[i].0))
    }

    fn pool(&self) -> Pool<'a> {
        Pool {
            queue: Mutex::new(Queue { jobs: Vec::new(), busy: 0, failed: false }),
            wake: Condvar::new(),
            manifest: self.manifest,
            skip: &[],
        }
    }
}

impl Pool<'_> {
    fn work(&self) -> io::Result<Scanned> {
        let mut out = Scanned::default();
        let mut names = Names::default();
        while let Some(job) = self.next() {
            let result = self.visit(job, &mut names, &mut out);
            let mut queue = self.lock();
            queue.busy -= 1;
            queue.failed |= result.is_err();
            self.wake.notify_all();
            drop(queue);
            result?;
        }
        Ok(out)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Queue> {
        locked(&self.queue)
    }

    fn next(&self) -> Option<Job> {
        let mut queue = self.lock();
        loop {
            if queue.failed {
                return None;
            }
            if let Some(job) = queue.jobs.pop() {
                queue.busy += 1;
                return Some(job);
            }
            if queue.busy == 0 {
                return None;
            }
            queue = self.wake.wait(queue).unwrap_or_else(std::sync::PoisonError::into_inner);
        }
    }

    /// Scans one directory: its metadata and files. Subdirectories become new jobs.
    fn visit(&self, job: Job, names: &mut Names, out: &mut Scanned) -> io::Result<()> {
        let dir = if job.path.is_empty() {
            // Descriptors remember their read position, and that of the root is reused.
            Arc::new(open_dir_at(&job.parent, b".")?)
        } else {
            let name = super::fs_at::split(&job.path).1;
            match open_dir_at(&job.parent, name) {
                Ok(fd) => Arc::new(fd),
                // Removed or replaced since it was listed: the files in it do not exist any more.
                Err(err) if is_absent(&err) => {
                    self.missing(job.range, out);
                    return Ok(());
                }
                Err(err) => return Err(err),
            }
        };
        let meta = DirMeta::of(&fs::fstat(&dir)?);
        let before =
            self.manifest.dirs.binary_search_by(|(p, _)| (**p).cmp(&job.path)).ok().map(|i| &self.manifest.dirs[i]);
        let same_names = before.is_some_and(|(_, b)| b.has_same_names(&meta)) && !self.manifest.is_young(meta.mtime_ns);
        out.dirs.push((before.map_or_else(|| job.path.as_slice().into(), |(path, _)| Arc::clone(path)), meta));
        let mut prefix = job.path;
        if !prefix.is_empty() {
            prefix.push(b'/');
        }
        if same_names {
            return self.known_names(&dir, &prefix, job.range, job.dirs, out);
        }
        names.read(&dir, if prefix.is_empty() { self.skip } else { &[] })?;
        self.merge(&dir, &prefix, job.range, job.dirs, names, out)
    }

    /// Scans a directory whose mtime proves that no names were added or removed: only the files need an
    /// `lstat`.
    fn known_names(
        &self,
        dir: &Arc<OwnedFd>,
        prefix: &[u8],
        range: Range<usize>,
        dirs: Range<usize>,
        out: &mut Scanned,
    ) -> io::Result<()> {
        let entries = &self.manifest.entries;
        let mut at = range.start;
        while at < range.end {
            let entry = &entries[at];
            let name = &entry.path[prefix.len()..];
            // Files in subdirectories belong to the jobs below.
            if let Some(slash) = name.iter().position(|b| *b == b'/') {
                let sub = &entry.path[..prefix.len() + slash + 1];
                at = entries.partition_point(at..range.end, |e| e.path.starts_with(sub));
                continue;
            }
            at += 1;
            if entry.on_disk.is_none() {
                continue;
            }
            match fs::statat(dir.as_fd(), name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => push_missing(entry, out),
                Ok(stat) => self.compare(prefix, name, Some(entry), StatData::of(&stat), out),
                Err(Errno::NOENT) => push_missing(entry, out),
                Err(err) => return Err(err.into()),
            }
        }
        let children =
            self.manifest.dirs[dirs.clone()].iter().filter(|(path, _)| !path[prefix.len()..].contains(&b'/'));
        let jobs = children.map(|(path, _)| self.job(dir, path.to_vec(), &range, &dirs)).collect();
        self.push(jobs);
        Ok(())
    }

    fn job(&self, parent: &Arc<OwnedFd>, path: Vec<u8>, range: &Range<usize>, dirs: &Range<usize>) -> Job {
        let slash = [path.as_slice(), b"/"].concat();
        let range = self.manifest.entries.with_prefix(range.clone(), &slash);
        let dirs = self.manifest.dirs_below(&path, dirs.clone());
        Job { path, parent: Arc::clone(parent), range, dirs }
    }

    fn push(&self, jobs: Vec<Job>) {
        if !jobs.is_empty() {
            self.lock().jobs.extend(jobs);
            self.wake.notify_all();
        }
    }

    /// Compares the names of a directory with the manifest, which is in the same order, in one pass.
    fn merge(
        &self,
        dir: &Arc<OwnedFd>,
        prefix: &[u8],
        range: Range<usize>,
        dirs: Range<usize>,
        names: &Names,
        out: &mut Scanned,
    ) -> io::Result<()> {
        let entries = &self.manifest.entries;
        let (mut at, end) = (range.start, range.end);
        let mut jobs = Vec::new();
        for name in &names.items {
            let bytes = names.bytes(name);
            let key = Key { name: bytes, is_dir: name.is_dir };
            let from = at;
            while at < end && key.is_after(&entries[at].path[prefix.len()..]) {
                at += 1;
            }
            self.missing(from..at, out);
            if name.is_dir {
                let next = entries.partition_point(at..end, |e| key.contains(&e.path[prefix.len()..]));
                let path = [prefix, bytes].concat();
                let dirs = self.manifest.dirs_below(&path, dirs.clone());
                jobs.push(Job { path, parent: Arc::clone(dir), range: at..next, dirs });
                at = next;
                continue;
            }
            let known = (at < end && &entries[at].path[prefix.len()..] == bytes).then(|| &entries[at]);
            at += usize::from(known.is_some());
            match fs::statat(dir.as_fd(), names.c_str(name)?, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => self.compare(prefix, bytes, known, StatData::of(&stat), out),
                Err(Errno::NOENT) => known.into_iter().for_each(|e| push_missing(e, out)),
                Err(err) => return Err(err.into()),
            }
        }
        self.missing(at..end, out);
        self.push(jobs);
        Ok(())
    }

    fn compare(&self, prefix: &[u8], name: &[u8], known: Option<&Entry>, stat: StatData, out: &mut Scanned) {
        if let Some(entry) = known {
            if entry.on_disk.as_ref().is_some_and(|on_disk| self.is_same(entry, on_disk, &stat)) {
                return;
            }
            out.diffs.push(Diff { path: Arc::clone(&entry.path), found: Some(stat) });
        } else {
            out.diffs.push(Diff { path: [prefix, name].concat().into(), found: Some(stat) });
        }
    }

    fn is_same(&self, entry: &Entry, on_disk: &DiskFile, stat: &StatData) -> bool {
        if entry.base.is_none() && on_disk.oid.is_none() {
            // The content of an untracked file is unknown, so only a new inode or new permissions count as a
            // change.
            return on_disk.stat.ino == stat.ino
                && on_disk.stat.mode == stat.mode
                && on_disk.stat.uid == stat.uid
                && on_disk.stat.gid == stat.gid;
        }
        on_disk.stat == *stat && !self.manifest.is_racy(stat)
    }

    fn missing(&self, range: Range<usize>, out: &mut Scanned) {
        range.for_each(|at| push_missing(&self.manifest.entries[at], out));
    }
}

fn push_missing(entry: &Entry, out: &mut Scanned) {
    if entry.on_disk.is_some() {
        out.diffs.push(Diff { path: Arc::clone(&entry.path), found: None });
    }
}

/// A name on disk, comparable with the manifest's paths relative to its directory. Directories sort as if
/// their names ended in a slash.
struct Key<'a> {
    name: &'a [u8],
    is_dir: bool,
}

impl Key<'_> {
    fn is_after(&self, path: &[u8]) -> bool {
        if !self.is_dir {
            return path < self.name;
        }
        match path.get(..self.name.len()) {
            Some(head) if head == self.name => path.get(self.name.len()).is_none_or(|byte| *byte < b'/'),
            _ => path < self.name,
        }
    }

    fn contains(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.name).is_some_and(|rest| rest.first() == Some(&b'/'))
    }
}

/// The names in one directory, sorted as in git's index. The allocation is reused for the next directory.
#[derive(Default)]
struct Names {
    arena: Vec<u8>,
    items: Vec<Name>,
}

struct Name {
    range: Range<usize>,
    is_dir: bool,
}

impl Names {
    fn bytes(&self, name: &Name) -> &[u8] {
        &self.arena[name.range.clone()]
    }

    fn c_str(&self, name: &Name) -> io::Result<&CStr> {
        CStr::from_bytes_with_nul(&self.arena[name.range.start..=name.range.end]).map_err(io::Error::other)
    }

    fn read(&mut self, dir: &OwnedFd, skip: &[Vec<u8>]) -> io::Result<()> {
        self.arena.clear();
        self.items.clear();
        let mut buffer = [MaybeUninit::<u8>::uninit(); 32 * 1024];
        let mut entries = RawDir::new(dir, &mut buffer);
        while let Some(entry) = entries.next() {
            let entry = entry?;
            let name = entry.file_name();
            let bytes = name.to_bytes();
            if bytes == b"." || bytes == b".." || skip.iter().any(|s| s == bytes) {
                continue;
            }
            let is_dir = match entry.file_type() {
                FileType::Directory => true,
                FileType::Unknown => match fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Ok(stat) => FileType::from_raw_mode(stat.st_mode) == FileType::Directory,
                    Err(_) => false,
                },
                _ => false,
            };
            let start = self.arena.len();
            self.arena.extend_from_slice(name.to_bytes_with_nul());
            self.items.push(Name { range: start..self.arena.len() - 1, is_dir });
        }
        let arena = &self.arena;
        self.items.sort_unstable_by(|a, b| {
            crate::tree::order(&arena[a.range.clone()], a.is_dir, &arena[b.range.clone()], b.is_dir)
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use super::super::fs_at::{FileKind, lstat_at, open_dir};
    use super::*;
    use crate::{Mode, Oid};

    fn open(path: &Path) -> Arc<OwnedFd> {
        Arc::new(open_dir(path).unwrap())
    }

    fn known(root: &Arc<OwnedFd>, dir: &Path, path: &str) -> Entry {
        let stat = lstat_at(root, path.as_bytes()).unwrap();
        assert!(dir.join(path).symlink_metadata().is_ok());
        let leaf = super::super::manifest::Leaf { mode: Mode::File, oid: Oid::NULL };
        Entry {
            path: path.as_bytes().into(),
            base: Some(leaf),
            on_disk: Some(DiskFile { stat, oid: Some(Oid::NULL), shared: false }),
        }
    }

    #[test]
    fn scan_reports_exactly_the_changes() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        for path in ["a.b", "a/x", "a/y", "a-c", "b/c/d", "b/c.d", "z"] {
            std::fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
            std::fs::write(dir.join(path), path).unwrap();
        }
        std::fs::create_dir(dir.join(".git")).unwrap();
        let root = open(dir);
        let mut manifest = Manifest { taken_ns: i64::MAX, ..Manifest::default() };
        let entries =
            ["a-c", "a.b", "a/x", "a/y", "b/c.d", "b/c/d", "z"].iter().map(|p| known(&root, dir, p)).collect();
        manifest.entries = Arc::new(entries);
        let skip = [b".git".to_vec()];
        let clean = scan(&root, &manifest, &skip).unwrap();
        assert_eq!(clean.diffs, []);
        assert_eq!(
            clean.dirs.iter().map(|(p, _)| String::from_utf8_lossy(p).into_owned()).collect::<Vec<_>>(),
            ["", "a", "b", "b/c"]
        );

        // This time the names are known, and the directories are not read.
        manifest.dirs = Arc::new(clean.dirs);
        assert_eq!(scan(&root, &manifest, &skip).unwrap().diffs, []);
        assert_eq!(scan(&root, &manifest, &skip).unwrap().dirs, *manifest.dirs);

        std::fs::write(dir.join("a/x"), "longer content").unwrap();
        std::fs::remove_file(dir.join("a.b")).unwrap();
        std::fs::remove_dir_all(dir.join("b/c")).unwrap();
        std::fs::write(dir.join("b/c"), "a file now").unwrap();
        std::fs::remove_file(dir.join("z")).unwrap();
        std::fs::create_dir(dir.join("z")).unwrap();
        std::fs::write(dir.join("z/new"), "").unwrap();
        std::os::unix::fs::symlink("nowhere", dir.join("link")).unwrap();
        let diffs = scan(&root, &manifest, &skip).unwrap().diffs;
        let seen: Vec<_> =
            diffs.iter().map(|d| (String::from_utf8_lossy(&d.path).into_owned(), d.found.map(|s| s.kind()))).collect();
        let expected = [
            ("a.b", None),
            ("a/x", Some(FileKind::File)),
            ("b/c", Some(FileKind::File)),
            ("b/c/d", None),
            ("link", Some(FileKind::Symlink)),
            ("z", None),
            ("z/new", Some(FileKind::File)),
        ];
        assert_eq!(seen, expected.map(|(p, k)| (p.to_owned(), k)));
    }
}
