//! The directory in which a server stores windows, and how the counts follow when the configuration names
//! another one.
//!
//! The daemon remembers the directory in use. While the old store still answers queries, its files get a
//! second name in the new directory, or are copied to another file system. Nothing is removed before the new
//! directory is complete, and a move that was interrupted continues at the next start.
//!
//! A store whose file system is not mounted is never replaced by an empty one: the daemon runs without it,
//! its windows wait in the outbox, and the store is opened once its file system is mounted.
//!
//! Non-goals: merging two stores. If both directories have counts, the configuration is refused.

use std::fs::{self, File, FileTimes};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cidr_engine::{Owner, Store, StoreOptions};
use ec_daemon::os::files::{self, FileError};
use ec_daemon::os::fstab;
use ec_daemon::os::program_error::{ProgramError, succeeded};
use ec_lock::{DirLock, LOCK_FILE, LockError};

use super::Service;
use crate::settings::Settings;

/// In the daemon's data directory: the path of the store in use.
const LOCATION_FILE: &str = "store";
const MANIFEST: &str = "manifest";
/// The subdirectories of a store. Others may be the stores of other nodes: `base_dir` often becomes
/// `base_dir/%{n}`.
const SUBDIRECTORIES: [&str; 2] = ["condensed", "damaged"];
/// In a directory that receives a store: the path that it comes from.
const MOVING_FILE: &str = "moving-from";
/// How often a move checks whether the last query of the old store has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum StoreDirError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot open the store of counts")]
    Open(#[source] cidr_engine::Error),
    /// Several servers use one directory of a shared file system.
    #[error("{locked}; with %{{n}} in as_logger.base_dir, each node has its own directory")]
    Shared { locked: String },
    #[error("{} has files of counts but no manifest; cidr repair --dir {} makes one", dir.display(), dir.display())]
    NoManifest { dir: PathBuf },
    #[error("{} cannot hold counts: {reason}", dir.display())]
    Mount { dir: PathBuf, reason: ProgramError },
    /// `/etc/fstab` has this mount point.
    #[error("{} is not mounted, and the counts belong into {}; mount it first", mount.display(), dir.display())]
    NotMounted { mount: PathBuf, dir: PathBuf },
    #[error(
        "{} has no counts, but this node has stored some there; mount its file system first. \
         For an empty store instead: mkdir -p {} && cidr repair --dir {}",
        dir.display(), dir.display(), dir.display()
    )]
    Missing { dir: PathBuf },
    #[error(
        "{} and {} both have counts; stop the daemon, move the directory that you do not need away, and start it",
        old.display(), new.display()
    )]
    TwoStores { old: PathBuf, new: PathBuf },
    #[error("cannot lock the store to move it")]
    Lock(#[from] LockError),
    #[error("cannot move the counts from {} to {}", old.display(), new.display())]
    Move { old: PathBuf, new: PathBuf, source: io::Error },
}

/// Opens the store that the settings name, after bringing along the counts of the directory that was in use
/// before. After an error the former store is in use again.
pub fn open(service: &Service, settings: &Settings, stop: &dyn Fn() -> bool) -> Result<(), StoreDirError> {
    let base_dir = settings.cidr.as_logger.base_dir.as_deref();
    let dir = base_dir.map_or_else(|| service.data.join("windows"), Path::to_path_buf);
    if service.store().is_some_and(|store| store.dir() == dir) {
        return Ok(());
    }
    if base_dir.is_some()
        && let Some(mount) = fstab::unmounted(&dir)
    {
        return Err(StoreDirError::NotMounted { mount, dir });
    }
    let former = former_dir(service, settings, &dir);
    if let Some(former) = former.as_deref().filter(|former| is_lost(service, former) && !dir.join(MANIFEST).exists()) {
        return Err(StoreDirError::Missing { dir: former.into() });
    }
    files::create_dirs(&dir, 0o755)?;
    let former = former.filter(|former| *former != dir);
    if base_dir.is_some()
        && let Err(reason) = check_mount(&dir)
    {
        // A directory that is in use already is not refused, because its counts would be missed.
        if let Some(former) = &former {
            use_again(service, former);
            return Err(StoreDirError::Mount { dir, reason });
        }
        tracing::warn!(dir = %dir.display(), %reason, "the store's file system does not pass logd check-mount");
    }
    if let Some(former) = former.filter(|former| former.join(MANIFEST).exists()) {
        if let Err(error) = bring_along(service, &former, &dir, stop) {
            use_again(service, &former);
            return Err(error);
        }
        tracing::info!(from = %former.display(), to = %dir.display(), "the counts moved");
    }
    let store = open_at(service, &dir)?;
    let location = service.data.join(LOCATION_FILE);
    // The disk may be full.
    if !fs::read_to_string(&location).is_ok_and(|recorded| recorded == dir.to_string_lossy()) {
        files::write_atomic(&location, dir.to_string_lossy().as_bytes(), 0o644)?;
    }
    let _ = fs::remove_file(dir.join(MOVING_FILE));
    tracing::info!(dir = %dir.display(), "store of counts opened");
    service.set_store(Some(store));
    Ok(())
}

/// Opens the former store unless it still is open.
fn use_again(service: &Service, former: &Path) {
    if service.store().is_none() && former.join(MANIFEST).exists() {
        service.set_store(open_at(service, former).ok());
    }
}

fn open_at(service: &Service, dir: &Path) -> Result<Arc<Store>, StoreDirError> {
    let store = Store::open(dir, StoreOptions::owned_by(Owner::current("cidr", &service.node)));
    store.map(Arc::new).map_err(|source| match source {
        cidr_engine::Error::NoManifest { .. } => StoreDirError::NoManifest { dir: dir.into() },
        cidr_engine::Error::Locked(locked) => StoreDirError::Shared { locked: locked.to_string() },
        source => StoreDirError::Open(source),
    })
}

/// The directory that was in use before. Without a record of it, a store is in one of the two places where
/// the first release put it, unless the new directory already has counts.
fn former_dir(service: &Service, settings: &Settings, new: &Path) -> Option<PathBuf> {
    if let Ok(recorded) = fs::read_to_string(service.data.join(LOCATION_FILE)) {
        return Some(PathBuf::from(recorded.trim_end_matches('\n')));
    }
    if has_counts(new) {
        return None;
    }
    let candidates = [settings.literal_base_dir.clone(), Some(service.data.join("windows"))];
    candidates.into_iter().flatten().find(|candidate| candidate != new && has_counts(candidate))
}

/// True for a directory that had counts and has none. An operator may have emptied the one inside the
/// daemon's own.
fn is_lost(service: &Service, dir: &Path) -> bool {
    !dir.starts_with(&service.data) && !dir.join(MANIFEST).exists() && !has_counts(dir)
}

/// The files and directories in a store, without those that belong to the directory itself.
fn content(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        let is_own = [LOCK_FILE, MANIFEST, MOVING_FILE].iter().any(|own| name == *own);
        let is_foreign = path.is_dir() && !SUBDIRECTORIES.iter().any(|known| name == *known);
        if !is_own && !is_foreign && !name.to_string_lossy().starts_with('.') {
            paths.push(path);
        }
    }
    Ok(paths)
}

fn has_counts(dir: &Path) -> bool {
    let is_used =
        |path: PathBuf| !path.is_dir() || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some());
    content(dir).is_ok_and(|paths| paths.into_iter().any(is_used))
}

/// Runs the test of `logd check-mount`, which needs a second process.
fn check_mount(dir: &Path) -> Result<(), ProgramError> {
    // The path of the program may have another version by now, or none.
    let run = Command::new("/proc/self/exe").args(["logd", "check-mount"]).arg(dir).stdin(Stdio::null()).output();
    succeeded(&run?)
}

fn bring_along(service: &Service, old: &Path, new: &Path, stop: &dyn Fn() -> bool) -> Result<(), StoreDirError> {
    let owner = Owner::current("cidr", &service.node);
    // Before anything changes there: another node may use the directory.
    let _new_lock = DirLock::acquire(new, &owner).map_err(|error| match error {
        LockError::Held { .. } => StoreDirError::Shared { locked: error.to_string() },
        error => StoreDirError::Lock(error),
    })?;
    let marker = new.join(MOVING_FILE);
    let is_continued = fs::read(&marker).is_ok_and(|from| from == old.as_os_str().as_encoded_bytes());
    if has_counts(new) && !is_continued {
        return Err(StoreDirError::TwoStores { old: old.into(), new: new.into() });
    }
    files::write_atomic(&marker, old.as_os_str().as_encoded_bytes(), 0o644)?;
    let failed = |source| StoreDirError::Move { old: old.into(), new: new.into(), source };
    // A store that opened this directory would delete files that its manifest does not list.
    remove_if_exists(&new.join(MANIFEST)).map_err(failed)?;
    // The files of the running store never change, so most of them are transferred while it is in use.
    transfer(old, new, stop).map_err(failed)?;
    close_store(service, stop).map_err(failed)?;
    let _old_lock = DirLock::acquire(old, &owner)?;
    transfer(old, new, stop).map_err(failed)?;
    sync_dir(new).map_err(failed)?;
    // A copy, because this file changes.
    copy_file(&old.join(MANIFEST), &new.join(MANIFEST)).map_err(failed)?;
    sync_dir(new).map_err(failed)?;
    // First the manifest: without it the rest is not taken for a store.
    let removed = remove_if_exists(&old.join(MANIFEST)).and_then(|()| remove_content(old));
    if let Err(error) = removed {
        tracing::warn!(dir = %old.display(), %error, "the previous directory of counts could not be emptied");
    }
    Ok(())
}

/// Takes the store out of use and waits for its last query.
fn close_store(service: &Service, stop: &dyn Fn() -> bool) -> io::Result<()> {
    let Some(mut store) = service.set_store(None) else { return Ok(()) };
    while Arc::get_mut(&mut store).is_none() {
        if stop() {
            service.set_store(Some(store));
            return Err(stopped());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the daemon is stopping; the move continues at the next start")
}

/// Makes all files but the manifest available in the new directory, too.
fn transfer(old: &Path, new: &Path, stop: &dyn Fn() -> bool) -> io::Result<()> {
    for path in content(old)? {
        if stop() {
            return Err(stopped());
        }
        let target = new.join(path.file_name().unwrap_or_default());
        if path.is_dir() {
            fs::create_dir_all(&target)?;
            transfer(&path, &target, stop)?;
            sync_dir(&target)?;
        } else if fs::hard_link(&path, &target).is_err() {
            // It exists already, or the directory is on another file system.
            copy_file(&path, &target)?;
        }
    }
    Ok(())
}

/// Copies a file, unless the target has the same length and time. One that maintenance has removed meanwhile
/// is left out.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let copied = (|| {
        let source = fs::metadata(from)?;
        let modified = source.modified()?;
        let is_same = |target: fs::Metadata| {
            target.len() == source.len() && target.modified().is_ok_and(|target| target == modified)
        };
        if fs::metadata(to).is_ok_and(is_same) {
            return Ok(());
        }
        fs::copy(from, to)?;
        let target = File::options().write(true).open(to)?;
        target.sync_all()?;
        // Last, because the time marks the copy as complete.
        target.set_times(FileTimes::new().set_modified(modified))
    })();
    match copied {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !from.exists() => Ok(()),
        copied => copied,
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn remove_content(dir: &Path) -> io::Result<()> {
    content(dir)?
        .into_iter()
        .try_for_each(|path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cidr_engine::{Counts, QueryOptions, Window};

    use super::*;
    use crate::service::QueryLimits;

    fn service(data: &Path) -> Arc<Service> {
        fs::create_dir_all(data).unwrap();
        let outbox = crate::outbox::Outbox::open(&data.join("outbox"), "n1").unwrap();
        let limits = QueryLimits { max_queries: 1, query_seconds: 1, query_rows: 1, query_memory_mib: 1 };
        let (peers, metrics) = (crate::peers::Peers::new(None), crate::metrics::Metrics::new("n1"));
        Service::new("n1".into(), data.into(), limits, outbox, peers, metrics)
    }

    fn add(store: &Store, day: i64) {
        let end = day * 86_400 + 900;
        let counts = Counts::from_rows(vec![(7, 1)], Vec::new());
        let window = Window { series: "spam".into(), node: "n1".into(), start: end - 900, end, counts };
        store.commit(None, &[window]).unwrap();
    }

    fn sum(store: &Store) -> String {
        let mut out = Vec::new();
        store.query("show count for 0.0.0.0/0 in spam cidrsize 0", &QueryOptions::at(0), &mut out).unwrap();
        String::from_utf8(out).unwrap().rsplit(' ').next().unwrap().trim().to_owned()
    }

    /// A store with 40 days, some of them condensed.
    fn fill(dir: &Path) {
        let store = Store::open(dir, StoreOptions::owned_by(Owner::current("cidr", "n1"))).unwrap();
        (0..40).for_each(|day| add(&store, day));
        let policy = cidr_engine::RetentionPolicy { retention_days: None, condense_days: Some(5) };
        store.maintain(40 * 86_400, |_| policy, &|| false).unwrap();
    }

    #[test]
    fn counts_move_with_the_directory_by_link_and_copy() {
        let top = tempfile::tempdir().unwrap();
        // Another file system, if this machine has one.
        let other = tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap());
        let (old, service) = (top.path().join("old"), service(&top.path().join("data")));
        fill(&old);
        for new in [top.path().join("linked"), other.path().join("copied"), top.path().join("back")] {
            let from = service.store().map_or(old.clone(), |store| store.dir().to_path_buf());
            fs::create_dir_all(&new).unwrap();
            bring_along(&service, &from, &new, &|| false).unwrap();
            let store = open_at(&service, &new).unwrap();
            assert_eq!(sum(&store), "40");
            assert!(!has_counts(&from) && !from.join(MANIFEST).exists());
            assert!(store.verify(&|| false).unwrap().damage.is_empty());
            service.set_store(Some(store));
        }
    }

    #[test]
    fn failed_move_is_not_repeated() {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("data");
        let service = service(&data);
        let old = top.path().join("old");
        fill(&old);
        fs::write(data.join(LOCATION_FILE), old.to_string_lossy().as_bytes()).unwrap();
        let mut settings = Settings::none();
        settings.servers = vec!["n1".into()];
        // The move to the default directory is interrupted.
        service.apply(settings, &|| true).unwrap();
        service.retry_storage(&|| false);
        assert_eq!(service.store().unwrap().dir(), old);
        assert!(service.store_problem().unwrap().contains("cannot move the counts"));
    }

    #[test]
    fn stores_of_other_nodes_below_the_directory_stay() {
        let top = tempfile::tempdir().unwrap();
        let (shared, service) = (top.path().join("shared"), service(&top.path().join("data")));
        let (own, other) = (shared.join("n1"), shared.join("n2"));
        fill(&shared);
        fill(&other);
        fs::create_dir_all(&own).unwrap();
        for (from, to) in [(&shared, &own), (&own, &shared)] {
            bring_along(&service, from, to, &|| false).unwrap();
            assert_eq!(sum(&open_at(&service, to).unwrap()), "40");
            assert_eq!(sum(&open_at(&service, &other).unwrap()), "40");
        }
    }

    #[test]
    fn interrupted_move_continues_and_foreign_counts_are_kept() {
        let top = tempfile::tempdir().unwrap();
        let (old, new) = (top.path().join("old"), top.path().join("new"));
        let service = service(&top.path().join("data"));
        fill(&old);
        fs::create_dir_all(&new).unwrap();
        let steps = std::cell::Cell::new(0);
        let stop = || steps.replace(steps.get() + 1) == 5;
        let error = bring_along(&service, &old, &new, &stop).unwrap_err();
        assert!(matches!(error, StoreDirError::Move { .. }) && has_counts(&new), "{error}");
        assert_eq!(sum(&open_at(&service, &old).unwrap()), "40", "the former store is complete");
        bring_along(&service, &old, &new, &|| false).unwrap();
        assert_eq!(sum(&open_at(&service, &new).unwrap()), "40");

        fill(&old);
        fs::remove_file(new.join(MOVING_FILE)).unwrap();
        let error = bring_along(&service, &old, &new, &|| false).unwrap_err();
        assert!(matches!(error, StoreDirError::TwoStores { .. }), "{error}");
        assert_eq!(
            (sum(&open_at(&service, &new).unwrap()), sum(&open_at(&service, &old).unwrap())),
            ("40".into(), "40".into())
        );
    }
}
