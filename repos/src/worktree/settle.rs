//! Settles an exchange: carries late edits over from the tree that it has displaced.
//!
//! Late edits are those that were made between the scan of the live tree and the exchange. They are found by
//! comparing the displaced tree with the manifest of that scan. A late edit is put into the live tree if that
//! still has the version that was edited, or if the two versions merge; otherwise it is saved. Writes that
//! reach the displaced tree later, through old handles, are treated alike (`sweep_spare`).

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{self, AtFlags, RenameFlags};
use rustix::io::Errno;

use super::error::{At, Result, WorktreeError};
use super::fault;
use super::fs_at::{self, DirCursor, FileKind, StatData};
use super::gitdir::{self, GitFiles};
use super::inner::{CachedTree, Inner};
use super::manifest::{DiskFile, Entry, Leaf, Manifest, PathKey};
use super::objects::{blob_oid, harvest};
use super::plan::{MAX_FILE_BYTES, MountPlan, new_dir};
use super::stage::StagedTree;
use super::survey::{ScanMode, Survey};
use super::threeway::{self, Contents, Outcome};
use super::tree::{Tree, TreeMount};
use super::types::{Durability, OnOverlap, SavedEdit, Scan, Settled, StageOptions};
use super::watch::TouchedPaths;
use crate::{Oid, Reader, RepoPath};

/// The displaced tree with everything that settling needs, from memory or, after a crash, from the journal.
pub(crate) struct Displaced {
    pub tree: Tree,
    pub id: String,
    /// The manifests of the last scan before the exchange.
    pub seen: Vec<Manifest>,
    /// The user's files in its `.git` directories at that time.
    pub git_seen: Vec<GitFiles>,
    /// The same files in the new tree, as they were staged.
    pub git_staged: Vec<GitFiles>,
    /// The commits of its branches `main`.
    pub mains: Vec<Option<Oid>>,
    /// Local files that the update discards.
    pub discarded: Vec<Vec<PathKey>>,
    pub discarded_is_saved: bool,
    /// It was live before the update, and is reinstated next. Otherwise it is the next spare tree.
    pub is_original: bool,
    /// Sync the exchange, so that after power loss neither the displaced tree nor later changes to it can
    /// reappear.
    pub sync: bool,
    /// How late edits are found.
    pub scan: Scan,
}

impl Inner {
    /// Settles an exchange that this process has just made.
    pub(crate) fn settle_exchange(
        &self,
        survey: Survey,
        plans: Vec<MountPlan>,
        staged_tree: StagedTree,
        options: &StageOptions,
    ) -> Result<Settled> {
        let displaced = Displaced {
            tree: survey.tree,
            id: survey.id,
            seen: survey.manifests,
            git_seen: staged_tree.git_seen,
            git_staged: staged_tree.git_staged,
            mains: plans.iter().map(|p| p.old_main).collect(),
            discarded: plans.into_iter().map(|p| p.discarded).collect(),
            discarded_is_saved: true,
            is_original: !staged_tree.is_displaced,
            sync: options.durability != Durability::Never,
            scan: options.scan,
        };
        self.settle(displaced, staged_tree.id, staged_tree.manifests, staged_tree.old_id.as_deref())
    }

    /// Carries late edits over and caches the displaced tree as the spare tree. `live` are the manifests of
    /// the live tree, and `obsolete_id` is the id that it had before it was staged.
    pub(crate) fn settle(
        &self,
        displaced: Displaced,
        live_id: String,
        mut live: Vec<Manifest>,
        obsolete_id: Option<&str>,
    ) -> Result<Settled> {
        let tree = self.live()?;
        let mut settled = Settled::default();
        let mut spare = Vec::new();
        // `seen` is the result of the last scan, so it stands for the cache.
        let touched = self.touched(&displaced.tree, &displaced.id, displaced.scan.into(), true);
        for (i, seen) in displaced.seen.iter().enumerate() {
            harvest(&displaced.tree.mounts[i].git, &self.stores[i])?;
            let discarded = &displaced.discarded[i];
            for path in discarded.iter().filter(|_| !displaced.discarded_is_saved) {
                settled.saved.extend(self.save_discarded(i, &displaced.tree.mounts[i], path)?);
            }
            let touched = touched.as_ref().map(|mounts| &mounts[i]);
            let (now, diffs) = displaced.tree.mounts[i].rescan_diffs(seen, touched, &|_| false)?;
            fault::point("settle.scanned");
            let mut carrier = Carrier::new(self, i, &displaced.tree.mounts[i], &tree.mounts[i], seen, &mut live[i])?;
            for path in diffs.iter().filter(|path| !discarded.contains(path)) {
                carrier.carry(path, now.get(path).and_then(|e| e.on_disk.as_ref()), true)?;
            }
            carrier.carry_directories(&now)?;
            fault::point("settle.carried");
            carrier.carry_git_files(&displaced.git_seen[i], &displaced.git_staged[i], displaced.mains[i])?;
            fault::point("settle.git-carried");
            settled.carried.append(&mut carrier.carried);
            settled.saved.append(&mut carrier.saved);
            spare.push(now);
        }
        settled.carried.sort();
        settled.carried.dedup();
        let live = CachedTree { id: live_id, manifests: live };
        let spare = CachedTree { id: displaced.id, manifests: spare };
        self.write_manifests(&spare)?;
        fault::point("settle.manifest-spare");
        self.empty_trash()?;
        if displaced.sync {
            self.sync_manifests(&spare)?;
            self.sync_names()?;
        }
        // Until the exchange is durable, recovery may need the obsolete manifests.
        self.write_manifests_reusing(&live, obsolete_id)?;
        fault::point("settle.manifest-live");
        // Until the journal moves on, recovery settles again, which is idempotent.
        if displaced.is_original {
            self.journal_displaced(&spare.id, displaced.sync)?;
        } else {
            self.clear_journal(displaced.sync)?;
        }
        fault::point("settle.journal-cleared");
        self.prune_manifests(&[&live.id, &spare.id])?;
        fault::point("settle.pruned");
        let mut cache = self.cache();
        cache.live = Some(live);
        let id = spare.id.clone();
        cache.spare = Some(spare);
        drop(cache);
        self.mark_scanned(&displaced.tree, &id);
        Ok(settled)
    }

    pub(crate) fn save_discarded(&self, mount: usize, displaced: &TreeMount, path: &[u8]) -> Result<Option<SavedEdit>> {
        let full = self.full_path(mount, path);
        let mut cursor = displaced.cursor();
        let found = cursor.parent(path).and_then(|(dir, name)| fs_at::read_content_at(dir, name));
        match found {
            Ok((stat, data)) => {
                let reason = "replaced by the upstream version, as asked";
                self.with_saved(|s| s.save(&full, stat.kind(), stat.perm(), Some(&data), reason)).map(Some)
            }
            // A socket or fifo has no content, and a missing file was already removed by the user.
            Err(err) if fs_at::is_absent(&err) || err.kind() == io::ErrorKind::InvalidInput => Ok(None),
            Err(err) => Err(err).at("read", full.as_path()),
        }
    }

    /// Sweeps the spare tree if names were added or removed in it since it was settled, which the mtimes of
    /// its directories show. (An edit in place through an old handle is found when the file is patched, or
    /// becomes a local edit with the next exchange.)
    pub(crate) fn check_spare(&self) -> Result<()> {
        let Ok(tree) = Tree::open(&self.spare_path(), self.mounts()) else { return Ok(()) };
        let cached = self.cache().spare.clone();
        let id = tree.id()?;
        let Some(cached) = cached.filter(|c| Some(&c.id) == id.as_ref()) else {
            return self.sweep_spare(ScanMode::Watched).map(|_| ());
        };
        if self.watch.get().is_some_and(|watch| watch.is_untouched(&tree, &cached.id)) {
            return Ok(());
        }
        for (mount, manifest) in tree.mounts.iter().zip(&cached.manifests) {
            let mut cursor = mount.cursor();
            for (path, meta) in manifest.dirs.iter() {
                let same = cursor
                    .try_lstat(if path.is_empty() { b"." } else { path })
                    .at("examine", &mount.path)?
                    .is_some_and(|stat| (stat.ino, stat.mtime_ns) == (meta.ino, meta.mtime_ns));
                if !same {
                    return self.sweep_spare(ScanMode::Watched).map(|_| ());
                }
            }
        }
        Ok(())
    }

    /// Carries over late edits that reached the spare tree after it was settled. Deletions are ignored: the
    /// user's intention was to delete in the tree that was live at the time.
    pub(crate) fn sweep_spare(&self, mode: ScanMode) -> Result<Settled> {
        let Ok(tree) = Tree::open(&self.spare_path(), self.mounts()) else { return Ok(Settled::default()) };
        let Some(id) = tree.id()? else { return Ok(Settled::default()) };
        let cached = self.cache().spare.clone().filter(|c| c.id == id);
        let is_cached = cached.is_some();
        let manifests = match cached {
            Some(cached) => Some(cached.manifests),
            None => self.load_manifests(&id)?,
        };
        let Some(mut manifests) = manifests else { return Ok(Settled::default()) };
        let touched = self.touched(&tree, &id, mode, is_cached);
        let settled = self.sweep_tree(&tree, &mut manifests, touched.as_deref(), &|_, _| false)?;
        let spare = CachedTree { id: id.clone(), manifests };
        if !settled.is_empty() {
            self.write_manifests(&spare)?;
        }
        self.cache().spare = Some(spare);
        self.mark_scanned(&tree, &id);
        Ok(settled)
    }

    /// Carries over the differences between a tree that is not live and `manifests`, except for paths that
    /// `ignore` accepts. With `touched` (one per mount) only these paths are scanned.
    pub(crate) fn sweep_tree(
        &self,
        tree: &Tree,
        manifests: &mut [Manifest],
        touched: Option<&[TouchedPaths]>,
        ignore: &dyn Fn(usize, &[u8]) -> bool,
    ) -> Result<Settled> {
        let live_tree = self.live()?;
        let states = self.states(&live_tree)?;
        let mut settled = Settled::default();
        let mut live: Option<Vec<Manifest>> = None;
        for (i, mount) in tree.mounts.iter().enumerate() {
            // Only its content shows that the racy copy of an added file is no late edit.
            let was_hashed = |path: &[u8]| manifests[i].get(path).and_then(|entry| entry.on_disk?.oid).is_some();
            let (now, diffs) = mount.rescan_diffs(&manifests[i], touched.map(|t| &t[i]), &was_hashed)?;
            let late: Vec<_> = diffs
                .iter()
                .filter(|path| !ignore(i, path) && now.get(path).is_some_and(|e| e.on_disk.is_some()))
                .collect();
            if !late.is_empty() {
                // The manifests of the live tree are read only if there is an edit to carry.
                if live.is_none() {
                    let cached = self.cache().live.clone();
                    live = Some(self.cached_manifests(&live_tree, &states, cached.as_ref())?);
                }
                let Some(live) = &mut live else { continue };
                let mut carrier = Carrier::new(self, i, mount, &live_tree.mounts[i], &manifests[i], &mut live[i])?;
                for path in late {
                    carrier.carry(path, now.get(path).and_then(|e| e.on_disk.as_ref()), false)?;
                }
                settled.carried.append(&mut carrier.carried);
                settled.saved.append(&mut carrier.saved);
            }
            manifests[i] = now;
        }
        Ok(settled)
    }
}

/// Carries late edits of one mount from a displaced tree into the live one.
struct Carrier<'a> {
    inner: &'a Inner,
    mount: usize,
    from: &'a TreeMount,
    to: &'a TreeMount,
    seen: &'a Manifest,
    live: &'a mut Manifest,
    reader: Reader,
    carried: Vec<RepoPath>,
    saved: Vec<SavedEdit>,
}

struct Local<'a> {
    reader: &'a Reader,
    contents: HashMap<Oid, Vec<u8>>,
}

impl Contents for Local<'_> {
    fn content(&self, oid: Oid) -> Result<Vec<u8>> {
        match self.contents.get(&oid) {
            Some(data) => Ok(data.clone()),
            None => Ok(self.reader.blob(oid, MAX_FILE_BYTES)?),
        }
    }
}

// Reasons are part of `eccfg --json` and of the saved metadata, by which equal edits are recognized.
const IN_THE_WAY: &str = "edited while an update was put in place, and the live tree has something else there";
const BOTH: &str = "edited while an update that changes the same lines was put in place";
const GONE: &str = "deleted while an update that changes it was put in place; the live tree still has it";

impl<'a> Carrier<'a> {
    fn new(
        inner: &'a Inner,
        mount: usize,
        from: &'a TreeMount,
        to: &'a TreeMount,
        seen: &'a Manifest,
        live: &'a mut Manifest,
    ) -> Result<Self> {
        let reader = inner.stores[mount].reader()?;
        Ok(Carrier { inner, mount, from, to, seen, live, reader, carried: Vec::new(), saved: Vec::new() })
    }

    fn full(&self, path: &[u8]) -> RepoPath {
        self.inner.full_path(self.mount, path)
    }

    fn at(&self, path: &[u8]) -> std::path::PathBuf {
        self.to.path.join(RepoPath::from_tree(path.to_vec()).as_path())
    }

    /// Carries over one path that differs from the last scan.
    fn carry(&mut self, path: &PathKey, found: Option<&DiskFile>, deletions: bool) -> Result<()> {
        let before = self.seen.get(path).and_then(|e| e.on_disk);
        let Some(found) = found else {
            return if deletions { self.carry_deletion(path, before.as_ref()) } else { Ok(()) };
        };
        let versioned = self.seen.base(path).is_some() || self.live.base(path).is_some();
        if found.kind() == FileKind::Special || (!versioned && found.oid.is_none()) {
            return self.carry_unversioned(path, found, before.as_ref());
        }
        self.carry_edit(path, before.as_ref())
    }

    fn live_stat(&self, path: &[u8]) -> Result<Option<StatData>> {
        self.to.cursor().try_lstat(path).at("examine", &self.at(path))
    }

    /// Carries over an untracked file that is new or has a new inode: by a hard link, so that open handles
    /// stay valid.
    fn carry_unversioned(&mut self, path: &PathKey, found: &DiskFile, before: Option<&DiskFile>) -> Result<()> {
        let there = self.live_stat(path)?;
        if there.is_some_and(|stat| stat.ino == found.stat.ino) {
            // The inode is in both trees, and so are its content and permissions.
            return Ok(());
        }
        let replaceable = there.is_none_or(|stat| before.is_some_and(|b| b.stat.ino == stat.ino));
        if replaceable {
            let mut cursor = self.from.cursor();
            let linked = match cursor.parent(path) {
                Ok((dir, name)) => {
                    self.install(path, there, &mut |to, temp| Ok(fs::linkat(dir, name, to, temp, AtFlags::empty())?))
                }
                Err(err) => Err(err),
            };
            match linked {
                Ok(true) => return self.record_carried(path, DiskFile { shared: true, ..*found }),
                Ok(false) => {}
                Err(err) if fs_at::is_absent(&err) || err.kind() == io::ErrorKind::PermissionDenied => {}
                Err(err) => return Err(err).at("link", &self.at(path)),
            }
        }
        if found.kind() == FileKind::Special {
            return Ok(());
        }
        self.carry_edit(path, before)
    }

    fn record_carried(&mut self, path: &PathKey, mut on_disk: DiskFile) -> Result<()> {
        if let Some(stat) = self.live_stat(path)? {
            on_disk.stat = stat;
            let base = self.live.base(path);
            self.live.patch(vec![Entry { path: PathKey::clone(path), base, on_disk: Some(on_disk) }]);
        }
        self.carried.push(self.full(path));
        Ok(())
    }

    fn carry_edit(&mut self, path: &PathKey, before: Option<&DiskFile>) -> Result<()> {
        let mut cursor = self.from.cursor();
        let found = cursor.parent(path).and_then(|(dir, name)| fs_at::read_content_at(dir, name));
        let (stat, data) = match found {
            Err(err) if fs_at::is_absent(&err) || err.kind() == io::ErrorKind::InvalidInput => return Ok(()),
            other => other.at("read", &self.at(path))?,
        };
        let Some(mode) = stat.kind().mode() else { return Ok(()) };
        let ours = Leaf { mode, oid: blob_oid(&data) };
        let base = before.and_then(DiskFile::leaf);
        // After a crash the manifest may be missing. Then a file that equals upstream was not edited.
        if base == Some(ours) || (before.is_none() && self.seen.base(path) == Some(ours)) {
            return self.carry_permissions(path, &stat, before);
        }
        let there = self.to.cursor().parent(path).and_then(|(dir, name)| fs_at::read_content_at(dir, name));
        let there = match there {
            Ok(found) => Some(found),
            Err(err) if fs_at::is_absent(&err) => None,
            Err(err) if err.kind() == io::ErrorKind::InvalidInput => return self.save(path, &stat, &data, IN_THE_WAY),
            Err(err) => return Err(err).at("read", &self.at(path)),
        };
        let theirs = there.as_ref().and_then(|(s, d)| Some(Leaf { mode: s.kind().mode()?, oid: blob_oid(d) }));
        if theirs == Some(ours) {
            return Ok(());
        }
        let mut contents = HashMap::from([(ours.oid, data.clone())]);
        if let (Some(theirs), Some((_, data))) = (theirs, &there) {
            contents.insert(theirs.oid, data.clone());
        }
        let local = Local { reader: &self.reader, contents };
        // The version of the last scan may have been a local edit that no store has: then there is no base
        // for a merge.
        let merged = match threeway::merge(base, Some(ours), theirs, OnOverlap::Refuse, &local) {
            Ok(merged) if merged.conflict.is_none() => merged.outcome,
            Ok(_) | Err(WorktreeError::Store(_)) => return self.save(path, &stat, &data, BOTH),
            Err(err) => return Err(err),
        };
        let (mode, data_new) = match merged {
            Outcome::Ours => (mode, data.clone()),
            Outcome::Content(mode, merged) => (mode, merged),
            Outcome::Theirs => return Ok(()),
        };
        let perm = if (mode == crate::Mode::Exec) == (stat.kind() == FileKind::Exec) {
            stat.perm()
        } else {
            stat.perm() ^ 0o111
        };
        let oid = blob_oid(&data_new);
        let expected = there.map(|(stat, _)| stat);
        let installed = self.install(path, expected, &mut |dir, temp| {
            if mode == crate::Mode::Symlink {
                fs::symlinkat(data_new.as_slice(), dir, temp)?;
            } else {
                // The last sweep of an update is followed by no sync, and power loss must not leave an empty file.
                fs::fsync(fs_at::create_at(dir, temp, &data_new, perm)?)?;
            }
            let _ = gitdir::chown(dir, temp, Some(stat.uid), Some(stat.gid));
            Ok(())
        });
        match installed {
            Ok(true) => self.record_carried(path, DiskFile { stat, oid: Some(oid), shared: false }),
            Ok(false) => self.save(path, &stat, &data, IN_THE_WAY),
            Err(err) if fs_at::is_absent(&err) || err.raw_os_error() == Some(Errno::ISDIR.raw_os_error()) => {
                self.save(path, &stat, &data, IN_THE_WAY)
            }
            Err(err) => Err(err).at("write", &self.at(path)),
        }
    }

    /// Carries over a late `chmod` or `chown` of an unchanged file.
    fn carry_permissions(&mut self, path: &PathKey, stat: &StatData, before: Option<&DiskFile>) -> Result<()> {
        let Some(before) = before else { return Ok(()) };
        if (stat.mode, stat.uid, stat.gid) == (before.stat.mode, before.stat.uid, before.stat.gid)
            || stat.kind() == FileKind::Symlink
        {
            return Ok(());
        }
        let mut cursor = self.to.cursor();
        let Ok((dir, name)) = cursor.parent(path) else { return Ok(()) };
        let Some(there) =
            fs_at::try_lstat_at(dir, name).at("examine", &self.at(path))?.filter(|there| there.kind().is_file())
        else {
            return Ok(());
        };
        fs::chmodat(dir, name, fs::Mode::from_raw_mode(stat.perm()), AtFlags::empty())
            .at("set permissions of", &self.at(path))?;
        if (there.uid, there.gid) != (stat.uid, stat.gid) {
            let _ = gitdir::chown(dir, name, Some(stat.uid), Some(stat.gid));
        }
        let on_disk = self.live.get(path).and_then(|e| e.on_disk);
        match on_disk {
            Some(on_disk) => self.record_carried(path, on_disk),
            None => Ok(()),
        }
    }

    fn carry_deletion(&mut self, path: &PathKey, before: Option<&DiskFile>) -> Result<()> {
        let Some(before) = before else { return Ok(()) };
        let Some(there) = self.live_stat(path)? else { return Ok(()) };
        let known = self.live.get(path).and_then(|e| e.on_disk);
        let as_seen = if before.oid.is_none() {
            there.ino == before.stat.ino
        } else {
            known.is_some_and(|k| k.stat == there && k.leaf() == before.leaf())
        };
        if !as_seen {
            let edit = self.inner.with_saved(|s| s.save(&self.full(path), FileKind::File, 0o600, None, GONE))?;
            self.saved.push(edit);
            return Ok(());
        }
        let mut cursor = self.to.cursor();
        let (dir, name) = cursor.parent(path).at("open", &self.at(path))?;
        match fs::unlinkat(dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(err) => return Err(err).at("remove", &self.at(path)),
        }
        let base = self.live.base(path);
        self.live.patch(vec![Entry { path: PathKey::clone(path), base, on_disk: None }]);
        self.carried.push(self.full(path));
        Ok(())
    }

    fn save(&mut self, path: &[u8], stat: &StatData, data: &[u8], reason: &str) -> Result<()> {
        let full = self.full(path);
        let edit = self.inner.with_saved(|s| s.save(&full, stat.kind(), stat.perm(), Some(data), reason))?;
        self.saved.push(edit);
        Ok(())
    }

    /// Installs what `make` creates at `path`, if the present file is still `expected`. False if it is not.
    fn install(
        &self,
        path: &[u8],
        expected: Option<StatData>,
        make: &mut dyn FnMut(BorrowedFd<'_>, &[u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        let (dir_path, name) = fs_at::split(path);
        let ownership = new_dir(&self.inner.settings.ownership);
        let mut cursor = DirCursor::new(std::sync::Arc::clone(&self.to.dir));
        let dir = cursor.dir_with(dir_path, |parent, name, _| fs_at::ensure_dir_at(parent, name, ownership.mode))?;
        let temp = fs_at::temp_name();
        make(dir.as_fd(), &temp)?;
        let drop_temp = || {
            let _ = fs::unlinkat(dir, temp.as_slice(), AtFlags::empty());
        };
        let Some(expected) = expected else {
            let result = fs::renameat_with(dir, temp.as_slice(), dir, name, RenameFlags::NOREPLACE);
            if result.is_err() {
                drop_temp();
            }
            return match result {
                Ok(()) => Ok(true),
                Err(Errno::EXIST) => Ok(false),
                Err(err) => Err(err.into()),
            };
        };
        match fs::renameat_with(dir, temp.as_slice(), dir, name, RenameFlags::EXCHANGE) {
            Ok(()) => {}
            Err(Errno::NOENT) => {
                drop_temp();
                return Ok(false);
            }
            Err(err) => {
                drop_temp();
                return Err(err.into());
            }
        }
        // The exchange put the present file under the temporary name. Its ctime is not compared, because
        // renaming changes it.
        let old = fs_at::lstat_at(dir, &temp)?;
        let same = (old.ino, old.size, old.mtime_ns, old.mode)
            == (expected.ino, expected.size, expected.mtime_ns, expected.mode);
        if !same {
            fs::renameat_with(dir, temp.as_slice(), dir, name, RenameFlags::EXCHANGE)?;
        }
        drop_temp();
        Ok(same)
    }

    /// Carries over directories that were created, or whose permissions or owner changed.
    fn carry_directories(&mut self, now: &Manifest) -> Result<()> {
        for (path, meta) in now.dirs.iter() {
            let before = self.seen.dir(path);
            if before.is_some_and(|b| b.is_like(meta)) {
                continue;
            }
            let mut cursor = self.to.cursor();
            if before.is_none() && !self.seen.dirs.is_empty() {
                match cursor.dir_with(path, |parent, name, _| fs_at::ensure_dir_at(parent, name, meta.mode)) {
                    Ok(_) => self.carried.push(self.full(path)),
                    Err(err) if fs_at::is_absent(&err) => {}
                    Err(err) => return Err(err).at("create", &self.at(path)),
                }
            } else if before.is_some()
                && let Ok(dir) = cursor.dir(path)
            {
                let _ = fs::fchmod(dir, fs::Mode::from_raw_mode(meta.mode));
                let _ = gitdir::chown(dir, b".", Some(meta.uid), Some(meta.gid));
                self.carried.push(self.full(path));
            }
        }
        Ok(())
    }

    /// Carries over late changes to the user's files in `.git`: branches, stashes, configuration, hooks.
    fn carry_git_files(&mut self, seen: &GitFiles, staged: &GitFiles, main: Option<Oid>) -> Result<()> {
        let (from, to) = (&self.from.git, &self.to.git);
        let path = self.from.path.join(".git");
        let now = gitdir::user_files(from).at("list", &path)?;
        let main_now = gitdir::read_ref(from, gitdir::MAIN).at("read", &path)?;
        if let Some(commit) = main_now.filter(|commit| Some(*commit) != main) {
            let name = format!("refs/eccfg/late-{}", commit.short());
            gitdir::write_file(to, name.as_bytes(), format!("{commit}\n").as_bytes(), &self.inner.settings.ownership)
                .at("write", &path)?;
            let reason = "committed by plain git while an update was put in place: the reference names the commit, its files are local edits now";
            let full = self.full(format!(".git/{name}").as_bytes());
            self.saved.push(
                self.inner.with_saved(|s| {
                    s.save(&full, FileKind::File, 0o600, Some(commit.to_string().as_bytes()), reason)
                })?,
            );
        }
        for (name, stat) in now.iter().filter(|(name, stat)| seen.get(*name) != Some(stat) && !gitdir::is_managed(name))
        {
            let there = fs_at::try_lstat_at(to, name).at("examine", &path)?;
            // The update appended its own line to the reflog. Logs cannot be merged, so the late lines are
            // dropped.
            let ours =
                name.starts_with(b"logs/") && there.is_some_and(|t| seen.get(name).is_some_and(|s| s.size != t.size));
            if there.as_ref() == staged.get(name) && !ours {
                gitdir::copy_file(from, to, name, stat).at("write", &self.to.path.join(".git"))?;
                self.carried.push(self.full(&[b".git/", name.as_slice()].concat()));
            } else if let Some(there) = there
                && !name.starts_with(b"logs/")
                && !gitdir::same_file(from, stat, to, &there, name).at("compare", &path)?
            {
                let data = fs_at::read_content_at(from, name).at("read", &path)?.1;
                self.save(&[b".git/", name.as_slice()].concat(), stat, &data, IN_THE_WAY)?;
            }
        }
        for name in seen.keys().filter(|name| !now.contains_key(*name) && !gitdir::is_managed(name)) {
            let there = fs_at::try_lstat_at(to, name).at("examine", &path)?;
            if there.is_some() && there.as_ref() == staged.get(name) {
                gitdir::remove_file(to, name).at("remove", &self.to.path.join(".git"))?;
                self.carried.push(self.full(&[b".git/", name.as_slice()].concat()));
            }
        }
        Ok(())
    }
}
