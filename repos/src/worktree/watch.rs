//! Watches the trees with inotify, so that an update scans only the files that were touched.
//!
//! Scanning 10,000 files costs more than the rest of an update. Every directory of *both* trees is watched.
//! Watches belong to inodes, so they stay valid when the trees are exchanged. Only the paths of events are
//! used, not their meaning: a touched path is scanned again whatever happened to it, and the manifest is
//! right about all others. Events from our own writes are treated alike.
//!
//! # Invariants
//! Every directory of an armed tree has been watched since before its last scan, or is at or below a path
//! that is marked to be scanned recursively. Where this cannot be maintained (too many events or directories,
//! a network file system), the tree is not armed, and every scan checks every file. Arming walks the whole
//! tree and happens only in idle times ([`Watch::arm`]).
//!
//! # Limits of inotify
//! A store through a mapping is reported only when the file is unmapped, a write through a hard link from
//! outside the tree never. Neither is lost: an update leaves the files alone that it does not change, and
//! compares each file that it replaces (see `replaced`).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::CStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::FileType;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::fs_at;
use super::tree::Tree;
use crate::sync::locked;

/// How much of a touched path must be scanned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Depth {
    /// Only the path itself.
    Entry,
    /// A directory was added, removed or renamed: everything below it.
    Subtree,
}

/// Relative to the root of a tree.
pub(crate) type TouchedPaths = BTreeMap<Vec<u8>, Depth>;

/// Beyond this many paths, a full scan is as fast.
const MAX_TOUCHED: usize = 4096;
/// The delay after a failure before a tree is armed again.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The minimum interval between two reads of the event queue, so that a log file below the working copy does
/// not keep a thread busy. The kernel queues 16,384 events (`fs.inotify.max_queued_events`).
const DRAIN_INTERVAL: Duration = Duration::from_millis(50);

/// The watches on the two trees of a working copy.
pub(crate) struct Watch {
    shared: Arc<Shared>,
    /// Closing this ends the thread that drains the queue.
    _alive: io::PipeWriter,
}

struct Shared {
    inotify: OwnedFd,
    state: Mutex<State>,
    /// How often a path was touched.
    writes: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The directory of each watch descriptor. Bounded by the directories of two trees and by
    /// `fs.inotify.max_user_watches`.
    dirs: HashMap<i32, WatchedDir>,
    /// At most two.
    trees: Vec<TreeWatch>,
    /// Why a tree is not armed, as it was last logged.
    error: Option<String>,
    retry_at: Option<Instant>,
}

struct WatchedDir {
    root: RootInode,
    path: Vec<u8>,
}

/// Device and inode of a tree's root, which identify the tree across exchanges.
type RootInode = (u64, u64);

struct TreeWatch {
    root: RootInode,
    armed: bool,
    /// The id of the tree at its last scan, whose result is still valid except for `touched`. `None`: a full
    /// scan is needed.
    known: Option<String>,
    touched: TouchedPaths,
}

impl TreeWatch {
    fn disarm(&mut self) {
        self.armed = false;
        self.known = None;
        self.touched.clear();
    }

    fn touch(&mut self, path: Vec<u8>, depth: Depth) {
        let depth_so_far = self.touched.entry(path).or_insert(depth);
        *depth_so_far = depth.max(*depth_so_far);
        if self.touched.len() > MAX_TOUCHED {
            // The watches are still there, but new directories among the dropped paths have none: the tree
            // must be walked again.
            self.disarm();
        }
    }
}

fn events_wanted() -> WatchFlags {
    WatchFlags::MODIFY
        | WatchFlags::ATTRIB
        // The end of a mapping through which the file could be written.
        | WatchFlags::CLOSE_WRITE
        | WatchFlags::MOVED_FROM
        | WatchFlags::MOVED_TO
        | WatchFlags::CREATE
        | WatchFlags::DELETE
        | WatchFlags::DELETE_SELF
        | WatchFlags::ONLYDIR
        | WatchFlags::EXCL_UNLINK
}

#[derive(Debug, thiserror::Error)]
enum ArmError {
    #[error("there are more directories than this user may watch (fs.inotify.max_user_watches)")]
    TooManyDirectories,
    #[error("this user has too many inotify instances (fs.inotify.max_user_instances)")]
    TooManyInstances,
    #[error("its file system can be changed from elsewhere")]
    Shared,
    #[error("one of its directories appears twice")]
    Twice,
    #[error("{0}")]
    Other(#[from] io::Error),
}

impl Watch {
    /// Starts the thread that drains the event queue. No tree is armed yet.
    pub(crate) fn new() -> io::Result<Watch> {
        let shared = Arc::new(Shared::new()?);
        let (ended, alive) = io::pipe()?;
        let draining = Arc::downgrade(&shared);
        let inotify = shared.inotify.try_clone()?;
        std::thread::Builder::new()
            .name("worktree-watch".into())
            .spawn(move || drain_events(&draining, &inotify, &ended))?;
        Ok(Watch { shared, _alive: alive })
    }

    /// The number of events so far.
    pub(crate) fn writes(&self) -> u64 {
        self.shared.writes.load(Ordering::Relaxed)
    }

    /// Why a tree is not watched, if so.
    pub(crate) fn error(&self) -> Option<String> {
        self.shared.lock().error.clone()
    }

    /// Watches every directory of `tree`, unless it is armed already or failed recently. The next scan of a
    /// newly armed tree must be a full one, and [`begin_scan`](Self::begin_scan) returns `None` for it.
    pub(crate) fn arm(&self, tree: &Tree) {
        let mut state = self.shared.lock_drained();
        let Ok(root) = root_of(tree) else { return };
        if state.tree_watch(root).is_some_and(|tree_watch| tree_watch.armed)
            || state.retry_at.is_some_and(|at| Instant::now() < at)
        {
            return;
        }
        state.evict_for(&self.shared.inotify, root);
        match self.shared.arm_all(&mut state, tree, root) {
            Ok(()) => {
                if state.error.take().is_some() {
                    tracing::info!(tree = %tree.path.display(), "the working copy can be watched again");
                }
                state.retry_at = None;
                state.trees.push(TreeWatch { root, armed: true, known: None, touched: TouchedPaths::new() });
            }
            Err(err) => {
                state.drop_tree(&self.shared.inotify, root);
                state.retry_at = Some(Instant::now() + RETRY_AFTER);
                let why = err.to_string();
                if state.error.as_ref() != Some(&why) {
                    tracing::warn!(
                        tree = %tree.path.display(),
                        why,
                        "the working copy cannot be watched; every update checks every file, which takes longer"
                    );
                    state.error = Some(why);
                }
            }
        }
    }

    /// Must be called before a scan of `tree`, which has the id `id`. Returns the paths that were touched
    /// since the last scan under this id, or `None` if a full scan is needed. The result is returned once:
    /// unless [`end_scan`](Self::end_scan) follows, the next scan must be a full one.
    pub(crate) fn begin_scan(&self, tree: &Tree, id: &str) -> Option<TouchedPaths> {
        let mut state = self.shared.lock_drained();
        let root = root_of(tree).ok()?;
        let tree_watch = state.tree_watch(root)?;
        let (known, touched) = (tree_watch.known.take(), std::mem::take(&mut tree_watch.touched));
        if !tree_watch.armed {
            return None;
        }
        // New directories must be watched before they are scanned, or a change in between would be missed.
        for path in touched.iter().filter(|(_, depth)| **depth == Depth::Subtree).map(|(path, _)| path) {
            if self.shared.arm_below(&mut state, tree, root, path).is_err() {
                state.drop_tree(&self.shared.inotify, root);
                return None;
            }
        }
        (known.as_deref() == Some(id) && !id.is_empty()).then_some(touched)
    }

    /// Records that the scan after [`begin_scan`](Self::begin_scan) succeeded and that its result is cached
    /// under `id`.
    pub(crate) fn end_scan(&self, tree: &Tree, id: &str) {
        if let Ok(root) = root_of(tree)
            && let Some(tree_watch) = self.shared.lock().tree_watch(root).filter(|tree_watch| tree_watch.armed)
        {
            tree_watch.known = Some(id.into());
        }
    }

    /// Records that `tree` has a new id.
    pub(crate) fn change_id(&self, tree: &Tree, old: &str, new: &str) {
        if let Ok(root) = root_of(tree)
            && let Some(tree_watch) =
                self.shared.lock().tree_watch(root).filter(|tree_watch| tree_watch.known.as_deref() == Some(old))
        {
            tree_watch.known = Some(new.into());
        }
    }

    /// True if nothing in `tree` was touched since its last scan under this id.
    pub(crate) fn is_untouched(&self, tree: &Tree, id: &str) -> bool {
        let mut state = self.shared.lock_drained();
        let Ok(root) = root_of(tree) else { return false };
        state
            .tree_watch(root)
            .is_some_and(|tree_watch| tree_watch.known.as_deref() == Some(id) && tree_watch.touched.is_empty())
    }
}

fn root_of(tree: &Tree) -> io::Result<RootInode> {
    let stat = rustix::fs::fstat(&tree.mounts[0].dir)?;
    Ok((stat.st_dev, stat.st_ino))
}

/// Drains the event queue until `ended` is closed, so that it does not overflow between scans.
fn drain_events(shared: &Weak<Shared>, inotify: &OwnedFd, ended: &io::PipeReader) {
    loop {
        let mut fds = [PollFd::new(inotify.as_fd(), PollFlags::POLLIN), PollFd::new(ended.as_fd(), PollFlags::empty())];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(_) => return,
        }
        let Some(shared) = shared.upgrade() else { return };
        drop(shared.lock_drained());
        drop(shared);
        std::thread::sleep(DRAIN_INTERVAL);
    }
}

impl Shared {
    fn new() -> io::Result<Shared> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(|err| match err {
            Errno::MFILE => io::Error::other(ArmError::TooManyInstances),
            err => err.into(),
        })?;
        Ok(Shared { inotify, state: Mutex::default(), writes: AtomicU64::new(0) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Locks the state and applies all events so far.
    fn lock_drained(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        let mut buffer = [MaybeUninit::<u8>::uninit(); 16 * 1024];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        loop {
            match events.next() {
                Ok(event) => {
                    state.record_event(&self.inotify, event.wd(), event.events(), event.file_name());
                    self.writes.fetch_add(1, Ordering::Relaxed);
                }
                Err(Errno::AGAIN) => return state,
                Err(Errno::INTR) => {}
                Err(_) => {
                    state.trees.iter_mut().for_each(TreeWatch::disarm);
                    return state;
                }
            }
        }
    }

    fn arm_all(&self, state: &mut State, tree: &Tree, root: RootInode) -> Result<(), ArmError> {
        let dir = &tree.mounts[0].dir;
        if !is_local(dir)? {
            return Err(ArmError::Shared);
        }
        let mut seen = HashSet::new();
        self.walk(state, dir, root, Vec::new(), &skipped(tree), &mut |wd| seen.insert(wd))
    }

    /// Watches a new directory recursively, if it still exists.
    fn arm_below(&self, state: &mut State, tree: &Tree, root: RootInode, path: &[u8]) -> Result<(), ArmError> {
        let skip = skipped(tree);
        if skip.iter().any(|s| fs_at::is_at_or_below(path, s)) {
            return Ok(());
        }
        let mut cursor = tree.mounts[0].cursor();
        match cursor.dir(path) {
            // A directory that was renamed within the tree keeps its watch, which gets the new path.
            Ok(dir) => self.walk(state, dir, root, path.to_vec(), &skip, &mut |_| true),
            Err(err) if fs_at::is_absent(&err) => Ok(()),
            Err(err) => Err(err.into()),
        }
    }

    /// Watches a directory recursively. The watch is added before the directory is listed, so that no new
    /// name is missed.
    fn walk(
        &self,
        state: &mut State,
        dir: impl AsFd,
        root: RootInode,
        path: Vec<u8>,
        skip: &[Vec<u8>],
        is_new: &mut dyn FnMut(i32) -> bool,
    ) -> Result<(), ArmError> {
        super::fault::watch_limit(state.dirs.len()).map_err(|()| ArmError::TooManyDirectories)?;
        // By descriptor: the path may lead to the other tree by now.
        let path_by_fd = format!("/proc/self/fd/{}/.", dir.as_fd().as_raw_fd());
        let wd = match inotify::add_watch(&self.inotify, path_by_fd, events_wanted()) {
            Ok(wd) => wd,
            Err(Errno::NOSPC) => return Err(ArmError::TooManyDirectories),
            Err(err) => return Err(io::Error::from(err).into()),
        };
        if !is_new(wd) {
            return Err(ArmError::Twice);
        }
        state.dirs.insert(wd, WatchedDir { root, path: path.clone() });
        for (name, kind) in fs_at::list(&dir)? {
            if !matches!(kind, FileType::Directory | FileType::Unknown) {
                continue;
            }
            let below = crate::path::join_bytes(&path, &name);
            if skip.contains(&below) {
                continue;
            }
            match fs_at::open_dir_at(&dir, &name) {
                Ok(sub) => self.walk(state, &sub, root, below, skip, is_new)?,
                // Removed since it was listed, or no directory.
                Err(err) if fs_at::is_absent(&err) => {}
                Err(err) => return Err(err.into()),
            }
        }
        Ok(())
    }
}

/// The `.git` directories of the mounts, which are checked by every update anyway.
fn skipped(tree: &Tree) -> Vec<Vec<u8>> {
    let nested = tree.mounts[0].skip.iter().filter(|name| *name != b".git");
    nested.map(|at| crate::path::join_bytes(at, b".git")).chain([b".git".to_vec()]).collect()
}

impl State {
    fn tree_watch(&mut self, root: RootInode) -> Option<&mut TreeWatch> {
        self.trees.iter_mut().find(|tree_watch| tree_watch.root == root)
    }

    /// Makes room for a tree. A third one means that one of the two was rebuilt.
    fn evict_for(&mut self, inotify: &OwnedFd, root: RootInode) {
        self.drop_tree(inotify, root);
        while self.trees.len() > 1 {
            let unarmed = self.trees.iter().position(|tree_watch| !tree_watch.armed).unwrap_or(0);
            let old = self.trees[unarmed].root;
            self.drop_tree(inotify, old);
        }
    }

    fn drop_tree(&mut self, inotify: &OwnedFd, root: RootInode) {
        self.trees.retain(|tree_watch| tree_watch.root != root);
        self.unwatch(inotify, |dir| dir.root == root);
    }

    fn unwatch(&mut self, inotify: &OwnedFd, which: impl Fn(&WatchedDir) -> bool) {
        let gone: Vec<i32> = self.dirs.iter().filter(|(_, dir)| which(dir)).map(|(wd, _)| *wd).collect();
        for wd in gone {
            self.dirs.remove(&wd);
            // The kernel removes the watch of a deleted directory by itself.
            let _ = inotify::remove_watch(inotify, wd);
        }
    }

    fn record_event(&mut self, inotify: &OwnedFd, wd: i32, what: ReadFlags, name: Option<&CStr>) {
        if what.contains(ReadFlags::QUEUE_OVERFLOW) {
            self.trees.iter_mut().for_each(TreeWatch::disarm);
            return;
        }
        let Some(watched) = self.dirs.get(&wd) else { return };
        let (root, dir) = (watched.root, watched.path.clone());
        if what.intersects(ReadFlags::IGNORED | ReadFlags::UNMOUNT) {
            self.dirs.remove(&wd);
            if (dir.is_empty() || what.contains(ReadFlags::UNMOUNT))
                && let Some(tree_watch) = self.tree_watch(root)
            {
                tree_watch.disarm();
            }
            return;
        }
        let path = match name {
            Some(name) => crate::path::join_bytes(&dir, name.to_bytes()),
            None => dir,
        };
        let came_or_went = ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO;
        let whole = what.contains(ReadFlags::ISDIR) && what.intersects(came_or_went);
        if whole && what.contains(ReadFlags::MOVED_FROM) {
            // Its watches would go on reporting the old path.
            self.unwatch(inotify, |dir| dir.root == root && fs_at::is_at_or_below(&dir.path, &path));
        }
        if let Some(tree_watch) = self.tree_watch(root).filter(|tree_watch| tree_watch.armed) {
            tree_watch.touch(path, if whole { Depth::Subtree } else { Depth::Entry });
        }
    }
}

/// True for file systems that only this kernel can change.
fn is_local(dir: impl AsFd) -> io::Result<bool> {
    /// ext2 to ext4, xfs, btrfs, f2fs, tmpfs, overlayfs, zfs, bcachefs.
    const KNOWN: [u64; 8] =
        [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x0102_1994, 0x794c_7630, 0x2fc1_2fc1, 0xca45_1a4e];
    let kind = rustix::fs::fstatfs(dir)?.f_type as u64 & 0xffff_ffff;
    Ok(KNOWN.contains(&kind))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use super::super::types::Mount;
    use super::*;

    fn tree(root: &Path) -> Tree {
        std::fs::create_dir_all(root.join(".git")).unwrap();
        let mount = Mount { name: "r".into(), at: String::new(), remote_url: String::new(), ca: None };
        Tree::open(root, &[mount]).unwrap()
    }

    /// The test drains the queue itself.
    fn armed(tree: &Tree) -> Watch {
        let watch = Watch { shared: Arc::new(Shared::new().unwrap()), _alive: io::pipe().unwrap().1 };
        watch.arm(tree);
        assert_eq!(watch.error(), None);
        assert_eq!(watch.begin_scan(tree, "1"), None, "armed, but never scanned");
        watch.end_scan(tree, "1");
        watch
    }

    fn touched(watch: &Watch, tree: &Tree) -> Option<Vec<(String, Depth)>> {
        let touched = watch.begin_scan(tree, "1")?;
        watch.end_scan(tree, "1");
        Some(touched.into_iter().map(|(path, depth)| (String::from_utf8(path).unwrap(), depth)).collect())
    }

    #[test]
    fn touched_paths_are_reported_once() {
        let temp = tempfile::tempdir().unwrap();
        let tree = tree(temp.path());
        std::fs::create_dir_all(temp.path().join("a/b")).unwrap();
        let watch = armed(&tree);
        assert_eq!(touched(&watch, &tree), Some(vec![]));
        std::fs::write(temp.path().join("a/b/c"), "1").unwrap();
        std::fs::write(temp.path().join(".git/HEAD"), "1").unwrap();
        assert!(!watch.is_untouched(&tree, "1"));
        assert_eq!(touched(&watch, &tree), Some(vec![("a/b/c".into(), Depth::Entry)]));
        assert!(watch.is_untouched(&tree, "1") && !watch.is_untouched(&tree, "2"));
        std::fs::rename(temp.path().join("a"), temp.path().join("z")).unwrap();
        let renamed = touched(&watch, &tree).unwrap();
        assert!(renamed.contains(&("a".into(), Depth::Subtree)) && renamed.contains(&("z".into(), Depth::Subtree)));
        std::fs::write(temp.path().join("z/b/c"), "2").unwrap();
        assert_eq!(touched(&watch, &tree), Some(vec![("z/b/c".into(), Depth::Entry)]), "not under the old name");
    }

    #[test]
    fn other_id_or_failed_scan_needs_full_scan() {
        let temp = tempfile::tempdir().unwrap();
        let tree = tree(temp.path());
        let watch = armed(&tree);
        watch.change_id(&tree, "1", "2");
        assert!(watch.begin_scan(&tree, "2").is_some());
        assert_eq!(watch.begin_scan(&tree, "2"), None, "the scan was not reported as successful");
        watch.end_scan(&tree, "2");
        assert_eq!(watch.begin_scan(&tree, "3"), None);
    }

    #[test]
    fn queue_overflow_needs_full_scan() {
        let temp = tempfile::tempdir().unwrap();
        let tree = tree(temp.path());
        let watch = armed(&tree);
        let queued = std::fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
        let queued: usize = queued.trim().parse().unwrap();
        // Alternate between two files, because the kernel merges equal consecutive events.
        let mut files = ["a", "b"].map(|name| std::fs::File::create(temp.path().join(name)).unwrap());
        for i in 0..queued {
            io::Write::write_all(&mut files[i % 2], b"x").unwrap();
        }
        assert_eq!(watch.begin_scan(&tree, "1"), None);
        watch.end_scan(&tree, "1");
        assert_eq!(watch.begin_scan(&tree, "1"), None, "there may be new, unwatched directories");
        watch.arm(&tree);
        assert_eq!(watch.begin_scan(&tree, "1"), None);
        watch.end_scan(&tree, "1");
        assert_eq!(touched(&watch, &tree), Some(vec![]));
    }

    #[test]
    fn rebuilt_tree_is_not_armed() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("t");
        let old = tree(&root);
        let watch = armed(&old);
        std::fs::remove_dir_all(&root).unwrap();
        let new = tree(&root);
        assert_eq!(watch.begin_scan(&new, "1"), None);
        watch.end_scan(&new, "1");
        assert_eq!(watch.begin_scan(&new, "1"), None, "the new tree is not armed");
    }
}
