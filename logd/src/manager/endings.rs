//! Which journals were delivered to their end when their daemon stopped. The replacement of such a journal is no loss.
//!
//! ```text
//! STATE/ended/UUID    an empty file; removed when the journal is read again, or is replaced
//! ```
//! Nothing is synced: a lost file causes only a needless finding.
//!
//! Non-goal: a journal that was written again, and lost before this manager reached it. Only searches name that.

use std::io;
use std::path::{Path, PathBuf};

use logd_journal::Uuid;

const DIRECTORY: &str = "ended";

/// Records that the manager has committed all lines of a journal.
pub(super) fn record(state: &Path, journal: [u8; 16]) -> io::Result<()> {
    std::fs::create_dir_all(state.join(DIRECTORY))?;
    std::fs::write(path_of(state, journal), "")
}

/// Removes the record of a journal. Returns true if there was one.
pub(super) fn take(state: &Path, journal: [u8; 16]) -> bool {
    std::fs::remove_file(path_of(state, journal)).is_ok()
}

fn path_of(state: &Path, journal: [u8; 16]) -> PathBuf {
    state.join(DIRECTORY).join(Uuid(journal).to_string())
}
