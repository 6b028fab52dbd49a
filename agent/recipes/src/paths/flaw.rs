//! What the check of a path finds.

use std::fmt;
use std::path::{Path, PathBuf};

use agent_core::work::commands::ERROR_MARK;
use agent_machine::files;
use ec_wire::report::WARNING_MARK;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The program refuses or ignores what the file says.
    Error,
    /// It may be intended, or depends on more than the file.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flaw {
    pub(super) severity: Severity,
    pub(super) file: PathBuf,
    pub(super) line: Option<Line>,
    pub(super) message: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line {
    number: usize,
    /// Identifies the line when it moves. It is never printed.
    text: String,
}

impl Flaw {
    pub(super) fn error(file: &Path, message: impl Into<String>) -> Self {
        Self { severity: Severity::Error, file: file.to_owned(), line: None, message: message.into() }
    }

    pub(super) fn warning(file: &Path, message: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(file, message) }
    }

    /// The first line has the number 1.
    pub(super) fn in_line(self, number: usize) -> Self {
        let text = files::text(&self.file).lines().nth(number.saturating_sub(1)).unwrap_or_default().to_owned();
        Self { line: Some(Line { number, text }), ..self }
    }

    /// Names the changed file because of which another file has this flaw.
    pub(super) fn caused_by(&self, changed: &Path) -> Self {
        Self { message: format!("{}, with the change of {}", self.message, changed.display()), ..self.clone() }
    }

    pub(super) fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Whether both are one flaw in two versions of a file.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.file == other.file && self.message == other.message && self.text() == other.text()
    }

    fn text(&self) -> Option<&str> {
        self.line.as_ref().map(|line| line.text.as_str())
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.is_error() { ERROR_MARK } else { WARNING_MARK };
        let line = self.line.as_ref().map(|line| format!(":{}", line.number)).unwrap_or_default();
        write!(formatter, "{mark}{}{line}: {}", self.file.display(), self.message)
    }
}

/// Whether a line is empty or a comment.
pub(super) fn is_remark(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}

/// Whether it makes no difference that a program ignores a file, as with a deleted one or a placeholder.
pub(super) fn says_nothing(file: &Path) -> bool {
    files::text(file).lines().all(is_remark)
}
