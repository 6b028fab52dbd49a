//! Moves the base in place if no file differs.
//!
//! After `eccfg commit` the files are equal to upstream, and exchanging the user's directory would have no
//! purpose. Instead, the new index, references and state are written beside the tree, the journal lists them
//! as a redo log, and then they are renamed into place. After a crash the remaining renames are done.
//!
//! The fault points and the journal call this a "flip".

use super::error::{At, Result};
use super::fault;
use super::fs_at;
use super::gitdir;
use super::gitlock::GitLocks;
use super::inner::{CachedTree, Inner};
use super::journal::Journal;
use super::manifest::{Entry, Manifest, PathKey};
use super::stage::{Prepared, new_state, require_unchanged};
use super::sync::PendingSync;
use super::treeindex::{encode_index, index_bytes};
use super::types::Durability;
use crate::Oid;

pub(crate) const REDO: &str = "redo";

impl Prepared {
    /// Moves the base of all mounts. The directory stays.
    pub(crate) fn move_metadata(&mut self) -> Result<()> {
        let inner = std::sync::Arc::clone(&self.inner);
        let locks = GitLocks::take(&self.survey.tree, self.options.git_lock_wait)?;
        require_unchanged(self)?;
        let mut redo = Redo::new(&inner)?;
        let mut manifests = Vec::new();
        for (i, plan) in self.plans.iter().enumerate() {
            let manifest = rebase(&self.survey.manifests[i], plan);
            let prefix = mount_prefix(&inner, i);
            redo.add(format!("{prefix}.git/index"), &index_bytes(&manifest, plan))?;
            for (name, value) in [(gitdir::MAIN, plan.branch.main), (gitdir::ORIGIN_MAIN, plan.origin_main)] {
                if let Some(value) = value {
                    redo.add(format!("{prefix}.git/{name}"), format!("{value}\n").as_bytes())?;
                }
            }
            redo.add(
                format!("{prefix}.git/eccfg/state"),
                &gitdir::encode_state(&new_state(plan, &self.survey.states[i])),
            )?;
            manifests.push(manifest);
        }
        // The new id invalidates what other processes have cached about the tree.
        let id = fs_at::unique_id();
        redo.add(".git/eccfg/tree".into(), id.as_bytes())?;
        if self.options.durability == Durability::BeforeExchange {
            // The new references must not reach the disk before the objects that they name.
            inner.sync_all(PendingSync::default())?;
        }
        // Once the journal lists the files, recovery completes the renames.
        redo.commit()?;
        for (i, plan) in self.plans.iter().enumerate() {
            if plan.branch.main.is_some() && plan.branch.main != plan.old_main {
                let (old, new) = (plan.old_main.unwrap_or(Oid::NULL), plan.branch.main.unwrap_or(Oid::NULL));
                let git = &self.survey.tree.mounts[i].git;
                gitdir::append_reflog(
                    git,
                    old,
                    new,
                    &self.options.reason,
                    &inner.settings.ownership,
                    &mut PendingSync::default(),
                )
                .at("write", &inner.root.join(".git/logs"))?;
            }
        }
        drop(locks);
        if let Some(watch) = inner.watch.get() {
            watch.change_id(&self.survey.tree, &self.survey.id, &id);
        }
        let conflicts: Vec<bool> = self.plans.iter().map(|plan| !plan.conflicts.is_empty()).collect();
        inner.cache_live(id, manifests, &conflicts)
    }
}

/// The manifest of the same files on the new base.
fn rebase(live: &Manifest, plan: &super::plan::MountPlan) -> Manifest {
    let mut manifest =
        Manifest { commit: plan.commit(), taken_ns: live.taken_ns, dirs: live.dirs.clone(), ..Manifest::default() };
    manifest.staged.clone_from(&plan.staged);
    let entries = plan
        .files
        .iter()
        .map(|file| {
            let mut on_disk = live.get(&file.path).and_then(|e| e.on_disk);
            if let (Some(on_disk), true) = (&mut on_disk, file.base.is_some()) {
                on_disk.shared = false;
            }
            Entry { path: PathKey::clone(&file.path), base: file.base, on_disk }
        })
        .filter(|e| e.base.is_some() || e.on_disk.is_some())
        .collect();
    manifest.entries = std::sync::Arc::new(entries);
    manifest
}

pub(crate) fn mount_prefix(inner: &Inner, mount: usize) -> String {
    match inner.mounts()[mount].at.as_str() {
        "" => String::new(),
        at => format!("{at}/"),
    }
}

/// A redo log: files that must change together are written to `redo/`, listed in the journal, and renamed.
pub(crate) struct Redo<'a> {
    inner: &'a Inner,
    dir: std::os::fd::OwnedFd,
    files: Vec<String>,
}

impl<'a> Redo<'a> {
    pub(crate) fn new(inner: &'a Inner) -> Result<Redo<'a>> {
        let path = inner.state_dir.join(REDO);
        fs_at::remove_all_at(&inner.state_fd, REDO.as_bytes()).at("remove", &path)?;
        fs_at::ensure_dir_at(&inner.state_fd, REDO.as_bytes(), 0o700).at("create", &path)?;
        let dir = fs_at::open_dir_at(&inner.state_fd, REDO.as_bytes()).at("open", &path)?;
        Ok(Redo { inner, dir, files: Vec::new() })
    }

    /// `path` is relative to the root.
    pub(crate) fn add(&mut self, path: String, data: &[u8]) -> Result<()> {
        let name = self.files.len().to_string();
        let ownership = &self.inner.settings.ownership;
        let at = self.inner.state_dir.join(REDO).join(&name);
        fs_at::write_atomic_at(&self.dir, name.as_bytes(), data, 0o666 & !ownership.umask, true).at("write", &at)?;
        gitdir::set_owner(&self.dir, name.as_bytes(), ownership).at("set the owner of", &at)?;
        self.files.push(path);
        Ok(())
    }

    pub(crate) fn commit(self) -> Result<()> {
        fault::point("flip.prepared");
        let path = self.inner.state_dir.join("journal");
        let journal = self.inner.write_journal(&Journal::Metadata { files: self.files.clone() })?;
        rustix::fs::fdatasync(journal).at("sync", &path)?;
        fault::point("flip.journal");
        self.inner.redo(&self.files)
    }
}

impl Inner {
    /// Renames the files that are left in `redo/` to their paths. Idempotent.
    pub(crate) fn redo(&self, files: &[String]) -> Result<()> {
        for (i, target) in files.iter().enumerate() {
            let from = format!("{REDO}/{i}");
            let at = self.root.join(target);
            if fs_at::try_lstat_at(&self.state_fd, from.as_bytes()).at("examine", &at)?.is_none() {
                continue;
            }
            if let Some(parent) = at.parent() {
                std::fs::create_dir_all(parent).at("create", parent)?;
            }
            std::fs::rename(self.state_dir.join(&from), &at).at("replace", &at)?;
            fault::point("flip.renamed");
        }
        self.clear_journal(false)?;
        fault::point("flip.journal-cleared");
        fs_at::remove_all_at(&self.state_fd, REDO.as_bytes()).at("remove", &self.state_dir.join(REDO))
    }

    /// Caches the manifests of the live tree under its new id, with the present stat data of the indexes. An
    /// index with conflicts is read every time.
    pub(crate) fn cache_live(&self, id: String, mut manifests: Vec<Manifest>, conflicts: &[bool]) -> Result<()> {
        for (i, manifest) in manifests.iter_mut().enumerate().filter(|(i, _)| !conflicts[*i]) {
            let path = self.root.join(&self.mounts()[i].at).join(".git/index");
            manifest.index_stat =
                fs_at::try_lstat_at(&self.parent_fd, std::os::unix::ffi::OsStrExt::as_bytes(path.as_os_str()))
                    .at("examine", &path)?;
        }
        let live = CachedTree { id, manifests };
        self.write_manifests(&live)?;
        let spare = Tree::open_id(self);
        self.prune_manifests(&[&live.id, spare.as_deref().unwrap_or("none")])?;
        self.cache().live = Some(live);
        Ok(())
    }

    /// Encodes the index of the live tree, for operations that change the tree in place.
    pub(crate) fn plain_index(
        manifest: &Manifest,
        branch: &super::tree::LocalBranch,
        conflicts: &[(Vec<u8>, [Option<super::manifest::Leaf>; 3])],
    ) -> Vec<u8> {
        let mut overlay: std::collections::BTreeMap<PathKey, (Option<super::manifest::Leaf>, bool)> =
            branch.diff.iter().map(|(p, leaf)| (PathKey::clone(p), (*leaf, false))).collect();
        overlay.extend(manifest.staged.iter().map(|s| (PathKey::clone(&s.path), (s.leaf, s.intent_to_add))));
        encode_index(manifest, &overlay, conflicts)
    }
}

use super::tree::Tree;

impl Tree {
    /// The id of the spare tree, if there is one.
    fn open_id(inner: &Inner) -> Option<String> {
        Tree::open(&inner.spare_path(), inner.mounts()).ok()?.id().ok().flatten()
    }
}
