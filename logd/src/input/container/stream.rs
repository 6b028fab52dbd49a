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

#[derive(Debug, Serialize, Deserialize)]
struct OpenLine {
    /// The time of its first part.
    time_us: u64,
    text: Vec<u8>,
    dropped_bytes: u64,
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
        let line = self.line.get_or_insert(OpenLine { time_us: part.time_us, text: Vec::new(), dropped_bytes: 0 });
        let kept_bytes = feed.max_line_bytes.saturating_sub(line.text.len()).min(part.text.len());
        line.text.extend_from_slice(&part.text[..kept_bytes]);
        line.dropped_bytes += (part.text.len() - kept_bytes) as u64;
        if part.ends_line {
            self.end_line(feed, batch);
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
        let Some(OpenLine { time_us, mut text, dropped_bytes }) = self.line.take() else { return };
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
