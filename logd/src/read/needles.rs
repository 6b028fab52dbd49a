//! The tokens without which a regular expression cannot match.
//!
//! The expression is written out as the texts that it matches, in which a blank stands for any end of a token and
//! [`ANY`] for all that is not known. Only a token with a known end on both sides counts: `refused` also matches
//! within `unrefused`.

use regex_syntax::hir::{Class, Hir, HirKind, Look};

use crate::manager::index::tokens::{is_token_byte, tokens};

/// Any text, also none. Other bytes beyond ASCII become blanks.
const ANY: u8 = 0xFF;
/// The alternatives that are written out; beyond them, a part counts as unknown.
const MAX_TEXTS: usize = 256;

/// A matching line has all tokens of at least one of these lists. Empty if nothing is known.
pub(super) fn of(expression: &Hir) -> Vec<Vec<u64>> {
    let alternatives: Vec<Vec<u64>> = texts(expression).iter().map(|text| bounded_tokens(text)).collect();
    if alternatives.iter().any(Vec::is_empty) { Vec::new() } else { alternatives }
}

fn bounded_tokens(text: &[u8]) -> Vec<u64> {
    let mut found = Vec::new();
    for known in text.split(|byte| *byte == ANY) {
        let is_end = |byte: &u8| !is_token_byte(*byte);
        if let (Some(first), Some(last)) = (known.iter().position(is_end), known.iter().rposition(is_end)) {
            tokens(&known[first..=last], |token| found.push(token));
        }
    }
    found
}

fn texts(expression: &Hir) -> Vec<Vec<u8>> {
    let one = |byte: u8| vec![vec![byte]];
    match expression.kind() {
        HirKind::Empty | HirKind::Look(Look::WordAsciiNegate | Look::WordUnicodeNegate) => vec![Vec::new()],
        // None of the others holds within a token.
        HirKind::Look(_) => one(b' '),
        HirKind::Literal(literal) => {
            vec![literal.0.iter().map(|byte| if byte.is_ascii() { *byte } else { b' ' }).collect()]
        }
        HirKind::Class(class) => one(byte_of(class)),
        HirKind::Capture(capture) => texts(&capture.sub),
        HirKind::Repetition(repetition) => {
            let is_end =
                |text: &Vec<u8>| !text.is_empty() && text.iter().all(|byte| *byte != ANY && !is_token_byte(*byte));
            one(if repetition.min > 0 && texts(&repetition.sub).iter().all(is_end) { b' ' } else { ANY })
        }
        HirKind::Alternation(alternatives) => {
            let mut all: Vec<Vec<u8>> = alternatives.iter().flat_map(texts).collect();
            all.dedup();
            if all.len() <= MAX_TEXTS { all } else { one(ANY) }
        }
        HirKind::Concat(parts) => parts.iter().fold(vec![Vec::new()], |starts, part| {
            let ends =
                Some(texts(part)).filter(|ends| starts.len() * ends.len() <= MAX_TEXTS).unwrap_or_else(|| one(ANY));
            starts.iter().flat_map(|start| ends.iter().map(move |end| [&start[..], end].concat())).collect()
        }),
    }
}

/// A letter in both cases is that letter, and a class without any byte of a token is an end.
fn byte_of(class: &Class) -> u8 {
    let ranges: Vec<(u32, u32)> = match class {
        Class::Unicode(class) => class.iter().map(|range| (range.start().into(), range.end().into())).collect(),
        Class::Bytes(class) => class.iter().map(|range| (range.start().into(), range.end().into())).collect(),
    };
    let has = |byte: &u8| ranges.iter().any(|(start, end)| (*start..=*end).contains(&u32::from(*byte)));
    let Some(first) = (0..128).filter(has).find(|byte| is_token_byte(*byte)) else { return b' ' };
    // Texts with these two have no filter.
    let is_same = |c: u32| matches!(c, 0x212a | 0x17f) || u8::try_from(c).is_ok_and(|c| c.eq_ignore_ascii_case(&first));
    if ranges.iter().all(|(start, end)| start == end && is_same(*start)) { first } else { ANY }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_tokens_with_two_known_ends_count() {
        let hashes = |text: &str| bounded_tokens(format!(" {text} ").as_bytes());
        for (expression, alternatives) in [
            (r"\b4F2A1\b", &["4F2A1"][..]),
            (r"(?i)\bdisk\s+full:", &["disk full"]),
            (r"status=sent \(250 ok", &["sent 250"]),
            (r"\[192\.0\.2\.7\]", &["192.0.2.7"]),
            (r"^(one|two)$", &["one", "two"]),
            (r"4F2A1", &[]),
            (r"\b4F2A1", &[]),
            (r"\bone\b|two", &[]),
            (r"\b192.0.2.7\b", &[]),
            (r"\bone\s*two\b", &[]),
        ] {
            let expected: Vec<Vec<u64>> = alternatives.iter().map(|text| hashes(text)).collect();
            assert_eq!(of(&regex_syntax::parse(expression).unwrap()), expected, "{expression}");
        }
    }
}
