//! Committed lines that the archive no longer has: it was restored from an older copy, or a file was truncated.
//! Lines that a node has lost with its journal are reported here too.
//!
//! Invariant: a loss is recorded for searches before its evidence is overwritten.
//!
//! Non-goals: files that are gone, because the operator may delete them; damage to files that the writer has released.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use config_documents::schema::logd::PathPattern;
use ec_wire::error::Chain;

use super::catalog::names_of;
use super::coverage;
use super::files::Files;
use super::generation::Generation;
use super::scope::Layout;
use super::state::{Changes, FileState, SourceKey, State};
use crate::log::problems::LOSING_FOR;
use crate::notes::Notes;
use crate::path::{as_regex, now_us, rfc3339_local, root};

/// What the note about lost lines is about.
pub(crate) const LOST_LINES: &str = "lines that the archive has lost";
/// How often files that only grow begin a generation, which costs three syncs. Their lengths cover the time between.
const GENERATION_INTERVAL: Duration = Duration::from_secs(10);

/// The writer's checks. They run between commits, and repeat what has failed.
#[derive(Debug)]
pub(super) struct Losses {
    notes: Notes,
    noticed: Option<Instant>,
    advanced: Option<Instant>,
}

impl Losses {
    pub(super) fn new(notes: Notes) -> Self {
        Self { notes, noticed: None, advanced: None }
    }

    /// Records a gap if the archive is an older copy.
    pub(super) fn check_generation(&mut self, generation: &Generation, pattern: &PathPattern, dir_mode: u32) {
        if !generation.is_behind() {
            return;
        }
        if let Err(error) = coverage::record_loss(pattern, dir_mode) {
            return self.report_unrecorded(&root(pattern), &error);
        }
        if let Err(error) = generation.accept() {
            return self.report_unrecorded(&root(pattern), &error);
        }
        self.report(&format!("{} is an older copy, and lacks the lines written since", root(pattern).display()));
    }

    /// Begins a generation after a commit of lines, if one is due.
    pub(super) fn committed(&mut self, generation: &Generation, has_new_files: bool) {
        let is_due = has_new_files || self.advanced.is_none_or(|at| at.elapsed() >= GENERATION_INTERVAL);
        if !is_due || generation.is_behind() {
            return;
        }
        self.advanced = Some(Instant::now());
        if let Err(error) = generation.advance() {
            tracing::debug!(%error, "the archive keeps its generation");
        }
    }

    /// Records a gap for each file that is shorter than committed, and continues the file at its end.
    pub(super) fn check_files(&mut self, state: &mut State, files: &mut Files, pattern: &PathPattern, dir_mode: u32) {
        let shortened: Vec<_> = state.files().keys().filter(|path| is_shortened(state, path)).cloned().collect();
        for path in shortened {
            let recorded = match log_of(pattern, &path) {
                Some(log) => coverage::record_gap(pattern, &log, None, dir_mode),
                None => coverage::record_loss(pattern, dir_mode),
            };
            if let Err(error) = recorded {
                self.report_unrecorded(&path, &error);
                continue;
            }
            files.close(&path);
            match continue_at_end(state, &path) {
                Ok(()) => self.report(&format!("{} is shorter than the manager has written it", path.display())),
                Err(error) => self.report_unrecorded(&path, &error),
            }
        }
    }

    /// Reports a journal that does not continue at the committed position. Its stream has recorded the gap.
    pub(super) fn report_replaced(&mut self, source: &SourceKey) {
        let SourceKey { node, log } = source;
        self.report(&format!(
            "the journal of {log} on {node} was lost or replaced, and may have had lines that were not delivered"
        ));
    }

    /// Ends the note some time after the last loss.
    pub(super) fn expire(&mut self) {
        if self.noticed.take_if(|noticed| noticed.elapsed() >= LOSING_FOR).is_some() {
            self.notes.clear(LOST_LINES);
        }
    }

    fn report(&mut self, what: &str) {
        self.noticed = Some(Instant::now());
        self.notes.set(LOST_LINES, &format!("aggregated files: {}: {what}", &rfc3339_local(now_us())[..19]));
    }

    /// The text has no time, so that each attempt does not log it again.
    fn report_unrecorded(&mut self, path: &Path, error: &(dyn std::error::Error + 'static)) {
        self.noticed = Some(Instant::now());
        let text = format!("{} has lost lines, and that cannot be recorded: {}", path.display(), Chain(error));
        self.notes.set(LOST_LINES, &text);
    }
}

/// True if a file of the writer lacks committed bytes. A new, empty file in its place counts as a deletion.
pub(super) fn is_shortened(state: &State, path: &Path) -> bool {
    let Some(committed) = state.file(path) else { return false };
    let Ok(found) = std::fs::metadata(path) else { return false };
    let is_new = found.len() == 0 && found.ino() != committed.inode.1;
    found.len() < committed.length && !is_new
}

/// The log of a file, if its path names one for certain.
fn log_of(pattern: &PathPattern, path: &Path) -> Option<String> {
    if Layout::new(pattern).is_ambiguous() {
        return None;
    }
    let log = names_of(&as_regex(pattern)?, path)?.log;
    (!log.is_empty()).then_some(log)
}

/// Commits the present length of a file. A line that was cut is ended first, or the next one would be joined to it.
fn continue_at_end(state: &mut State, path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let found = file.metadata()?;
    let mut length = found.len();
    let mut last = *b"\n";
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    if last[0] != b'\n' {
        file.write_all_at(b"\n", length)?;
        file.sync_data()?;
        length += 1;
    }
    let files = vec![(path.to_owned(), Some(FileState { inode: (found.dev(), found.ino()), length }))];
    state.commit(Changes { sources: Vec::new(), files }).map_err(io::Error::other)
}
