//! The output of a command: results to standard output, notes and errors to standard error.
//!
//! A command never prints by itself. Everything passes through [`Ui`], which knows whether there is a
//! terminal (colours, prompts), and which tests read. When the reader closes the pipe (`eccfg log | head`),
//! the command ends silently.
//!
//! Invariant: nothing that others have written controls a terminal. Files, messages and the output of commands reach a
//! terminal with their control characters made visible, and a pipe as they are.

use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;

use crate::environment::Environment;
use crate::prompt::{ProcessTerminal, Terminal};

/// Stands for ESC in our own styles until they are printed. It is random, so that no content can have it.
static OWN_ESCAPE: LazyLock<String> = LazyLock::new(|| {
    let random = getrandom::u64().expect("the kernel's random source does not fail once the system is up");
    format!("\x1b{random:016x}")
});

/// The output streams of a command, and the terminal that it may prompt on.
pub struct Ui {
    out: Box<dyn Write>,
    err: Box<dyn Write>,
    terminal: Option<Box<dyn Terminal>>,
    out_is_terminal: bool,
    colour_out: bool,
    colour_err: bool,
    quiet: bool,
    json: bool,
}

/// The style of a piece of text on a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Added, successful.
    Green,
    /// Removed, failed.
    Red,
    /// Needs attention.
    Yellow,
    /// Paths and ids.
    Cyan,
    /// Headings.
    Bold,
}

impl Ui {
    /// The standard streams of this process.
    pub fn from_process(environment: &Environment) -> Ui {
        let colours = environment.variable("NO_COLOR").is_none() && environment.text("TERM") != Some("dumb");
        let terminal: Option<Box<dyn Terminal>> = (io::stdin().is_terminal() && io::stderr().is_terminal())
            .then(|| Box::new(ProcessTerminal::new(environment)) as Box<dyn Terminal>);
        Ui {
            out: Box::new(io::stdout()),
            err: Box::new(io::stderr()),
            terminal,
            out_is_terminal: io::stdout().is_terminal(),
            colour_out: colours && io::stdout().is_terminal(),
            colour_err: colours && io::stderr().is_terminal(),
            quiet: false,
            json: false,
        }
    }

    /// Uses these streams, without colours. Prompts go to `terminal`.
    pub fn with_streams(out: Box<dyn Write>, err: Box<dyn Write>, terminal: Option<Box<dyn Terminal>>) -> Ui {
        Ui {
            out,
            err,
            terminal,
            out_is_terminal: false,
            colour_out: false,
            colour_err: false,
            quiet: false,
            json: false,
        }
    }

    /// `--quiet`: omits notes and progress; results and errors stay.
    pub fn set_quiet(&mut self, quiet: bool) {
        self.quiet = quiet;
    }

    /// `--json`: results are JSON instead of text.
    pub fn set_json(&mut self, json: bool) {
        self.json = json;
    }

    pub(crate) fn out_is_terminal(&self) -> bool {
        self.out_is_terminal
    }

    pub fn quiet(&self) -> bool {
        self.quiet
    }

    pub fn json(&self) -> bool {
        self.json
    }

    /// True if standard output shows colours.
    pub fn coloured(&self) -> bool {
        self.colour_out
    }

    /// Prints a line of the result.
    pub fn line(&mut self, text: impl AsRef<str>) -> Result<(), OutputError> {
        self.own_bytes(harmless(text.as_ref()).as_bytes())?;
        self.own_bytes(b"\n")
    }

    /// Prints several lines of the result.
    pub fn lines(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), OutputError> {
        lines.into_iter().try_for_each(|line| self.line(line))
    }

    /// Prints a line that quotes a message or the output of a command, as [`Ui::bytes`] does.
    pub fn quoted_line(&mut self, text: impl AsRef<str>) -> Result<(), OutputError> {
        self.bytes(format!("{}\n", text.as_ref()).as_bytes())
    }

    /// Prints content, such as a patch. A pipe gets exactly these bytes.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), OutputError> {
        if !self.out_is_terminal {
            return self.own_bytes(bytes);
        }
        for chunk in bytes.utf8_chunks() {
            self.own_bytes(format!("{}{}", harmless(chunk.valid()), chunk.invalid().escape_ascii()).as_bytes())?;
        }
        Ok(())
    }

    /// Prints bytes that only this program has written, such as its help with colours.
    pub(crate) fn own_bytes(&mut self, bytes: &[u8]) -> Result<(), OutputError> {
        self.out.write_all(bytes).map_err(OutputError::from_io)
    }

    /// Flushes standard output; long-running commands do so after each event.
    pub fn flush(&mut self) -> Result<(), OutputError> {
        self.out.flush().map_err(OutputError::from_io)
    }

    /// Prints the whole result as one JSON document.
    pub fn json_document(&mut self, value: &impl serde::Serialize) -> Result<(), OutputError> {
        let text = serde_json::to_string_pretty(value).map_err(|error| OutputError::Failed(io::Error::other(error)))?;
        self.bytes(format!("{text}\n").as_bytes())
    }

    /// Prints a JSON document on one line, for a stream of results.
    pub fn json_line(&mut self, value: &impl serde::Serialize) -> Result<(), OutputError> {
        let text = serde_json::to_string(value).map_err(|error| OutputError::Failed(io::Error::other(error)))?;
        self.bytes(format!("{text}\n").as_bytes())
    }

    /// Prints progress on standard output; nothing with `--quiet` or `--json`.
    pub fn progress(&mut self, text: impl AsRef<str>) -> Result<(), OutputError> {
        if self.quiet || self.json { Ok(()) } else { self.line(text) }
    }

    /// Prints a note on standard error; nothing with `--quiet`.
    pub fn note(&mut self, text: impl AsRef<str>) {
        if !self.quiet {
            self.diagnostic("note", Style::Cyan, text.as_ref());
        }
    }

    /// Prints a warning on standard error, also with `--quiet`.
    pub fn warning(&mut self, text: impl AsRef<str>) {
        self.diagnostic("warning", Style::Yellow, text.as_ref());
    }

    /// Prints a labelled line on standard error. If that fails there is no stream left to report it on, so
    /// errors are ignored.
    pub fn diagnostic(&mut self, label: &str, style: Style, text: &str) {
        let label = if self.colour_err { paint(style, &format!("{label}:")) } else { format!("{label}:") };
        self.diagnostic_line(&format!("{label} {text}"));
    }

    /// Prints the continuation of a diagnostic.
    pub fn diagnostic_line(&mut self, text: &str) {
        let _ = writeln!(self.err, "{}", harmless(text));
    }

    /// Returns `text` in `style` if standard output shows colours. Only this [`Ui`] can print the result.
    pub fn styled(&self, style: Style, text: &str) -> String {
        if self.colour_out { paint(style, text) } else { text.to_owned() }
    }

    /// The terminal to prompt on, if there is one.
    pub fn terminal(&mut self) -> Option<&mut (dyn Terminal + 'static)> {
        self.terminal.as_deref_mut()
    }
}

fn paint(style: Style, text: &str) -> String {
    let code = match style {
        Style::Green => "32",
        Style::Red => "31",
        Style::Yellow => "33",
        Style::Cyan => "36",
        Style::Bold => "1",
    };
    let escape = OWN_ESCAPE.as_str();
    format!("{escape}[{code}m{text}{escape}[0m")
}

/// Lines contain what others have written, such as names of files and messages of commits, which must not
/// control the terminal: of escape sequences only those of [`paint`] remain.
fn harmless(text: &str) -> String {
    text.split(OWN_ESCAPE.as_str()).map(visible).collect::<Vec<_>>().join("\x1b")
}

fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        let reorders_text = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if reorders_text || (c.is_control() && !matches!(c, '\n' | '\t')) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    /// The reader closed the pipe. This is not reported: no reader is left.
    #[error("the reader of standard output went away")]
    ReaderGone,
    /// Any other failure, such as a full disk.
    #[error("standard output could not be written")]
    Failed(#[source] io::Error),
}

impl OutputError {
    fn from_io(error: io::Error) -> OutputError {
        if error.kind() == io::ErrorKind::BrokenPipe { OutputError::ReaderGone } else { OutputError::Failed(error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_files_cannot_control_the_terminal() {
        assert_eq!(harmless("a\x1b[2J\u{9b}31m\rb"), "a\\u{1b}[2J\\u{9b}31m\\rb");
        let own = format!("{}\té\n", paint(Style::Red, "r1"));
        assert_eq!(harmless(&own), "\x1b[31mr1\x1b[0m\té\n");
        assert_eq!(harmless("\x1b[31m\u{202e}"), "\\u{1b}[31m\\u{202e}", "a colour of the content");
    }
}
