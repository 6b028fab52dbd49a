//! Readers: records in order, around damage, and never beyond what is on disk.
//!
//! A reader returns every record from its position on exactly once. Where records are missing it returns a
//! [`Gap`] in their place, so nothing is skipped silently. Its memory is one open segment and one buffer,
//! independent of the backlog.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{JournalError, Result};
use crate::journal::{Inner, Journal};
use crate::layout::{self, LogEnd, SegmentHeader, Uuid};
use crate::metadata::first_value;
use crate::record::{Kind, Record};
use crate::senders::{self, StoredSenders};
use crate::subscribers::Registry;
use crate::view::View;
use crate::walker::{Step, Walker};

/// A position in a journal, for storage outside the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub uuid: Uuid,
    /// The first number that was not read yet.
    pub next: u64,
}

/// Why records are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapCause {
    /// Their bytes are damaged.
    Damaged,
    /// Their segment was removed: dropped at `max_backlog`, deleted by retention while there was no
    /// subscriber, or deleted by hand.
    Removed,
}

/// A range of missing records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The first missing number.
    pub from: u64,
    /// The number after the last missing one. With [`GapCause::Removed`], fewer records than numbers may be
    /// missing.
    pub to: u64,
    pub cause: GapCause,
    /// The damaged segment, or the one in which reading continues.
    pub path: PathBuf,
    /// The offset behind the damage.
    pub offset: u64,
}

impl std::fmt::Display for Gap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Gap { from, to, cause, path, offset } = self;
        let path = path.display();
        match cause {
            GapCause::Damaged => {
                write!(
                    f,
                    "{} records ({from} to {}) are lost to damage in {path} before offset {offset}",
                    to - from,
                    to - 1
                )
            }
            GapCause::Removed => {
                write!(f, "records {from} to {} are gone with their segments; reading continues in {path}", to - 1)
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item<'a> {
    Record(Record<'a>),
    /// Precedes the next record if records before it are missing.
    Gap(Gap),
}

/// Where a reader learns how far it may read.
#[derive(Debug)]
enum Source {
    /// This process writes the journal.
    Live(Arc<Inner>),
    /// Another process may be writing the journal.
    View(View),
}

/// Reads a journal from a position on.
#[derive(Debug)]
pub struct Reader {
    source: Source,
    registry: Registry,
    next: u64,
    current: Option<OpenSegment>,
    /// How far everything was synced at the last check.
    end: LogEnd,
}

/// The segment that is being read.
#[derive(Debug)]
struct OpenSegment {
    first: u64,
    walker: Walker,
    /// The length of a sealed segment. Cached, because a system call per record would dominate the cost of
    /// reading.
    sealed_bytes: Option<u64>,
    /// Damage was skipped since the last record.
    damaged: bool,
    senders: StoredSenders,
}

/// The outcome of one step.
enum Next {
    Record {
        sequence: u64,
        time_us: u64,
    },
    Gap(Gap),
    /// No more records can be read for now.
    CaughtUp,
}

impl Journal {
    /// A reader from `next` on; 0 means from the oldest record.
    pub fn reader(&self, next: u64) -> Reader {
        let inner = self.inner();
        Reader::new(Source::Live(Arc::clone(inner)), inner.registry.clone(), next)
    }

    /// A reader from a subscriber's position on.
    pub fn subscriber_reader(&self, subscriber: &str) -> Result<Reader> {
        let registry = &self.inner().registry;
        let found = registry.read(subscriber)?.ok_or_else(|| registry.no_subscriber(subscriber))?;
        Ok(self.reader(found.next))
    }

    /// A reader from a stored position on; an error if this journal is not the one that the position belongs
    /// to.
    pub fn reader_at(&self, position: Position) -> Result<Reader> {
        check_position(&self.inner().registry, position, self.synced())?;
        Ok(self.reader(position.next))
    }

    /// The creation time of the segment that holds the record before `next`, in microseconds since 1970;
    /// `None` if that segment is gone or its header is damaged.
    ///
    /// Store this together with a position. If a journal is replaced by an older backup and written again,
    /// the same numbers belong to other records, but their segments were created at another time.
    pub fn segment_created_us(&self, next: u64) -> Result<Option<u64>> {
        let Registry { fs, dir, .. } = &self.inner().registry;
        let segments = layout::segments(&**fs, dir)?;
        let Some(first) = segments.into_iter().rev().find(|first| *first < next) else { return Ok(None) };
        let path = layout::segment_path(dir, first);
        let file = match fs.open(&path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(JournalError::io("open", &path)(error)),
        };
        Ok(layout::read_segment_header(&*file, &path)?.ok().map(|header| header.created_us))
    }
}

impl View {
    /// A reader from `next` on; 0 means from the oldest record.
    pub fn reader(&self, next: u64) -> Result<Reader> {
        let view = View::open_on(Arc::clone(&self.registry().fs), &self.registry().dir)?;
        Ok(Reader::new(Source::View(view), self.registry().clone(), next))
    }
}

fn check_position(registry: &Registry, position: Position, end: u64) -> Result<()> {
    let what = match position {
        Position { uuid, .. } if uuid != registry.uuid => format!("it was made in {uuid}, this is {}", registry.uuid),
        Position { next, .. } if next > end => {
            format!("it is before record {next}, but the newest is {}: an older copy was put here", end - 1)
        }
        _ => return Ok(()),
    };
    Err(JournalError::InvalidPosition { path: registry.dir.clone(), what })
}

impl Reader {
    fn new(source: Source, registry: Registry, next: u64) -> Self {
        Self { source, registry, next, current: None, end: LogEnd { next: 0, segment: 0, offset: 0 } }
    }

    /// The position behind everything that was returned.
    pub fn position(&self) -> Position {
        Position { uuid: self.registry.uuid, next: self.next }
    }

    /// The next record or gap; `None` at the end of what is on disk.
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>> {
        match self.advance()? {
            Next::CaughtUp => Ok(None),
            Next::Gap(gap) => Ok(Some(Item::Gap(gap))),
            Next::Record { sequence, time_us } => {
                let open = self.current.as_ref().expect("a record was just found in it");
                let sender = open.senders.of(sequence);
                Ok(Some(Item::Record(Record { sequence, time_us, sender, payload: open.walker.payload() })))
            }
        }
    }

    /// Waits until there is more to read; false on timeout, or if this process closed the journal.
    pub fn wait(&mut self, timeout: Option<Duration>) -> Result<bool> {
        if self.next == 0 {
            // Position 0 stands for the oldest record. It is below the end of every journal, so waiting would
            // return immediately; resolve it first.
            self.enter_first()?;
        }
        match &mut self.source {
            Source::Live(inner) => Ok(inner.commit.wait_readable(self.next, timeout)),
            Source::View(view) => view.wait_readable(self.next, timeout),
        }
    }

    /// The size of its buffer.
    #[cfg(test)]
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |open| open.walker.buffer_bytes())
    }

    /// Where the last returned record begins: the segment's first number, and the offset in it.
    pub(crate) fn record_location(&self) -> Option<(u64, u64)> {
        self.current.as_ref().map(|open| (open.first, open.walker.record_offset()))
    }

    fn advance(&mut self) -> Result<Next> {
        loop {
            let next = match &self.current {
                None => self.enter_first()?,
                Some(_) => match self.step()? {
                    Some(next) => Some(next),
                    None => self.enter_successor()?,
                },
            };
            if let Some(next) = next {
                return Ok(next);
            }
        }
    }

    /// Continues in the open segment; `None` at its end if it has a successor.
    fn step(&mut self) -> Result<Option<Next>> {
        let Some(open) = &mut self.current else { return Ok(Some(Next::CaughtUp)) };
        loop {
            let limit = open.limit(&self.end)?;
            match open.walker.step(limit)? {
                Step::Record { kind: Kind::Data, sequence, .. } if sequence < self.next => open.damaged = false,
                Step::Record { kind: Kind::Data, sequence, time_us } => {
                    if sequence > self.next {
                        // Return the gap first, then the same record again.
                        let gap = open.gap(self.next, sequence);
                        self.next = sequence;
                        open.damaged = false;
                        open.walker.rewind(sequence);
                        return Ok(Some(Next::Gap(gap)));
                    }
                    self.next = sequence + 1;
                    open.damaged = false;
                    return Ok(Some(Next::Record { sequence, time_us }));
                }
                Step::Record { kind: Kind::Metadata, sequence, .. } => {
                    let (records, value) = first_value(open.walker.payload(), senders::KEY).unwrap_or_default();
                    open.senders.read(sequence, records, value);
                }
                Step::Record { .. } => {}
                Step::Damage { .. } => open.damaged = true,
                Step::End => {
                    let end = self.source.end()?;
                    if end != self.end {
                        self.end = end;
                        continue;
                    }
                    if open.first < self.end.segment {
                        return Ok(None);
                    }
                    // Everything up to the synced end is damaged.
                    if open.first == self.end.segment && open.damaged && self.end.next > self.next {
                        let gap = open.gap(self.next, self.end.next);
                        self.next = self.end.next;
                        open.damaged = false;
                        open.walker.expected = self.end.next;
                        return Ok(Some(Next::Gap(gap)));
                    }
                    return Ok(Some(Next::CaughtUp));
                }
            }
        }
    }

    /// Opens the segment that holds the position, or the oldest one after it.
    fn enter_first(&mut self) -> Result<Option<Next>> {
        self.end = self.source.end()?;
        let segments = layout::segments(&*self.registry.fs, &self.registry.dir)?;
        let containing = segments.iter().rev().find(|first| **first <= self.next).or(segments.first());
        let Some(first) = containing.copied() else { return Ok(Some(Next::CaughtUp)) };
        self.enter_segment(first, GapCause::Removed)
    }

    /// Opens the successor of the current segment.
    fn enter_successor(&mut self) -> Result<Option<Next>> {
        let Some(open) = &self.current else { return Ok(None) };
        let segments = layout::segments(&*self.registry.fs, &self.registry.dir)?;
        let Some(successor) = segments.into_iter().find(|first| *first > open.first) else {
            return Ok(Some(Next::CaughtUp));
        };
        let cause = if open.damaged { GapCause::Damaged } else { GapCause::Removed };
        self.enter_segment(successor, cause)
    }

    fn enter_segment(&mut self, first: u64, cause: GapCause) -> Result<Option<Next>> {
        let Registry { fs, dir, uuid } = &self.registry;
        let path = layout::segment_path(dir, first);
        let file = match fs.open(&path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                // Removed between listing and opening: list again.
                self.current = None;
                return Ok(None);
            }
            Err(error) => return Err(JournalError::io("open", &path)(error)),
        };
        let header = match layout::read_segment_header(&*file, &path)? {
            Ok(header) => Some(header),
            Err(layout::BadHeader::Damaged) => None,
            Err(layout::BadHeader::Unsupported(what)) => return Err(JournalError::UnsupportedFormat { path, what }),
        };
        let gap = self.gap_before(first, header.as_ref(), cause);
        let walker = Walker::new(file, &path, first, layout::salt(*uuid, first));
        let senders = StoredSenders::default();
        self.current = Some(OpenSegment { first, walker, sealed_bytes: None, damaged: false, senders });
        self.next = self.next.max(first);
        Ok(gap.map(Next::Gap))
    }

    /// The gap between the position and a later segment's first record. Numbers that were skipped after an
    /// unclean shutdown are not missing.
    fn gap_before(&self, first: u64, header: Option<&SegmentHeader>, cause: GapCause) -> Option<Gap> {
        let from = match (&self.current, self.next) {
            // Reading from the oldest record on: earlier ones were not requested.
            (None, 0) => return None,
            (_, next) => next,
        };
        let to = header.map_or(first, |header| header.previous_end);
        let path = match (&self.current, cause) {
            (Some(open), GapCause::Damaged) => open.walker.path().to_path_buf(),
            _ => layout::segment_path(&self.registry.dir, first),
        };
        let offset = match (&self.current, cause) {
            (Some(open), GapCause::Damaged) => open.walker.offset(),
            _ => 0,
        };
        (from < to).then_some(Gap { from, to, cause, path, offset })
    }
}

impl OpenSegment {
    /// The offset up to which the segment may be read.
    fn limit(&mut self, end: &LogEnd) -> Result<u64> {
        match self.first.cmp(&end.segment) {
            Ordering::Greater => Ok(0),
            Ordering::Equal => Ok(end.offset),
            Ordering::Less => match self.sealed_bytes {
                Some(bytes) => Ok(bytes),
                None => {
                    let length = self.walker.file().length();
                    let bytes = length.map_err(JournalError::io("measure", self.walker.path()))?;
                    self.sealed_bytes = Some(bytes);
                    Ok(bytes)
                }
            },
        }
    }

    fn gap(&self, from: u64, to: u64) -> Gap {
        Gap { from, to, cause: GapCause::Damaged, path: self.walker.path().into(), offset: self.walker.record_offset() }
    }
}

impl Source {
    fn end(&mut self) -> Result<LogEnd> {
        match self {
            Source::Live(inner) => Ok(inner.commit.synced()),
            Source::View(view) => view.end(),
        }
    }
}
