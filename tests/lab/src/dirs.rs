//! Where tests keep their files.

use std::path::PathBuf;

use tempfile::TempDir;

/// A temporary directory in memory, where a sync takes no time.
pub fn memory_dir() -> TempDir {
    let parent: PathBuf = tiers::setting(tiers::MEMORY_VARIABLE).unwrap_or_else(|| "/dev/shm".into());
    tempfile::tempdir_in(parent).or_else(|_| tempfile::tempdir()).unwrap()
}

/// The directory for what tests share, and what the next run finds again.
pub fn kept_dir() -> PathBuf {
    let dir = tiers::checkout().join("target/tmp");
    std::fs::create_dir_all(&dir).unwrap();
    dir
}
