//! Query execution: plans which files to read, merges their rows, and prints the result.
//!
//! A query reads a snapshot: the files that were live when it began, whatever is committed or maintained
//! meanwhile.

mod explain;
mod groups;
mod lists;
mod output;
mod plan;
mod run;
mod sources;

use std::io::{self, Write};
use std::sync::Arc;

use ec_blocks::{Block, Family};

use crate::context::ExecContext;
use crate::error::Error;
use crate::language::{Aggregate, Calendar, CountQuery, HELP, Order, ParseError, SERIES, Statement, parse_with};
use crate::lists::Lists;
use crate::merge::Part;
use crate::merge::RangeSums;
use crate::segment::{Segment, TableKey};
use crate::store::Store;
use crate::store::catalog::FileEntry;
use crate::time::{Day, MAX_TIMESTAMP, Timestamp, compact_timestamp};

use explain::{Trace, WindowPart};
pub use groups::Networks;
use lists::{ListFilter, Marks};
pub use output::Format;
use output::Output;
use plan::{Columns, Period, Source, selects};
use run::{Candidate, RowSpec, TopRows};
use sources::Sources;

/// Fewer rows are merged in milliseconds, and the next query reuses the result.
const MIN_UNMERGED_ROWS: u64 = 200_000;

/// With so few tables or days, subtracting others saves nothing.
const FEW_TABLES: usize = 4;

pub const DEFAULT_MEMORY_BYTES: usize = 64 << 20;

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The query needs detail that was dropped when the day was condensed.
    #[error("{what} of {series} on {day} no longer exist: the day was condensed; query whole days and all nodes")]
    Condensed {
        series: String,
        day: Day,
        /// The missing detail, in the plural.
        what: String,
    },
    #[error(
        "the query needs more than {} MiB of memory; use a shorter range, fewer series or a smaller block",
        limit_bytes >> 20
    )]
    MemoryLimit { limit_bytes: usize },
    /// The result exceeds [`QueryOptions::max_rows`].
    #[error("the result has more than {limit} rows; use a smaller block, a shorter cidrsize or a limit")]
    RowLimit { limit: u64 },
    #[error(transparent)]
    Store(#[from] Error),
    /// The reader of the result disconnected or timed out.
    #[error("cannot write the result")]
    Output(#[source] io::Error),
    /// The query's own limit is reached. Ends the execution and never leaves this module.
    #[doc(hidden)]
    #[error("the row limit is reached")]
    LimitReached,
}

impl QueryError {
    /// True if [`QueryOptions::stop`] ended the query.
    pub const fn is_cancelled(&self) -> bool {
        matches!(self, Self::Store(Error::Cancelled))
    }
}

/// The environment and limits of a query.
pub struct QueryOptions<'a> {
    /// The time to which relative times such as `2h` refer.
    pub now: Timestamp,
    pub memory_bytes: usize,
    /// A longer result is an error, unlike one that the `limit` of the query itself truncates.
    pub max_rows: u64,
    pub format: Format,
    /// Called about every microsecond; true cancels the query.
    pub stop: &'a dyn Fn() -> bool,
    /// What `exclude lists`, `only lists` and `mark lists` refer to.
    pub lists: Option<&'a Lists>,
    /// The names for `by as` and `by country`.
    pub networks: Option<&'a dyn Networks>,
    /// Reads times such as `yesterday`.
    pub calendar: Option<&'a dyn Calendar>,
}

impl QueryOptions<'_> {
    /// Options for a query at a time: text format, 64 MiB, no row limit, no cancellation.
    pub fn at(now: Timestamp) -> Self {
        let (memory_bytes, max_rows, format) = (DEFAULT_MEMORY_BYTES, u64::MAX, Format::Text);
        Self { now, memory_bytes, max_rows, format, stop: &|| false, lists: None, networks: None, calendar: None }
    }
}

/// Statistics of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueryStats {
    /// Rows returned.
    pub rows: u64,
    pub blocks: u64,
    /// Peak memory.
    pub memory_bytes: usize,
}

/// The time that a row covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimeBucket {
    /// The whole range of the query.
    Range,
    Day(Day),
    /// A window, or a condensed day.
    Window {
        end: Timestamp,
        start: Timestamp,
    },
}

#[derive(Debug)]
pub struct Row<'a> {
    pub bucket: TimeBucket,
    pub block: Block,
    /// One count per column.
    pub counts: &'a [i64],
}

/// Receives rows in order and enforces both row limits.
pub(crate) struct RowSink<'a> {
    each: &'a mut dyn FnMut(&Row<'_>) -> Result<(), QueryError>,
    left: u64,
    /// See [`QueryOptions::max_rows`].
    max_rows: u64,
    context: &'a ExecContext<'a>,
}

impl RowSink<'_> {
    fn row(&mut self, row: &Row<'_>) -> Result<(), QueryError> {
        if self.left == 0 {
            return Err(QueryError::LimitReached);
        }
        self.left -= 1;
        if self.context.rows() >= self.max_rows {
            return Err(QueryError::RowLimit { limit: self.max_rows });
        }
        self.context.record_row();
        (self.each)(row)
    }
}

impl Store {
    /// Parses a query, executes it, and writes the result to `out`.
    pub fn query(&self, text: &str, options: &QueryOptions<'_>, out: &mut dyn Write) -> Result<QueryStats, QueryError> {
        match parse_with(text, options.calendar).map_err(|error| self.with_series(error))? {
            Statement::Count(query) if query.by.is_some() => {
                let by = query.by.as_ref().expect("the guard has checked it");
                self.grouped(&query, by, options, out)
            }
            Statement::Count(query) => {
                let columns = Columns::resolve(&self.catalog(), &query.series)?;
                let (period, note) = period_of(&query, &columns, options.now);
                let marks = query.mark.as_ref().map(|names| Marks::new(names, options.lists)).transpose()?;
                let (names, note) = (&columns.names, note.as_deref());
                let mut output = Output::begin(options.format, names, query.aggregate, note, marks, out)?;
                let stats = self.run(&query, &columns, period, options, None, &mut |row| output.row(row))?;
                output.end()?;
                Ok(stats)
            }
            Statement::Explain(query) => {
                let columns = Columns::resolve(&self.catalog(), &query.series)?;
                let trace = Trace::default();
                let (period, _) = period_of(&query, &columns, options.now);
                let stats = self.run(&query, &columns, period, options, Some(&trace), &mut |_| Ok(()))?;
                trace.print(&query, period, stats, out).map_err(QueryError::Output)?;
                Ok(stats)
            }
            Statement::Available => output::available(&self.available(), options.format, out),
            Statement::CacheDetails => output::cache(self.files().usage(), self.merged().usage(), options.format, out),
            Statement::Help => {
                out.write_all(HELP.as_bytes()).map_err(QueryError::Output)?;
                Ok(QueryStats::default())
            }
        }
    }

    /// Where a series is expected, an error lists those that exist.
    fn with_series(&self, mut error: ParseError) -> ParseError {
        let catalog = self.catalog();
        if error.expected == [SERIES] && !catalog.series.is_empty() {
            error.expected = catalog.series.keys().cloned().collect();
        }
        error
    }

    /// Executes a parsed query and passes each row to `each`, which can end the execution with an error.
    pub fn rows(
        &self,
        query: &CountQuery,
        options: &QueryOptions<'_>,
        each: &mut dyn FnMut(&Row<'_>) -> Result<(), QueryError>,
    ) -> Result<QueryStats, QueryError> {
        let columns = Columns::resolve(&self.catalog(), &query.series)?;
        let (period, _) = period_of(query, &columns, options.now);
        self.run(query, &columns, period, options, None, each)
    }

    fn run(
        &self,
        query: &CountQuery,
        columns: &Columns,
        period: Period,
        options: &QueryOptions<'_>,
        trace: Option<&Trace>,
        each: &mut dyn FnMut(&Row<'_>) -> Result<(), QueryError>,
    ) -> Result<QueryStats, QueryError> {
        let context = ExecContext::new(options.stop, options.memory_bytes);
        let left = query.limit.unwrap_or(u64::MAX);
        let mut sink = RowSink { each, left, max_rows: options.max_rows, context: &context };
        let lists = query.lists.as_ref().map(|clause| ListFilter::new(clause, options.lists)).transpose()?;
        let lists = lists.as_ref();
        let execution = Execution { store: self, query, columns, period, lists, context: &context, trace };
        match execution.run(&mut sink) {
            Ok(()) | Err(QueryError::LimitReached) => {}
            Err(error) => return Err(error),
        }
        if let Some(trace) = trace {
            trace.take_block_counts(&context);
        }
        Ok(QueryStats { rows: context.rows(), blocks: context.blocks(), memory_bytes: context.memory_peak() })
    }
}

/// An execution in progress.
struct Execution<'a> {
    store: &'a Store,
    query: &'a CountQuery,
    columns: &'a Columns,
    period: Period,
    lists: Option<&'a ListFilter<'a>>,
    context: &'a ExecContext<'a>,
    trace: Option<&'a Trace>,
}

/// The running sums of each family, created when the first block needs them.
struct Sums<'a> {
    context: &'a ExecContext<'a>,
    v4: Option<RangeSums<'a, u32>>,
    v6: Option<RangeSums<'a, u128>>,
}

impl<'a> Sums<'a> {
    const fn new(context: &'a ExecContext<'a>) -> Self {
        Self { context, v4: None, v6: None }
    }

    fn v4(&mut self) -> &mut RangeSums<'a, u32> {
        self.v4.get_or_insert_with(|| RangeSums::new(self.context))
    }

    fn v6(&mut self) -> &mut RangeSums<'a, u128> {
        self.v6.get_or_insert_with(|| RangeSums::new(self.context))
    }
}

impl<'a> Execution<'a> {
    fn run(&self, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        if let Some(trace) = self.trace {
            self.context.count_blocks_by_file();
            trace.begin();
        }
        match (self.query.aggregate, self.query.order) {
            (Some(Aggregate::Trend), _) => self.trend(sink),
            (_, Some(Order::Count)) => self.by_count(sink),
            _ => self.by_block(sink),
        }
    }

    fn row_spec(&self, block: Block, bucket: TimeBucket) -> RowSpec<'a> {
        let bits = block.family().bits();
        let sizes = match block.family() {
            Family::V6 => self.query.sizes_v6.or(self.query.sizes),
            Family::V4 => self.query.sizes,
        };
        let (sizes, threshold) = (sizes.unwrap_or((bits, bits)), self.query.threshold);
        RowSpec { block, sizes, threshold, bucket, lists: self.lists }
    }

    /// The periods with separate rows: the whole range, or each of its days.
    fn periods(&self) -> Vec<(TimeBucket, Period)> {
        if self.query.aggregate != Some(Aggregate::Daily) {
            return vec![(TimeBucket::Range, self.period)];
        }
        let mut days: Vec<Day> = Vec::new();
        for series in &self.columns.series {
            days.extend(series.files.days.range(self.period.days()).map(|(day, _)| *day));
        }
        days.sort_unstable();
        days.dedup();
        days.into_iter().map(|day| (TimeBucket::Day(day), self.period.on(day))).collect()
    }

    fn by_block(&self, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        let mut sums = Sums::new(self.context);
        for (bucket, period) in self.periods() {
            for block in self.query.blocks() {
                let spec = self.row_spec(block, bucket);
                match block.family() {
                    Family::V4 => run::by_block(&spec, &mut self.sources(block, period)?, sums.v4(), sink)?,
                    Family::V6 => run::by_block(&spec, &mut self.sources(block, period)?, sums.v6(), sink)?,
                }
            }
        }
        Ok(())
    }

    /// Returns rows by descending count. If they do not all fit into memory, every pass returns the best rows
    /// among the remaining ones.
    fn by_count(&self, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        let columns = self.columns.names.len();
        let mut below: Option<Candidate> = None;
        let mut counts = Vec::new();
        loop {
            // Half of the memory, because the sources of the pass need some, too.
            let fitting = self.context.available() / 2 / TopRows::row_bytes(columns);
            let most = usize::try_from(sink.left).unwrap_or(usize::MAX).min(fitting);
            let mut top = TopRows::new(most, below.take());
            let mut sums = Sums::new(self.context);
            for (bucket, period) in self.periods() {
                for block in self.query.blocks() {
                    let spec = self.row_spec(block, bucket);
                    match block.family() {
                        Family::V4 => run::by_count(&spec, &mut self.sources(block, period)?, sums.v4(), &mut top)?,
                        Family::V6 => run::by_count(&spec, &mut self.sources(block, period)?, sums.v6(), &mut top)?,
                    }
                }
            }
            let rows = top.into_rows();
            let held = rows.len() * TopRows::row_bytes(columns);
            self.context
                .reserve(held)
                .map_err(|_| QueryError::MemoryLimit { limit_bytes: self.context.memory_limit() })?;
            for row in &rows {
                row.emit(&mut counts, sink)?;
            }
            self.context.release(held);
            // A pass that was not full returned all remaining rows.
            if rows.len() < most || sink.left == 0 {
                return Ok(());
            }
            below = rows.into_iter().next_back();
        }
    }

    fn trend(&self, sink: &mut RowSink<'_>) -> Result<(), QueryError> {
        let mut windows = explain::windows(self.columns, self.period, self.query, self.store.files())?;
        if let Some(step_s) = self.query.step_s {
            windows = explain::in_steps(windows, step_s);
        }
        let mut counts = vec![0; self.columns.names.len()];
        let mut sums = Sums::new(self.context);
        for ((end, start), files) in windows {
            for block in self.query.blocks() {
                match block.family() {
                    Family::V4 => run::sum_of(&self.window_sources(&files, block)?, sums.v4(), &mut counts)?,
                    Family::V6 => run::sum_of(&self.window_sources(&files, block)?, sums.v6(), &mut counts)?,
                }
                if self.query.threshold.is_none_or(|threshold| counts[0] >= threshold) {
                    sink.row(&Row { bucket: TimeBucket::Window { end, start }, block, counts: &counts })?;
                }
            }
        }
        Ok(())
    }

    /// The sources of one window, because its row sums the block in this window alone.
    fn window_sources<K: TableKey>(&self, files: &[WindowPart], block: Block) -> Result<Sources<'a, K>, QueryError> {
        let mut parts = self.empty_columns();
        for WindowPart { column, file, part } in files {
            match part {
                None => self.open_file(file, &mut parts[*column])?,
                Some(part) => parts[*column].push((self.open(file)?, *part)),
            }
        }
        Ok(Sources::new(parts, block, &self.query.exclude, self.context))
    }

    fn empty_columns(&self) -> Vec<Vec<Part>> {
        vec![Vec::new(); self.columns.names.len()]
    }

    /// Opens the sources of a block in a period.
    fn sources<K: TableKey>(&self, block: Block, period: Period) -> Result<Sources<'a, K>, QueryError> {
        let count = |columns: &[Vec<Part>]| columns.iter().map(Vec::len).sum::<usize>();
        let [parts, _] = self.parts(block, period, false)?;
        let all = count(&parts);
        let mut sources = Sources::new(parts, block, &self.query.exclude, self.context);
        let days = period.days();
        if all > FEW_TABLES && days.end().0 - days.start().0 >= FEW_TABLES as i64 && self.query.node.is_none() {
            let [added, subtracted] = self.parts(block, period, true)?;
            if count(&added) + count(&subtracted) < all {
                sources.set_difference(added, subtracted);
            }
        }
        Ok(sources)
    }

    /// The parts of files whose counts are added, and of those whose counts are subtracted, by column.
    fn parts(&self, block: Block, period: Period, subtracts: bool) -> Result<[Vec<Vec<Part>>; 2], QueryError> {
        let (mut parts, mut subtracted) = (self.empty_columns(), self.empty_columns());
        for series in &self.columns.series {
            for source in plan::sources(series, period, self.query, subtracts)? {
                match source {
                    Source::File(file) => self.open_file(&file, &mut parts[series.column])?,
                    Source::Part(file, part) => parts[series.column].push((self.open(&file)?, part)),
                    Source::Subtracted(file, part) => subtracted[series.column].push((self.open(&file)?, part)),
                    Source::PackedWindows(file) => {
                        let segment = self.open(&file)?;
                        let windows =
                            segment.meta().windows().filter(|(_, window)| selects(window, period, self.query));
                        parts[series.column].extend(windows.map(|(part, _)| (Arc::clone(&segment), part)));
                    }
                    Source::Merged(day, files) if self.is_cheaper_unmerged(&series.name, block, day, &files) => {
                        files.iter().try_for_each(|file| self.open_file(file, &mut parts[series.column]))?;
                    }
                    Source::Merged(day, files) => {
                        let merged =
                            self.store.merged().get(&series.name, day, &files, self.store.files(), self.context)?;
                        if let Some(trace) = self.trace {
                            trace.merged(&series.name, day, files.len(), &merged);
                        }
                        parts[series.column].push((merged, 0));
                    }
                }
            }
        }
        Ok([parts, subtracted])
    }

    /// True for a small block of a day that maintenance has not built yet. Merging millions of rows for it
    /// would take seconds; a few blocks of each window take milliseconds.
    fn is_cheaper_unmerged(&self, series: &str, block: Block, day: Day, files: &[Arc<FileEntry>]) -> bool {
        let is_small = block.length() >= if block.family() == Family::V4 { 12 } else { 36 };
        let rows: u64 = files.iter().map(|file| file.record.rows).sum();
        is_small && rows >= MIN_UNMERGED_ROWS && !self.store.merged().knows(series, day)
    }

    fn open(&self, file: &FileEntry) -> Result<Arc<Segment>, QueryError> {
        let segment = file.open(self.store.files())?;
        if let Some(trace) = self.trace {
            trace.file(file, &segment);
        }
        Ok(segment)
    }

    fn open_file(&self, file: &FileEntry, parts: &mut Vec<Part>) -> Result<(), QueryError> {
        let segment = self.open(file)?;
        for (index, part) in segment.meta().parts.iter().enumerate() {
            if self.query.node.as_ref().is_none_or(|node| node.value == part.node) {
                parts.push((Arc::clone(&segment), index as u16));
            }
        }
        Ok(())
    }
}

/// The period of a query, and a note if it differs from the one that was asked for: only whole days are left
/// of condensed ones.
fn period_of(query: &CountQuery, columns: &Columns, now: Timestamp) -> (Period, Option<String>) {
    let asked = Period::of(query.range.as_ref(), now);
    let period = asked.in_whole_days(columns);
    if period == asked {
        return (period, None);
    }
    let mut note = "counts".to_owned();
    if period.after >= 0 {
        note += &format!(" from {}", iso_timestamp(period.after));
    }
    if period.until < MAX_TIMESTAMP {
        note += &format!(" until {}", iso_timestamp(period.until));
    }
    (period, Some(note + ": condensed days are answered as a whole"))
}

/// The time in ISO 8601, such as `2008-04-23T12:30:00Z`.
pub(crate) fn iso_timestamp(time: Timestamp) -> String {
    let text = compact_timestamp(time);
    let (day, clock) = (Day::of_moment(time), &text[9..]);
    format!("{day}T{}:{}:{}Z", &clock[..2], &clock[2..4], &clock[4..])
}
