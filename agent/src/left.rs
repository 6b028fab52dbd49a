//! The agent's part in `eccluster leave`.
//!
//! The files of the working copy may stay where they are, for example because services read them. They get a mark, by
//! which the agent of a later enrolment knows that it may move them away.

use std::path::Path;

use ec_client::agent_files::LEFT_MARK;
use ec_daemon::os::files::{self, FileError};

/// Renames a marked directory, so that a new working copy can take its place.
pub(crate) fn make_way(root: &Path) -> Result<(), FileError> {
    // In a working copy, a commit could have brought the mark.
    if root.join(".git").exists() {
        return Ok(());
    }
    match std::fs::read_to_string(root.join(LEFT_MARK)) {
        Ok(label) if !label.contains('/') => files::rename(root, &root.with_added_extension(label)),
        _ => Ok(()),
    }
}
