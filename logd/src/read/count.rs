//! Counts the selected lines on all cores: for each interval, and by a value of each line.
//!
//! Sums need no order, so each thread takes the next part of any file. It adds up a few thousand rows by itself, and
//! then moves them to the common table.
//!
//! Invariant: every row is exact. The table takes all new rows until it is full, and none afterwards. So a row that
//! it has lacks no line, and the lines of the other rows are counted together.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use config_documents::schema::logd::{FilePattern, PathPattern, PathPiece};
use ec_daemon::control::Failure;
use ec_daemon::local_time::{interval_around, rfc3339_local};
use ec_wire::daemons::logd::{CountRow, Counts};
use ec_wire::sync::locked;
use regex::bytes::CaptureLocations;
use tokio_util::sync::CancellationToken;

use super::matcher::Matcher;
use super::position::Position;
use super::source::{Part, Precision, Source, Wanted};
use super::{Filter, Line};
use crate::manager::catalog::AggregatedFile;
use crate::origin::{self, Origin};
use crate::path::now_us;

/// The rows of a result, and the text of their values. Further lines are counted as `other`.
pub const MAX_ROWS: usize = 100_000;
const MAX_VALUE_BYTES: usize = 16 << 20;
/// What a thread adds up before it moves its rows to the common table.
const THREAD_ROWS: usize = 4_096;
const THREAD_VALUE_BYTES: usize = 1 << 20;
const SECOND_US: u64 = 1_000_000;

/// What tells the lines of one interval apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    Node,
    /// The container, else the file or unit.
    Origin,
    /// The group of the pattern with this index.
    Group(usize),
}

/// What is counted.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    pub filter: &'a Filter,
    pub matcher: &'a Matcher,
    /// All lines if empty.
    pub origins: &'a [FilePattern],
    /// The length of an interval.
    pub per_s: Option<NonZeroU32>,
    pub by: Option<By>,
    /// Only so many values of each interval, the most frequent ones.
    pub top: Option<NonZeroUsize>,
}

/// The result of a count.
#[derive(Debug)]
pub struct Counted {
    pub counts: Counts,
    /// The files that could not be read to their end.
    pub unread: Vec<PathBuf>,
}

/// Sums by the first second of an interval, and by value.
#[derive(Default)]
struct Table {
    intervals: BTreeMap<u64, HashMap<String, u64>>,
    rows: usize,
    value_bytes: usize,
    /// The lines whose rows did not fit.
    overflow: u64,
}

/// One thread's share of a count.
struct Worker<'a> {
    question: Question<'a>,
    common: &'a Mutex<Table>,
    own: Table,
    /// The interval of the last line, in seconds.
    interval: Range<u64>,
    groups: CaptureLocations,
}

impl By {
    /// A group of the pattern wins over a word of the same name.
    pub fn parse(name: &str, matcher: &Matcher) -> Result<Self, Failure> {
        let group = matcher.regex().capture_names().position(|group| group == Some(name));
        match (group, name) {
            (Some(_), _) if matcher.is_inverted() => {
                Err(Failure::new(format!("lines that do not match have no group {name}")).code("usage"))
            }
            (Some(index), _) => Ok(Self::Group(index)),
            (None, "node") => Ok(Self::Node),
            (None, "origin") => Ok(Self::Origin),
            (None, _) => Err(Failure::new(format!("the pattern has no group named {name}"))
                .hint(format!(r"count by node, by origin, or by a part of the pattern such as (?<{name}>\S+)"))
                .code("usage")),
        }
    }
}

impl Question<'_> {
    /// Refuses what the files of a pattern cannot answer.
    pub fn check(&self, pattern: &PathPattern) -> Result<(), Failure> {
        if self.by == Some(By::Node) && !pattern.has(&PathPiece::Node) {
            let failure = Failure::new(format!("the lines of all nodes are in the same files: {pattern}"));
            return Err(failure.hint(format!("{} in logfile separates them", PathPiece::Node)));
        }
        let (Some(per_s), Some(since_us)) = (self.per_s, self.filter.since_us) else { return Ok(()) };
        let seconds = self.end_us().saturating_sub(since_us) / SECOND_US;
        if seconds / u64::from(per_s.get()) >= MAX_ROWS as u64 {
            let failure = Failure::new(format!("the time range has more than {MAX_ROWS} intervals"));
            return Err(failure.hint("choose a longer --per, or a later --since").code("usage"));
        }
        Ok(())
    }

    /// Counts the lines of these files. Blocks. After `stop`, it returns soon, and its result is incomplete.
    pub fn count(&self, files: &[AggregatedFile], stop: &CancellationToken) -> Counted {
        let unread = Mutex::new(Vec::new());
        let skip = |path: &Path, error: io::Error| {
            tracing::error!(path = %path.display(), %error, "a file is skipped");
            locked(&unread).push(path.to_owned());
        };
        let parts_of = |file: &AggregatedFile| {
            let whole = Part::of(file, Position::default(), self.wanted());
            whole.map(Part::split).map_err(|error| skip(&file.path, error)).unwrap_or_default()
        };
        let parts = Mutex::new(files.iter().take_while(|_| !stop.is_cancelled()).flat_map(parts_of));
        let next_part = || locked(&parts).next();
        let common = Mutex::new(Table::default());
        let work = || {
            // Threads that share a regular expression wait for each other's caches.
            let matcher = self.matcher.clone();
            let mut worker = Worker::new(Question { matcher: &matcher, ..*self }, &common);
            while let Some(part) = next_part() {
                let path = part.path().to_owned();
                worker.read(part, stop).unwrap_or_else(|error| skip(&path, error));
            }
            worker.flush();
        };
        std::thread::scope(|scope| {
            for _ in 1..std::thread::available_parallelism().map_or(1, NonZeroUsize::get) {
                // If a thread cannot be started, the others do its work.
                let _ = std::thread::Builder::new().name("count".into()).spawn_scoped(scope, work);
            }
            work();
        });
        let mut unread = std::mem::take(&mut *locked(&unread));
        unread.sort();
        unread.dedup();
        let table = std::mem::take(&mut *locked(&common));
        Counted { counts: self.counts_of(table), unread }
    }

    fn wanted(&self) -> Wanted<'_> {
        let precision = self.per_s.map_or(Precision::Range, Precision::Interval);
        Wanted { filter: self.filter, matcher: Some(self.matcher), from: Position::default(), precision }
    }

    /// The future has no empty intervals.
    fn end_us(&self) -> u64 {
        self.filter.until_us.unwrap_or(u64::MAX).min(now_us())
    }

    fn counts_of(&self, mut table: Table) -> Counts {
        let total = table.intervals.values().flat_map(HashMap::values).sum::<u64>() + table.overflow;
        // In a full table, an interval without a row may have lines.
        if let Some(per_s) = self.per_s.filter(|_| self.by.is_none() && table.overflow == 0) {
            self.add_empty_intervals(&mut table, per_s);
        }
        let mut rows = Vec::new();
        for (start_s, values) in table.intervals {
            let time = self.per_s.map(|_| rfc3339_local(start_s * SECOND_US));
            let mut values = Vec::from_iter(values);
            values.sort_unstable_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            values.truncate(self.top.map_or(usize::MAX, NonZeroUsize::get));
            for (value, count) in values {
                rows.push(CountRow { time: time.clone(), value: self.by.map(|_| value), count });
            }
        }
        let other = total - rows.iter().map(|row| row.count).sum::<u64>();
        Counts { total, rows, other, overflow: table.overflow, per_s: self.per_s.map(NonZeroU32::get) }
    }

    /// An hour without lines is a result, too.
    fn add_empty_intervals(&self, table: &mut Table, per_s: NonZeroU32) {
        let first_line_s = table.intervals.keys().next().copied();
        let Some(mut second) = self.filter.since_us.map(|us| us / SECOND_US).or(first_line_s) else { return };
        let end_s = match (self.filter.since_us.or(self.filter.until_us), table.intervals.keys().next_back()) {
            (None, Some(last_s)) => last_s + 1,
            _ => self.end_us().div_ceil(SECOND_US),
        };
        // One line with a wrong year would make millions.
        if end_s.saturating_sub(second) / u64::from(per_s.get()) > MAX_ROWS as u64 {
            return;
        }
        while second < end_s {
            let interval = interval_around(second, per_s);
            table.intervals.entry(interval.start).or_default().entry(String::new()).or_default();
            second = interval.end.max(second + 1);
        }
    }
}

impl Table {
    fn add(&mut self, start_s: u64, value: &str, lines: u64) {
        if let Some(sum) = self.intervals.get_mut(&start_s).and_then(|values| values.get_mut(value)) {
            *sum += lines;
        } else if self.rows >= MAX_ROWS || self.value_bytes >= MAX_VALUE_BYTES {
            self.overflow += lines;
        } else {
            self.intervals.entry(start_s).or_default().insert(value.to_owned(), lines);
            self.rows += 1;
            self.value_bytes += value.len();
        }
    }
}

impl<'a> Worker<'a> {
    fn new(question: Question<'a>, common: &'a Mutex<Table>) -> Self {
        let groups = question.matcher.regex().capture_locations();
        Self { question, common, own: Table::default(), interval: 0..0, groups }
    }

    fn read(&mut self, part: Part, stop: &CancellationToken) -> io::Result<()> {
        let question = self.question;
        let mut source = Source::new(part, Position::default());
        while source.next_position()?.is_some() && !stop.is_cancelled() {
            source.read(question.wanted());
            while let Some(line) = source.take() {
                self.add(line);
            }
        }
        Ok(())
    }

    fn add(&mut self, line: Line<'_>) {
        if !origin::is_selected(self.question.origins, line.text) {
            return;
        }
        let second = line.time_us / SECOND_US;
        if let Some(per_s) = self.question.per_s.filter(|_| !self.interval.contains(&second)) {
            self.interval = interval_around(second, per_s);
        }
        let value = self.value_of(line);
        self.own.add(self.interval.start, &String::from_utf8_lossy(&value), 1);
        if self.own.rows >= THREAD_ROWS || self.own.value_bytes >= THREAD_VALUE_BYTES {
            self.flush();
        }
    }

    /// Empty for a line that has none.
    fn value_of<'l>(&mut self, line: Line<'l>) -> Cow<'l, [u8]> {
        let value = match self.question.by {
            None => None,
            Some(By::Node) => Some(line.node.as_bytes().into()),
            Some(By::Origin) => Origin::of(line.text).map(|origin| origin.container.unwrap_or(origin.name)),
            Some(By::Group(index)) => {
                let found = self.question.matcher.regex().captures_read(&mut self.groups, line.text);
                let text = found.and_then(|_| self.groups.get(index)).map(|(start, end)| &line.text[start..end]);
                let is_folded = self.question.matcher.ignores_case();
                text.map(|text| if is_folded { text.to_ascii_lowercase().into() } else { text.into() })
            }
        };
        value.unwrap_or_default()
    }

    fn flush(&mut self) {
        let own = std::mem::take(&mut self.own);
        let mut common = locked(self.common);
        for (start_s, values) in &own.intervals {
            values.iter().for_each(|(value, lines)| common.add(*start_s, value, *lines));
        }
    }
}
