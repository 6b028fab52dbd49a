//! Paths that stay inside a directory, even if that directory is replaced by a link.
//!
//! The directory above `to` often belongs to the service's user, who must not be able to redirect what root writes
//! or deletes.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// An open directory.
pub(super) struct Anchor {
    pub(super) directory: File,
}

impl Anchor {
    /// Fails if `path` is a link.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self { directory: rustix::fs::open(path, flags, Mode::empty())?.into() })
    }

    /// Fails if any part of this absolute path is a link.
    pub(super) fn open_from_root(path: &Path) -> io::Result<Self> {
        let mut anchor = Self::open(Path::new("/"))?;
        for name in path.iter().skip(1) {
            anchor = Self::open(&anchor.join(name))?;
        }
        Ok(anchor)
    }

    /// The path is valid as long as `self` lives.
    pub(super) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.directory.as_raw_fd())).join(name)
    }
}
