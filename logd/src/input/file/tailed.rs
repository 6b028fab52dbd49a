//! One followed file: what was read of it, and whether it is still the same text.
//!
//! Before each read, the bytes in front of the position are compared with those that were read there, so that a
//! file that was truncated and has grown past the position is noticed. Bytes that are zero are no text: a writer
//! that continues at its old offset after a truncation leaves a hole, and a preallocated file ends with one.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::unistd::{Whence, lseek};

use super::QUIET_PERIOD;
use super::ages::birth_of;
use super::generations::MAX_REST_BYTES;
use super::missed::Unread;
use super::nearby::without_links;
use super::position::{
    COPY_BYTES, MARK_BYTES, Mark, Position, State, has_lines_with_times, last_bytes, read_into, read_up_to,
};
use super::writer::Writer;
use crate::input::entries::Entries;
use crate::input::lines::{Counts, Encoding};
use config_documents::schema::logd::Multiline;

/// Positions that are remembered: a copy of the file may have been made before the last reads.
const MAX_MARKS: usize = 32;
/// How long a file must look as if it had another text: shorter, or written again with the same length. A program
/// that writes the whole text again takes a moment.
const REWRITE_DELAY: Duration = Duration::from_millis(100);
/// A file that grows for longer is not being written again: a service truncated it and goes on.
const LONGEST_REWRITE: Duration = Duration::from_secs(2);

/// How the entries of a file are split.
#[derive(Debug, Clone)]
pub(super) struct Splitting {
    pub(super) max_line_bytes: usize,
    pub(super) multiline: Option<Multiline>,
}

impl Splitting {
    /// The entries from a position on. `before` are the bytes in front of it.
    pub(super) fn from(&self, encoding: Encoding, before: &[u8]) -> Entries {
        let newline: &[u8] = match encoding {
            Encoding::Utf8 => b"\n",
            Encoding::Utf16Le => b"\n\0",
            Encoding::Utf16Be => b"\0\n",
        };
        // A last line without its line break was sent already.
        let has_text = Encoding::of_mark(before).1 < before.len();
        let unterminated = has_text && !before.ends_with(newline);
        Entries::resume(self.max_line_bytes, self.multiline.as_ref(), encoding, unterminated)
    }
}

pub(super) struct TailedFile {
    /// The name under which it was found first; rotation may have changed it.
    pub(super) original_path: PathBuf,
    /// Its name, and the one before.
    pub(super) path: PathBuf,
    pub(super) former_path: Option<PathBuf>,
    /// Where it is, without links.
    pub(super) real_path: PathBuf,
    pub(super) file: File,
    splitting: Splitting,
    entries: Entries,
    encoding: Encoding,
    /// Where `entries` began.
    base: u64,
    /// The rest of the former generation, which `entries` got before the first byte, …
    rest: Vec<u8>,
    /// … and whether the journal still has some of it.
    is_rest_stored: bool,
    /// Some text was read, by this run or an earlier one.
    pub(super) has_text: bool,
    /// When it was created; where the file system does not say, its time when it was opened.
    pub(super) born: (i64, i64),
    pub(super) writer: Writer,
    /// By how much its length changed last.
    growth: u64,
    /// It was renamed, and nothing more is expected.
    pub(super) is_over: bool,
    /// The end of what was read.
    pub(super) offset: u64,
    /// The length at the last look.
    pub(super) length: u64,
    /// The first bytes, and the last ones before `offset`: [`COPY_BYTES`], or what the next mark needs.
    pub(super) head: Vec<u8>,
    tail: Vec<u8>,
    /// The newest last.
    pub(super) marks: VecDeque<Mark>,
    pub(super) modified: (i64, i64),
    /// It was known to have more bytes than were read when another text replaced them.
    pub(super) was_behind: bool,
    rewrite: Rewrite,
    /// When it has grown last.
    pub(super) grown: Instant,
    /// When its name stopped matching the pattern.
    pub(super) renamed: Option<Instant>,
    /// Nothing was read yet: it may be a copy of another file.
    pub(super) is_new: bool,
    /// It may have something to read.
    pub(super) active: bool,
    /// Counts until its first read.
    pub(super) unread: Option<Unread>,
    /// Why the last look failed.
    pub(super) unreadable: Option<io::Error>,
}

/// Signs that a file was truncated and written again: it was opened, then written, or was shorter.
#[derive(Debug, Default)]
struct Rewrite {
    opened: bool,
    written: bool,
    shorter: bool,
    since: Option<Instant>,
    /// The last length, and since when.
    length: Option<(u64, Instant)>,
}

impl Rewrite {
    fn is_over(&mut self, length: u64) -> bool {
        let now = Instant::now();
        let since = *self.since.get_or_insert(now);
        let (_, unchanged) =
            *self.length.insert(self.length.filter(|(last, _)| *last == length).unwrap_or((length, now)));
        unchanged.elapsed() >= REWRITE_DELAY || since.elapsed() >= LONGEST_REWRITE
    }
}

/// What a look at a file found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Look {
    Nothing,
    /// New bytes, in the buffer.
    Data(Range<usize>),
    /// No text up to this offset.
    Blank(u64),
    /// Another text has replaced the one that was read.
    Replaced,
}

impl TailedFile {
    /// A file that was read up to a position, at which its text was recognized.
    pub(super) fn new(path: PathBuf, file: File, mark: Mark, splitting: Splitting) -> io::Result<Self> {
        let head = read_up_to(&file, 0, mark.position.min(MARK_BYTES as u64))?;
        let before = mark.position.min(COPY_BYTES);
        let tail = read_up_to(&file, mark.position - before, before)?;
        let (encoding, _) = Encoding::of_mark(&head);
        let real_path = without_links(&path);
        let found = file.metadata()?;
        let unread = mark.is_empty().then(|| Unread::opened(&file)).transpose()?;
        Ok(Self {
            entries: splitting.from(encoding, &tail),
            original_path: path.clone(),
            path,
            former_path: None,
            real_path,
            file,
            splitting,
            encoding,
            base: mark.position,
            rest: Vec::new(),
            is_rest_stored: false,
            has_text: !mark.is_empty(),
            born: birth_of(&found).unwrap_or((found.mtime(), found.mtime_nsec())),
            writer: Writer::Unknown,
            growth: 0,
            is_over: false,
            offset: mark.position,
            length: mark.position,
            head,
            tail,
            marks: VecDeque::from([mark]),
            modified: (found.mtime(), found.mtime_nsec()),
            was_behind: false,
            rewrite: Rewrite::default(),
            grown: Instant::now(),
            renamed: None,
            is_new: mark.is_empty(),
            active: true,
            unread,
            unreadable: None,
        })
    }

    /// A path that opens the file also when its name is gone.
    pub(super) fn open_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// Notes an event of the file.
    pub(super) fn notice(&mut self, opened: bool, written: bool) {
        self.rewrite.opened |= opened;
        self.rewrite.written |= written && self.rewrite.opened;
        self.active |= written;
    }

    /// True if the last look found more than was read.
    pub(super) fn is_behind(&self) -> bool {
        self.offset < self.length
    }

    /// True if the rest of its unfinished line may still be written.
    pub(super) fn may_continue_line(&self) -> bool {
        self.writer.may_continue(self.length, self.growth)
    }

    /// True if the file may differ from what the last look found. Network file systems report no events.
    pub(super) fn has_changed(&self, found: &Metadata) -> bool {
        found.len() != self.length || (found.mtime(), found.mtime_nsec()) != self.modified || self.unreadable.is_some()
    }

    /// True if nothing was read yet, and texts may have come and gone since their copies were searched.
    pub(super) fn may_have_missed_texts(&self) -> bool {
        self.offset == 0 && self.unread.is_some_and(|unread| unread.is_outdated(&self.file))
    }

    /// True if everything was read and emitted, and nothing came for a while.
    pub(super) fn is_at_rest(&self, found: &Metadata) -> bool {
        let waits = self.has_open_entry() || self.has_incomplete_line() || self.is_suspicious();
        found.len() == self.offset && !waits && self.unreadable.is_none() && self.grown.elapsed() >= QUIET_PERIOD
    }

    /// Checks for new bytes and reads some of them.
    pub(super) fn look(&mut self, buffer: &mut [u8]) -> io::Result<Look> {
        let found = self.file.metadata()?;
        self.unreadable = None;
        if found.len() < self.offset && !self.rewrite.is_over(found.len()) {
            self.rewrite.shorter = true;
            return Ok(Look::Nothing);
        }
        self.was_behind = self.length > self.offset;
        if found.len() != self.length {
            self.growth = found.len().saturating_sub(self.length);
        }
        self.length = found.len();
        let modified = (found.mtime(), found.mtime_nsec());
        if self.length < self.offset {
            return Ok(Look::Replaced);
        }
        if self.length == self.offset {
            return Ok(if self.is_rewritten(modified) { Look::Replaced } else { Look::Nothing });
        }
        let was_shorter = self.rewrite.shorter;
        self.rewrite = Rewrite::default();
        let known = self.recent().len();
        // Not beyond the length: later bytes have a later time, which `is_rewritten` compares.
        let fresh = usize::try_from(self.length - self.offset).unwrap_or(usize::MAX);
        let end = buffer.len().min(known.saturating_add(fresh));
        let read = read_into(&self.file, self.offset - known as u64, &mut buffer[..end])?;
        if !buffer[..read].starts_with(self.recent()) || (was_shorter && !self.is_same_text()) {
            return Ok(Look::Replaced);
        }
        // Only now: the copy of a replaced text is older than the new text, and is searched by this time.
        self.modified = modified;
        let data = known..read;
        let encoding = if self.offset == 0 { Encoding::of_mark(&buffer[data.clone()]).0 } else { self.encoding };
        Ok(match encoding {
            Encoding::Utf8 => self.without_blanks(&buffer[data.clone()], data),
            _ => match data.len() / 2 * 2 {
                0 => Look::Nothing,
                even => Look::Data(known..known + even),
            },
        })
    }

    /// True if the file was truncated, and another text of the same length written.
    fn is_rewritten(&mut self, modified: (i64, i64)) -> bool {
        let signs = self.rewrite.written || self.rewrite.shorter;
        let is_suspicious = signs && self.length > 0 && self.modified != modified && self.renamed.is_none();
        if !is_suspicious {
            self.rewrite = Rewrite::default();
            return false;
        }
        if !self.rewrite.is_over(self.length) {
            return false;
        }
        if !self.is_same_text() {
            return true;
        }
        (self.modified, self.rewrite) = (modified, Rewrite::default());
        false
    }

    /// True if the text that was read was written again. Short texts without several times are new: a service
    /// prints them when it starts.
    fn is_same_text(&self) -> bool {
        let is_unique = self.offset >= COPY_BYTES || has_lines_with_times(&self.tail);
        let has_head = || read_up_to(&self.file, 0, self.head.len() as u64).is_ok_and(|head| head == self.head);
        is_unique && self.is_intact() && has_head()
    }

    /// True if the bytes that were read last are still there: the file was not truncated since.
    pub(super) fn is_intact(&self) -> bool {
        let known = self.recent().len() as u64;
        read_up_to(&self.file, self.offset - known, known).is_ok_and(|recent| recent == self.recent())
    }

    /// True if a new file may be incomplete: a program writes it in place of another one.
    pub(super) fn is_being_written(&self) -> bool {
        let modified = self.file.metadata().and_then(|found| found.modified()).ok();
        let is_fresh = modified.and_then(|at| at.elapsed().ok()).is_none_or(|age| age < REWRITE_DELAY);
        self.grown.elapsed() < if is_fresh { LONGEST_REWRITE } else { REWRITE_DELAY }
    }

    /// The last bytes that were read, by which the text is recognized.
    fn recent(&self) -> &[u8] {
        last_bytes(&self.tail)
    }

    /// The last bytes of the entries that were emitted.
    pub(super) fn known(&self) -> &[u8] {
        &self.tail[..self.tail.len().saturating_sub(self.waiting())]
    }

    /// The number of bytes that were read and not emitted yet.
    fn waiting(&self) -> usize {
        usize::try_from(self.offset - self.emitted()).unwrap_or(usize::MAX)
    }

    /// The end of the last entry that was emitted.
    pub(super) fn emitted(&self) -> u64 {
        self.base + self.entries.emitted_bytes().saturating_sub(self.rest.len() as u64)
    }

    /// What is not emitted yet of the former generation's rest.
    pub(super) fn rest_left(&self) -> &[u8] {
        let emitted = usize::try_from(self.entries.emitted_bytes()).unwrap_or(usize::MAX);
        self.rest.get(emitted..).unwrap_or_default()
    }

    /// The same, if the journal has to be updated with it.
    pub(super) fn rest_to_store(&mut self) -> Option<Vec<u8>> {
        let left = self.is_rest_stored.then(|| self.rest_left().to_vec())?;
        self.is_rest_stored = !left.is_empty();
        Some(left)
    }

    /// Gives away the bytes that wait, for the next generation; they count as emitted. `None` if they cannot be kept.
    pub(super) fn give_rest(&mut self) -> Option<Vec<u8>> {
        let waiting = &self.tail[self.tail.len().checked_sub(self.waiting())?..];
        let rest = [self.rest_left(), waiting].concat();
        if self.encoding != Encoding::Utf8 || rest.len() > MAX_REST_BYTES {
            return None;
        }
        self.entries.finish(|_| {});
        self.is_rest_stored = false;
        Some(rest)
    }

    /// The mark behind all that was read, emitted or not.
    pub(super) fn seen(&self) -> Mark {
        Mark::new(self.offset, &self.head, &self.tail)
    }

    /// The position behind the last entry that was emitted, to be stored.
    pub(super) fn position(&mut self, state: State) -> Position {
        Position::new(self.mark(), state, self.original_path.clone(), self.modified.0)
    }

    /// For how long at most it has had another text.
    pub(super) fn rewritten_for(&self) -> Duration {
        self.rewrite.since.map_or(REWRITE_DELAY, |since| since.elapsed().max(REWRITE_DELAY))
    }

    /// True if [`TailedFile::look`] has to be repeated soon.
    pub(super) fn is_suspicious(&self) -> bool {
        self.rewrite.since.is_some()
    }

    fn without_blanks(&self, data: &[u8], range: Range<usize>) -> Look {
        let leading = data.iter().take_while(|byte| **byte == 0).count();
        if leading == data.len() {
            return self.end_of_blank(leading).map_or(Look::Nothing, Look::Blank);
        }
        if leading > 0 {
            return Look::Blank(self.offset + leading as u64);
        }
        // Zeros at the end may be replaced by text.
        let at_end = self.offset + data.len() as u64 >= self.length;
        let trailing = if at_end { data.iter().rev().take_while(|byte| **byte == 0).count() } else { 0 };
        // A byte order mark may be incomplete.
        let data = &data[..data.len() - trailing];
        if self.offset == 0 && data.len() < 3 && matches!(data, [0xEF | 0xFE | 0xFF, ..]) {
            return Look::Nothing;
        }
        Look::Data(range.start..range.end - trailing)
    }

    /// The offset of the next byte that is not zero; `None` if there is none yet.
    fn end_of_blank(&self, known: usize) -> Option<u64> {
        let mut at = self.offset + known as u64;
        while at < self.length {
            // Holes are skipped without reading them.
            let next = lseek(&self.file, i64::try_from(at).ok()?, Whence::SeekData);
            at = match next {
                Ok(next) => u64::try_from(next).ok()?.max(at),
                Err(nix::Error::ENXIO) => return None,
                Err(_) => at,
            };
            let bytes = read_up_to(&self.file, at, 64 << 10).ok()?;
            match bytes.iter().position(|byte| *byte != 0) {
                Some(text) => return Some(at + text as u64),
                None if bytes.is_empty() => return None,
                None => at += bytes.len() as u64,
            }
        }
        None
    }

    /// Takes new bytes and emits the complete entries. The first bytes continue the `rest` of the former generation.
    pub(super) fn take(&mut self, rest: Vec<u8>, data: &[u8], mut entry: impl FnMut(&[u8])) -> Counts {
        let mut text = data;
        if self.offset == 0 {
            let (encoding, mark_bytes) = Encoding::of_mark(data);
            self.encoding = encoding;
            self.entries = self.splitting.from(encoding, b"");
            self.base = mark_bytes as u64;
            text = &data[mark_bytes..];
        }
        if !rest.is_empty() {
            self.entries.feed(&rest, &mut entry);
            (self.rest, self.is_rest_stored) = (rest, true);
        }
        let wanted = MARK_BYTES.saturating_sub(self.head.len()).min(data.len());
        if self.head.len() as u64 == self.offset {
            self.head.extend_from_slice(&data[..wanted]);
        }
        self.offset += data.len() as u64;
        self.grown = Instant::now();
        (self.is_new, self.has_text, self.is_over) = (false, true, false);
        let counts = self.entries.feed(text, entry);
        let for_mark = self.waiting().min(self.splitting.max_line_bytes).saturating_add(MARK_BYTES);
        let kept = usize::try_from(COPY_BYTES).unwrap_or(usize::MAX).max(for_mark);
        let fresh = &data[data.len().saturating_sub(kept)..];
        let surplus = (self.tail.len() + fresh.len()).saturating_sub(kept);
        self.tail.drain(..surplus);
        self.tail.extend_from_slice(fresh);
        counts
    }

    /// Emits all that waits, an incomplete line included.
    pub(super) fn finish(&mut self, entry: impl FnMut(&[u8])) -> Counts {
        self.entries.finish(entry)
    }

    pub(super) fn has_open_entry(&self) -> bool {
        self.entries.has_open_entry()
    }

    pub(super) fn has_incomplete_line(&self) -> bool {
        self.entries.pending_bytes() > 0
    }

    /// Continues at an offset behind bytes without text. Everything before it was emitted.
    pub(super) fn skip_to(&mut self, offset: u64) {
        (self.base, self.offset, self.rest) = (offset, offset, Vec::new());
        self.entries = self.splitting.from(self.encoding, b"");
        let before = offset.min(COPY_BYTES);
        self.tail = read_up_to(&self.file, offset - before, before).unwrap_or_default();
        if self.head.len() < MARK_BYTES {
            self.head = read_up_to(&self.file, 0, offset.min(MARK_BYTES as u64)).unwrap_or_default();
        }
    }

    /// The position with checksums of the text before it.
    fn mark(&mut self) -> Mark {
        let position = self.emitted();
        if let Some(newest) = self.marks.back().filter(|mark| mark.position == position) {
            return *newest;
        }
        let before = position.min(MARK_BYTES as u64);
        // From memory: the bytes may be gone from the file already, and its copy is recognized by them.
        let mark = if self.known().len() as u64 >= before {
            Mark::new(position, &self.head, self.known())
        } else {
            Mark::new(position, &self.head, &read_up_to(&self.file, position - before, before).unwrap_or_default())
        };
        if self.marks.len() >= MAX_MARKS {
            self.marks.pop_front();
        }
        self.marks.push_back(mark);
        mark
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn a_truncation_after_a_read_does_not_change_its_mark() {
        for unfinished in [0, 10, 2 * COPY_BYTES as usize] {
            let lines: String = (0..1_000).map(|number| format!("line {number}\n")).collect();
            let text = format!("{lines}{}", "x".repeat(unfinished));
            let splitting = Splitting { max_line_bytes: 64 << 10, multiline: None };
            let empty = tempfile::tempfile().unwrap();
            let mut file = TailedFile::new("app.log".into(), empty, Mark::default(), splitting).unwrap();
            file.take(Vec::new(), text.as_bytes(), |_| {});
            assert_eq!(file.mark(), Mark::new(lines.len() as u64, lines.as_bytes(), lines.as_bytes()));
        }
    }

    #[test]
    fn a_replaced_text_keeps_its_time() {
        let file = tempfile::tempfile().unwrap();
        let write = |text: &[u8], second: u64| {
            file.write_all_at(text, 0).unwrap();
            file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        };
        write(b"old\n", 1_000);
        let (mark, splitting) = (Mark::of(&file, 4).unwrap(), Splitting { max_line_bytes: 100, multiline: None });
        let mut tailed = TailedFile::new("/app.log".into(), file.try_clone().unwrap(), mark, splitting).unwrap();
        write(b"new and longer\n", 1_001);
        assert_eq!(tailed.look(&mut [0; 100]).unwrap(), Look::Replaced);
        assert_eq!(tailed.position(State::Open).modified_s, 1_000);
    }
}
