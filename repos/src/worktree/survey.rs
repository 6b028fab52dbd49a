//! Surveys the live tree: its base, its local branch and its local edits.

use super::error::{At, Result};
use super::gitdir::MountState;
use super::inner::{CachedTree, Inner};
use super::manifest::Manifest;
use super::objects::harvest;
use super::tree::{LocalBranch, Tree};
use super::types::{Scan, Settled};
use super::watch::TouchedPaths;
use crate::{Oid, Reader, Store};

/// The state of the live tree. All lists have one element per mount.
pub(crate) struct Survey {
    pub tree: Tree,
    pub id: String,
    pub states: Vec<MountState>,
    pub manifests: Vec<Manifest>,
    pub branches: Vec<LocalBranch>,
    /// Paths with conflict stages in the index.
    pub unmerged: Vec<Vec<Vec<u8>>>,
    pub readers: Vec<Reader>,
}

/// What a survey scans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanMode {
    /// Every file, without changing anything on disk. Needs no lock.
    ReadOnly,
    /// Every file, under the lock. Objects that plain git created are added to the stores.
    Full,
    /// Like `Full`, but only the files that inotify reported, if the watch has that information.
    Watched,
}

impl From<Scan> for ScanMode {
    fn from(scan: Scan) -> ScanMode {
        match scan {
            Scan::Full => ScanMode::Full,
            Scan::Watched => ScanMode::Watched,
        }
    }
}

/// True if the manifests are for the commits that the mounts are based on.
pub(crate) fn fits(manifests: &[Manifest], states: &[MountState]) -> bool {
    let commits = states.iter().map(|s| s.base.as_ref().map(|b| b.commit));
    manifests.len() == states.len() && manifests.iter().zip(commits).all(|(m, commit)| m.commit == commit)
}

impl Inner {
    pub(crate) fn survey(&self, mode: ScanMode) -> Result<Survey> {
        let tree = self.live()?;
        let id = tree.id()?.unwrap_or_default();
        let states = self.states(&tree)?;
        let cached = self.cache().live.clone();
        let mut manifests = self.cached_manifests(&tree, &states, cached.as_ref())?;
        let touched = self.touched(&tree, &id, mode, cached.is_some_and(|c| c.id == id && fits(&c.manifests, &states)));
        let (mut branches, mut unmerged, mut readers) = (Vec::new(), Vec::new(), Vec::new());
        for (i, mount) in tree.mounts.iter().enumerate() {
            let reader = self.reader(i, &tree, mode)?;
            let branch = mount.local_branch(&reader, states[i].base.as_ref().map(|b| b.commit))?;
            unmerged.push(mount.read_staged(&mut manifests[i], &branch)?);
            let staged: std::collections::HashSet<&[u8]> = manifests[i].staged.iter().map(|s| &*s.path).collect();
            let rescanned = mount.rescan(&manifests[i], touched.as_ref().map(|t| &t[i]), &|path| {
                staged.contains(path) || branch.diff.contains_key(path)
            })?;
            drop(staged);
            manifests[i] = rescanned;
            branches.push(branch);
            readers.push(reader);
        }
        if mode != ScanMode::ReadOnly {
            self.cache().live = Some(CachedTree { id: id.clone(), manifests: manifests.clone() });
            self.mark_scanned(&tree, &id);
        }
        Ok(Survey { tree, id, states, manifests, branches, unmerged, readers })
    }

    /// The paths to scan, one set per mount; `None` to scan everything.
    pub(crate) fn touched(&self, tree: &Tree, id: &str, mode: ScanMode, is_cached: bool) -> Option<Vec<TouchedPaths>> {
        if mode == ScanMode::ReadOnly {
            return None;
        }
        let touched = self.watch.get()?.begin_scan(tree, id)?;
        if mode == ScanMode::Watched && is_cached { tree.by_mount(touched) } else { None }
    }

    /// Prepares the next update: watches both trees, scans what was touched, and compares the trees. Requires
    /// the lock.
    pub(crate) fn maintain(&self, mode: ScanMode) -> Result<Settled> {
        if let Some(watch) = self.watch.get() {
            watch.arm(&self.live()?);
            if let Ok(spare) = Tree::open(&self.spare_path(), self.mounts()) {
                watch.arm(&spare);
            }
        }
        let mut settled = self.sweep_replaced()?;
        settled.append(self.sweep_spare(mode)?);
        self.survey(mode)?;
        self.compare_trees();
        Ok(settled)
    }

    /// Reports to the watch that `tree` was scanned and that its manifests are cached.
    pub(crate) fn mark_scanned(&self, tree: &Tree, id: &str) {
        if let Some(watch) = self.watch.get() {
            watch.end_scan(tree, id);
        }
    }

    pub(crate) fn pulled_commit(&self, mount: usize) -> Result<Option<Oid>> {
        let tree = self.live()?;
        let base = tree.mounts[mount].state()?.base.map(|base| base.commit);
        tree.mounts[mount].pulled_commit(&self.reader(mount, &tree, ScanMode::ReadOnly)?, base)
    }

    fn reader(&self, mount: usize, tree: &Tree, mode: ScanMode) -> Result<Reader> {
        if mode != ScanMode::ReadOnly {
            harvest(&tree.mounts[mount].git, &self.stores[mount])?;
            super::fault::point("stage.harvested");
            return Ok(self.stores[mount].reader()?);
        }
        // The tree's own object directory refers to the store, so it has the objects of both.
        let objects = tree.mounts[mount].path.join(".git/objects");
        let own = std::fs::read_dir(&objects).at("list", &objects)?.flatten().any(|e| e.file_name().len() == 2)
            || std::fs::read_dir(objects.join("pack")).is_ok_and(|mut d| d.next().is_some());
        let store = if own { Store::open_objects(&objects)? } else { self.stores[mount].clone() };
        Ok(store.reader()?)
    }
}
