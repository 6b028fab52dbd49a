//! The record of the files that managers have written. No other file is compressed, indexed or removed.
//!
//! ```text
//! DIR/.NAME.own    the path at which NAME was recorded, or `kept` if the operator has decided against that
//! ```
//! Each file has its entry beside it. So the record is copied, mounted and restored with any part of an archive, and
//! managers that share a directory need no lock for it. Only the path below the archive's root is compared: an archive
//! may move, but a copy of a directory within the archive is not recorded.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cluster_documents::schema::logd::PathPattern;

use super::catalog::AggregatedFile;
use crate::path::root;

const KEPT: &[u8] = b"kept";

/// What the record says about a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Recorded,
    Kept,
    Unrecorded,
}

pub(super) fn status(pattern: &PathPattern, file: &AggregatedFile) -> Status {
    let Ok(entry) = std::fs::read(entry_path(file.plain_name())) else { return Status::Unrecorded };
    if entry == KEPT {
        return Status::Kept;
    }
    match file.plain_name().strip_prefix(root(pattern)) {
        Ok(relative) if Path::new(OsStr::from_bytes(&entry)).ends_with(relative) => Status::Recorded,
        _ => Status::Unrecorded,
    }
}

pub(super) fn has(pattern: &PathPattern, file: &AggregatedFile) -> bool {
    status(pattern, file) == Status::Recorded
}

/// Records a file by its name before compression. Returns the entry, which is not synced.
pub(super) fn add(path: &Path, mode: u32) -> io::Result<File> {
    write(path, path.as_os_str().as_bytes(), mode)
}

/// The same for a file that is to be left alone.
pub(super) fn keep(path: &Path, mode: u32) -> io::Result<File> {
    write(path, KEPT, mode)
}

pub(super) fn entry_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.own"))
}

fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    // The directory may belong to another user.
    options.write(true).create(true).truncate(true).mode(mode).custom_flags(libc::O_NOFOLLOW);
    let mut entry = options.open(entry_path(path))?;
    entry.write_all(content)?;
    Ok(entry)
}
