//! Shows a check the files that are about to be installed, at their real paths.
//!
//! Runs in the check's own mount namespace, so no other process sees any of it, and nothing remains. An
//! overlay is mounted on each directory and the files are installed into it, by the same code as later. So
//! the check reads what will be live, with the files that exist only on this machine. Where the kernel has no
//! overlay for a directory, a copy of it in memory takes its place.
//!
//! An overlay ends at the mounts below its directory, which stay the real ones. So each mount on which a file
//! changes needs an overlay of its own.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{self, FileType, Mode, OFlags};

use super::access::{self, AccessError, Ownership};
use super::change::{Changer, Side, is_within};
use super::journal::{Journal, JournalError};
use super::mounts;
use ec_client::selinux::Label;

const RUNTIME: &str = "/run";

#[derive(Debug, thiserror::Error)]
pub(crate) enum PreviewError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("there are no files to install in {0}")]
    Missing(String),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("the check cannot see what will be in {directory}")]
    Mount { directory: String, source: io::Error },
}

/// What becomes of a directory that no overlay can cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Otherwise {
    /// A copy in memory takes its place.
    Copy,
    /// Nothing. Mounts below it that cannot be shown again are hidden, and its sockets stay connected.
    Leave,
}

/// Shows the files of the journal to this process and its children. `scratch` is an empty directory.
pub(crate) fn show(journal: &Path, scratch: &Path) -> Result<(), PreviewError> {
    mount_scratch(scratch)?;
    install(journal, scratch, &[])
}

/// Covers `/run`, so that no file remains which this process and its children create there. Sockets stay connected.
/// `borrowed` is any directory, which is hidden until this returns.
pub(crate) fn cover_runtime_directory(borrowed: &Path) -> Result<(), PreviewError> {
    let failed = |source: io::Error| PreviewError::Mount { directory: RUNTIME.to_owned(), source };
    mount_scratch(borrowed)?;
    cover(RUNTIME, borrowed, Otherwise::Leave).map_err(failed)?;
    // The overlay keeps its own reference to the memory.
    umount2(borrowed, MntFlags::MNT_DETACH).map_err(|error| failed(error.into()))
}

/// Mounts a directory in memory for what covers others.
pub(super) fn mount_scratch(scratch: &Path) -> Result<(), PreviewError> {
    let mounted = mount(Some("tmpfs"), scratch, Some("tmpfs"), MsFlags::empty(), Some("mode=0755"));
    let at = |source: io::Error| PreviewError::Mount { directory: scratch.display().to_string(), source };
    mounted.map_err(|error| at(error.into()))
}

/// Covers the directories in which the journal changes something, unless one of the overlays `covered` has them,
/// and changes them.
pub(super) fn install(journal: &Path, scratch: &Path, covered: &[&str]) -> Result<(), PreviewError> {
    let journal = Journal::load_copy(journal)?.ok_or_else(|| PreviewError::Missing(journal.display().to_string()))?;
    let mount_points = mounts::all().map_err(AccessError::io("read", mounts::TABLE))?;
    let mut roots = mount_roots(&journal)?;
    roots.extend(changed_mounts_within(&roots, &mount_points, &journal)?);
    roots.retain(|root| mount_of(root, &mount_points).is_none_or(|mount| !covered.contains(&mount)));
    for (number, root) in roots.iter().enumerate() {
        let own = scratch.join(number.to_string());
        let failed = |source: io::Error| PreviewError::Mount { directory: root.clone(), source };
        std::fs::create_dir(&own).map_err(failed)?;
        cover(root, &own, Otherwise::Copy).map_err(failed)?;
    }
    let mut single = journal;
    // What no other process sees need not change at once.
    single.plan.whole.clear();
    Ok(Changer::new(&single, None, Ownership::IfPossible).bring_to(Side::New)?)
}

/// The outermost existing directories in which something changes.
fn mount_roots(journal: &Journal) -> Result<BTreeSet<String>, PreviewError> {
    let mut roots: BTreeSet<String> = BTreeSet::new();
    for directory in &journal.plan.roots {
        let mut root = directory.as_str();
        while access::directory(root)?.is_none() {
            root = access::split(root).0;
        }
        if root.is_empty() {
            let source = io::Error::other("the directory above it does not exist");
            return Err(PreviewError::Mount { directory: directory.to_string(), source });
        }
        roots.insert(root.to_owned());
    }
    let all = roots.clone();
    roots.retain(|root| !all.iter().any(|other| other != root && is_within(root, other)));
    Ok(roots)
}

/// The mount points in these directories below which a file changes.
fn changed_mounts_within(
    roots: &BTreeSet<String>,
    mount_points: &BTreeSet<String>,
    journal: &Journal,
) -> Result<Vec<String>, PreviewError> {
    let mut changed = Vec::new();
    for mount in mount_points.iter().filter(|mount| roots.iter().any(|root| is_within(mount, root))) {
        let has_change = journal.plan.changes.iter().any(|change| is_within(&change.path, mount));
        // The table also lists mounts that others hide.
        if has_change && access::directory(mount)?.is_some() {
            changed.push(mount.clone());
        }
    }
    Ok(changed)
}

/// The innermost mount point at or above a directory. `None` for the root of all.
fn mount_of<'a>(directory: &str, mount_points: &'a BTreeSet<String>) -> Option<&'a str> {
    mount_points.iter().map(String::as_str).rfind(|mount| is_within(directory, mount))
}

/// Covers a directory with a writable one of the same content. `scratch` is an empty directory in memory. Returns
/// whether it is covered.
pub(super) fn cover(root: &str, scratch: &Path, otherwise: Otherwise) -> io::Result<bool> {
    let none: Option<&str> = None;
    let is_strict = otherwise == Otherwise::Copy;
    // A mount hides those below it, such as /etc/resolv.conf in a container.
    let mut below = mounts::at_or_below(root)?;
    if !is_strict {
        // An overlay has the name of a socket, and not the program behind it.
        below.extend(mounts::sockets_below(root)?);
        below.sort();
        below.dedup();
    }
    let mut inner: Vec<(String, OwnedFd)> = Vec::new();
    for mount in below.into_iter().filter(|mount| mount != root) {
        if !inner.iter().any(|(outer, _)| is_within(&mount, outer)) {
            match fs::open(mount.as_str(), OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
                Ok(opened) => inner.push((mount, opened)),
                Err(error) if is_strict => return Err(error.into()),
                Err(_) => {}
            }
        }
    }
    let live = opened(root)?;
    let [upper, work, copy] = ["upper", "work", "copy"].map(|name| scratch.join(name));
    for directory in [&upper, &work, &copy] {
        std::fs::create_dir(directory)?;
    }
    let (upper, work) = (fs_open(&upper)?, fs_open(&work)?);
    // Names of directories may have characters that separate options.
    let options = format!("lowerdir={},upperdir={},workdir={}", path_of(&live), path_of(&upper), path_of(&work));
    like(&live, &upper)?;
    let target = path_of(&live);
    let overlay = mount(Some("overlay"), target.as_str(), Some("overlay"), MsFlags::empty(), Some(options.as_str()));
    if overlay.is_err() {
        if !is_strict {
            return Ok(false);
        }
        let copied = fs_open(&copy)?;
        copy_tree(&live, &copied)?;
        mount(Some(&copy), target.as_str(), none, MsFlags::MS_BIND, none)?;
    }
    for (path, opened) in inner {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        let shown = mount(Some(path_of(&opened).as_str()), path.as_str(), none, flags, none);
        if is_strict {
            shown?;
        }
    }
    Ok(true)
}

fn opened(root: &str) -> io::Result<OwnedFd> {
    access::directory(root).map_err(io::Error::other)?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn fs_open(path: &Path) -> io::Result<OwnedFd> {
    Ok(fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

fn path_of(opened: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", opened.as_raw_fd())
}

/// Gives a file or directory the mode of another one, and as far as possible its owner and label.
fn like(model: &OwnedFd, made: &OwnedFd) -> io::Result<()> {
    let stat = fs::fstat(model)?;
    access::own(made, stat.st_uid, stat.st_gid, Ownership::IfPossible)?;
    copy_label(model, made);
    Ok(fs::fchmod(made, Mode::from_raw_mode(stat.st_mode & 0o7777))?)
}

/// With the label of a directory in memory, SELinux would keep a confined check out.
fn copy_label(model: &OwnedFd, made: &OwnedFd) {
    if let Some(label) = Label::of(model) {
        let _ = label.apply(made);
    }
}

/// Copies files, links and directories.
fn copy_tree(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    // First, because links inherit it.
    copy_label(from, to);
    for (name, kind) in access::entries(from)? {
        match kind {
            FileType::Directory => {
                fs::mkdirat(to, &name, Mode::RWXU)?;
                copy_tree(&open_at(from, &name, OFlags::DIRECTORY)?, &open_at(to, &name, OFlags::DIRECTORY)?)?;
            }
            FileType::RegularFile => copy_file(from, to, &name)?,
            FileType::Symlink => fs::symlinkat(fs::readlinkat(from, &name, Vec::new())?, to, &name)?,
            // No configuration.
            _ => {}
        }
    }
    like(from, to)
}

fn copy_file(from: &OwnedFd, to: &OwnedFd, name: &OsStr) -> io::Result<()> {
    let source = open_at(from, name, OFlags::NONBLOCK)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let target = fs::openat(to, name, flags, Mode::RUSR | Mode::WUSR)?;
    like(&source, &target)?;
    io::copy(&mut std::fs::File::from(source), &mut std::fs::File::from(target)).map(drop)
}

fn open_at(above: &OwnedFd, name: &OsStr, more: OFlags) -> io::Result<OwnedFd> {
    Ok(fs::openat(above, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | more, Mode::empty())?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// What takes the place of a directory that no overlay can cover.
    #[test]
    fn copies_have_contents_links_and_modes() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        std::fs::create_dir_all(from.join("sub")).unwrap();
        std::fs::create_dir(&to).unwrap();
        std::fs::write(from.join("sub/file"), "text").unwrap();
        std::fs::set_permissions(from.join("sub/file"), std::fs::Permissions::from_mode(0o640)).unwrap();
        symlink("sub/file", from.join("link")).unwrap();
        copy_tree(&fs_open(&from).unwrap(), &fs_open(&to).unwrap()).unwrap();
        assert_eq!(std::fs::read_to_string(to.join("link")).unwrap(), "text");
        assert_eq!(std::fs::read_link(to.join("link")).unwrap(), Path::new("sub/file"));
        assert_eq!(to.join("sub/file").metadata().unwrap().permissions().mode() & 0o777, 0o640);
    }
}
