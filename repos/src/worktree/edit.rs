//! Operations that change files of the live tree in place: `revert`, `delete`, `resolve`.
//!
//! Each file is replaced by a rename, so that a reader sees the old or the new one. git's `index.lock` is
//! held throughout, and the index is written at the end.

use std::collections::BTreeMap;

use rustix::fs::{self, AtFlags};

use super::error::{At, Result, WorktreeError};
use super::fs_at::{self, FileKind};
use super::gitdir::{self, ConflictRecord};
use super::gitlock::GitLocks;
use super::inner::{CachedTree, Inner};
use super::manifest::{DiskFile, Entry, Leaf, PathKey, Staged};
use super::plan::{MAX_FILE_BYTES, new_dir, new_file};
use super::survey::{ScanMode, Survey};
use super::types::ResolveTo;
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
            let chosen: Vec<_> = edit.chosen(mount, paths, |e, in_index| e.base.is_some() || in_index);
            if !chosen.is_empty() {
                edit.forget_pull(mount)?;
            }
            for path in chosen {
                let base = edit.survey.manifests[mount].base(&path);
                if let Some(leaf) = base {
                    edit.put_blob(mount, &path, leaf)?;
                }
                // A new file that was added to git becomes untracked; its content stays.
                edit.unstage(mount, &path, base);
                done.push(self.full_path(mount, &path));
            }
            edit.forget_conflicts(mount, paths)?;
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
    /// Paths at or below `paths` that differ from upstream, in the tree or in the index.
    fn chosen(&self, mount: usize, paths: &[RepoPath], wanted: impl Fn(&Entry, bool) -> bool) -> Vec<PathKey> {
        let manifest = &self.survey.manifests[mount];
        let staged =
            |path: &PathKey| manifest.staged.binary_search_by(|s| s.path.cmp(path)).ok().map(|i| &manifest.staged[i]);
        let mut chosen: Vec<PathKey> = manifest
            .entries
            .iter()
            .filter(|e| is_chosen(&self.inner.full_path(mount, &e.path), paths))
            .filter(|e| {
                let staged = staged(&e.path);
                let in_index = staged.is_some_and(|s| s.leaf.is_some());
                (e.is_dirty() || staged.is_some()) && wanted(e, in_index)
            })
            .map(|e| PathKey::clone(&e.path))
            .collect();
        // Only in the index: added to git, then removed from the tree.
        let unversioned = manifest
            .staged
            .iter()
            .filter(|s| manifest.get(&s.path).is_none() && is_chosen(&self.inner.full_path(mount, &s.path), paths));
        chosen.extend(unversioned.map(|s| PathKey::clone(&s.path)));
        chosen
    }

    fn at(&self, mount: usize, path: &[u8]) -> std::path::PathBuf {
        self.survey.tree.mounts[mount].path.join(RepoPath::from_tree(path.to_vec()).as_path())
    }

    fn set_on_disk(&mut self, mount: usize, path: &PathKey, on_disk: Option<DiskFile>) {
        let base = self.survey.manifests[mount].base(path);
        self.survey.manifests[mount].patch(vec![Entry { path: PathKey::clone(path), base, on_disk }]);
    }

    fn put_blob(&mut self, mount: usize, path: &PathKey, leaf: Leaf) -> Result<()> {
        let at = self.at(mount, path);
        let before = self.survey.manifests[mount].get(path).and_then(|e| e.on_disk);
        if before.and_then(|h| h.leaf()) == Some(leaf) {
            return Ok(());
        }
        let data = self.survey.readers[mount].blob(leaf.oid, MAX_FILE_BYTES)?;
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
            fs::symlinkat(data.as_slice(), dir, temp.as_slice()).at("write", &at)?;
        } else {
            drop(fs_at::create_at(dir, &temp, &data, perm).at("write", &at)?);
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

    /// Restores one side of a conflict.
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
    fn unstage(&mut self, mount: usize, path: &PathKey, base: Option<Leaf>) {
        let head = self.survey.branches[mount].head(&self.survey.manifests[mount], path);
        self.stage(mount, path, if self.survey.branches[mount].unchanged { head } else { base });
    }

    /// Files that return to the base stem from it again. The next update must not take them for edits of a pulled
    /// commit.
    fn forget_pull(&self, mount: usize) -> Result<()> {
        let (Some(base), Some(_)) = (&self.survey.states[mount].base, self.survey.branches[mount].pulled) else {
            return Ok(());
        };
        let tree = &self.survey.tree.mounts[mount];
        let text = format!("{}\n", base.commit);
        gitdir::write_file(&tree.git, gitdir::ORIGIN_MAIN.as_bytes(), text.as_bytes(), &self.inner.settings.ownership)
            .at("write", &tree.path.join(".git").join(gitdir::ORIGIN_MAIN))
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
