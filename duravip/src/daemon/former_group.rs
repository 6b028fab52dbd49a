//! Forgets the group of a former subcluster. Its terms, votes and voters would be taken for those of the new one.
//!
//! The file `subcluster` in the data directory says which subcluster the other files belong to.

use std::path::Path;

use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;

const FILE: &str = "subcluster";
/// Those of the store, the roster and the resolver.
const OF_GROUP: [&str; 4] = ["state", "state.next", "members", "endpoints"];

/// A failure is only logged: a member has to start on a full disk, too.
pub(super) fn forget(data: &Path, subcluster: &str) {
    if let Err(error) = try_forget(data, subcluster) {
        tracing::warn!(error = %Chain(&error), "the subcluster of this member is not on record");
    }
}

fn try_forget(data: &Path, subcluster: &str) -> Result<(), FileError> {
    let path = data.join(FILE);
    let recorded = std::fs::read_to_string(&path).unwrap_or_default();
    if recorded == subcluster {
        return Ok(());
    }
    if !recorded.is_empty() {
        OF_GROUP.iter().try_for_each(|name| files::remove(&data.join(name)))?;
    }
    files::write_atomic(&path, subcluster.as_bytes(), 0o644)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_move_drops_the_state() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        std::fs::write(&state, "votes").unwrap();
        for (subcluster, is_kept) in [("default", true), ("default", true), ("east", false)] {
            forget(dir.path(), subcluster);
            assert_eq!(state.exists(), is_kept, "{subcluster}");
        }
    }
}
