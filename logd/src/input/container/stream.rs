//! Joins the parts of one output stream to lines, and with `multiline` those lines to entries.

use std::time::{Duration, Instant};

use logd_journal::Batch;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::input::Feed;
use crate::input::entries::{ENTRY_QUIET, OpenEntry};
use crate::input::lines::{mark_truncated, one_line};

/// How long an unfinished line waits for its next part, unless its container is known to run.
const PARTS_QUIET: Duration = Duration::from_secs(10);
/// How often a line that hardly grows, such as a progress bar, is stored again. Then it is emitted as it is.
const MAX_REWRITES: u32 = 32;
/// Growth that is worth a rewrite. Runtimes split a long line into larger parts.
const LARGE_GROWTH_BYTES: usize = 4 << 10;

/// What waits of a container's standard output or standard error. The order of the fields is the format on disk.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Stream {
    /// What precedes each record.
    origin: String,
    line: Option<OpenLine>,
    entry: OpenEntry,
    /// The times of the entry's first line, and of the newest part.
    entry_us: u64,
    newest_us: u64,
    #[serde(skip, default = "Instant::now")]
    grown: Instant,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct OpenLine {
    /// The time of its first part.
    time_us: u64,
    text: Vec<u8>,
    dropped_bytes: u64,
    /// The line was cut and emitted. Its remaining parts are skipped.
    is_emitted: bool,
    /// What `text` has gained since the last rewrite; `None` without a new part.
    #[serde(skip)]
    growth_bytes: Option<usize>,
    #[serde(skip)]
    rewrites: u32,
}

impl OpenLine {
    fn add(&mut self, text: &[u8], max_bytes: usize) {
        if self.is_emitted {
            return;
        }
        let kept_bytes = max_bytes.saturating_sub(self.text.len()).min(text.len());
        self.text.extend_from_slice(&text[..kept_bytes]);
        self.dropped_bytes += (text.len() - kept_bytes) as u64;
        self.growth_bytes = Some(self.growth_bytes.unwrap_or(0) + kept_bytes);
    }

    /// Counts a rewrite. False if the line has caused too many.
    fn allow_rewrite(&mut self) -> bool {
        if self.growth_bytes.take().is_some_and(|bytes| bytes < LARGE_GROWTH_BYTES) {
            self.rewrites += 1;
        }
        self.rewrites <= MAX_REWRITES
    }
}

impl Default for Stream {
    fn default() -> Self {
        let entry = OpenEntry::default();
        Self { origin: String::new(), line: None, entry, entry_us: 0, newest_us: 0, grown: Instant::now() }
    }
}

impl Stream {
    pub(super) fn add(&mut self, feed: &Feed, origin: &str, part: &Part<'_>, batch: &mut Batch) {
        origin.clone_into(&mut self.origin);
        self.newest_us = part.time_us;
        self.grown = Instant::now();
        let line = self.line.get_or_insert_with(|| OpenLine { time_us: part.time_us, ..OpenLine::default() });
        line.add(&part.text, feed.max_line_bytes);
        if part.ends_line {
            self.end_line(feed, batch);
        }
    }

    /// Emits a line that would otherwise fill the journal with copies of itself. To be called before a rewrite.
    pub(super) fn limit_rewrites(&mut self, feed: &Feed, batch: &mut Batch) {
        let Some(line) = &mut self.line else { return };
        if line.allow_rewrite() {
            return;
        }
        let is_cut = line.dropped_bytes > 0;
        self.finish(feed, batch);
        if is_cut {
            self.line = Some(OpenLine { is_emitted: true, ..OpenLine::default() });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.line.is_none() && !self.entry.is_open()
    }

    /// The time of the oldest text that waits.
    pub(super) fn since_us(&self) -> Option<u64> {
        if self.entry.is_open() { Some(self.entry_us) } else { self.line.as_ref().map(|line| line.time_us) }
    }

    /// Emits the entry if the container's other stream has gone on for a while. That keeps a backlog in time order.
    pub(super) fn advance_to(&mut self, feed: &Feed, time_us: u64, batch: &mut Batch) {
        if self.line.is_none() && Duration::from_micros(time_us.saturating_sub(self.newest_us)) > ENTRY_QUIET {
            self.end_entry(feed, batch);
        }
    }

    /// Emits what has waited long enough.
    pub(super) fn finish_quiet(&mut self, feed: &Feed, is_running: impl Fn() -> bool, batch: &mut Batch) {
        let quiet = self.grown.elapsed();
        let limit = if self.line.is_some() { PARTS_QUIET.min(feed.max_quiet) } else { ENTRY_QUIET };
        if quiet < limit {
            return;
        }
        // A program with a buffer may write the rest of its line hours later.
        if self.line.is_some() && (quiet >= feed.max_quiet || !is_running()) {
            self.end_line(feed, batch);
        }
        self.end_entry(feed, batch);
    }

    pub(super) fn finish(&mut self, feed: &Feed, batch: &mut Batch) {
        self.end_line(feed, batch);
        self.end_entry(feed, batch);
    }

    fn end_line(&mut self, feed: &Feed, batch: &mut Batch) {
        let Some(OpenLine { time_us, mut text, dropped_bytes, is_emitted: false, .. }) = self.line.take() else {
            return;
        };
        if dropped_bytes > 0 {
            mark_truncated(&mut text, dropped_bytes);
            feed.count_truncated(1);
        }
        let mut line = Vec::with_capacity(text.len());
        one_line(&text, usize::MAX, &mut line);
        if !feed.multiline.as_ref().is_some_and(|rule| self.entry.is_continued_by(rule, &line)) {
            self.end_entry(feed, batch);
            self.entry_us = time_us;
        }
        match feed.multiline {
            Some(_) => self.entry.add(&line, feed.max_line_bytes),
            None => feed.push_with_origin(batch, time_us, &self.origin, &line),
        }
    }

    fn end_entry(&mut self, feed: &Feed, batch: &mut Batch) {
        let is_truncated = self.entry.emit(|entry| feed.push_with_origin(batch, self.entry_us, &self.origin, entry));
        feed.count_truncated(is_truncated.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_rewrite(part_bytes: usize, max_bytes: usize) -> Option<u32> {
        let mut line = OpenLine::default();
        let part = vec![b'x'; part_bytes];
        (1..100).find(|_| {
            line.add(&part, max_bytes);
            !line.allow_rewrite()
        })
    }

    #[test]
    fn only_lines_that_hardly_grow_end_early() {
        assert_eq!(refused_rewrite(80, 64 << 10), Some(33));
        assert_eq!(refused_rewrite(16 << 10, 64 << 10), Some(37));
        assert_eq!(refused_rewrite(8 << 10, 1 << 20), None);
    }
}
