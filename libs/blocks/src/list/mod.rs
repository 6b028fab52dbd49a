//! Lists of blocks in the forms in which they are published.
//!
//! * one block per line with an optional text, as for rbldnsd: `192.0.2.0/24 a text`, `10.1`, `172.16-31`,
//!   `!192.0.2.7` for an exception, `:127.0.0.2:Listed` for the text of the following entries
//! * ranges (`192.0.2.0 - 192.0.2.255`), start and end or network and netmask in columns, wildcards
//! * tables with a header (CSV, semicolons, tabs), `add SET BLOCK` of ipset, `NAME:FIRST-LAST`
//! * JSON: a document, or an object per line, as Spamhaus and cloud providers publish them
//!
//! `#`, `;` and `//` begin a comment, also right behind a block. Invalid lines are reported with their number
//! and do not affect the others.

mod columns;
mod json;
mod line;
mod range;

use std::collections::HashMap;

use crate::address::{Block, BlockError, Family};

/// Limit of the reported errors per list. The others are only counted.
const MAX_REPORTED: usize = 100;
/// Longer texts are cut.
const MAX_TEXT_BYTES: usize = 255;

/// A block of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub block: Block,
    /// Index into [`Parsed::texts`].
    pub text: u32,
    /// The block is not listed, although a larger one is.
    pub excluded: bool,
}

/// Why a line was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    #[error("a default is :VALUE:TEXT")]
    Default,
    #[error("\"{0}\" is not a range from a lower to a higher address")]
    Range(String),
    #[error("\"{0}\" is not an address, a block or a range")]
    NoBlock(String),
    #[error("{0} may be a count or a network; write a network as {0}/8, and a count behind the address")]
    BareNumber(String),
    #[error("two addresses may be a range or a pair; write a range as {0}-{1}")]
    TwoAddresses(String, String),
    #[error("this is a web page, not a list")]
    WebPage,
    #[error("the list has no entries")]
    NoEntries,
    #[error("not valid JSON: {0}")]
    Json(String),
    #[error("the list is cut off: it announces {announced} entries and has {found}")]
    Truncated { announced: u64, found: u64 },
    #[error(transparent)]
    Block(#[from] BlockError),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListError {
    /// Starts from 1.
    pub line: usize,
    pub reason: EntryError,
}

/// The content of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed {
    /// The valid entries in the order of the file.
    pub entries: Vec<Entry>,
    /// The distinct texts. The first one is empty.
    pub texts: Vec<Box<str>>,
    /// The first errors.
    pub errors: Vec<ListError>,
    /// The number of all errors.
    pub refused: usize,
}

/// Parses a list. Accepts UTF-8 and UTF-16 with a byte-order mark; other bytes can only be in texts.
pub fn parse(content: &[u8]) -> Parsed {
    let (text, _, _) = encoding_rs::UTF_8.decode(content);
    let mut builder = Builder::default();
    if json::is_json(&text) {
        json::parse(&text, &mut builder)
    } else {
        line::parse(&text, &mut builder)
    }
    builder.parsed
}

/// Collects the entries and errors of a list.
struct Builder {
    parsed: Parsed,
    text_indexes: HashMap<Box<str>, u32>,
}

impl Default for Builder {
    fn default() -> Self {
        let parsed = Parsed { entries: Vec::new(), texts: vec![Box::default()], errors: Vec::new(), refused: 0 };
        Self { parsed, text_indexes: HashMap::from([(Box::default(), 0)]) }
    }
}

impl Builder {
    fn refuse(&mut self, line: usize, reason: EntryError) {
        self.parsed.refused += 1;
        if self.parsed.errors.len() < MAX_REPORTED {
            self.parsed.errors.push(ListError { line, reason });
        }
    }

    fn add(&mut self, blocks: &[Block], text: u32, excluded: bool) {
        self.parsed.entries.extend(blocks.iter().map(|block| Entry { block: *block, text, excluded }));
    }

    /// The index of a text, which is added if it is new.
    fn text(&mut self, text: &str) -> u32 {
        let text = text.trim();
        let end = (0..=text.len().min(MAX_TEXT_BYTES)).rev().find(|end| text.is_char_boundary(*end));
        let text = &text[..end.unwrap_or_default()];
        if let Some(index) = self.text_indexes.get(text) {
            return *index;
        }
        let index = self.parsed.texts.len() as u32;
        self.parsed.texts.push(text.into());
        self.text_indexes.insert(text.into(), index);
        index
    }
}

/// Splits a range into the fewest blocks.
pub fn split_range(family: Family, mut first: u128, last: u128) -> Vec<Block> {
    let bits = u32::from(family.bits());
    let mut blocks = Vec::new();
    loop {
        let aligned = first.trailing_zeros().min(bits);
        let size = last - first;
        // The largest power of two that fits. The size of the whole IPv6 space is 2^128, which overflows.
        let fits = if size == u128::MAX { 128 } else { 127 - (size + 1).leading_zeros() };
        let host = aligned.min(fits);
        let block = Block::new(family, first, (bits - host) as u8);
        blocks.push(block);
        if block.last() >= last {
            return blocks;
        }
        first = block.last() + 1;
    }
}

#[cfg(test)]
mod tests;
