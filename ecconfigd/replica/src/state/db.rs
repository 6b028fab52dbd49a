//! The replicated state on this node: opening it, and applying entries to database, view and watchers.
//!
//! Every batch of entries is one redb transaction, visible at once and durable later. A checkpoint syncs the
//! changed repositories and uploads, writes git's refs, and commits durably. Only then may the log be purged
//! up to it. After a crash redb is back at the last checkpoint, and applying the log from there restores the
//! same state. A database that is damaged is replaced by a fresh one ([`super::database_file`]).
//!
//! Lock order: `checkpoint`, then `apply`, then `progress`.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use ec_wire::version;
use redb::{Database, Durability, ReadableDatabase, TableDefinition};
use repos::Store;

use super::checkpoint::remove_deleted_repos;
use super::database_file::{self, DatabaseFile};
use super::hashes::Hashes;
use super::impacts::KnownImpacts;
use super::inline::{self, Unpacked};
use super::load::{load_view, open_store, prepare, quarantine_damaged_packs};
use super::permissions::PermissionsCache;
use super::view::View;
use crate::entry::{Applied, RepoName, UploadId};
use crate::environment::{self, Environment};
use crate::raft::{Entry, LogId};
use crate::watch::Hub;

/// The replicated table. It is only one, so that hash and snapshots treat all kinds of records alike.
pub(super) const TABLE: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("state");
/// This node's own records, which are neither hashed nor in snapshots.
pub(super) const LOCAL: TableDefinition<'static, &'static str, u64> = TableDefinition::new("local");

/// A failure of this node alone. It stops the node.
///
/// Each message includes its causes: openraft passes on only the text, and that must show a full disk.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("could not {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error("the state database failed: {0}")]
    Db(#[source] Box<redb::Error>),
    #[error("repository {repo}: {}", Chain(source))]
    Repo { repo: RepoName, source: repos::Error },
    #[error("{} has format {version}, this build knows {}: it was written by a newer ecconfigd, run that", path.display(), version::NEWEST)]
    Format { path: PathBuf, version: u32 },
    /// A log entry cannot be applied by this build.
    #[error(transparent)]
    Command(#[from] crate::entry::CommandError),
    /// A record does not decode.
    #[error("the state is damaged at key {key:?}: {reason}")]
    Damaged { key: String, reason: String },
    /// The database's file has wrong bytes.
    #[error("{} is damaged: {reason}", path.display())]
    Database { path: PathBuf, reason: String },
    /// A sync failed earlier, so the content of the disk is unknown.
    #[error("an earlier failure of this node's disk stopped it: {0}")]
    Poisoned(String),
}

impl<E: Into<redb::Error>> From<E> for StateError {
    fn from(error: E) -> Self {
        StateError::Db(Box::new(error.into()))
    }
}

impl StateError {
    /// Whether the data is damaged, as opposed to a failing disk or an unknown version.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, StateError::Database { .. } | StateError::Damaged { .. })
            || matches!(self, StateError::Db(error) if matches!(**error, redb::Error::Corrupted(_)))
    }
}

/// The replicated state on this node.
pub struct State {
    pub(super) db: ArcSwap<Database>,
    pub(super) db_file: Arc<dyn DatabaseFile>,
    /// The next snapshot to install goes into a fresh database.
    pub(super) rebuild: AtomicBool,
    pub(super) hashes: Hashes,
    /// Repositories that lost a damaged pack to the quarantine when they were opened.
    pub(super) suspects: Mutex<BTreeSet<RepoName>>,
    /// The data directory.
    pub(super) data: PathBuf,
    pub(super) view: ArcSwap<View>,
    pub(super) hub: Arc<Hub>,
    pub(super) environment: Arc<dyn Environment>,
    /// Held while entries are applied, and for the last part of a checkpoint.
    pub(super) apply: Mutex<Pending>,
    /// How much of the state is durable. It has a lock of its own, which is only held briefly: readers must
    /// not wait for a batch or a sync.
    pub(super) progress: Mutex<Progress>,
    /// See [`State::lock_checkpoint`].
    pub(super) checkpoint: Mutex<()>,
    /// The number of entries applied since the start, and how many nanoseconds that took.
    applied: (AtomicU64, AtomicU64),
    /// What accounts may do.
    pub(super) permissions: PermissionsCache,
    pub(crate) impacts: KnownImpacts,
    /// See [`State::unstored_bytes`].
    pub(super) unstored: AtomicU64,
}

/// The changes that are not durable: the next checkpoint's work.
#[derive(Default)]
pub(super) struct Pending {
    /// Repositories with packs to sync.
    pub(super) packs: BTreeSet<RepoName>,
    /// Repositories whose refs are to be written to git.
    pub(super) refs: BTreeSet<RepoName>,
    /// Uploads with chunks to sync.
    pub(super) uploads: BTreeSet<UploadId>,
    /// Files of completed uploads, to be removed. After a crash before the next checkpoint they are needed
    /// again.
    pub(super) finished_uploads: Vec<PathBuf>,
    /// New files of the audit log, to be synced.
    pub(super) audit_parts: Vec<PathBuf>,
    /// Repositories whose objects are to be deleted, unless they exist again by then.
    pub(super) deleted_repos: BTreeSet<RepoName>,
    /// The failed sync after which no more writes are accepted.
    pub(super) poisoned: Option<String>,
}

impl Pending {
    /// Whether the next checkpoint has to sync or remove a file beside the database.
    fn has_files(&self) -> bool {
        let is_empty = self.packs.is_empty()
            && self.refs.is_empty()
            && self.uploads.is_empty()
            && self.finished_uploads.is_empty()
            && self.audit_parts.is_empty()
            && self.deleted_repos.is_empty();
        !is_empty
    }
}

/// How much of the state is durable.
#[derive(Default, Clone, Copy)]
pub(super) struct Progress {
    /// The last entry that the last checkpoint covers.
    pub(super) durable: Option<LogId>,
    /// The number of entries after it.
    pub(super) entries: u64,
    /// See [`State::has_changes`].
    pub(super) has_changes: bool,
}

impl Drop for State {
    /// redb makes all transactions durable when it is closed, so the objects that they refer to must be
    /// durable before. If the sync fails, redb is leaked instead of closed, as if the process had been
    /// killed: the next start restores the rest from the log.
    fn drop(&mut self) {
        if !self.environment.is_up() {
            return;
        }
        if let Err(error) = self.sync_stores() {
            tracing::error!("{error}; the next start applies more of the log");
            std::mem::forget(self.db.load_full());
        }
    }
}

/// Directories that only their owner may read.
const PRIVATE: [&str; 4] = ["raft", "repos", "uploads", super::audit::DIRECTORY];

fn create_private(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))
}

impl State {
    /// Opens the state of a data directory, or creates it.
    pub fn open(data: &Path, max_watchers: usize) -> Result<Arc<State>, StateError> {
        std::fs::create_dir_all(data).map_err(|source| StateError::Io {
            action: "create",
            path: data.to_owned(),
            source,
        })?;
        // The data directory itself is readable by all users, because of the CA's certificate. These hold
        // password hashes and the whole configuration.
        for dir in PRIVATE {
            create_private(&data.join(dir)).map_err(|source| StateError::Io {
                action: "make private",
                path: data.join(dir),
                source,
            })?;
        }
        let db_file = Arc::new(database_file::LocalFile { data: data.to_owned() });
        database_file::open_with(db_file, data, max_watchers, environment::SystemEnvironment::shared())
    }

    /// Creates the state on an open database.
    pub(super) fn open_on(
        db: Database,
        db_file: Arc<dyn DatabaseFile>,
        data: &Path,
        max_watchers: usize,
        environment: Arc<dyn Environment>,
    ) -> Result<Arc<State>, StateError> {
        for dir in ["repos", "uploads", super::audit::DIRECTORY] {
            let path = data.join(dir);
            std::fs::create_dir_all(&path).map_err(|source| StateError::Io { action: "create", path, source })?;
        }
        prepare(&db, data)?;
        let suspects = quarantine_damaged_packs(data)?;
        let view = load_view(&db, data, &environment)?;
        let hub = Hub::new(max_watchers);
        hub.restore(&view);
        let progress = Progress { durable: view.applied, ..Progress::default() };
        let hashes = Hashes::default();
        hashes.restart(view.applied.map(|id| (id.index, view.hash)));
        let state = State {
            db: ArcSwap::from_pointee(db),
            db_file,
            rebuild: AtomicBool::new(false),
            hashes,
            suspects: Mutex::new(suspects),
            impacts: KnownImpacts::default(),
            data: data.to_owned(),
            view: ArcSwap::from_pointee(view),
            hub,
            environment,
            apply: Mutex::default(),
            progress: Mutex::new(progress),
            checkpoint: Mutex::new(()),
            applied: Default::default(),
            permissions: PermissionsCache::default(),
            unstored: AtomicU64::new(0),
        };
        state.remove_stale_uploads()?;
        remove_deleted_repos(data)?;
        Ok(Arc::new(state))
    }

    /// The current view.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// The watchers of changes.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    pub(crate) fn environment(&self) -> &dyn Environment {
        self.environment.as_ref()
    }

    /// The number of entries applied since the start, and how long that took.
    pub fn apply_stats(&self) -> (u64, Duration) {
        let (entries, ns) = &self.applied;
        (entries.load(Ordering::Relaxed), Duration::from_nanos(ns.load(Ordering::Relaxed)))
    }

    /// The size of the pack that could not be stored, after which no more entries were applied; else 0.
    pub(crate) fn unstored_bytes(&self) -> u64 {
        self.unstored.load(Ordering::Relaxed)
    }

    /// The last entry that is covered by a checkpoint, and the number of entries after it. Never blocks.
    pub fn durable(&self) -> (Option<LogId>, u64) {
        let progress = *locked(&self.progress);
        (progress.durable, progress.entries)
    }

    /// Whether the entries after the last checkpoint are more than ticks of the cluster clock. Never blocks.
    pub(crate) fn has_changes(&self) -> bool {
        locked(&self.progress).has_changes
    }

    /// Opens the object store of a repository, or creates it. The repository need not exist in the state yet.
    pub(crate) fn open_store(&self, repo: &RepoName) -> Result<Store, StateError> {
        open_store(&self.data, repo)
    }

    pub(super) fn upload_path(&self, id: UploadId) -> PathBuf {
        self.data.join("uploads").join(format!("{id}.pack"))
    }

    /// Opens the file of an upload in progress.
    pub(crate) fn open_upload(&self, id: UploadId) -> Result<std::fs::File, StateError> {
        let path = self.upload_path(id);
        std::fs::File::open(&path).map_err(|source| StateError::Io { action: "open", path, source })
    }

    /// Applies nothing until the returned guard is dropped.
    #[cfg(test)]
    pub(crate) fn pause_apply(&self) -> impl Sized + use<'_> {
        locked(&self.apply)
    }

    /// Applies entries in order, and publishes them to readers and watchers. Blocks.
    ///
    /// After: all entries are visible; they become durable with the next checkpoint. An error is final: the
    /// node stops.
    pub fn apply(&self, entries: &[Entry]) -> Result<Vec<Applied>, StateError> {
        let pending = locked(&self.apply);
        self.apply_under(pending, Instant::now(), entries, &Unpacked::default())
    }

    /// Applies entries on an async thread. Returns `None`, with nothing applied, if that could block: if
    /// another thread holds the lock (a checkpoint does so during its last sync), or if [`super::inline`]
    /// decides so.
    pub(crate) fn try_apply(&self, entries: &[Entry]) -> Option<Result<Vec<Applied>, StateError>> {
        let pending = match self.apply.try_lock() {
            Ok(pending) => pending,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        let begin = Instant::now();
        let unpacked = inline::unpack(&self.view.load(), &self.hub, entries)?;
        Some(self.apply_under(pending, begin, entries, &unpacked))
    }

    fn apply_under(
        &self,
        mut pending: MutexGuard<'_, Pending>,
        begin: Instant,
        entries: &[Entry],
        unpacked: &Unpacked,
    ) -> Result<Vec<Applied>, StateError> {
        refuse_poisoned(&pending)?;
        let mut answers = Vec::with_capacity(entries.len());
        // One transaction, except that a tick ends one: the table is hashed as it is after that entry.
        while answers.len() < entries.len() {
            self.apply_some(&mut pending, &entries[answers.len()..], unpacked, &mut answers)?;
        }
        let took = u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.applied.0.fetch_add(entries.len() as u64, Ordering::Relaxed);
        self.applied.1.fetch_add(took, Ordering::Relaxed);
        Ok(answers)
    }

    fn apply_some(
        &self,
        pending: &mut Pending,
        entries: &[Entry],
        unpacked: &Unpacked,
        answers: &mut Vec<Applied>,
    ) -> Result<(), StateError> {
        let db = self.db.load();
        let mut write = db.begin_write()?;
        write.set_durability(Durability::None)?;
        let mut work = Pending::default();
        let (answered, view, effects) = super::apply::apply(self, &write, &mut work, entries, unpacked)?;
        assert!(!answered.is_empty(), "each transaction applies at least one entry, or this would never end");
        write.commit()?;
        self.add_work(pending, work);
        // Only a tick requests a digest, and each operation has one outcome.
        let is_only_tick = effects.digest && matches!(answered.as_slice(), [Applied(outcomes)] if outcomes.len() == 1);
        let mut progress = locked(&self.progress);
        progress.entries += answered.len() as u64;
        progress.has_changes |= !is_only_tick || pending.has_files();
        drop(progress);
        let index = view.applied_index();
        self.view.store(Arc::new(view));
        self.hashes.add(effects.hashes.iter().copied());
        if effects.digest {
            self.hashes.schedule_digest(index, db.begin_read()?);
        }
        // Still under the apply lock, so that watchers get events in the order of the log, and after the
        // view.
        self.hub.publish(effects);
        answers.extend(answered);
        Ok(())
    }

    /// Adds the work of a committed transaction. That of a failed one must not be done: it would remove uploads that
    /// are needed when the entries are applied again.
    fn add_work(&self, pending: &mut Pending, work: Pending) {
        pending.packs.extend(work.packs);
        pending.refs.extend(work.refs);
        pending.uploads.extend(work.uploads);
        // They need not be synced before they are removed.
        pending.uploads.retain(|id| !work.finished_uploads.contains(&self.upload_path(*id)));
        pending.finished_uploads.extend(work.finished_uploads);
        pending.audit_parts.extend(work.audit_parts);
        pending.deleted_repos.extend(work.deleted_repos);
    }

    /// Makes the next snapshot that is installed go into a fresh database. The current one is quarantined
    /// then.
    pub(crate) fn rebuild_from_next_snapshot(&self, rebuild: bool) {
        self.rebuild.store(rebuild, Ordering::SeqCst);
    }

    /// Whether that snapshot was not installed yet.
    pub(crate) fn awaits_rebuild(&self) -> bool {
        self.rebuild.load(Ordering::SeqCst)
    }

    /// Repositories that lost a damaged pack when they were opened. They may be complete again once the log
    /// is applied.
    pub(crate) fn suspect_repos(&self) -> BTreeSet<RepoName> {
        locked(&self.suspects).clone()
    }

    /// Removes a repository from the suspects after a check found it complete.
    pub(crate) fn clear_suspect(&self, repo: &RepoName) {
        locked(&self.suspects).remove(repo);
    }

    /// Verifies the checksums of the database's file while it is in use. Blocks; entries are applied
    /// concurrently.
    pub(crate) fn check_database(&self) -> Result<(), StateError> {
        let _no_durable_commit = self.lock_checkpoint();
        let before = self.durable().0;
        match self.db_file.check() {
            Err(error) if error.is_damage() => {}
            other => return other,
        }
        // Installing a snapshot commits durably as well, which looks like damage to a concurrent check. So
        // check once more, and ignore the result if a snapshot was installed in the meantime.
        let again = self.db_file.check();
        if self.durable().0 == before { again } else { Ok(()) }
    }

    /// Creates a directory in the quarantine for damaged data.
    pub(crate) fn quarantine_dir(&self, what: &str) -> Result<PathBuf, StateError> {
        let failed = |source| StateError::Io { action: "quarantine data in", path: self.data.clone(), source };
        super::quarantine::create_dir(&self.data, what).map_err(failed)
    }
}

pub(super) fn refuse_poisoned(pending: &Pending) -> Result<(), StateError> {
    match &pending.poisoned {
        Some(why) => Err(StateError::Poisoned(why.clone())),
        None => Ok(()),
    }
}
