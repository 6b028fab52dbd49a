//! Query planning: selects the fewest files that contain every window of a period exactly once.
//!
//! A day that lies completely in the period is read from its rollup and the windows that came later. Runs of
//! such days are read from rollups over several days. A day counts as complete if all windows that exist are
//! in the period, so a query for today can use today's merged windows.
//!
//! Most of a month is the month less a few days: a walk over many rows then reads three tables, not 28.

use std::sync::Arc;

use super::QueryError;
use crate::language::{CountQuery, DateRange, Moment, ParseError, SeriesList, Spanned, nearest};
use crate::segment::{Part, SegmentKind};
use crate::store::catalog::{Catalog, DayFiles, DayRollup, FileEntry, SeriesFiles};
use crate::time::{Day, MAX_TIMESTAMP, Timestamp};

/// The windows whose end is after `after` and at most `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) after: Timestamp,
    pub(crate) until: Timestamp,
}

impl CountQuery {
    /// The time at which its range begins.
    pub fn start(&self, now: Timestamp) -> Timestamp {
        Period::of(self.range.as_ref(), now).after
    }
}

impl Period {
    pub(crate) fn of(range: Option<&DateRange>, now: Timestamp) -> Self {
        let start = |moment: &Moment| match *moment {
            Moment::Day(day) => day.start(),
            Moment::At(stamp) => stamp,
            Moment::Ago(seconds) => now.saturating_sub(seconds),
        };
        let end = |moment: &Moment| match *moment {
            Moment::Day(day) => day.end(),
            _ => start(moment),
        };
        match range {
            None => Self { after: -1, until: MAX_TIMESTAMP },
            Some(DateRange::Since(from)) => Self { after: start(from), until: MAX_TIMESTAMP },
            Some(DateRange::FromTo(from, to)) => Self { after: start(from), until: end(to) },
            Some(DateRange::On(moment)) => {
                let day = Day::of_moment(start(moment));
                Self { after: day.start(), until: day.end() }
            }
        }
    }

    /// Extends the period to whole days where it begins or ends within a condensed one. All columns get the same
    /// period, so that their counts can be compared.
    pub(crate) fn in_whole_days(self, columns: &Columns) -> Self {
        let mut period = self;
        let edges = if self.after < self.until { vec![*self.days().start(), *self.days().end()] } else { Vec::new() };
        for day in edges {
            let rollups = columns.series.iter().filter_map(|series| series.files.days.get(&day));
            let mut rollups = rollups.filter(|files| files.condensed).filter_map(|files| files.rollup.as_ref());
            if !rollups.any(|rollup| self.touches(rollup) && !self.holds_rollup(rollup)) {
                continue;
            }
            if self.after > day.start() {
                period.after = period.after.min(day.start());
            }
            if self.until < day.end() {
                period.until = period.until.max(day.end());
            }
        }
        period
    }

    pub(crate) fn holds(self, end: Timestamp) -> bool {
        self.after < end && end <= self.until
    }

    /// True if the period includes all windows with ends from `first_end` to `last_end`.
    fn holds_all(self, first_end: Timestamp, last_end: Timestamp) -> bool {
        self.after < first_end && last_end <= self.until
    }

    /// True if the period includes none of these windows.
    fn holds_none(self, first_end: Timestamp, last_end: Timestamp) -> bool {
        last_end <= self.after || self.until < first_end
    }

    /// True if the period may include windows of the rollup.
    pub(crate) fn touches(self, rollup: &DayRollup) -> bool {
        !self.holds_none(rollup.ends.first, rollup.ends.last)
    }

    /// True if the period includes all windows of the rollup.
    pub(crate) fn holds_rollup(self, rollup: &DayRollup) -> bool {
        self.holds_all(rollup.ends.first, rollup.ends.last)
    }

    /// The part of the period on one day.
    pub(crate) fn on(self, day: Day) -> Self {
        Self { after: self.after.max(day.start()), until: self.until.min(day.end()) }
    }

    /// The days that the period overlaps.
    pub(crate) fn days(self) -> std::ops::RangeInclusive<Day> {
        // An empty period must not give a reversed range, which would panic.
        let first = Day::of_moment(self.after.max(0));
        first..=Day::of_end(self.until).max(first)
    }
}

/// Counts that are read for a period.
pub(crate) enum Source {
    /// A window's file; only the parts of the queried node.
    File(Arc<FileEntry>),
    /// One part of a file: a rollup, or a day of a packed month.
    Part(Arc<FileEntry>, u16),
    /// A day outside the period, whose counts are subtracted from those of a rollup that includes it.
    Subtracted(Arc<FileEntry>, u16),
    /// The windows in a packed day that the query selects.
    PackedWindows(Arc<FileEntry>),
    /// All windows of a day, through the merge cache.
    Merged(Day, Vec<Arc<FileEntry>>),
}

/// True if the query selects this window of a packed day.
pub(crate) fn selects(window: &Part, period: Period, query: &CountQuery) -> bool {
    period.holds(window.end) && query.node.as_ref().is_none_or(|node| node.value == window.node)
}

/// The files of a series in the query's snapshot.
pub(crate) struct SeriesPlan {
    pub(crate) name: String,
    pub(crate) files: Arc<SeriesFiles>,
    /// Index of the result column.
    pub(crate) column: usize,
}

/// The result columns and the series that contribute to them.
pub(crate) struct Columns {
    pub(crate) names: Vec<String>,
    pub(crate) series: Vec<SeriesPlan>,
}

impl Columns {
    pub(crate) fn resolve(catalog: &Catalog, list: &SeriesList) -> Result<Self, QueryError> {
        let union = matches!(list, SeriesList::Union(_));
        let mut series = Vec::new();
        for (index, name) in list.names().iter().enumerate() {
            let (name, files) = find_series(catalog, name)?;
            series.push(SeriesPlan { name, files, column: if union { 0 } else { index } });
        }
        let names: Vec<String> = series.iter().map(|series| series.name.clone()).collect();
        let names = if union { vec![format!("union({})", names.join(","))] } else { names };
        Ok(Self { names, series })
    }
}

/// Finds a series by name, ignoring case if that is unambiguous.
fn find_series(catalog: &Catalog, name: &Spanned<String>) -> Result<(String, Arc<SeriesFiles>), QueryError> {
    if let Some(files) = catalog.series.get(&name.value) {
        return Ok((name.value.clone(), Arc::clone(files)));
    }
    let mut similar = catalog.series.iter().filter(|(known, _)| known.eq_ignore_ascii_case(&name.value));
    if let (Some((known, files)), None) = (similar.next(), similar.next()) {
        return Ok((known.clone(), Arc::clone(files)));
    }
    let known = || catalog.series.keys().map(String::as_str);
    let mut error =
        ParseError::new(format!("there is no series \"{}\"", name.value), name.span.clone()).expecting(known());
    error.hint = nearest(&name.value, known()).map(|word| format!("did you mean \"{word}\"?"));
    Err(QueryError::Parse(error))
}

/// Selects the sources of a series for a period. Only if `subtracts`, there are [`Source::Subtracted`] among
/// them.
pub(crate) fn sources(
    series: &SeriesPlan,
    period: Period,
    query: &CountQuery,
    subtracts: bool,
) -> Result<Vec<Source>, QueryError> {
    if period.after >= period.until {
        return Ok(Vec::new());
    }
    let days: Vec<(Day, &Arc<DayFiles>)> =
        series.files.days.range(period.days()).map(|(day, files)| (*day, files)).collect();
    let mut sources = Vec::new();
    if let Some(node) = &query.node {
        // Rollups merge all nodes, so counts of a single node come from the windows.
        for (day, files) in days {
            if has_dropped_windows(files, period) {
                return Err(condensed_error(&series.name, day, "counts of single nodes"));
            }
            let has = |packed: &&DayRollup| packed.file.record.nodes.contains(&node.value);
            let packed = files.packed().filter(|packed| period.touches(packed)).filter(has);
            sources.extend(packed.map(|packed| Source::PackedWindows(Arc::clone(&packed.file))));
            let windows = files.windows.iter().map(|window| &window.file);
            let selected =
                windows.filter(|file| period.holds(file.record.end) && file.record.nodes.contains(&node.value));
            sources.extend(selected.map(|file| Source::File(Arc::clone(file))));
        }
        return Ok(sources);
    }
    for step in cover(&series.files, &days, period, subtracts) {
        match step {
            Step::Span(file, outside) => {
                sources.push(Source::Part(file, 0));
                sources.extend(outside);
            }
            Step::Day(at) => push_day(series, days[at].0, days[at].1, period, &mut sources)?,
        }
    }
    for (day, files) in days {
        let fresh: Vec<_> = files.uncovered().filter(|file| period.holds(file.record.end)).cloned().collect();
        push_windows(day, files.uncovered().count(), fresh, &mut sources);
    }
    Ok(sources)
}

/// True if the period includes windows that were dropped for their day's rollup.
fn has_dropped_windows(files: &DayFiles, period: Period) -> bool {
    files.condensed && files.rollup.as_ref().is_some_and(|rollup| period.touches(rollup))
}

/// Merges the windows if they are all that the day has, so that later queries can reuse the result.
fn push_windows(day: Day, of: usize, windows: Vec<Arc<FileEntry>>, sources: &mut Vec<Source>) {
    if windows.len() > 1 && windows.len() == of {
        sources.push(Source::Merged(day, windows));
    } else {
        sources.extend(windows.into_iter().map(Source::File));
    }
}

/// Selects the rollup of a day, or its windows if the period includes only some of them.
fn push_day(
    series: &SeriesPlan,
    day: Day,
    files: &DayFiles,
    period: Period,
    sources: &mut Vec<Source>,
) -> Result<(), QueryError> {
    let Some(rollup) = &files.rollup else { return Ok(()) };
    if period.holds_rollup(rollup) {
        sources.push(Source::Part(Arc::clone(&rollup.file), rollup.part));
    } else if period.touches(rollup) {
        if files.condensed {
            return Err(condensed_error(&series.name, day, "parts of a day"));
        }
        sources.extend(files.packed().map(|packed| Source::PackedWindows(Arc::clone(&packed.file))));
        let covered = files.windows.iter().filter(|window| window.covered);
        let inside = covered.filter(|window| period.holds(window.file.record.end));
        sources.extend(inside.map(|window| Source::File(Arc::clone(&window.file))));
    }
    Ok(())
}

pub(crate) fn condensed_error(series: &str, day: Day, what: &str) -> QueryError {
    QueryError::Condensed { series: series.to_owned(), day, what: what.to_owned() }
}

enum Step {
    /// A rollup, and its days that are subtracted.
    Span(Arc<FileEntry>, Vec<Source>),
    Day(usize),
}

/// The fewest rollups that cover the days: a shortest path from the first day to the last, where each rollup
/// is an edge.
fn cover(files: &SeriesFiles, days: &[(Day, &Arc<DayFiles>)], period: Period, subtracts: bool) -> Vec<Step> {
    let mut cost: Vec<(u32, Option<Step>, usize)> = (0..=days.len()).map(|_| (u32::MAX, None, 0)).collect();
    cost[0].0 = 0;
    for at in 0..days.len() {
        let (day, next) = (days[at].0, cost[at].0 + 1);
        if next < cost[at + 1].0 {
            cost[at + 1] = (next, Some(Step::Day(at)), at);
        }
        let spans = [SegmentKind::Span8, SegmentKind::Month]
            .into_iter()
            .filter_map(|kind| files.spans.get(&(span_start(kind, day), kind)));
        for span in spans.chain(files.months.get(&day.first_of_month())) {
            let (first, last) = span.days();
            let from_first = at == 0 || days[at - 1].0 < first;
            let to = days.partition_point(|(day, _)| *day <= last);
            let in_period = period.holds_all(span.record.first_end, span.record.last_end);
            if !from_first || !(in_period || subtracts) || !is_sum_of(span, files) {
                continue;
            }
            let Some(outside) = outside(span, files, period) else { continue };
            let next = next + outside.len() as u32;
            if next < cost[to].0 {
                cost[to] = (next, Some(Step::Span(Arc::clone(span), outside)), at);
            }
        }
    }
    // Follows the cheapest edges back from the last day.
    let (mut steps, mut at) = (Vec::new(), days.len());
    while at > 0 {
        let (_, step, before) = std::mem::take(&mut cost[at]);
        steps.extend(step);
        at = before;
    }
    steps.reverse();
    steps
}

/// A rollup over several days is removed when one of its days changes, so it is always current. A packed
/// month can lack a day whose windows came late.
fn is_sum_of(span: &FileEntry, files: &SeriesFiles) -> bool {
    let inside = |files: &DayFiles| files.in_month().is_some_and(|rollup| rollup.file.record.id == span.record.id);
    let (first, last) = span.days();
    span.record.kind != SegmentKind::PackedMonth
        || files.days.range(first..=last).all(|(_, files)| files.rollup.is_none() || inside(files))
}

/// The days of a rollup that are not in the period; `None` if the period includes a part of a day.
fn outside(span: &FileEntry, files: &SeriesFiles, period: Period) -> Option<Vec<Source>> {
    let (first, last) = span.days();
    let mut outside = Vec::new();
    for rollup in files.days.range(first..=last).filter_map(|(_, files)| files.rollup.as_ref()) {
        if !period.touches(rollup) {
            outside.push(Source::Subtracted(Arc::clone(&rollup.file), rollup.part));
        } else if !period.holds_rollup(rollup) {
            return None;
        }
    }
    Some(outside)
}

fn span_start(kind: SegmentKind, day: Day) -> Day {
    match kind {
        SegmentKind::Month => day.first_of_month(),
        _ => Day(day.0 - day.0.rem_euclid(8)),
    }
}
