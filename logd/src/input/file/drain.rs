//! Reads a copy or an archive to its end. Nothing writes to these, so they are not followed.

use std::path::Path;

use logd_journal::Batch;

use super::generations::{MAX_REST_BYTES, store_rest};
use super::position::{Inode, KNOWN_BYTES, Mark, Position, State};
use super::rotated::Text;
use super::writer::Writer;
use super::{READ_BYTES, Tailer};
use crate::input::lines::Encoding;
use crate::log::Closed;

impl Tailer {
    /// Reads a text to its end, and stores the position under the inode of the original. Returns its last bytes.
    pub(super) fn drain(
        &mut self,
        mut text: Text,
        inode: Inode,
        path: &Path,
        changed: (i64, i64),
    ) -> Result<Vec<u8>, Closed> {
        let (encoding, mark_bytes) = Encoding::of_mark(&text.head);
        let mut entries = self.splitting.from(encoding, &text.tail);
        let is_start = text.position == 0 && !text.head.is_empty();
        let rest = if is_start { self.begin_generation(path, encoding)? } else { Vec::new() };
        let mut is_rest_stored = !rest.is_empty();
        let mut batch = Batch::new();
        entries.feed(&rest, self.containers.lines_of(path, &mut batch));
        let mut base = text.position;
        // The bytes before the position, and those of incomplete entries.
        let (mut window, mut start) = (std::mem::take(&mut text.tail), text.position);
        start -= window.len() as u64;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            if self.feed.stop.is_cancelled() {
                return Err(Closed);
            }
            let read = text.read(&mut buffer).unwrap_or_else(|error| {
                let message = format!("a rotated file of {} is damaged: {error}", path.display());
                self.feed.log.problems.may_be_missing(message);
                0
            });
            let skipped = if base == 0 { mark_bytes.min(read) } else { 0 };
            base += skipped as u64;
            let counts = entries.feed(&buffer[skipped..read], self.containers.lines_of(path, &mut batch));
            self.feed.count_truncated(counts.truncated);
            window.extend_from_slice(&buffer[..read]);
            // The position behind so many bytes of `entries`, and its place in the window.
            let locate = |emitted: u64| {
                let position = base + emitted.saturating_sub(rest.len() as u64);
                (position, usize::try_from(position - start).unwrap_or_default().min(window.len()))
            };
            let left = |emitted: u64| rest.get(usize::try_from(emitted).unwrap_or(usize::MAX)..).unwrap_or_default();

            // The next generation may continue what waits at the end.
            let mut next_rest = Vec::new();
            if read == 0 {
                let waiting = [left(entries.emitted_bytes()), &window[locate(entries.emitted_bytes()).1..]].concat();
                let is_cut = || {
                    self.was_truncated(path, changed) && Writer::Unknown.may_continue(start + window.len() as u64, 0)
                };
                let fits = encoding == Encoding::Utf8 && waiting.len() <= MAX_REST_BYTES;
                if fits && (entries.pending_bytes() == 0 || is_cut()) {
                    entries.finish(|_| {});
                    next_rest = waiting;
                } else {
                    self.feed.count_truncated(entries.finish(self.containers.lines_of(path, &mut batch)).truncated);
                }
            }

            let (position, before) = locate(entries.emitted_bytes());
            if self.has_news(&batch) || !next_rest.is_empty() {
                if is_rest_stored {
                    store_rest(&mut batch, path, left(entries.emitted_bytes()));
                    is_rest_stored = !left(entries.emitted_bytes()).is_empty();
                }
                if !next_rest.is_empty() {
                    self.keep_rest(&mut batch, path, next_rest);
                }
                let mark = Mark::new(position, &text.head, &window[..before]);
                let position = Position::new(mark, State::Open, path.into(), changed.0);
                self.store(std::mem::take(&mut batch), &[(inode, position)])?;
            }
            let unused = before.saturating_sub(KNOWN_BYTES);
            window.drain(..unused);
            start += unused as u64;
            if read == 0 {
                return Ok(window);
            }
        }
    }
}
