//! Plans the files of a mount after an update. Changes nothing on disk.
//!
//! A path has up to five versions: base (the old upstream), head (the local branch), staged (the index), on
//! disk (the live tree) and upstream (the new commit). Almost always all of them are equal.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};

use super::compare::Comparison;
use super::error::{At, Result, WorktreeError};
use super::fs_at::{self, FileKind};
use super::gitdir::ConflictRecord;
use super::manifest::{DirMeta, DiskFile, Entry, Leaf, Manifest, PathKey, Staged};
use super::objects::blob_oid;
use super::threeway::{self, Contents, Merged, Outcome, Side};
use super::tree::{LocalBranch, TreeMount, leaf_of};
use super::types::{Base, OnOverlap, Ownership};
use crate::{Oid, Reader, RepoPath};

/// Larger files are neither merged nor checked out. No configuration needs them.
pub(crate) const MAX_FILE_BYTES: u64 = 2 << 30;

/// The source of a file's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The object store.
    Store,
    /// A copy of the live tree's file.
    LiveCopy,
    /// A hard link to the live tree's file, which is untracked.
    HardLink,
    /// The result of a merge.
    Bytes(Vec<u8>),
}

/// A file that the new tree must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WantedFile {
    /// `None` if the content was never read.
    pub leaf: Option<Leaf>,
    pub source: Source,
    /// Permissions and owner. The permissions of a symbolic link are ignored.
    pub meta: DirMeta,
}

#[derive(Debug, Clone)]
pub(crate) struct PlannedFile {
    pub path: PathKey,
    /// The version of the new upstream.
    pub base: Option<Leaf>,
    pub want: Option<WantedFile>,
}

/// The planned state of a mount.
pub(crate) struct MountPlan {
    pub base: Option<Base>,
    pub old_commit: Option<Oid>,
    /// Sorted by path.
    pub files: Vec<PlannedFile>,
    /// `files` has only those in which the spare tree differs from its planned state.
    pub is_partial: bool,
    pub dirs: Vec<(PathKey, DirMeta)>,
    /// The local branch, merged with the new base.
    pub branch: LocalBranch,
    pub old_main: Option<Oid>,
    /// The commit for `origin/main`. It keeps a pulled commit on record until the base moves.
    pub origin_main: Option<Oid>,
    /// There are commits that upstream does not have, so `main` will be a merge commit, which is yet to be
    /// created.
    pub merges_branch: bool,
    pub staged: Vec<Staged>,
    pub conflicts: Vec<ConflictRecord>,
    /// Files that will differ from the live tree, sorted.
    pub changed: Vec<PathKey>,
    /// Where local edits and the update overlap. Under `Refuse` this fails the update.
    pub overlap: Vec<PathKey>,
    /// Local files that are replaced as a whole, and must be saved.
    pub discarded: Vec<PathKey>,
    /// New contents that the index or the branch will refer to.
    pub contents: BTreeMap<Oid, Vec<u8>>,
}

impl MountPlan {
    pub(crate) fn commit(&self) -> Option<Oid> {
        self.base.as_ref().map(|b| b.commit)
    }
}

/// The input of a plan.
pub(crate) struct Planner<'a> {
    pub tree: &'a TreeMount,
    pub reader: &'a Reader,
    /// The manifest of the live tree. Planning adds the ids of contents that it reads.
    pub live: &'a mut Manifest,
    pub branch: LocalBranch,
    /// Recorded conflicts that are still unmerged. Only without a new upstream.
    pub conflicts: Vec<ConflictRecord>,
    pub ownership: Ownership,
    pub on_overlap: OnOverlap,
    /// See [`StageOptions::committed`](super::StageOptions::committed).
    pub committed: &'a HashSet<Oid>,
    /// The comparison of spare and live tree, if it is valid.
    pub comparison: Option<&'a Comparison>,
    /// Directories of other mounts, which upstream must not have.
    pub reserved: &'a [String],
}

/// A source of contents: local files that were read, and the store.
struct Known<'a> {
    reader: &'a Reader,
    local: RefCell<HashMap<Oid, Vec<u8>>>,
}

impl Contents for Known<'_> {
    fn content(&self, oid: Oid) -> Result<Vec<u8>> {
        if let Some(data) = self.local.borrow().get(&oid) {
            return Ok(data.clone());
        }
        Ok(self.reader.blob(oid, MAX_FILE_BYTES)?)
    }
}

type Upstream = BTreeMap<PathKey, Side>;

impl Planner<'_> {
    pub(crate) fn plan(mut self, old: Option<&Base>, new: Option<Base>) -> Result<MountPlan> {
        let mut upstream = self.upstream(old, new.as_ref())?;
        let mut origin_main = new.as_ref().map(|b| b.commit);
        if origin_main == old.map(|b| b.commit) {
            // The base stays, so nothing is merged.
            origin_main = self.branch.pulled.or(origin_main);
            self.branch.pulled_diff.clear();
        }
        // The new upstream may have undone what plain git has pulled.
        for path in self.branch.pulled_diff.keys() {
            upstream.entry(PathKey::clone(path)).or_insert_with(|| self.live.base(path));
        }
        let known = Known { reader: self.reader, local: RefCell::default() };
        let affected = self.affected(&upstream);
        self.read_edited(&upstream, &known)?;
        let mut plan = MountPlan {
            old_commit: old.map(|b| b.commit),
            base: new,
            files: Vec::new(),
            is_partial: affected.is_some(),
            dirs: Vec::new(),
            old_main: self.branch.main,
            origin_main,
            merges_branch: false,
            branch: LocalBranch { unchanged: true, ..LocalBranch::default() },
            staged: Vec::new(),
            conflicts: std::mem::take(&mut self.conflicts),
            changed: Vec::new(),
            overlap: Vec::new(),
            discarded: Vec::new(),
            contents: BTreeMap::new(),
        };
        match affected {
            // A partial plan changes contents only, so files and directories cannot collide.
            Some(paths) => self.plan_affected(&paths, &upstream, &known, &mut plan)?,
            None => {
                self.plan_all(&upstream, &known, &mut plan)?;
                self.resolve_nesting(&upstream, &mut plan);
            }
        }
        self.merge_branch(&upstream, &known, &mut plan)?;
        self.restage(&known, &mut plan)?;
        self.directories(&mut plan);
        plan.changed = self.changed(&upstream, &plan);
        plan.overlap.sort();
        plan.overlap.dedup();
        plan.discarded.sort();
        plan.discarded.dedup();
        Ok(plan)
    }

    /// The paths to plan, if the spare tree is as planned in all others.
    fn affected(&self, upstream: &Upstream) -> Option<Vec<PathKey>> {
        let comparison = self.comparison.filter(|_| self.branch.unchanged && self.conflicts.is_empty())?;
        comparison.affected(self.live, upstream)
    }

    /// The paths that differ between the old and the new upstream commit, with their new versions.
    fn upstream(&self, old: Option<&Base>, new: Option<&Base>) -> Result<Upstream> {
        let Some(new) = new.filter(|new| old.map(|b| b.commit) != Some(new.commit)) else { return Ok(Upstream::new()) };
        if !self.reader.contains(new.commit) {
            return Err(WorktreeError::NoSuchCommit { repo: new.repo.clone(), commit: new.commit });
        }
        let old_tree = old.map(|b| self.reader.tree_of(b.commit)).transpose()?;
        let mut upstream = Upstream::new();
        for change in self.reader.changes(old_tree, self.reader.tree_of(new.commit)?)? {
            if change.new.is_some() {
                self.check_upstream_path(&change)?;
            }
            upstream.insert(change.path.as_bytes().into(), leaf_of(change.new));
        }
        Ok(upstream)
    }

    /// Refuses paths that are unsafe to check out, regardless of how they got into the repository.
    fn check_upstream_path(&self, change: &crate::Change) -> Result<()> {
        let refuse = |reason: String| Err(WorktreeError::BadPath { path: change.path.to_string(), reason });
        if let Err(err) = RepoPath::new(change.path.as_bytes()) {
            return refuse(format!("upstream has a path that cannot be checked out: {}", err.reason));
        }
        if change.new.is_some_and(|(mode, _)| !mode.is_blob()) {
            return refuse("upstream has a submodule here, which working copies do not support".into());
        }
        let first = change.path.components().next().unwrap_or_default();
        if self.reserved.iter().any(|at| at.as_bytes() == first) {
            return refuse("upstream has an entry where another repository is mounted".into());
        }
        Ok(())
    }

    /// Reads the edited local files that must be merged or compared.
    fn read_edited(&mut self, upstream: &Upstream, known: &Known<'_>) -> Result<()> {
        let mut cursor = self.tree.cursor();
        let mut updates = Vec::new();
        for path in upstream.keys() {
            let Some(entry) = self.live.get(path).filter(|e| e.is_dirty()) else { continue };
            let Some(on_disk) = &entry.on_disk else { continue };
            if on_disk.kind() == FileKind::Special {
                continue;
            }
            let at = self.tree.path.join(RepoPath::from_tree(path.to_vec()).as_path());
            let (dir, name) = cursor.parent(path).at("open", &at)?;
            let (stat, data) = fs_at::read_content_at(dir, name).at("read", &at)?;
            let oid = blob_oid(&data);
            known.local.borrow_mut().insert(oid, data);
            // Reading does not change whether the inode is in both trees.
            updates.push(Entry {
                on_disk: Some(DiskFile { stat, oid: Some(oid), shared: on_disk.shared }),
                ..entry.clone()
            });
        }
        self.live.patch(updates);
        Ok(())
    }

    /// Plans only these paths. Both trees have them as tracked files, so a file cannot become a directory or
    /// vice versa.
    fn plan_affected(
        &self,
        paths: &[PathKey],
        upstream: &Upstream,
        known: &Known<'_>,
        plan: &mut MountPlan,
    ) -> Result<()> {
        for entry in paths.iter().filter_map(|path| self.live.get(path)) {
            match upstream.get(&entry.path) {
                Some(theirs) => self.merge(entry, *theirs, known, plan)?,
                None => plan.files.push(untouched(entry)),
            }
        }
        Ok(())
    }

    /// Plans every path of the live tree and of the new upstream.
    fn plan_all(&self, upstream: &Upstream, known: &Known<'_>, plan: &mut MountPlan) -> Result<()> {
        plan.files.reserve(self.live.entries.len() + upstream.len());
        let mut changes = upstream.iter().peekable();
        for entry in self.live.entries.iter() {
            while let Some((path, theirs)) = changes.next_if(|(path, _)| **path < entry.path) {
                self.add(path, *theirs, known, plan)?;
            }
            match changes.next_if(|(path, _)| **path == entry.path) {
                Some((_, theirs)) => self.merge(entry, *theirs, known, plan)?,
                None => plan.files.push(untouched(entry)),
            }
        }
        for (path, theirs) in changes {
            self.add(path, *theirs, known, plan)?;
        }
        Ok(())
    }

    /// What both sides are compared with: for a local version that was just committed, itself.
    fn base_for(&self, base: Side, ours: Side, theirs: Side) -> Side {
        ours.filter(|leaf| theirs != base && self.committed.contains(&leaf.oid)).or(base)
    }

    /// Plans a path that neither the base nor the live tree has.
    fn add(&self, path: &PathKey, theirs: Side, known: &Known<'_>, plan: &mut MountPlan) -> Result<()> {
        if self.branch.pulled_diff.contains_key(path) {
            // The user has deleted a file that git has pulled.
            return self.merge(&Entry { path: PathKey::clone(path), base: None, on_disk: None }, theirs, known, plan);
        }
        let want = theirs.map(|leaf| self.theirs(leaf, None));
        plan.files.push(PlannedFile { path: PathKey::clone(path), base: theirs, want });
        Ok(())
    }

    fn merge(&self, entry: &Entry, theirs: Side, known: &Known<'_>, plan: &mut MountPlan) -> Result<()> {
        let on_disk = entry.on_disk.as_ref();
        let merged = match on_disk {
            // A socket or fifo has no content to merge.
            Some(on_disk) if on_disk.leaf().is_none() => match theirs {
                None if entry.base.is_none() => Merged { outcome: Outcome::Ours, conflict: None },
                _ => threeway::take_side(self.on_overlap, "both modified", Outcome::Ours),
            },
            _ => {
                let ours = on_disk.and_then(DiskFile::leaf);
                let ancestor = self.branch.ancestor(&entry.path, entry.base);
                threeway::merge(self.base_for(ancestor, ours, theirs), ours, theirs, self.on_overlap, known)?
            }
        };
        if let Some(what) = merged.conflict {
            plan.overlap.push(PathKey::clone(&entry.path));
            if self.on_overlap == OnOverlap::Manual {
                plan.conflicts.push(self.record(entry, theirs, what));
                if let Some(leaf) = on_disk.and_then(DiskFile::leaf) {
                    plan.contents.insert(leaf.oid, known.content(leaf.oid)?);
                }
            }
            if self.on_overlap == OnOverlap::Theirs && merged.outcome == Outcome::Theirs && on_disk.is_some() {
                plan.discarded.push(PathKey::clone(&entry.path));
            }
        }
        let want = match merged.outcome {
            Outcome::Ours => on_disk.map(|h| match (h.leaf(), theirs) {
                // A file that the old base lacks is tracked now, and needs an inode of its own.
                (Some(leaf), Some(theirs)) if leaf == theirs || self.branch.pulled_diff.contains_key(&entry.path) => {
                    WantedFile { source: Source::LiveCopy, ..ours(entry, h) }
                }
                _ => ours(entry, h),
            }),
            Outcome::Theirs => theirs.map(|leaf| self.theirs(leaf, on_disk)),
            Outcome::Content(mode, data) => {
                let leaf = Leaf { mode, oid: blob_oid(&data) };
                Some(WantedFile { source: Source::Bytes(data), ..self.theirs(leaf, on_disk) })
            }
        };
        plan.files.push(PlannedFile { path: PathKey::clone(&entry.path), base: theirs, want });
        Ok(())
    }

    fn record(&self, entry: &Entry, theirs: Side, what: &str) -> ConflictRecord {
        let side = |leaf: Side| leaf.map(|leaf| (leaf.mode.to_string(), leaf.oid));
        let our_leaf = entry.on_disk.as_ref().and_then(DiskFile::leaf);
        ConflictRecord {
            path: hex::encode(&entry.path),
            what: what.into(),
            sides: [side(self.branch.ancestor(&entry.path, entry.base)), side(our_leaf), side(theirs)],
        }
    }

    /// The upstream version, with permissions and owner of an existing local file.
    fn theirs(&self, leaf: Leaf, on_disk: Option<&DiskFile>) -> WantedFile {
        let on_disk = on_disk.filter(|h| h.kind().is_file());
        let exec = leaf.mode == crate::Mode::Exec;
        let meta = match on_disk {
            Some(on_disk) => {
                let perm = on_disk.stat.perm() & 0o777;
                let mode = match (exec, on_disk.kind() == FileKind::Exec) {
                    (true, false) => perm | (perm & 0o444) >> 2 | 0o100,
                    (false, true) => perm & !0o111,
                    _ => perm,
                };
                DirMeta::wanted(mode, on_disk.stat.uid, on_disk.stat.gid)
            }
            None => new_file(&self.ownership, exec),
        };
        WantedFile { leaf: Some(leaf), source: Source::Store, meta }
    }

    /// Resolves conflicts between a file on one side and a directory at the same path on the other.
    fn resolve_nesting(&self, upstream: &Upstream, plan: &mut MountPlan) {
        if upstream.is_empty() {
            return;
        }
        let is_local = |p: &PlannedFile| p.base.is_none();
        let mut drop_local = Vec::new();
        let mut drop_upstream = Vec::new();
        let positions: Vec<usize> = (0..plan.files.len())
            .filter(|i| {
                let file = &plan.files[*i];
                file.want.is_some() && (is_local(file) || upstream.contains_key(&file.path))
            })
            .collect();
        for i in positions {
            let file = &plan.files[i];
            for j in below(&plan.files, &file.path) {
                let inner = &plan.files[j];
                if inner.want.is_none() || is_local(file) == is_local(inner) && is_local(file) {
                    continue;
                }
                let (local, theirs) = if is_local(inner) { (j, i) } else { (i, j) };
                drop_local.push(local);
                drop_upstream.push(theirs);
            }
        }
        for (local, theirs) in drop_local.into_iter().zip(drop_upstream) {
            plan.overlap.push(PathKey::clone(&plan.files[local].path));
            if self.on_overlap == OnOverlap::Theirs {
                plan.discarded.push(PathKey::clone(&plan.files[local].path));
                plan.files[local].want = None;
                continue;
            }
            let upstream = &mut plan.files[theirs];
            if self.on_overlap == OnOverlap::Manual && upstream.want.is_some() {
                let side = upstream.base.map(|leaf| (leaf.mode.to_string(), leaf.oid));
                let what = "added upstream where a local file or directory is".into();
                plan.conflicts.push(ConflictRecord {
                    path: hex::encode(&upstream.path),
                    what,
                    sides: [None, None, side],
                });
            }
            upstream.want = None;
        }
    }

    /// Merges the local branch with the new upstream.
    fn merge_branch(&mut self, upstream: &Upstream, known: &Known<'_>, plan: &mut MountPlan) -> Result<()> {
        plan.branch.main = plan.commit();
        let Some(main) = self.branch.main.filter(|_| !self.branch.unchanged) else { return Ok(()) };
        let forward = match plan.commit() {
            Some(commit) => self.reader.is_ancestor(main, commit)?,
            None => false,
        };
        if forward {
            return Ok(());
        }
        let undone = self.branch.pulled_diff.keys().filter(|path| !self.branch.diff.contains_key(*path));
        for path in self.branch.diff.keys().chain(undone) {
            let base = self.live.base(path);
            let ours = self.branch.head(self.live, path);
            let theirs = upstream.get(path).copied().unwrap_or(base);
            let base = self.base_for(self.branch.ancestor(path, base), ours, theirs);
            let merged = threeway::merge(base, ours, theirs, self.on_overlap, known)?;
            let conflict = merged.conflict.is_some();
            if conflict {
                plan.overlap.push(PathKey::clone(path));
            }
            let leaf = match merged.outcome {
                // The conflict is in the working file. The branch takes the upstream side, which is its new
                // base.
                _ if conflict && self.on_overlap == OnOverlap::Manual => theirs,
                Outcome::Ours => ours,
                Outcome::Theirs => theirs,
                Outcome::Content(mode, data) => {
                    let oid = blob_oid(&data);
                    known.local.borrow_mut().insert(oid, data);
                    Some(Leaf { mode, oid })
                }
            };
            if leaf != theirs {
                plan.branch.diff.insert(PathKey::clone(path), leaf);
            }
        }
        plan.branch.unchanged = plan.branch.diff.is_empty() && !self.branch_is_untouched(plan);
        plan.merges_branch = !plan.branch.unchanged && !self.branch_is_untouched(plan);
        if self.branch_is_untouched(plan) {
            plan.branch.main = Some(main);
        }
        let local = known.local.borrow();
        for leaf in plan.branch.diff.values().flatten() {
            if let Some(data) = local.get(&leaf.oid) {
                plan.contents.insert(leaf.oid, data.clone());
            }
        }
        Ok(())
    }

    /// True without a new upstream: the branch does not change.
    fn branch_is_untouched(&self, plan: &MountPlan) -> bool {
        plan.commit() == plan.old_commit
    }

    /// Keeps what was staged, as far as it still differs from HEAD.
    fn restage(&self, known: &Known<'_>, plan: &mut MountPlan) -> Result<()> {
        for staged in &self.live.staged {
            let path = &staged.path;
            let old_head = self.branch.head(self.live, path);
            let planned = find(&plan.files, path);
            let new_head = plan.branch.diff.get(path).copied().unwrap_or_else(|| planned.and_then(|p| p.base));
            let on_disk = self.live.get(path).and_then(|e| e.on_disk.as_ref()).and_then(DiskFile::leaf);
            let in_conflict = plan.conflicts.iter().any(|c| c.path_bytes() == **path);
            let leaf = if old_head == new_head {
                staged.leaf
            } else if in_conflict || on_disk.is_some_and(|leaf| self.committed.contains(&leaf.oid)) {
                // A commit of the working file supersedes what was staged before it.
                new_head
            } else if staged.leaf == on_disk {
                planned.and_then(|p| p.want.as_ref()).and_then(|w| w.leaf)
            } else {
                match threeway::merge(old_head, staged.leaf, new_head, self.on_overlap, known)? {
                    Merged { conflict: Some(_), outcome } => {
                        plan.overlap.push(PathKey::clone(path));
                        if outcome == Outcome::Ours { staged.leaf } else { new_head }
                    }
                    Merged { outcome: Outcome::Ours, .. } => staged.leaf,
                    // Merging contents that are only in the index would need a new object. The working file
                    // has them, unstaged.
                    Merged { .. } => new_head,
                }
            };
            if leaf != new_head {
                plan.staged.push(Staged { leaf, ..staged.clone() });
            }
        }
        Ok(())
    }

    /// Plans the directories: parents of files, and empty ones that the user created.
    fn directories(&self, plan: &mut MountPlan) {
        if plan.is_partial {
            // Only contents change.
            plan.dirs.clone_from(&self.live.dirs);
            return;
        }
        let mut wanted: BTreeMap<PathKey, ()> = BTreeMap::new();
        wanted.insert(b""[..].into(), ());
        let mut last: &[u8] = b"";
        for file in plan.files.iter().filter(|f| f.want.is_some()) {
            let dir = fs_at::split(&file.path).0;
            if dir != last {
                for ancestor in fs_at::ancestors(&file.path).filter(|a| !fs_at::is_at_or_below(last, a)) {
                    wanted.insert(ancestor.into(), ());
                }
                last = dir;
            }
        }
        for (dir, _) in self.live.dirs.iter().filter(|(dir, _)| !wanted.contains_key(dir)).cloned().collect::<Vec<_>>()
        {
            let is_file = |path: &[u8]| find(&plan.files, path).is_some_and(|f| f.want.is_some());
            if self.live.holds_below(&dir) || is_file(&dir) || fs_at::ancestors(&dir).any(is_file) {
                continue;
            }
            for ancestor in fs_at::ancestors(&dir) {
                wanted.insert(ancestor.into(), ());
            }
            wanted.insert(dir, ());
        }
        let new = new_dir(&self.ownership);
        plan.dirs = wanted.into_keys().map(|dir| (PathKey::clone(&dir), self.live.dir(&dir).unwrap_or(new))).collect();
    }

    /// The files that will differ from the live tree: only paths that upstream changed, or that overlap with
    /// those.
    fn changed(&self, upstream: &Upstream, plan: &MountPlan) -> Vec<PathKey> {
        let differs = |path: &&PathKey| {
            let on_disk = self.live.get(path).and_then(|e| e.on_disk.as_ref());
            match (find(&plan.files, path).and_then(|f| f.want.as_ref()), on_disk) {
                (None, None) => false,
                (Some(want), Some(on_disk)) => match want.source {
                    Source::LiveCopy | Source::HardLink => false,
                    Source::Store | Source::Bytes(_) => want.leaf != on_disk.leaf(),
                },
                _ => true,
            }
        };
        let mut paths: Vec<_> = upstream.keys().chain(&plan.overlap).filter(differs).cloned().collect();
        paths.sort();
        paths.dedup();
        paths
    }
}

/// The plan for a path that the update does not change.
pub(crate) fn untouched(entry: &Entry) -> PlannedFile {
    PlannedFile {
        path: PathKey::clone(&entry.path),
        base: entry.base,
        want: entry.on_disk.map(|on_disk| ours(entry, &on_disk)),
    }
}

/// The local version of a file.
fn ours(entry: &Entry, on_disk: &DiskFile) -> WantedFile {
    let meta = DirMeta::wanted(on_disk.stat.perm(), on_disk.stat.uid, on_disk.stat.gid);
    let leaf = on_disk.leaf();
    let source = if leaf.is_none() || entry.base.is_none() {
        Source::HardLink
    } else if leaf == entry.base {
        Source::Store
    } else {
        Source::LiveCopy
    };
    WantedFile { leaf, source, meta }
}

pub(crate) fn new_file(ownership: &Ownership, exec: bool) -> DirMeta {
    let mode = if exec { 0o777 } else { 0o666 } & !ownership.umask;
    // The owner must be able to read the file, and git reads the owner's executable bit.
    DirMeta::wanted(
        mode | if exec { 0o500 } else { 0o400 },
        ownership.uid.unwrap_or(u32::MAX),
        ownership.gid.unwrap_or(u32::MAX),
    )
}

pub(crate) fn new_dir(ownership: &Ownership) -> DirMeta {
    DirMeta::wanted(
        0o777 & !ownership.umask | 0o700,
        ownership.uid.unwrap_or(u32::MAX),
        ownership.gid.unwrap_or(u32::MAX),
    )
}

pub(crate) fn find<'a>(files: &'a [PlannedFile], path: &[u8]) -> Option<&'a PlannedFile> {
    files.binary_search_by(|f| (*f.path).cmp(path)).ok().map(|i| &files[i])
}

/// The range of the files strictly below a path.
fn below(files: &[PlannedFile], path: &[u8]) -> std::ops::Range<usize> {
    let slash = [path, b"/"].concat();
    let from = files.partition_point(|f| (*f.path) < *slash);
    let len = files[from..].partition_point(|f| f.path.starts_with(&slash));
    from..from + len
}
