//! Reads and replaces files of the machine.
//!
//! The agent runs as root, in directories that the user of a service may change at any time. So a path is
//! walked name by name from the root, and a link on the way is an error. No file is written, and no owner or
//! mode changed, in place: another name of the same file may be elsewhere. A file is replaced by a new one.
//!
//! Paths are absolute, without `.`, `..` and empty names.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use agent_core::MachinePath;
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::fault;
use ec_client::selinux::Label;

/// The largest file that is read, far above those of repositories. The user of a service could make one that
/// does not fit into memory.
const MAX_BYTES: u64 = 1 << 30;
/// Before Linux 6.13, the times of files advance only with the kernel's timer. This is twice its longest period.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// A file or link as far as the agent manages it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct FileState {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    #[serde(flatten)]
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    File {
        /// In hexadecimal.
        sha256: String,
        mode: u32,
    },
    /// A symbolic link.
    Link { target: String },
}

impl FileState {
    /// True if both mean the same at this path. A relative link may have an absolute one's target.
    pub(crate) fn is_same(&self, other: &FileState, path: &str) -> bool {
        match (&self.kind, &other.kind) {
            (Kind::Link { target }, Kind::Link { target: other_target }) => {
                (self.uid, self.gid) == (other.uid, other.gid) && leads_to_same(path, target, other_target)
            }
            _ => self == other,
        }
    }
}

/// True if a link at this path would lead to the same path with either target. Other links on the way are not
/// considered.
pub(crate) fn leads_to_same(path: &str, target: &str, other: &str) -> bool {
    let resolved = |target: &str| {
        let above = if target.starts_with('/') { "" } else { split(path).0 };
        let mut names: Vec<String> = Vec::new();
        for name in above.split('/').chain(target.split('/')) {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                name => names.push(name.to_owned()),
            }
        }
        names
    };
    target == other || resolved(target) == resolved(other)
}

/// What shows that a file was touched, without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    inode: u64,
    size: i64,
    /// Changes with everything that is done to the file.
    changed: (i64, i64),
}

impl Stamp {
    /// True if a write after `now` could leave the same stamp. git calls such an index entry racy.
    pub(crate) fn is_racy(&self, now: SystemTime) -> bool {
        let (seconds, nanoseconds) = self.changed;
        let changed = Duration::new(seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0));
        now.duration_since(UNIX_EPOCH).unwrap_or_default() < changed + CLOCK_TICK
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("{path} is a link to {target}, and the agent follows no links")]
    Link { path: String, target: String },
    #[error("{path} is {found}")]
    Kind { path: String, found: &'static str },
    #[error("cannot {action} {path}")]
    Io { action: &'static str, path: String, source: io::Error },
}

impl AccessError {
    pub(crate) fn io<E: Into<io::Error>>(action: &'static str, path: &str) -> impl FnOnce(E) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source: source.into() }
    }

    /// True if a link or something else is where a directory or file is expected.
    pub(crate) fn is_obstacle(&self) -> bool {
        !matches!(self, Self::Io { .. })
    }
}

pub(crate) fn hash(data: &[u8]) -> String {
    hex::encode(Sha256::digest(data))
}

/// Splits a path into its parent directory and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The name under which a new file or directory is prepared beside `name`. It is always the same, so that the
/// one which a killed agent has left is found.
pub(crate) fn temporary_name(name: &str) -> String {
    format!(".eccluster-{}", &hash(name.as_bytes())[..16])
}

/// Opens a directory, for use in other calls; `None` if it does not exist.
pub(crate) fn directory(path: &str) -> Result<Option<OwnedFd>, AccessError> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = fs::open("/", flags, Mode::empty()).map_err(AccessError::io("open", "/"))?;
    let mut end = 0;
    for name in path.split('/').filter(|name| !name.is_empty()) {
        end += 1 + name.len();
        match fs::openat(&directory, name, flags, Mode::empty()) {
            Ok(inner) => directory = inner,
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::NOTDIR | Errno::LOOP) => return Err(not_a_directory(&directory, name, &path[..end])),
            Err(error) => return Err(AccessError::io("open", &path[..end])(error)),
        }
    }
    Ok(Some(directory))
}

/// The directory for reading and syncing, which a descriptor of [`directory`] does not allow.
pub(crate) fn readable(directory: impl AsFd) -> rustix::io::Result<OwnedFd> {
    fs::openat(directory, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

fn not_a_directory(parent: &OwnedFd, name: &str, path: &str) -> AccessError {
    match fs::readlinkat(parent, name, Vec::new()) {
        Ok(target) => AccessError::Link { path: path.to_owned(), target: target.to_string_lossy().into_owned() },
        Err(_) => AccessError::Kind { path: path.to_owned(), found: "not a directory" },
    }
}

/// The parent directory, which must exist, and the name in it.
fn parent(path: &str) -> Result<(OwnedFd, &str), AccessError> {
    let (above, name) = split(path);
    let directory = directory(above)?.ok_or_else(|| AccessError::io("open", above)(Errno::NOENT))?;
    Ok((directory, name))
}

fn stat(path: &str) -> Result<Option<(OwnedFd, &str, Stat)>, AccessError> {
    let (above, name) = split(path);
    let Some(directory) = directory(above)? else { return Ok(None) };
    match fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some((directory, name, stat))),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(AccessError::io("read", path)(error)),
    }
}

pub(crate) fn stamp(path: &str) -> Result<Option<Stamp>, AccessError> {
    let stamp_of = |(_, _, stat): (OwnedFd, &str, Stat)| Stamp {
        inode: stat.st_ino,
        size: stat.st_size,
        changed: (stat.st_ctime, i64::try_from(stat.st_ctime_nsec).unwrap_or(0)),
    };
    Ok(stat(path)?.map(stamp_of))
}

/// Whether `chattr +i` or `+a` keeps even root from replacing this file, or the files in this directory.
pub(crate) fn is_immutable(path: &str) -> bool {
    let found = fs::statx(fs::CWD, path, AtFlags::SYMLINK_NOFOLLOW, fs::StatxFlags::empty());
    found.is_ok_and(|found| {
        found.stx_attributes.intersects(fs::StatxAttributes::IMMUTABLE | fs::StatxAttributes::APPEND)
    })
}

/// The state of a file or link; `None` if there is none.
pub(crate) fn state(path: &str) -> Result<Option<FileState>, AccessError> {
    Ok(read(path)?.map(|(state, _)| state))
}

/// The state of a file or link with its content, which is empty for a link; `None` if there is none.
pub(crate) fn read(path: &str) -> Result<Option<(FileState, Vec<u8>)>, AccessError> {
    let Some((directory, name, stat)) = stat(path)? else { return Ok(None) };
    let failed = |error: io::Error| AccessError::io("read", path)(error);
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => {}
        FileType::Symlink => {
            let target = fs::readlinkat(&directory, name, Vec::new()).map_err(|error| failed(error.into()))?;
            let target = target.into_string().map_err(|_| AccessError::Kind {
                path: path.to_owned(),
                found: "a link with a target that is not UTF-8",
            })?;
            let state = FileState { uid: stat.st_uid, gid: stat.st_gid, kind: Kind::Link { target } };
            return Ok(Some((state, Vec::new())));
        }
        FileType::Directory => return Err(AccessError::Kind { path: path.to_owned(), found: "a directory" }),
        _ => return Err(AccessError::Kind { path: path.to_owned(), found: "neither a file nor a link" }),
    }
    // Opening must not wait if the file has become a pipe.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match fs::openat(&directory, name, flags, Mode::empty()) {
        Ok(file) => file,
        Err(Errno::NOENT) => return Ok(None),
        Err(error) => return Err(failed(error.into())),
    };
    // Of the opened file: another one may have replaced the first.
    let stat = fs::fstat(&file).map_err(|error| failed(error.into()))?;
    if u64::try_from(stat.st_size).is_ok_and(|size| size > MAX_BYTES) {
        return Err(AccessError::Kind { path: path.to_owned(), found: "larger than 1 GiB" });
    }
    let mut data = Vec::new();
    std::fs::File::from(file).take(MAX_BYTES).read_to_end(&mut data).map_err(failed)?;
    let kind = Kind::File { sha256: hash(&data), mode: stat.st_mode & 0o7777 };
    Ok(Some((FileState { uid: stat.st_uid, gid: stat.st_gid, kind }, data)))
}

/// Whether a file must get its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    Required,
    /// Inside a namespace without the other users.
    IfPossible,
}

/// Creates or replaces a file or link atomically. It is durable after [`sync`].
pub(crate) fn put(
    path: &str,
    state: &FileState,
    data: &[u8],
    ownership: Ownership,
    label: Option<&Label>,
) -> Result<(), AccessError> {
    let (directory, name) = parent(path)?;
    let temporary = temporary_name(name);
    let _ = fs::unlinkat(&directory, temporary.as_str(), AtFlags::empty());
    let written = match &state.kind {
        Kind::File { mode, .. } => create(&directory, name, &temporary, state, *mode, data, ownership),
        Kind::Link { target } => link(&directory, &temporary, state, target, ownership),
    };
    let written = written.map(|made| set_label(&made, label, path));
    fault::point("agent.installing");
    let renamed =
        written.and_then(|()| fs::renameat(&directory, temporary.as_str(), &directory, name).map_err(io::Error::from));
    if renamed.is_err() {
        let _ = fs::unlinkat(&directory, temporary.as_str(), AtFlags::empty());
    }
    renamed.map_err(AccessError::io("write", path))
}

/// Creates the file that is about to replace `name`.
fn create(
    directory: &OwnedFd,
    name: &str,
    temporary: &str,
    state: &FileState,
    mode: u32,
    data: &[u8],
    ownership: Ownership,
) -> io::Result<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = std::fs::File::from(fs::openat(directory, temporary, flags, Mode::RUSR | Mode::WUSR)?);
    file.write_all(data)?;
    own(&file, state.uid, state.gid, ownership)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if let Ok(replaced) = fs::openat(directory, name, flags, Mode::empty()) {
        copy_attributes(&replaced, &file);
    }
    // After the owner: changing that removes some bits.
    fs::fchmod(&file, Mode::from_raw_mode(mode))?;
    Ok(file.into())
}

fn link(directory: &OwnedFd, name: &str, state: &FileState, target: &str, ownership: Ownership) -> io::Result<OwnedFd> {
    fs::symlinkat(target, directory, name)?;
    let made = fs::openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let stat = fs::fstat(&made)?;
    // The directory's user may have replaced it with another name of a file.
    if FileType::from_raw_mode(stat.st_mode) != FileType::Symlink {
        return Err(io::Error::other("another process has replaced the new link"));
    }
    if (stat.st_uid, stat.st_gid) == (state.uid, state.gid) {
        return Ok(made);
    }
    let (uid, gid) = (Uid::from_raw(state.uid), Gid::from_raw(state.gid));
    let owned = fs::chownat(&made, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH);
    if ownership == Ownership::Required {
        owned?;
    }
    Ok(made)
}

/// A failure is only logged: some file systems have one label for all their files.
fn set_label(made: &OwnedFd, label: Option<&Label>, path: &str) {
    if let Some(label) = label
        && let Err(error) = label.apply(made)
        && error.kind() != io::ErrorKind::Unsupported
    {
        tracing::warn!(path, %error, "a file cannot get the label of the SELinux policy");
    }
}

pub(crate) fn own(file: impl AsFd, uid: u32, gid: u32, ownership: Ownership) -> io::Result<()> {
    let file = file.as_fd();
    let stat = fs::fstat(file)?;
    if (stat.st_uid, stat.st_gid) == (uid, gid) {
        return Ok(());
    }
    let owned = fs::fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
    if ownership == Ownership::Required { Ok(owned?) } else { Ok(()) }
}

/// Copies access control lists and the label of SELinux, as far as the file system has them. Other attributes
/// are privileges of a program, which its next version must not inherit.
pub(super) fn copy_attributes(model: impl AsFd, made: impl AsFd) {
    const NAMES: [&str; 3] = ["system.posix_acl_access", "system.posix_acl_default", "security.selinux"];
    let mut value = [0_u8; 4096];
    for name in NAMES {
        if let Ok(length) = fs::fgetxattr(&model, name, &mut value) {
            let _ = fs::fsetxattr(&made, name, &value[..length], XattrFlags::empty());
        }
    }
}

/// Removes a file or link. Idempotent.
pub(crate) fn remove(path: &str) -> Result<(), AccessError> {
    let Some((directory, name, _)) = stat(path)? else { return Ok(()) };
    match fs::unlinkat(&directory, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(AccessError::io("remove", path)(error)),
    }
}

/// Removes what a killed agent has prepared for this path.
pub(crate) fn remove_temporary(path: &str) -> Result<(), AccessError> {
    let (above, name) = split(path);
    remove(&format!("{above}/{}", temporary_name(name)))
}

/// Makes the file's content, or its absence, durable.
pub(crate) fn sync(path: &str) -> Result<(), AccessError> {
    let failed = |error: Errno| AccessError::io("sync", path)(error);
    let directory = match directory(split(path).0) {
        Ok(Some(directory)) => directory,
        // A file has taken the place of its directory.
        Err(error) if error.is_obstacle() => return Ok(()),
        missing => return missing.map(drop),
    };
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    // A link has no content of its own.
    if let Ok(file) = fs::openat(&directory, split(path).1, flags, Mode::empty()) {
        fs::fsync(&file).map_err(failed)?;
    }
    readable(&directory).and_then(fs::fsync).map_err(failed)
}

/// The owner and mode of a directory that the agent creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewDirectory {
    pub(crate) path: MachinePath,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u32,
}

/// Creates a directory, unless it exists. An empty one gets owner, mode and label in any case, because an agent
/// that was killed may not have come to that.
pub(crate) fn make_directory(
    new: &NewDirectory,
    ownership: Ownership,
    label: Option<&Label>,
) -> Result<(), AccessError> {
    let (above, name) = parent(&new.path)?;
    let failed = |error: io::Error| AccessError::io("create", &new.path)(error);
    match fs::mkdirat(&above, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(failed(error.into())),
    }
    // An error for anything else that exists.
    let Some(made) = directory(&new.path)? else { return Err(failed(io::ErrorKind::NotFound.into())) };
    let made = readable(made).map_err(|error| failed(error.into()))?;
    if !entries(&made).map_err(failed)?.is_empty() {
        return Ok(());
    }
    own(&made, new.uid, new.gid, ownership).map_err(failed)?;
    set_label(&made, label, &new.path);
    fs::fchmod(&made, Mode::from_raw_mode(new.mode)).map_err(|error| failed(error.into()))
}

/// Removes a directory if it is empty. Returns false if it is not.
pub(crate) fn remove_directory(path: &str) -> Result<bool, AccessError> {
    let Some((directory, name, _)) = stat(path)? else { return Ok(true) };
    match fs::unlinkat(&directory, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR | Errno::BUSY) => Ok(false),
        Err(error) => Err(AccessError::io("remove", path)(error)),
    }
}

/// The names in a directory with their types, sorted.
pub(crate) fn entries(directory: impl AsFd) -> io::Result<Vec<(OsString, FileType)>> {
    let directory = readable(directory)?;
    let mut entries = Vec::new();
    for entry in fs::Dir::read_from(&directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_bytes() == b"." || name.to_bytes() == b".." {
            continue;
        }
        // Some file systems do not say what an entry is.
        let kind = match entry.file_type() {
            FileType::Unknown => {
                FileType::from_raw_mode(fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode)
            }
            kind => kind,
        };
        entries.push((OsString::from_vec(name.to_bytes().to_vec()), kind));
    }
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use super::*;

    fn file(data: &[u8], mode: u32) -> FileState {
        let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        FileState { uid, gid, kind: Kind::File { sha256: hash(data), mode } }
    }

    #[test]
    fn no_link_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let path = |name: &str| root.join(name).to_str().unwrap().to_owned();
        std::fs::create_dir(root.join("outside")).unwrap();
        std::fs::write(root.join("outside/secret"), "secret").unwrap();
        symlink("outside", root.join("conf")).unwrap();
        symlink("outside/secret", root.join("link")).unwrap();

        let data = b"new";
        for result in [
            state(&path("conf/secret")).map(drop),
            put(&path("conf/secret"), &file(data, 0o644), data, Ownership::Required, None),
            remove(&path("conf/secret")),
            remove_directory(&path("conf/sub")).map(drop),
        ] {
            let error = result.unwrap_err();
            assert!(error.is_obstacle() && error.to_string().contains("conf is a link to outside"), "{error}");
        }
        let linked = state(&path("link")).unwrap().unwrap();
        assert_eq!(linked.kind, Kind::Link { target: "outside/secret".into() });
        // The link itself is replaced.
        put(&path("link"), &file(data, 0o640), data, Ownership::Required, None).unwrap();
        assert_eq!(state(&path("link")).unwrap(), Some(file(data, 0o640)));
        assert_eq!(std::fs::read(root.join("outside/secret")).unwrap(), b"secret");
    }

    #[test]
    fn other_names_of_a_replaced_file_stay() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let path = root.join("file").to_str().unwrap().to_owned();
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        std::fs::hard_link(&path, root.join("other")).unwrap();
        // Even if only the mode changes.
        put(&path, &file(b"old", 0o644), b"old", Ownership::Required, None).unwrap();
        assert_eq!(root.join("other").metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(read(&path).unwrap(), Some((file(b"old", 0o644), b"old".to_vec())));
        assert_eq!(entries(directory(root.to_str().unwrap()).unwrap().unwrap()).unwrap().len(), 2);
    }

    #[test]
    fn links_are_compared_by_what_they_lead_to() {
        let path = "/etc/nginx/sites-enabled/a";
        assert!(leads_to_same(path, "/etc/nginx/sites-available/a", "../sites-available/a"));
        assert!(leads_to_same(path, "b", "/etc/nginx/sites-enabled/./b"));
        assert!(!leads_to_same(path, "b", "/etc/nginx/b"));
    }

    #[test]
    fn missing_and_unexpected_things_are_told_apart() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap().to_str().unwrap().to_owned();
        std::fs::create_dir(format!("{root}/sub")).unwrap();
        std::fs::write(format!("{root}/file"), "").unwrap();
        assert_eq!(state(&format!("{root}/none")).unwrap(), None);
        assert_eq!(state(&format!("{root}/none/file")).unwrap(), None);
        assert!(state(&format!("{root}/sub")).unwrap_err().to_string().ends_with("sub is a directory"));
        std::fs::File::create(format!("{root}/sparse")).unwrap().set_len(MAX_BYTES + 1).unwrap();
        assert!(state(&format!("{root}/sparse")).unwrap_err().to_string().ends_with("sparse is larger than 1 GiB"));
        assert!(state(&format!("{root}/file/x")).unwrap_err().to_string().ends_with("file is not a directory"));
        assert!(remove_directory(&format!("{root}/none")).unwrap());
        assert!(!remove_directory(&root).unwrap());
    }
}
