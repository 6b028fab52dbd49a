//! The state of an opened working copy.

use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::bases::CachedBases;
use super::compare::ComparedMount;
use super::error::{At, Result, WorktreeError};
use super::fs_at;
use super::gitdir::{self, MountState};
use super::gitindex::IndexPatcher;
use super::lock::Lock;
use super::manifest::Manifest;
use super::manifest_files::ManifestFiles;
use super::saved::Saved;
use super::tree::{Tree, TreeMount, leaf_of};
use super::types::{Mount, Ownership};
use super::watch::Watch;
use crate::sync::locked;
use crate::{RepoPath, Store};

pub(crate) struct Inner {
    pub root: PathBuf,
    pub parent_fd: OwnedFd,
    /// The last component of `root`.
    pub name: Vec<u8>,
    pub state_dir: PathBuf,
    pub state_fd: OwnedFd,
    pub settings: Settings,
    pub stores: Vec<Store>,
    pub cache: Mutex<Cache>,
    /// Not in `cache`, which an update locks while it writes files.
    pub cached_bases: Mutex<Option<CachedBases>>,
    /// Only set in resident programs.
    pub watch: OnceLock<Watch>,
}

/// The content of `copy.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub version: u32,
    /// The outer one first.
    pub mounts: Vec<Mount>,
    pub ownership: Ownership,
}

/// The version of `copy.json` and of the layout of the state directory.
pub(crate) const VERSION: u32 = 1;

/// Parses the version first, so that files of a newer version are refused as such.
fn read_settings(file: &Path, bytes: &[u8]) -> Result<Settings> {
    #[derive(Deserialize)]
    struct Version {
        version: u32,
    }
    let damaged = |err: serde_json::Error| WorktreeError::Damaged { path: file.to_owned(), reason: err.to_string() };
    match serde_json::from_slice(bytes).map_err(damaged)? {
        Version { version: VERSION } => serde_json::from_slice(bytes).map_err(damaged),
        Version { version } => Err(WorktreeError::Version { path: file.to_owned(), version }),
    }
}

/// The files of both trees at their last scan.
#[derive(Default)]
pub(crate) struct Cache {
    pub live: Option<CachedTree>,
    pub spare: Option<CachedTree>,
    /// The comparison of the two trees per mount; `None` if it was not made, or if they differ in more than
    /// contents.
    pub compared: Option<Vec<ComparedMount>>,
    pub index_patcher: IndexPatcher,
    pub manifest_files: ManifestFiles,
}

#[derive(Clone)]
pub(crate) struct CachedTree {
    pub id: String,
    /// One per mount.
    pub manifests: Vec<Manifest>,
}

pub(crate) const SPARE: &str = "spare";
/// The directory of the files that the last update has replaced, and the id of their manifests.
pub(crate) const REPLACED: &str = "replaced";
/// How often a reader without the lock begins anew. An update interrupts it at most twice.
const READ_ATTEMPTS: usize = 10;
/// Survives the removal of the tree: a new working copy at the same path takes it over.
pub(crate) const SAVED: &str = "saved";

/// `.<name>.eccfg`.
pub(crate) fn state_name(name: &[u8]) -> Vec<u8> {
    [b".", name, b".eccfg"].concat()
}

/// The parent directory of a root, without symbolic links, and its name.
pub(crate) fn locate(root: &Path) -> Result<(PathBuf, Vec<u8>)> {
    let absolute = std::path::absolute(root).at("find", root)?;
    // A path that ends in `..` or `.` has no last component; the directory that it leads to has.
    let absolute = match absolute.components().next_back() {
        Some(std::path::Component::Normal(_)) => absolute,
        _ => absolute.canonicalize().at("find", root)?,
    };
    let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
        return Err(WorktreeError::CannotExchange {
            path: root.to_owned(),
            reason: "it is the root directory".into(),
            hint: "choose a directory below another one".into(),
        });
    };
    Ok((parent.canonicalize().at("find", parent)?, name.as_bytes().to_vec()))
}

pub(crate) fn path_of(dir: &Path, name: &[u8]) -> PathBuf {
    dir.join(std::ffi::OsString::from_vec(name.to_vec()))
}

/// True if the directory does not exist or is empty.
pub(crate) fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

impl Inner {
    /// Opens a working copy without recovery.
    pub(crate) fn open(root: &Path) -> Result<Inner> {
        let (parent, name) = locate(root).map_err(|error| match error {
            // Not even its directory exists, such as /etc/eccluster on a machine without an agent.
            WorktreeError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                WorktreeError::NotAWorkingCopy(root.to_owned())
            }
            other => other,
        })?;
        let root = path_of(&parent, &name);
        let state_dir = path_of(&parent, &state_name(&name));
        let file = state_dir.join("copy.json");
        let bytes = match std::fs::read(&file) {
            Ok(bytes) => bytes,
            Err(err) if fs_at::is_absent(&err) => return Err(WorktreeError::NotAWorkingCopy(root)),
            Err(err) => return Err(err).at("read", &file),
        };
        if !gitdir::exists(&root.join(".git")) {
            // The creation was interrupted, or the tree was removed.
            return Err(WorktreeError::NotAWorkingCopy(root));
        }
        let settings = read_settings(&file, &bytes)?;
        let stores = settings
            .mounts
            .iter()
            .map(|m| Ok(Store::open(&store_path(&state_dir, &m.name))?))
            .collect::<Result<_>>()?;
        Ok(Inner {
            parent_fd: fs_at::open_dir(&parent).at("open", &parent)?,
            state_fd: fs_at::open_dir(&state_dir).at("open", &state_dir)?,
            root,
            name,
            state_dir,
            settings,
            stores,
            cache: Mutex::default(),
            cached_bases: Mutex::default(),
            watch: OnceLock::new(),
        })
    }

    pub(crate) fn cache(&self) -> MutexGuard<'_, Cache> {
        locked(&self.cache)
    }

    pub(crate) fn lock(&self, wait: Duration) -> Result<Lock> {
        Lock::acquire(&self.state_dir.join("lock"), &self.root, wait)
    }

    pub(crate) fn try_lock(&self) -> Result<Option<Lock>> {
        Lock::try_acquire(&self.state_dir.join("lock"))
    }

    pub(crate) fn mounts(&self) -> &[Mount] {
        &self.settings.mounts
    }

    pub(crate) fn mount_index(&self, name: &str) -> Result<usize> {
        self.mounts().iter().position(|m| m.name == name).ok_or_else(|| WorktreeError::NoSuchMount(name.into()))
    }

    pub(crate) fn live(&self) -> Result<Tree> {
        Tree::open(&self.root, self.mounts())
    }

    /// Runs a reader that holds no lock. It is repeated if an update came in between, because that changes the
    /// tree which the reader has opened.
    pub(crate) fn read_unlocked<T>(&self, mut read: impl FnMut() -> Result<T>) -> Result<T> {
        for _ in 1..READ_ATTEMPTS {
            let id = self.live_id()?;
            let result = read();
            if self.live_id()? == id {
                return result;
            }
        }
        read()
    }

    /// Returns the id of the live tree without opening its mounts.
    pub(crate) fn live_id(&self) -> Result<Option<String>> {
        let path = self.root.join(".git/eccfg/tree");
        match fs_at::read_at(rustix::fs::CWD, path.as_os_str().as_bytes()) {
            Ok(data) => Ok(gitdir::parse_tree_id(data)),
            // Opening the tree shows which part of the path is at fault.
            Err(_) => self.live()?.id(),
        }
    }

    pub(crate) fn spare_path(&self) -> PathBuf {
        self.state_dir.join(SPARE)
    }

    pub(crate) fn saved_dir(&self) -> PathBuf {
        self.state_dir.join(SAVED)
    }

    pub(crate) fn with_saved<T>(&self, work: impl FnOnce(Saved<'_>) -> T) -> T {
        work(Saved { dir: &self.saved_dir() })
    }

    /// Converts a path in a mount to one relative to the root.
    pub(crate) fn full_path(&self, mount: usize, path: &[u8]) -> RepoPath {
        let at = self.mounts()[mount].at.as_bytes();
        RepoPath::from_tree(crate::path::join_bytes(at, path))
    }

    pub(crate) fn manifest_name(id: &str, mount: usize) -> String {
        format!("manifest-{id}-{mount}")
    }

    /// The files of `tree` at its last scan: from memory, otherwise from the cache files. If neither matches
    /// the tree, only the base is returned, so that the next scan reads every file.
    pub(crate) fn cached_manifests(
        &self,
        tree: &Tree,
        states: &[MountState],
        cached: Option<&CachedTree>,
    ) -> Result<Vec<Manifest>> {
        let id = tree.id()?.unwrap_or_default();
        let mut manifests = Vec::with_capacity(tree.mounts.len());
        for (i, state) in states.iter().enumerate() {
            let commit = state.base.as_ref().map(|b| b.commit);
            let fits = |m: &Manifest| m.commit == commit;
            let known = match cached.filter(|c| c.id == id).and_then(|c| c.manifests.get(i)).filter(|m| fits(m)) {
                Some(manifest) => Some(manifest.clone()),
                None => self.load_manifest(&id, i)?.filter(fits),
            };
            manifests.push(match known {
                Some(manifest) => manifest,
                None => self.manifest_of_base(i, commit)?,
            });
        }
        Ok(manifests)
    }

    pub(crate) fn load_manifest(&self, id: &str, mount: usize) -> Result<Option<Manifest>> {
        Ok(self.manifest_bytes(id, mount)?.and_then(|bytes| Manifest::from_bytes(&bytes)))
    }

    /// The cache files of a tree; `None` unless all are valid.
    pub(crate) fn load_manifests(&self, id: &str) -> Result<Option<Vec<Manifest>>> {
        (0..self.mounts().len()).map(|mount| self.load_manifest(id, mount)).collect()
    }

    /// The cache files of a tree, even from before the last restart of the machine; `None` unless all are
    /// intact.
    pub(crate) fn old_manifests(&self, id: &str) -> Result<Option<Vec<Manifest>>> {
        let mut manifests = Vec::new();
        for i in 0..self.mounts().len() {
            manifests.push(self.manifest_bytes(id, i)?.and_then(|bytes| Manifest::decode(&bytes)).map(|(_, m)| m));
        }
        Ok(manifests.into_iter().collect())
    }

    fn manifest_bytes(&self, id: &str, mount: usize) -> Result<Option<Vec<u8>>> {
        if id.is_empty() {
            return Ok(None);
        }
        let name = Self::manifest_name(id, mount);
        match fs_at::try_read_at(&self.state_fd, name.as_bytes()) {
            // Another user's working copy can be read, only more slowly.
            Err(err) if err.kind() == std::io::ErrorKind::PermissionDenied => Ok(None),
            other => other.at("read", &self.state_dir.join(&name)),
        }
    }

    fn manifest_of_base(&self, mount: usize, commit: Option<crate::Oid>) -> Result<Manifest> {
        let mut manifest = Manifest { commit, ..Manifest::default() };
        if let Some(commit) = commit {
            let reader = self.stores[mount].reader()?;
            let changes = reader.changes(None, reader.tree_of(commit)?)?;
            let mut entries: Vec<_> = changes
                .into_iter()
                .map(|c| super::manifest::Entry { path: c.path.as_bytes().into(), base: leaf_of(c.new), on_disk: None })
                .collect();
            entries.sort_by(|a, b| a.path.cmp(&b.path));
            manifest.entries = std::sync::Arc::new(entries.into_iter().collect());
        }
        Ok(manifest)
    }

    /// Writes the cache files of a tree. Not synced: a damaged one is detected and rebuilt.
    pub(crate) fn write_manifests(&self, tree: &CachedTree) -> Result<()> {
        self.write_manifests_reusing(tree, None)
    }

    /// Like [`write_manifests`](Self::write_manifests), but may consume the files of `obsolete_id`.
    pub(crate) fn write_manifests_reusing(&self, tree: &CachedTree, obsolete_id: Option<&str>) -> Result<()> {
        for (i, manifest) in tree.manifests.iter().enumerate() {
            let name = Self::manifest_name(&tree.id, i);
            let path = self.state_dir.join(&name);
            let obsolete = obsolete_id.map(|id| Self::manifest_name(id, i));
            self.cache()
                .manifest_files
                .write(&self.state_fd, &name, manifest, obsolete.as_deref())
                .at("write", &path)?;
        }
        Ok(())
    }

    /// Removes the cache files of other trees, and temporary files of dead processes.
    pub(crate) fn prune_manifests(&self, keep: &[&str]) -> Result<()> {
        for (name, _) in fs_at::list(&self.state_fd).at("list", &self.state_dir)? {
            let stale = name.starts_with(b"manifest-")
                && !keep.iter().chain([&REPLACED]).any(|id| name.starts_with(format!("manifest-{id}-").as_bytes()));
            if stale || name.starts_with(b".eccfg-tmp-") {
                fs_at::remove_all_at(&self.state_fd, &name).at("remove", &self.state_dir)?;
            }
        }
        self.cache().manifest_files.forget_removed(&self.state_fd);
        Ok(())
    }

    pub(crate) fn states(&self, tree: &Tree) -> Result<Vec<MountState>> {
        tree.mounts.iter().map(TreeMount::state).collect()
    }
}

pub(crate) fn store_path(state_dir: &Path, repo: &str) -> PathBuf {
    state_dir.join("objects").join(format!("{repo}.git"))
}
