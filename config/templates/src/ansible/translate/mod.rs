//! Translates a template into one for which the engine gives Ansible's result.
//!
//! The engine has no hooks for its operators, and no mode in which `a.b | default(…)` works while every other use of an
//! undefined value fails. So its syntax tree is written out again: `a > 1` becomes `a|operator_required|test_gt(1)`.
//!
//! Invariants: every place that can fail has a mark, which leads back to the original text. [`Mentions`] has every
//! name that a rendering can look up.

mod expressions;
mod statements;

use std::collections::BTreeSet;
use std::ops::Range;

use minijinja::Error;
use minijinja::machinery::{parse, parse_expr};
use serde::{Deserialize, Serialize};

use super::source::{Options, header_of};
use config_documents::Position;
use config_documents::parse::Lines;

/// Begins the names of functions in translated templates. No variable can hide them.
pub(super) const INTERNAL: &str = "__eccluster_";

/// What a text is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form<'a> {
    Template,
    /// A file that a template with this header includes.
    Included(&'a str),
    /// A value of a document. Before the third edition, a header is a part of its text.
    Value {
        obeys_header: bool,
    },
    /// An expression without braces.
    Expression,
}

/// The names in a text. A new way to name a file also needs its word in `READING_WORDS` of `reads.rs`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Mentions {
    /// Those that the text does not set itself. `vars.x` counts as `vars.x`, and any other use of `vars` as `vars`.
    pub variables: BTreeSet<String>,
    /// `None` stands for a computed name.
    pub templates: BTreeSet<Option<String>>,
    pub documents: BTreeSet<Option<String>>,
    pub has_own_delimiters: bool,
    /// The text is the value of a variable that only the roles of its `vars.yml` set.
    pub is_only_in_roles: bool,
}

#[derive(Default)]
pub(super) struct Translation {
    /// One line: the engine loses the position of an expression that has several.
    pub code: String,
    pub mentions: Mentions,
    /// All that it prints are results of filters such as `to_json`, which a variable keeps as text.
    pub gives_text: bool,
    /// Why the text has invalid syntax. The code then fails with this message.
    mistake: Option<String>,
    /// The original without its header, with plain line ends.
    text: String,
    has_header: bool,
    /// Offsets in `code`, each with its part of `text`.
    marks: Vec<(usize, Range<usize>)>,
    last_newlines: usize,
    newline: String,
}

impl Translation {
    /// A text with invalid syntax becomes a template that fails with that error.
    pub fn new(original: &str, form: Form<'_>) -> Self {
        let obeys_header = matches!(form, Form::Template | Form::Value { obeys_header: true });
        let own_header = if obeys_header { header_of(original) } else { "" };
        let mut text = original[own_header.len()..].replace("\r\n", "\n").replace('\r', "\n");
        let options = match Options::parse(if let Form::Included(header) = form { header } else { own_header }) {
            Ok(options) => options,
            Err(message) => return Self::failing(&message, 0..0),
        };
        let mut translation = loop {
            let error = match Writer::translate(&text, form, &options) {
                Ok(translation) => break translation,
                Err(error) => error,
            };
            let at = error.range().map_or(0, |range| range.start);
            // Jinja takes any white space in a tag, such as a no-break space.
            match text.get(at..).and_then(|rest| rest.chars().next()).filter(|c| c.is_whitespace() && !c.is_ascii()) {
                Some(space) => text.replace_range(at..at + space.len_utf8(), " "),
                None => break Self::failing(&super::super::engine::message_of(&error), at..at),
            }
        };
        translation.mentions.has_own_delimiters = options.has_own_delimiters;
        let last_newlines = newlines_at_end(original);
        Self { text, has_header: !own_header.is_empty(), last_newlines, newline: options.newline, ..translation }
    }

    fn failing(message: &str, at: Range<usize>) -> Self {
        let code = format!("{{{{ {}|operator_refuse }}}}", quoted(message));
        Self { code, mistake: Some(message.to_owned()), marks: vec![(0, at)], ..Self::default() }
    }

    /// Returns the mistake in the syntax of the original, with its position.
    pub fn mistake(&self) -> Option<(Position, &str)> {
        let message = self.mistake.as_deref()?;
        // An error without a range is located at the first mark.
        Some((self.locate(&minijinja::ErrorKind::SyntaxError.into()).0, message))
    }

    /// A result ends with at least as many newlines as its template.
    pub fn complete(&self, result: String) -> String {
        let missing = self.last_newlines.saturating_sub(newlines_at_end(&result));
        result + &self.newline.repeat(missing)
    }

    /// Where an error is in the original, and the expression there.
    pub fn locate(&self, error: &Error) -> (Position, &str) {
        let start = error.range().map_or(0, |range| range.start);
        let marks_before = self.marks.partition_point(|(offset, _)| *offset <= start);
        let range = self.marks.get(marks_before.saturating_sub(1)).map_or(0..0, |(_, range)| range.clone());
        let at = Lines::new(&self.text).position(range.start);
        (Position { line: at.line + u32::from(self.has_header), ..at }, self.text.get(range).unwrap_or_default())
    }
}

fn newlines_at_end(text: &str) -> usize {
    text.len() - text.trim_end_matches('\n').len()
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

struct Writer<'a> {
    text: &'a str,
    form: Form<'a>,
    newline: &'a str,
    out: Translation,
    /// The variables that the text has certainly set at this point.
    bound: Vec<&'a str>,
    /// Those that it may have set.
    assigned: BTreeSet<&'a str>,
    /// Between the `{{` and `}}` of a value, a backslash in quotes is a plain character.
    keeps_backslashes: bool,
    /// What is printed here goes into a value, as in a macro.
    is_captured: bool,
}

impl<'a> Writer<'a> {
    fn translate(text: &'a str, form: Form<'a>, options: &'a Options) -> Result<Translation, Error> {
        let out = Translation { gives_text: true, ..Translation::default() };
        let mut writer = Self {
            text,
            form,
            newline: &options.newline,
            out,
            bound: Vec::new(),
            assigned: BTreeSet::new(),
            keeps_backslashes: false,
            is_captured: false,
        };
        if form == Form::Expression {
            writer.put("{{ ").put(INTERNAL).put("result(").required(&parse_expr(text)?).put(") }}");
        } else {
            writer.statement(&parse(text, "", options.syntax.clone())?);
        }
        Ok(writer.out)
    }

    fn put(&mut self, code: &str) -> &mut Self {
        self.out.code.push_str(code);
        self
    }

    /// Errors in the following code are about this part of the original.
    fn mark(&mut self, range: Range<usize>) -> &mut Self {
        self.out.marks.push((self.out.code.len(), range));
        self.put(" ")
    }

    /// An expression that fails when it is evaluated.
    fn refuse(&mut self, message: &str, at: Range<usize>) -> &mut Self {
        self.mark(at).put(&quoted(message)).put("|operator_refuse")
    }

    /// Values of documents read no files. That keeps the inputs of other nodes' variables known.
    fn may_read_files(&self) -> bool {
        matches!(self.form, Form::Template | Form::Included(_))
    }
}

const NO_FILES: &str = "only a template can read other files; move this into the template";
