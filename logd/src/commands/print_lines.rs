//! How `cat`, `tail` and `grep` print lines: as they are to files and programs, readable on a terminal.

use std::io::{IsTerminal as _, Write as _};

use clap::ValueEnum;
use regex::bytes::Regex;

use crate::origin::{self, Origin};
use crate::path::rfc3339_local;
use crate::read::Line;

const HEAD: &str = "36";
const FILE: &str = "35";
const MATCH: &str = "1;31";

/// When to use colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Color {
    /// On a terminal, unless NO_COLOR is set.
    Auto,
    Always,
    Never,
}

/// The format of lines.
#[derive(Debug)]
pub(super) struct LineFormat {
    pub(super) json: bool,
    /// Time and node before each line.
    pub(super) long: bool,
    /// The aggregated file before each line.
    pub(super) file: bool,
    /// The log before each line.
    pub(super) log: bool,
    /// Lines without their origin.
    pub(super) bare: bool,
    color: bool,
    /// Control characters are made visible: a line must not be able to change what a terminal shows.
    visible: bool,
    /// What is highlighted.
    pub(super) highlight: Option<Regex>,
}

impl LineFormat {
    /// The format for standard output.
    pub(super) fn new(json: bool, color: Color) -> Self {
        let is_terminal = std::io::stdout().is_terminal();
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let color = match color {
            Color::Auto => is_terminal && !no_color && std::env::var_os("TERM").is_none_or(|term| term != "dumb"),
            Color::Always => true,
            Color::Never => false,
        };
        Self {
            json,
            long: false,
            file: false,
            log: false,
            bare: false,
            color: color && !json,
            visible: is_terminal,
            highlight: None,
        }
    }

    /// Replaces the content of `out` by the line. `context`: it did not match by itself.
    pub(super) fn render(&self, line: Line<'_>, context: bool, out: &mut Vec<u8>) {
        out.clear();
        let text = if self.bare { origin::bare(line.text) } else { line.text.into() };
        if self.json {
            let mut value = serde_json::json!({
                "time": rfc3339_local(line.time_us),
                "node": line.node,
                "line": String::from_utf8_lossy(&text),
            });
            if let Some(origin) = Origin::of(line.text) {
                value["bare"] = String::from_utf8_lossy(&origin.bare_line()).into();
                value["origin"] = String::from_utf8_lossy(&origin.name).into();
                if let Some(container) = &origin.container {
                    value["container"] = String::from_utf8_lossy(container).into();
                }
            }
            if self.file {
                value["file"] = line.file.display().to_string().into();
            }
            if self.log {
                value["log"] = line.log.into();
            }
            if context {
                value["context"] = true.into();
            }
            out.extend_from_slice(value.to_string().as_bytes());
        } else {
            if self.file {
                self.colored(FILE, |out| out.extend_from_slice(line.file.display().to_string().as_bytes()), out);
                out.extend_from_slice(b": ");
            }
            if self.log && !line.log.is_empty() {
                self.colored(FILE, |out| out.extend_from_slice(line.log.as_bytes()), out);
                out.extend_from_slice(b": ");
            }
            if self.long {
                let head = format!("{} {}", rfc3339_local(line.time_us), line.node);
                self.colored(HEAD, |out| out.extend_from_slice(head.as_bytes()), out);
                out.push(b' ');
            }
            self.text(&text, context, out);
        }
        out.push(b'\n');
    }

    /// The line between groups that are not adjacent.
    pub(super) fn separator(&self, out: &mut Vec<u8>) {
        out.clear();
        if !self.json {
            self.colored(HEAD, |out| out.extend_from_slice(b"--"), out);
            out.push(b'\n');
        }
    }

    fn text(&self, text: &[u8], context: bool, out: &mut Vec<u8>) {
        let mut rest = 0;
        if let Some(regex) = self.highlight.as_ref().filter(|_| self.color && !context) {
            for found in regex.find_iter(text).filter(|found| !found.is_empty()) {
                self.piece(&text[rest..found.start()], out);
                self.colored(MATCH, |out| self.piece(found.as_bytes(), out), out);
                rest = found.end();
            }
        }
        self.piece(&text[rest..], out);
    }

    fn piece(&self, text: &[u8], out: &mut Vec<u8>) {
        if self.visible { make_visible(text, out) } else { out.extend_from_slice(text) }
    }

    fn colored(&self, code: &str, write: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
        if self.color {
            out.extend_from_slice(format!("\x1b[{code}m").as_bytes());
        }
        write(out);
        if self.color {
            out.extend_from_slice(b"\x1b[m");
        }
    }
}

/// Writes control characters as `^[`, and bytes that are not UTF-8 as `\xff`.
pub(super) fn make_visible(text: &[u8], out: &mut Vec<u8>) {
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            // Writing to memory does not fail.
            let _ = match c {
                '\t' => write!(out, "\t"),
                '\0'..='\x1f' => write!(out, "^{}", char::from(c as u8 + b'@')),
                '\x7f' => write!(out, "^?"),
                c if c.is_control() => write!(out, "{}", c.escape_unicode()),
                c => write!(out, "{c}"),
            };
        }
        chunk.invalid().iter().for_each(|byte| drop(write!(out, "\\x{byte:02x}")));
    }
}

/// The same for a text.
pub(super) fn visible(text: &str) -> String {
    let mut out = Vec::new();
    make_visible(text.as_bytes(), &mut out);
    String::from_utf8_lossy_owned(out)
}

/// Says on standard error from when on a manager has all lines of a log.
pub(super) fn note_incomplete(manager: &str, log: &str, since: &str) {
    note(&format!("{manager} has all lines of {log} only since {since}; --manager asks another one"));
}

/// Says on standard error what a result lacks. The text may be from another machine.
pub(super) fn note(text: &str) {
    let mut line = b"note: ".to_vec();
    make_visible(text.as_bytes(), &mut line);
    line.push(b'\n');
    let _ = std::io::stderr().write_all(&line);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use super::*;

    #[test]
    fn terminals_get_colours_and_visible_controls() {
        let mut format = LineFormat {
            json: false,
            long: true,
            file: true,
            log: false,
            bare: false,
            color: false,
            visible: true,
            highlight: Regex::new("e+").ok(),
        };
        let line = Line {
            time_us: 0,
            log: "a",
            node: "n1",
            file: Path::new("/f"),
            text: b"a\tb\x1b[2J\x7f\xc3\xa4\xff feet\xc2\x9b",
        };
        let mut out = Vec::new();
        format.render(line, false, &mut out);
        let text = String::from_utf8(out.clone()).unwrap();
        assert!(text.starts_with("/f: 19") && text.ends_with(" n1 a\tb^[[2J^?ä\\xff feet\\u{9b}\n"), "{text:?}");
        (format.long, format.file, format.color, format.visible) = (false, false, true, false);
        format.render(Line { text: b"feet", ..line }, false, &mut out);
        assert_eq!(out, b"f\x1b[1;31mee\x1b[mt\n");
        format.render(Line { text: b"feet", ..line }, true, &mut out);
        assert_eq!(out, b"feet\n");
    }
}
