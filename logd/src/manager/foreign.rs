//! Spares the text of other programs that use the names of `logfile`, such as a syslog server that still runs.
//!
//! ```text
//! DIR/.NAME.cut    all that the manager has truncated from DIR/NAME, as plain text
//! ```
//! Non-goal: two programs that write one file at the same instant.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::files::FileError;
use super::record::{self, Status};
use super::time_index;

/// True if a file has text, and no manager has written to it. Former releases kept no record, but the times of lines.
pub(super) fn has_begun(root: &Path, path: &Path) -> bool {
    let has_text = std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0);
    has_text && record::status_at(root, path) != Status::Recorded && !time_index::index_path(path).exists()
}

/// Saves what follows `length`, before a truncation. Uncommitted lines cannot be distinguished from those that another
/// program has appended. After an error, the caller must not truncate the file.
pub(super) fn save_tail(path: &Path, length: u64) -> Result<(), FileError> {
    let saved = tail_path(path);
    if let Err(source) = append_tail(path, length, &saved) {
        return Err(FileError { action: "save uncommitted text in", path: saved, source });
    }
    tracing::warn!(path = %saved.display(), "saved the text behind the last commit");
    Ok(())
}

pub(super) fn tail_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.cut"))
}

fn append_tail(path: &Path, length: u64, saved: &Path) -> io::Result<()> {
    let mut input = File::open(path)?;
    input.seek(SeekFrom::Start(length))?;
    let mode = input.metadata()?.mode() & 0o666;
    // The directory may belong to another user.
    let mut output =
        OpenOptions::new().append(true).create(true).mode(mode).custom_flags(libc::O_NOFOLLOW).open(saved)?;
    let before = output.metadata()?.len();
    if let Err(error) = io::copy(&mut input, &mut output).and_then(|_| output.sync_data()) {
        // The next attempt copies the whole tail again.
        let _ = output.set_len(before);
        return Err(error);
    }
    let Some(dir) = saved.parent() else { return Ok(()) };
    File::open(dir)?.sync_all()
}
