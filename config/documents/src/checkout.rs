//! A working copy, read as the tree that it was made from.
//!
//! Invariants: no symbolic link is followed, so a program that runs as root reads nothing but the working
//! copy. Links are listed without content, as in a git tree.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;
use std::{fs, io};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat, readlinkat};
use nix::sys::stat::{Mode, SFlag, fstat};

use super::files::{FileKind, Files, FilesError};

/// The files below a directory, without `.git`.
#[derive(Debug, Clone)]
pub struct Checkout {
    root: PathBuf,
}

impl Checkout {
    /// The directory must exist once files are read; it may be behind a link itself.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Opens what is at the path, a link included; `None` if nothing is, or if a link leads there.
    fn open(&self, path: &str, flags: OFlag) -> nix::Result<Option<OwnedFd>> {
        let entered = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let mut directory = open(&self.root, entered, Mode::empty())?;
        let (parents, name) = path.rsplit_once('/').unwrap_or(("", path));
        let found = (|| {
            for parent in parents.split('/').filter(|part| !part.is_empty()) {
                directory = openat(&directory, parent, entered | OFlag::O_NOFOLLOW, Mode::empty())?;
            }
            openat(&directory, name, flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
        })();
        match found {
            Ok(file) => Ok(Some(file)),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn walk(&self, directory: &str, found: &mut Vec<String>) -> Result<(), FilesError> {
        let failed = |error: io::Error| FilesError::new(directory, error);
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY;
        let opened = if directory.is_empty() {
            open(&self.root, flags | OFlag::O_CLOEXEC, Mode::empty()).map(Some)
        } else {
            self.open(directory, flags)
        };
        let Some(opened) = opened.map_err(|error| failed(error.into()))? else { return Ok(()) };
        let opened = nix::dir::Dir::from_fd(opened).map_err(|error| failed(error.into()))?;
        let mut directories = Vec::new();
        for entry in opened {
            let entry = entry.map_err(|error| failed(error.into()))?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            if matches!(name, "." | ".." | ".git") {
                continue;
            }
            let path = if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") };
            // Some file systems do not say what an entry is.
            let is_directory = match entry.file_type() {
                Some(kind) => kind == nix::dir::Type::Directory,
                None => fs::symlink_metadata(self.root.join(&path)).is_ok_and(|metadata| metadata.is_dir()),
            };
            if is_directory { directories.push(path) } else { found.push(path) }
        }
        directories.iter().try_for_each(|directory| self.walk(directory, found))
    }
}

impl Files for Checkout {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        let read = || {
            // Opening a pipe must not wait for its writer.
            let Some(file) = self.open(path, OFlag::O_RDONLY | OFlag::O_NONBLOCK)? else { return Ok(None) };
            let mut file = fs::File::from(file);
            if !file.metadata()?.is_file() {
                return Ok(None);
            }
            let mut data = Vec::new();
            io::Read::read_to_end(&mut file, &mut data)?;
            Ok(Some(data))
        };
        read().map_err(|error: io::Error| FilesError::new(path, error))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let mut found = Vec::new();
        self.walk(directory.trim_end_matches('/'), &mut found)?;
        found.sort();
        Ok(found)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        let kind = || {
            let Some(file) = self.open(path, OFlag::O_PATH)? else { return Ok(None) };
            let mode = fstat(&file)?.st_mode;
            Ok(match SFlag::from_bits_truncate(mode & SFlag::S_IFMT.bits()) {
                SFlag::S_IFREG => Some(FileKind::File { executable: mode & 0o100 != 0 }),
                SFlag::S_IFLNK => Some(FileKind::Link(readlinkat(&file, OsStr::from_bytes(b""))?.into_vec())),
                _ => None,
            })
        };
        kind().map_err(|error: nix::Error| FilesError::new(path, error))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn links_are_listed_and_never_followed() {
        let dir = tempfile::tempdir().unwrap();
        let outside = dir.path().join("outside");
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("default/app")).unwrap();
        fs::create_dir_all(root.join(".git")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("secret"), "secret").unwrap();
        fs::write(root.join("default/app/run"), "text").unwrap();
        fs::set_permissions(root.join("default/app/run"), fs::Permissions::from_mode(0o755)).unwrap();
        symlink(outside.join("secret"), root.join("default/link")).unwrap();
        symlink(&outside, root.join("n1")).unwrap();
        symlink(&root, dir.path().join("entry")).unwrap();

        let files = Checkout::new(dir.path().join("entry"));
        assert_eq!(files.list("").unwrap(), ["default/app/run", "default/link", "n1"]);
        assert_eq!(files.list("n1").unwrap(), [] as [&str; 0]);
        assert_eq!(files.read("default/app/run").unwrap().unwrap(), b"text");
        for absent in ["default/link", "n1/secret", "n1", "default", "default/none", "default/app/run/x"] {
            assert_eq!(files.read(absent).unwrap(), None, "{absent}");
        }
        assert_eq!(files.kind("default/app/run").unwrap(), Some(FileKind::File { executable: true }));
        let link = FileKind::Link(outside.join("secret").into_os_string().into_vec());
        assert_eq!(files.kind("default/link").unwrap(), Some(link));
        for absent in ["default", "n1/secret", "none"] {
            assert_eq!(files.kind(absent).unwrap(), None, "{absent}");
        }
    }
}
