//! Reads the aggregated files of many nodes as one stream in time order.
//!
//! The time of a line is that of its record, from the index beside the file; lines of one file keep their order.
//! A search skips directories by their names, and files and parts of files by their times and tokens. It holds a
//! file only from its first line to its last, so the memory depends on the number of nodes, not of days.
//!
//! Invariant: the result is that of testing every line of every file (`tests.rs`).

pub mod context;
pub mod count;
pub mod known;
pub mod lacks;
pub mod mails;
pub mod matcher;
mod needles;
pub mod outcome;
pub mod page;
pub mod position;
mod source;
mod tail;
#[cfg(test)]
mod tests;
pub mod trace;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use config_documents::schema::logd::{PathPattern, PathPiece};

use crate::manager::catalog::{AggregatedFile, find_in, remove_aliases};
use crate::manager::identity::Former;
use crate::manager::index::timeline::Timeline;
use crate::manager::scope::Scope;
use lacks::Lacks;
use matcher::Matcher;
use position::{Cursor, Position, id_of};
use source::{Part, Precision, Source, Wanted};

pub use tail::{TailPositions, newest, newest_until};

/// Selects lines.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub log: String,
    /// All if empty.
    pub nodes: Vec<String>,
    /// All if empty.
    pub subclusters: Vec<String>,
    /// See [`Scope::known_logs`].
    pub known_logs: Vec<String>,
    /// The manager's former patterns, whose files are searched too.
    pub former: Arc<[Former]>,
    pub lacks: Lacks,
    /// Inclusive, microseconds since 1970.
    pub since_us: Option<u64>,
    /// Exclusive.
    pub until_us: Option<u64>,
}

impl Filter {
    fn scope<'a>(&'a self, logs: &'a [String]) -> Scope<'a> {
        let Self { nodes, subclusters, known_logs, since_us, until_us, .. } = self;
        Scope { logs, nodes, subclusters, known_logs, since_us: *since_us, until_us: *until_us }
    }

    /// False if the files of a pattern mix selected nodes with others.
    fn applies_to(&self, pattern: &PathPattern) -> bool {
        (self.nodes.is_empty() || pattern.has(&PathPiece::Node))
            && (self.subclusters.is_empty() || pattern.has(&PathPiece::Subcluster))
    }

    pub fn in_time(&self, time_us: u64) -> bool {
        self.since_us.is_none_or(|since| time_us >= since) && self.until_us.is_none_or(|until| time_us < until)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Line<'a> {
    /// The time of its record, microseconds since 1970.
    pub time_us: u64,
    /// Empty if the path does not contain the log.
    pub log: &'a str,
    /// Empty if the path does not contain the node.
    pub node: &'a str,
    /// The aggregated file that it is in.
    pub file: &'a Path,
    /// Without the line break.
    pub text: &'a [u8],
}

/// An owned [`Line`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OwnedLine {
    pub time_us: u64,
    pub log: String,
    pub node: String,
    pub file: Arc<Path>,
    pub text: Vec<u8>,
}

impl OwnedLine {
    pub fn as_line(&self) -> Line<'_> {
        Line { time_us: self.time_us, log: &self.log, node: &self.node, file: &self.file, text: &self.text }
    }
}

impl Line<'_> {
    pub fn to_owned(self) -> OwnedLine {
        let (file, text) = (Arc::from(self.file), self.text.to_vec());
        OwnedLine { time_us: self.time_us, log: self.log.to_owned(), node: self.node.to_owned(), file, text }
    }
}

/// The files that can have selected lines.
pub fn files(pattern: &PathPattern, filter: &Filter) -> Vec<AggregatedFile> {
    files_of(pattern, std::slice::from_ref(&filter.log), filter)
}

/// The same for these logs instead of that of the filter.
pub fn files_of(pattern: &PathPattern, logs: &[String], filter: &Filter) -> Vec<AggregatedFile> {
    let scope = filter.scope(logs);
    let former = filter.former.iter().filter(|former| filter.applies_to(former.pattern()));
    let mut files: Vec<AggregatedFile> = former.flat_map(|former| former.find(&scope)).collect();
    files.extend(find_in(pattern, &scope));
    remove_aliases(&mut files);
    // Compression must not change the order. While it ends, a file is there twice, with one time.
    files.sort_by(|a, b| (a.plain_name(), a.compressed).cmp(&(b.plain_name(), b.compressed)));
    let time = |file: &AggregatedFile| file.present().and_then(|(_, found)| found.modified()).ok();
    files.dedup_by(|next, first| next.plain_name() == first.plain_name() && time(next) == time(first));
    files
}

/// A search in files, which are in the order of [`files`].
#[derive(Debug, Clone, Copy)]
pub struct Scan<'a> {
    pub files: &'a [AggregatedFile],
    pub filter: &'a Filter,
    /// All lines without one.
    pub matcher: Option<&'a Matcher>,
}

impl Scan<'_> {
    /// Calls `each` for the selected lines in time order until it returns false. Files that cannot be read are
    /// reported to `on_error` and skipped.
    pub fn run(
        &self,
        mut each: impl FnMut(Line<'_>) -> io::Result<bool>,
        on_error: impl FnMut(&Path, io::Error),
    ) -> io::Result<()> {
        self.steps(Position::default(), |_, line| line.map_or(Ok(true), &mut each), on_error)
    }

    /// The same from a position on. `each` is also called without a line, before more is read: all lines before
    /// that position have been passed.
    pub(crate) fn steps(
        &self,
        from: Position,
        mut each: impl FnMut(Position, Option<Line<'_>>) -> io::Result<bool>,
        mut on_error: impl FnMut(&Path, io::Error),
    ) -> io::Result<()> {
        let wanted = Wanted { filter: self.filter, matcher: self.matcher, from, precision: Precision::Exact };
        let start = |(index, file): (usize, &AggregatedFile)| {
            // Why a file cannot be read is reported when it is reached.
            let latest_us = file.present().map_or(0, |(file, found)| Timeline::first_us(&file, &found));
            Reverse(Position { latest_us, file: index, offset: 0 })
        };
        let mut queue: BinaryHeap<Reverse<Position>> = self.files.iter().enumerate().map(start).collect();
        let mut sources: Vec<Option<Box<Source>>> = self.files.iter().map(|_| None).collect();
        while let Some(Reverse(position)) = queue.pop() {
            let (file, source) = (&self.files[position.file], &mut sources[position.file]);
            let has_line = source.as_ref().is_some_and(|source| source.has_line());
            if !each(position, source.as_mut().and_then(|source| source.take()))? {
                return Ok(());
            }
            let next = match source {
                Some(source) => {
                    if !has_line {
                        source.read(wanted);
                    }
                    source.next_position()
                }
                None => Part::of(file, position, wanted)
                    .and_then(|whole| source.insert(Box::new(Source::new(whole, position))).next_position()),
            };
            match next.map_err(|error| on_error(&file.path, error)) {
                Ok(Some(next)) => queue.push(Reverse(next)),
                Ok(None) | Err(()) => *source = None,
            }
        }
        Ok(())
    }

    fn cursor_at(&self, Position { latest_us, file, offset }: Position) -> Cursor {
        Cursor { latest_us, file: id_of(&self.files[file]), offset, since_us: self.filter.since_us.unwrap_or_default() }
    }
}

/// Calls `each` for all lines of the filter: see [`Scan::run`].
pub fn merge(
    files: Vec<AggregatedFile>,
    filter: &Filter,
    each: impl FnMut(Line<'_>) -> io::Result<bool>,
    on_error: impl FnMut(&Path, io::Error),
) -> io::Result<()> {
    Scan { files: &files, filter, matcher: None }.run(each, on_error)
}
