//! The order of a log's generations, and the entries that begin in one and end in the next.
//!
//! A generation is read as far as it goes before the next one is begun. What it ends with may be incomplete: an
//! entry whose further lines follow the rotation, or half a line of a writer whose file was truncated. That *rest*
//! is stored atomically with the position behind it, and the next text of the same name is read as if it began with
//! the rest. If no such text comes, the rest becomes an entry by itself.
//!
//! ```text
//! key    file:rest:<path>
//! value  u64 0 · u64 time in seconds · the rest; nothing once it is emitted
//! ```

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use logd_journal::Batch;

use super::position::{Inode, State};
use super::rotated::{DATE_DIGITS, is_rotated_name};
use super::writer::Writer;
use super::{QUIET_PERIOD, TailedFile, Tailer};
use crate::input::container::source_of;
use crate::input::entries::ENTRY_QUIET;
use crate::input::lines::Encoding;
use crate::log::{Closed, SourcePosition};

const REST_KEY: &[u8] = b"file:rest:";
/// The longest rest: it is stored in the journal's metadata. A longer one is emitted as it is.
pub(super) const MAX_REST_BYTES: usize = (16 << 10) - 16;

/// The end of a generation, which waits for the next one.
#[derive(Debug)]
pub(super) struct Rest {
    bytes: Vec<u8>,
    since: Instant,
}

/// Orders rotated files with the same time, the oldest first: by falling number, or by rising date.
pub(super) fn rank_by_name(path: &Path) -> (Reverse<u64>, String) {
    let digits: String = path.file_name().unwrap_or_default().to_string_lossy().matches(char::is_numeric).collect();
    match digits.len() < DATE_DIGITS {
        true => (Reverse(digits.parse().unwrap_or_default()), String::new()),
        false => (Reverse(u64::MAX), digits),
    }
}

/// Adds to a batch what is left of the rest of a path.
pub(super) fn store_rest(batch: &mut Batch, path: &Path, rest: &[u8]) {
    let key = [REST_KEY, path.as_os_str().as_bytes()].concat();
    if let Err(error) = batch.set_metadata(&key, &SourcePosition::now(0).encode(rest)) {
        tracing::warn!(path = %path.display(), %error, "the end of a rotated file cannot be stored: a crash may lose it");
    }
}

fn by_rank<'a>(files: impl Iterator<Item = (&'a Inode, &'a TailedFile)>) -> Vec<Inode> {
    let mut files: Vec<_> = files.collect();
    files.sort_by_cached_key(|(_, file)| file.rank());
    files.into_iter().map(|(inode, _)| *inode).collect()
}

impl TailedFile {
    /// The order in which files are read. A late line does not make a renamed file younger.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let time = if self.renamed.is_some() { self.born } else { self.modified };
        (self.is_new, self.renamed.is_none(), time, rank_by_name(&self.path))
    }

    /// True if a runtime writes the output of this source to it.
    fn is_open_for(&self, source: &str) -> bool {
        self.writer == Writer::Open && self.renamed.is_none() && source_of(&self.path) == source
    }

    /// True if a file of a later rank has to wait until this one is read.
    pub(super) fn precedes(&self, later: &Self) -> bool {
        let [name, rotated] = [later, self].map(|file| file.path.file_name().unwrap_or_default());
        // Files of a pattern with dates have no common name.
        let has_ended = self.modified <= later.born && self.path.parent() == later.path.parent();
        self.original_path == later.original_path || is_rotated_name(name, rotated) || has_ended
    }
}

impl Tailer {
    /// Loads the rests that an earlier run has stored.
    pub(super) fn load_rests(&mut self) {
        for (key, value) in self.feed.log.journal().all_metadata() {
            let path = key.strip_prefix(REST_KEY).map(|path| PathBuf::from(OsStr::from_bytes(path)));
            let bytes = value.get(16..).filter(|bytes| !bytes.is_empty());
            if let (Some(path), Some(bytes)) = (path, bytes) {
                self.return_rest(&path, bytes.to_vec());
            }
        }
    }

    /// Reads the renamed files of a name that were created up to a time, the oldest first.
    pub(super) fn catch_up(&mut self, path: &Path, until: (i64, i64)) -> Result<(), Closed> {
        let is_wanted = |file: &TailedFile| file.renamed.is_some() && file.original_path == path && file.born <= until;
        self.read_to_end(&self.ranked(is_wanted))
    }

    /// Reads files as far as they go now: a writer that never pauses does not keep the others waiting.
    pub(super) fn read_to_end(&mut self, inodes: &[Inode]) -> Result<(), Closed> {
        for inode in inodes {
            let length =
                self.files.get(inode).and_then(|file| file.file.metadata().ok()).map_or(0, |found| found.len());
            while !self.feed.stop.is_cancelled() && self.read(*inode)? {
                if self.files.get(inode).is_none_or(|file| file.offset >= length) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Some of the followed files, in the order in which they are read.
    pub(super) fn ranked(&self, is_wanted: impl Fn(&TailedFile) -> bool) -> Vec<Inode> {
        by_rank(self.files.iter().filter(|(_, file)| is_wanted(file)))
    }

    /// Ends the former generations of a name, because another one begins, and returns what that one continues.
    pub(super) fn begin_generation(&mut self, path: &Path, encoding: Encoding) -> Result<Vec<u8>, Closed> {
        let is_former = |file: &TailedFile| {
            let waits = file.has_open_entry() || file.has_incomplete_line();
            waits && file.original_path == path && (file.renamed.is_some() || file.path != path) && !file.is_behind()
        };
        for inode in by_rank(self.moved_files().filter(|(_, file)| is_former(file))) {
            self.end_generation(inode, path)?;
        }
        let rest = if encoding == Encoding::Utf8 { self.rests.remove(path) } else { None };
        Ok(rest.map(|rest| rest.bytes).unwrap_or_default())
    }

    /// Emits or hands on what waits at the end of a rotated file.
    fn end_generation(&mut self, inode: Inode, path: &Path) -> Result<(), Closed> {
        let is_copy = self.files.get(&inode).is_some_and(|file| self.was_truncated(path, file.born));
        let Some(file) = self.files.get_mut(&inode) else { return Ok(()) };
        let is_cut = file.has_incomplete_line() && file.may_continue_line();
        if is_cut && !is_copy {
            // Its writer still has this file.
            return Ok(());
        }
        let mut batch = Batch::new();
        let rest = if is_cut || !file.has_incomplete_line() { file.give_rest() } else { None };
        match rest {
            Some(rest) => self.keep_rest(&mut batch, path, rest),
            None => self
                .feed
                .count_truncated(file.finish(self.containers.lines_of(&file.original_path, &mut batch)).truncated),
        }
        let positions = self.position_for(&mut batch, inode, State::Open);
        self.store(batch, positions.as_slice())
    }

    /// True if a rotated file with this time is a copy, whose original was truncated: the present file of the name is
    /// older. Its writer has not noticed the rotation.
    pub(super) fn was_truncated(&self, path: &Path, rotated: (i64, i64)) -> bool {
        self.files.values().any(|file| file.renamed.is_none() && file.path == path && file.born < rotated)
    }

    /// Keeps the end of a generation for the next one. The batch is to have the position behind it.
    pub(super) fn keep_rest(&mut self, batch: &mut Batch, path: &Path, bytes: Vec<u8>) {
        self.emit_rest(batch, path);
        store_rest(batch, path, &bytes);
        self.return_rest(path, bytes);
    }

    /// Makes a rest that is stored wait for a text.
    pub(super) fn return_rest(&mut self, path: &Path, bytes: Vec<u8>) {
        self.rests.insert(path.into(), Rest { bytes, since: Instant::now() });
    }

    fn emit_rest(&mut self, batch: &mut Batch, path: &Path) {
        let Some(rest) = self.rests.remove(path) else { return };
        let mut entries = self.splitting.from(Encoding::Utf8, b"");
        entries.feed(&rest.bytes, self.containers.lines_of(path, batch));
        entries.finish(self.containers.lines_of(path, batch));
        store_rest(batch, path, b"");
    }

    /// Emits the lines of containers that have waited long enough. A runtime closes a file when its container ends.
    pub(super) fn finish_quiet_containers(&mut self) -> Result<(), Closed> {
        let mut batch = Batch::new();
        self.containers.finish_quiet(|source| self.files.values().any(|file| file.is_open_for(source)), &mut batch);
        self.store(batch, &[])
    }

    /// Emits what has waited long enough for its end, and closes renamed files to which nothing more is written.
    pub(super) fn finish_quiet(&mut self) -> Result<(), Closed> {
        let max_quiet = self.feed.max_quiet;
        let is_due =
            |rest: &Rest| rest.since.elapsed() >= if rest.bytes.ends_with(b"\n") { ENTRY_QUIET } else { max_quiet };
        let due: Vec<PathBuf> =
            self.rests.iter().filter(|(_, rest)| is_due(rest)).map(|(path, _)| path.clone()).collect();
        for path in due {
            let mut batch = Batch::new();
            self.emit_rest(&mut batch, &path);
            self.store(batch, &[])?;
        }
        let is_complete = |file: &TailedFile| match file.has_incomplete_line() {
            true => file.grown.elapsed() >= QUIET_PERIOD && (!file.may_continue_line() || file.is_quiet_for(max_quiet)),
            false => file.has_open_entry() && file.grown.elapsed() >= ENTRY_QUIET,
        };
        for inode in self.ranked(|file| is_complete(file) || file.is_over) {
            let Some(file) = self.files.get_mut(&inode) else { continue };
            if file.file.metadata().is_ok_and(|found| found.len() != file.length) && file.unreadable.is_none() {
                file.active = true;
                continue;
            }
            let mut batch = Batch::new();
            let is_over = file.is_over;
            let counts = file.finish(self.containers.lines_of(&file.original_path, &mut batch));
            self.feed.count_truncated(counts.truncated);
            self.send(batch, inode, if is_over { State::Finished } else { State::Open })?;
            if is_over {
                self.files.remove(&inode);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_rank_the_oldest_first() {
        for names in [["app.log.10", "app.log.2.gz", "app.log"], ["app.log-20261217", "app.log-20261218", "app.log"]] {
            assert!(names.is_sorted_by_key(|name| rank_by_name(Path::new(name))), "{names:?}");
        }
    }
}
