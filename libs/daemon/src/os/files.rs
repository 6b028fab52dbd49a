//! Atomic and durable file operations: after a crash or power loss a file has its old or its new content,
//! never a part of it.
//!
//! The order is always the same: write a temporary file in the same directory, fsync it, rename it over the
//! target, fsync the directory. A failed fsync is final: the kernel may have dropped the dirty pages and
//! report success for the next fsync. Code whose state others rely on therefore has to
//! refuse all further writes after the first failure.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ec_wire::text::encoding;

/// A file operation failed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot {action} {path}")]
    Io {
        /// Such as `rename`.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl FileError {
    pub(super) fn io<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| Self::Io { action, path: path.into(), source }
    }

    /// The same error with the path that the caller knows, instead of a temporary one.
    fn about(self, path: &Path) -> Self {
        let Self::Io { action, source, .. } = self;
        Self::Io { action, path: path.into(), source }
    }

    /// The cause alone, for a caller that names the path itself.
    pub fn into_source(self) -> io::Error {
        let Self::Io { source, .. } = self;
        source
    }
}

/// Atomically replaces `path` with `bytes`. The file has exactly `mode`, independent of the umask.
///
/// A symbolic link at `path` is replaced, not followed: callers that write through a link must resolve it
/// first.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    let temporary = temporary_name(path);
    let written = write_new(&temporary, bytes, mode).map_err(|error| error.about(path));
    let result = written.and_then(|()| rename(&temporary, path));
    if result.is_err() {
        // Best effort: the caller gets the error of the write.
        let _ = fs::remove_file(&temporary);
    }
    result
}

/// Creates a file, which must not exist, with durable content. The directory entry is durable only after
/// [`sync_dir`].
pub fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(FileError::io("create", path))?;
    file.set_permissions(fs::Permissions::from_mode(mode)).map_err(FileError::io("set the mode of", path))?;
    file.write_all(bytes).map_err(FileError::io("write", path))?;
    file.sync_all().map_err(FileError::io("fsync", path))
}

/// Renames durably, within one file system.
pub fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::rename(from, to).map_err(FileError::io("rename into place", to))?;
    sync_dir(parent(to))?;
    if parent(from) != parent(to) {
        sync_dir(parent(from))?;
    }
    Ok(())
}

/// Removes a file durably; succeeds if it does not exist.
pub fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::io("remove", path)(error)),
        _ => sync_dir(parent(path)),
    }
}

/// Atomically and durably sets the target of the symbolic link `link`, which need not exist.
pub fn symlink_atomic(target: &Path, link: &Path) -> Result<(), FileError> {
    let temporary = temporary_name(link);
    std::os::unix::fs::symlink(target, &temporary).map_err(FileError::io("link", &temporary))?;
    rename(&temporary, link).inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Makes the entries of a directory durable: creations, renames and removals.
pub fn sync_dir(dir: &Path) -> Result<(), FileError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(FileError::io("fsync", dir))
}

/// Creates a directory and its missing parents, each with `mode` (masked by the umask), durably.
pub fn create_dirs(dir: &Path, mode: u32) -> Result<(), FileError> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = parent(dir);
    create_dirs(parent, mode)?;
    match fs::DirBuilder::new().mode(mode).create(dir) {
        Ok(()) => sync_dir(parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        Err(error) => Err(FileError::io("create the directory", dir)(error)),
    }
}

/// Waits for the lock of a file, and holds it until the result is dropped. A new file is for its directory's owner
/// alone: whoever can open it can make others wait.
pub fn lock(path: &Path) -> Result<File, FileError> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600).custom_flags(nix::libc::O_NOFOLLOW);
    let file = options.open(path).map_err(FileError::io("open", path))?;
    give_to_owner_of(parent(path), path)?;
    file.lock().map_err(FileError::io("lock", path))?;
    Ok(file)
}

/// Gives a new entry of a directory to the owner of that directory: root also writes for programs that run as
/// another user.
pub fn give_to_owner_of(dir: &Path, path: &Path) -> Result<(), FileError> {
    use std::os::unix::fs::MetadataExt as _;
    let (owner, found) = match (fs::metadata(dir), fs::symlink_metadata(path)) {
        (Ok(owner), Ok(found)) => (owner, found),
        (Err(error), _) | (_, Err(error)) => return Err(FileError::io("read", path)(error)),
    };
    if owner.uid() == found.uid() || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()))
        .map_err(FileError::io("set the owner of", path))
}

/// Reads a file of at most `limit_bytes`; `None` when it does not exist.
pub fn read_limited(path: &Path, limit_bytes: u64) -> Result<Option<Vec<u8>>, FileError> {
    use std::io::Read as _;
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(FileError::io("open", path)(error)),
    };
    let mut bytes = Vec::new();
    file.take(limit_bytes + 1).read_to_end(&mut bytes).map_err(FileError::io("read", path))?;
    if bytes.len() as u64 > limit_bytes {
        let error = io::Error::new(io::ErrorKind::FileTooLarge, format!("more than {limit_bytes} bytes"));
        return Err(FileError::io("read", path)(error));
    }
    Ok(Some(bytes))
}

/// Reads a text that a person saved, such as a password or a CA: in UTF-8, or in UTF-16 with a byte order mark,
/// with any line ends. The result has plain newlines.
pub fn read_text(path: &Path) -> io::Result<String> {
    decoded(&fs::read(path)?)
}

/// Likewise the first line of a stream, which may stay open behind it.
pub fn read_first_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    if encoding::utf16_of(&bytes).is_some() {
        // There this byte is also a half of other characters.
        input.read_to_end(&mut bytes)?;
    }
    Ok(decoded(&bytes)?.lines().next().unwrap_or_default().to_owned())
}

fn decoded(bytes: &[u8]) -> io::Result<String> {
    encoding::decoded(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}

/// A hidden name in the same directory. It is random because pids are reused (in a container the pid is
/// always the same), and a file left by a killed process must not cause a conflict.
fn temporary_name(path: &Path) -> PathBuf {
    let mut random = [0; 8];
    getrandom::fill(&mut random).expect("the kernel's random source works once the machine is up");
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    parent(path).join(format!(".{name}.{}.tmp", hex::encode(random)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn atomic_write_replaces_content_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        write_atomic(&path, b"one", 0o644).unwrap();
        write_atomic(&path, b"two", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_write_keeps_old_file_and_names_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("target");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("inside"), b"x").unwrap();
        let error = write_atomic(&path, b"new", 0o644).unwrap_err();
        assert!(error.to_string().contains("target"), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "the temporary file is gone");
    }

    #[test]
    fn first_line_is_read_however_it_is_saved() {
        let utf16: Vec<u8> = "\u{feff}huĊsh\r\nmore\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in ["huĊsh\nmore".as_bytes(), "\u{feff}huĊsh\r\n".as_bytes(), "huĊsh".as_bytes(), &utf16] {
            assert_eq!(read_first_line(&mut &saved[..]).unwrap(), "huĊsh", "{saved:?}");
        }
        let mut open = &b"one\ntwo\n"[..];
        read_first_line(&mut open).unwrap();
        assert_eq!(open, b"two\n", "the rest is left");
    }

    #[test]
    fn symlink_is_replaced_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("current");
        symlink_atomic(Path::new("a"), &link).unwrap();
        symlink_atomic(Path::new("b"), &link).unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), Path::new("b"));
    }

    #[test]
    fn read_refuses_file_over_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        assert!(read_limited(&path, 3).unwrap().is_none());
        fs::write(&path, b"abc").unwrap();
        assert_eq!(read_limited(&path, 3).unwrap().unwrap(), b"abc");
        assert!(read_limited(&path, 2).is_err());
    }
}
