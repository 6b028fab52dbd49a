//! The state database's file: opening it only after a check, and replacing it by a fresh one.
//!
//! redb verifies page checksums on request, not on reads, and damaged pages can make it panic. So the whole
//! file is verified when it is opened, before anything reads from it. A damaged one is moved to the
//! quarantine: the newest snapshot and the log after it hold the same state, and where they do not suffice,
//! the other members do. While the database is open, the same check runs periodically over its durable pages
//! ([`super::shadow`]).

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::backends::FileBackend;
use redb::{Database, DatabaseError, StorageError};

use super::db::{State, StateError};
use super::late_growth::LateGrowth;
use super::quarantine;
use super::shadow::Shadow;
use super::snapshot::FILE_NAME as SNAPSHOT;
use crate::environment::Environment;

pub(super) const FILE: &str = "state.redb";
const FRESH: &str = "state.redb.fresh";
/// redb's cache: the whole state of a usual cluster fits.
const CACHE_BYTES: usize = 32 << 20;
/// The cache for checking an open database, which reads every page once.
const CHECK_CACHE_BYTES: usize = 1 << 20;
/// How long the last tasks of a core that has stopped in this process may still hold the database.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Storage of the state database. A simulated disk has its own.
pub(crate) trait DatabaseFile: Send + Sync + 'static {
    /// Opens the database after verifying every page; creates an empty one if there is none.
    ///
    /// Damage is an error for which [`StateError::is_damage`] holds.
    fn open(&self) -> Result<Database, StateError>;

    /// Moves a database that cannot be opened to this directory. The next [`DatabaseFile::open`] creates an
    /// empty one.
    fn quarantine(&self, dir: &Path) -> Result<(), StateError>;

    /// Creates an empty database next to the current one, for [`DatabaseFile::replace`].
    fn create_fresh(&self) -> Result<Database, StateError>;

    /// Replaces the current database by the fresh one, and moves the current one to the directory
    /// `quarantine`.
    ///
    /// After a crash there is the old database, the new one, or none; [`open_with`] handles all three.
    fn replace(&self, quarantine: &Path) -> Result<(), StateError>;

    /// Verifies the durable pages of the current database while it is open. The caller prevents durable
    /// commits meanwhile.
    fn check(&self) -> Result<(), StateError> {
        Ok(())
    }
}

/// `state.redb` in the data directory.
pub(super) struct LocalFile {
    pub(super) data: PathBuf,
}

impl LocalFile {
    fn io(&self, action: &'static str) -> impl Fn(io::Error) -> StateError {
        let path = self.data.join(FILE);
        move |source| StateError::Io { action, path: path.clone(), source }
    }
}

impl DatabaseFile for LocalFile {
    fn open(&self) -> Result<Database, StateError> {
        let path = self.data.join(FILE);
        open_checked(&path, path.exists(), || create_when_released(&path))
    }

    fn quarantine(&self, dir: &Path) -> Result<(), StateError> {
        fs::rename(self.data.join(FILE), dir.join(FILE)).map_err(self.io("quarantine"))
    }

    fn create_fresh(&self) -> Result<Database, StateError> {
        let path = self.data.join(FRESH);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(self.io("replace")(error)),
            _ => {}
        }
        Ok(create(&path)?)
    }

    fn replace(&self, quarantine: &Path) -> Result<(), StateError> {
        let failed = self.io("replace");
        fs::rename(self.data.join(FILE), quarantine.join(FILE)).map_err(&failed)?;
        fs::rename(self.data.join(FRESH), self.data.join(FILE)).map_err(&failed)?;
        File::open(&self.data).and_then(|dir| dir.sync_all()).map_err(&failed)
    }

    fn check(&self) -> Result<(), StateError> {
        let path = self.data.join(FILE);
        let shadow = Shadow::open(&path).map_err(self.io("check"))?;
        classify(&path, || {
            Database::builder().set_cache_size(CHECK_CACHE_BYTES).create_with_backend(shadow)?.check_integrity()
        })
        .map(drop)
    }
}

/// Whether a data directory has a state database.
pub fn has_state(data: &Path) -> bool {
    data.join(FILE).exists()
}

/// Opens the state of a data directory. A damaged database is quarantined, and rebuilt from the newest
/// snapshot and the log.
pub(crate) fn open_with(
    file: Arc<dyn DatabaseFile>,
    data: &Path,
    max_watchers: usize,
    environment: Arc<dyn Environment>,
) -> Result<Arc<State>, StateError> {
    let opened = file.open().and_then(|db| State::open_on(db, file.clone(), data, max_watchers, environment.clone()));
    let damage = match opened {
        // A crash between the two renames of `replace` leaves no database, which opens as an empty one.
        Ok(state) if state.view().applied.is_none() => return restore_snapshot(state),
        Ok(state) => return Ok(state),
        Err(error) if error.is_damage() => error.to_string(),
        Err(error) => return Err(error),
    };
    tracing::error!("{damage}; it is quarantined, and rebuilt from the newest snapshot and the log");
    let failed = |source| StateError::Io { action: "quarantine", path: data.join(FILE), source };
    file.quarantine(&quarantine::create_dir(data, "state").map_err(failed)?)?;
    let db = file.open()?;
    restore_snapshot(State::open_on(db, file, data, max_watchers, environment)?)
}

/// Installs the newest snapshot, if there is one, into an empty state.
///
/// A damaged snapshot is quarantined and the state stays empty: whether the log alone suffices is checked
/// when log and state are compared ([`crate::raft::log::LogStore::check_reaches`]).
fn restore_snapshot(state: Arc<State>) -> Result<Arc<State>, StateError> {
    let found = state.current_snapshot();
    let installed = found.and_then(|found| found.map_or(Ok(()), |(_, snapshot)| state.install_snapshot(snapshot)));
    match installed {
        Err(StateError::Io { source, .. }) if is_damage(&source) => {
            tracing::error!("{source}; it is quarantined");
            let path = state.data.join(SNAPSHOT);
            let failed = |source| StateError::Io { action: "quarantine", path: path.clone(), source };
            fs::rename(&path, state.quarantine_dir("snapshot")?.join(SNAPSHOT)).map_err(failed)?;
            Ok(state)
        }
        other => other.map(|()| state),
    }
}

fn create_when_released(path: &Path) -> Result<Database, DatabaseError> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match create(path) {
            Err(DatabaseError::DatabaseAlreadyOpen) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(5));
            }
            result => return result,
        }
    }
}

/// Opens or creates a database, readable by its owner only: it holds password hashes.
fn create(path: &Path) -> Result<Database, DatabaseError> {
    let open = || {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        Ok(file)
    };
    let file = open().map_err(StorageError::Io)?;
    Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(LateGrowth::new(FileBackend::new(file)))
}

/// Opens a database and, if it existed before, verifies the checksum of every page. `path` is for messages
/// only.
pub(crate) fn open_checked(
    path: &Path,
    exists: bool,
    open: impl FnOnce() -> Result<Database, DatabaseError>,
) -> Result<Database, StateError> {
    classify(path, || {
        let mut db = open()?;
        if exists && !db.check_integrity()? {
            tracing::warn!(path = %path.display(), "the state database was repaired");
        }
        Ok(db)
    })
}

/// Runs work on a database and separates damaged data from other failures. A panic of redb counts as damage.
fn classify<T>(path: &Path, work: impl FnOnce() -> Result<T, DatabaseError>) -> Result<T, StateError> {
    let damaged = |reason: String| StateError::Database { path: path.to_owned(), reason };
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Err(DatabaseError::Storage(StorageError::Corrupted(reason)))) => Err(damaged(reason)),
        Ok(Err(DatabaseError::Storage(StorageError::Io(error)))) if is_damage(&error) => {
            Err(damaged(error.to_string()))
        }
        Ok(Err(error @ (DatabaseError::RepairAborted | DatabaseError::UpgradeRequired(_)))) => {
            Err(damaged(error.to_string()))
        }
        Ok(other) => Ok(other?),
        Err(_) => Err(damaged("redb cannot read it".into())),
    }
}

/// Whether an I/O error means wrong bytes in the file, as opposed to a failing disk.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput)
}
