//! Which manager writes which files, in a directory that several managers may share.
//!
//! ```text
//! ROOT/.logd/STEM -> MANAGER/NODE    the files of this stem belong to the manager, with lines of this node
//! ROOT/.logd/STEM -> MANAGER         the same, with lines of several nodes
//! ROOT/.logd/STEM -> -               the files had an owner, and are free
//! ROOT/.logd/.MANAGER.lock           held while this manager runs
//! ```
//! ROOT is the directory above the first placeholder of `logfile`, and a stem is the pattern with all names
//! but no times: it stands for the files of all days. In the link's name `/` is `:` and `:` is `%:`; a long
//! name is replaced by its SHA-256.
//!
//! Invariants:
//! * A manager writes, truncates, compresses and removes only files whose stem it owns. A crash does not end
//!   ownership: otherwise another manager could append to a file that the first one truncates at its next
//!   start.
//! * Ownership needs no lock service. A symbolic link is created atomically with its content on network file
//!   systems too.
//! * The lock only says whether the owner runs. It ends with the process, and on a network file system with
//!   the lease of a machine that vanished; until then the same manager on another machine waits.
//! * Ownership ends by configuration: a manager gives up the files of nodes that it no longer reads and of a
//!   former `logfile`, and those of a node that is no manager any more go to the next one that needs them. A
//!   node whose `logd.toml` is not known here counts as a manager: taking its files while it restarts would
//!   destroy lines. Free files keep a link: a manager that owned them before may still have them in its state,
//!   and must not truncate what another one wrote since.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use config_documents::schema::logd::{PathPattern, PathPiece};
use ec_lock::{DirLock, LockError, Owner};
use ec_wire::sync::locked;

use super::catalog::names_of;
use crate::path::{Names, root};

const PROGRAM: &str = env!("CARGO_PKG_NAME");
const DIRECTORY: &str = ".logd";
/// In place of a manager, whose name never begins like this.
const FREE: &str = "-";
/// How long free files keep their link: until no former owner has them in its state.
const FORGET_AFTER: Duration = Duration::from_secs(90 * 86_400);
/// File systems allow 255 bytes.
const LONGEST_NAME: usize = 200;

/// Why files cannot be written yet. The caller tries again.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error("files below {} belong to the manager {owner}", root.display())]
    Owned { root: PathBuf, owner: String },
    /// This manager runs elsewhere, too.
    #[error(transparent)]
    Running(LockError),
    #[error("cannot record the owner of the files in {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The files of one stem.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stem {
    root: PathBuf,
    /// The name of the link.
    name: String,
}

impl Stem {
    /// The files that the lines of a log go to.
    pub fn of(pattern: &PathPattern, names: &Names) -> Self {
        let stem = pattern.stem(|piece| match piece {
            PathPiece::Log => Some(names.log.clone()),
            PathPiece::Node => Some(names.node.clone()),
            PathPiece::Subcluster => Some(names.subcluster.clone()),
            _ => None,
        });
        let root = root(pattern);
        let above = root.display().to_string().replace('%', "%%");
        let relative = stem.trim_prefix(&above).trim_start_matches('/');
        let mut name = relative.replace(':', "%:").replace('/', ":");
        if name.len() > LONGEST_NAME {
            let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, name.as_bytes());
            name = hex::encode(hash);
        }
        Self { root, name }
    }

    fn link(&self) -> PathBuf {
        self.root.join(DIRECTORY).join(&self.name)
    }

    /// The manager that owns the files, and the node whose lines they have.
    fn owner(&self) -> io::Result<Option<(String, String)>> {
        match fs::read_link(self.link()) {
            Ok(target) => Ok(Some(parse_target(&target))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn parse_target(target: &Path) -> (String, String) {
    let target = target.to_string_lossy();
    let (manager, node) = target.split_once('/').unwrap_or((&target, ""));
    (manager.to_owned(), node.to_owned())
}

/// The files that this manager owns. All methods but [`Ownership::configure`] block: the directory may be on a
/// network file system.
#[derive(Debug, Clone)]
pub struct Ownership {
    table: Arc<Mutex<Table>>,
    /// Not in the table, whose lock is held during I/O.
    configured: Arc<ArcSwap<Configured>>,
}

#[derive(Debug)]
struct Configured {
    /// The nodes that may be managers.
    managers: BTreeSet<String>,
    dir_mode: u32,
}

#[derive(Debug)]
struct Table {
    manager: String,
    configured: Arc<ArcSwap<Configured>>,
    /// By root. `None`: it has no locks.
    locks: HashMap<PathBuf, Option<DirLock>>,
    owned: HashSet<Stem>,
}

impl Ownership {
    pub fn new(manager: &str) -> Self {
        let configured = Arc::new(ArcSwap::from_pointee(Configured { managers: BTreeSet::new(), dir_mode: 0o755 }));
        let table = Table {
            manager: manager.into(),
            configured: Arc::clone(&configured),
            locks: HashMap::new(),
            owned: HashSet::new(),
        };
        Self { table: Arc::new(Mutex::new(table)), configured }
    }

    /// Applies a configuration: the nodes that may be managers, and the permissions of new directories.
    pub fn configure(&self, managers: BTreeSet<String>, dir_mode: u32) {
        self.configured.store(Arc::new(Configured { managers, dir_mode }));
    }

    /// Shows to other processes that this manager runs.
    pub fn lock(&self, pattern: &PathPattern) -> Result<(), OwnershipError> {
        locked(&self.table).lock(&root(pattern))
    }

    /// Forgets all locks and claims, because their file system is gone.
    pub fn unlock(&self) {
        let mut table = locked(&self.table);
        table.locks.clear();
        table.owned.clear();
    }

    /// Makes this manager the owner of the files that the lines of a log go to.
    pub fn claim(&self, pattern: &PathPattern, names: &Names) -> Result<(), OwnershipError> {
        let stem = Stem::of(pattern, names);
        let mut table = locked(&self.table);
        if table.owned.contains(&stem) {
            return Ok(());
        }
        table.lock(&stem.root)?;
        let node = if pattern.has(&PathPiece::Node) { names.node.as_str() } else { "" };
        table.take(&stem, node)?;
        // A directory without locks is tried again: it may only have lacked permissions.
        if table.has_lock(&stem.root) {
            table.owned.insert(stem);
        }
        Ok(())
    }

    /// True if another manager owns the files.
    pub fn is_foreign(&self, stem: &Stem) -> bool {
        locked(&self.table).other_owner(stem).is_some()
    }

    /// True if this manager compresses and removes the files: its own, and those that have no manager left.
    pub fn maintains(&self, stem: &Stem) -> bool {
        let owner = locked(&self.table).other_owner(stem);
        owner.is_none_or(|owner| !self.configured.load().managers.contains(&owner))
    }

    /// Gives up the files of nodes that this manager no longer reads, and those that `pattern` cannot produce.
    /// Files that may have uncommitted lines stay: those in `busy`, and with `former_busy` all of former
    /// patterns. False if there were some.
    pub fn release_unread(
        &self,
        pattern: &PathPattern,
        nodes: &BTreeSet<String>,
        busy: &HashSet<Stem>,
        former_busy: bool,
    ) -> bool {
        let mut table = locked(&self.table);
        let (present, names) = (root(pattern), place_names(pattern));
        let mut roots: BTreeSet<PathBuf> = table.locks.keys().cloned().collect();
        roots.insert(present.clone());
        let mut complete = true;
        for (stem, manager, node) in roots.iter().flat_map(|root| stems_below(root)) {
            if manager == FREE {
                table.forget(&stem);
                continue;
            }
            let is_former = stem.root != present || names.as_ref().is_some_and(|names| !names.is_match(&stem.name));
            let is_read = node.is_empty() || nodes.contains(&node);
            if manager != table.manager || (is_read && !is_former) {
                continue;
            }
            if busy.contains(&stem) || (is_former && former_busy) {
                complete = false;
                continue;
            }
            table.owned.remove(&stem);
            let files = stem.link();
            match table.replace(&stem, FREE) {
                Ok(()) => tracing::info!(files = %files.display(), "another manager may write these files"),
                Err(error) => tracing::warn!(files = %files.display(), %error, "cannot give up files"),
            }
        }
        complete
    }
}

/// The stems below a root that have or had an owner, each with the manager and the node.
fn stems_below(root: &Path) -> Vec<(Stem, String, String)> {
    let Ok(entries) = fs::read_dir(root.join(DIRECTORY)) else { return Vec::new() };
    let owned = entries.flatten().filter_map(|entry| {
        let (manager, node) = parse_target(&fs::read_link(entry.path()).ok()?);
        let name = entry.file_name().to_string_lossy().into_owned();
        Some((Stem { root: root.into(), name }, manager, node))
    });
    owned.collect()
}

/// Matches the names of the stems that a pattern can produce, and of more in doubt.
fn place_names(pattern: &PathPattern) -> Option<regex::Regex> {
    // Patterns have no control characters.
    const ANY: &str = "\u{1}";
    let names = Names { log: ANY.into(), node: ANY.into(), subcluster: ANY.into() };
    let name = regex::escape(&Stem::of(pattern, &names).name).replace(ANY, ".+");
    // Long names are hashed.
    regex::Regex::new(&format!("^(?:{name}|[0-9a-f]{{64}})$")).ok()
}

/// The stem of an aggregated file, or of its `.late` file; `None` if the pattern cannot produce its name.
pub fn stem_of_file(pattern: &PathPattern, names: &regex::Regex, path: &Path) -> Option<Stem> {
    Some(Stem::of(pattern, &names_of(names, path)?))
}

impl Table {
    fn other_owner(&self, stem: &Stem) -> Option<String> {
        if self.owned.contains(stem) {
            return None;
        }
        let (owner, _) = stem.owner().ok().flatten()?;
        (owner != self.manager).then_some(owner)
    }

    fn has_lock(&self, root: &Path) -> bool {
        self.locks.get(root).is_some_and(Option::is_some)
    }

    fn lock(&mut self, root: &Path) -> Result<(), OwnershipError> {
        if self.has_lock(root) {
            return Ok(());
        }
        let dir = root.join(DIRECTORY);
        let made = ec_daemon::os::files::create_dirs(&dir, self.configured.load().dir_mode)
            .map_err(ec_daemon::os::files::FileError::into_source);
        let owner = Owner::current(PROGRAM, &self.manager);
        let locked = match made {
            Ok(()) => DirLock::acquire_file(&dir.join(format!(".{}.lock", self.manager)), root, &owner),
            Err(source) => Err(LockError::Io { action: "create", path: dir.clone(), source }),
        };
        let lock = match locked {
            Ok(lock) => Some(lock),
            Err(LockError::Io { source, path, .. }) if will_pass(&source) => {
                return Err(OwnershipError::Io { path, source });
            }
            // That was said before, or its first file will say why it cannot be created.
            Err(LockError::Io { .. }) if self.locks.contains_key(root) || !root.is_dir() => return Ok(()),
            Err(LockError::Io { source, .. }) => {
                // Files were written here before there were locks.
                tracing::warn!(dir = %dir.display(), error = %source, "this directory has no locks: one manager only may write here");
                None
            }
            Err(held) => return Err(OwnershipError::Running(held)),
        };
        self.locks.insert(root.into(), lock);
        Ok(())
    }

    fn take(&self, stem: &Stem, node: &str) -> Result<(), OwnershipError> {
        let link = stem.link();
        let io = |source| OwnershipError::Io { path: link.clone(), source };
        let target = if node.is_empty() { self.manager.clone() } else { format!("{}/{node}", self.manager) };
        match symlink(&target, &link) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) if will_pass(&error) => return Err(io(error)),
            // A file system without links, or a directory that this user may not write to.
            Err(_) => return Ok(()),
        }
        let Some((owner, _)) = stem.owner().map_err(io)? else {
            // The owner is releasing the files right now.
            return Err(io(ErrorKind::Interrupted.into()));
        };
        if owner == self.manager {
            return Ok(());
        }
        let refused = || match owner.as_str() {
            // Another manager is claiming the files right now.
            FREE => io(ErrorKind::Interrupted.into()),
            _ => OwnershipError::Owned { root: stem.root.clone(), owner: owner.clone() },
        };
        if self.configured.load().managers.contains(&owner) {
            return Err(refused());
        }
        // Its lock shows that the former manager has stopped, and excludes a third one that takes over, too.
        let _lock = self.lock_of(&stem.root, &owner).map_err(|_| refused())?;
        if stem.owner().map_err(io)?.is_none_or(|(now, _)| now != owner) {
            return Err(refused());
        }
        self.replace(stem, &target).map_err(io)?;
        if owner != FREE {
            tracing::warn!(former = owner, files = %link.display(), "took over the files of a node that is no longer a manager");
        }
        Ok(())
    }

    /// Takes the lock of a manager that has stopped; `None` if the directory has no locks.
    fn lock_of(&self, root: &Path, owner: &str) -> Result<Option<DirLock>, LockError> {
        let path = root.join(DIRECTORY).join(format!(".{owner}.lock"));
        match DirLock::acquire_file(&path, root, &Owner::current(PROGRAM, &self.manager)) {
            Err(LockError::Io { .. }) if matches!(self.locks.get(root), Some(None)) => Ok(None),
            locked => locked.map(Some),
        }
    }

    /// Changes the owner of files atomically.
    fn replace(&self, stem: &Stem, target: &str) -> io::Result<()> {
        let temporary = stem.root.join(DIRECTORY).join(format!(".{}.new", self.manager));
        let _ = fs::remove_file(&temporary);
        symlink(target, &temporary)?;
        fs::rename(&temporary, stem.link())
    }

    /// Removes the link of files that have been free for long.
    fn forget(&self, stem: &Stem) {
        let link = stem.link();
        let since = fs::symlink_metadata(&link).and_then(|found| found.modified());
        let is_old = since.is_ok_and(|since| since.elapsed().is_ok_and(|age| age >= FORGET_AFTER));
        if is_old
            && let Ok(_lock) = self.lock_of(&stem.root, FREE)
            && let Ok(Some((owner, _))) = stem.owner()
            && owner == FREE
        {
            let _ = fs::remove_file(&link);
        }
    }
}

/// True if the same operation may succeed later.
fn will_pass(error: &io::Error) -> bool {
    use ErrorKind::{Interrupted, QuotaExceeded, StaleNetworkFileHandle, StorageFull, TimedOut};
    matches!(error.kind(), Interrupted | QuotaExceeded | StaleNetworkFileHandle | StorageFull | TimedOut)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn names(node: &str) -> Names {
        Names { log: "a".into(), node: node.into(), subcluster: "default".into() }
    }

    fn manager(name: &str, configured: &[&str]) -> Ownership {
        let ownership = Ownership::new(name);
        ownership.configure(configured.iter().map(|name| (*name).to_owned()).collect(), 0o755);
        ownership
    }

    #[test]
    fn second_manager_is_refused_with_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let pattern: PathPattern = format!("{}/%Y/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
        let (m1, m2) = (manager("m1", &["m1", "m2"]), manager("m2", &["m1", "m2"]));
        m1.claim(&pattern, &names("n1")).unwrap();
        let refused = m2.claim(&pattern, &names("n1")).unwrap_err().to_string();
        assert!(refused.contains("belong to the manager m1"), "{refused}");
        // Each may write the files of nodes of its own, also on other days and in other spellings.
        m2.claim(&pattern, &names("n2")).unwrap();
        let same: PathPattern = format!("{}/%EY/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
        assert!(m1.claim(&same, &names("n2")).is_err());
        // A crash ends the lock, not the ownership.
        drop(m1);
        assert!(m2.claim(&pattern, &names("n1")).is_err());
        assert!(m2.is_foreign(&Stem::of(&pattern, &names("n1"))));
        let m1 = manager("m1", &["m1", "m2"]);
        m1.claim(&pattern, &names("n1")).unwrap();
        // A second process of the same manager waits for the first.
        let moved = manager("m1", &["m1", "m2"]).claim(&pattern, &names("n1")).unwrap_err();
        assert!(matches!(moved, OwnershipError::Running(_)), "{moved}");
    }

    #[test]
    fn files_follow_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let pattern: PathPattern = format!("{}/%{{l}}.%{{n}}", dir.path().display()).parse().unwrap();
        let (m1, m2) = (manager("m1", &["m1", "m2"]), manager("m2", &["m1", "m2"]));
        for node in ["n1", "n2"] {
            m1.claim(&pattern, &names(node)).unwrap();
        }
        // m1 no longer reads n1, whose file still has uncommitted lines at first.
        let (nodes, stem) = (BTreeSet::from(["n2".to_owned()]), Stem::of(&pattern, &names("n1")));
        assert!(!m1.release_unread(&pattern, &nodes, &HashSet::from([stem]), false));
        assert!(m2.claim(&pattern, &names("n1")).is_err());
        assert!(m1.release_unread(&pattern, &nodes, &HashSet::new(), false));
        m2.claim(&pattern, &names("n1")).unwrap();
        // m1 is no longer a manager: its files are free once it has stopped.
        m2.configure(BTreeSet::from(["m2".to_owned()]), 0o755);
        assert!(m2.claim(&pattern, &names("n2")).is_err());
        drop(m1);
        m2.claim(&pattern, &names("n2")).unwrap();
    }

    /// A manager was repaired, while another one wrote its files. Its state still has them.
    #[test]
    fn files_that_were_given_up_stay_foreign() {
        let dir = tempfile::tempdir().unwrap();
        let pattern: PathPattern = format!("{}/%{{l}}.%{{n}}", dir.path().display()).parse().unwrap();
        let stem = Stem::of(&pattern, &names("n1"));
        manager("m1", &["m1"]).claim(&pattern, &names("n1")).unwrap();
        let m2 = manager("m2", &["m2"]);
        m2.claim(&pattern, &names("n1")).unwrap();
        m2.configure(BTreeSet::from(["m1".to_owned(), "m2".to_owned()]), 0o755);
        assert!(m2.release_unread(&pattern, &BTreeSet::new(), &HashSet::new(), false));
        let m1 = manager("m1", &["m1", "m2"]);
        assert!(m1.is_foreign(&stem) && m1.maintains(&stem));
        m1.claim(&pattern, &names("n1")).unwrap();
        assert!(!m1.is_foreign(&stem) && m2.is_foreign(&stem));
    }

    #[test]
    fn files_of_former_logfile_are_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let pattern = |text: &str| format!("{}/{text}", dir.path().display()).parse::<PathPattern>().unwrap();
        let (shared, own, elsewhere) = (pattern("%F/%{l}.%{n}"), pattern("%F/m1/%{l}.%{n}"), pattern("m1/%{l}"));
        let (m1, m2) = (manager("m1", &["m1", "m2"]), manager("m2", &["m1", "m2"]));
        let (nodes, none) = (BTreeSet::from(["n1".to_owned()]), HashSet::new());
        m1.claim(&shared, &names("n1")).unwrap();
        assert!(m1.release_unread(&shared, &nodes, &none, false));
        assert!(m2.claim(&shared, &names("n1")).is_err());
        // The old file still has uncommitted lines at first.
        m1.claim(&own, &names("n1")).unwrap();
        assert!(!m1.release_unread(&own, &nodes, &none, true));
        assert!(m2.claim(&shared, &names("n1")).is_err());
        assert!(m1.release_unread(&own, &nodes, &none, false));
        m2.claim(&shared, &names("n1")).unwrap();
        assert!(m2.claim(&own, &names("n1")).is_err());
        // The same for another directory.
        m1.claim(&elsewhere, &names("n1")).unwrap();
        assert!(m1.release_unread(&elsewhere, &nodes, &none, false));
        m2.claim(&own, &names("n1")).unwrap();
        assert!(m2.claim(&elsewhere, &names("n1")).is_err());
    }
}
