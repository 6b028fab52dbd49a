//! Parses one TOML file into a tree with the positions of all keys and values.
//!
//! Length, depth and the number of reported mistakes are bounded for any input. The TOML parser bounds
//! nesting and dotted keys too; the limit here is lower, and recursive functions elsewhere rely on it.

use std::sync::Arc;

use indexmap::IndexMap;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::location::{Location, Position, shortened};
use super::mistake::{Mistake, Mistakes};
use super::schema::cluster::ADDED_MARK;
use super::text::{conflict_markers, lookalike_hint, text_of};
use super::tree::{Item, Table, Value};

/// Our documents have at most five levels; other programs' may have more.
pub const MAX_DEPTH: usize = 48;

/// Syntax errors reported per file: later ones are mostly consequences of the first.
const MAX_SYNTAX_MISTAKES: usize = 8;

/// A parsed file.
#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    /// As [`super::Files`] names it.
    pub file: Arc<str>,
    pub root: Table,
}

impl Document {
    /// Parses a TOML file. Mistakes have `file` as their path.
    pub fn parse(file: &str, bytes: &[u8]) -> Result<Self, Mistakes> {
        let text = text_of(file, bytes)?;
        let lines = Lines::new(text);
        let (root, errors) = DeTable::parse_recoverable(text);
        let mistakes = syntax_mistakes(file, &lines, &errors);
        if !mistakes.is_empty() {
            return Err(conflict_markers(file, bytes).map_or(mistakes, Mistakes::from));
        }
        let file: Arc<str> = file.into();
        let mut converter = Converter { file: &file, lines: &lines, mistakes: Mistakes::new() };
        let root = converter.table(root.get_ref(), 0, true);
        converter.mistakes.into_result(Self { file: file.clone(), root })
    }
}

fn syntax_mistakes(file: &str, lines: &Lines<'_>, errors: &[toml::de::Error]) -> Mistakes {
    let mut mistakes: Vec<(Mistake, usize, &toml::de::Error)> = errors
        .iter()
        .map(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let message: Vec<&str> = error.message().lines().map(str::trim).filter(|line| !line.is_empty()).collect();
            (Mistake::at(file, lines.position(offset), shortened_message(&message.join(", "))), offset, error)
        })
        .collect();
    mistakes.sort_by(|one, other| (&one.0, one.1).cmp(&(&other.0, other.1)));
    mistakes.dedup_by_key(|(mistake, ..)| mistake.line);
    mistakes.truncate(MAX_SYNTAX_MISTAKES);
    // Only for those that are reported: a hint may read the whole text.
    let with_hint = |(mistake, offset, error): (Mistake, usize, _)| {
        let hint = lookalike_hint(lines.text, offset).or_else(|| SyntaxKind::of(error)?.hint(lines.text));
        Mistake { hint, ..mistake }
    };
    mistakes.into_iter().map(with_hint).collect::<Vec<_>>().into()
}

/// The syntax errors that have a hint of their own.
#[derive(Debug, Clone, Copy)]
enum SyntaxKind {
    DuplicateKey,
    LeadingZero,
}

impl SyntaxKind {
    /// The parser's errors have no kind. An error is of ours if the parser says the same about an example, in
    /// whichever words.
    fn of(error: &toml::de::Error) -> Option<Self> {
        const EXAMPLES: [(SyntaxKind, &str); 2] =
            [(SyntaxKind::DuplicateKey, "a = 1\na = 2"), (SyntaxKind::LeadingZero, "a = 01")];
        let is_alike = |example| DeTable::parse(example).is_err_and(|known| known.message() == error.message());
        EXAMPLES.into_iter().find(|(_, example)| is_alike(example)).map(|(kind, _)| kind)
    }

    fn hint(self, text: &str) -> Option<String> {
        match self {
            // A merge by git may leave a server's entry of a node beside an operator's.
            Self::DuplicateKey => text.contains(ADDED_MARK).then(|| {
                format!("an entry with \"{ADDED_MARK}\" was added by a server: delete that entry, and yours counts")
            }),
            Self::LeadingZero => Some("write it without the zero; a file mode is a string: \"0644\"".to_owned()),
        }
    }
}

fn shortened_message(message: &str) -> String {
    match message.char_indices().nth(300) {
        Some((cut, _)) => format!("{}…", &message[..cut]),
        None => message.to_owned(),
    }
}

/// Converts the parser's tree to a [`Table`].
struct Converter<'a> {
    file: &'a Arc<str>,
    lines: &'a Lines<'a>,
    mistakes: Mistakes,
}

impl Converter<'_> {
    /// `layered` is false inside arrays: arrays are replaced as a whole, so `unset` has no meaning there.
    fn table(&mut self, table: &DeTable<'_>, depth: usize, layered: bool) -> Table {
        let mut entries = IndexMap::with_capacity(table.len());
        let mut unset = Vec::new();
        for (key, value) in table {
            let key_at = self.lines.position(key.span().start);
            if layered && key.get_ref() == "unset" && self.read_unset(value, &mut unset) {
                continue;
            }
            let item = self.item(key_at, value, depth, layered);
            entries.insert(key.get_ref().to_string(), item);
        }
        Table { entries, unset }
    }

    /// Reads `unset = ["key", …]`; false when the value is of another type. It is an ordinary value then: the
    /// schemas of our documents refuse it, and other programs' documents may have such a key.
    fn read_unset(&self, value: &Spanned<DeValue<'_>>, unset: &mut Vec<(String, Location)>) -> bool {
        let Some(names) = value.get_ref().as_array() else { return false };
        if !names.iter().all(|name| name.get_ref().is_str()) {
            return false;
        }
        for name in names.iter() {
            let at = self.lines.position(name.span().start);
            unset.push((
                name.get_ref().as_str().unwrap_or_default().to_owned(),
                Location { file: self.file.clone(), at },
            ));
        }
        true
    }

    fn item(&mut self, key_at: Position, value: &Spanned<DeValue<'_>>, depth: usize, layered: bool) -> Item {
        let at = self.lines.position(value.span().start);
        let value = if depth >= MAX_DEPTH {
            self.refuse(key_at, format!("nested deeper than {MAX_DEPTH} levels"))
        } else {
            self.value(at, value.get_ref(), depth, layered)
        };
        Item { file: self.file.clone(), key_at, at, value }
    }

    fn value(&mut self, at: Position, value: &DeValue<'_>, depth: usize, layered: bool) -> Value {
        match value {
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Integer(number) => {
                let digits = number.as_str().replace('_', "");
                match i64::from_str_radix(&digits, number.radix()) {
                    Ok(number) => Value::Integer(number),
                    Err(_) => self.refuse(at, format!("the number {} does not fit into 64 bits", shortened(&digits))),
                }
            }
            DeValue::Float(number) => match number.as_str().replace('_', "").parse() {
                Ok(number) => Value::Float(number),
                Err(_) => self.refuse(at, format!("{} is not a number", shortened(number.as_str()))),
            },
            DeValue::Boolean(boolean) => Value::Boolean(*boolean),
            DeValue::Datetime(datetime) => Value::Datetime(datetime.to_string()),
            DeValue::Array(items) => {
                let item = |item: &Spanned<DeValue<'_>>| {
                    let at = self.lines.position(item.span().start);
                    self.item(at, item, depth + 1, false)
                };
                Value::Array(items.iter().map(item).collect())
            }
            DeValue::Table(table) => Value::Table(self.table(table, depth + 1, layered)),
        }
    }

    fn refuse(&mut self, at: Position, message: String) -> Value {
        self.mistakes.push(Mistake::at(self.file, at, message));
        Value::Boolean(false)
    }
}

/// Converts byte offsets to lines and columns, in constant time per lookup even when the file is one long
/// line.
pub struct Lines<'a> {
    text: &'a str,
    starts: Vec<usize>,
    /// Characters before each block of [`BLOCK_BYTES`] bytes.
    characters: Vec<u32>,
}

const BLOCK_BYTES: usize = 256;

impl<'a> Lines<'a> {
    pub fn new(text: &'a str) -> Self {
        let mut starts = vec![0];
        let mut characters = Vec::with_capacity(text.len() / BLOCK_BYTES + 1);
        let mut count = 0;
        for (offset, byte) in text.bytes().enumerate() {
            if offset % BLOCK_BYTES == 0 {
                characters.push(count);
            }
            count += u32::from(starts_character(byte));
            if byte == b'\n' {
                starts.push(offset + 1);
            }
        }
        Self { text, starts, characters }
    }

    pub fn position(&self, offset: usize) -> Position {
        let offset = offset.min(self.text.len());
        let line = self.starts.partition_point(|start| *start <= offset);
        let start = self.starts[line - 1];
        let column = self.characters_before(offset) - self.characters_before(start) + 1;
        Position { line: u32::try_from(line).unwrap_or(u32::MAX), column }
    }

    fn characters_before(&self, offset: usize) -> u32 {
        let block = offset / BLOCK_BYTES;
        let Some(before) = self.characters.get(block) else {
            return self.characters.last().map_or(0, |last| {
                let start = (self.characters.len() - 1) * BLOCK_BYTES;
                last + self.count(start, offset)
            });
        };
        before + self.count(block * BLOCK_BYTES, offset)
    }

    fn count(&self, from: usize, to: usize) -> u32 {
        self.text.as_bytes()[from..to].iter().map(|byte| u32::from(starts_character(*byte))).sum()
    }
}

fn starts_character(byte: u8) -> bool {
    byte & 0xc0 != 0x80
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn positions_match_a_naive_count(text in "[aä\u{1f600}\n]{0,700}") {
            let lines = Lines::new(&text);
            for (offset, _) in text.char_indices().chain([(text.len(), ' ')]) {
                let before = &text[..offset];
                let line = before.matches('\n').count() as u32 + 1;
                let column = before.rsplit('\n').next().unwrap().chars().count() as u32 + 1;
                prop_assert_eq!(lines.position(offset), Position { line, column });
            }
        }
    }
}
