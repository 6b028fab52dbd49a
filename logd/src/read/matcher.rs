//! Which lines a search selects, and how they are found among many without testing each.

use std::ops::Range;

use memchr::memmem::Finder;
use memchr::{memchr, memrchr};
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{
    Capture, Class, ClassBytes, ClassBytesRange, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Look, Repetition,
};

use super::needles;

/// The limit of a compiled regular expression on the command line: that of the library.
const REGEX_BYTES: usize = 10 << 20;

/// How a pattern is meant.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub ignore_case: bool,
    /// Selects the lines that do not match.
    pub invert: bool,
    /// No letter, digit or `_` may adjoin a match.
    pub word: bool,
    /// The pattern is a text, not a regular expression.
    pub fixed: bool,
}

#[derive(Debug, Clone)]
pub struct Matcher {
    /// For one line. Its text has all options but `invert`.
    regex: Regex,
    /// The same for many lines at once; `None` if each has to be tested.
    across_lines: Option<Regex>,
    /// A text within the pattern that is searched instead of `across_lines`.
    inner_text: Option<Finder<'static>>,
    invert: bool,
    ignore_case: bool,
    needles: Vec<Vec<u64>>,
}

impl Matcher {
    pub fn new(pattern: &str, options: Options) -> Result<Self, regex::Error> {
        Self::with_limit(pattern, options, REGEX_BYTES)
    }

    /// Refuses a pattern that needs more memory. Compiling can take long.
    pub fn with_limit(pattern: &str, options: Options, limit_bytes: usize) -> Result<Self, regex::Error> {
        let compile = |text: &str| RegexBuilder::new(text).size_limit(limit_bytes).build();
        let parse = |text: &str| {
            let parsed = regex_syntax::ParserBuilder::new().utf8(false).build().parse(text);
            parsed.map_err(|error| regex::Error::Syntax(error.to_string()))
        };
        let mut text = if options.fixed { regex::escape(pattern) } else { pattern.to_owned() };
        // By itself first: an error shows the text as it was typed, and `a)|(b` is one.
        parse(&text)?;
        // As for grep, each line is a pattern, unless the flag `x` spreads one over several.
        if text.contains('\n') && !text.starts_with("(?x") && text.split('\n').all(|line| parse(line).is_ok()) {
            text = format!("(?:{})", text.replace('\n', ")|(?:"));
        }
        if options.word {
            // The halves do not hold beside a byte that is not UTF-8.
            text = format!(r"(?:\b{{start-half}}|\b{{start}})(?:{text})(?:\b{{end-half}}|\b{{end}})");
        }
        if options.ignore_case {
            text = format!("(?i){text}");
        }
        let regex = compile(&text)?;
        let expression = parse(&text).ok().filter(|_| !options.invert);
        let across_lines =
            expression.as_ref().and_then(within_a_line).and_then(|found| compile(&found.to_string()).ok());
        let needles = expression.as_ref().map(needles::of).unwrap_or_default();
        let inner_text = expression.as_ref().and_then(inner_text).map(|text| Finder::new(text).into_owned());
        Ok(Self { regex, across_lines, inner_text, invert: options.invert, ignore_case: options.ignore_case, needles })
    }

    pub fn regex(&self) -> &Regex {
        &self.regex
    }

    pub fn is_inverted(&self) -> bool {
        self.invert
    }

    pub fn ignores_case(&self) -> bool {
        self.ignore_case
    }

    pub fn matches(&self, line: &[u8]) -> bool {
        self.regex.is_match(line) != self.invert
    }

    /// A selected line has all tokens of one of these lists. Empty if nothing is known.
    pub(super) fn needles(&self) -> &[Vec<u64>] {
        &self.needles
    }

    /// The next selected one of some lines, without its break. `from` is the start of a line.
    pub(super) fn next_line(&self, text: &[u8], mut from: usize) -> Option<Range<usize>> {
        while from < text.len() {
            let rest = &text[from..];
            let candidate = match (&self.inner_text, &self.across_lines) {
                (Some(finder), _) => finder.find(rest)?,
                (None, Some(regex)) => regex.shortest_match(rest)?,
                (None, None) => 0,
            };
            from += memrchr(b'\n', &rest[..candidate]).map_or(0, |before| before + 1);
            let line = next_line(text, from)?;
            if self.matches(&text[line.clone()]) {
                return Some(line);
            }
            from = line.end + 1;
        }
        None
    }
}

/// The line that begins at an offset, without its break.
pub(super) fn next_line(text: &[u8], from: usize) -> Option<Range<usize>> {
    let rest = text.get(from..).filter(|rest| !rest.is_empty())?;
    Some(from..from + memchr(b'\n', rest).unwrap_or(rest.len()))
}

/// A text that every match has, if it is much longer than the text with which matches begin. The library would stop at
/// each `to=<` of `to=<.*status=bounced`, and the longer text is likely to be rarer.
fn inner_text(expression: &Hir) -> Option<&[u8]> {
    const MIN_BYTES: usize = 6;
    let HirKind::Concat(parts) = expression.kind() else { return None };
    let texts = parts.iter().map(|part| match part.kind() {
        HirKind::Literal(literal) => &literal.0[..],
        _ => &[],
    });
    let first_bytes = texts.clone().next()?.len();
    // Without a text at the start, the library looks for an inner one itself.
    let is_better = |text: &&[u8]| first_bytes > 0 && text.len() >= MIN_BYTES.max(2 * first_bytes);
    texts.filter(is_better).max_by_key(|text| text.len())
}

/// An expression that matches in a text of many lines wherever the given one matches in one of them, and never
/// across a line break.
fn within_a_line(expression: &Hir) -> Option<Hir> {
    let all = |parts: &[Hir]| parts.iter().map(within_a_line).collect::<Option<Vec<Hir>>>();
    Some(match expression.kind() {
        HirKind::Literal(literal) if literal.0.contains(&b'\n') => Hir::fail(),
        HirKind::Look(Look::Start) => Hir::look(Look::StartLF),
        HirKind::Look(Look::End) => Hir::look(Look::EndLF),
        HirKind::Look(Look::StartCRLF | Look::EndCRLF) => return None,
        // These make the library leave its fast engine at the first byte beyond ASCII. Each line is tested anyway.
        HirKind::Look(Look::WordStartHalfUnicode | Look::WordStartUnicode) => Hir::look(Look::WordStartHalfAscii),
        HirKind::Look(Look::WordEndHalfUnicode | Look::WordEndUnicode) => Hir::look(Look::WordEndHalfAscii),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Look(_) => expression.clone(),
        HirKind::Class(Class::Unicode(class)) => {
            let mut class = class.clone();
            class.difference(&ClassUnicode::new([ClassUnicodeRange::new('\n', '\n')]));
            Hir::class(Class::Unicode(class))
        }
        HirKind::Class(Class::Bytes(class)) => {
            let mut class = class.clone();
            class.difference(&ClassBytes::new([ClassBytesRange::new(b'\n', b'\n')]));
            Hir::class(Class::Bytes(class))
        }
        // The group stays: the library prints `(?:a+)?` without it as `a+?`.
        HirKind::Repetition(repetition) => {
            let group = Capture { index: 1, name: None, sub: Box::new(within_a_line(&repetition.sub)?) };
            Hir::repetition(Repetition { sub: Box::new(Hir::capture(group)), ..repetition.clone() })
        }
        HirKind::Capture(capture) => within_a_line(&capture.sub)?,
        HirKind::Concat(parts) => Hir::concat(all(parts)?),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)?),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_line_of_a_pattern_is_searched() {
        for fixed in [false, true] {
            let matcher = Matcher::new("4AA11\n4BB22", Options { word: true, fixed, ..Options::default() }).unwrap();
            assert!(matcher.matches(b"4AA11: sent") && matcher.matches(b"as 4BB22") && !matcher.matches(b"4AA110"));
            assert_eq!(matcher.needles().len(), 2);
        }
    }

    #[test]
    fn lines_with_the_inner_text_are_tested() {
        let matcher = Matcher::new("to=<.*status=bounced", Options::default()).unwrap();
        assert_eq!(matcher.inner_text.as_ref().unwrap().needle(), b"status=bounced");
        assert_eq!(matcher.next_line(b"to=<a\nstatus=bounced\nto=<b status=bounced\n", 0), Some(21..41));
    }

    #[test]
    fn words_end_at_bytes_of_other_encodings() {
        let matcher = Matcher::new("192.0.2.7", Options { word: true, fixed: true, ..Options::default() }).unwrap();
        let text = ["ä192.0.2.7\n".as_bytes(), b"\xab192.0.2.7\xbb\n"].concat();
        assert_eq!(matcher.next_line(&text, 0), Some(12..23));
        assert_eq!(matcher.needles().len(), 1);
    }
}
