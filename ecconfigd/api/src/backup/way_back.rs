//! The way back from an upgrade: an ordinary backup with its key, which the leader saves just before it raises the
//! cluster version. It has the old formats, so the old release restores it.
//!
//! ```text
//! before-upgrade/backup.age
//! before-upgrade/key          the backup's private key
//! before-upgrade/term         the Raft term in which it was saved, in decimal; written last
//! ```
//!
//! The key lies beside the backup, because a voter's data directory has the same secrets anyway. A server that loses its
//! vote deletes the directory together with the CA's key.
//!
//! Invariant: a server keeps the directory only if the version rose in that term, and only while the replicated state
//! has a [`WayBackRecord`]. So one server has it, it lacks no commit, and it outlives no secret and no CA.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ec_daemon::backup::{BadKey, Encryption, new_key};
use ec_daemon::os::files;
use ecconfigd_replica::core::{Core, WAY_BACK_DIR, remove_way_back};
use ecconfigd_replica::entry::WayBackRecord;
use tokio_util::sync::CancellationToken;

use super::careful::Careful;
use super::write::{WriteError, write};

const BACKUP_FILE: &str = "backup.age";
const KEY_FILE: &str = "key";
const TERM_FILE: &str = "term";
/// By the cluster clock, so that a wall clock which jumps ahead deletes nothing.
const KEPT_MS: u64 = 30 * 24 * 3600 * 1000;

/// Why the way back was not saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("its key cannot be used")]
    Key(#[from] BadKey),
    #[error("cannot write to {}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Files(#[from] files::FileError),
}

pub fn directory(core: &Core) -> PathBuf {
    core.data_dir().join(WAY_BACK_DIR)
}

/// Saves what this server has applied, in place of an earlier way back. Blocks.
pub fn save(
    core: &Core,
    term: u64,
    settings: &BTreeMap<String, String>,
    stop: &CancellationToken,
) -> Result<(), SaveError> {
    let directory = directory(core);
    let io = |source| SaveError::Directory { path: directory.clone(), source };
    remove_way_back(core.data_dir()).map_err(io)?;
    files::create_dirs(&directory, 0o700)?;

    let (key, public) = new_key();
    files::write_new(&directory.join(KEY_FILE), key.as_bytes(), 0o600)?;
    // Readable by its owner only, and removed again unless the backup is complete.
    let file = tempfile::NamedTempFile::new_in(&directory).map_err(io)?;
    let mut out = Careful::new(file.as_file(), core, stop);
    let about = write(core, &mut out, &Encryption::new(&[public], None)?, settings, None, |_| ())?;
    about.notes().iter().for_each(|note| tracing::warn!("the backup before the upgrade is not complete: {note}"));
    file.as_file().sync_all().map_err(io)?;
    file.persist(directory.join(BACKUP_FILE)).map_err(|error| io(error.error))?;

    files::write_new(&directory.join(TERM_FILE), term.to_string().as_bytes(), 0o600)?;
    Ok(files::sync_dir(core.data_dir())?)
}

/// Deletes the directory unless it is the way back, or may still become it. Returns whether it did. Blocks.
pub fn remove_if_obsolete(core: &Core) -> io::Result<bool> {
    let directory = directory(core);
    // A state that is being repaired may lack the record.
    if !directory.is_dir() || core.out_of_service().is_some() {
        return Ok(false);
    }
    if let Some(term) = saved_term(&directory)? {
        // The record is read last, because the raise may be applied at any moment.
        if core.upgrade().may_follow_from(term) {
            return Ok(false);
        }
        let record = core.upgrade().way_back().map_err(io::Error::other)?;
        if record.is_some_and(|record| is_kept(record, term, core.clock_ms())) {
            return Ok(false);
        }
    }
    remove_way_back(core.data_dir())?;
    Ok(true)
}

/// `None` if the backup was not finished.
fn saved_term(directory: &Path) -> io::Result<Option<u64>> {
    match files::read_text(&directory.join(TERM_FILE)) {
        Ok(term) => term.parse().map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_kept(record: WayBackRecord, saved_term: u64, clock_ms: u64) -> bool {
    record.term == saved_term && clock_ms < record.clock_ms + KEPT_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recorded_raise_is_kept_for_thirty_days() {
        let record = WayBackRecord { term: 4, clock_ms: 1000 };
        assert!(is_kept(record, 4, 2_592_000_999));
        assert!(!is_kept(record, 4, 2_592_001_000));
        assert!(!is_kept(record, 2, 1000), "another leader has raised the version");
    }
}
