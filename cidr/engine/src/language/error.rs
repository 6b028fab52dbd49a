//! Parse errors. They point at a word, list the expected ones, and suggest a correction.

use std::fmt::Write as _;
use std::ops::Range;

/// An error at a position of the query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.on_one_line())]
pub struct ParseError {
    /// The message, without position and alternatives.
    pub message: String,
    /// The byte range in the query text.
    pub span: Range<usize>,
    /// What the parser expected at this position.
    pub expected: Vec<String>,
    /// A probable correction, or other advice.
    pub hint: Option<String>,
}

/// Limit of the listed alternatives.
const MAX_LISTED: usize = 24;

impl ParseError {
    pub(crate) fn new(message: impl Into<String>, span: Range<usize>) -> Self {
        Self { message: message.into(), span, expected: Vec::new(), hint: None }
    }

    /// An unexpected word. Suggests the most similar of the expected ones.
    pub(crate) fn unexpected(found: &str, span: Range<usize>, expected: Vec<String>) -> Self {
        let message = match found {
            "" => "the query is incomplete".to_owned(),
            _ => format!("unexpected \"{}\"", shortened(found)),
        };
        let nearest = nearest(found, expected.iter().map(String::as_str));
        let hint = nearest.map(|word| format!("did you mean \"{word}\"?"));
        Self { message, span, expected, hint }
    }

    pub(crate) fn expecting(mut self, expected: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.expected = expected.into_iter().map(Into::into).collect();
        self
    }

    pub(crate) fn hinting(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    fn on_one_line(&self) -> String {
        let mut text = self.message.clone();
        if !self.expected.is_empty() {
            let _ = write!(text, "; expected: {}", self.expected_list());
        }
        if let Some(hint) = &self.hint {
            let _ = write!(text, " ({hint})");
        }
        text
    }

    fn expected_list(&self) -> String {
        let mut listed = self.expected.iter().take(MAX_LISTED).cloned().collect::<Vec<_>>().join(", ");
        if self.expected.len() > MAX_LISTED {
            let _ = write!(listed, " and {} more", self.expected.len() - MAX_LISTED);
        }
        listed
    }

    /// Formats the error for a terminal: the message, the query with the word underlined, and the
    /// alternatives.
    pub fn render(&self, query: &str) -> String {
        // Characters shown before and after the word of a long query.
        const CONTEXT: usize = 60;
        let flat: Vec<(usize, char)> =
            query.char_indices().map(|(at, c)| (at, if c.is_control() { ' ' } else { c })).collect();
        let start = flat.partition_point(|(at, _)| *at < self.span.start);
        let marked = flat.iter().filter(|(at, _)| self.span.contains(at)).count().clamp(1, CONTEXT);
        let from = start.saturating_sub(CONTEXT);
        let to = (start + marked + CONTEXT).min(flat.len());
        let shown: String = flat[from..to].iter().map(|(_, c)| c).collect();
        let (before, after) = (if from > 0 { "…" } else { "" }, if to < flat.len() { "…" } else { "" });
        let indent = " ".repeat(start - from + before.chars().count());
        let mut text = format!("error: {}\n  {before}{shown}{after}\n  {indent}{}\n", self.message, "^".repeat(marked));
        if !self.expected.is_empty() {
            let _ = writeln!(text, "  expected: {}", self.expected_list());
        }
        if let Some(hint) = &self.hint {
            let _ = writeln!(text, "hint: {hint}");
        }
        text
    }
}

pub(crate) fn shortened(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((cut, _)) => format!("{}…", &text[..cut]),
        None => text.into(),
    }
}

/// The known word with the smallest edit distance, if that is at most two and small relative to the word.
/// A swap of neighbours is one edit.
pub fn nearest<'a>(found: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let found = found.to_ascii_lowercase();
    if found.len() < 2 || found.len() > 32 {
        return None;
    }
    let allowed = (found.len() / 3).clamp(1, 2);
    let rated = known.map(|word| (strsim::osa_distance(&found, &word.to_ascii_lowercase()), word));
    rated.filter(|(distance, _)| *distance <= allowed).min_by_key(|(distance, _)| *distance).map(|(_, word)| word)
}
