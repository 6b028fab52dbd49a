//! The public interface of a working copy.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::access::{Exposure, Readers};
use super::create::{check_url, discover};
use super::error::{At, Result, WorktreeError};
use super::fs_at;
use super::gitdir;
use super::gitlock::GitLocks;
use super::inner::Inner;
use super::stage::{Prepared, UpdateKind};
use super::survey::ScanMode;
use super::types::{
    Base, ConflictState, CreateOptions, Durability, LocalChange, Mount, OnOverlap, ResolveTo, SavedEdit, Scan, Settled,
    StageOptions, Status, Target, Targets,
};
use super::watch::Watch;
use crate::{Oid, Patch, PatchOptions, RepackOptions, RepoPath, Store, TreeChange};

/// Packs are merged from this many on, which is earlier than on a server. Each update adds a pack, and examines the
/// files of all packs five times.
const REPACK_FROM_PACKS: usize = 16;

/// An opened working copy. Cheap to clone, `Send + Sync`. A resident program should keep it, because it
/// caches what the trees contain.
///
/// Operations that change something hold the lock of the state directory. A [`Staged`] and its [`Exchanged`]
/// hold it until they are settled or dropped. Reading takes no lock.
#[derive(Clone)]
pub struct WorkingCopy {
    inner: Arc<Inner>,
}

impl WorkingCopy {
    /// Creates an empty working copy at `root`, which must not exist or be an empty directory: repositories
    /// and remotes, but no commit. The first [`stage`](Self::stage) fills it. Fails if `root` cannot be
    /// exchanged atomically. If the tree of a former working copy was removed, its saved edits are kept.
    pub fn create(root: &Path, options: CreateOptions) -> Result<WorkingCopy> {
        Ok(WorkingCopy { inner: Arc::new(Inner::create(root, options)?) })
    }

    /// Opens the working copy at `root`. Completes or rolls back an interrupted update, unless another
    /// process holds the lock.
    pub fn open(root: &Path) -> Result<WorkingCopy> {
        let inner = Inner::open(root)?;
        if let Some(_lock) = inner.try_lock().unwrap_or(None) {
            inner.recover()?;
        }
        Ok(WorkingCopy { inner: Arc::new(inner) })
    }

    /// Opens the working copy that contains `start`, which may be inside a nested repository.
    pub fn discover(start: &Path) -> Result<WorkingCopy> {
        WorkingCopy::open(&discover(start)?)
    }

    /// The root as an absolute path.
    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    /// The directory beside the root with the spare tree, the stores and the saved edits.
    pub fn state_dir(&self) -> &Path {
        &self.inner.state_dir
    }

    pub fn mounts(&self) -> &[Mount] {
        self.inner.mounts()
    }

    /// Says whether all users can read it.
    pub fn exposure(&self) -> Result<Exposure> {
        self.inner.exposure()
    }

    /// Locks all but these readers out of both trees and the stores. Idempotent.
    pub fn close(&self, readers: Readers) -> Result<()> {
        self.inner.close(readers)
    }

    /// Changes the remote and its CA for plain `git`.
    pub fn set_remote(&self, mount: &str, remote_url: &str, ca: Option<&Path>) -> Result<()> {
        check_url(remote_url)?;
        let i = self.inner.mount_index(mount)?;
        let new = Mount { remote_url: remote_url.into(), ca: ca.map(Path::to_owned), ..self.mounts()[i].clone() };
        self.edit_git_config(i, |config| gitdir::with_remote(config, &new))
    }

    /// Changes the HTTP proxy of all remotes for plain `git`. The URL must have no password.
    pub fn set_proxy(&self, proxy: Option<&str>) -> Result<()> {
        for (i, mount) in self.mounts().iter().enumerate() {
            // Most calls change nothing, and need not wait for the lock.
            let config = std::fs::read_to_string(self.root().join(&mount.at).join(".git/config")).unwrap_or_default();
            if gitdir::with_proxy(&config, proxy) != config {
                self.edit_git_config(i, |config| gitdir::with_proxy(config, proxy))?;
            }
        }
        Ok(())
    }

    fn edit_git_config(&self, i: usize, edit: impl FnOnce(&str) -> String) -> Result<()> {
        let _lock = self.inner.lock(StageOptions::default().lock_wait)?;
        let tree = self.inner.live()?;
        let path = tree.mounts[i].path.join(".git/config");
        let config = fs_at::read_at(&tree.mounts[i].git, b"config").at("read", &path)?;
        let config = edit(&String::from_utf8_lossy(&config));
        gitdir::write_file(&tree.mounts[i].git, b"config", config.as_bytes(), &self.inner.settings.ownership)
            .at("write", &path)
    }

    /// Converts a path that the user typed in the directory `cwd` to one relative to the root. `None` for the
    /// root itself.
    pub fn relative(&self, cwd: &Path, path: &Path) -> Result<Option<RepoPath>> {
        let joined = std::path::absolute(cwd.join(path)).at("find", path)?;
        // `..` is resolved by name. Links above the root are resolved, links inside are not, because they are
        // versioned.
        let mut plain = PathBuf::new();
        for component in joined.components() {
            match component {
                Component::ParentDir => {
                    plain.pop();
                }
                other => plain.push(other),
            }
        }
        let outside = || WorktreeError::BadPath {
            path: path.display().to_string(),
            reason: "is outside the working copy".into(),
        };
        let spare = self.inner.spare_path();
        let inside =
            |p: &Path| p.strip_prefix(self.root()).or_else(|_| p.strip_prefix(&spare)).map(Path::to_owned).ok();
        let relative = inside(&plain).or_else(|| {
            let above = plain.ancestors().find_map(|a| a.canonicalize().ok().map(|real| (a.to_owned(), real)))?;
            inside(&above.1.join(plain.strip_prefix(&above.0).ok()?))
        });
        let relative = relative.ok_or_else(outside)?;
        let bytes = std::os::unix::ffi::OsStrExt::as_bytes(relative.as_os_str());
        if bytes.is_empty() {
            return Ok(None);
        }
        RepoPath::new(bytes)
            .map(Some)
            .map_err(|err| WorktreeError::BadPath { path: err.path, reason: err.reason.to_string() })
    }

    /// The mount of a path, and the path inside that repository.
    pub fn split(&self, path: &RepoPath) -> Result<(&Mount, RepoPath)> {
        for mount in self.mounts().iter().filter(|m| !m.at.is_empty()) {
            let at = RepoPath::from_tree(mount.at.clone().into_bytes());
            if let Some(inside) = path.strip_prefix(&at) {
                return Ok((mount, inside));
            }
            if *path == at {
                return Err(WorktreeError::BadPath { path: path.to_string(), reason: "is a whole repository".into() });
            }
        }
        Ok((&self.mounts()[0], path.clone()))
    }

    /// The store of a mount: fetched packs must be installed here. Objects that plain `git` created in the
    /// tree are added by the next update or `status` of a writer.
    pub fn objects(&self, mount: &str) -> Result<Store> {
        Ok(self.inner.stores[self.inner.mount_index(mount)?].clone())
    }

    /// The upstream base of a mount; `None` before the first update.
    pub fn base(&self, mount: &str) -> Result<Option<Base>> {
        let i = self.inner.mount_index(mount)?;
        self.inner.read_unlocked(|| Ok(self.inner.live()?.mounts[i].state()?.base))
    }

    /// The [`base`](Self::base) of each of the [`mounts`](Self::mounts), in their order.
    pub fn bases(&self) -> Result<Vec<Option<Base>>> {
        self.inner.bases()
    }

    /// The upstream commit beyond the base that `git pull` or `git push` has brought the branch `main` to. An update
    /// merges from that commit, and [`revert`](Self::revert) returns to it. Everything else counts its changes as local
    /// edits, until an update has moved the base.
    pub fn pulled_commit(&self, mount: &str) -> Result<Option<Oid>> {
        let i = self.inner.mount_index(mount)?;
        self.inner.read_unlocked(|| self.inner.pulled_commit(i))
    }

    /// Lists everything local. Checks every file.
    pub fn status(&self) -> Result<Status> {
        self.inner.read_unlocked(|| self.inner.status(ScanMode::ReadOnly))
    }

    /// Lists the paths with a staged edit or a conflict in git's index. They can block an update even if their files
    /// are unchanged, in which case [`status`](Self::status) lists no change.
    pub fn index_edits(&self) -> Result<Vec<RepoPath>> {
        self.inner.read_unlocked(|| self.inner.index_edits())
    }

    /// [`status`](Self::status) for a resident program that [watches](Self::watch) the working copy. With
    /// [`Scan::Watched`](super::Scan::Watched) it checks only the files that inotify reported. `None` while another
    /// process holds the lock.
    pub fn scan(&self, scan: Scan) -> Result<Option<Status>> {
        let Some(_lock) = self.inner.try_lock()? else { return Ok(None) };
        self.inner.recover()?;
        self.inner.status(scan.into()).map(Some)
    }

    /// The number of writes below the working copy that inotify has reported so far; it stays 0 if the trees are
    /// not watched. Updates count, too. Never blocks.
    pub fn writes(&self) -> u64 {
        self.inner.watch.get().map_or(0, Watch::writes)
    }

    /// The changes of a mount against its base, for a commit: those local changes that `wanted` accepts.
    /// Paths are relative to the mount's repository. Fails if there are unresolved conflicts.
    pub fn local_changes(
        &self,
        mount: &str,
        wanted: &mut dyn FnMut(&LocalChange) -> bool,
    ) -> Result<(Base, Vec<TreeChange>)> {
        self.inner.read_unlocked(|| self.inner.local_changes(mount, &mut *wanted))
    }

    /// Prepares the tree with the mounts at `targets`, which may be older commits than the present ones. Does
    /// not change the live tree. An overlap under [`OnOverlap::Refuse`] is
    /// [`WorktreeError::Overlap`](super::WorktreeError::Overlap).
    pub fn stage(&self, targets: &Targets, options: &StageOptions) -> Result<Staged> {
        Ok(Staged { prepared: Some(self.inner.stage(targets, options)?) })
    }

    /// Moves the base after the local changes became the upstream `commit`. Files that are equal stay as they
    /// are; if all are, the directory is not exchanged either. Concurrent upstream changes are merged.
    pub fn committed(&self, mount: &str, revision: u64, commit: Oid) -> Result<Settled> {
        let targets = Targets::from([(mount.to_owned(), Target { revision, commit })]);
        self.committed_all(
            &targets,
            &StageOptions { on_overlap: OnOverlap::Mine, reason: "commit".into(), ..StageOptions::default() },
        )
    }

    /// Like [`committed`](Self::committed) for several mounts at once.
    pub fn committed_all(&self, targets: &Targets, options: &StageOptions) -> Result<Settled> {
        self.stage(targets, options)?.exchange()?.settle()
    }

    /// Reverts local edits, additions that git knows, and deletions at or below `paths` (everywhere if there
    /// are none) to the upstream base, or to the [pulled commit](Self::pulled_commit) if there is one. Untracked files
    /// stay. Returns the reverted paths.
    pub fn revert(&self, paths: &[RepoPath]) -> Result<Vec<RepoPath>> {
        self.inner.revert(paths)
    }

    /// Returns the branch `main` and the files of a mount from the [pulled commit](Self::pulled_commit) to the base.
    /// Does nothing if there are local commits, or edits of the pulled files. Returns the changed paths.
    pub fn undo_pull(&self, mount: &str) -> Result<Vec<RepoPath>> {
        if self.pulled_commit(mount)?.is_none() {
            return Ok(Vec::new());
        }
        self.inner.undo_pull(self.inner.mount_index(mount)?)
    }

    /// Schedules files, or all tracked files below directories, for deletion, as `git rm` does: they are
    /// removed from tree and index now, and from the repository by the next commit. Files with local edits
    /// are refused unless `force` is set. Returns the files.
    pub fn schedule_delete(&self, paths: &[RepoPath], force: bool) -> Result<Vec<RepoPath>> {
        self.inner.schedule_delete(paths, force)
    }

    /// Writes or deletes files of a mount as local edits, whatever they have now. The next commit has the new ones too.
    pub fn make_edits(&self, mount: &str, files: &[super::EditedFile]) -> Result<()> {
        self.inner.make_edits(self.inner.mount_index(mount)?, files)
    }

    /// Marks conflicts at or below `paths` (all if there are none) as resolved. Returns the files that were
    /// in conflict.
    pub fn resolve(&self, paths: &[RepoPath], to: ResolveTo) -> Result<Vec<RepoPath>> {
        self.inner.resolve(paths, to)
    }

    /// The local changes at or below `paths` (all if there are none) as a patch against the base, with paths
    /// relative to the root of the working copy.
    pub fn diff(&self, paths: &[RepoPath], options: &PatchOptions) -> Result<Patch> {
        self.inner.read_unlocked(|| self.inner.diff(paths, options))
    }

    /// Finds writes that reached the spare tree or a replaced file after an update, and carries them over.
    /// Meant for idle times.
    pub fn carry_late_edits(&self) -> Result<Settled> {
        let _lock = self.inner.lock(StageOptions::default().lock_wait)?;
        self.inner.recover()?;
        let mut settled = self.inner.sweep_replaced()?;
        settled.append(self.inner.sweep_spare(ScanMode::Full)?);
        Ok(settled)
    }

    /// Starts watching the trees with inotify, so that [`Scan::Watched`](super::Scan::Watched) and
    /// [`maintain`](Self::maintain) need not check every file. For a resident program, which must then call
    /// `maintain` when idle. If watching is not possible, every file is checked as before, and
    /// [`watch_error`](Self::watch_error) says why.
    pub fn watch(&self) -> Result<()> {
        if self.inner.watch.get().is_none() {
            let watch = Watch::new().at("watch", &self.inner.root)?;
            // Of two concurrent calls one wins, and the other's watch is dropped.
            let _ = self.inner.watch.set(watch);
        }
        Ok(())
    }

    /// Why the working copy cannot be watched, if so.
    pub fn watch_error(&self) -> Option<String> {
        self.inner.watch.get().and_then(Watch::error)
    }

    /// Does work in advance of the next update: scans the files that inotify reported, carries over late
    /// edits (see [`carry_late_edits`](Self::carry_late_edits)), and watches new directories. With
    /// [`Scan::Full`](super::Scan::Full) it checks every file, which also finds what inotify does not report:
    /// writes through mappings and through hard links from outside. A resident program should do that from
    /// time to time.
    ///
    /// Does nothing while another process holds the lock.
    pub fn maintain(&self, scan: Scan) -> Result<Settled> {
        let Some(_lock) = self.inner.try_lock()? else { return Ok(Settled::default()) };
        self.inner.recover()?;
        self.inner.maintain(scan.into())
    }

    /// Updates the spare tree to the state of the live tree, so that the next update has only its own changes
    /// to write. Meant for idle times; after an exchange, `settle` leaves the trees equal anyway.
    pub fn prepare(&self) -> Result<()> {
        let lock = self.inner.lock(StageOptions::default().lock_wait)?;
        self.inner.prepare(lock, Durability::BeforeExchange)
    }

    /// Fails unless the branch `main` is checked out in every mount, as every update requires.
    pub fn require_main(&self) -> Result<()> {
        self.inner.live()?.mounts.iter().try_for_each(|mount| mount.require_main())
    }

    /// True if there is no interrupted update to complete.
    pub fn is_settled(&self) -> Result<bool> {
        Ok(self.inner.read_journal()?.is_none())
    }

    /// Saved edits that were not forgotten yet.
    pub fn saved(&self) -> Result<Vec<SavedEdit>> {
        self.inner.with_saved(|s| s.list())
    }

    /// Deletes a saved edit.
    pub fn forget_saved(&self, id: u64) -> Result<()> {
        self.inner.with_saved(|s| s.forget(id))
    }
}

/// A prepared update. Dropping it discards it.
pub struct Staged {
    /// `None` once a method that consumes `self` has taken it.
    prepared: Option<Prepared>,
}

impl Staged {
    fn get(&self) -> &Prepared {
        self.prepared.as_ref().expect("only the methods that consume self take it")
    }

    /// The complete new tree, for a checker to bind-mount over the root of the working copy. Plain `git`
    /// works only there, because the tree refers to its objects by a relative path.
    pub fn path(&self) -> &Path {
        match &self.get().kind {
            UpdateKind::Exchange(staged_tree) => &staged_tree.tree.path,
            UpdateKind::Noop | UpdateKind::MetadataOnly => &self.get().inner.root,
        }
    }

    /// Files that differ from the live tree, relative to the root of the working copy, sorted.
    pub fn changed(&self) -> &[RepoPath] {
        &self.get().changed
    }

    /// Conflicts that this update writes into the tree; only with [`OnOverlap::Manual`].
    pub fn conflicts(&self) -> &[ConflictState] {
        &self.get().conflicts
    }

    /// True if there is nothing to do at all.
    pub fn is_noop(&self) -> bool {
        matches!(self.get().kind, UpdateKind::Noop)
    }

    /// Swaps the staged tree in atomically. The displaced tree must be settled afterwards.
    ///
    /// Fails with [`WorktreeError::ChangedMeanwhile`] if plain git committed or staged something since
    /// `stage`.
    pub fn exchange(mut self) -> Result<Exchanged> {
        let mut prepared = self.prepared.take().expect("only the methods that consume self take it");
        let result = match prepared.kind {
            UpdateKind::Noop => Ok(None),
            UpdateKind::MetadataOnly => prepared.move_metadata().map(|()| None),
            UpdateKind::Exchange(_) => prepared.exchange().map(Some),
        };
        match result {
            Ok(locks) => Exchanged::new(prepared, locks),
            Err(err) => {
                // Still staged: dropping it records what the spare tree contains.
                self.prepared = Some(prepared);
                Err(err)
            }
        }
    }

    /// Discards the staged tree. The live tree is unchanged.
    pub fn discard(mut self) -> Result<()> {
        self.release()
    }

    fn release(&mut self) -> Result<()> {
        let Some(prepared) = self.prepared.take() else { return Ok(()) };
        if let UpdateKind::Exchange(staged_tree) = &prepared.kind {
            prepared.inner.cache_spare(&staged_tree.id, &staged_tree.manifests)?;
            prepared.inner.empty_trash()?;
            prepared.inner.clear_journal(false)?;
        }
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if let Err(err) = self.release() {
            tracing::warn!(%err, "cannot discard a staged tree; the next run does");
        }
    }
}

/// An update whose tree is live. It must be completed by [`settle`](Self::settle); if the process dies
/// before, the next `open` does it.
pub struct Exchanged {
    prepared: Prepared,
    /// Keeps plain git out of both trees until the displaced one is reinstated.
    locks: Option<GitLocks>,
    saved: Vec<SavedEdit>,
}

impl Exchanged {
    fn new(prepared: Prepared, locks: Option<GitLocks>) -> Result<Exchanged> {
        let saved = prepared.save_discarded()?;
        Ok(Exchanged { prepared, locks, saved })
    }

    /// Files that changed, relative to the root of the working copy, sorted.
    pub fn changed(&self) -> &[RepoPath] {
        &self.prepared.changed
    }

    pub fn conflicts(&self) -> &[ConflictState] {
        &self.prepared.conflicts
    }

    /// Local edits that were discarded because of [`OnOverlap::Theirs`], and saved.
    pub fn saved(&self) -> &[SavedEdit] {
        &self.saved
    }

    /// Carries late edits over, brings the displaced tree up to date, and makes it the live tree again. Until
    /// this returns, a process that enters the working copy may end up in the spare tree.
    pub fn settle(self) -> Result<Settled> {
        let Exchanged { prepared, locks, .. } = self;
        let Prepared { inner, lock: _lock, options, survey, plans, kind, .. } = prepared;
        let UpdateKind::Exchange(staged_tree) = kind else { return Ok(Settled::default()) };
        let original = survey.tree.clone();
        let mut settled = inner.settle_exchange(survey, plans, *staged_tree, &options)?;
        let reinstated = inner.reinstate(&options);
        drop(locks);
        match reinstated {
            Ok(later) => settled.append(later),
            Err(err) => {
                tracing::info!(%err, "cannot reinstate the displaced tree; trying once more");
                inner.recover()?;
                settled.directory_replaced = !original.is_same(&inner.live()?)?;
            }
        }
        let repack = RepackOptions { min_packs: REPACK_FROM_PACKS, ..RepackOptions::default() };
        for store in &inner.stores {
            // The update is complete without it.
            if let Err(err) = store.repack(&repack, &[]) {
                tracing::warn!(%err, "cannot merge packs now; the next update tries again");
            }
        }
        Ok(settled)
    }
}

impl std::fmt::Debug for WorkingCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkingCopy").field("root", &self.inner.root).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Staged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staged")
            .field("changed", &self.prepared.as_ref().map(|p| p.changed.len()))
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Exchanged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exchanged").field("changed", &self.prepared.changed.len()).finish_non_exhaustive()
    }
}
