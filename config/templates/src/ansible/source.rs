//! The text that is rendered: a file or a value in a document, with its `#jinja2:` header.

use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Object, ObjectRepr};
use serde::{Deserialize, Serialize};

use super::super::Edition;
use super::python::literal;
use config_documents::{Mistake, Position};

const HEADER: &str = "#jinja2:";
const DELIMITERS: [(&str, &str); 6] = [
    ("block_start_string", "{%"),
    ("block_end_string", "%}"),
    ("variable_start_string", "{{"),
    ("variable_end_string", "}}"),
    ("comment_start_string", "{#"),
    ("comment_end_string", "#}"),
];

/// A template or an expression that is a value of a document.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Snippet {
    pub file: String,
    line: u32,
    column: u32,
    pub text: String,
}

impl Snippet {
    pub fn new(file: &str, at: Position, text: String) -> Self {
        Self { file: file.to_owned(), line: at.line, column: at.column, text }
    }

    pub fn mistake(&self, message: impl Into<String>) -> Mistake {
        Mistake::at(&self.file, Position { line: self.line, column: self.column }, message)
    }
}

impl Object for Snippet {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }
}

/// Whether any edition evaluates a value.
pub(super) fn has_tags(text: &str) -> bool {
    is_template(text, Edition::First) || is_template(text, Edition::Third)
}

/// Whether an edition evaluates a value. One without tags stays as it is, and keeps its header.
pub(super) fn is_template(text: &str, edition: Edition) -> bool {
    let header = if edition >= Edition::Third { header_of(text) } else { "" };
    if header.is_empty() {
        return ["{{", "{%", "{#"].iter().any(|tag| text.contains(tag));
    }
    // The evaluation reports an invalid header.
    let Ok(options) = Options::parse(header) else { return true };
    options.openings.iter().any(|opening| text[header.len()..].contains(opening))
}

/// The first line with its end, if it is a header.
pub(super) fn header_of(text: &str) -> &str {
    text.split_inclusive('\n').next().filter(|line| line.starts_with(HEADER)).unwrap_or_default()
}

/// What a header sets. It also holds for the files that the template includes.
#[derive(Default)]
pub(super) struct Options {
    pub syntax: SyntaxConfig,
    pub newline: String,
    pub has_own_delimiters: bool,
    /// The delimiters that begin a tag.
    openings: [String; 3],
}

impl Options {
    pub fn parse(header: &str) -> Result<Self, String> {
        let (mut builder, mut newline) = (SyntaxConfig::builder(), "\n".to_owned());
        let mut marks = DELIMITERS.map(|(_, mark)| mark.to_owned());
        builder.trim_blocks(true);
        for option in header.trim_start_matches(HEADER).split(',').map(str::trim).filter(|option| !option.is_empty()) {
            let invalid = || {
                format!(
                    "the header's option `{option}` is not supported; a header looks like `#jinja2: trim_blocks: False, lstrip_blocks: True`"
                )
            };
            let (key, value) = option
                .split_once(':')
                .and_then(|(key, value)| Some((key.trim(), literal(value)?)))
                .ok_or_else(invalid)?;
            match key {
                "trim_blocks" => _ = builder.trim_blocks(value.is_true()),
                "lstrip_blocks" => _ = builder.lstrip_blocks(value.is_true()),
                "keep_trailing_newline" => _ = builder.keep_trailing_newline(value.is_true()),
                "newline_sequence" => newline = value.to_string(),
                _ => {
                    marks[DELIMITERS.iter().position(|(name, _)| *name == key).ok_or_else(invalid)?] = value.to_string()
                }
            }
        }
        let has_own_delimiters = marks != DELIMITERS.map(|(_, mark)| mark);
        let [block, block_end, variable, variable_end, comment, comment_end] = marks;
        let openings = [block.clone(), variable.clone(), comment.clone()];
        builder
            .block_delimiters(block, block_end)
            .variable_delimiters(variable, variable_end)
            .comment_delimiters(comment, comment_end);
        Ok(Self { syntax: builder.build().map_err(|error| error.to_string())?, newline, has_own_delimiters, openings })
    }
}
