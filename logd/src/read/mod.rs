//! Reads the aggregated files of many nodes as one stream in time order.
//!
//! The time of a line is that of its record, from the time index beside the file; lines of one file keep
//! their order. A file is opened when the merge reaches its first line, so the cost depends on what is read,
//! not on how many files there are.

pub mod context;
pub mod known;
pub mod page;
mod tail;
pub mod times;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cluster::documents::schema::logd::PathPattern;

use crate::manager::catalog::{AggregatedFile, find, open};
use crate::manager::time_index;

pub use tail::{TailPositions, newest, newest_until};

/// Selects lines.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub log: String,
    /// All if empty.
    pub nodes: Vec<String>,
    /// All if empty.
    pub subclusters: Vec<String>,
    /// Inclusive, microseconds since 1970.
    pub since_us: Option<u64>,
    /// Exclusive.
    pub until_us: Option<u64>,
}

impl Filter {
    /// Criteria that the path does not contain are not applied.
    fn matches(&self, file: &AggregatedFile) -> bool {
        let allows = |allowed: &[String], name: &str| {
            allowed.is_empty() || name.is_empty() || allowed.iter().any(|one| one == name)
        };
        allows(std::slice::from_ref(&self.log), &file.names.log)
            && allows(&self.nodes, &file.names.node)
            && allows(&self.subclusters, &file.names.subcluster)
    }

    pub fn in_time(&self, time_us: u64) -> bool {
        self.since_us.is_none_or(|since| time_us >= since) && self.until_us.is_none_or(|until| time_us < until)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Line<'a> {
    /// The time of its record, microseconds since 1970.
    pub time_us: u64,
    /// Empty if the path does not contain the node.
    pub node: &'a str,
    /// The aggregated file that it is in.
    pub file: &'a Path,
    /// Without the line break.
    pub text: &'a [u8],
}

/// An owned [`Line`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedLine {
    pub time_us: u64,
    pub node: String,
    pub file: Arc<Path>,
    pub text: Vec<u8>,
}

impl OwnedLine {
    pub fn as_line(&self) -> Line<'_> {
        Line { time_us: self.time_us, node: &self.node, file: &self.file, text: &self.text }
    }
}

impl Line<'_> {
    pub fn to_owned(self) -> OwnedLine {
        let (file, text) = (Arc::from(self.file), self.text.to_vec());
        OwnedLine { time_us: self.time_us, node: self.node.to_owned(), file, text }
    }
}

/// The files that can have selected lines.
pub fn files(pattern: &PathPattern, filter: &Filter) -> Vec<AggregatedFile> {
    find(pattern).into_iter().filter(|file| filter.matches(file)).collect()
}

struct Source {
    file: AggregatedFile,
    /// `None` until the merge reaches the file.
    reader: Option<BufReader<Box<dyn Read>>>,
    times: Vec<(u64, u64)>,
    /// The index of the entry in `times` for the current line.
    at: usize,
    offset: u64,
    line: Vec<u8>,
    fallback_us: u64,
}

impl Source {
    fn new(file: AggregatedFile) -> Self {
        let times = time_index::read(file.plain_name());
        let modified = std::fs::metadata(&file.path).and_then(|metadata| metadata.modified()).ok();
        let age = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        let fallback_us = u64::try_from(age.as_micros()).unwrap_or(0);
        Self { file, reader: None, times, at: 0, offset: 0, line: Vec::new(), fallback_us }
    }

    /// The time of the current line. Before the first line, the earliest time that it can have.
    fn time_us(&self) -> u64 {
        self.times.get(self.at).map_or(self.fallback_us, |(_, time_us)| *time_us)
    }

    /// Reads the next line; false at the end.
    fn advance(&mut self) -> io::Result<bool> {
        if self.reader.is_none() {
            self.reader = Some(BufReader::with_capacity(64 << 10, open(&self.file.path)?));
        } else {
            self.offset += self.line.len() as u64;
        }
        self.line.clear();
        let Some(reader) = &mut self.reader else { return Ok(false) };
        if reader.read_until(b'\n', &mut self.line)? == 0 {
            return Ok(false);
        }
        while self.times.get(self.at + 1).is_some_and(|(offset, _)| *offset <= self.offset) {
            self.at += 1;
        }
        Ok(true)
    }

    fn text(&self) -> &[u8] {
        self.line.strip_suffix(b"\n").unwrap_or(&self.line)
    }
}

/// Calls `each` for the selected lines in time order until it returns false. Files that cannot be read are
/// reported to `on_error` and skipped.
pub fn merge(
    files: Vec<AggregatedFile>,
    filter: &Filter,
    mut each: impl FnMut(Line<'_>) -> io::Result<bool>,
    mut on_error: impl FnMut(&Path, io::Error),
) -> io::Result<()> {
    let mut sources: Vec<Source> = files.into_iter().map(Source::new).collect();
    let mut queue: BinaryHeap<Reverse<(u64, usize)>> =
        sources.iter().enumerate().map(|(index, source)| Reverse((source.time_us(), index))).collect();
    while let Some(Reverse((_, index))) = queue.pop() {
        let source = &mut sources[index];
        if source.reader.is_some() {
            let (node, file) = (&source.file.names.node, &source.file.path);
            let line = Line { time_us: source.time_us(), node, file, text: source.text() };
            if filter.until_us.is_some_and(|until| line.time_us >= until) {
                // Within one file the time may go back a little; across files of a merge it does not.
                source.reader = None;
                continue;
            }
            if filter.in_time(line.time_us) && !each(line)? {
                return Ok(());
            }
        }
        match source.advance() {
            Ok(true) => queue.push(Reverse((source.time_us(), index))),
            Ok(false) => source.reader = None,
            Err(error) => on_error(&source.file.path, error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::manager::time_index::TimeIndex;

    fn write(path: &Path, lines: &[(u64, &str)]) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut times = TimeIndex::open(path, 0, 0o640).unwrap();
        let mut text = String::new();
        for (second, line) in lines {
            times.add(text.len() as u64, second * 1_000_000);
            text.push_str(line);
            text.push('\n');
        }
        times.flush().unwrap();
        std::fs::write(path, text).unwrap();
    }

    #[test]
    fn lines_of_many_nodes_are_merged_by_time() {
        let dir = tempfile::tempdir().unwrap();
        let pattern: PathPattern = format!("{}/%Y/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
        write(&dir.path().join("2026/main/a"), &[(1, "a1"), (1, "a1 again"), (5, "a5")]);
        write(&dir.path().join("2026/main/b"), &[(2, "b2"), (6, "b6")]);
        write(&dir.path().join("2025/main/a"), &[(0, "old")]);
        write(&dir.path().join("2026/other/a"), &[(3, "other")]);
        let read = |filter: &Filter| {
            let mut out = Vec::new();
            let each = |line: Line<'_>| {
                out.push(String::from_utf8_lossy(line.text).into_owned());
                Ok(true)
            };
            merge(files(&pattern, filter), filter, each, |path, error| panic!("{path:?}: {error}")).unwrap();
            out
        };
        let all = Filter { log: "main".into(), ..Filter::default() };
        assert_eq!(read(&all), ["old", "a1", "a1 again", "b2", "a5", "b6"]);
        let part = Filter { since_us: Some(2_000_000), until_us: Some(6_000_000), ..all.clone() };
        assert_eq!(read(&part), ["b2", "a5"]);
        let until = Filter { since_us: None, ..part.clone() };
        let last = newest_until(files(&pattern, &until), &until, 2).unwrap();
        assert_eq!(last.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"b2", b"a5"]);
        assert_eq!(read(&Filter { nodes: vec!["b".into()], ..all.clone() }), ["b2", "b6"]);

        let rows = |selection: page::Selection| {
            let page = selection.page(&pattern).unwrap();
            let rows: Vec<_> = page.lines.into_iter().map(|row| (row.line.clone(), row.context)).collect();
            (rows, page.has_earlier)
        };
        let mut newest_lines = page::Selection::new(all.clone(), 2, None).unwrap();
        newest_lines.newest = true;
        assert_eq!(rows(newest_lines), (vec![("a5".into(), false), ("b6".into(), false)], true));
        write(&dir.path().join("2026/burst/a"), &[(1, "one"), (1, "two"), (1, "three")]);
        let mut burst = page::Selection::new(Filter { log: "burst".into(), ..Filter::default() }, 2, None).unwrap();
        burst.newest = true;
        assert_eq!(rows(burst), (vec![("two".into(), false), ("three".into(), false)], true));
        let search = page::Search { regex: "a5", ignore_case: false, invert: false };
        let mut around = page::Selection::new(all.clone(), 10, Some(search)).unwrap();
        around.context = 1;
        assert_eq!(rows(around), (vec![("a1 again".into(), true), ("a5".into(), false)], false));

        let (last, mut positions) = newest(files(&pattern, &all), 2).unwrap();
        assert_eq!(last.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"a5", b"b6"]);
        write(&dir.path().join("2026/main/b"), &[(2, "b2"), (6, "b6"), (7, "b7")]);
        write(&dir.path().join("2026/main/c"), &[(6, "c6")]);
        let new_lines = positions.new_lines(&files(&pattern, &all)).unwrap();
        assert_eq!(new_lines.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"c6", b"b7"]);
    }
}
