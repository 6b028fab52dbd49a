//! Source text with numbered lines, in pages of a bounded size.

use maud::{Html, html};

use super::invisible::revealed;
use super::syntax::Syntax;

/// The longest text and line on a page. What is longer is data, and slow on a phone.
const LINES: usize = 1_500;
const PAGE_BYTES: usize = 256 << 10;
const LINE_CHARS: usize = 2_000;

/// A line of a file, with what stands in front of it.
pub(crate) struct Line<'a> {
    pub(crate) number: usize,
    pub(crate) text: &'a str,
}

/// The lines of a text, numbered from one.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    text.lines().enumerate().map(|(index, text)| Line { number: index + 1, text })
}

/// The lines that fit on one page.
pub(crate) struct Excerpt<'a> {
    pub(crate) lines: Vec<Line<'a>>,
    /// The number of the first line that did not fit.
    pub(crate) next: Option<usize>,
}

impl<'a> Excerpt<'a> {
    pub(crate) fn new(all: impl Iterator<Item = Line<'a>>) -> Self {
        let mut lines = Vec::new();
        let mut bytes = 0;
        for line in all {
            if lines.len() == LINES || bytes > PAGE_BYTES {
                return Self { lines, next: Some(line.number) };
            }
            bytes += line.text.len().min(LINE_CHARS);
            lines.push(line);
        }
        Self { lines, next: None }
    }

    /// Each line can be linked to as `#L7`. The style shows its number, so that it is not copied with the text.
    pub(crate) fn show(&self, label: &str, syntax: Syntax) -> Html {
        html! {
            pre.source tabindex="0" role="region" aria-label=(label) {
                @for line in &self.lines {
                    span id={ "L" (line.number) } data-n=(line.number) { (colored(line.text, syntax)) "\n" }
                }
            }
        }
    }
}

/// The first page of a text, without colors.
pub(crate) fn source<'a>(label: &str, lines: impl Iterator<Item = Line<'a>>) -> Html {
    let excerpt = Excerpt::new(lines);
    html! {
        (excerpt.show(label, Syntax::PLAIN))
        @if excerpt.next.is_some() { p.hint { "The text is longer than a page." } }
    }
}

/// One line of a TOML document with its colors.
pub(crate) fn highlighted(line: &str) -> Html {
    colored(line, Syntax::TOML)
}

/// One line with its colors.
pub(crate) fn colored(line: &str, syntax: Syntax) -> Html {
    let end = line.char_indices().nth(LINE_CHARS).map_or(line.len(), |(end, _)| end);
    html! {
        @for (class, text) in syntax.tokens(&line[..end]) {
            @if let Some(class) = class { span class=(class) { (revealed(text)) } } @else { (revealed(text)) }
        }
        @if end < line.len() { b { "… " (line.len() - end) " more bytes" } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut() {
        let line = "é".repeat(LINE_CHARS + 3);
        assert!(highlighted(&line).into_string().ends_with("é<b>… 6 more bytes</b>"));
        let page = source("x", lines(&"a\n".repeat(LINES + 1))).into_string();
        assert!(page.contains("id=\"L1500\"") && !page.contains("L1501") && page.contains("longer than a page"));
        assert!(!source("x", lines(&"a\n".repeat(LINES))).into_string().contains("longer"));
    }
}
