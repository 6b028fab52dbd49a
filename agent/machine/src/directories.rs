//! The directories that services declare.
//!
//! Invariant: no link is followed, and only the directory itself changes. Its owner may have put anything below it.

use std::io;
use std::os::fd::OwnedFd;

use agent_core::Permissions;
use config_documents::schema::prerequisites::Directory;
use rustix::fs::{Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use super::Obstacle;
use ec_client::ownership;
use ec_client::selinux::{self, Class};

/// That of the directories above it, and of one without `mode`.
const DEFAULT_MODE: u32 = 0o755;
const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Creates a directory, or gives an existing one the declared owner and mode.
pub fn provide(directory: &Directory) -> Result<(), Obstacle> {
    let failed = |why: &dyn std::fmt::Display| Obstacle::refused(format!("{}: {why}", directory.path));
    let owner = directory.owner.as_deref().map(ownership::parse_owner).transpose().map_err(|error| failed(&error))?;
    let owner = owner.unwrap_or_default();
    let mode = directory.mode.map(|mode| mode.0);
    let opened = open_or_create(&directory.path, mode.unwrap_or(DEFAULT_MODE)).map_err(|error| failed(&error))?;
    set_permissions(&opened, owner.uid, owner.gid, mode).map_err(|error| failed(&error))
}

/// An empty directory of root may come from a package, or be a mount point.
pub fn is_in_use(path: &str) -> bool {
    let mut entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    permissions(path).is_some_and(|found| found.uid != 0) || entries.any(|entry| entry.file_name() != "lost+found")
}

pub fn permissions(path: &str) -> Option<Permissions> {
    let stat = rustix::fs::fstat(open(path).ok()?).ok()?;
    Some(Permissions { uid: stat.st_uid, gid: stat.st_gid, mode: stat.st_mode & 0o7777 })
}

/// Does nothing where there is no directory.
pub fn reset(path: &str, Permissions { uid, gid, mode }: Permissions) -> Result<(), Obstacle> {
    let Ok(directory) = open(path) else { return Ok(()) };
    set_permissions(&directory, Some(uid), Some(gid), Some(mode))
        .map_err(|error| Obstacle::refused(format!("{path}: {error}")))
}

fn open(path: &str) -> Result<OwnedFd, Errno> {
    let root = rustix::fs::open("/", FLAGS, Mode::empty())?;
    path.split('/').skip(1).try_fold(root, |directory, name| rustix::fs::openat(&directory, name, FLAGS, Mode::empty()))
}

fn set_permissions(directory: &OwnedFd, uid: Option<u32>, gid: Option<u32>, mode: Option<u32>) -> io::Result<()> {
    let present = rustix::fs::fstat(directory)?;
    if uid.is_some_and(|uid| uid != present.st_uid) || gid.is_some_and(|gid| gid != present.st_gid) {
        rustix::fs::fchown(directory, uid.map(Uid::from_raw), gid.map(Gid::from_raw))?;
    }
    if let Some(mode) = mode.filter(|mode| *mode != present.st_mode & 0o7777) {
        rustix::fs::fchmod(directory, Mode::from_raw_mode(mode))?;
    }
    Ok(())
}

pub fn open_or_create(path: &str, mode: u32) -> io::Result<OwnedFd> {
    let mut directory = rustix::fs::open("/", FLAGS, Mode::empty())?;
    let mut reached = String::new();
    for name in path.split('/').skip(1) {
        reached = format!("{reached}/{name}");
        directory = match rustix::fs::openat(&directory, name, FLAGS, Mode::empty()) {
            Ok(existing) => existing,
            Err(Errno::NOENT) => {
                rustix::fs::mkdirat(&directory, name, Mode::RWXU)?;
                let new = rustix::fs::openat(&directory, name, FLAGS, Mode::empty())?;
                rustix::fs::fchmod(&new, Mode::from_raw_mode(if reached == path { mode } else { DEFAULT_MODE }))?;
                label(&new, &reached)?;
                new
            }
            Err(Errno::LOOP | Errno::NOTDIR) => return Err(io::Error::other(format!("{reached} is a link or a file"))),
            Err(error) => return Err(error.into()),
        };
    }
    Ok(directory)
}

fn label(directory: &OwnedFd, path: &str) -> io::Result<()> {
    if selinux::is_enabled()
        && let Some(Some(label)) = selinux::labels_of(Class::Directory, &[path])?.pop()
    {
        label.apply(directory)?;
    }
    Ok(())
}
