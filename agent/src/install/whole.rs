//! Exchanges a directory at once, for services that read it at any time and must not see half of an update.
//!
//! A second directory is built beside the live one and swapped with it in one system call. Other files of the
//! directory are in both as the same files, by hard links, so nothing about them changes. Until the update
//! has ended, the displaced directory is kept for the way back. A marker in the new one tells the two apart
//! after a crash.
//!
//! overlayfs cannot rename a directory of its lower layer, as in the image of a container. Such a directory is first
//! replaced by an equal one of the upper layer. That happens once, and the directory is incomplete meanwhile.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use super::access::{self, AccessError, FileState, Kind, Ownership};
use super::change::{Changer, Side, is_within};
use crate::fault;

const MARKER: &str = ".eccluster-new";

/// The directory beside `root`: the next one before the exchange, the displaced one after it.
fn beside(root: &str) -> String {
    let (above, name) = access::split(root);
    format!("{above}/{}", access::temporary_name(name))
}

fn marker(directory: &str) -> String {
    format!("{directory}/{MARKER}")
}

/// Brings the directory `root` to one side. Idempotent.
pub(super) fn exchange(changer: &Changer<'_>, root: &str, side: Side) -> Result<(), AccessError> {
    let other = beside(root);
    finish_lift(root)?;
    let is_new = access::state(&marker(root))?.is_some();
    match (side, is_new) {
        (Side::New, true) | (Side::Old, false) => {}
        (Side::New, false) => {
            remove_tree(&other)?;
            build(changer, root, &other)?;
            match swap(root, &other) {
                Err(AccessError::Io { source, .. }) if source.kind() == io::ErrorKind::CrossesDevices => {
                    lift(root)?;
                    swap(root, &other)?;
                }
                swapped => swapped?,
            }
            fault::point("agent.installing");
            carry_late(changer, &other, root, Side::New)?;
        }
        (Side::Old, true) => {
            carry_late(changer, root, &other, Side::Old)?;
            swap(root, &other)?;
            fault::point("agent.installing");
        }
    }
    if side == Side::Old {
        // An agent that was killed when the update ended may have left new files without the marker.
        changer.change(side, &|path| is_within(path, root), &str::to_owned)?;
        remove_tree(&other)?;
    }
    Ok(())
}

/// Removes the displaced directory once the update has ended. Idempotent.
pub(super) fn finish(root: &str) -> Result<(), AccessError> {
    remove_tree(&beside(root))?;
    access::remove(&marker(root))
}

/// Makes a directory with the files of the live one.
fn copy(root: &str, copy: &str) -> Result<(), AccessError> {
    let failed = |error: io::Error| AccessError::io("copy", root)(error);
    let (above, name) = access::split(copy);
    let live = open(root)?;
    let made = make_like(&live, &open(above)?, OsStr::new(name)).map_err(failed)?;
    carry(&live, &made, b"", &BTreeSet::new(), Empty::Keep).map_err(failed)
}

/// The complete copy that is about to take the place of a directory of a lower layer.
fn lifted(root: &str) -> String {
    format!("{}.lifted", beside(root))
}

/// Replaces a directory of overlayfs's lower layer by one that can be renamed.
fn lift(root: &str) -> Result<(), AccessError> {
    let unfinished = format!("{}.lifting", beside(root));
    remove_tree(&unfinished)?;
    copy(root, &unfinished)?;
    // Only names are new. overlayfs itself syncs the data that it copies up for a link, and reports write errors.
    fs::syncfs(open(&unfinished)?).map_err(AccessError::io("sync", root))?;
    rename(&unfinished, &lifted(root), RenameFlags::empty())?;
    finish_lift(root)
}

/// Puts the complete copy in place, if there is one. Idempotent.
fn finish_lift(root: &str) -> Result<(), AccessError> {
    if access::directory(&lifted(root))?.is_none() {
        return Ok(());
    }
    remove_tree(root)?;
    fault::point("agent.installing");
    rename(&lifted(root), root, RenameFlags::empty())
}

/// Builds the next directory: the files of the live one, then the changes.
fn build(changer: &Changer<'_>, root: &str, next: &str) -> Result<(), AccessError> {
    copy(root, next)?;
    let marked = FileState {
        uid: nix::unistd::geteuid().as_raw(),
        gid: nix::unistd::getegid().as_raw(),
        kind: Kind::File { sha256: access::hash(b""), mode: 0o600 },
    };
    access::put(&marker(next), &marked, b"", Ownership::IfPossible, None)?;
    fault::point("agent.installing");
    let place_of = |path: &str| format!("{next}{}", &path[root.len()..]);
    changer.change(Side::New, &|path| is_within(path, root), &place_of)?;
    // After a power loss the marker alone says that all is there.
    let changes = changer.journal.plan.changes.iter().filter(|change| is_within(&change.path, root));
    changes.map(|change| place_of(&change.path)).try_for_each(|place| access::sync(&place))
}

fn open(path: &str) -> Result<OwnedFd, AccessError> {
    let directory = access::directory(path)?.ok_or_else(|| AccessError::io("open", path)(Errno::NOENT))?;
    access::readable(directory).map_err(AccessError::io("open", path))
}

fn swap(a: &str, b: &str) -> Result<(), AccessError> {
    rename(a, b, RenameFlags::EXCHANGE)
}

/// Both are in one directory.
fn rename(a: &str, b: &str, flags: RenameFlags) -> Result<(), AccessError> {
    let above = open(access::split(a).0)?;
    let (a_name, b_name) = (access::split(a).1, access::split(b).1);
    fs::renameat_with(&above, a_name, &above, b_name, flags).map_err(AccessError::io("exchange", a))?;
    fs::fsync(&above).map_err(AccessError::io("sync", a))
}

/// Takes over what was written to the displaced directory after its files were copied.
fn carry_late(changer: &Changer<'_>, from: &str, to: &str, side: Side) -> Result<(), AccessError> {
    let root = if side == Side::New { to } else { from };
    let changes = changer.journal.plan.changes.iter().filter(|change| is_within(&change.path, root));
    let mut own = BTreeSet::new();
    for change in changes {
        let inner = &change.path[root.len()..];
        own.insert(inner.as_bytes().to_vec());
        let left = if side == Side::New { &change.before } else { &change.after };
        let place = format!("{from}{inner}");
        // An edit of a file that the update changes.
        if access::state(&place).is_ok_and(|there| there.is_some() && there != *left) {
            changer.save(&change.path, &place)?;
        }
    }
    carry(&open(from)?, &open(to)?, b"", &own, Empty::Remove).map_err(AccessError::io("copy", root))
}

/// What becomes of directories that get no file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Empty {
    Keep,
    Remove,
}

/// Links the files of one directory into another one, where they are missing or others. `except` are paths
/// that begin with a slash; `path` is that of the directory.
fn carry(from: &OwnedFd, to: &OwnedFd, path: &[u8], except: &BTreeSet<Vec<u8>>, empty: Empty) -> io::Result<()> {
    for (name, kind) in access::entries(from)? {
        let inner = [path, b"/", name.as_bytes()].concat();
        if except.contains(&inner) || name == MARKER {
            continue;
        }
        if kind != FileType::Directory {
            link(from, to, &name)?;
            continue;
        }
        let directory = open_at(from, &name)?;
        let (target, is_made) = match open_at(to, &name) {
            Ok(target) => (target, false),
            Err(Errno::NOENT) => (make_like(&directory, to, &name)?, true),
            Err(error) => return Err(error.into()),
        };
        carry(&directory, &target, &inner, except, empty)?;
        if is_made && empty == Empty::Remove {
            let _ = fs::unlinkat(to, &name, AtFlags::REMOVEDIR);
        }
    }
    Ok(())
}

fn open_at(above: &OwnedFd, name: &OsStr) -> rustix::io::Result<OwnedFd> {
    fs::openat(above, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Gives a file, link, pipe or socket the same name in another directory.
fn link(from: &OwnedFd, to: &OwnedFd, name: &OsStr) -> io::Result<()> {
    let file = fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
    match fs::statat(to, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(there) if (there.st_dev, there.st_ino) == (file.st_dev, file.st_ino) => return Ok(()),
        Ok(_) => {
            let temporary = access::temporary_name(&name.to_string_lossy());
            let _ = fs::unlinkat(to, temporary.as_str(), AtFlags::empty());
            fs::linkat(from, name, to, temporary.as_str(), AtFlags::empty())?;
            fs::renameat(to, temporary.as_str(), to, name)?;
        }
        Err(Errno::NOENT) => fs::linkat(from, name, to, name, AtFlags::empty())?,
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Creates a directory with the owner, the mode and the access control list of another one.
fn make_like(model: &OwnedFd, above: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    fs::mkdirat(above, name, Mode::RWXU)?;
    let made = open_at(above, name)?;
    let stat = fs::fstat(model)?;
    access::own(&made, stat.st_uid, stat.st_gid, Ownership::Required)?;
    access::copy_attributes(model, &made);
    fs::fchmod(&made, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    Ok(made)
}

/// Removes a directory with everything in it. Idempotent.
fn remove_tree(path: &str) -> Result<(), AccessError> {
    let (above, name) = access::split(path);
    let Some(above) = access::directory(above)? else { return Ok(()) };
    remove_all(&above, OsStr::new(name)).map_err(AccessError::io("remove", path))
}

fn remove_all(above: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match fs::unlinkat(above, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(error) => return Err(error.into()),
    }
    let directory = open_at(above, name)?;
    for (inner, _) in access::entries(&directory)? {
        remove_all(&directory, &inner)?;
    }
    Ok(fs::unlinkat(above, name, AtFlags::REMOVEDIR)?)
}
