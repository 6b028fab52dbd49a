//! Online maintenance: builds rollups, merges late windows, condenses old days and expires older ones, while
//! commits and queries continue.
//!
//! A finished day is packed into one file (`packed_day.rs`). This takes a third of the space of the windows'
//! own files. Condensing drops the windows and keeps the rollup, which later moves into the file of its month
//! (`months.rs`).
//!
//! Every step first writes its new file and then publishes one manifest record, so a crash leaves either the
//! old files or the new ones, with the same sums.
//!
//! Invariants:
//! * The rollup of a day contains exactly the windows that are packed with it or marked as covered.
//! * A rollup over several days contains exactly the day rollups in its range. Every change of one of these
//!   removes it in the same record.
//!
//! Ages are measured against the clock, but at most one day ahead of the newest window: a clock that jumps
//! ahead by years must not expire the whole store.

use std::collections::BTreeMap;
use std::io::BufWriter;
use std::sync::Arc;

use super::catalog::{DayFiles, FileEntry, SeriesFiles, locked, removal};
use super::disk::WritableFile;
use super::manifest::Edit;
use super::merge_cache::rollup_meta;
use super::packed_day::can_pack_windows;
use super::{Store, write_merged};
use crate::context::ExecContext;
use crate::error::{Error, Result};
use crate::segment::{Meta, Segment, SegmentKind, SegmentWriter};
use crate::time::{DAY_S, Day, Timestamp};

/// Length of the rollups between a day and a month.
pub(crate) const SPAN_DAYS: i64 = 8;

/// Files that are merged in one pass. More files are first merged in memory.
const MAX_MERGED_FILES: usize = 1_024;

/// A day with more files is not packed: every file needs a cursor of up to 14 KiB.
pub(super) const MAX_PACKED_FILES: usize = 8_192;

/// A day with more rows is not packed: its addresses are held in memory meanwhile, up to 16 bytes each.
pub(super) const MAX_PACKED_ROWS: u64 = 16 << 20;

/// The retention of a series. The default keeps everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionPolicy {
    /// Days that are kept in addition to today.
    pub retention_days: Option<u32>,
    /// The age in days that a window reaches before it is condensed into its day's rollup. A day is condensed
    /// as a whole, so its last window decides. Zero: as soon as the day is over.
    pub condense_days: Option<u32>,
}

/// What a round of maintenance did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MaintenanceReport {
    /// Day rollups written.
    pub days: u64,
    /// Rollups over several days written.
    pub spans: u64,
    /// Packed months written.
    pub months: u64,
    /// Windows whose counts came in several files and were merged into one part of the day.
    pub merged: u64,
    /// Windows dropped in favour of their day's rollup.
    pub condensed: u64,
    /// Days deleted because of their age.
    pub expired: u64,
}

impl Store {
    /// Runs one round of maintenance over all series. Commits and queries continue. `stop` is checked once
    /// per block.
    pub fn maintain(
        &self,
        now: Timestamp,
        policy: impl Fn(&str) -> RetentionPolicy,
        stop: &dyn Fn() -> bool,
    ) -> Result<MaintenanceReport> {
        self.maintain_keeping(now, policy, None, stop)
    }

    /// Like [`maintain`](Self::maintain), but no day up to `kept_through` expires.
    pub fn maintain_keeping(
        &self,
        now: Timestamp,
        policy: impl Fn(&str) -> RetentionPolicy,
        kept_through: Option<Day>,
        stop: &dyn Fn() -> bool,
    ) -> Result<MaintenanceReport> {
        let _exclusive = locked(&self.maintenance);
        let newest = self.available().into_iter().map(|(_, _, last)| last).max();
        let Some(newest) = newest else { return Ok(MaintenanceReport::default()) };
        let today = Day::of_moment(now.min(newest + DAY_S));
        let names: Vec<String> = self.catalog().series.keys().cloned().collect();
        let (mut report, mut failed) = (MaintenanceReport::default(), None);
        for series in names {
            let maintenance =
                SeriesMaintenance { store: self, series: &series, today, context: ExecContext::new(stop, usize::MAX) };
            match maintenance.run(policy(&series), kept_through, &mut report) {
                Ok(()) => {}
                Err(Error::Cancelled) => return Err(Error::Cancelled),
                // A damaged file of one series must not keep the others from expiring.
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(report), Err)
    }
}

impl Store {
    /// Ends an import: builds what queries of it need, so that the first one is as fast as later ones. The
    /// next round of maintenance condenses and expires.
    pub fn finish_import(&self, now: Timestamp, stop: &dyn Fn() -> bool) -> Result<MaintenanceReport> {
        let report = self.maintain(now, |_| RetentionPolicy::default(), stop)?;
        let context = ExecContext::new(stop, usize::MAX);
        // Days that are not over have no rollup. Queries merge their windows in memory.
        for (series, files) in &self.catalog().series {
            for (day, content) in files.days.iter().rev().take_while(|(_, content)| content.rollup.is_none()) {
                let windows: Vec<_> = content.uncovered().cloned().collect();
                if windows.len() > 1 {
                    self.merged.get(series, *day, &windows, &self.files, &context)?;
                }
            }
        }
        Ok(report)
    }
}

/// A part of an open segment.
pub(super) type Source = (Arc<Segment>, u16);

pub(super) struct SeriesMaintenance<'a> {
    pub(super) store: &'a Store,
    pub(super) series: &'a str,
    pub(super) today: Day,
    pub(super) context: ExecContext<'a>,
}

impl SeriesMaintenance<'_> {
    fn run(&self, policy: RetentionPolicy, kept_through: Option<Day>, report: &mut MaintenanceReport) -> Result<()> {
        // Expired days go first, so that no rollup is built for them.
        if let Some(days) = policy.retention_days {
            report.expired += self.expire(i64::from(days), kept_through)?;
        }
        report.days += self.build_days(policy, report)?;
        if let Some(days) = policy.condense_days {
            report.condensed += self.condense(i64::from(days))?;
        }
        report.months += self.pack_months()?;
        report.spans += self.build_spans()?;
        Ok(())
    }

    pub(super) fn files(&self) -> Arc<SeriesFiles> {
        self.store.catalog().series.get(self.series).cloned().unwrap_or_default()
    }

    pub(super) fn publish(&self, edits: &[Edit]) -> Result<()> {
        self.store.publish(&mut *self.store.writer()?, edits)
    }

    fn expire(&self, keep: i64, kept_through: Option<Day>) -> Result<u64> {
        let files = self.files();
        let is_old = |day: &Day| self.today.0 - day.0 > keep && Some(*day) > kept_through;
        let mut expired = self.expire_from_months(&is_old)?;
        for (day, content) in files.days.iter().filter(|(day, _)| is_old(day)) {
            if content.in_month().is_some() {
                continue;
            }
            self.context.check_cancelled()?;
            let mut edits = self.spans_containing(&files, *day);
            let windows = content.windows.iter().map(|window| &window.file);
            edits.extend(windows.chain(content.own_file()).map(|file| removal(&file.record)));
            self.publish(&edits)?;
            expired += 1;
        }
        Ok(expired)
    }

    /// Removals of the rollups over several days that include `day` and are still in the catalog.
    pub(super) fn spans_containing(&self, seen: &SeriesFiles, day: Day) -> Vec<Edit> {
        let now = self.files();
        let holds = |file: &&Arc<FileEntry>| file.days().0 <= day && day <= file.days().1;
        let still = |file: &&Arc<FileEntry>| now.spans.values().any(|other| other.record.id == file.record.id);
        seen.spans.values().filter(holds).filter(still).map(|file| removal(&file.record)).collect()
    }

    fn build_days(&self, policy: RetentionPolicy, report: &mut MaintenanceReport) -> Result<u64> {
        let files = self.files();
        let mut built = 0;
        // Late windows of a day in a packed month are merged by `pack_months`, once for all days of the
        // month.
        let own = files.days.iter().filter(|(day, content)| **day < self.today && content.in_month().is_none());
        for (day, content) in own {
            let is_young = policy.condense_days.is_none_or(|age| self.today.0 - day.0 <= i64::from(age));
            let next = next_packed(content);
            let can_pack = is_young && !next.windows.is_empty() && can_pack_windows(&next, 0);
            let merged = if can_pack { self.pack_day(&files, *day, &next)? } else { None };
            // A plain rollup in place of a young packed day would drop its windows before their time. What does
            // not fit into the file remains beside it.
            let keeps_windows = is_young && content.packed().is_some();
            if let Some(merged) = merged {
                report.merged += merged;
                built += 1;
            } else if !keeps_windows && content.uncovered().next().is_some() {
                self.build_day_rollup(&files, *day, content)?;
                built += 1;
            }
        }
        Ok(built)
    }

    /// Builds the rollup alone; the windows keep their own files.
    fn build_day_rollup(&self, files: &SeriesFiles, day: Day, content: &DayFiles) -> Result<()> {
        let fresh: Vec<_> = content.uncovered().cloned().collect();
        let mut sources = Vec::new();
        let mut meta = self.day_meta(day, content);
        if let Some(rollup) = &content.rollup {
            let (segment, part) = rollup.open(self.store.files())?;
            meta.consumed.clone_from(&segment.meta().consumed);
            sources.push((segment, part));
        }
        sources.extend(self.sources_of(day, &fresh)?);
        meta.consumed.extend(fresh.iter().map(|file| file.record.id));
        meta.consumed.sort_unstable();
        let mut edits: Vec<Edit> = content.own_file().map(|file| removal(&file.record)).into_iter().collect();
        edits.extend(self.spans_containing(files, day));
        edits.extend(fresh.iter().map(|file| {
            let record = &file.record;
            Edit::Cover { series: record.series.clone(), end: record.end, id: record.id }
        }));
        if content.packed().is_some() {
            // The windows in the replaced file are dropped with it.
            edits.push(Edit::Condensed { series: self.series.into(), day: day.0 });
        }
        self.write_rollup(meta, 1, edits, |file| write_merged(file, &sources, &self.context))
    }

    /// The parts of a day's windows. Too many files are first merged into one segment in memory.
    pub(super) fn sources_of(&self, day: Day, windows: &[Arc<FileEntry>]) -> Result<Vec<Source>> {
        if windows.len() > MAX_MERGED_FILES {
            let merged = self.store.merged().get(self.series, day, windows, self.store.files(), &self.context)?;
            return Ok(vec![(merged, 0)]);
        }
        let mut sources = Vec::new();
        for file in windows {
            sources.extend(parts_of(&file.open(self.store.files())?));
        }
        Ok(sources)
    }

    pub(super) fn day_meta(&self, day: Day, content: &DayFiles) -> Meta {
        let mut meta = rollup_meta(self.series, day);
        if let Some((first, last)) = content.ends() {
            (meta.first_end, meta.last_end) = (first, last);
        }
        meta
    }

    /// Writes the rollup and the windows of a day into one file, which replaces theirs. Returns the number of
    /// windows that were merged from several files; `None` if there are too many for one file.
    fn pack_day(&self, files: &SeriesFiles, day: Day, content: &DayFiles) -> Result<Option<u64>> {
        let packed = self.packed_day(files, day, content, &[])?;
        if !packed.fits() {
            return Ok(None);
        }
        let (meta, replaced) = (packed.meta.clone(), packed.replaced.clone());
        self.write_rollup(meta, 1, replaced, |file| packed.write(file, &self.context))?;
        Ok(Some(packed.merged()))
    }

    /// Writes a rollup and publishes it together with the removal of the files that it replaces.
    pub(super) fn write_rollup(
        &self,
        mut meta: Meta,
        days: i64,
        replaced: Vec<Edit>,
        fill: impl FnOnce(&mut SegmentWriter<BufWriter<Box<dyn WritableFile>>>) -> Result<()>,
    ) -> Result<()> {
        meta.id = self.store.writer()?.allocate_id();
        let edits = self.store.write_rollup(&meta, days, replaced, fill)?;
        self.publish(&edits)
    }

    fn condense(&self, age: i64) -> Result<u64> {
        let files = self.files();
        let mut condensed = 0;
        for (day, content) in files.days.iter().filter(|(day, _)| self.today.0 - day.0 > age) {
            self.context.check_cancelled()?;
            if let Some(packed) = content.packed() {
                condensed += self.drop_windows(*day, content, &packed.file)?;
                continue;
            }
            let covered = content.windows.iter().filter(|window| window.covered);
            let mut edits: Vec<Edit> = covered.map(|window| removal(&window.file.record)).collect();
            if !edits.is_empty() {
                condensed += edits.len() as u64;
                edits.push(Edit::Condensed { series: self.series.into(), day: day.0 });
                self.publish(&edits)?;
            }
        }
        Ok(condensed)
    }

    /// Rewrites a packed day without its windows. Rollups over several days stay valid, because the sums do
    /// not change. Returns the number of dropped windows.
    fn drop_windows(&self, day: Day, content: &DayFiles, packed: &Arc<FileEntry>) -> Result<u64> {
        let segment = packed.open(self.store.files())?;
        let mut meta = self.day_meta(day, content);
        meta.consumed.clone_from(&segment.meta().consumed);
        (meta.first_end, meta.last_end) = (packed.record.first_end, packed.record.last_end);
        let edits = vec![removal(&packed.record), Edit::Condensed { series: self.series.into(), day: day.0 }];
        let windows = segment.meta().windows().count() as u64;
        self.write_rollup(meta, 1, edits, |file| write_merged(file, &[(segment, 0)], &self.context))?;
        Ok(windows)
    }

    fn build_spans(&self) -> Result<u64> {
        // In this order, because a month is added up from the eight-day sums inside it.
        Ok(self.build_spans_of(SegmentKind::Span8)? + self.build_spans_of(SegmentKind::Month)?)
    }

    fn build_spans_of(&self, kind: SegmentKind) -> Result<u64> {
        let files = self.files();
        let mut periods: BTreeMap<Day, Vec<&Arc<FileEntry>>> = BTreeMap::new();
        for (day, content) in &files.days {
            let first = match kind {
                SegmentKind::Month => day.first_of_month(),
                _ => Day(day.0 - day.0.rem_euclid(SPAN_DAYS)),
            };
            periods.entry(first).or_default().extend(content.own_file());
        }
        let mut built = 0;
        for (first, days) in periods {
            // Only complete periods get a rollup, and only if it saves a query at least one file.
            let next = if kind == SegmentKind::Month { first.next_month() } else { Day(first.0 + SPAN_DAYS) };
            if next > self.today || days.len() < 2 || files.spans.contains_key(&(first, kind)) {
                continue;
            }
            // A packed month already is a rollup over its days.
            if files.days.range(first..next).any(|(_, content)| content.in_month().is_some()) {
                continue;
            }
            let shorter = files.spans.values().filter(|span| {
                let (from, to) = span.days();
                kind == SegmentKind::Month && span.record.kind == SegmentKind::Span8 && first <= from && to < next
            });
            self.build_span(kind, first, next, &fewest(shorter.collect(), &days))?;
            built += 1;
        }
        Ok(built)
    }

    fn build_span(&self, kind: SegmentKind, first: Day, next: Day, files: &[&Arc<FileEntry>]) -> Result<()> {
        let mut meta = rollup_meta(self.series, first);
        (meta.kind, meta.end) = (kind, next.start());
        let records = || files.iter().map(|file| &file.record);
        meta.first_end = records().map(|record| record.first_end).min().unwrap_or(meta.end);
        meta.last_end = records().map(|record| record.last_end).max().unwrap_or(meta.end);
        let mut sources = Vec::new();
        for file in files {
            sources.push((file.open(self.store.files())?, 0));
        }
        self.write_rollup(meta, next.0 - first.0, Vec::new(), |file| write_merged(file, &sources, &self.context))
    }
}

/// The rollups over several days, and those of the days that none of them includes.
fn fewest<'a>(spans: Vec<&'a Arc<FileEntry>>, days: &[&'a Arc<FileEntry>]) -> Vec<&'a Arc<FileEntry>> {
    let is_inside = |day: &FileEntry| {
        let day = day.days().0;
        spans.iter().any(|span| span.days().0 <= day && day <= span.days().1)
    };
    let alone: Vec<_> = days.iter().copied().filter(|day| !is_inside(day)).collect();
    [spans, alone].concat()
}

/// What the next round packs of a day. A packed day takes up many further files in several rounds.
fn next_packed(content: &Arc<DayFiles>) -> Arc<DayFiles> {
    let mut next = Arc::clone(content);
    if next.packed().is_some() && next.windows.len() > MAX_PACKED_FILES {
        Arc::make_mut(&mut next).windows.truncate(MAX_PACKED_FILES);
    }
    next
}

pub(crate) fn parts_of(segment: &Arc<Segment>) -> Vec<Source> {
    (0..segment.meta().parts.len() as u16).map(|part| (Arc::clone(segment), part)).collect()
}
