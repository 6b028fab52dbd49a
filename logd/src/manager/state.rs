//! The durable state of a manager: its position in each source, and the length of each file at that position.
//!
//! Both change atomically, with one record of a small journal whose metadata holds the tables, after the
//! files' content is on disk. A start restores the last commit and truncates the files to it: the lines
//! beyond are read again from the sources.
//!
//! ```text
//! source:<node>/<log>   16 bytes UUID of the journal · u64 next number · u64 creation time of the
//!                       segment that holds the record before it, in microseconds
//! file:<path>           u64 device · u64 inode · u64 committed length
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use logd_journal::{Batch, Item, Journal, JournalError, Options, Retention};

use crate::wire::protocol::JournalPosition;

/// Commits have some hundred bytes, so a segment covers a few minutes.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A log of a node, as the source of lines.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceKey {
    pub node: String,
    pub log: String,
}

/// A file as of the last commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileState {
    /// By its inode a file is distinguished from one that replaced it.
    pub inode: (u64, u64),
    pub length: u64,
}

#[derive(Debug)]
pub struct State {
    journal: Journal,
    sources: BTreeMap<SourceKey, JournalPosition>,
    files: BTreeMap<PathBuf, FileState>,
}

/// The changes of one commit.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// New positions of sources.
    pub sources: Vec<(SourceKey, JournalPosition)>,
    /// Files that grew or were created, or (`None`) that the writer released.
    pub files: Vec<(PathBuf, Option<FileState>)>,
}

impl Changes {
    fn is_empty(&self) -> bool {
        self.sources.is_empty() && self.files.is_empty()
    }
}

const SOURCE: &[u8] = b"source:";
const FILE: &[u8] = b"file:";

impl State {
    /// Opens or creates the state in a directory.
    pub fn open(dir: &Path, node: &str) -> Result<Self, JournalError> {
        let options = Options {
            node: node.into(),
            segment_bytes: SEGMENT_BYTES,
            retention: Retention { age: Duration::ZERO, bytes: 0 },
            sync_delay: None,
            ..Options::default()
        };
        let journal = Journal::open(dir, options)?;
        let (mut sources, mut files) = (BTreeMap::new(), BTreeMap::new());
        for (key, value) in journal.all_metadata() {
            if let Some(name) = key.strip_prefix(SOURCE) {
                sources.extend(parse_source(name, &value));
            } else if let Some(path) = key.strip_prefix(FILE) {
                files.extend(parse_file(path, &value));
            }
        }
        Ok(Self { journal, sources, files })
    }

    /// The committed positions of all sources.
    pub fn sources(&self) -> &BTreeMap<SourceKey, JournalPosition> {
        &self.sources
    }

    /// The time of the last commit, or now if that is unknown. `None` if no line was ever written.
    pub fn committed_us(&self) -> Option<u64> {
        if self.sources.is_empty() {
            return None;
        }
        let mut reader = self.journal.reader(self.journal.synced().saturating_sub(1));
        match reader.next_item() {
            Ok(Some(Item::Record(record))) => Some(record.time_us),
            _ => Some(crate::path::now_us()),
        }
    }

    /// A file that the writer owns.
    pub fn file(&self, path: &Path) -> Option<FileState> {
        self.files.get(path).copied()
    }

    /// All files that the writer owns.
    pub fn files(&self) -> &BTreeMap<PathBuf, FileState> {
        &self.files
    }

    /// Makes changes durable atomically. After an error nothing has changed, and the same changes can be
    /// committed again.
    pub fn commit(&mut self, changes: Changes) -> Result<(), JournalError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::new();
        // Metadata is written only together with a record.
        batch.push(crate::path::now_us(), b"")?;
        for (source, position) in &changes.sources {
            let key = [SOURCE, source.node.as_bytes(), b"/", source.log.as_bytes()].concat();
            batch.set_metadata(
                &key,
                &[&position.uuid[..], &position.next.to_le_bytes(), &position.segment_created_us.to_le_bytes()]
                    .concat(),
            )?;
        }
        for (path, state) in &changes.files {
            let key = [FILE, path.as_os_str().as_encoded_bytes()].concat();
            let value = state.map(|state| [state.inode.0, state.inode.1, state.length].map(u64::to_le_bytes).concat());
            batch.set_metadata(&key, &value.unwrap_or_default())?;
        }
        self.journal.append_batch(&mut batch)?;
        self.sources.extend(changes.sources);
        for (path, state) in changes.files {
            match state {
                Some(state) => drop(self.files.insert(path, state)),
                None => drop(self.files.remove(&path)),
            }
        }
        Ok(())
    }
}

fn parse_source(name: &[u8], value: &[u8]) -> Option<(SourceKey, JournalPosition)> {
    let (node, log) = std::str::from_utf8(name).ok()?.split_once('/')?;
    let (uuid, rest) = value.split_first_chunk::<16>()?;
    let number = |at: usize| Some(u64::from_le_bytes(rest.get(at..at + 8)?.try_into().ok()?));
    // Early versions did not store this field.
    let position = JournalPosition { uuid: *uuid, next: number(0)?, segment_created_us: number(8).unwrap_or(0) };
    Some((SourceKey { node: node.into(), log: log.into() }, position))
}

fn parse_file(path: &[u8], value: &[u8]) -> Option<(PathBuf, FileState)> {
    let number = |at: usize| Some(u64::from_le_bytes(value.get(at..at + 8)?.try_into().ok()?));
    let state = FileState { inode: (number(0)?, number(8)?), length: number(16)? };
    Some((PathBuf::from(std::str::from_utf8(path).ok()?), state))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn commits_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let source = SourceKey { node: "n1".into(), log: "mainlog".into() };
        let path = PathBuf::from("/l/a");
        let file = |length| FileState { inode: (1, 2), length };
        let position = |next| JournalPosition { uuid: [7; 16], next, segment_created_us: next * 2 };
        let mut state = State::open(dir.path(), "m").unwrap();
        for n in 1..100 {
            let changes = Changes {
                sources: vec![(source.clone(), position(n))],
                files: vec![(path.clone(), Some(file(n * 10))), (PathBuf::from(format!("/l/{n}")), Some(file(0)))],
            };
            state.commit(changes).unwrap();
            let gone = vec![(PathBuf::from(format!("/l/{n}")), None)];
            state.commit(Changes { sources: vec![], files: gone }).unwrap();
        }
        drop(state);
        let state = State::open(dir.path(), "m").unwrap();
        assert_eq!(state.sources().get(&source), Some(&position(99)));
        assert_eq!(state.files().len(), 1);
        assert_eq!(state.file(&path), Some(file(990)));
    }
}
