//! Locations: a position in a file, and the path of keys to a value in a document.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A line and a column, both from 1. Columns count characters, as editors do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    pub line: u32,
    pub column: u32,
}

impl Position {
    /// The first character of a file.
    pub const START: Position = Position { line: 1, column: 1 };
}

/// A position in a named file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
// `file:line`, the form for annotations; the column is for editors and other programs.
#[display("{file}:{}", at.line)]
pub struct Location {
    /// As [`super::Files`] names it, such as `default/duravip.toml`.
    pub file: Arc<str>,
    #[serde(flatten)]
    pub at: Position,
}

/// One step of a [`KeyPath`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Segment {
    /// A key of a table.
    Key(String),
    /// An element of an array, from 0.
    Index(usize),
}

/// The path from a document's root to one of its values: `vip."10.1.1.1".services[0]`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::From)]
pub struct KeyPath(Vec<Segment>);

impl KeyPath {
    /// The document itself.
    pub const ROOT: KeyPath = KeyPath(Vec::new());

    /// A path of table keys.
    pub fn keys<S: AsRef<str>>(keys: impl IntoIterator<Item = S>) -> Self {
        Self(keys.into_iter().map(|key| Segment::Key(key.as_ref().to_owned())).collect())
    }

    /// The path of a key of the table at this path.
    #[must_use]
    pub fn key(&self, key: &str) -> Self {
        let mut path = self.clone();
        path.0.push(Segment::Key(key.to_owned()));
        path
    }

    /// The path of an element of the array at this path.
    #[must_use]
    pub fn index(&self, index: usize) -> Self {
        let mut path = self.clone();
        path.0.push(Segment::Index(index));
        path
    }

    /// Outermost first.
    pub fn segments(&self) -> &[Segment] {
        &self.0
    }

    /// True for the document itself.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for KeyPath {
    /// As TOML writes a dotted key, with quotes where they are needed. Very long keys are truncated.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, segment) in self.0.iter().enumerate() {
            match segment {
                Segment::Index(index) => write!(f, "[{index}]")?,
                Segment::Key(key) => {
                    if at > 0 {
                        f.write_str(".")?;
                    }
                    f.write_str(&quoted_key(&shortened(key)))?;
                }
            }
        }
        Ok(())
    }
}

/// A table key as TOML writes it.
pub fn quoted_key(key: &str) -> String {
    let bare = !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    if bare { key.to_owned() } else { super::print::quoted(key) }
}

/// Truncates a value that a message quotes: documents may hold values of megabytes.
pub fn shortened(text: &str) -> String {
    const LONGEST: usize = 80;
    match text.char_indices().nth(LONGEST) {
        Some((cut, _)) => format!("{}…", &text[..cut]),
        None => text.to_owned(),
    }
}
