//! Operations that change files of the live tree in place: `revert`, `undo_pull`, `delete`, `resolve`, `redo`.
//!
//! Each file is replaced by a rename, so that a reader sees the old or the new one. git's `index.lock` is
//! held throughout, and the index is written at the end.
//!
//! Invariant: the files stem from the newest upstream commit that `main` contains. A file returns to a version from
//! before that commit only together with `main`. Otherwise the next commit would undo the change of another user.

use std::collections::{BTreeMap, BTreeSet};

use rustix::fs::{self, AtFlags};

use super::error::{At, Result, WorktreeError};
use super::fs_at::{self, FileKind};
use super::gitdir::{self, ConflictRecord};
use super::gitlock::GitLocks;
use super::inner::{CachedTree, Inner};
use super::manifest::{DiskFile, Entry, Leaf, PathKey, Staged};
use super::objects::blob_oid;
use super::plan::{MAX_FILE_BYTES, new_dir, new_file};
use super::survey::{ScanMode, Survey};
use super::tree::LocalBranch;
use super::types::{EditedFile, ResolveTo};
use crate::RepoPath;

/// The timeout for git's lock and for that of other writers.
const WAIT: std::time::Duration = std::time::Duration::from_secs(10);

/// An edit of the live tree, under all locks. [`finish`](Self::finish) writes the indexes.
struct Edit<'a> {
    inner: &'a Inner,
    survey: Survey,
    _git: GitLocks,
    _lock: super::lock::Lock,
}

impl Inner {
    fn edit(&self) -> Result<Edit<'_>> {
        let lock = self.lock(WAIT)?;
        self.recover()?;
        let git = GitLocks::take(&self.live()?, WAIT)?;
        let survey = self.survey(ScanMode::Full)?;
        Ok(Edit { inner: self, survey, _git: git, _lock: lock })
    }

    pub(crate) fn revert(&self, paths: &[RepoPath]) -> Result<Vec<RepoPath>> {
        let mut edit = self.edit()?;
        let mut done = Vec::new();
        for mount in 0..self.mounts().len() {
            for path in edit.edited_paths(mount, paths) {
                let ancestor = edit.ancestor(mount, &path);
                if let Some(leaf) = ancestor {
                    edit.put_blob(mount, &path, leaf)?;
                }
                // A new file that was added to git becomes untracked; its content stays.
                edit.unstage(mount, &path, ancestor);
                done.push(self.full_path(mount, &path));
            }
            edit.forget_conflicts(mount, paths)?;
        }
        edit.finish()?;
        Ok(done)
    }

    pub(crate) fn undo_pull(&self, mount: usize) -> Result<Vec<RepoPath>> {
        let mut edit = self.edit()?;
        if !edit.can_undo_pull(mount) {
            return Ok(Vec::new());
        }
        let mut paths: Vec<PathKey> = edit.survey.branches[mount].pulled_diff.keys().cloned().collect();
        // Removals come first, because a file may take the place of a directory.
        paths.sort_by_key(|path| edit.survey.manifests[mount].base(path).is_some());

        // The branch moves first. After a crash, the remaining files are edits that repeat the pulled changes.
        edit.reset_main(mount)?;
        let mut done = Vec::new();
        for path in paths {
            let base = edit.survey.manifests[mount].base(&path);
            if !edit.has_on_disk(mount, &path, base) {
                edit.take(mount, &path, base)?;
                done.push(self.full_path(mount, &path));
            }
            edit.stage(mount, &path, base);
        }
        edit.finish()?;
        Ok(done)
    }

    pub(crate) fn schedule_delete(&self, paths: &[RepoPath], force: bool) -> Result<Vec<RepoPath>> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let mut edit = self.edit()?;
        let mut chosen = Vec::new();
        for (mount, branch) in edit.survey.branches.iter().enumerate() {
            let manifest = &edit.survey.manifests[mount];
            for entry in manifest.entries.iter().filter(|e| is_chosen(&self.full_path(mount, &e.path), paths)) {
                let staged = manifest.staged.iter().find(|s| s.path == entry.path);
                let in_index = staged.map_or_else(|| branch.head(manifest, &entry.path), |s| s.leaf).is_some();
                if in_index || (entry.base.is_some() && entry.on_disk.is_some()) {
                    let dirty = entry.is_dirty() && entry.on_disk.is_some();
                    chosen.push((mount, PathKey::clone(&entry.path), dirty));
                }
            }
        }
        for path in paths {
            if !chosen.iter().any(|(mount, p, _)| self.full_path(*mount, p).starts_with(path)) {
                return Err(WorktreeError::BadPath {
                    path: path.to_string(),
                    reason: "is not under version control".into(),
                });
            }
        }
        if let (Some((mount, path, _)), false) = (chosen.iter().find(|(_, _, dirty)| *dirty), force) {
            let path = self.full_path(*mount, path).to_string();
            return Err(WorktreeError::BadPath {
                path,
                reason: "has local edits; revert it first, or force the deletion".into(),
            });
        }
        let mut done = Vec::new();
        for (mount, path, _) in chosen {
            edit.remove(mount, &path)?;
            edit.stage(mount, &path, None);
            done.push(self.full_path(mount, &path));
        }
        edit.finish()?;
        Ok(done)
    }

    pub(crate) fn make_edits(&self, mount: usize, files: &[EditedFile]) -> Result<()> {
        let mut edit = self.edit()?;
        // Removals come first, because a file may take the place of a directory.
        for file in files.iter().filter(|file| file.version.is_none()) {
            let path = PathKey::from(file.path.as_bytes());
            edit.remove(mount, &path)?;
            edit.stage(mount, &path, None);
        }
        for file in files {
            let Some((mode, data)) = &file.version else { continue };
            let path = PathKey::from(file.path.as_bytes());
            edit.put(mount, &path, Leaf { mode: *mode, oid: blob_oid(data) }, data)?;
            if edit.survey.manifests[mount].base(&path).is_none() {
                edit.stage(mount, &path, file.stored.map(|(mode, oid)| Leaf { mode, oid }));
            }
        }
        edit.finish()
    }

    pub(crate) fn resolve(&self, paths: &[RepoPath], to: ResolveTo) -> Result<Vec<RepoPath>> {
        let mut edit = self.edit()?;
        let mut done = Vec::new();
        for mount in 0..self.mounts().len() {
            let unmerged = edit.survey.unmerged[mount].clone();
            let records: Vec<ConflictRecord> = edit.survey.states[mount].conflicts.clone();
            for path in unmerged.iter().filter(|p| is_chosen(&self.full_path(mount, p), paths)) {
                let record = records.iter().find(|c| c.path_bytes() == *path);
                let key: PathKey = path.as_slice().into();
                match (to, record) {
                    (ResolveTo::Mine, Some(record)) => edit.take(mount, &key, record.side(1))?,
                    (ResolveTo::Upstream, Some(record)) => edit.take(mount, &key, record.side(2))?,
                    // A conflict of plain git's own has no record, but then HEAD is upstream.
                    (ResolveTo::Upstream, None) => edit.take(mount, &key, edit.survey.manifests[mount].base(&key))?,
                    (ResolveTo::Edited, _) | (ResolveTo::Mine, None) => {}
                }
                done.push(self.full_path(mount, path));
            }
            edit.forget_conflicts(mount, paths)?;
        }
        edit.finish()?;
        Ok(done)
    }
}

/// No paths stand for the whole working copy.
fn is_chosen(path: &RepoPath, paths: &[RepoPath]) -> bool {
    paths.is_empty() || paths.iter().any(|p| path.starts_with(p))
}

impl Edit<'_> {
    /// The paths at or below `paths` that have a local edit, in the tree or in the index.
    fn edited_paths(&self, mount: usize, paths: &[RepoPath]) -> Vec<PathKey> {
        let manifest = &self.survey.manifests[mount];
        let mut known: BTreeSet<&PathKey> = manifest.entries.iter().map(|entry| &entry.path).collect();
        known.extend(manifest.staged.iter().map(|staged| &staged.path));
        known.extend(self.survey.branches[mount].pulled_diff.keys());
        known.retain(|path| self.is_edited(mount, path) && is_chosen(&self.inner.full_path(mount, path), paths));
        known.into_iter().cloned().collect()
    }

    /// An untracked file is no edit.
    fn is_edited(&self, mount: usize, path: &[u8]) -> bool {
        let ancestor = self.ancestor(mount, path);
        let is_changed = !self.has_on_disk(mount, path, ancestor);
        match (ancestor, self.staged(mount, path)) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => is_changed,
            (None, Some(staged)) => staged.leaf.is_some() || !is_changed,
            (None, None) => false,
        }
    }

    /// The upstream version that the local one stems from.
    fn ancestor(&self, mount: usize, path: &[u8]) -> Option<Leaf> {
        self.survey.branches[mount].ancestor(path, self.survey.manifests[mount].base(path))
    }

    /// Whether the live tree has this version at a path. `None` stands for no file.
    fn has_on_disk(&self, mount: usize, path: &[u8], version: Option<Leaf>) -> bool {
        match self.survey.manifests[mount].get(path).and_then(|entry| entry.on_disk) {
            Some(file) => version.is_some() && file.leaf() == version,
            None => version.is_none(),
        }
    }

    /// The entry of the index, if it differs from HEAD.
    fn staged(&self, mount: usize, path: &[u8]) -> Option<&Staged> {
        let staged = &self.survey.manifests[mount].staged;
        staged.binary_search_by(|entry| (*entry.path).cmp(path)).ok().map(|i| &staged[i])
    }

    /// Whether `main` is a pulled commit, and no local work is lost if it returns to the base.
    fn can_undo_pull(&self, mount: usize) -> bool {
        let branch = &self.survey.branches[mount];
        let is_at_pulled = branch.pulled.is_some() && branch.main == branch.pulled;
        is_at_pulled
            && self.survey.tree.mounts[mount].require_main().is_ok()
            && self.survey.unmerged[mount].is_empty()
            && branch.pulled_diff.keys().all(|path| self.has_only_upstream_versions(mount, path))
    }

    /// Whether the tree and the index have nothing at a path but the version of the base or the pulled one.
    fn has_only_upstream_versions(&self, mount: usize, path: &[u8]) -> bool {
        let versions = [self.survey.manifests[mount].base(path), self.ancestor(mount, path)];
        versions.iter().any(|version| self.has_on_disk(mount, path, *version))
            && self.staged(mount, path).is_none_or(|staged| versions.contains(&staged.leaf))
    }

    fn at(&self, mount: usize, path: &[u8]) -> std::path::PathBuf {
        self.survey.tree.mounts[mount].path.join(RepoPath::from_tree(path.to_vec()).as_path())
    }

    fn set_on_disk(&mut self, mount: usize, path: &PathKey, on_disk: Option<DiskFile>) {
        let base = self.survey.manifests[mount].base(path);
        self.survey.manifests[mount].patch(vec![Entry { path: PathKey::clone(path), base, on_disk }]);
    }

    fn put_blob(&mut self, mount: usize, path: &PathKey, leaf: Leaf) -> Result<()> {
        let before = self.survey.manifests[mount].get(path).and_then(|e| e.on_disk);
        if before.and_then(|h| h.leaf()) == Some(leaf) {
            return Ok(());
        }
        let data = self.survey.readers[mount].blob(leaf.oid, MAX_FILE_BYTES)?;
        self.put(mount, path, leaf, &data)
    }

    fn put(&mut self, mount: usize, path: &PathKey, leaf: Leaf, data: &[u8]) -> Result<()> {
        let at = self.at(mount, path);
        let ownership = self.inner.settings.ownership;
        let mut cursor = self.survey.tree.mounts[mount].cursor();
        let (dir_path, name) = fs_at::split(path);
        let in_the_way =
            |reason| WorktreeError::BadPath { path: self.inner.full_path(mount, path).to_string(), reason };
        let dir = match cursor.dir_with(dir_path, |parent, name, _| {
            fs_at::ensure_dir_at(parent, name, new_dir(&ownership).mode)?;
            gitdir::set_owner(parent, name, &ownership)
        }) {
            Err(err) if fs_at::is_absent(&err) => {
                return Err(in_the_way("a local file is in place of its directory; move it away first".into()));
            }
            other => other.at("open", &at)?,
        };
        let existing = fs_at::try_lstat_at(dir, name).at("examine", &at)?;
        if existing.is_some_and(|stat| stat.kind() == FileKind::Dir) {
            // Removes only an empty directory.
            match fs::unlinkat(dir, name, AtFlags::REMOVEDIR) {
                Ok(()) => {}
                Err(_) => return Err(in_the_way("a local directory is in its place; move it away first".into())),
            }
        }
        let exec = leaf.mode == crate::Mode::Exec;
        // An existing file keeps its permissions unless its executable bit changes.
        let perm = match existing.filter(|stat| stat.kind().is_file() && (stat.kind() == FileKind::Exec) == exec) {
            Some(stat) => stat.perm(),
            None => new_file(&ownership, exec).mode,
        };
        // Replaced by rename, so that readers see the old file or the new one.
        let temp = fs_at::temp_name();
        if leaf.mode == crate::Mode::Symlink {
            fs::symlinkat(data, dir, temp.as_slice()).at("write", &at)?;
        } else {
            drop(fs_at::create_at(dir, &temp, data, perm).at("write", &at)?);
        }
        match existing {
            Some(stat) => drop(gitdir::chown(dir, &temp, Some(stat.uid), Some(stat.gid))),
            None => gitdir::set_owner(dir, &temp, &ownership).at("set the owner of", &at)?,
        }
        fs::renameat(dir, temp.as_slice(), dir, name).at("replace", &at)?;
        let stat = fs_at::lstat_at(dir, name).at("examine", &at)?;
        self.set_on_disk(mount, path, Some(DiskFile { stat, oid: Some(leaf.oid), shared: false }));
        Ok(())
    }

    /// Removes a file, and parent directories that become empty.
    fn remove(&mut self, mount: usize, path: &PathKey) -> Result<()> {
        let at = self.at(mount, path);
        let mut cursor = self.survey.tree.mounts[mount].cursor();
        if let Ok((dir, name)) = cursor.parent(path) {
            match fs::unlinkat(dir, name, AtFlags::empty()) {
                Ok(()) | Err(rustix::io::Errno::NOENT) => {}
                Err(err) => return Err(err).at("remove", &at),
            }
        }
        let mut dir = fs_at::split(path).0;
        while !dir.is_empty() {
            cursor.reset();
            let removed =
                cursor.parent(dir).is_ok_and(|(parent, name)| fs::unlinkat(parent, name, AtFlags::REMOVEDIR).is_ok());
            if !removed {
                break;
            }
            dir = fs_at::split(dir).0;
        }
        self.set_on_disk(mount, path, None);
        Ok(())
    }

    /// Writes a version of a file, or removes the file.
    fn take(&mut self, mount: usize, path: &PathKey, side: Option<Leaf>) -> Result<()> {
        match side {
            Some(leaf) => self.put_blob(mount, path, leaf),
            None => self.remove(mount, path),
        }
    }

    fn stage(&mut self, mount: usize, path: &PathKey, leaf: Option<Leaf>) {
        let head = self.survey.branches[mount].head(&self.survey.manifests[mount], path);
        let staged = &mut self.survey.manifests[mount].staged;
        staged.retain(|s| s.path != *path);
        if head != leaf {
            staged.push(Staged { path: PathKey::clone(path), leaf, intent_to_add: false });
            staged.sort_by(|a, b| a.path.cmp(&b.path));
        }
    }

    /// Resets the index entry to upstream, or to HEAD if there are local commits.
    fn unstage(&mut self, mount: usize, path: &PathKey, upstream: Option<Leaf>) {
        let head = self.survey.branches[mount].head(&self.survey.manifests[mount], path);
        self.stage(mount, path, if self.survey.branches[mount].unchanged { head } else { upstream });
    }

    /// Moves `main` to the base.
    fn reset_main(&mut self, mount: usize) -> Result<()> {
        let base = self.survey.states[mount].base.as_ref().expect("a pulled commit is later than a base").commit;
        let tree = &self.survey.tree.mounts[mount];
        let text = format!("{base}\n");
        gitdir::write_file(&tree.git, gitdir::MAIN.as_bytes(), text.as_bytes(), &self.inner.settings.ownership)
            .at("write", &tree.path.join(".git").join(gitdir::MAIN))?;
        self.survey.branches[mount] = LocalBranch { main: Some(base), unchanged: true, ..LocalBranch::default() };
        Ok(())
    }

    fn forget_conflicts(&mut self, mount: usize, paths: &[RepoPath]) -> Result<()> {
        let inner = self.inner;
        self.survey.unmerged[mount].retain(|p| !is_chosen(&inner.full_path(mount, p), paths));
        let unmerged = self.survey.unmerged[mount].clone();
        let state = &mut self.survey.states[mount];
        let before = state.conflicts.len();
        state.conflicts.retain(|c| unmerged.contains(&c.path_bytes()));
        if state.conflicts.len() != before {
            let git = &self.survey.tree.mounts[mount].git;
            let at = self.survey.tree.mounts[mount].path.join(".git/eccfg/state");
            gitdir::write_file(git, b"eccfg/state", &gitdir::encode_state(state), &inner.settings.ownership)
                .at("write", &at)?;
        }
        Ok(())
    }

    /// Writes the indexes and updates the cached manifests.
    fn finish(mut self) -> Result<()> {
        for mount in 0..self.survey.manifests.len() {
            let conflicts = self.conflict_stages(mount)?;
            let manifest = &self.survey.manifests[mount];
            let bytes = Inner::plain_index(manifest, &self.survey.branches[mount], &conflicts);
            let tree = &self.survey.tree.mounts[mount];
            let at = tree.path.join(".git/index");
            gitdir::write_file(&tree.git, b"index", &bytes, &self.inner.settings.ownership).at("write", &at)?;
            let stat = fs_at::try_lstat_at(&tree.git, b"index").at("examine", &at)?;
            self.survey.manifests[mount].index_stat = stat.filter(|_| conflicts.is_empty());
        }
        let live = CachedTree { id: self.survey.id.clone(), manifests: std::mem::take(&mut self.survey.manifests) };
        self.inner.write_manifests(&live)?;
        self.inner.cache().live = Some(live);
        Ok(())
    }

    /// The conflict stages that stay in the index, unchanged.
    #[allow(clippy::type_complexity)]
    fn conflict_stages(&self, mount: usize) -> Result<Vec<(Vec<u8>, [Option<Leaf>; 3])>> {
        let unmerged = &self.survey.unmerged[mount];
        if unmerged.is_empty() {
            return Ok(Vec::new());
        }
        let tree = &self.survey.tree.mounts[mount];
        let index = super::gitindex::GitIndex::read(&tree.git, &tree.path.join(".git"))?;
        let mut stages: BTreeMap<Vec<u8>, [Option<Leaf>; 3]> = BTreeMap::new();
        for entry in index.entries().filter(|e| e.stage != 0 && unmerged.iter().any(|p| p == e.path)) {
            stages.entry(entry.path.to_vec()).or_default()[usize::from(entry.stage) - 1] = Some(entry.leaf);
        }
        Ok(stages.into_iter().collect())
    }
}
