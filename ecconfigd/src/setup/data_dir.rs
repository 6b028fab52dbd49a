//! The data directory that `init`, `join` or `restore` fills: the names in it, its lock, and its removal on failure.
//!
//! The directory may exist and have other files in it. Files that would be replaced or mixed up with the
//! cluster's are found before anything is written, and before a token is used up.

use std::fs;
use std::path::{Path, PathBuf};

use ec_daemon::identity::{Ca, Identity};
use ec_daemon::os::files::{self, FileError};
use ec_daemon::os::new_files::NewFiles;
use ec_lock::{DirLock, LOCK_FILE, LockError, Owner};
use ecconfigd_replica::core::{BOOTSTRAP_MARKER, Core};
use ecconfigd_replica::state::has_state;

use super::SetupError;

/// Names within the data directory.
pub const CONFIG_FILE: &str = ecconfigd_replica::core::CONFIG_FILE;
pub const IDENTITY_DIR: &str = "identity";
pub const CA_FILE: &str = "ca.pem";
pub const PASSWORD_FILE: &str = "admin-password";
/// The settings of the servers of a backup, as they were.
pub(crate) const FORMER_SETTINGS_DIR: &str = "former-settings";
/// The key of a join in progress.
pub(crate) const KEY_FILE: &str = "join.key";
/// The log, the repositories, the parts of a push, and the older audit log: directories that only a server writes to.
const SERVER_DIRS: [&str; 4] = ["raft", "repos", "uploads", "audit"];
/// The server's files: the replicated state, its snapshot, and the marker of an unfinished bootstrap.
const SERVER_FILES: [&str; 3] = ["state.redb", "snapshot", BOOTSTRAP_MARKER];

/// A data directory in use by this command. Dropping it removes what the command has created, unless
/// `files` are kept.
pub(crate) struct NewDataDir {
    // Dropped in this order: the lock protects the removal, and its file is in the directory.
    pub(crate) files: NewFiles,
    _lock: DirLock,
    /// The directory and its parents, which are removed only if they are empty.
    _dirs: NewFiles,
}

/// Something in the directory that is not of an interrupted attempt.
#[derive(Debug, thiserror::Error)]
#[error("{} is in the way: {why}", path.display())]
pub struct InTheWay {
    pub path: PathBuf,
    pub why: &'static str,
}

impl NewDataDir {
    /// Like [`open`](Self::open), but refuses a directory that a server can run in already.
    pub(crate) fn open_without_cluster(data: &Path, node: &str) -> Result<Self, SetupError> {
        let new = Self::open::<SetupError>(data, node)?;
        if data.join(CONFIG_FILE).exists() {
            return Err(SetupError::Done { data: data.to_owned() });
        }
        Ok(new)
    }

    pub(crate) fn open<E: From<FileError> + From<LockError>>(data: &Path, node: &str) -> Result<Self, E> {
        let mut dirs = NewFiles::default();
        dirs.expect_dir(data);
        files::create_dirs(data, 0o755)?;
        let mut files = NewFiles::default();
        files.expect(&data.join(LOCK_FILE));
        // The files of a process that holds the lock are not ours to remove.
        let lock = DirLock::acquire(data, &Owner::current("ecconfigd", node)).inspect_err(|_| files.keep())?;
        files.expect(&Ca::key_file(data));
        files.expect(&ecconfigd_replica::ca_keys::next_key_file(data));
        let names = [CA_FILE, CONFIG_FILE, IDENTITY_DIR, PASSWORD_FILE, KEY_FILE, FORMER_SETTINGS_DIR];
        for name in names.iter().chain(&SERVER_DIRS).chain(&SERVER_FILES) {
            files.expect(&data.join(name));
        }
        Ok(Self { files, _lock: lock, _dirs: dirs })
    }
}

/// Whether an interrupted `init` has begun to write a server's state here, which the next one continues.
pub(crate) fn has_begun(data: &Path) -> bool {
    has_state(data) || data.join(BOOTSTRAP_MARKER).exists()
}

/// Whether an interrupted `restore` has begun to fill this directory, which the next one starts over in.
pub(crate) fn is_unfinished(data: &Path) -> bool {
    data.join(BOOTSTRAP_MARKER).exists()
}

/// Refuses to continue an interrupted `restore` with `init`: nodes of the lost cluster would follow an empty one
/// with the same CA.
pub(crate) fn check_not_restored(data: &Path) -> Result<(), InTheWay> {
    if Core::has_unfinished_restore(data) {
        let why = "an interrupted `ecconfigd restore` left it, which can be repeated";
        return Err(InTheWay { path: data.join(BOOTSTRAP_MARKER), why });
    }
    Ok(())
}

/// Finds files that a new server would take for its own, or replace.
pub(crate) fn check_free(data: &Path) -> Result<(), InTheWay> {
    let is_free = |path: &PathBuf| match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_none(),
        Err(_) => fs::symlink_metadata(path).is_err(),
    };
    let files = SERVER_DIRS.iter().chain(&SERVER_FILES).map(|name| data.join(name));
    match files.into_iter().find(|path| !is_free(path)) {
        Some(path) => Err(InTheWay { path, why: "it does not belong to this cluster" }),
        None => check_identity(&data.join(IDENTITY_DIR)),
    }
}

/// Refuses to replace keys and certificates that are not a node's identity.
fn check_identity(dir: &Path) -> Result<(), InTheWay> {
    let is_present = |path: &PathBuf| fs::symlink_metadata(path).is_ok();
    if is_present(&dir.to_owned()) && !dir.is_dir() {
        return Err(InTheWay { path: dir.to_owned(), why: "it is not a directory" });
    }
    match Identity::paths(dir).into_iter().find(is_present) {
        Some(path) if Identity::load(dir).is_err() => {
            Err(InTheWay { path, why: "it is not part of a node's identity" })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    #[test]
    fn init_does_not_continue_a_restore() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_not_restored(dir.path()).is_ok());
        Core::begin_restore(dir.path()).unwrap();
        assert!(check_not_restored(dir.path()).is_err());
    }
}
