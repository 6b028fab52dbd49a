//! Joins the parts of one output stream to lines, and with `multiline` those lines to entries.

use std::time::{Duration, Instant};

use ec_wire::error::root_cause;
use logd_journal::Batch;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::input::Feed;
use crate::input::entries::{ENTRY_QUIET, OpenEntry};
use crate::input::lines::{mark_truncated, one_line};

/// How long an unfinished line waits for its next part, unless its container is known to run.
const PARTS_QUIET: Duration = Duration::from_secs(10);
/// What the stored copies of a record that hardly grows, such as a progress bar, may add up to. Then the record is
/// emitted as it is. A stack trace of 150 lines fits, even if each line is read by itself.
const MAX_COPIED_BYTES: usize = 1 << 20;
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
    /// The length of the stored value, and whether that value is outdated.
    #[serde(skip)]
    stored_bytes: usize,
    #[serde(skip)]
    is_changed: bool,
    /// What counts for [`MAX_COPIED_BYTES`] since the oldest waiting text began.
    #[serde(skip)]
    copied_bytes: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct OpenLine {
    /// The time of its first part.
    time_us: u64,
    text: Vec<u8>,
    dropped_bytes: u64,
    /// The line was cut and emitted. Its remaining parts are skipped.
    is_emitted: bool,
}

impl OpenLine {
    fn add(&mut self, text: &[u8], max_bytes: usize) {
        if self.is_emitted {
            return;
        }
        let kept_bytes = max_bytes.saturating_sub(self.text.len()).min(text.len());
        self.text.extend_from_slice(&text[..kept_bytes]);
        self.dropped_bytes += (text.len() - kept_bytes) as u64;
    }
}

impl Default for Stream {
    fn default() -> Self {
        let entry = OpenEntry::default();
        Self {
            origin: String::new(),
            line: None,
            entry,
            entry_us: 0,
            newest_us: 0,
            grown: Instant::now(),
            stored_bytes: 0,
            is_changed: false,
            copied_bytes: 0,
        }
    }
}

impl Stream {
    /// Continues with a stored value. The next write removes one that cannot be read.
    pub(super) fn restore(feed: &Feed, source: &str, value: &[u8]) -> Self {
        let stream = postcard::from_bytes(value).unwrap_or_else(|error| {
            feed.log
                .problems
                .may_be_missing(format!("an unfinished line of {source} cannot be read: {}", root_cause(&error)));
            Self { is_changed: true, ..Self::default() }
        });
        Self { stored_bytes: value.len(), ..stream }
    }

    pub(super) fn add(&mut self, feed: &Feed, origin: &str, part: &Part<'_>, batch: &mut Batch) {
        origin.clone_into(&mut self.origin);
        self.newest_us = part.time_us;
        self.grown = Instant::now();
        self.is_changed = true;
        if self.is_empty() {
            self.copied_bytes = 0;
        }
        let line = self.line.get_or_insert_with(|| OpenLine { time_us: part.time_us, ..OpenLine::default() });
        line.add(&part.text, feed.max_line_bytes);
        if part.ends_line {
            self.end_line(feed, batch);
        }
    }

    /// Returns the value that replaces the stored one; `None` if that stays. An empty value removes the key. Text is
    /// emitted instead if it has been copied too often, or needs more than `free_bytes`.
    pub(super) fn next_value(&mut self, feed: &Feed, free_bytes: usize, batch: &mut Batch) -> Option<Vec<u8>> {
        if !self.is_changed {
            return None;
        }
        let mut value = self.encode();
        if value.len() < self.stored_bytes + LARGE_GROWTH_BYTES {
            self.copied_bytes += value.len();
        }
        if value.len() > free_bytes {
            tracing::warn!(log = feed.log.name(), "too much text of containers waits: an unfinished line is split");
            self.end_line(feed, batch);
            self.end_entry(feed, batch);
            value.clear();
        } else if self.copied_bytes > MAX_COPIED_BYTES {
            self.emit_oldest(feed, batch);
            value = self.encode();
        }
        let was_stored = self.stored_bytes > 0;
        self.stored_bytes = value.len();
        self.is_changed = false;
        (was_stored || !value.is_empty()).then_some(value)
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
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

    fn is_empty(&self) -> bool {
        self.line.is_none() && !self.entry.is_open()
    }

    fn encode(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }
        postcard::to_vec(self).expect("numbers and texts can be written to memory")
    }

    /// Emits the entry, or else the unfinished line. The rest of a line that is cut already is skipped.
    fn emit_oldest(&mut self, feed: &Feed, batch: &mut Batch) {
        if !self.entry.is_open() {
            let is_cut = self.line.as_ref().is_some_and(|line| line.is_emitted || line.dropped_bytes > 0);
            self.end_line(feed, batch);
            self.line = is_cut.then(|| OpenLine { is_emitted: true, ..OpenLine::default() });
        }
        self.end_entry(feed, batch);
    }

    fn end_line(&mut self, feed: &Feed, batch: &mut Batch) {
        self.is_changed |= self.line.is_some();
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
            None => push(feed, batch, time_us, &self.origin, &line),
        }
    }

    fn end_entry(&mut self, feed: &Feed, batch: &mut Batch) {
        if self.entry.is_open() {
            self.is_changed = true;
            self.copied_bytes = 0;
        }
        let is_truncated = self.entry.emit(|entry| push(feed, batch, self.entry_us, &self.origin, entry));
        feed.count_truncated(is_truncated.into());
    }
}

/// Adds a record. If it could pass for an entry of journald, it gets an origin even in a log that has none.
fn push(feed: &Feed, batch: &mut Batch, time_us: u64, origin: &str, text: &[u8]) {
    if feed.is_journald && origin.is_empty() && has_syslog_header(text) {
        feed.push_with_origin(batch, time_us, &crate::origin::of_unit("", None), text);
    } else {
        feed.push_with_origin(batch, time_us, origin, text);
    }
}

/// True if a text begins like a message of RFC 5424.
fn has_syslog_header(text: &[u8]) -> bool {
    let Some(rest) = text.strip_prefix(b"<") else { return false };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].starts_with(b">1 ")
}
