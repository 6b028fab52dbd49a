//! Formats results as text, JSON or CSV. Rows are formatted into a buffer of our own, because formatting
//! dominates the time of a long result.

use std::fmt;
use std::fmt::NumBuffer;
use std::io::Write;

use ec_blocks::{Block, Family};

use super::lists::Marks;
use super::{QueryError, QueryStats, Row, TimeBucket, iso_timestamp};
use crate::language::Aggregate;
use crate::time::{Timestamp, compact_timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// Aligned lines, such as `10.79.18.1/32      :     35217`.
    #[default]
    Text,
    /// One document: `{"columns":[…],"rows":[…]}`.
    Json,
    /// With a header line.
    Csv,
}

/// The buffer is written when it reaches this size.
const FLUSH_BYTES: usize = 64 << 10;

/// A result in progress.
pub(crate) struct Output<'a> {
    format: Format,
    out: &'a mut dyn Write,
    buffer: Vec<u8>,
    first: bool,
    marks: Option<Marks<'a>>,
}

impl<'a> Output<'a> {
    pub(crate) fn begin(
        format: Format,
        columns: &[String],
        aggregate: Option<Aggregate>,
        note: Option<&str>,
        marks: Option<Marks<'a>>,
        out: &'a mut dyn Write,
    ) -> Result<Self, QueryError> {
        let buffer = Vec::with_capacity(FLUSH_BYTES + 1024);
        let mut output = Self { format, out, buffer, first: true, marks };
        // Neither notes nor names of series contain a character that JSON escapes.
        match (format, note) {
            (_, None) => {}
            (Format::Json, Some(note)) => output.push(format_args!("{{\"note\":\"{note}\",")),
            (Format::Text | Format::Csv, Some(note)) => output.push(format_args!("# {note}\n")),
        }
        match format {
            Format::Text => {}
            Format::Json => {
                output.push(format_args!("{}\"columns\":[", if note.is_none() { "{" } else { "" }));
                for (index, name) in columns.iter().enumerate() {
                    output.push(format_args!("{}\"{name}\"", if index > 0 { "," } else { "" }));
                }
                output.push(format_args!("],\"rows\":["));
            }
            Format::Csv => {
                let bucket = match aggregate {
                    Some(Aggregate::Daily) => "day,",
                    Some(Aggregate::Trend) => "start,end,",
                    _ => "",
                };
                output.push(format_args!("{bucket}block"));
                for name in columns {
                    let quote = if name.contains(',') { "\"" } else { "" };
                    output.push(format_args!(",{quote}{name}{quote}"));
                }
                output.push(format_args!("{}\n", if output.marks.is_some() { ",lists" } else { "" }));
            }
        }
        Ok(output)
    }

    pub(crate) fn row(&mut self, row: &Row<'_>) -> Result<(), QueryError> {
        match self.format {
            Format::Text => self.text(row),
            Format::Json => self.json(row),
            Format::Csv => self.csv(row),
        }
        self.mark(row.block);
        self.first = false;
        if self.buffer.len() >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Adds the names of the lists that have the last row. They come from files, and may contain any
    /// character.
    fn mark(&mut self, block: Block) {
        let Some(marks) = &self.marks else { return };
        let names = marks.of(&block).into_iter().map(printable);
        // Before the character with which the row ends: a newline, or the brace of JSON.
        let end = self.buffer.pop();
        match self.format {
            Format::Text => {
                let names: Vec<String> = names.collect();
                self.push(format_args!("{}{}", if names.is_empty() { "" } else { "  " }, names.join(", ")));
            }
            Format::Json => {
                let names: Vec<String> = names.map(|name| format!("\"{}\"", json_escaped(&name))).collect();
                self.push(format_args!(",\"lists\":[{}]", names.join(",")));
            }
            Format::Csv => {
                let names: Vec<String> = names.collect();
                self.push(format_args!(",\"{}\"", names.join(",").replace('"', "\"\"")));
            }
        }
        self.buffer.extend(end);
    }

    /// A row for a group of addresses. Its name may contain any character.
    pub(crate) fn group(&mut self, bucket: TimeBucket, name: &str, counts: &[i64]) -> Result<(), QueryError> {
        let name = printable(name);
        let day = match bucket {
            TimeBucket::Day(day) => Some(day),
            _ => None,
        };
        match self.format {
            Format::Text => {
                day.iter().for_each(|day| self.push(format_args!("{} ", day.compact())));
                match counts {
                    [count] => self.push(format_args!("{name:<40} : {count:>9}\n")),
                    _ => {
                        self.push(format_args!("{name} : "));
                        push_counts(&mut self.buffer, counts);
                        self.buffer.push(b'\n');
                    }
                }
            }
            Format::Json => {
                self.push(format_args!("{}\n{{", if self.first { "" } else { "," }));
                day.iter().for_each(|day| self.push(format_args!("\"day\":\"{day}\",")));
                self.push(format_args!("\"group\":\"{}\",\"counts\":[", json_escaped(&name)));
                push_counts(&mut self.buffer, counts);
                self.buffer.extend_from_slice(b"]}");
            }
            Format::Csv => {
                day.iter().for_each(|day| self.push(format_args!("{day},")));
                self.push(format_args!("\"{}\",", name.replace('"', "\"\"")));
                push_counts(&mut self.buffer, counts);
                self.buffer.push(b'\n');
            }
        }
        self.first = false;
        if self.buffer.len() >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn end(mut self) -> Result<(), QueryError> {
        if self.format == Format::Json {
            self.push(format_args!("{}]}}\n", if self.first { "" } else { "\n" }));
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), QueryError> {
        self.out.write_all(&self.buffer).map_err(QueryError::Output)?;
        self.buffer.clear();
        Ok(())
    }

    fn push(&mut self, text: fmt::Arguments<'_>) {
        self.buffer.write_fmt(text).expect("writing to a vector cannot fail");
    }

    /// A single column is aligned; several are separated by commas.
    fn text(&mut self, row: &Row<'_>) {
        match row.bucket {
            TimeBucket::Range => {}
            TimeBucket::Day(day) => self.push(format_args!("{} ", day.compact())),
            TimeBucket::Window { end, .. } => self.push(format_args!("{} ", compact_timestamp(end))),
        }
        match row.counts {
            [count] if row.block.family() == Family::V4 => {
                push_line_v4(&mut self.buffer, row.block, *count);
                return;
            }
            [count] => {
                let aligned_end = self.buffer.len() + BLOCK_V4_BYTES;
                push_block(&mut self.buffer, row.block);
                self.buffer.resize(aligned_end.max(self.buffer.len()), b' ');
                self.push(format_args!(" : {count:>9}"));
            }
            counts => {
                push_block(&mut self.buffer, row.block);
                self.buffer.extend_from_slice(b" : ");
                push_counts(&mut self.buffer, counts);
            }
        }
        self.buffer.push(b'\n');
    }

    fn json(&mut self, row: &Row<'_>) {
        self.push(format_args!("{}\n{{", if self.first { "" } else { "," }));
        match row.bucket {
            TimeBucket::Range => {}
            TimeBucket::Day(day) => self.push(format_args!("\"day\":\"{day}\",")),
            TimeBucket::Window { end, start } => {
                self.push(format_args!("\"start\":\"{}\",\"end\":\"{}\",", iso_timestamp(start), iso_timestamp(end)));
            }
        }
        self.buffer.extend_from_slice(b"\"block\":\"");
        push_block(&mut self.buffer, row.block);
        self.buffer.extend_from_slice(b"\",\"counts\":[");
        push_counts(&mut self.buffer, row.counts);
        self.buffer.extend_from_slice(b"]}");
    }

    fn csv(&mut self, row: &Row<'_>) {
        match row.bucket {
            TimeBucket::Range => {}
            TimeBucket::Day(day) => self.push(format_args!("{day},")),
            TimeBucket::Window { end, start } => {
                self.push(format_args!("{},{},", iso_timestamp(start), iso_timestamp(end)))
            }
        }
        push_block(&mut self.buffer, row.block);
        self.buffer.push(b',');
        push_counts(&mut self.buffer, row.counts);
        self.buffer.push(b'\n');
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Escapes a text without control characters.
fn json_escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// The decimal digits of 0 to 255 and their number. Copying four bytes is faster than a division per digit.
static OCTETS: [([u8; 4], usize); 256] = octets();

const fn octets() -> [([u8; 4], usize); 256] {
    let mut all = [([b' '; 4], 0); 256];
    let mut number = 0;
    while number < 256 {
        let digits = [b'0' + (number / 100) as u8, b'0' + (number / 10 % 10) as u8, b'0' + (number % 10) as u8];
        all[number] = match number {
            0..10 => ([digits[2], b' ', b' ', b' '], 1),
            10..100 => ([digits[1], digits[2], b' ', b' '], 2),
            _ => ([digits[0], digits[1], digits[2], b' '], 3),
        };
        number += 1;
    }
    all
}

/// The texts `0.` to `255.` and their lengths.
static DOTTED: [([u8; 4], usize); 256] = dotted();

const fn dotted() -> [([u8; 4], usize); 256] {
    let mut all = octets();
    let mut number = 0;
    while number < 256 {
        let (_, length) = all[number];
        all[number].0[length] = b'.';
        all[number].1 = length + 1;
        number += 1;
    }
    all
}

/// The texts `/0` to `/32` and their lengths.
static LENGTHS: [([u8; 4], usize); 33] = lengths();

const fn lengths() -> [([u8; 4], usize); 33] {
    let mut all = [([b' '; 4], 0); 33];
    let mut number = 0;
    while number < 33 {
        let (digits, length) = OCTETS[number];
        all[number] = ([b'/', digits[0], digits[1], b' '], length + 1);
        number += 1;
    }
    all
}

/// The longest text of an IPv4 block.
const BLOCK_V4_BYTES: usize = 18;
/// Offset of the count in a line, and its minimum width.
const COUNT_AT: usize = BLOCK_V4_BYTES + 3;
const COUNT_BYTES: usize = 9;
/// A line without its block and count, with space for the longest ones.
const LINE_V4: [u8; 64] = {
    let mut line = [b' '; 64];
    line[BLOCK_V4_BYTES + 1] = b':';
    line
};

/// Writes a block over blanks and returns the length of its text. Each step writes four bytes, of which the next
/// one replaces the blanks.
#[inline]
fn write_block_v4(line: &mut [u8], block: Block) -> usize {
    let [a, b, c, d] = (block.first() as u32).to_be_bytes().map(usize::from);
    let mut at = 0;
    for (text, length) in [&DOTTED[a], &DOTTED[b], &DOTTED[c], &OCTETS[d], &LENGTHS[usize::from(block.length())]] {
        line[at..at + 4].copy_from_slice(text);
        at += length;
    }
    at
}

/// Appends a line such as `10.79.18.1/32      :     35217`.
#[inline]
fn push_line_v4(buffer: &mut Vec<u8>, block: Block, count: i64) {
    // It is written in place: a copy of bytes that were just written would have to wait for them.
    let start = buffer.len();
    buffer.extend_from_slice(&LINE_V4);
    let line = &mut buffer[start..];
    write_block_v4(line, block);
    let mut end = COUNT_AT + COUNT_BYTES;
    if (0..1_000_000_000).contains(&count) {
        let (mut rest, mut at) = (count as u32, end);
        loop {
            at -= 1;
            line[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
    } else {
        let mut digits = NumBuffer::new();
        let digits = count.format_into(&mut digits).as_bytes();
        let first = COUNT_AT + COUNT_BYTES.saturating_sub(digits.len());
        end = first + digits.len();
        line[first..end].copy_from_slice(digits);
    }
    line[end] = b'\n';
    buffer.truncate(start + end + 1);
}

fn push_block(buffer: &mut Vec<u8>, block: Block) {
    if block.family() == Family::V6 {
        return write!(buffer, "{block}").expect("writing to a vector cannot fail");
    }
    let start = buffer.len();
    buffer.extend_from_slice(&LINE_V4);
    let length = write_block_v4(&mut buffer[start..], block);
    buffer.truncate(start + length);
}

fn push_counts(buffer: &mut Vec<u8>, counts: &[i64]) {
    let mut digits = NumBuffer::new();
    for (index, count) in counts.iter().enumerate() {
        if index > 0 {
            buffer.push(b',');
        }
        buffer.extend_from_slice(count.format_into(&mut digits).as_bytes());
    }
}

/// The result of `show available`.
pub(crate) fn available(
    series: &[(String, Timestamp, Timestamp)],
    format: Format,
    out: &mut dyn Write,
) -> Result<QueryStats, QueryError> {
    let mut text = String::new();
    for (index, (name, first, last)) in series.iter().enumerate() {
        match format {
            Format::Text => {
                text += &format!("{name} : {} => {}\n", compact_timestamp(*first), compact_timestamp(*last))
            }
            Format::Json => {
                let (comma, first, last) =
                    (if index > 0 { "," } else { "" }, iso_timestamp(*first), iso_timestamp(*last));
                text += &format!("{comma}\n{{\"series\":\"{name}\",\"first\":\"{first}\",\"last\":\"{last}\"}}");
            }
            Format::Csv => text += &format!("{name},{},{}\n", iso_timestamp(*first), iso_timestamp(*last)),
        }
    }
    let text = match format {
        Format::Text => text,
        Format::Json => format!("[{text}\n]\n"),
        Format::Csv => format!("series,first,last\n{text}"),
    };
    out.write_all(text.as_bytes()).map_err(QueryError::Output)?;
    Ok(QueryStats { rows: series.len() as u64, ..QueryStats::default() })
}

/// The result of `cache details`, from the number and size of open files and merged days.
pub(crate) fn cache(
    (files, file_bytes): (usize, usize),
    (days, day_bytes): (usize, usize),
    format: Format,
    out: &mut dyn Write,
) -> Result<QueryStats, QueryError> {
    let text = match format {
        Format::Text => {
            format!("open files  : {files} ({file_bytes} bytes mapped)\nmerged days : {days} ({day_bytes} bytes)\n")
        }
        Format::Json => format!(
            "{{\"open_files\":{files},\"mapped_bytes\":{file_bytes},\"merged_days\":{days},\"merged_bytes\":{day_bytes}}}\n"
        ),
        Format::Csv => format!("what,number,bytes\nopen files,{files},{file_bytes}\nmerged days,{days},{day_bytes}\n"),
    };
    out.write_all(text.as_bytes()).map_err(QueryError::Output)?;
    Ok(QueryStats::default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lines_match_std_formatting() {
        let (mut text, mut expected) = (Vec::new(), String::new());
        for block in ["255.255.255.255/32", "1.2.3.4/32", "1.2.3.200/32", "0.0.0.0/0", "10.79.18.0/24", "10.79.18.1/32"]
        {
            for count in [0, 7, -7, 35_217, 999_999_999, 1_000_000_000, i64::MIN, i64::MAX] {
                push_line_v4(&mut text, block.parse().unwrap(), count);
                expected += &format!("{block:<18} : {count:>9}\n");
            }
            push_block(&mut text, block.parse().unwrap());
            expected += block;
        }
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }
}
