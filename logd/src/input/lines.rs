//! Splits a stream into lines and enforces the maximum length.
//!
//! A longer line keeps its beginning and states its original length at the end. It is never split into two,
//! because readers could not distinguish the second half from a line.

use std::borrow::Cow;

/// Counts of one piece of input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub lines: u64,
    /// Lines that were truncated.
    pub truncated: u64,
}

/// The encoding of a stream's characters. Lines are emitted as UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Encoding {
    /// Bytes that are passed on unchanged.
    #[default]
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// The encoding that a byte order mark at the beginning of a file names, and the mark's length.
    pub fn of_mark(start: &[u8]) -> (Self, usize) {
        match start {
            [0xEF, 0xBB, 0xBF, ..] => (Self::Utf8, 3),
            [0xFF, 0xFE, ..] => (Self::Utf16Le, 2),
            [0xFE, 0xFF, ..] => (Self::Utf16Be, 2),
            _ => (Self::Utf8, 0),
        }
    }

    /// The end of the first line, and the beginning of the next one.
    fn line_end(self, bytes: &[u8]) -> Option<(usize, usize)> {
        if self == Self::Utf8 {
            return memchr::memchr(b'\n', bytes).map(|end| (end, end + 1));
        }
        let newline = if self == Self::Utf16Le { [b'\n', 0] } else { [0, b'\n'] };
        let unit = bytes.as_chunks().0.iter().position(|unit| *unit == newline)?;
        Some((2 * unit, 2 * unit + 2))
    }

    /// The text of a line, without the carriage return of Windows.
    fn decode(self, line: &[u8]) -> Cow<'_, [u8]> {
        let whole_units = line.as_chunks::<2>().0.as_flattened();
        let text = match self {
            Self::Utf8 => return Cow::Borrowed(line.trim_suffix(b"\r")),
            Self::Utf16Le => String::from_utf16le_lossy(whole_units),
            Self::Utf16Be => String::from_utf16be_lossy(whole_units),
        };
        Cow::Owned(text.trim_suffix('\r').into())
    }
}

/// Splits a stream into lines.
#[derive(Debug)]
pub struct Lines {
    max_bytes: usize,
    encoding: Encoding,
    /// The beginning of an incomplete line, at most `max_bytes`.
    partial: Vec<u8>,
    /// Bytes of that line beyond the limit.
    dropped_bytes: u64,
    /// All bytes up to the end of the last line that was emitted.
    emitted_bytes: u64,
    /// The last line was emitted before its line break arrived, which is then no empty line.
    unterminated: bool,
}

impl Lines {
    pub fn new(max_bytes: usize) -> Self {
        let (encoding, partial) = (Encoding::default(), Vec::new());
        Self { max_bytes, encoding, partial, dropped_bytes: 0, emitted_bytes: 0, unterminated: false }
    }

    /// A stream that is resumed; `unterminated`: behind a line whose line break did not arrive yet. In UTF-16
    /// every piece must have an even length.
    pub fn resume(max_bytes: usize, encoding: Encoding, unterminated: bool) -> Self {
        Self { encoding, unterminated, ..Self::new(max_bytes) }
    }

    /// Processes the next bytes and calls `line` for every line that ends in them.
    pub fn feed(&mut self, bytes: &[u8], mut line: impl FnMut(&[u8])) -> Counts {
        self.feed_with_ends(bytes, |text, _| line(text))
    }

    /// The same, with the number of all bytes up to the line's end.
    pub fn feed_with_ends(&mut self, mut bytes: &[u8], mut line: impl FnMut(&[u8], u64)) -> Counts {
        let mut counts = Counts::default();
        while let Some((end, next)) = self.encoding.line_end(bytes) {
            let whole = &bytes[..end];
            bytes = &bytes[next..];
            let line_bytes = self.pending_bytes() + next as u64;
            self.emitted_bytes += line_bytes;
            let is_rest = std::mem::take(&mut self.unterminated);
            if self.partial.is_empty() && self.dropped_bytes == 0 && whole.len() <= self.max_bytes {
                let text = self.encoding.decode(whole);
                if !is_rest || !text.is_empty() {
                    counts.lines += 1;
                    line(&text, self.emitted_bytes);
                }
                continue;
            }
            self.buffer(whole);
            if is_rest && self.partial == b"\r" {
                self.partial.clear();
                continue;
            }
            counts.lines += 1;
            counts.truncated += u64::from(self.emit(&mut line));
        }
        self.buffer(bytes);
        counts
    }

    /// Emits the incomplete line at the end of the stream, or of what has arrived for long.
    pub fn finish(&mut self, mut line: impl FnMut(&[u8])) -> Counts {
        if self.pending_bytes() == 0 {
            return Counts::default();
        }
        self.emitted_bytes += self.pending_bytes();
        self.unterminated = true;
        let truncated = self.emit(&mut |text: &[u8], _| line(text));
        Counts { lines: 1, truncated: truncated.into() }
    }

    /// The length of the incomplete line.
    pub fn pending_bytes(&self) -> u64 {
        self.partial.len() as u64 + self.dropped_bytes
    }

    /// All bytes up to the end of the last line that was emitted.
    pub fn emitted_bytes(&self) -> u64 {
        self.emitted_bytes
    }

    fn buffer(&mut self, bytes: &[u8]) {
        let free = self.max_bytes - self.partial.len();
        let length = bytes.len().min(free);
        self.partial.extend_from_slice(&bytes[..length]);
        self.dropped_bytes += (bytes.len() - length) as u64;
    }

    /// Emits the buffered line; true if it was truncated.
    fn emit(&mut self, line: &mut impl FnMut(&[u8], u64)) -> bool {
        let truncated = self.dropped_bytes > 0;
        let mut text = self.encoding.decode(&self.partial);
        if truncated {
            mark_truncated(text.to_mut(), self.dropped_bytes);
        }
        line(&text, self.emitted_bytes);
        self.partial.clear();
        // Free the memory of a long line.
        self.partial.shrink_to(4096);
        self.dropped_bytes = 0;
        truncated
    }
}

/// Appends the marker of a truncated line, in place of a character of UTF-8 that was cut.
pub(super) fn mark_truncated(line: &mut Vec<u8>, dropped_bytes: u64) {
    let whole = line.len() as u64 + dropped_bytes;
    if let Err(error) = std::str::from_utf8(line)
        && error.error_len().is_none()
    {
        line.truncate(error.valid_up_to());
    }
    line.extend_from_slice(format!(" [logd: cut, the line had {whole} bytes]").as_bytes());
}

/// Converts a complete message (a datagram or frame) to one line: line breaks are escaped as in rsyslog, and
/// the limit applies. True if it was truncated.
pub fn one_line(message: &[u8], max_bytes: usize, out: &mut Vec<u8>) -> bool {
    out.clear();
    let end = message.len() - message.iter().rev().take_while(|byte| matches!(byte, b'\n' | b'\r' | 0)).count();
    let length = end.min(max_bytes);
    for byte in &message[..length] {
        match byte {
            b'\n' => out.extend_from_slice(b"#012"),
            0 => out.extend_from_slice(b"#000"),
            _ => out.push(*byte),
        }
    }
    if length < end {
        mark_truncated(out, (end - length) as u64);
    }
    length < end
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    fn texts(max_bytes: usize, pieces: &[&[u8]]) -> (Vec<String>, u64) {
        let mut lines = Lines::new(max_bytes);
        let (mut out, mut truncated) = (Vec::new(), 0);
        for piece in pieces {
            truncated += lines.feed(piece, |line| out.push(String::from_utf8_lossy(line).into_owned())).truncated;
        }
        truncated += lines.finish(|line| out.push(format!("{}…", String::from_utf8_lossy(line)))).truncated;
        (out, truncated)
    }

    #[test]
    fn long_line_is_cut_between_characters() {
        let mut found = Vec::new();
        Lines::new(5).feed("€€€\n".as_bytes(), |line| found = line.to_vec());
        assert_eq!(found, "€ [logd: cut, the line had 9 bytes]".as_bytes());
    }

    #[test]
    fn long_lines_are_truncated_and_marked() {
        let (lines, truncated) = texts(4, &[b"ab\nabcd\nabcde", b"fgh\n\nxy", b"zzz"]);
        assert_eq!(
            lines,
            ["ab", "abcd", "abcd [logd: cut, the line had 8 bytes]", "", "xyzz [logd: cut, the line had 5 bytes]…"]
        );
        assert_eq!(truncated, 2);
        let mut out = Vec::new();
        assert!(!one_line(b"a\nb\0\n\n", 9, &mut out));
        assert_eq!(out, b"a#012b");
        assert!(one_line(b"abcdef", 3, &mut out));
    }

    #[test]
    fn windows_files_become_plain_lines() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let text = "Grüße 😀\r\nĊ\r\n\r\nend\n";
        for (encoding, bytes) in [
            (Encoding::Utf16Le, utf16(text, u16::to_le_bytes)),
            (Encoding::Utf16Be, utf16(text, u16::to_be_bytes)),
            (Encoding::Utf8, text.into()),
        ] {
            let (mut lines, mut out) = (Lines::resume(99, encoding, false), Vec::new());
            for piece in bytes.chunks(6) {
                lines.feed(piece, |line| out.push(String::from_utf8_lossy(line).into_owned()));
            }
            assert_eq!(out, ["Grüße 😀", "Ċ", "", "end"], "{encoding:?}");
            assert_eq!(lines.emitted_bytes(), bytes.len() as u64);
        }
    }

    #[test]
    fn late_line_break_is_no_empty_line() {
        let (mut lines, mut out) = (Lines::new(99), Vec::new());
        for piece in ["a\nb", "\nc\n", "d", "e\n", "\n"] {
            lines.feed(piece.as_bytes(), |line| out.push(String::from_utf8_lossy(line).into_owned()));
            lines.finish(|line| out.push(String::from_utf8_lossy(line).into_owned()));
        }
        assert_eq!(out, ["a", "b", "c", "d", "e", ""]);
    }

    proptest! {
        #[test]
        fn result_is_independent_of_input_boundaries(text in "[ab\n]{0,60}", cuts in proptest::collection::vec(0usize..60, 0..6)) {
            let mut bounds: Vec<usize> = cuts.into_iter().map(|cut| cut.min(text.len())).chain([0, text.len()]).collect();
            bounds.sort_unstable();
            let pieces: Vec<&[u8]> = bounds.windows(2).map(|pair| &text.as_bytes()[pair[0]..pair[1]]).collect();
            prop_assert_eq!(texts(5, &pieces), texts(5, &[text.as_bytes()]));
        }
    }
}
