//! The agent's files that `eccluster leave` reads or writes while no agent runs.

use std::path::{Path, PathBuf};

use ec_daemon::os::files::{self, FileError};

/// In the data directory: the journal of an installation that has begun.
pub const BEGUN: &str = "install.journal";
/// In the working copy of a node that has left. It has the extension that the directory gets when it makes way.
pub const LEFT_MARK: &str = ".eccluster-left";

/// Whether the agent with this data directory has stopped in the middle of an installation.
pub fn is_interrupted(data: &Path) -> bool {
    exists_with_spare(&data.join(BEGUN))
}

/// Whether a file in the agent's data directory or its copy exists.
pub fn exists_with_spare(path: &Path) -> bool {
    path.exists() || spare_of(path).exists()
}

/// Marks a working copy, if it exists, as that of a node which has left.
pub fn mark_left(root: &Path, label: &str) -> Result<(), FileError> {
    if root.exists() { files::write_atomic(&root.join(LEFT_MARK), label.as_bytes(), 0o644) } else { Ok(()) }
}

/// Returns the path of the copy that the agent keeps of a file in its data directory.
pub fn spare_of(path: &Path) -> PathBuf {
    path.with_extension("spare").with_added_extension(path.extension().unwrap_or_default())
}
