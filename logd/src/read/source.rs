//! The selected lines of one file. Only the spans that can have some are read, a piece at a time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use ec_daemon::local_time::interval_around;

use super::matcher::{Matcher, next_line};
use super::position::Position;
use super::{Filter, Line};
use crate::manager::archive::open_at;
use crate::manager::catalog::{AggregatedFile, open};
use crate::manager::index::timeline::{Clock, Span, Timeline};

/// The text that is searched at once, up to the end of the line there. Each file that the merge has reached holds
/// one piece.
const PIECE_BYTES: u64 = 128 << 10;
/// The pieces that are read without a selected line before other files get their turn.
const PIECES_IN_A_TURN: usize = 16;
/// The text that a thread takes at once, so that a large file keeps all cores busy.
const PART_BYTES: u64 = 4 << 20;
const SHORTENED: &str = "the file is shorter than the manager has written it, and its last lines are missing";

/// What is wanted of every file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) filter: &'a Filter,
    pub(super) matcher: Option<&'a Matcher>,
    /// Lines before it are left out.
    pub(super) from: Position,
    pub(super) precision: Precision,
}

/// What the caller needs of a line's time. Reading the exact times of a span costs as much as searching it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Precision {
    Exact,
    /// The interval of so many seconds that it is in.
    Interval(NonZeroU32),
    /// Only that it is in the filter's range.
    Range,
}

/// Spans of a file that are to be read.
pub(super) struct Part {
    file: AggregatedFile,
    timeline: Arc<Timeline>,
    spans: Vec<Span>,
}

pub(super) struct Source {
    file: AggregatedFile,
    timeline: Arc<Timeline>,
    /// Those that are still to be read; the first one may be begun.
    spans: VecDeque<Span>,
    /// Of the first span: its times, once a line needs them, and the number of its next line.
    clock: Option<Clock>,
    line: u64,
    text: Option<BufReader<Box<dyn Read>>>,
    /// The offset of the next byte of `text`.
    offset: u64,
    piece: Vec<u8>,
    /// The selected lines of the piece, each with its time.
    found: VecDeque<(Position, u64, Range<usize>)>,
    /// No line that is still to be read comes before it.
    bound: Position,
    /// What ended the reading. It is reported behind the lines before it.
    failure: Option<io::Error>,
}

impl Wanted<'_> {
    /// True if the earliest time of a span can stand for the times of all its lines.
    fn needs_one_time(&self, span: &Span) -> bool {
        let is_in_range = self.filter.in_time(span.earliest_us) && self.filter.in_time(span.latest_us);
        match self.precision {
            Precision::Exact => false,
            Precision::Interval(per_s) => {
                is_in_range && interval_around(span.earliest_us / 1_000_000, per_s).end > span.latest_us / 1_000_000
            }
            Precision::Range => is_in_range,
        }
    }
}

impl Part {
    /// Decides what to read of the file whose first line is at `start`. The file itself is not opened yet.
    pub(super) fn of(file: &AggregatedFile, start: Position, wanted: Wanted<'_>) -> io::Result<Self> {
        let (file, found) = file.present()?;
        let timeline = Timeline::of(&file, &found);
        let is_wanted = |span: &Span| {
            let last =
                Position { latest_us: span.latest_us.max(span.latest_before_us), offset: span.text.end, ..start };
            last > wanted.from
                && wanted.filter.since_us.is_none_or(|since| span.latest_us >= since)
                && wanted.filter.until_us.is_none_or(|until| span.earliest_us < until)
        };
        let spans = timeline.select(is_wanted, wanted.matcher.map_or(&[], Matcher::needles));
        Ok(Self { file, timeline: Arc::new(timeline), spans })
    }

    /// Divides it into parts that can be read concurrently.
    pub(super) fn split(self) -> Vec<Self> {
        // The checksum of gzip is checked only if the file is read from its start to its end.
        let is_gzip = self.file.path.extension().is_some_and(|extension| extension == "gz");
        let has_entries = !is_gzip && self.spans.iter().all(|span| span.entry.is_some());
        if self.file.compressed.is_some() && !has_entries {
            return vec![self];
        }
        let parts = self.spans.chunk_by(|a, b| a.text.start / PART_BYTES == b.text.start / PART_BYTES);
        parts
            .map(|spans| Self { file: self.file.clone(), timeline: self.timeline.clone(), spans: spans.into() })
            .collect()
    }

    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }
}

impl Source {
    /// Reads a part whose file has its first line at `start`.
    pub(super) fn new(Part { file, timeline, spans }: Part, start: Position) -> Self {
        let spans = spans.into();
        let (piece, found) = (Vec::new(), VecDeque::new());
        let mut source = Self {
            file,
            timeline,
            spans,
            clock: None,
            line: 0,
            text: None,
            offset: 0,
            piece,
            found,
            bound: start,
            failure: None,
        };
        source.begin_span();
        source
    }

    /// The position of its next line, or one before that if it is not read yet. `None` at the end.
    pub(super) fn next_position(&mut self) -> io::Result<Option<Position>> {
        match self.found.front() {
            Some((position, ..)) => Ok(Some(*position)),
            None => self.failure.take().map_or(Ok((!self.spans.is_empty()).then_some(self.bound)), Err),
        }
    }

    /// Takes the next line, if it is read.
    pub(super) fn take(&mut self) -> Option<Line<'_>> {
        let (_, time_us, range) = self.found.pop_front()?;
        let AggregatedFile { names, path, .. } = &self.file;
        Some(Line { time_us, log: &names.log, node: &names.node, file: path, text: &self.piece[range] })
    }

    pub(super) fn has_line(&self) -> bool {
        !self.found.is_empty()
    }

    /// Reads until there is a line, or a span ends, or its turn is over.
    pub(super) fn read(&mut self, wanted: Wanted<'_>) {
        for _ in 0..PIECES_IN_A_TURN {
            let Some(span) = self.spans.front().cloned() else { return };
            self.piece.clear();
            self.failure = self.read_piece(&span).err();
            if self.failure.is_some() {
                self.piece.truncate(memchr::memrchr(b'\n', &self.piece).map_or(0, |end| end + 1));
            }
            self.select(&span, wanted);
            self.offset += self.piece.len() as u64;
            self.bound.offset = self.offset;
            if self.offset >= span.text.end && self.failure.is_none() {
                self.spans.pop_front();
                return self.begin_span();
            }
            // The file may grow, but a piece that begins within a line would be wrong.
            if self.failure.is_some() || !self.piece.ends_with(b"\n") {
                if self.failure.is_none() && self.offset < self.timeline.text_bytes {
                    self.failure = Some(io::Error::new(io::ErrorKind::UnexpectedEof, SHORTENED));
                }
                return self.spans.clear();
            }
            if self.has_line() {
                return;
            }
        }
    }

    fn begin_span(&mut self) {
        (self.clock, self.line) = (None, 0);
        if let Some(span) = self.spans.front() {
            let latest_us = self.bound.latest_us.max(span.latest_before_us).max(span.earliest_us);
            self.bound = Position { latest_us, offset: span.text.start, ..self.bound };
        }
    }

    /// Reads the next whole lines of a span.
    fn read_piece(&mut self, span: &Span) -> io::Result<()> {
        if self.text.is_none() || self.offset < span.text.start {
            self.go_to(span)?;
        }
        let (Some(text), Some(left @ 1..)) = (&mut self.text, span.text.end.checked_sub(self.offset)) else {
            return Ok(());
        };
        self.piece.reserve(PIECE_BYTES as usize + 4096);
        text.take(left.min(PIECE_BYTES) - 1).read_to_end(&mut self.piece)?;
        text.read_until(b'\n', &mut self.piece).map(drop)
    }

    /// Goes to the first line that begins in a span.
    fn go_to(&mut self, span: &Span) -> io::Result<()> {
        // From the start of a compressed file, its checksum is checked, too.
        if let Some(entry) = span.entry.filter(|_| span.text.start > 0) {
            (self.text, self.offset) = (Some(BufReader::new(open_at(&self.file.path, entry)?)), span.text.start);
            return Ok(());
        }
        let before = span.text.start.saturating_sub(1);
        if self.file.compressed.is_none() {
            self.file = self.file.present()?.0;
            (self.text, self.offset) = (None, 0);
        }
        let text = match &mut self.text {
            Some(text) => text,
            None if self.file.compressed.is_some() => self.text.insert(BufReader::new(open(&self.file.path)?)),
            None => {
                let mut file = File::open(&self.file.path)?;
                self.offset = file.seek(SeekFrom::Start(before))?;
                self.text.insert(BufReader::new(Box::new(file)))
            }
        };
        if span.text.start > 0 {
            self.offset += io::copy(&mut text.take(before - self.offset), &mut io::sink())?;
            self.offset += text.skip_until(b'\n')? as u64;
        }
        Ok(())
    }

    /// Finds the selected lines of the piece.
    fn select(&mut self, span: &Span, wanted: Wanted<'_>) {
        let lines_in = |text: &[u8]| memchr::memchr_iter(b'\n', text).count() as u64;
        let next = |from: usize| match wanted.matcher {
            Some(matcher) => matcher.next_line(&self.piece, from),
            None => next_line(&self.piece, from),
        };
        let mut from = 0;
        if wanted.needs_one_time(span) {
            while let Some(range) = next(from) {
                from = range.end + 1;
                self.found.push_back((self.bound, span.earliest_us, range));
            }
            return;
        }
        while let Some(range) = next(from) {
            self.line += lines_in(&self.piece[from..range.start]);
            let offset = self.offset + range.start as u64;
            let (time_us, latest_us) =
                self.clock.get_or_insert_with(|| self.timeline.clock(span)).read(offset, self.line);
            self.bound.latest_us = self.bound.latest_us.max(latest_us);
            let position = Position { offset, ..self.bound };
            (from, self.line) = (range.end + 1, self.line + 1);
            if wanted.filter.in_time(time_us) && position >= wanted.from {
                self.found.push_back((position, time_us, range));
            }
        }
        self.line += lines_in(self.piece.get(from..).unwrap_or_default());
    }
}
