//! Who may read a working copy.
//!
//! Every copy of a file is below one of two directories: the root, or the state directory. So the permissions of these two
//! decide, and the files keep their modes. An update gives the spare tree the permissions of the root.
//!
//! Non-goal: a process that is inside an open working copy keeps its directory when the working copy is closed.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{self, Gid, Mode, Stat};

use super::error::{At, Result};
use super::fs_at;
use super::inner::{Inner, SPARE};
use super::types::StageOptions;

const GROUP_ALL: u32 = 0o070;
const GROUP_READ: u32 = 0o050;
const OTHERS_ALL: u32 = 0o007;

/// Who may read a closed working copy, beside root and its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    OwnerOnly,
    Group(u32),
}

/// Whether all users may enter the root and the state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    Open,
    /// One of the two is closed.
    Partial,
    Closed,
}

impl Inner {
    pub(crate) fn exposure(&self) -> Result<Exposure> {
        let root = fs::fstat(self.open_root()?).at("examine", &self.root)?;
        let state = fs::fstat(&self.state_fd).at("examine", &self.state_dir)?;
        Ok(match (is_open(root.st_mode), is_open(state.st_mode)) {
            (true, true) => Exposure::Open,
            (false, false) => Exposure::Closed,
            _ => Exposure::Partial,
        })
    }

    pub(crate) fn close(&self, readers: Readers) -> Result<()> {
        // Most calls change nothing, and need not wait for the lock.
        let root = fs::fstat(self.open_root()?).at("examine", &self.root)?;
        let state = fs::fstat(&self.state_fd).at("examine", &self.state_dir)?;
        if is_closed_for(&root, readers) && is_closed_for(&state, readers) {
            return Ok(());
        }
        let _lock = self.lock(StageOptions::default().lock_wait)?;
        close_directory(&self.state_fd, readers).at("close", &self.state_dir)?;
        // A recovery may exchange the trees without an update.
        match fs_at::open_dir_at(&self.state_fd, SPARE.as_bytes()) {
            Err(error) if fs_at::is_absent(&error) => {}
            opened => opened.and_then(|spare| close_directory(&spare, readers)).at("close", &self.spare_path())?,
        }
        close_directory(&self.open_root()?, readers).at("close", &self.root)
    }

    fn open_root(&self) -> Result<OwnedFd> {
        fs_at::open_dir_at(&self.parent_fd, &self.name).at("open", &self.root)
    }
}

/// Idempotent.
pub(crate) fn close_directory(directory: &OwnedFd, readers: Readers) -> io::Result<()> {
    let stat = fs::fstat(directory)?;
    if is_closed_for(&stat, readers) {
        return Ok(());
    }
    let private = stat.st_mode & 0o7777 & !(GROUP_ALL | OTHERS_ALL);
    let closed = match readers {
        Readers::OwnerOnly => private,
        Readers::Group(gid) => match fs::fchown(directory, None, Some(Gid::from_raw(gid))) {
            Ok(()) => private | GROUP_READ,
            // A user namespace may not map the group.
            Err(error) => {
                tracing::warn!(%error, gid, "the group cannot be set, so only the owner can read the working copy");
                private
            }
        },
    };
    Ok(fs::fchmod(directory, Mode::from_raw_mode(closed))?)
}

fn is_closed_for(directory: &Stat, readers: Readers) -> bool {
    if is_open(directory.st_mode) {
        return false;
    }
    // A group other than that of this process was chosen on purpose, and stays.
    if directory.st_gid != nix::unistd::getegid().as_raw() {
        return true;
    }
    match readers {
        Readers::OwnerOnly => directory.st_mode & GROUP_ALL == 0,
        Readers::Group(gid) => directory.st_gid == gid,
    }
}

fn is_open(mode: u32) -> bool {
    mode & OTHERS_ALL != 0
}
