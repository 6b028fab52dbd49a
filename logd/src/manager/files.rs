//! The aggregated files that a manager writes.
//!
//! Files are opened on demand and kept open while they are used. A file is recorded in the state before its
//! first byte is written, so that after a crash every file that may have uncommitted bytes is known.
//!
//! A file that another program has begun is never opened. The manager's lines go to the `.late` file beside it.

use ec_wire::sync::locked;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::catalog::{COMPRESSED_EXTENSIONS, LATE_EXTENSION, with_extension};
use super::state::{FileState, State};
use super::time_index::TimeIndex;
use super::{foreign, record};

/// From this number of files on, one sync of the file system is cheaper than one per file.
const MAX_FILE_SYNCS: usize = 32;
/// The interval at which an open file is compared with the file of its name.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Modes and limits of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileOptions {
    pub file: u32,
    pub dir: u32,
    /// The number of open files.
    pub max_open: usize,
    /// How long a file without new lines stays open.
    pub max_idle: Duration,
}

/// Ownership of files: the writer owns a file while it may grow or be truncated, the janitor while it
/// compresses or removes it.
#[derive(Debug, Clone, Default)]
pub struct Claims(Arc<Mutex<Claimed>>);

#[derive(Debug, Default)]
struct Claimed {
    writer: HashSet<PathBuf>,
    janitor: HashSet<PathBuf>,
}

impl Claims {
    fn claimed(&self) -> std::sync::MutexGuard<'_, Claimed> {
        locked(&self.0)
    }

    /// Claims a file for the writer; false if the janitor owns it.
    pub fn claim_for_writer(&self, path: &Path) -> bool {
        let mut claimed = self.claimed();
        let free = !claimed.janitor.contains(path);
        if free {
            claimed.writer.insert(path.into());
        }
        free
    }

    /// Releases the writer's claim.
    pub fn release_writer(&self, path: &Path) {
        self.claimed().writer.remove(path);
    }

    /// Claims a file for the janitor; false if the writer owns it.
    pub fn claim_for_janitor(&self, path: &Path) -> bool {
        let mut claimed = self.claimed();
        let free = !claimed.writer.contains(path);
        if free {
            claimed.janitor.insert(path.into());
        }
        free
    }

    /// Releases the janitor's claim.
    pub fn release_janitor(&self, path: &Path) {
        self.claimed().janitor.remove(path);
    }
}

#[derive(Debug)]
struct OpenFile {
    /// The actual path: the requested one, or the `.late` file beside it.
    path: PathBuf,
    /// Another program has begun the requested file.
    is_diverted: bool,
    file: File,
    times: Option<TimeIndex>,
    committed: FileState,
    /// The lines of this commit, and their number.
    pending: Vec<u8>,
    lines: u64,
    used: Instant,
    checked: Instant,
}

/// The open files by requested path.
#[derive(Debug)]
pub struct Files {
    open: HashMap<PathBuf, OpenFile>,
    claims: Claims,
    /// Files with lines of this commit.
    dirty: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct FileError {
    pub action: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

impl FileError {
    fn new<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| Self { action, path: path.into(), source }
    }

    /// True if the operation can succeed once there is free space.
    pub fn is_full(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// What is in the way of a file that cannot be opened: the same text for all files behind it.
    pub fn obstacle(&self) -> String {
        let existing = self.path.ancestors().find(|path| path.exists()).unwrap_or(&self.path);
        format!("cannot write to {}: {}", existing.display(), self.source)
    }
}

impl Files {
    pub fn new(claims: Claims) -> Self {
        Self { open: HashMap::new(), claims, dirty: Vec::new() }
    }

    /// Opens a file of the archive at `root`, unless it is open. After an error the call can be repeated.
    pub fn open(&mut self, root: &Path, path: &Path, state: &State, options: FileOptions) -> Result<(), FileError> {
        if self.open.get(path).is_some_and(|open| open.pending.is_empty() && open.is_deleted()) {
            self.open.remove(path);
        }
        if let Some(open) = self.open.get_mut(path) {
            open.skip_appended();
        } else {
            let file = self.open_one(root, path, state, options)?;
            if file.path != path {
                tracing::warn!(path = %file.path.display(), "lines go to a late file, because their own is compressed or another program's");
            }
            self.open.insert(path.into(), file);
        }
        Ok(())
    }

    /// Buffers lines, each with its time, for the next [`Files::write`]. Their file was opened for this commit.
    pub fn add<'a>(&mut self, path: &Path, lines: impl Iterator<Item = (u64, &'a [u8])>) {
        let file = self.open.get_mut(path).expect("files are closed only between commits");
        if file.pending.is_empty() {
            self.dirty.push(path.into());
        }
        lines.for_each(|(time_us, line)| file.add(time_us, line));
    }

    /// The files with buffered lines that the state does not have yet. They must be committed before anything is
    /// written.
    pub fn unrecorded(&self, state: &State) -> Vec<(PathBuf, Option<FileState>)> {
        let dirty = self.dirty.iter().filter_map(|path| self.open.get(path));
        let unknown = dirty.filter(|file| state.file(&file.path) != Some(file.committed));
        unknown.map(|file| (file.path.clone(), Some(file.committed))).collect()
    }

    /// The number of buffered lines that arrived too late for their own file.
    pub fn late_lines(&self) -> u64 {
        let late = self.dirty.iter().filter_map(|path| self.open.get(path).filter(|file| file.path != *path));
        late.map(|file| file.lines).sum()
    }

    /// Returns the first file of another program whose `.late` file is open.
    pub(super) fn first_diverted(&self) -> Option<&Path> {
        self.open.iter().filter(|(_, open)| open.is_diverted).map(|(wanted, _)| wanted.as_path()).min()
    }

    fn open_one(&self, root: &Path, wanted: &Path, state: &State, options: FileOptions) -> Result<OpenFile, FileError> {
        let compressed =
            |path: &Path| COMPRESSED_EXTENSIONS.iter().any(|extension| with_extension(path, extension).exists());
        let is_diverted = state.file(wanted).is_none() && foreign::has_begun(root, wanted);
        let late = is_diverted || compressed(wanted) || !self.claims.claim_for_writer(wanted);
        let path = if late { with_extension(wanted, LATE_EXTENSION) } else { wanted.to_path_buf() };
        if late && !self.claims.claim_for_writer(&path) {
            // The late file is being removed because of its age. That is rare enough to retry as on a full
            // disk.
            let error = io::Error::new(io::ErrorKind::StorageFull, "the late file is being removed");
            return Err(FileError { action: "open", path, source: error });
        }
        if let Some(dir) = path.parent() {
            let made = ec_daemon::os::files::create_dirs(dir, options.dir)
                .map_err(ec_daemon::os::files::FileError::into_source);
            made.map_err(FileError::new("create the directory of", &path))?;
        }
        let new = !path.exists();
        let open = || {
            // An existing file may have the lines of another program, and so is not recorded here.
            if new {
                record::add_synced(root, &path, record::Modes { file: options.file, dir: options.dir })?;
            }
            let file = OpenOptions::new().write(true).create(true).truncate(false).mode(options.file).open(&path)?;
            // Writes fail once this machine has lost its locks to the next manager.
            ec_lock::fence(&file);
            if new {
                // Independent of the umask.
                file.set_permissions(Permissions::from_mode(options.file))?;
                file.sync_all()?;
                if let Some(dir) = path.parent() {
                    File::open(dir)?.sync_all()?;
                }
            }
            let found = file.metadata()?;
            Ok((file, FileState { inode: (found.dev(), found.ino()), length: found.len() }))
        };
        let (file, mut committed) = open().map_err(FileError::new("open", &path))?;
        // Bytes beyond the committed length are left over from a failed commit of this process.
        if let Some(known) =
            state.file(&path).filter(|known| known.inode == committed.inode && known.length < committed.length)
        {
            foreign::save_tail(&path, known.length)?;
            file.set_len(known.length).map_err(FileError::new("truncate", &path))?;
            committed = known;
        }
        // Without times the lines are readable all the same.
        let times = TimeIndex::open(&path, committed.length, options.file).ok();
        let now = Instant::now();
        let pending = Vec::new();
        Ok(OpenFile { path, is_diverted, file, times, committed, pending, lines: 0, used: now, checked: now })
    }

    /// Writes and syncs the lines of this commit, and returns the new lengths. After an error the call can be
    /// repeated.
    pub fn write(&mut self) -> Result<Vec<(PathBuf, Option<FileState>)>, FileError> {
        for path in &self.dirty {
            let Some(open) = self.open.get_mut(path) else { continue };
            let written = open.file.write_all_at(&open.pending, open.committed.length);
            if let Err(error) = written {
                // Remove the partial write, which readers would see; the next attempt writes it again.
                let _ = open.file.set_len(open.committed.length);
                return Err(FileError::new("write", &open.path)(error));
            }
        }
        self.sync()?;
        let mut committed = Vec::with_capacity(self.dirty.len());
        for path in &self.dirty {
            let Some(open) = self.open.get(path) else { continue };
            let length = open.committed.length + open.pending.len() as u64;
            committed.push((open.path.clone(), Some(FileState { length, ..open.committed })));
        }
        Ok(committed)
    }

    fn sync(&self) -> Result<(), FileError> {
        let dirty = || self.dirty.iter().filter_map(|path| self.open.get(path));
        if self.dirty.len() >= MAX_FILE_SYNCS {
            let by_device: BTreeMap<u64, &OpenFile> = dirty().map(|open| (open.committed.inode.0, open)).collect();
            for open in by_device.values() {
                let synced = nix::unistd::syncfs(&open.file);
                synced.map_err(|errno| FileError::new("sync the file system of", &open.path)(errno.into()))?;
            }
            if syncfs_reports_errors() {
                return Ok(());
            }
        }
        for open in dirty() {
            open.file.sync_data().map_err(FileError::new("fsync", &open.path))?;
        }
        Ok(())
    }

    /// Called after the state is committed: the written lines count now.
    pub fn committed(&mut self) {
        let now = Instant::now();
        for path in self.dirty.drain(..) {
            let Some(open) = self.open.get_mut(&path) else { continue };
            open.committed.length += open.pending.len() as u64;
            open.pending.clear();
            open.pending.shrink_to(256 << 10);
            open.lines = 0;
            open.used = now;
            if let Some(times) = &mut open.times
                && times.flush(open.committed.length).is_err()
            {
                open.times = None;
            }
        }
    }

    /// Drops the lines of this commit, removes what was written of them, and closes their files.
    pub fn discard(&mut self) {
        for open in self.dirty.drain(..).filter_map(|path| self.open.remove(&path)) {
            // The file is also truncated when it is opened again.
            let _ = open.file.set_len(open.committed.length);
        }
    }

    /// Closes a file, under its own name or as a `.late` file. Called between commits.
    pub(super) fn close(&mut self, path: &Path) {
        self.open.retain(|_, open| open.path != path);
    }

    /// Closes deleted files that have no lines of this commit. That frees their space.
    pub fn close_deleted(&mut self) {
        self.open.retain(|_, open| !open.pending.is_empty() || !open.is_deleted());
    }

    /// True if a file with lines of this commit was deleted. Those lines must not be acknowledged.
    pub(super) fn has_lines_in_deleted(&self) -> bool {
        self.dirty.iter().filter_map(|path| self.open.get(path)).any(OpenFile::is_deleted)
    }

    /// Closes files that are idle, that were renamed or replaced, or that exceed the limit.
    pub fn close_idle(&mut self, options: FileOptions) {
        let now = Instant::now();
        self.open.retain(|_, open| {
            if now.duration_since(open.used) >= options.max_idle {
                return false;
            }
            if now.duration_since(open.checked) >= CHECK_INTERVAL {
                open.checked = now;
                let named = std::fs::metadata(&open.path).map(|found| (found.dev(), found.ino()));
                return named.is_ok_and(|inode| inode == open.committed.inode);
            }
            true
        });
        self.close_surplus(options.max_open);
    }

    /// Closes the least recently used files down to a number. Called between commits, when no lines are
    /// buffered.
    pub fn close_surplus(&mut self, max_open: usize) {
        let surplus = self.open.len().saturating_sub(max_open);
        if surplus > 0 {
            let mut by_age: Vec<(Instant, PathBuf)> =
                self.open.iter().map(|(path, open)| (open.used, path.clone())).collect();
            by_age.sort_unstable();
            by_age.into_iter().take(surplus).for_each(|(_, path)| drop(self.open.remove(&path)));
        }
    }

    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// True if the file is open, under its own name or as a `.late` file.
    pub fn is_open(&self, path: &Path) -> bool {
        self.open.values().any(|open| open.path == path)
    }

    /// The number of open files.
    pub fn count(&self) -> usize {
        self.open.len()
    }
}

impl OpenFile {
    /// The name counts first: on NFS, an open file keeps a hidden link when it is deleted.
    fn is_deleted(&self) -> bool {
        match std::fs::metadata(&self.path) {
            Ok(named) if (named.dev(), named.ino()) == self.committed.inode => false,
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            _ => self.file.metadata().is_ok_and(|found| found.nlink() == 0),
        }
    }

    /// Continues behind what another program has appended. A failed commit closes its files, so those bytes are never
    /// the manager's.
    fn skip_appended(&mut self) {
        if self.pending.is_empty()
            && let Ok(found) = self.file.metadata()
        {
            self.committed.length = self.committed.length.max(found.len());
        }
    }

    fn add(&mut self, time_us: u64, line: &[u8]) {
        if let Some(times) = &mut self.times {
            times.add(self.committed.length + self.pending.len() as u64, time_us);
        }
        self.pending.extend_from_slice(line);
        self.pending.push(b'\n');
        self.lines += 1;
    }
}

/// Truncates files to their committed length: uncommitted lines will be read from the nodes again. Returns
/// the number of removed bytes.
pub fn truncate_uncommitted(state: &State) -> Result<u64, FileError> {
    let mut removed = 0;
    for (path, committed) in state.files() {
        let found = match std::fs::metadata(path) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(FileError::new("stat", path)(error)),
        };
        if (found.dev(), found.ino()) != committed.inode {
            tracing::warn!(path = %path.display(), "the file was replaced by another one, which is left as it is");
            continue;
        }
        if found.len() < committed.length {
            let missing = committed.length - found.len();
            tracing::error!(path = %path.display(), missing, "the file is shorter than committed: another program truncated it");
            continue;
        }
        if found.len() > committed.length {
            let file = OpenOptions::new().write(true).open(path).map_err(FileError::new("open", path))?;
            foreign::save_tail(path, committed.length)?;
            file.set_len(committed.length).map_err(FileError::new("truncate", path))?;
            file.sync_all().map_err(FileError::new("fsync", path))?;
            removed += found.len() - committed.length;
        }
    }
    Ok(removed)
}

/// Before Linux 5.8, `syncfs` succeeds even if a file could not be written. Only a sync of that file reports it.
fn syncfs_reports_errors() -> bool {
    let Ok(system) = nix::sys::utsname::uname() else { return false };
    let release = system.release().to_string_lossy();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    version >= vec![5, 8]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::state::Changes;
    use super::*;

    #[test]
    fn old_kernel_syncs_each_of_many_files() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::open(&dir.path().join("state"), "m").unwrap();
        let mut files = Files::new(Claims::default());
        let options = FileOptions { file: 0o640, dir: 0o750, max_open: 100, max_idle: Duration::from_secs(60) };
        for number in 0..MAX_FILE_SYNCS {
            let path = dir.path().join(number.to_string());
            files.open(dir.path(), &path, &state, options).unwrap();
            files.add(&path, [(1, &b"line"[..])].into_iter());
        }
        #[allow(unsafe_code)] // nix has it behind a feature for one call.
        // SAFETY: the call takes a number. Afterwards the kernel reports itself to this thread as Linux 2.6.
        let _ = unsafe { libc::personality(libc::UNAME26.unsigned_abs().into()) };
        files.sync().unwrap();
        // A device stands for a file whose sync fails.
        files.open.get_mut(&dir.path().join("0")).unwrap().file = File::open("/dev/null").unwrap();
        let error = files.sync().unwrap_err();
        assert!(error.to_string().contains("fsync"), "{error}");
    }

    #[test]
    fn deleted_file_is_noticed_and_begun_again() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::open(&dir.path().join("state"), "m").unwrap();
        let mut files = Files::new(Claims::default());
        let options = FileOptions { file: 0o640, dir: 0o750, max_open: 10, max_idle: Duration::from_secs(60) };
        let path = dir.path().join("a");
        files.open(dir.path(), &path, &state, options).unwrap();
        std::fs::remove_file(&path).unwrap();
        files.open(dir.path(), &path, &state, options).unwrap();
        files.add(&path, [(1, &b"line"[..])].into_iter());
        files.write().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"line\n");
        assert!(!files.has_lines_in_deleted());
        std::fs::remove_file(&path).unwrap();
        assert!(files.has_lines_in_deleted());
    }

    #[test]
    fn file_of_failed_attempt_stays_uncommitted() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = State::open(&dir.path().join("state"), "m").unwrap();
        let (first, second) = (dir.path().join("a"), dir.path().join("b"));
        // The second file is compressed, and its `.late` file is being removed: the attempt fails after the
        // first file was opened.
        std::fs::write(with_extension(&second, ".gz"), "").unwrap();
        let claims = Claims::default();
        let late = with_extension(&second, LATE_EXTENSION);
        assert!(claims.claim_for_janitor(&late));
        let mut files = Files::new(claims.clone());
        let options = FileOptions { file: 0o640, dir: 0o750, max_open: 10, max_idle: Duration::from_secs(60) };
        files.open(dir.path(), &first, &state, options).unwrap();
        assert!(files.open(dir.path(), &second, &state, options).unwrap_err().is_full());
        claims.release_janitor(&late);
        for path in [&first, &second] {
            files.open(dir.path(), path, &state, options).unwrap();
            files.add(path, [(1, &b"line"[..])].into_iter());
        }
        let unknown = files.unrecorded(&state);
        let paths: Vec<_> = unknown.iter().map(|(path, _)| path.clone()).collect();
        assert_eq!(paths, [first.clone(), late.clone()]);
        state.commit(Changes { sources: Vec::new(), files: unknown }).unwrap();
        assert!(files.unrecorded(&state).is_empty());
        files.write().unwrap();
        drop(files);
        // After a crash here both files are known, and the uncommitted lines are removed.
        assert_eq!(truncate_uncommitted(&state).unwrap(), 10);
        assert_eq!([first, late].map(|path| std::fs::read(path).unwrap()), [b"", b""]);
    }
}
