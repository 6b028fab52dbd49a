//! Source text with its lines and simple highlighting: comments, strings, keys, sections, templates.
//!
//! One scanner serves all formats of configuration files. It only decides on colors, so what it takes for a
//! comment by mistake is still shown as it is.

use maud::{Markup, html};

/// The class of a token, and its text. The texts of a line's tokens make up the line.
type Token<'a> = (Option<&'static str>, &'a str);

/// A line of a file, with what stands in front of it.
pub(crate) struct Line<'a> {
    pub(crate) number: usize,
    pub(crate) text: &'a str,
}

/// The lines of a text, numbered from one.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    text.lines().enumerate().map(|(index, text)| Line { number: index + 1, text })
}

/// The longest text and line on a page. What is longer is data, and slow on a phone.
const LINES: usize = 2_000;
const LINE_CHARS: usize = 2_000;

/// A whole text. Each line can be linked to as `#L7`, and its number is made by the style.
pub(crate) fn source<'a>(label: &str, mut lines: impl Iterator<Item = Line<'a>>) -> Markup {
    html! {
        pre.source tabindex="0" role="region" aria-label=(label) {
            @for line in lines.by_ref().take(LINES) { span id={ "L" (line.number) } { (highlighted(line.text)) "\n" } }
        }
        @if lines.next().is_some() { p.hint { "The text is longer than a page." } }
    }
}

/// One line with its colors.
pub(crate) fn highlighted(line: &str) -> Markup {
    let end = line.char_indices().nth(LINE_CHARS).map_or(line.len(), |(end, _)| end);
    html! {
        @for (class, text) in tokens(&line[..end]) {
            @if let Some(class) = class { span class=(class) { (text) } } @else { (text) }
        }
        @if end < line.len() { b { "… " (line.len() - end) " more bytes" } }
    }
}

const COMMENT: Option<&str> = Some("c");
const STRING: Option<&str> = Some("s");
const KEY: Option<&str> = Some("k");
const SECTION: Option<&str> = Some("h");
const TEMPLATE: Option<&str> = Some("t");

fn tokens(line: &str) -> Vec<Token<'_>> {
    let trimmed = line.trim_start();
    if trimmed.starts_with(['#', ';']) || trimmed.starts_with("//") {
        return vec![(COMMENT, line)];
    }
    if trimmed.starts_with('[') && trimmed.trim_end().ends_with(']') && !trimmed.contains(['=', ',', '"']) {
        return vec![(SECTION, line)];
    }
    let mut tokens = Vec::new();
    let mut rest = line;
    if let Some(end) = key_end(line) {
        tokens.push((KEY, &line[..end]));
        rest = &line[end..];
    }
    while !rest.is_empty() {
        let (class, length) = next_token(rest);
        let (token, after) = rest.split_at(length);
        tokens.push((class, token));
        rest = after;
    }
    tokens
}

/// The end of `key =`, `key:` or `"key":` at the beginning of a line, without the sign.
fn key_end(line: &str) -> Option<usize> {
    let end = line.find(['=', ':'])?;
    let key = line[..end].trim();
    let plain = |c: char| c.is_alphanumeric() || "-_.\" ".contains(c);
    (!key.is_empty() && key.chars().all(plain)).then_some(end)
}

/// The class and the length of the next token: a string, a template's expression, a comment at the end of the
/// line, or what is in front of one of these.
fn next_token(rest: &str) -> (Option<&'static str>, usize) {
    for (open, close) in [("{{", "}}"), ("{%", "%}"), ("{#", "#}")] {
        if rest.starts_with(open) {
            return (TEMPLATE, rest.find(close).map_or(rest.len(), |end| end + close.len()));
        }
    }
    match rest.chars().next() {
        Some(quote @ ('"' | '\'')) => (STRING, string_end(rest, quote)),
        Some('#') => (COMMENT, rest.len()),
        _ => (None, plain_end(rest)),
    }
}

fn string_end(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' if quote == '"' => escaped = true,
            c if c == quote => return at + c.len_utf8(),
            _ => {}
        }
    }
    rest.len()
}

/// A `#` within a word is no comment.
fn plain_end(rest: &str) -> usize {
    let mut before = ' ';
    for (at, c) in rest.char_indices() {
        let opens = matches!(c, '"' | '\'')
            || (c == '#' && before.is_whitespace())
            || ["{{", "{%", "{#"].iter().any(|open| rest[at..].starts_with(open));
        if opens && at > 0 {
            return at;
        }
        before = c;
    }
    rest.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parts_of_a_line_have_their_class() {
        let classes = |line: &'static str| -> Vec<Token<'static>> { tokens(line) };
        assert_eq!(classes("# a = 1"), [(COMMENT, "# a = 1")]);
        assert_eq!(classes("[vip.\"10.0.0.1\"]"), [(None, "[vip."), (STRING, "\"10.0.0.1\""), (None, "]")]);
        assert_eq!(classes("[limits]"), [(SECTION, "[limits]")]);
        assert_eq!(
            classes("a = \"x\\\"#\" # why"),
            [(KEY, "a "), (None, "= "), (STRING, "\"x\\\"#\""), (None, " "), (COMMENT, "# why")]
        );
        assert_eq!(
            classes("listen {{ node.address }}:80;"),
            [(None, "listen "), (TEMPLATE, "{{ node.address }}"), (None, ":80;")]
        );
        assert_eq!(classes("color#1"), [(None, "color#1")]);
    }

    #[test]
    fn long_text_is_cut() {
        let line = "é".repeat(LINE_CHARS + 3);
        assert!(highlighted(&line).into_string().ends_with("é<b>… 6 more bytes</b>"));
        let page = source("x", lines(&"a\n".repeat(LINES + 1))).into_string();
        assert!(page.contains("id=\"L2000\"") && !page.contains("L2001") && page.contains("longer than a page"));
        assert!(!source("x", lines(&"a\n".repeat(LINES))).into_string().contains("longer"));
    }

    proptest! {
        #[test]
        fn tokens_make_up_the_line(line in "[ -~äé{}%#\"'=:\\[\\]]{0,60}") {
            let joined: String = tokens(&line).iter().map(|(_, text)| *text).collect();
            prop_assert_eq!(joined, line);
        }
    }
}
