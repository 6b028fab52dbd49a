//! Notifies of changes below a directory, including the exchange of the directory itself.
//!
//! An inotify watch belongs to an inode. After a working copy was exchanged by rename, the watches remain on
//! the old tree. Therefore the parent directory is watched too, and [`DirWatch::rearm`] creates new watches
//! for the tree that the path refers to now. Callers re-arm first and read afterwards, so that a change
//! between the two is not lost. Directories named `.git` are ignored: they change with every `git status`.
//!
//! [`DirWatch::files`] watches a few files of a directory instead, and notifies only after a file was closed
//! or replaced: the incomplete content of a file that is being written may be valid and mean something else.
//!
//! The number of watches per user is limited. [`DirWatch::or_polling`] therefore never fails: while the kernel
//! refuses the watches, it reports a change at each interval.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use notify::event::ModifyKind;
use notify::{Event, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher as _};
use tokio::sync::mpsc;
use tokio::time::Instant;

use ec_wire::error::Chain;

/// A burst of changes ends after this time without one.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// The longest delay of a notification while a burst continues.
const MAX_DELAY: Duration = Duration::from_millis(150);
/// The number of directories that are watched; more would exhaust inotify's limit per user.
const MAX_DIRS: usize = 20_000;

/// A directory could not be watched.
#[derive(Debug, thiserror::Error)]
#[error("cannot watch {}{}", path.display(), reached_limit(source))]
pub struct WatchError {
    pub path: PathBuf,
    pub source: notify::Error,
}

/// Names the setting behind an error, for which the kernel says only "Too many open files".
fn reached_limit(error: &notify::Error) -> &'static str {
    match &error.kind {
        notify::ErrorKind::Io(error) if error.raw_os_error() == Some(nix::libc::EMFILE) => {
            " (see the sysctl fs.inotify.max_user_instances)"
        }
        notify::ErrorKind::MaxFilesWatch => " (see the sysctl fs.inotify.max_user_watches)",
        _ => "",
    }
}

/// A watch of a directory and everything below it, or of some files in it.
#[derive(Debug)]
pub struct DirWatch {
    dir: PathBuf,
    /// The names of the watched files; empty: the whole tree.
    files: &'static [&'static str],
    armed: Option<Armed>,
    /// The last attempt to create the watches has failed, so changes may be missed.
    is_stale: bool,
    /// How often a stale watch reports a change.
    poll_interval: Option<Duration>,
    /// A change has not been reported yet.
    pending: bool,
}

impl DirWatch {
    /// Watches `dir`. It need not exist yet, but its parent must.
    pub fn new(dir: &Path) -> Result<Self, WatchError> {
        Self::files(dir, &[])
    }

    /// Watches the files with these names in `dir`. They and `dir` need not exist yet, but the parent of
    /// `dir` must.
    pub fn files(dir: &Path, files: &'static [&'static str]) -> Result<Self, WatchError> {
        let mut watch = Self::unarmed(dir, files, None);
        watch.rearm()?;
        Ok(watch)
    }

    /// Watches `dir`, and reports a change after each `interval` while that is not possible.
    pub fn or_polling(dir: &Path, interval: Duration) -> Self {
        let mut watch = Self::unarmed(dir, &[], Some(interval));
        watch.rearm_or_warn();
        watch
    }

    fn unarmed(dir: &Path, files: &'static [&'static str], poll_interval: Option<Duration>) -> Self {
        Self { dir: dir.into(), files, armed: None, is_stale: false, poll_interval, pending: false }
    }

    /// Waits for a change and the end of its burst, then re-arms.
    ///
    /// Cancel safe, but the next call starts the debouncing again.
    pub async fn changed(&mut self) {
        if !self.pending {
            match self.poll_interval.filter(|_| self.is_stale) {
                Some(interval) => drop(tokio::time::timeout(interval, self.notified()).await),
                None => self.notified().await,
            }
        }
        self.pending = true;
        let end = Instant::now() + MAX_DELAY;
        while tokio::time::timeout_at(end.min(Instant::now() + DEBOUNCE), self.notified()).await.is_ok() {}
        self.rearm_or_warn();
        self.pending = false;
    }

    /// Replaces the watches by new ones for the tree that the path refers to now.
    pub fn rearm(&mut self) -> Result<(), WatchError> {
        let armed = arm(&self.dir, self.files);
        self.is_stale = armed.is_err();
        self.armed = Some(armed?);
        Ok(())
    }

    /// Warns only of the first of several failures in a row.
    fn rearm_or_warn(&mut self) {
        let has_warned = self.is_stale;
        let Err(error) = self.rearm() else { return };
        match self.poll_interval {
            _ if has_warned => {}
            Some(interval) => tracing::warn!(error = %Chain(&error), "polling every {interval:?} instead"),
            None => tracing::warn!(error = %Chain(&error), "cannot watch the directory again"),
        }
    }

    /// Waits for the next notification of the kernel. Without watches it never returns.
    async fn notified(&mut self) {
        if let Some(armed) = &mut self.armed
            && armed.changes.recv().await.is_some()
        {
            return;
        }
        std::future::pending().await
    }
}

#[derive(Debug)]
struct Armed {
    _watcher: RecommendedWatcher,
    // The channel has capacity 1: a second notification while one is pending has no further information.
    changes: mpsc::Receiver<()>,
}

fn arm(dir: &Path, files: &'static [&'static str]) -> Result<Armed, WatchError> {
    let (sender, changes) = mpsc::channel(1);
    let name = dir.file_name().map(PathBuf::from);
    let parent = crate::os::files::parent(dir).to_path_buf();
    let from_parent = (parent.clone(), name);
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| WatchError { path, source }
    };
    let handler = move |event: notify::Result<Event>| {
        if event.map_or(true, |event| is_relevant(&event, &from_parent, files)) {
            let _ = sender.try_send(());
        }
    };
    // Reads are left out. `ACCESS_CLOSE` is the end of a write.
    let kinds = if files.is_empty() { EventKindMask::CORE } else { EventKindMask::CORE | EventKindMask::ACCESS_CLOSE };
    let config = notify::Config::default().with_follow_symlinks(false).with_event_kinds(kinds);
    let mut watcher = RecommendedWatcher::new(handler, config).map_err(failed(dir))?;
    watcher.watch(&parent, RecursiveMode::NonRecursive).map_err(failed(&parent))?;
    let mut count = 0;
    let mut pending = vec![dir.to_path_buf()];
    while let Some(dir) = pending.pop() {
        count += 1;
        if count > MAX_DIRS {
            return Err(failed(&dir)(notify::Error::new(notify::ErrorKind::MaxFilesWatch)));
        }
        match watcher.watch(&dir, RecursiveMode::NonRecursive) {
            Ok(()) if files.is_empty() => pending.extend(directories_in(&dir)),
            Ok(()) => {}
            // It was removed since it was listed, or does not exist yet; the watch of its parent reports when
            // it is created.
            Err(_) if !dir.exists() => {}
            Err(error) => return Err(failed(&dir)(error)),
        }
    }
    Ok(Armed { _watcher: watcher, changes })
}

/// True for relevant changes. In the parent, all entries except for the directory itself are ignored.
fn is_relevant(event: &Event, (parent, name): &(PathBuf, Option<PathBuf>), files: &[&str]) -> bool {
    if event.paths.is_empty() {
        return true;
    }
    event.paths.iter().any(|path| {
        if path.parent() == Some(parent) {
            path.file_name().map(Path::new) == name.as_deref()
        } else if files.is_empty() {
            true
        } else {
            files.iter().any(|file| path.file_name() == Some(OsStr::new(file))) && is_complete(event.kind, path)
        }
    })
}

/// True when the event completes a change of a file. A file that was opened for writing is complete once it
/// is closed; a link is complete when it is created.
fn is_complete(kind: EventKind, path: &Path) -> bool {
    match kind {
        EventKind::Modify(ModifyKind::Data(_)) => false,
        EventKind::Create(_) => path.symlink_metadata().is_ok_and(|meta| meta.is_symlink() || meta.nlink() > 1),
        _ => true,
    }
}

fn directories_in(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()) && entry.file_name() != ".git")
        .map(|entry| entry.path())
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::fs;

    async fn is_reported(watch: &mut DirWatch) -> bool {
        tokio::time::timeout(Duration::from_secs(60), watch.changed()).await.is_ok()
    }

    #[test]
    fn exhausted_inotify_names_its_sysctl() {
        let source = notify::Error::io(std::io::Error::from_raw_os_error(nix::libc::EMFILE));
        let error = WatchError { path: "/conf".into(), source };
        assert_eq!(error.to_string(), "cannot watch /conf (see the sysctl fs.inotify.max_user_instances)");
    }

    #[tokio::test]
    async fn exchanged_directory_is_reported_and_rearmed() {
        let top = tempfile::tempdir().unwrap();
        let (live, spare) = (top.path().join("conf"), top.path().join("spare"));
        for dir in [&live, &spare] {
            fs::create_dir_all(dir.join("default")).unwrap();
        }
        let mut watch = DirWatch::new(&live).unwrap();
        for _ in 0..3 {
            nix::fcntl::renameat2(
                nix::fcntl::AT_FDCWD,
                &live,
                nix::fcntl::AT_FDCWD,
                &spare,
                nix::fcntl::RenameFlags::RENAME_EXCHANGE,
            )
            .unwrap();
            assert!(is_reported(&mut watch).await, "the exchange was not reported");
            fs::write(live.join("default/a.toml"), b"x").unwrap();
            assert!(is_reported(&mut watch).await, "a change after the exchange was not reported");
        }
    }

    #[tokio::test]
    async fn siblings_git_and_reads_are_ignored() {
        let top = tempfile::tempdir().unwrap();
        let live = top.path().join("conf");
        fs::create_dir_all(live.join(".git")).unwrap();
        fs::create_dir_all(live.join("n1/deep")).unwrap();
        fs::write(live.join("n1/deep/a"), b"x").unwrap();
        let mut watch = DirWatch::new(&live).unwrap();
        fs::write(top.path().join("neighbour"), b"x").unwrap();
        fs::write(live.join(".git/index"), b"x").unwrap();
        fs::read(live.join("n1/deep/a")).unwrap();
        // Events arrive in order: when this one is reported, all earlier ones have been processed.
        fs::write(live.join("n1/deep/b"), b"x").unwrap();
        assert!(is_reported(&mut watch).await);
        let pending = watch.armed.as_mut().unwrap().changes.try_recv();
        assert!(pending.is_err(), "another change was reported too");
    }

    #[tokio::test]
    async fn link_and_its_target_are_both_watched() {
        let top = tempfile::tempdir().unwrap();
        let (one, two, link) = (top.path().join("one/id"), top.path().join("two/id"), top.path().join("etc/identity"));
        for dir in [&one, &two, &top.path().join("etc")] {
            fs::create_dir_all(dir).unwrap();
        }
        crate::os::files::symlink_atomic(&one, &link).unwrap();
        let mut watch = DirWatch::new(&link).unwrap();
        fs::write(one.join("cert.pem"), b"x").unwrap();
        assert!(is_reported(&mut watch).await, "a change behind the link");
        crate::os::files::symlink_atomic(&two, &link).unwrap();
        assert!(is_reported(&mut watch).await, "the link itself");
        fs::write(two.join("cert.pem"), b"x").unwrap();
        assert!(is_reported(&mut watch).await, "a change behind the new link");
    }

    #[tokio::test]
    async fn watched_files_are_reported_once_complete() {
        use std::io::Write as _;
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("etc");
        let mut watch = DirWatch::files(&dir, &["boot.toml"]).unwrap();
        fs::create_dir_all(dir.join("conf")).unwrap();
        assert!(is_reported(&mut watch).await, "the directory itself was created");
        let mut half = fs::File::create(dir.join("boot.toml")).unwrap();
        half.write_all(b"autoupdate = ").unwrap();
        fs::write(dir.join("conf/boot.toml"), b"x").unwrap();
        fs::write(dir.join("other.toml"), b"x").unwrap();
        let early = tokio::time::timeout(DEBOUNCE * 5, watch.armed.as_mut().unwrap().changes.recv()).await;
        assert!(early.is_err(), "an incomplete or irrelevant file was reported");
        half.write_all(b"false\n").unwrap();
        drop(half);
        assert!(is_reported(&mut watch).await, "it was closed");
        fs::write(dir.join("boot.new"), b"x").unwrap();
        fs::rename(dir.join("boot.new"), dir.join("boot.toml")).unwrap();
        assert!(is_reported(&mut watch).await, "it was replaced");
        fs::remove_file(dir.join("boot.toml")).unwrap();
        assert!(is_reported(&mut watch).await, "it was removed");
        std::os::unix::fs::symlink("other.toml", dir.join("boot.toml")).unwrap();
        assert!(is_reported(&mut watch).await, "it was replaced by a link");
    }

    #[tokio::test]
    async fn refused_watch_is_polled_until_it_succeeds() {
        let top = tempfile::tempdir().unwrap();
        let live = top.path().join("absent/conf");
        assert!(DirWatch::new(&live).is_err(), "a watch needs the parent");
        let mut watch = DirWatch::or_polling(&live, Duration::from_millis(1));
        assert!(is_reported(&mut watch).await);
        assert!(watch.is_stale);

        fs::create_dir_all(&live).unwrap();
        assert!(is_reported(&mut watch).await);
        assert!(!watch.is_stale);
        fs::write(live.join("file"), b"x").unwrap();
        assert!(is_reported(&mut watch).await);

        fs::remove_dir_all(top.path().join("absent")).unwrap();
        assert!(is_reported(&mut watch).await);
        assert!(watch.is_stale, "a later refusal counts too");
        assert!(is_reported(&mut watch).await);
    }

    #[tokio::test]
    async fn directory_created_later_is_reported() {
        let top = tempfile::tempdir().unwrap();
        let live = top.path().join("conf");
        let mut watch = DirWatch::new(&live).unwrap();
        fs::create_dir(&live).unwrap();
        assert!(is_reported(&mut watch).await);
        fs::create_dir(live.join("new")).unwrap();
        assert!(is_reported(&mut watch).await);
        fs::write(live.join("new/file"), b"x").unwrap();
        assert!(is_reported(&mut watch).await);
    }
}
