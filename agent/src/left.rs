//! The agent's part in `eccluster leave`.
//!
//! The files of the working copy stay where they are, because services may read them. They get a mark, by which the agent
//! of a later enrolment knows that it may move them away.

use std::path::Path;

use ec_daemon::os::files::{self, FileError};
use ec_wire::spec::Declarations;

use crate::AgentError;
use crate::config::Config;

/// In the former working copy. It has the extension that the directory gets when it makes way.
const MARK: &str = ".eccluster-left";

/// Returns what the node-local files in a directory declare.
pub fn declarations(config: &Path) -> Result<Declarations, AgentError> {
    let config = Config::load(config)?;
    Ok(crate::config::declarations(&config.services, config.boot.managed))
}

/// Marks a working copy, if it exists, as that of a node which has left.
pub fn mark(root: &Path, label: &str) -> Result<(), FileError> {
    if root.exists() { files::write_atomic(&root.join(MARK), label.as_bytes(), 0o644) } else { Ok(()) }
}

/// Renames a marked directory, so that a new working copy can take its place.
pub(crate) fn make_way(root: &Path) -> Result<(), FileError> {
    // In a working copy, a commit could have brought the mark.
    if root.join(".git").exists() {
        return Ok(());
    }
    match std::fs::read_to_string(root.join(MARK)) {
        Ok(label) if !label.contains('/') => files::rename(root, &root.with_added_extension(label)),
        _ => Ok(()),
    }
}
