//! How far a file was read, and how its content is recognized again.
//!
//! A file's name changes at rotation, and its inode when it is copied or compressed. What stays is its text: a
//! [`Mark`] has checksums of its first bytes and of the bytes before the position. They match in the file, in a
//! copy of it and in its decompressed archive, and in nothing else but a file with the same text.
//!
//! ```text
//! key    file:<device>:<inode>, in hex; of an archive with the highest bit of the device inverted
//! value  u64 position · u64 time of the last use in seconds · u64 length and u32 CRC32C of the first bytes
//!        · path · 0 · as text: CRC32C of the bytes before the position (8 hex digits), `o` open or `f`
//!        finished, time of the last change in seconds
//! ```

use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;

use crate::log::SourcePosition;

/// The length of each of the two parts by which a file is recognized.
pub(super) const MARK_BYTES: usize = 256;

/// Two logs can begin with the same lines, but not with so many.
pub(super) const COPY_BYTES: u64 = 4096;

/// The part before a position that is searched for in an edited text. Lines may have been added to the old one after
/// the new one was made.
pub(super) const KNOWN_BYTES: usize = 16 << 10;

/// Device and inode.
pub(super) type Inode = (u64, u64);

/// What the position in an archive is stored under. An archive often gets the inode of the file that was compressed
/// before it, whose position may still be needed.
pub(super) fn of_archive((device, number): Inode) -> Inode {
    (device ^ (1 << 63), number)
}

/// A position in a text, and checksums that identify the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) position: u64,
    head: Sum,
    /// Of the bytes before the position; `None` in positions that the first release stored.
    tail: Option<u32>,
}

/// A checksum of a text's first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Sum {
    bytes: u64,
    crc: u32,
}

impl Default for Mark {
    /// The start of any text.
    fn default() -> Self {
        Self::new(0, b"", b"")
    }
}

impl Mark {
    /// A mark from the first bytes of a text and those before the position, [`MARK_BYTES`] of each or as many
    /// as there are.
    pub(super) fn new(position: u64, head: &[u8], tail: &[u8]) -> Self {
        let head = &head[..head.len().min(MARK_BYTES).min(usize::try_from(position).unwrap_or(MARK_BYTES))];
        Self {
            position,
            head: Sum { bytes: head.len() as u64, crc: crc32c::crc32c(head) },
            tail: Some(crc32c::crc32c(last_bytes(tail))),
        }
    }

    pub(super) fn of(file: &File, position: u64) -> io::Result<Self> {
        let head = read_up_to(file, 0, position.min(MARK_BYTES as u64))?;
        let tail = read_up_to(file, position.saturating_sub(MARK_BYTES as u64), position.min(MARK_BYTES as u64))?;
        Ok(Self::new(position, &head, &tail))
    }

    /// True if the file has this text up to the position.
    pub(super) fn is_in(&self, file: &File) -> bool {
        let bytes = self.position.min(MARK_BYTES as u64);
        let (head, tail) = (read_up_to(file, 0, bytes), read_up_to(file, self.position - bytes, bytes));
        matches!((head, tail), (Ok(head), Ok(tail)) if self.fits(&head, &tail))
    }

    /// True if a text begins with `head` and has `tail` before the position.
    pub(super) fn fits(&self, head: &[u8], tail: &[u8]) -> bool {
        let expected = usize::try_from(self.position).unwrap_or(usize::MAX).min(MARK_BYTES);
        self.fits_head(head) && tail.len() == expected && self.tail.is_none_or(|sum| crc32c::crc32c(tail) == sum)
    }

    pub(super) fn fits_head(&self, head: &[u8]) -> bool {
        let head = usize::try_from(self.head.bytes).ok().and_then(|bytes| head.get(..bytes));
        head.is_some_and(|head| crc32c::crc32c(head) == self.head.crc)
    }

    /// True if these are the bytes before the position, wherever they are now.
    pub(super) fn has_tail(&self, tail: &[u8]) -> bool {
        self.tail == Some(crc32c::crc32c(tail))
    }

    /// False if the bytes before the position are unknown: the first release stored a checksum of the first ones
    /// only.
    pub(super) fn is_exact(&self) -> bool {
        self.tail.is_some() || self.head.bytes == self.position
    }

    /// Without any text there is nothing to recognize.
    pub(super) fn is_empty(&self) -> bool {
        self.position == 0
    }
}

/// The part of the bytes before a position by which it is recognized.
pub(super) fn last_bytes(before: &[u8]) -> &[u8] {
    &before[before.len().saturating_sub(MARK_BYTES)..]
}

/// Reads so many bytes, or up to the end of the file.
pub(super) fn read_up_to(file: &File, from: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut out = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
    let filled = read_into(file, from, &mut out)?;
    out.truncate(filled);
    Ok(out)
}

/// Fills a buffer, or as much of it as the file has.
pub(super) fn read_into(file: &File, from: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], from + filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

/// A file's position as it is stored in the journal, atomically with the lines before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) mark: Mark,
    pub(super) state: State,
    /// The name under which the input found the file.
    pub(super) path: PathBuf,
    /// The time of the file's last change that was read.
    pub(super) modified_s: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The file may have more lines.
    Open,
    /// It was read to its end after it was renamed, removed or copied.
    Finished,
    /// Written by the first release, which did not distinguish the two.
    Unknown,
}

impl Position {
    pub(super) fn new(mark: Mark, state: State, path: PathBuf, modified_s: i64) -> Self {
        Self { mark, state, path, modified_s }
    }

    /// The first release reads everything behind the checksum as the path, of which it uses the directory. So
    /// the new fields are behind it, after a zero byte and without a slash.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut extra = self.mark.head.bytes.to_le_bytes().to_vec();
        extra.extend_from_slice(&self.mark.head.crc.to_le_bytes());
        extra.extend_from_slice(self.path.as_os_str().as_bytes());
        if let (Some(tail), State::Open | State::Finished) = (self.mark.tail, self.state) {
            let state = if self.state == State::Open { 'o' } else { 'f' };
            extra.extend_from_slice(format!("\0{tail:08x}{state}{}", self.modified_s).as_bytes());
        }
        SourcePosition::now(self.mark.position).encode(&extra)
    }

    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let SourcePosition { position, last_used_s } = SourcePosition::parse(value)?;
        let bytes = u64::from_le_bytes(value.get(16..24)?.try_into().ok()?);
        let crc = u32::from_le_bytes(value.get(24..28)?.try_into().ok()?);
        let rest = value.get(28..)?;
        let (path, added) = match rest.iter().position(|byte| *byte == 0) {
            Some(end) => (&rest[..end], std::str::from_utf8(&rest[end + 1..]).unwrap_or_default()),
            None => (rest, ""),
        };
        let tail = added.get(..8).and_then(|text| u32::from_str_radix(text, 16).ok());
        let state = match added.get(8..9) {
            Some("o") => State::Open,
            Some("f") => State::Finished,
            _ => State::Unknown,
        };
        let path = PathBuf::from(std::ffi::OsString::from_vec(path.to_vec()));
        let modified_s = added.get(9..).and_then(|text| text.parse().ok());
        let modified_s = modified_s.unwrap_or_else(|| i64::try_from(last_used_s).unwrap_or_default());
        Some(Self { mark: Mark { position, head: Sum { bytes, crc }, tail }, state, path, modified_s })
    }
}

/// Whether a file was truncated while the daemon was stopped, and begins with exactly the text that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeated {
    No,
    /// It has more text than was read, which it has, too, if it has only grown.
    Perhaps,
    /// It was written to, and is as long as before.
    Yes,
}

impl Repeated {
    /// Checks a file that has the stored text. Only short texts without a time are written twice: a service
    /// prints them when it starts.
    pub(super) fn in_file(file: &File, stored: &Position) -> io::Result<Self> {
        let (found, position) = (file.metadata()?, stored.mark.position);
        let unchanged = found.mtime() <= stored.modified_s;
        if unchanged || position == 0 || position >= COPY_BYTES || has_time(&read_up_to(file, 0, position)?) {
            return Ok(Self::No);
        }
        Ok(if found.len() == position { Self::Yes } else { Self::Perhaps })
    }
}

/// True if a text has a time of day such as `21:25`, or seconds since 1970. `10.0.0.12:2525` is none.
pub(super) fn has_time(text: &[u8]) -> bool {
    next_time(text).is_some()
}

/// The first time in a text, and what follows.
fn next_time(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let number = |from: usize| match text.get(from..from + 2)? {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + ones - b'0'),
        _ => None,
    };
    let is_clock = |colon: &usize| {
        let Some(from) = colon.checked_sub(2) else { return false };
        let is_part = from > 0 && matches!(text[from - 1], b'0'..=b'9' | b'.');
        let is_longer = text.get(colon + 3).is_some_and(u8::is_ascii_digit);
        let (hour, minute) = (number(from), number(colon + 1));
        !is_part && !is_longer && hour.is_some_and(|hour| hour < 24) && minute.is_some_and(|minute| minute < 60)
    };
    let (start, length) = match memchr::memchr_iter(b':', text).find(is_clock) {
        Some(colon) => (colon - 2, 5),
        None => (text.windows(10).position(|bytes| bytes.iter().all(u8::is_ascii_digit))?, 10),
    };
    Some(text[start..].split_at(length))
}

/// True if more than one line of a text has a time. A single one may be the build time in the greeting of a service,
/// which prints it at every start.
pub(super) fn has_lines_with_times(text: &[u8]) -> bool {
    let Some((_, rest)) = next_time(text) else { return false };
    memchr::memchr(b'\n', rest).is_some_and(|end| has_time(&rest[end..]))
}

/// The metadata key of a file's position.
pub(super) fn key_of(inode: Inode) -> Vec<u8> {
    format!("file:{:x}:{:x}", inode.0, inode.1).into_bytes()
}

pub(super) fn inode_of(key: &[u8]) -> Option<Inode> {
    let (dev, ino) = std::str::from_utf8(key).ok()?.strip_prefix("file:")?.split_once(':')?;
    Some((u64::from_str_radix(dev, 16).ok()?, u64::from_str_radix(ino, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greetings_have_no_lines_with_times() {
        let has = |text: &str| has_lines_with_times(text.as_bytes());
        assert!(has("21:25:06 start\n21:25:06 listening\n"));
        assert!(has("1797629106 start\n1797629107 listening\n"));
        assert!(!has("server 2.1, built 2026-11-02 21:25:06\nlistening\n"));
        assert!(!has("21:25:06 to 21:30:06\n"));
        assert!(!has("no time\n"));
    }

    #[test]
    fn positions_round_trip() {
        for state in [State::Open, State::Finished] {
            let stored = Position::new(Mark::new(5, b"12345", b"12345"), state, "/v/x.log".into(), 1_797_629_106);
            assert_eq!(Position::parse(&stored.encode()).unwrap(), stored);
        }
        assert_eq!(inode_of(&key_of((0xfe01, 12))), Some((0xfe01, 12)));
    }

    /// The bytes that the first release wrote: position 7, used at 9, 5 bytes with a checksum, the path.
    #[test]
    fn positions_of_the_first_release_are_read() {
        let mut value = [7_u64.to_le_bytes(), 9_u64.to_le_bytes(), 5_u64.to_le_bytes()].concat();
        value.extend_from_slice(&crc32c::crc32c(b"12345").to_le_bytes());
        value.extend_from_slice(b"/v/x.log");
        let read = Position::parse(&value).unwrap();
        assert_eq!((read.state, read.modified_s, read.path.to_str()), (State::Unknown, 9, Some("/v/x.log")));
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"1234567890", 0).unwrap();
        assert!(read.mark.is_in(&file));
    }

    #[test]
    fn short_texts_without_a_time_may_be_repeated() {
        let repeated = |text: &str, read: usize, changed_s: u64| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(text.as_bytes(), 0).unwrap();
            let modified = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000 + changed_s);
            file.set_modified(modified).unwrap();
            let mark = Mark::of(&file, read as u64).unwrap();
            Repeated::in_file(&file, &Position::new(mark, State::Open, "/x".into(), 1_000)).unwrap()
        };
        assert_eq!(repeated("ready\n", 6, 1), Repeated::Yes);
        assert_eq!(repeated("ready\nmore\n", 6, 1), Repeated::Perhaps);
        assert_eq!(repeated("ready\n", 6, 0), Repeated::No);
        assert_eq!(repeated("21:25 ready\n", 12, 1), Repeated::No);
        assert_eq!(repeated("1797629106 ready\n", 17, 1), Repeated::No);
        assert_eq!(repeated("listening on 10.0.0.12:2525\n", 28, 1), Repeated::Yes);
        assert_eq!(repeated(&"ready\n".repeat(1_000), 6_000, 1), Repeated::No);
        assert_eq!(repeated("ready\n", 0, 1), Repeated::No);
    }

    #[test]
    fn marks_recognize_the_same_text_only() {
        let text: Vec<u8> = (0..2_000_u32).flat_map(|number| format!("line {number}\n").into_bytes()).collect();
        let write = |text: &[u8]| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(text, 0).unwrap();
            file
        };
        let file = write(&text);
        for position in [0, 3, 256, 300, 15_000] {
            let mark = Mark::of(&file, position).unwrap();
            assert!(mark.is_in(&file));
            // The same beginning, then another text.
            let at = usize::try_from(position).unwrap();
            let other = write(&[&text[..at.min(256)], b"x", &text[at.min(256)..]].concat());
            assert_eq!(mark.is_in(&other), position <= 256, "{position}");
            assert_eq!(mark.is_in(&write(&text[..at / 2])), position == 0);
        }
    }
}
