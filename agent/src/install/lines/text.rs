//! A file of the machine as lines.
//!
//! Invariant: decoding and encoding a file gives the same bytes.

use ec_wire::text::encoding::{self, DecodeError};
use serde::{Deserialize, Serialize};

use super::LineError;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BE_MARK: &[u8] = b"\xfe\xff";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Encoding {
    #[default]
    Utf8,
    Utf8WithMark,
    Utf16Le,
    Utf16Be,
    /// Stands for every encoding with one byte for a character.
    Latin1,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    pub(super) text: String,
    /// Empty for a last line without a line break.
    pub(super) end: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Text {
    pub(crate) encoding: Encoding,
    pub(super) lines: Vec<Line>,
    /// The end of new lines: that of the first one.
    pub(super) line_end: &'static str,
}

impl Text {
    /// `earlier` is the encoding that the file had before. It counts if the file has only ASCII now.
    pub(crate) fn decode(data: &[u8], earlier: Encoding) -> Result<Self, LineError> {
        let (encoding, text) = decode(data, earlier)?;
        if text.contains('\0') {
            return Err(LineError::NoText);
        }
        let lines: Vec<Line> = text.split_inclusive('\n').map(Line::of).collect();
        let line_end = if lines.first().is_some_and(|first| first.end == "\r\n") { "\r\n" } else { "\n" };
        Ok(Self { encoding, lines, line_end })
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, LineError> {
        let text: String = self.lines.iter().flat_map(|line| [line.text.as_str(), &line.end]).collect();
        Ok(match self.encoding {
            Encoding::Utf8 => text.into_bytes(),
            Encoding::Utf8WithMark => [UTF8_MARK, text.as_bytes()].concat(),
            Encoding::Utf16Le => utf16_bytes(UTF16_LE_MARK, &text, u16::to_le_bytes),
            Encoding::Utf16Be => utf16_bytes(UTF16_BE_MARK, &text, u16::to_be_bytes),
            Encoding::Latin1 => {
                let byte = |character| u8::try_from(character).map_err(|_| LineError::Unencodable(character));
                text.chars().map(byte).collect::<Result<_, _>>()?
            }
        })
    }

    /// Returns the indexes of the lines with this text.
    pub(super) fn find(&self, text: &str) -> Vec<usize> {
        self.indexes(|line| line == text)
    }

    pub(super) fn indexes(&self, selects: impl Fn(&str) -> bool) -> Vec<usize> {
        (0..self.lines.len()).filter(|index| selects(&self.lines[*index].text)).collect()
    }

    /// Returns true if the line before the new ones had no line break, and has got one.
    pub(super) fn insert(&mut self, index: usize, texts: &[String]) -> bool {
        let line = |text: &String| Line { text: text.clone(), end: self.line_end.to_owned() };
        let lines: Vec<Line> = texts.iter().map(line).collect();
        self.lines.splice(index..index, lines);
        self.end_inner_lines()
    }

    /// Gives every line but the last a line break. Returns false if all had one.
    pub(super) fn end_inner_lines(&mut self) -> bool {
        let Some((_, inner)) = self.lines.split_last_mut() else { return false };
        let mut has_changed = false;
        for line in inner.iter_mut().filter(|line| line.end.is_empty()) {
            self.line_end.clone_into(&mut line.end);
            has_changed = true;
        }
        has_changed
    }
}

impl Line {
    fn of(with_end: &str) -> Self {
        let text = with_end.strip_suffix("\r\n").or_else(|| with_end.strip_suffix('\n')).unwrap_or(with_end);
        Self { text: text.to_owned(), end: with_end[text.len()..].to_owned() }
    }
}

fn decode(data: &[u8], earlier: Encoding) -> Result<(Encoding, String), LineError> {
    let stays_latin1 = earlier == Encoding::Latin1 && data.is_ascii();
    match encoding::decode(data).map(String::from) {
        Err(DecodeError::Unmarked) => Err(LineError::Unmarked),
        text if data.starts_with(UTF16_LE_MARK) => Ok((Encoding::Utf16Le, text.or(Err(LineError::NoText))?)),
        text if data.starts_with(UTF16_BE_MARK) => Ok((Encoding::Utf16Be, text.or(Err(LineError::NoText))?)),
        Ok(text) if data.starts_with(UTF8_MARK) => Ok((Encoding::Utf8WithMark, text)),
        Ok(text) if !stays_latin1 => Ok((Encoding::Utf8, text)),
        _ => Ok((Encoding::Latin1, data.iter().copied().map(char::from).collect())),
    }
}

fn utf16_bytes(mark: &[u8], text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    mark.iter().copied().chain(text.encode_utf16().flat_map(bytes_of)).collect()
}
