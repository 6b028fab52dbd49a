//! Mistakes: what is wrong with a document, each with its location.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::location::{KeyPath, Location, Position};

/// One reason why a document is unusable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mistake {
    /// Empty when the files are validated without a repository, such as a directory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repo: String,
    /// Relative to the repository's root when [`repo`](Self::repo) is known, else to the working copy's.
    pub file: String,
    /// From 1; 0 for the file as a whole.
    pub line: u32,
    /// From 1; 0 for the file as a whole.
    pub column: u32,
    /// The key as a dotted path; empty for the document as a whole.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// One line.
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The first node whose effective document is invalid; none when the file is invalid by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The number of further nodes with the same mistake.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more_nodes: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Mistake {
    /// A mistake at a position in a file.
    pub fn at(file: &str, at: Position, message: impl Into<String>) -> Self {
        Self { line: at.line, column: at.column, ..Self::whole(file, message) }
    }

    /// A mistake about a file as a whole.
    pub fn whole(file: &str, message: impl Into<String>) -> Self {
        Self {
            repo: String::new(),
            file: file.to_owned(),
            line: 0,
            column: 0,
            key: String::new(),
            message: message.into(),
            hint: None,
            node: None,
            more_nodes: 0,
        }
    }

    /// A mistake at the location of a key or value.
    pub fn at_location(location: &Location, message: impl Into<String>) -> Self {
        Self::at(&location.file, location.at, message)
    }

    /// The same on all of these nodes: the first one is named, the others are counted.
    #[must_use]
    pub fn on_nodes(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut nodes = nodes.into_iter();
        self.node = nodes.next().map(Into::into);
        self.more_nodes = u32::try_from(nodes.count()).unwrap_or(u32::MAX);
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    #[must_use]
    pub fn with_key(mut self, key: &KeyPath) -> Self {
        self.key = key.to_string();
        self
    }

    fn message_with_nodes(&self) -> String {
        match (&self.node, self.more_nodes) {
            (None, _) => self.message.clone(),
            (Some(node), 0) => format!("{} (node {node})", self.message),
            (Some(node), more) => format!("{} (node {node} and {more} more)", self.message),
        }
    }

    /// The path in a working copy: `global/cluster.toml` for the file `cluster.toml` of the repository
    /// `global`.
    pub fn shown_path(&self) -> String {
        match self.repo.as_str() {
            "" | "default" => self.file.clone(),
            "global" => format!("global/{}", self.file),
            repo => format!("{repo}: {}", self.file),
        }
    }
}

impl fmt::Display for Mistake {
    /// `default/duravip.toml:12:3: message (node n1 and 4 more); hint: …`, on one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown_path())?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        write!(f, ": {}", self.message_with_nodes())?;
        if let Some(hint) = &self.hint {
            write!(f, "; hint: {hint}")?;
        }
        Ok(())
    }
}

impl From<Mistake> for ec_wire::Mistake {
    fn from(mistake: Mistake) -> Self {
        let message = mistake.message_with_nodes();
        Self {
            repo: mistake.repo,
            file: mistake.file,
            line: mistake.line,
            column: mistake.column,
            message,
            hint: mistake.hint,
        }
    }
}

/// One or more mistakes as an error.
#[derive(Debug, Clone, PartialEq, Eq, Default, derive_more::IntoIterator)]
#[into_iterator(owned, ref)]
pub struct Mistakes(Vec<Mistake>);

/// Further mistakes are dropped: most follow from the first, and the others show up once those are corrected.
pub const MAX_MISTAKES: usize = 100;

impl Mistakes {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a mistake, up to [`MAX_MISTAKES`].
    pub fn push(&mut self, mistake: Mistake) {
        if self.0.len() < MAX_MISTAKES {
            self.0.push(mistake);
        }
    }

    pub fn extend(&mut self, others: impl IntoIterator<Item = Mistake>) {
        others.into_iter().for_each(|mistake| self.push(mistake));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// In the order in which they were added.
    pub fn iter(&self) -> std::slice::Iter<'_, Mistake> {
        self.0.iter()
    }

    /// `Ok(value)` when there are no mistakes.
    pub fn into_result<T>(self, value: T) -> Result<T, Mistakes> {
        if self.is_empty() { Ok(value) } else { Err(self) }
    }

    /// Sorted by location, without duplicates.
    #[must_use]
    pub fn sorted(mut self) -> Self {
        self.0.sort();
        self.0.dedup();
        self
    }
}

impl From<Mistake> for Mistakes {
    fn from(mistake: Mistake) -> Self {
        Self(vec![mistake])
    }
}

impl From<Vec<Mistake>> for Mistakes {
    fn from(mistakes: Vec<Mistake>) -> Self {
        let mut bounded = Self::new();
        bounded.extend(mistakes);
        bounded
    }
}

impl fmt::Display for Mistakes {
    /// One mistake per line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, mistake) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{mistake}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Mistakes {}
