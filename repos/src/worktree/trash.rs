//! Defers the removal of replaced files until the update is complete.
//!
//! Freeing a file's blocks can take milliseconds (a file system that is mounted with `discard` and has no
//! journal notifies the disk at once), and the update would have to wait. So an update only renames the files
//! that it replaces to `trash/`, and removes them when it is done. After a crash, recovery removes them.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{self, AtFlags};

use super::error::{At, Result};
use super::fs_at;
use super::inner::Inner;

pub(crate) struct Trash {
    dir: Option<OwnedFd>,
}

const TRASH: &str = "trash";

impl Trash {
    /// The directory, for temporary files that recovery must remove.
    pub(crate) fn dir(&self) -> std::io::Result<BorrowedFd<'_>> {
        self.dir.as_ref().map(AsFd::as_fd).ok_or_else(|| std::io::Error::other("the trash cannot be created"))
    }

    /// Moves a file to the trash. The caller must have compared it with the manifest. If renaming fails, it
    /// is removed at once.
    pub(crate) fn take(&self, dir: impl AsFd, name: &[u8]) -> std::io::Result<()> {
        let renamed = self.dir.as_ref().map(|trash| fs::renameat(&dir, name, trash, fs_at::unique_id()));
        match renamed {
            Some(Ok(())) => Ok(()),
            _ => Ok(fs::unlinkat(dir, name, AtFlags::empty())?),
        }
    }
}

impl Inner {
    pub(crate) fn trash(&self) -> Trash {
        let dir = fs_at::ensure_dir_at(&self.state_fd, TRASH.as_bytes(), 0o700)
            .and_then(|()| fs_at::open_dir_at(&self.state_fd, TRASH.as_bytes()));
        Trash { dir: dir.ok() }
    }

    /// Removes the files. The directory stays for the next update.
    pub(crate) fn empty_trash(&self) -> Result<()> {
        let Some(dir) = self.trash().dir else { return Ok(()) };
        let path = self.state_dir.join(TRASH);
        for (name, _) in fs_at::list(&dir).at("list", &path)? {
            fs_at::remove_all_at(&dir, &name).at("remove", &path)?;
        }
        Ok(())
    }
}
