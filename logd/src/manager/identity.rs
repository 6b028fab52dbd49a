//! The identity of a manager's archive, which is all of its aggregated files, and where these files are.
//!
//! ```text
//! ROOT/.archive-ID      shows that the manager has written to this directory; contains its generation
//! STATE/archive.json    the pattern in use with its ID, and former patterns with their files
//! ```
//! ROOT is the directory above the first placeholder of `logfile`. Managers that share it have an ID each.
//!
//! Invariants:
//! * Nothing is written below a root that lacks its ID. It may be a mount point without its file system.
//! * Of a former pattern, only the files that were recorded at the change count. Another manager may go on there.
//!
//! Non-goals: noticing single files that are gone. The operator may delete old ones.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use config_documents::schema::logd::PathPattern;
use ec_daemon::os::{files, fstab};
use ec_wire::sync::locked;
use nix::sys::statvfs::{FsFlags, statvfs};
use serde::{Deserialize, Serialize};

use super::catalog::{AggregatedFile, find, find_in, has_any};
use super::coverage;
use super::files::FileError;
use super::generation::Generation;
use super::ownership::{Ownership, Stem};
use super::scope::Scope;
use super::state::State;
use super::writer::Output;
use crate::path::{now_us, root};

const RECORD_FILE: &str = "archive.json";

/// Why a manager writes no files.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(
        "{} lacks the files that this manager has written: mount their file system, or run `logd accept-loss` if \
         they are lost for good",
        root.display()
    )]
    Missing { root: PathBuf },
    #[error("{} is in /etc/fstab, but is not mounted", mount.display())]
    NotMounted { mount: PathBuf },
    #[error("the file system of {} is mounted read-only", root.display())]
    ReadOnly { root: PathBuf },
    #[error("{}", .0.obstacle())]
    Unwritable(FileError),
    #[error(transparent)]
    Record(#[from] files::FileError),
}

/// A pattern, and the identity of its root.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Location {
    pattern: PathPattern,
    /// `None` if the manager may write only to directories below the root.
    id: Option<String>,
}

/// A former `logfile`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Former {
    location: Location,
    /// Relative to the root, and without the extensions of compressed and late files.
    files: BTreeSet<PathBuf>,
    /// Those of them that another manager maintained. They are searched, and never removed.
    #[serde(default)]
    foreign: BTreeSet<PathBuf>,
    /// The root was missing at the change. So all its files are searched, and none is removed.
    #[serde(default)]
    is_unrecorded: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    current: Location,
    former: Vec<Former>,
}

/// The record of one manager. All methods block.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The directory of the manager's state.
    dir: PathBuf,
    /// `None` for a new manager, and for one of a release without identities.
    record: Arc<Mutex<Option<Record>>>,
    /// When the manager wrote last before its start, if it ever did, and the files that it had open then.
    written_us: Option<u64>,
    open_files: Arc<[PathBuf]>,
}

/// The former patterns of the manager with this directory of state.
pub fn former(state: &Path) -> Vec<Former> {
    read(&state.join(RECORD_FILE)).map(|record| record.former).unwrap_or_default()
}

impl Identity {
    pub fn load(dir: &Path, state: &State) -> Self {
        let record = Arc::new(Mutex::new(read(&dir.join(RECORD_FILE))));
        // Searches in other processes read the record.
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.into());
        Self { dir, record, written_us: state.committed_us(), open_files: state.files().keys().cloned().collect() }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The generation of the archive in use, if that has an identity.
    pub(super) fn generation(&self) -> Option<Generation> {
        let marker = locked(&self.record).as_ref()?.current.marker()?;
        Some(Generation::new(marker, &self.dir))
    }

    /// Succeeds if files may be written. Follows a change of the pattern.
    pub fn ensure(&self, output: &Output, ownership: &Ownership) -> Result<(), ArchiveError> {
        let mut record = locked(&self.record);
        let next = match &*record {
            Some(known) if known.current.pattern == output.pattern => return known.current.verify_writable(),
            Some(known) => known.clone().changed_to(output, ownership)?,
            None if self.may_adopt(output) => Record::new(&output.pattern),
            None => return Err(ArchiveError::Missing { root: root(&output.pattern) }),
        };
        *record = Some(self.store(next, output.options.dir)?);
        Ok(())
    }

    /// Gives up the roots that lack their identity, and returns them.
    pub fn accept_loss(&self, output: &Output) -> Result<BTreeSet<PathBuf>, ArchiveError> {
        let mut record = locked(&self.record);
        let mut next = match &*record {
            Some(known) => known.clone(),
            None if self.may_adopt(output) => return Ok(BTreeSet::new()),
            None => Record::new(&output.pattern),
        };
        let lost = next.locations().filter(|location| !location.is_present()).map(Location::root).collect();
        if next.current.is_present() && !next.former.iter().all(Former::is_present) {
            coverage::record_loss(&output.pattern, output.options.dir)?;
        }
        next.former.retain(Former::is_present);
        if !next.current.is_present() {
            refuse_unmounted(&output.pattern)?;
            coverage::record_loss(&output.pattern, output.options.dir)?;
            next.current = Location::new(&output.pattern);
        }
        *record = Some(self.store(next, output.options.dir)?);
        Ok(lost)
    }

    /// Forgets the former patterns whose files have expired, and returns the others.
    pub fn remaining_former(&self) -> Vec<Former> {
        let Some(all) = locked(&self.record).as_ref().map(|record| record.former.clone()) else { return Vec::new() };
        let is_empty = |former: &Former| former.is_present() && former.find(&Scope::default()).is_empty();
        let (empty, remaining): (Vec<Former>, Vec<Former>) = all.into_iter().partition(is_empty);
        if let Some(record) = locked(&self.record).as_mut().filter(|_| !empty.is_empty()) {
            record.former.retain(|former| !empty.contains(former));
            // A pattern that stays in the file is forgotten after the next start.
            let _ = self.write(record);
        }
        remaining
    }

    /// True if an archive without an identity is at the pattern, or can have no files.
    fn may_adopt(&self, output: &Output) -> bool {
        let Some(written_us) = self.written_us else { return true };
        let age = Duration::from_micros(now_us().saturating_sub(written_us));
        let has_expired = output.longest_retention.is_some_and(|retention| age >= retention);
        has_expired || self.open_files.iter().any(|path| path.exists()) || has_any(&output.pattern, &Scope::default())
    }

    /// Stores a record, after giving a new root its identity.
    fn store(&self, mut record: Record, dir_mode: u32) -> Result<Record, ArchiveError> {
        let is_new = !record.current.is_present();
        if is_new {
            record.current.create(dir_mode)?;
        }
        let written = self.write(&record);
        if let Some(marker) = record.current.marker().filter(|_| is_new && written.is_err()) {
            // The next attempt has another identity.
            let _ = std::fs::remove_file(marker);
        }
        written?;
        Ok(record)
    }

    fn write(&self, record: &Record) -> Result<(), files::FileError> {
        let json = serde_json::to_vec(record).expect("patterns and their paths are UTF-8");
        files::write_atomic(&self.dir.join(RECORD_FILE), &json, 0o644)
    }
}

impl Record {
    fn new(pattern: &PathPattern) -> Self {
        Self { current: Location::new(pattern), former: Vec::new() }
    }

    fn locations(&self) -> impl Iterator<Item = &Location> {
        std::iter::once(&self.current).chain(self.former.iter().map(|former| &former.location))
    }

    fn changed_to(mut self, output: &Output, ownership: &Ownership) -> Result<Self, ArchiveError> {
        let pattern = &output.pattern;
        self.follow_move(pattern);
        let next = self.location_for(pattern)?;
        let location = std::mem::replace(&mut self.current, next);
        self.former.retain(|former| former.location.pattern != *pattern);
        if location.pattern != *pattern {
            self.former.push(Former::record(location, output, ownership));
        }
        Ok(self)
    }

    /// Notices that the operator has moved or copied the files to the root of a pattern.
    fn follow_move(&mut self, pattern: &PathPattern) {
        let moved = Location { pattern: pattern.clone(), id: self.current.id.clone() };
        if moved.id.is_none() || !moved.is_present() {
            return;
        }
        let former = self.former.iter_mut().map(|former| &mut former.location);
        for location in former.chain([&mut self.current]).filter(|location| location.id == moved.id) {
            location.move_to(&moved.root());
        }
    }

    fn location_for(&self, pattern: &PathPattern) -> Result<Location, ArchiveError> {
        let new_root = root(pattern);
        if let Some(known) = self.locations().find(|known| known.root() == new_root) {
            known.verify()?;
            return Ok(Location { pattern: pattern.clone(), id: known.id.clone() });
        }
        // Such directories are probably on one file system.
        let old_root = self.current.root();
        if new_root.starts_with(&old_root) || old_root.starts_with(&new_root) {
            self.current.verify()?;
        }
        Ok(Location::new(pattern))
    }
}

impl Location {
    fn new(pattern: &PathPattern) -> Self {
        let random = getrandom::u64().expect("the kernel's random source works once the machine is up");
        Self { pattern: pattern.clone(), id: Some(format!("{random:016x}")) }
    }

    fn root(&self) -> PathBuf {
        root(&self.pattern)
    }

    fn marker(&self) -> Option<PathBuf> {
        self.id.as_ref().map(|id| self.root().join(format!(".archive-{id}")))
    }

    fn is_present(&self) -> bool {
        self.marker().is_none_or(|marker| marker.exists())
    }

    fn verify(&self) -> Result<(), ArchiveError> {
        if self.is_present() { Ok(()) } else { Err(ArchiveError::Missing { root: self.root() }) }
    }

    fn verify_writable(&self) -> Result<(), ArchiveError> {
        self.verify()?;
        let root = self.root();
        // Without an identity, only the directories below the root need to be writable.
        if self.id.is_some() && statvfs(&root).is_ok_and(|disk| disk.flags().contains(FsFlags::ST_RDONLY)) {
            return Err(ArchiveError::ReadOnly { root });
        }
        Ok(())
    }

    fn create(&mut self, dir_mode: u32) -> Result<(), ArchiveError> {
        let Some(marker) = self.marker() else { return Ok(()) };
        let has_files = has_any(&self.pattern, &Scope::default());
        if !has_files {
            refuse_unmounted(&self.pattern)?;
        }
        match create_empty(&marker, &self.root(), dir_mode) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && has_files => {
                tracing::warn!(path = %marker.display(), %error, "the archive has no identity: a missing mount is not noticed");
                self.id = None;
            }
            Err(source) => return Err(ArchiveError::Unwritable(FileError { action: "create", path: marker, source })),
        }
        Ok(())
    }

    fn move_to(&mut self, new_root: &Path) {
        let escaped = |dir: &Path| dir.display().to_string().trim_end_matches('/').replace('%', "%%");
        let moved = self.pattern.to_string().replacen(&escaped(&self.root()), &escaped(new_root), 1);
        if let Ok(pattern) = moved.parse() {
            self.pattern = pattern;
        }
    }
}

impl Former {
    /// Records the files of a pattern, except where another manager has its own copy of this one's lines.
    fn record(location: Location, output: &Output, ownership: &Ownership) -> Self {
        let is_read = |node: &String| node.is_empty() || output.nodes.as_ref().is_none_or(|nodes| nodes.contains(node));
        let root = location.root();
        let (mut files, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for file in find(&location.pattern) {
            let Ok(relative) = file.plain.strip_prefix(&root) else { continue };
            if ownership.maintains(&Stem::of(&location.pattern, &file.names)) {
                files.insert(relative.to_owned());
            } else if !is_read(&file.names.node) {
                files.insert(relative.to_owned());
                foreign.insert(relative.to_owned());
            }
        }
        Self { is_unrecorded: !location.is_present(), location, files, foreign }
    }

    pub fn pattern(&self) -> &PathPattern {
        &self.location.pattern
    }

    pub fn is_present(&self) -> bool {
        self.location.is_present()
    }

    /// The recorded files that still exist within a scope.
    pub fn find(&self, scope: &Scope<'_>) -> Vec<AggregatedFile> {
        let root = self.location.root();
        let mut found = find_in(self.pattern(), scope);
        found.retain(|file| self.is_unrecorded || is_among(file, &root, &self.files));
        found
    }

    /// The recorded files that this manager may compress and remove.
    pub fn find_own(&self) -> Vec<AggregatedFile> {
        let root = self.location.root();
        let mut found = self.find(&Scope::default());
        found.retain(|file| !self.is_unrecorded && !is_among(file, &root, &self.foreign));
        found
    }
}

fn is_among(file: &AggregatedFile, root: &Path, paths: &BTreeSet<PathBuf>) -> bool {
    file.plain.strip_prefix(root).is_ok_and(|relative| paths.contains(relative))
}

fn read(path: &Path) -> Option<Record> {
    let record = serde_json::from_slice(&std::fs::read(path).ok()?);
    record.inspect_err(|error| tracing::error!(path = %path.display(), %error, "a damaged file is ignored")).ok()
}

fn refuse_unmounted(pattern: &PathPattern) -> Result<(), ArchiveError> {
    fstab::unmounted(&root(pattern)).map_or(Ok(()), |mount| Err(ArchiveError::NotMounted { mount }))
}

fn create_empty(path: &Path, dir: &Path, dir_mode: u32) -> io::Result<()> {
    files::create_dirs(dir, dir_mode).map_err(files::FileError::into_source)?;
    File::create(path)?.sync_all()?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::files::FileOptions;
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn output(dir: &Path, pattern: &str, longest_retention: Option<Duration>) -> Output {
        let options = FileOptions { file: 0o640, dir: 0o755, max_open: 1, max_idle: DAY };
        let pattern = format!("{}/{pattern}", dir.display()).parse().unwrap();
        Output { pattern, options, nodes: None, longest_retention }
    }

    /// A manager without a record, which wrote last two days ago.
    fn upgraded(dir: &Path) -> Identity {
        let written_us = Some(now_us() - 2 * 86_400_000_000);
        Identity { dir: dir.into(), record: Arc::default(), written_us, open_files: Arc::default() }
    }

    fn create(path: &Path) {
        create_empty(path, path.parent().unwrap(), 0o755).unwrap();
    }

    #[test]
    fn existing_archive_is_adopted_where_it_can_be() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let is_adopted =
            |pattern, retention| upgraded(dir).ensure(&output(dir, pattern, retention), &Ownership::new("m1")).is_ok();
        create(&dir.join("san/mail"));
        assert!(is_adopted("san/%{l}", None));
        assert!(!is_adopted("empty/%{l}", None));
        assert!(!is_adopted("empty/%{l}", Some(3 * DAY)));
        assert!(!dir.join("empty").exists());
        assert!(is_adopted("empty/%{l}", Some(DAY)));
    }

    #[test]
    fn archive_that_was_away_at_the_change_is_only_searched() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let identity = upgraded(dir);
        let change_to = |pattern| identity.ensure(&output(dir, pattern, None), &Ownership::new("m1")).unwrap();
        create(&dir.join("san/mail"));
        change_to("san/%{l}");
        std::fs::rename(dir.join("san"), dir.join("away")).unwrap();
        change_to("local/%{l}");
        std::fs::rename(dir.join("away"), dir.join("san")).unwrap();
        let former = identity.remaining_former().remove(0);
        assert!(former.find(&Scope::default()).iter().any(|file| file.path == dir.join("san/mail")));
        assert!(former.find_own().is_empty());
    }

    #[test]
    fn former_files_follow_a_move() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let identity = upgraded(dir);
        let change_to = |pattern| identity.ensure(&output(dir, pattern, None), &Ownership::new("m1")).unwrap();
        create(&dir.join("a/mail.old"));
        change_to("a/%{l}.old");
        change_to("a/%{l}.new");
        create(&dir.join("a/later.old"));
        std::fs::rename(dir.join("a"), dir.join("b")).unwrap();
        change_to("b/%{l}.new");
        let files = former(dir).into_iter().flat_map(|former| former.find(&Scope::default()));
        assert_eq!(files.map(|file| file.path).collect::<Vec<_>>(), [dir.join("b/mail.old")]);
    }
}
