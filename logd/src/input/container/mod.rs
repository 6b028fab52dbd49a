//! The output of containers, from followed files and from journald: unwrapped, joined, and with its own times.
//!
//! A runtime splits long lines into parts, between which the other stream and other containers may write. So there
//! may be no position in a source at which all lines are complete.
//!
//! Invariants:
//! * The text that waits for its end is stored atomically with the position behind it. Neither a crash nor a rotation
//!   then splits, repeats or loses a line.
//! * From journald, no record of a container begins like an entry of the host. cidr relies on that.
//!
//! ```text
//! key    parts:<stream><source>
//!        stream: the byte 0 for standard output, or 1 for standard error
//!        source: a file's path without the suffix of rotation, or a container's id and user
//! value  a `Stream` in postcard
//! ```

mod formats;
mod names;
mod stream;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::{Duration, Instant};

use config_documents::schema::logd::ContainerFormat;
use logd_journal::Batch;

use super::Feed;
use crate::log::PARTS_KEY;
use crate::log::problems::Kind;
use crate::origin;
use crate::path::now_us;
pub(super) use formats::Part;
use stream::Stream;

/// What may wait in all containers together, since each segment of the journal repeats it. Beyond it, the text of a
/// container is emitted as it is.
const MAX_WAITING_BYTES: usize = 4 << 20;
/// The number of names that are cached. Beyond it, all are looked up again.
const MAX_NAMES: usize = 4096;
/// What the warning about a line in another format concerns, and how long it lasts at most.
const MALFORMED: &str = "container format";
const MALFORMED_FOR: Duration = Duration::from_secs(3600);
/// A warning identifies a line by its beginning: an input that continues at an offset knows no line numbers.
const QUOTED_BYTES: usize = 40;

/// The containers of one input. An input without `container` only emits what a former configuration has left waiting.
pub(super) struct Containers {
    feed: Feed,
    /// Standard output and standard error, by source.
    waiting: BTreeMap<String, [Stream; 2]>,
    names: HashMap<String, String>,
    /// The source that the warning is about, and since when.
    malformed: Option<(String, Instant)>,
}

/// The longest line of a file that is parsed. JSON may write six bytes for one, and a part is longer than a small
/// `max_line`.
pub(super) fn max_wrapper_bytes(max_line_bytes: usize) -> usize {
    max_line_bytes.saturating_mul(6).saturating_add(1 << 20)
}

/// What all generations of a file have in common.
pub(super) fn source_of(path: &Path) -> Cow<'_, str> {
    let path = path.to_string_lossy();
    match path.rsplit_once(".log.") {
        Some((stem, suffix)) if suffix.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') => {
            format!("{stem}.log").into()
        }
        _ => path,
    }
}

/// Returns the user at the end of a source from journald. Any user can log an entry that names a container.
fn sender_of(feed: &Feed, source: &str) -> Option<u32> {
    if !feed.is_journald {
        return None;
    }
    source.rsplit_once(' ')?.1.parse().ok()
}

impl Containers {
    /// Continues with the text that the journal has stored.
    pub(super) fn load(feed: &Feed) -> Self {
        let mut waiting: BTreeMap<String, [Stream; 2]> = BTreeMap::new();
        for (key, value) in feed.log.journal().all_metadata() {
            let Some([index @ (0 | 1), source @ ..]) = key.strip_prefix(PARTS_KEY) else { continue };
            let source = String::from_utf8_lossy(source).into_owned();
            let stream = Stream::restore(feed, &source, &value);
            waiting.entry(source).or_default()[usize::from(*index)] = stream;
        }
        Self { feed: feed.clone(), waiting, names: HashMap::new(), malformed: None }
    }

    /// Returns a function that adds the lines of a followed file to a batch. Without `container`, they stay as they
    /// are, and get the present time.
    pub(super) fn lines_of<'a>(&'a mut self, path: &Path, batch: &'a mut Batch) -> impl FnMut(&[u8]) + use<'a> {
        let time_us = now_us();
        let wrapped = self.feed.container.map(|format| (format, source_of(path).into_owned()));
        let mut origin = String::new();
        if self.feed.origin {
            let name = wrapped.as_ref().and_then(|(_, source)| self.name_of(source));
            origin = origin::of_file(path, name.as_deref());
        }
        move |line| match &wrapped {
            Some((format, source)) => self.add_wrapped(*format, source, &origin, line, batch),
            None => self.feed.push_with_origin(batch, time_us, &origin, line),
        }
    }

    /// Takes a part, and adds what is complete to the batch.
    pub(super) fn add(&mut self, source: &str, origin: &str, part: &Part<'_>, batch: &mut Batch) {
        batch.set_sender(sender_of(&self.feed, source));
        let streams = self.waiting.entry(source.into()).or_default();
        streams[usize::from(!part.is_stderr)].advance_to(&self.feed, part.time_us, batch);
        streams[usize::from(part.is_stderr)].add(&self.feed, origin, part, batch);
    }

    /// Emits what has waited long enough. The input must have read all that there is.
    pub(super) fn finish_quiet(&mut self, is_running: impl Fn(&str) -> bool, batch: &mut Batch) {
        for (source, streams) in &mut self.waiting {
            batch.set_sender(sender_of(&self.feed, source));
            let mut streams = streams.each_mut();
            streams.sort_by_key(|stream| stream.since_us());
            for stream in streams {
                stream.finish_quiet(&self.feed, || is_running(source), batch);
            }
        }
        if self.malformed.take_if(|(_, since)| since.elapsed() >= MALFORMED_FOR).is_some() {
            self.feed.log.problems.end(MALFORMED);
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// True if a batch has to be written, even one without records.
    pub(super) fn has_unstored(&self) -> bool {
        self.waiting.values().flatten().any(Stream::is_changed)
    }

    /// Adds the waiting text to the batch that has the position behind it.
    pub(super) fn store(&mut self, batch: &mut Batch) {
        let mut total_bytes: usize = self.waiting.values().flatten().map(Stream::stored_bytes).sum();
        for (source, streams) in &mut self.waiting {
            batch.set_sender(sender_of(&self.feed, source));
            for (index, stream) in (0_u8..).zip(streams) {
                total_bytes -= stream.stored_bytes();
                if let Some(value) = stream.next_value(&self.feed, MAX_WAITING_BYTES.saturating_sub(total_bytes), batch)
                    && let Err(error) = batch.set_metadata(&[PARTS_KEY, &[index], source.as_bytes()].concat(), &value)
                {
                    tracing::warn!(source, %error, "an unfinished line cannot be stored: a crash may lose it");
                }
                total_bytes += stream.stored_bytes();
            }
        }
        self.waiting.retain(|_, streams| streams.iter().any(|stream| stream.stored_bytes() > 0));
    }

    fn add_wrapped(&mut self, format: ContainerFormat, source: &str, origin: &str, line: &[u8], batch: &mut Batch) {
        if line.trim_ascii().is_empty() {
            return;
        }
        match formats::parse(format, line) {
            Ok(part) => {
                if self.malformed.take_if(|(about, _)| about == source).is_some() {
                    self.feed.log.problems.end(MALFORMED);
                }
                self.add(source, origin, &part, batch);
            }
            Err(error) => {
                self.report_malformed(source, line, &error);
                let mut kept = Vec::new();
                self.feed.count_truncated(super::lines::one_line(line, self.feed.max_line_bytes, &mut kept).into());
                self.feed.push_with_origin(batch, now_us(), origin, &kept);
            }
        }
    }

    fn report_malformed(&mut self, source: &str, line: &[u8], error: &formats::FormatError) {
        if self.malformed.is_some() {
            return;
        }
        self.malformed = Some((source.into(), Instant::now()));
        let start = String::from_utf8_lossy(&line[..line.len().min(QUOTED_BYTES)]);
        let message = format!("{source}: the line that begins with {start:?} is stored as it is, because {error}");
        self.feed.log.problems.begin_as(Kind::Warning, MALFORMED, message);
    }

    /// The cache also names the last lines of a container that is removed already.
    fn name_of(&mut self, source: &str) -> Option<String> {
        if let Some(name) = self.names.get(source) {
            return Some(name.clone());
        }
        let name = names::of_file(Path::new(source))?;
        if self.names.len() >= MAX_NAMES {
            self.names.clear();
        }
        self.names.insert(source.into(), name.clone());
        Some(name)
    }
}
