//! The times of a file's lines, in spans that a search can skip.
//!
//! They come from the search index, else from `.times`, else all lines have the file's own time. No more than the
//! times of one span are in memory.

use std::fs::{File, Metadata};
use std::io::{BufRead as _, BufReader};
use std::ops::Range;
use std::time::UNIX_EPOCH;

use super::{Index, SECTION_BLOCKS, read_at};
use crate::manager::catalog::AggregatedFile;
use crate::manager::time_index::{self, ENTRY_BYTES};

/// The text of a span that is made from `.times`, up to the next entry.
const SPAN_BYTES: u64 = 128 << 10;

#[derive(Debug)]
pub struct Timeline {
    /// At least one. They adjoin, and the last one has no end.
    pub spans: Vec<Span>,
    /// The length that the text had when these times were recorded, or less. A shorter text has lost lines.
    pub text_bytes: u64,
    origin: Origin,
}

#[derive(Debug)]
enum Origin {
    /// `is_current`: the file has not changed since the index was made.
    Index {
        index: Index,
        is_current: bool,
    },
    Entries(File),
    FileTime,
}

/// The lines that begin in a part of the text.
#[derive(Debug, Clone)]
pub struct Span {
    pub text: Range<u64>,
    /// The offset in the compressed file at which it can be decompressed.
    pub entry: Option<u64>,
    pub earliest_us: u64,
    pub latest_us: u64,
    /// The latest time of all lines before it.
    pub latest_before_us: u64,
    /// Its block, or its entries.
    items: Range<u64>,
}

/// The times of a span's lines, which are asked for in their order.
#[derive(Debug)]
pub struct Clock {
    /// Where the time changes: at an offset, or with `by_line` at the number of a line in the span.
    changes: std::iter::Peekable<std::vec::IntoIter<(u64, u64)>>,
    by_line: bool,
    time_us: u64,
    latest_us: u64,
}

impl Origin {
    fn of(file: &AggregatedFile, found: &Metadata) -> Self {
        let index = Index::open(file.plain_name()).filter(|index| !index.table.blocks.is_empty());
        // A file that was copied, or compressed in another way, still has the same lines.
        let has_its_times = |index: &Index| {
            let text_bytes = index.text_bytes();
            index.is_of(found) || (index.table.is_final && (file.compressed.is_some() || found.len() == text_bytes))
        };
        if let Some(index) = index.filter(has_its_times) {
            return Self::Index { is_current: index.is_of(found), index };
        }
        File::open(time_index::index_path(file.plain_name())).map_or(Self::FileTime, Self::Entries)
    }
}

impl Timeline {
    /// The time of a file's first line, at little cost.
    pub fn first_us(file: &AggregatedFile, found: &Metadata) -> u64 {
        match Origin::of(file, found) {
            Origin::Index { index, .. } => index.first_us,
            Origin::Entries(entries) => {
                read_at(&entries, 0, ENTRY_BYTES as usize).map_or(time_of(found), |entry| time_index::parse(&entry).1)
            }
            Origin::FileTime => time_of(found),
        }
    }

    pub fn of(file: &AggregatedFile, found: &Metadata) -> Self {
        let origin = Origin::of(file, found);
        let (mut spans, text_bytes) = match &origin {
            Origin::Index { index, is_current } => (spans_of_blocks(index, *is_current), index.text_bytes()),
            Origin::Entries(entries) => (spans_of_entries(entries), last_offset(entries).unwrap_or(0)),
            Origin::FileTime => (Vec::new(), 0),
        };
        if spans.is_empty() {
            spans.push(Span::at(0, time_of(found), 0));
        }
        let mut next = u64::MAX;
        for span in spans.iter_mut().rev() {
            span.text.end = std::mem::replace(&mut next, span.text.start);
        }
        let mut latest_us = 0;
        for span in &mut spans {
            span.latest_before_us = latest_us;
            latest_us = latest_us.max(span.latest_us);
        }
        Self { spans, text_bytes, origin }
    }

    /// True if the file has a search index for its present state.
    pub fn is_indexed(file: &AggregatedFile, found: &Metadata) -> bool {
        Index::open(file.plain_name()).is_some_and(|index| index.is_of(found))
    }

    /// The spans that are wanted and may have all tokens of one of the `alternatives`; without any, all wanted ones.
    pub fn select(&self, is_wanted: impl Fn(&Span) -> bool, alternatives: &[Vec<u64>]) -> Vec<Span> {
        let mut selected = Vec::new();
        for (section, spans) in self.spans.chunks(SECTION_BLOCKS).enumerate() {
            let may_have = |tokens: &Vec<u64>| match &self.origin {
                Origin::Index { index, is_current: true } => tokens.iter().all(|token| index.may_have(section, *token)),
                _ => true,
            };
            if spans.iter().any(&is_wanted) && (alternatives.is_empty() || alternatives.iter().any(may_have)) {
                selected.extend(spans.iter().filter(|span| is_wanted(span)).cloned());
            }
        }
        selected
    }

    /// Where the times are damaged, all lines of the span have its earliest one.
    pub fn clock(&self, span: &Span) -> Clock {
        let Range { start, end } = span.items;
        let changes = match &self.origin {
            Origin::Index { index, .. } => index.table.blocks.get(start as usize).and_then(|block| index.times(block)),
            Origin::Entries(file) => {
                let entries = read_at(file, start * ENTRY_BYTES, ((end - start) * ENTRY_BYTES) as usize).ok();
                entries.map(|entries| time_index::parse_all(&entries).collect())
            }
            Origin::FileTime => None,
        };
        let mut changes = changes.unwrap_or_default().into_iter().peekable();
        let time_us = changes.next().map_or(span.earliest_us, |(_, time_us)| time_us);
        let by_line = matches!(self.origin, Origin::Index { .. });
        Clock { changes, by_line, time_us, latest_us: span.latest_before_us.max(time_us) }
    }
}

impl Span {
    fn at(offset: u64, time_us: u64, item: u64) -> Self {
        let (earliest_us, latest_us) = (time_us, time_us);
        Self { text: offset..offset, entry: None, earliest_us, latest_us, latest_before_us: 0, items: item..item }
    }
}

impl Clock {
    /// The time of the line with this offset and this number in the span, and the latest time of the file up to it.
    pub fn read(&mut self, offset: u64, line: u64) -> (u64, u64) {
        let reached = if self.by_line { line } else { offset };
        while let Some((_, time_us)) = self.changes.next_if(|(at, _)| *at <= reached) {
            (self.time_us, self.latest_us) = (time_us, self.latest_us.max(time_us));
        }
        (self.time_us, self.latest_us)
    }
}

fn spans_of_blocks(index: &Index, is_current: bool) -> Vec<Span> {
    let (mut spans, mut offset) = (Vec::new(), 0);
    for (number, block) in (0..).zip(&index.table.blocks) {
        let entry = block.entry.filter(|_| is_current);
        spans.push(Span { entry, latest_us: block.latest_us, ..Span::at(offset, block.earliest_us, number) });
        offset += block.text_bytes;
    }
    spans
}

fn spans_of_entries(file: &File) -> Vec<Span> {
    let (mut reader, mut spans, mut number) = (BufReader::with_capacity(64 << 10, file), Vec::<Span>::new(), 0);
    // A file that is being written may end within an entry.
    while let Some(entries) = reader.fill_buf().ok().filter(|entries| !entries.is_empty()) {
        for (offset, time_us) in time_index::parse_all(entries) {
            match spans.last_mut() {
                Some(span) if offset.saturating_sub(span.text.start) < SPAN_BYTES => {
                    (span.earliest_us, span.latest_us) = (span.earliest_us.min(time_us), span.latest_us.max(time_us));
                    span.items.end += 1;
                }
                last => {
                    let start = if last.is_some() { offset } else { 0 };
                    spans.push(Span { items: number..number + 1, ..Span::at(start, time_us, number) });
                }
            }
            number += 1;
        }
        let bytes = entries.len();
        if !bytes.is_multiple_of(ENTRY_BYTES as usize) {
            break;
        }
        reader.consume(bytes);
    }
    spans
}

fn last_offset(entries: &File) -> Option<u64> {
    let last = (entries.metadata().ok()?.len() / ENTRY_BYTES).checked_sub(1)?;
    let entry = read_at(entries, last * ENTRY_BYTES, ENTRY_BYTES as usize).ok()?;
    Some(time_index::parse(&entry).0)
}

fn time_of(found: &Metadata) -> u64 {
    let age = found.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    u64::try_from(age.as_micros()).unwrap_or(0)
}
