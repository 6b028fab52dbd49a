//! An open tree, live or spare, and its scan.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{At, Result, WorktreeError};
use super::fs_at::{self, DirCursor, FileKind, open_dir, open_dir_at};
use super::gitdir;
use super::gitindex::GitIndex;
use super::manifest::{DiskFile, Entry, Leaf, Manifest, PathKey, Staged};
use super::objects::blob_oid;
use super::scan::{Scanned, scan, scan_touched};
use super::types::Mount;
use super::watch::TouchedPaths;
use crate::{Oid, Reader};

/// Descriptors into one tree. They stay valid when the trees are exchanged.
#[derive(Clone)]
pub(crate) struct Tree {
    pub path: PathBuf,
    pub mounts: Vec<TreeMount>,
}

#[derive(Clone)]
pub(crate) struct TreeMount {
    pub dir: Arc<OwnedFd>,
    pub git: Arc<OwnedFd>,
    /// For messages.
    pub path: PathBuf,
    /// Its directory below the root; empty for the outer one.
    pub at: Vec<u8>,
    /// Names directly below `dir` that are not part of this repository.
    pub skip: Vec<Vec<u8>>,
}

impl Tree {
    pub(crate) fn open(path: &Path, mounts: &[Mount]) -> Result<Tree> {
        let root = Arc::new(open_dir(path).at("open", path)?);
        let nested: Vec<Vec<u8>> =
            mounts.iter().filter(|m| !m.at.is_empty()).map(|m| m.at.clone().into_bytes()).collect();
        let mut opened = Vec::new();
        for mount in mounts {
            let mount_path = path.join(&mount.at);
            let (dir, skip) = if mount.at.is_empty() {
                let skip = nested.iter().cloned().chain([b".git".to_vec()]).collect();
                (Arc::clone(&root), skip)
            } else {
                (Arc::new(open_dir_at(&root, mount.at.as_bytes()).at("open", &mount_path)?), vec![b".git".to_vec()])
            };
            let git = Arc::new(open_dir_at(&dir, b".git").at("open", &mount_path.join(".git"))?);
            opened.push(TreeMount { dir, git, path: mount_path, at: mount.at.clone().into_bytes(), skip });
        }
        Ok(Tree { path: path.to_owned(), mounts: opened })
    }

    /// Groups touched paths by mount. `None` if a mount's directory itself was touched: it may have been
    /// replaced.
    pub(crate) fn by_mount(&self, touched: TouchedPaths) -> Option<Vec<TouchedPaths>> {
        let mut mounts = vec![TouchedPaths::new(); self.mounts.len()];
        for (path, depth) in touched {
            let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
            let nested = self.mounts.iter().skip(1).position(|mount| mount.at == first).map(|i| i + 1);
            match nested {
                Some(_) if first == path.as_slice() => return None,
                Some(i) => {
                    let inside = path[first.len() + 1..].to_vec();
                    if !self.mounts[i].is_skipped(&inside) {
                        mounts[i].insert(inside, depth);
                    }
                }
                None if self.mounts[0].is_skipped(&path) => {}
                None => drop(mounts[0].insert(path, depth)),
            }
        }
        Some(mounts)
    }

    /// True if both have the same directory as their root.
    pub(crate) fn is_same(&self, other: &Tree) -> Result<bool> {
        let own = rustix::fs::fstat(&self.mounts[0].dir).at("examine", &self.path)?;
        let others = rustix::fs::fstat(&other.mounts[0].dir).at("examine", &other.path)?;
        Ok((own.st_dev, own.st_ino) == (others.st_dev, others.st_ino))
    }

    /// The id of the tree, which is stored in the outer repository.
    pub(crate) fn id(&self) -> Result<Option<String>> {
        gitdir::read_tree_id(&self.mounts[0].git).at("read", &self.path.join(".git/eccfg/tree"))
    }
}

impl TreeMount {
    fn is_skipped(&self, path: &[u8]) -> bool {
        self.skip.iter().any(|name| fs_at::is_at_or_below(path, name))
    }

    pub(crate) fn cursor(&self) -> DirCursor {
        DirCursor::new(Arc::clone(&self.dir))
    }

    /// Compares the files with `manifest` and returns the new manifest. The content of a tracked file (with a
    /// base, or accepted by `versioned`) is hashed if its stat data changed.
    pub(crate) fn rescan(
        &self,
        manifest: &Manifest,
        touched: Option<&TouchedPaths>,
        versioned: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Manifest> {
        Ok(self.rescan_diffs(manifest, touched, versioned)?.0)
    }

    /// Like [`rescan`](Self::rescan), but also returns the paths that differ from `manifest`. With `touched`,
    /// only these are scanned, and the manifest is assumed to be right about all others.
    pub(crate) fn rescan_diffs(
        &self,
        manifest: &Manifest,
        touched: Option<&TouchedPaths>,
        versioned: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(Manifest, Vec<PathKey>)> {
        if touched.is_some_and(TouchedPaths::is_empty) {
            return Ok((manifest.clone(), Vec::new()));
        }
        // A partial scan proves nothing new about the other files, so racy ones must stay racy.
        let taken_ns = if touched.is_some() { manifest.taken_ns } else { fs_at::now_ns() };
        let scanned = match touched {
            Some(touched) => scan_touched(&self.dir, manifest, touched),
            None => scan(&self.dir, manifest, &self.skip),
        };
        let Scanned { diffs, dirs } = scanned.at("scan", &self.path)?;
        let mut cursor = self.cursor();
        let mut changes = Vec::with_capacity(diffs.len());
        let paths = diffs.iter().map(|d| PathKey::clone(&d.path)).collect();
        for diff in diffs {
            let known = manifest.get(&diff.path);
            let base = known.and_then(|e| e.base);
            let on_disk = match diff.found {
                None => None,
                Some(stat) if stat.kind() == FileKind::Special => Some(DiskFile { stat, oid: None, shared: false }),
                Some(stat) if base.is_none() && !versioned(&diff.path) => {
                    let shared = known.and_then(|e| e.on_disk).is_some_and(|h| h.shared && h.stat.ino == stat.ino);
                    Some(DiskFile { stat, oid: None, shared })
                }
                Some(_) => hash(&mut cursor, &diff.path)
                    .at("read", &self.path.join(crate::RepoPath::from_tree(diff.path.to_vec()).as_path()))?,
            };
            changes.push(Entry { path: diff.path, base, on_disk });
        }
        let mut now = Manifest {
            commit: manifest.commit,
            taken_ns,
            dirs: if *manifest.dirs == dirs { Arc::clone(&manifest.dirs) } else { Arc::new(dirs) },
            index_stat: manifest.index_stat,
            ..Manifest::default()
        };
        now.staged.clone_from(&manifest.staged);
        now.entries.clone_from(&manifest.entries);
        // Drop files that are unchanged after all. If none is left, the list keeps its identity, and
        // comparisons stay valid.
        changes.retain(|change| manifest.get(&change.path) != Some(change));
        now.patch(changes);
        Ok((now, paths))
    }

    /// Reads the staged changes against HEAD, unless the index file is unchanged. Returns the unmerged paths.
    pub(crate) fn read_staged(&self, manifest: &mut Manifest, branch: &LocalBranch) -> Result<Vec<Vec<u8>>> {
        let stat = fs_at::try_lstat_at(&self.git, b"index").at("read", &self.path.join(".git/index"))?;
        // git replaces the index by a rename, so a concurrent change has another inode and cannot be racy.
        if stat.is_some() && stat == manifest.index_stat && branch.unchanged {
            return Ok(Vec::new());
        }
        // A crash can leave an empty file. It stages nothing, and the next update replaces it. With recorded
        // conflicts it remains an error, because only the index knew which of them are resolved.
        if stat.is_some_and(|stat| stat.size == 0) && self.state()?.conflicts.is_empty() {
            manifest.staged.clear();
            manifest.index_stat = None;
            return Ok(Vec::new());
        }
        let index = GitIndex::read(&self.git, &self.path.join(".git"))?;
        manifest.staged = staged(&index, manifest, branch);
        let unmerged = index.unmerged();
        // An index with conflicts is read every time.
        manifest.index_stat = if unmerged.is_empty() { index.stat } else { None };
        Ok(unmerged)
    }

    /// The local branch `main` compared with the base.
    pub(crate) fn local_branch(&self, reader: &Reader, base: Option<Oid>) -> Result<LocalBranch> {
        let main = gitdir::read_ref(&self.git, gitdir::MAIN).at("read", &self.path.join(".git/refs/heads/main"))?;
        let Some(main) = main.filter(|main| Some(*main) != base) else {
            return Ok(LocalBranch { main: base, unchanged: true, ..LocalBranch::default() });
        };
        let old = base.map(|commit| reader.tree_of(commit)).transpose()?;
        let diff = differences(reader, old, main)?;
        let pulled = self.pulled_commit(reader, base)?;
        let pulled_diff = pulled.map(|commit| differences(reader, old, commit)).transpose()?.unwrap_or_default();
        Ok(LocalBranch { main: Some(main), diff, unchanged: false, pulled, pulled_diff })
    }

    /// The newest upstream commit that `main` contains, if plain git has brought it and it is later than the base.
    pub(crate) fn pulled_commit(&self, reader: &Reader, base: Option<Oid>) -> Result<Option<Oid>> {
        let read = |name: &str| gitdir::read_ref(&self.git, name).at("read", &self.path.join(".git").join(name));
        let (Some(base), Some(main), Some(origin)) = (base, read(gitdir::MAIN)?, read(gitdir::ORIGIN_MAIN)?) else {
            return Ok(None);
        };
        if main == base || origin == base || !reader.contains(origin) {
            return Ok(None);
        }
        match reader.merge_base(main, origin)? {
            Some(common) if common != base && reader.is_ancestor(base, common)? => Ok(Some(common)),
            _ => Ok(None),
        }
    }

    /// Fails unless `main` is checked out.
    pub(crate) fn require_main(&self) -> Result<()> {
        match gitdir::head(&self.git).at("read", &self.path.join(".git/HEAD"))? {
            gitdir::Head::Symbolic(name) if name == gitdir::MAIN => Ok(()),
            gitdir::Head::Symbolic(head) | gitdir::Head::Detached(head) => {
                Err(WorktreeError::NotOnMain { path: self.path.clone(), head })
            }
        }
    }

    pub(crate) fn state(&self) -> Result<gitdir::MountState> {
        let path = self.path.join(".git/eccfg/state");
        let state = gitdir::read_state(&self.git).at("read", &path)?;
        state.map_err(|err| WorktreeError::Damaged { path, reason: err.to_string() })
    }
}

/// The paths in which a commit differs from a tree, with their versions in the commit.
fn differences(reader: &Reader, tree: Option<Oid>, commit: Oid) -> Result<BTreeMap<PathKey, Option<Leaf>>> {
    let changes = reader.changes(tree, reader.tree_of(commit)?)?;
    Ok(changes.into_iter().map(|c| (c.path.as_bytes().into(), leaf_of(c.new))).collect())
}

pub(crate) fn leaf_of(side: Option<(crate::Mode, Oid)>) -> Option<Leaf> {
    side.map(|(mode, oid)| Leaf { mode, oid })
}

/// Reads and hashes a file; `None` if it was removed concurrently.
pub(crate) fn hash(cursor: &mut DirCursor, path: &[u8]) -> io::Result<Option<DiskFile>> {
    let (dir, name) = match cursor.parent(path) {
        Ok(found) => found,
        Err(err) if fs_at::is_absent(&err) => return Ok(None),
        Err(err) => return Err(err),
    };
    match fs_at::read_content_at(dir, name) {
        Ok((stat, data)) => Ok(Some(DiskFile { stat, oid: Some(blob_oid(&data)), shared: false })),
        Err(err) if fs_at::is_absent(&err) => Ok(None),
        Err(err) if err.kind() == io::ErrorKind::InvalidInput => match fs_at::try_lstat_at(dir, name)? {
            Some(stat) if stat.kind() == FileKind::Special => Ok(Some(DiskFile { stat, oid: None, shared: false })),
            _ => Ok(None),
        },
        Err(err) => Err(err),
    }
}

/// The local branch `main` compared with the upstream base.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalBranch {
    /// The commit of `main`.
    pub main: Option<Oid>,
    /// The paths in which its tree differs from the base.
    pub diff: BTreeMap<PathKey, Option<Leaf>>,
    /// True if `main` is the base.
    pub unchanged: bool,
    /// See [`TreeMount::pulled_commit`].
    pub pulled: Option<Oid>,
    /// The paths in which the tree of `pulled` differs from the base. These changes are no local edits.
    pub pulled_diff: BTreeMap<PathKey, Option<Leaf>>,
}

impl LocalBranch {
    /// The version at `path` in HEAD.
    pub(crate) fn head(&self, manifest: &Manifest, path: &[u8]) -> Option<Leaf> {
        match self.diff.get(path) {
            Some(leaf) => *leaf,
            None => manifest.base(path),
        }
    }

    /// The upstream version that the local one stems from: the one that plain git has pulled, or else `base`.
    pub(crate) fn ancestor(&self, path: &[u8], base: Option<Leaf>) -> Option<Leaf> {
        self.pulled_diff.get(path).copied().unwrap_or(base)
    }
}

/// The index entries that differ from HEAD, by path.
fn staged(index: &GitIndex, manifest: &Manifest, branch: &LocalBranch) -> Vec<Staged> {
    let mut out = Vec::new();
    let mut bases = manifest.entries.iter().filter(|e| e.base.is_some()).peekable();
    let missing = |path: &PathKey, out: &mut Vec<Staged>, base: Option<Leaf>| {
        let head = branch.diff.get(path).copied().unwrap_or(base);
        if head.is_some() {
            out.push(Staged { path: PathKey::clone(path), leaf: None, intent_to_add: false });
        }
    };
    for entry in index.entries().filter(|e| e.stage == 0 || e.stage == 2) {
        while let Some(gone) = bases.next_if(|b| *b.path < *entry.path) {
            missing(&gone.path, &mut out, gone.base);
        }
        let base = bases.next_if(|b| *b.path == *entry.path);
        if entry.stage != 0 {
            continue;
        }
        let head = branch.diff.get(entry.path).copied().unwrap_or(base.and_then(|b| b.base));
        if head != Some(entry.leaf) {
            let path = base.map_or_else(|| entry.path.into(), |b| PathKey::clone(&b.path));
            out.push(Staged { path, leaf: Some(entry.leaf), intent_to_add: entry.intent_to_add });
        }
    }
    for gone in bases {
        missing(&gone.path, &mut out, gone.base);
    }
    // Added by a local commit, but missing in the index.
    for (path, leaf) in &branch.diff {
        let known = leaf.is_none() || manifest.base(path).is_some() || out.iter().any(|s| s.path == *path);
        if !known && !index.entries().any(|e| *e.path == **path) {
            out.push(Staged { path: PathKey::clone(path), leaf: None, intent_to_add: false });
        }
    }
    let unmerged = index.unmerged();
    out.retain(|s| s.leaf.is_some() || !unmerged.iter().any(|u| **u == *s.path));
    out.sort_by(|a, b| a.path.cmp(&b.path));
    out
}
