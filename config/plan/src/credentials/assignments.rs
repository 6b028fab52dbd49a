//! Reads a key and its value from a line of a file whose format is not known.
//!
//! Invariant: only a bounded part of the line around the key is read, so a line with many keys takes linear time.

const MAX_KEY_BYTES: usize = 80;
/// What is read on each side of a key. A longer value is cut if it has no quotes, and else is not found.
const WINDOW_BYTES: usize = 300;
const QUOTES: [char; 2] = ['"', '\''];
const PROGRAM_EXTENSIONS: [&str; 18] = [
    "c", "cgi", "go", "h", "htm", "html", "inc", "java", "js", "lua", "mjs", "php", "pl", "pm", "py", "rb", "rs", "ts",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Settings,
    /// A word after a space is the argument of a command.
    Shell,
    /// A word without quotes is a variable.
    Program,
}

#[derive(Clone, Copy)]
pub(super) struct Assignment<'t> {
    pub key: &'t str,
    pub value: &'t str,
    /// It is written as `key=value`.
    pub is_tight: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Separator {
    /// `=` without a space on either side.
    Tight,
    /// `=`, `=>` or `:`.
    Sign,
    Space,
}

impl Syntax {
    pub(super) fn of(path: &str, text: &str) -> Self {
        let extension = path.trim_suffix(".j2").rsplit('.').next().unwrap_or_default();
        let interpreter = text.strip_prefix("#!").and_then(|rest| rest.lines().next()).unwrap_or_default();
        let is_program = PROGRAM_EXTENSIONS.contains(&extension)
            || text.starts_with("<?php")
            || ["perl", "python", "ruby", "php", "lua", "node"].iter().any(|name| interpreter.contains(name));
        if is_program {
            Self::Program
        } else if extension == "sh" || !interpreter.is_empty() {
            Self::Shell
        } else {
            Self::Settings
        }
    }
}

/// Returns the assignment whose key ends at this offset.
pub(super) fn at(line: &str, key_end: usize, syntax: Syntax) -> Option<Assignment<'_>> {
    if !line[key_end..].starts_with([' ', '\t', '=', ':', '>', '"', '\'']) {
        return None;
    }
    let key_bytes = line[..key_end].bytes().rev().take(MAX_KEY_BYTES).take_while(|byte| is_in_key(*byte)).count();
    let start = key_end - key_bytes;
    let key = &line[start..key_end];
    let before = &line[line.ceil_char_boundary(start.saturating_sub(WINDOW_BYTES))..start];
    let after = &line[key_end..line.floor_char_boundary(key_end + WINDOW_BYTES)];
    // A path, a variable, or the name of a secret with the file that has its value.
    if before.ends_with('/') || before.ends_with("${") || before.contains("eccfg secret ") {
        return None;
    }
    if before.ends_with('<') {
        let (value, _) = after.strip_prefix('>')?.split_once("</")?;
        return (syntax != Syntax::Program).then_some(Assignment { key, value, is_tight: false });
    }

    let (separator, rest) = separator(before, after)?;
    let value = if rest.starts_with(QUOTES) {
        quoted(rest, separator)?
    } else if syntax == Syntax::Program
        || (syntax, separator) == (Syntax::Shell, Separator::Space)
        || is_in_expression(before)
    {
        return None;
    } else {
        bare(before, rest, separator)?
    };
    let is_expanded = syntax == Syntax::Shell && value.contains('$') && !rest.starts_with('\'');
    (!is_expanded).then_some(Assignment { key, value, is_tight: separator == Separator::Tight })
}

fn is_in_key(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.')
}

/// Returns what follows a key, and the text from its value on.
fn separator<'t>(before: &str, after: &'t str) -> Option<(Separator, &'t str)> {
    let is_quoted = before.ends_with(QUOTES) && after.starts_with(QUOTES);
    let after = if is_quoted { after[1..].trim_prefix(']') } else { after };
    let sign = after.trim_start();
    if let Some(rest) = sign.strip_prefix("=>").or_else(|| sign.strip_prefix('=')) {
        let value = rest.trim_start();
        let separator = if value.len() + 1 == after.len() { Separator::Tight } else { Separator::Sign };
        return (!rest.starts_with(['=', '~'])).then_some((separator, value));
    }
    if let Some(rest) = sign.strip_prefix(':') {
        return (is_quoted || rest.starts_with([' ', '\t'])).then_some((Separator::Sign, rest.trim_start()));
    }
    if is_quoted {
        // As in PHP: `define('DB_PASSWORD', '…')`.
        let rest = sign.strip_prefix(',')?;
        return before.contains("define(").then_some((Separator::Sign, rest.trim_start()));
    }
    (sign.len() < after.len()).then_some((Separator::Space, sign))
}

/// Returns the text between the quote with which `rest` begins and the next one.
fn quoted(rest: &str, separator: Separator) -> Option<&str> {
    let (quote, rest) = rest.split_at(1);
    let (value, _) = rest.split_once(quote)?;
    // The first quote may also end a string that has the key, as in `"password=" + word + "&"`.
    let is_between_strings = value.starts_with([' ', '+', '.', ',', ')', ';']) || value.ends_with(' ');
    let is_sentence = separator == Separator::Space && value.contains(' ');
    (!is_between_strings && !is_sentence).then_some(value)
}

/// Returns a value without quotes. Unless it stands as in a setting, it is a word of a sentence.
fn bare<'t>(before: &str, rest: &'t str, separator: Separator) -> Option<&'t str> {
    let (word, tail) = rest.split_once([' ', '\t']).unwrap_or((rest, ""));
    if separator == Separator::Tight {
        return word.split(['"', '\'', ';', '&', ',', '<', '|']).next();
    }
    let value = word.trim_end_matches([';', ',', '}', '"', '\'']);
    let tail = tail.trim_start();
    let is_last = tail.is_empty() || tail.starts_with(['#', ';', '}']) || word.ends_with(';');
    let lead = before.trim();
    let is_first = lead.is_empty() || lead == "-";
    let is_in_table = separator == Separator::Sign && lead.ends_with(['{', ',']) && (is_last || word.ends_with(','));
    let is_no_word = value.contains(|c: char| c.is_ascii_digit()) && value.contains(|c: char| c.is_ascii_alphabetic());
    (is_in_table || is_last && (is_first || is_no_word)).then_some(value)
}

/// Whether an expression of a template has begun and not ended.
fn is_in_expression(before: &str) -> bool {
    before.rfind("{{").max(before.rfind("{%")) > before.rfind("}}").max(before.rfind("%}"))
}
