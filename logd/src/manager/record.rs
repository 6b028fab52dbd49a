//! The record of the files that managers have written. No other file is compressed, indexed or removed.
//!
//! ```text
//! ROOT/.own/DIR/.NAME.own    the path at which ROOT/DIR/NAME was recorded, or `kept` if the operator refused that
//! ROOT/DIR/.NAME.own         the same, of a manager that may write only to directories below the root
//! ```
//! Each file has its own entry, so managers that share a root need no lock. Former releases skip the entries, whose
//! names are hidden. The record is not in `.logd`, which the operator deletes in a copy of the archive. Only the path
//! below the root is compared: an archive may move, but a copy of a directory within the archive is not recorded.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use config_documents::schema::logd::PathPattern;
use ec_daemon::os::files::{FileError, create_dirs};

use super::catalog::{AggregatedFile, COMPRESSED_EXTENSIONS, with_extension};
use crate::path::root;

pub(super) const DIRECTORY: &str = ".own";
const KEPT: &[u8] = b"kept";

/// What the record says about a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Recorded,
    Kept,
    Unrecorded,
}

/// The permissions of new entries, and of their directories.
#[derive(Debug, Clone, Copy)]
pub(super) struct Modes {
    pub file: u32,
    pub dir: u32,
}

pub(super) fn status(pattern: &PathPattern, file: &AggregatedFile) -> Status {
    status_at(&root(pattern), file.plain_name())
}

/// The same by a file's name before compression.
pub(super) fn status_at(root: &Path, path: &Path) -> Status {
    let entry = std::fs::read(entry_in(root, path)).or_else(|_| std::fs::read(entry_beside(path)));
    let Ok(entry) = entry else { return Status::Unrecorded };
    if entry == KEPT {
        return Status::Kept;
    }
    match path.strip_prefix(root) {
        Ok(relative) if Path::new(OsStr::from_bytes(&entry)).ends_with(relative) => Status::Recorded,
        _ => Status::Unrecorded,
    }
}

pub(super) fn has(pattern: &PathPattern, file: &AggregatedFile) -> bool {
    status(pattern, file) == Status::Recorded
}

/// Records a file by its name before compression. Returns the path of the entry, which is not synced.
pub(super) fn add(root: &Path, path: &Path, modes: Modes) -> io::Result<PathBuf> {
    enter(root, path, path.as_os_str().as_bytes(), modes)
}

/// The same for a file that is to be left alone.
pub(super) fn keep(root: &Path, path: &Path, modes: Modes) -> io::Result<PathBuf> {
    enter(root, path, KEPT, modes)
}

/// Records a file durably.
pub(super) fn add_synced(root: &Path, path: &Path, modes: Modes) -> io::Result<()> {
    let entry = add(root, path, modes)?;
    OpenOptions::new().write(true).open(&entry)?.sync_data()?;
    File::open(entry.parent().unwrap_or(root))?.sync_all()
}

pub(super) fn remove(root: &Path, path: &Path) {
    for entry in [entry_in(root, path), entry_beside(path)] {
        let _ = std::fs::remove_file(entry);
    }
}

/// Removes the entries of files that are gone, so that another file with such a name is not taken for the manager's.
/// The files and directories in `skipped` are not checked. Entries from `before` on stay: an entry precedes its file.
pub(super) fn prune(root: &Path, skipped: &HashSet<&Path>, before: SystemTime) {
    let entries = root.join(DIRECTORY);
    if !entries.is_symlink() {
        prune_directory(&entries, root, skipped, before);
    }
}

fn prune_directory(entries: &Path, files: &Path, skipped: &HashSet<&Path>, before: SystemTime) {
    if skipped.contains(files) {
        return;
    }
    for entry in std::fs::read_dir(entries).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            prune_directory(&path, &files.join(&name), skipped, before);
            if is_older(&path, before) {
                // This fails unless the directory is empty.
                let _ = std::fs::remove_dir(&path);
            }
        } else if let Some(name) = name_of_file(&name) {
            let file = files.join(name);
            if !skipped.contains(file.as_path()) && is_gone(&file) && is_older(&path, before) {
                let _ = std::fs::remove_file(&path);
            }
        }
    }
}

/// The plain name is checked first, because compression removes it last.
fn is_gone(file: &Path) -> bool {
    let mut extensions = std::iter::once("").chain(COMPRESSED_EXTENSIONS);
    extensions.all(|extension| matches!(with_extension(file, extension).try_exists(), Ok(false)))
}

fn is_older(path: &Path, time: SystemTime) -> bool {
    std::fs::metadata(path).and_then(|found| found.modified()).is_ok_and(|modified| modified < time)
}

fn name_of_file(entry: &OsStr) -> Option<&str> {
    entry.to_str()?.strip_circumfix('.', ".own")
}

fn entry_in(root: &Path, path: &Path) -> PathBuf {
    entry_beside(&root.join(DIRECTORY).join(path.trim_prefix(root)))
}

fn entry_beside(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.own"))
}

fn enter(root: &Path, path: &Path, content: &[u8], modes: Modes) -> io::Result<PathBuf> {
    match write(entry_in(root, path), content, modes) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
            write(entry_beside(path), content, modes)
        }
        written => written,
    }
}

fn write(entry: PathBuf, content: &[u8], modes: Modes) -> io::Result<PathBuf> {
    if let Some(dir) = entry.parent() {
        create_dirs(dir, modes.dir).map_err(FileError::into_source)?;
    }
    let mut options = OpenOptions::new();
    // The directory may belong to another user.
    options.write(true).create(true).truncate(true).mode(modes.file).custom_flags(libc::O_NOFOLLOW);
    options.open(&entry)?.write_all(content)?;
    Ok(entry)
}
