//! The spare tree: creating it, and bringing it up to date in idle times.

use std::os::fd::OwnedFd;

use super::compare::ComparedSpare;
use super::error::{At, Result};
use super::fs_at;
use super::gitdir;
use super::inner::{self, Inner, SPARE};
use super::lock::Lock;
use super::manifest::Manifest;
use super::stage::SpareTree;
use super::survey::ScanMode;
use super::tree::Tree;
use super::types::{Durability, OnOverlap, StageOptions};

impl Inner {
    /// The tree in which an update is staged.
    pub(crate) fn spare_tree(&self, compared: Option<ComparedSpare>) -> Result<SpareTree> {
        let (tree, manifests, comparison) = match compared {
            Some(ComparedSpare { tree, spare, comparison }) => (tree, spare, Some(comparison)),
            None => {
                let (tree, manifests) = self.spare()?;
                (tree, manifests, None)
            }
        };
        Ok(SpareTree { id: tree.id()?, tree, manifests, comparison, is_displaced: false })
    }

    /// The spare tree with its manifests; a new one if it is missing or its manifests are not valid.
    fn spare(&self) -> Result<(Tree, Vec<Manifest>)> {
        let path = self.spare_path();
        if let Ok(tree) = Tree::open(&path, self.mounts())
            && let Some(id) = tree.id()?
        {
            let states = self.states(&tree)?;
            let cached = self.cache().spare.clone();
            let mut manifests = Vec::new();
            for (i, state) in states.iter().enumerate() {
                let commit = state.base.as_ref().map(|b| b.commit);
                let in_memory = cached.as_ref().filter(|c| c.id == id).map(|c| c.manifests[i].clone());
                let loaded = match in_memory {
                    Some(manifest) => Some(manifest),
                    None => self.load_manifest(&id, i)?,
                };
                manifests.extend(loaded.filter(|m| m.commit == commit));
            }
            if manifests.len() == self.mounts().len() {
                return Ok((tree, manifests));
            }
            self.rescue(&tree, &id, &|_, _| false)?;
        }
        self.fresh_spare()
    }

    /// Replaces the spare tree by an empty one.
    pub(crate) fn fresh_spare(&self) -> Result<(Tree, Vec<Manifest>)> {
        let path = self.spare_path();
        fs_at::remove_all_at(&self.state_fd, SPARE.as_bytes()).at("remove", &path)?;
        self.lay_out(&self.state_fd, SPARE.as_bytes(), &path)?;
        let tree = Tree::open(&path, self.mounts())?;
        Ok((tree, vec![Manifest::default(); self.mounts().len()]))
    }

    /// Creates an empty tree with its `.git` directories.
    pub(crate) fn lay_out(&self, parent: &OwnedFd, name: &[u8], path: &std::path::Path) -> Result<()> {
        let ownership = &self.settings.ownership;
        let mode = 0o777 & !ownership.umask | 0o700;
        fs_at::ensure_dir_at(parent, name, mode).at("create", path)?;
        gitdir::set_owner(parent, name, ownership).at("set the owner of", path)?;
        let root = fs_at::open_dir_at(parent, name).at("open", path)?;
        let nested: Vec<String> = self.mounts().iter().filter(|m| !m.at.is_empty()).map(|m| m.at.clone()).collect();
        let state_name = String::from_utf8_lossy(&inner::state_name(&self.name)).into_owned();
        for mount in self.mounts() {
            let at = path.join(&mount.at);
            let outer = mount.at.is_empty();
            let dir = if outer {
                root.try_clone().at("open", path)?
            } else {
                fs_at::ensure_dir_at(&root, mount.at.as_bytes(), mode).at("create", &at)?;
                gitdir::set_owner(&root, mount.at.as_bytes(), ownership).at("set the owner of", &at)?;
                fs_at::open_dir_at(&root, mount.at.as_bytes()).at("open", &at)?
            };
            let alternates = gitdir::alternates_line(if outer { 3 } else { 4 }, &state_name, &mount.name);
            gitdir::init(&dir, mount, if outer { &nested } else { &[] }, &alternates, ownership)
                .at("create a repository in", &at)?;
        }
        Ok(())
    }

    /// Updates the spare tree to the live tree, and syncs it, so that the next update syncs only its own
    /// changes.
    pub(crate) fn prepare(&self, _lock: Lock, durability: Durability) -> Result<()> {
        self.recover()?;
        self.sweep_spare(ScanMode::Full)?;
        let mut survey = self.survey(ScanMode::Full)?;
        let bases = survey.states.iter().map(|s| s.base.clone()).collect();
        let options = StageOptions { durability, on_overlap: OnOverlap::Mine, ..StageOptions::default() };
        let plans = self.plan(&mut survey, bases, &options, None)?;
        let staged_tree = self.build(&survey, &plans, &options, self.spare_tree(None)?)?;
        self.cache_spare(&staged_tree.id, &staged_tree.manifests)?;
        let live = inner::CachedTree { id: survey.id, manifests: survey.manifests };
        self.write_manifests(&live)?;
        self.clear_journal(false)?;
        self.empty_trash()?;
        self.prune_manifests(&[&live.id, &staged_tree.id])?;
        self.cache().live = Some(live);
        Ok(())
    }
}
