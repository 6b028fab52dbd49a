//! Keeps the files that were replaced or removed while the displaced tree was reinstated.
//!
//! A process may still have such a file open, and write to it. So the files are moved to
//! `replaced/<mount>/<path>`, where they stay until the next update. They form a sparse tree with a manifest of
//! its own, and late edits in it are carried over like those in the spare tree. `<mount>` is the mount's index,
//! because a remount changes its name.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use rustix::fs::{self, RenameFlags};
use rustix::io::Errno;

use super::error::{At, Result};
use super::fault;
use super::fs_at::{self, DirCursor};
use super::gitdir;
use super::inner::{CachedTree, Inner, REPLACED};
use super::manifest::{DiskFile, Entry, Manifest};
use super::tree::{Tree, TreeMount};
use super::types::Settled;

/// A name in an open directory.
pub(crate) type Location<'a> = (BorrowedFd<'a>, &'a [u8]);

impl Inner {
    /// Removes the files of the former update, and creates the directories for those of `manifests`.
    pub(crate) fn reset_replaced(&self, manifests: Vec<Manifest>) -> Result<Tree> {
        let path = self.state_dir.join(REPLACED);
        self.remove_replaced()?;
        self.write_manifests(&CachedTree { id: REPLACED.into(), manifests })?;
        let mut cursor = DirCursor::new(Arc::new(self.state_fd.try_clone().at("open", &self.state_dir)?));
        for index in 0..self.mounts().len() {
            cursor.dir_with(format!("{REPLACED}/{index}").as_bytes(), create_dir).at("create", &path)?;
        }
        self.open_replaced().at("open", &path)
    }

    /// Carries over what was written to the replaced files since the last call.
    pub(crate) fn sweep_replaced(&self) -> Result<Settled> {
        let tree = match self.open_replaced() {
            Err(err) if fs_at::is_absent(&err) => return Ok(Settled::default()),
            other => other.at("open", &self.state_dir.join(REPLACED))?,
        };
        let Some(before) = self.load_manifests(REPLACED)? else {
            // The machine was restarted, so no process has the files open any more.
            self.rescue(&tree, REPLACED, &|_, _| false)?;
            self.remove_replaced()?;
            return Ok(Settled::default());
        };
        let mut manifests = before.clone();
        let settled = self.sweep_tree(&tree, &mut manifests, None, &|_, _| false)?;
        if before.iter().zip(&manifests).any(|(before, now)| before.entries != now.entries) {
            self.write_manifests(&CachedTree { id: REPLACED.into(), manifests })?;
        }
        Ok(settled)
    }

    fn open_replaced(&self) -> io::Result<Tree> {
        let root = fs_at::open_dir_at(&self.state_fd, REPLACED.as_bytes())?;
        let path = self.state_dir.join(REPLACED);
        let mut mounts = Vec::new();
        for (index, mount) in self.mounts().iter().enumerate() {
            let name = index.to_string();
            let dir = Arc::new(fs_at::open_dir_at(&root, name.as_bytes())?);
            mounts.push(TreeMount {
                // There is no `.git`, and a sweep reads none.
                git: Arc::clone(&dir),
                dir,
                path: path.join(name),
                at: mount.at.clone().into_bytes(),
                skip: Vec::new(),
            });
        }
        Ok(Tree { path, mounts })
    }

    fn remove_replaced(&self) -> Result<()> {
        fs_at::remove_all_at(&self.state_fd, REPLACED.as_bytes()).at("remove", &self.state_dir.join(REPLACED))
    }
}

/// The manifest of those files of the displaced tree that are replaced by the versions of `live`.
pub(crate) fn manifest_of(mut paths: Vec<&[u8]>, displaced: &Manifest, live: &Manifest) -> Manifest {
    paths.sort_unstable();
    let mut entries = Vec::new();
    for entry in paths.into_iter().filter_map(|path| displaced.get(path)) {
        let Some(file) = entry.on_disk else { continue };
        // Moving a file changes its ctime. An untracked file is compared by its inode, or it would count as new.
        let is_versioned = entry.base.is_some() || live.base(&entry.path).is_some();
        let file = DiskFile { oid: file.oid.filter(|_| is_versioned), ..file };
        entries.push(Entry { path: Arc::clone(&entry.path), base: file.leaf(), on_disk: Some(file) });
    }
    Manifest { taken_ns: displaced.taken_ns, entries: Arc::new(entries.into_iter().collect()), ..Manifest::default() }
}

/// Moves a file to `path` in `replaced`.
pub(crate) fn keep(replaced: &TreeMount, path: &[u8], (dir, name): Location<'_>) -> io::Result<()> {
    let (parent, kept_name) = fs_at::split(path);
    let mut cursor = replaced.cursor();
    let kept_dir = cursor.dir_with(parent, create_dir)?;
    Ok(fs::renameat_with(dir, name, kept_dir, kept_name, RenameFlags::NOREPLACE)?)
}

/// Puts `new` in the place of `old` atomically, and keeps the former file if there is one.
pub(crate) fn replace(replaced: &TreeMount, path: &[u8], old: Location<'_>, new: Location<'_>) -> io::Result<()> {
    match fs::renameat_with(new.0, new.1, old.0, old.1, RenameFlags::NOREPLACE) {
        Err(Errno::EXIST) => {}
        other => return Ok(other?),
    }
    // The exchange comes last, so that the former file is never in the trash, which recovery empties unread.
    keep(replaced, path, new)?;
    fault::kill_if_requested("reinstate.replacing");
    let mut cursor = replaced.cursor();
    let (kept_dir, kept_name) = cursor.parent(path)?;
    fs_at::exchange(kept_dir, kept_name, old.0, old.1)
}

/// Creates a private directory. It gets the owner of its parent, who must be able to remove it after an update
/// by root.
fn create_dir(parent: BorrowedFd<'_>, name: &[u8], _path: &[u8]) -> io::Result<()> {
    fs_at::ensure_dir_at(parent, name, 0o700)?;
    let owner = fs_at::lstat_at(parent, b".")?;
    let _ = gitdir::chown(parent, name, Some(owner.uid), Some(owner.gid));
    Ok(())
}
