//! Keys that programs misread without an error: a YAML or JSON table has them twice, and one of the values is
//! silently used, mostly the last; or a no-break space behind the colon makes YAML take key and value for
//! text.
//!
//! The input is well-formed: its syntax is checked first.

use std::collections::HashMap;

use granit_parser::{Event, Parser, ScalarStyle};

use super::syntax::position;
use config_documents::location::shortened;
use config_documents::parse::Lines;
use config_documents::{Mistake, Position};

/// Mistakes per file; the others show up once these are corrected.
pub(super) const MAX_DUPLICATES: usize = 20;

fn duplicate(path: &str, at: Position, key: &str, first_line: u32) -> Mistake {
    // The message names no line, so that it stays the same when the file is edited elsewhere.
    Mistake::at(path, at, format!("the key \"{}\" is set twice, and programs use only one of them", shortened(key)))
        .with_hint(format!("line {first_line} sets it first: keep one"))
}

/// The keys of an open table with the lines that set them first; `None` for an array.
type JsonTable = Option<HashMap<String, u32>>;

pub(super) fn in_json(path: &str, text: &str) -> Vec<Mistake> {
    let lines = Lines::new(text);
    let mut open: Vec<JsonTable> = Vec::new();
    let mut mistakes = Vec::new();
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() && mistakes.len() < MAX_DUPLICATES {
        match bytes[at] {
            b'{' => open.push(Some(HashMap::new())),
            b'[' => open.push(None),
            b'}' | b']' => drop(open.pop()),
            b'"' => {
                let end = end_of_string(bytes, at);
                let is_key = bytes[end..].iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b':');
                if let (true, Some(Some(keys))) = (is_key, open.last_mut())
                    // Decoded, because `"\u0061"` is the same key as `"a"`.
                    && let Ok(key) = serde_json::from_str::<String>(&text[at..end])
                {
                    let here = lines.position(at);
                    match keys.get(&key) {
                        Some(first) => mistakes.push(duplicate(path, here, &key, *first)),
                        None => drop(keys.insert(key, here.line)),
                    }
                }
                at = end;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    mistakes
}

/// The position behind the closing quotation mark.
fn end_of_string(bytes: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while at < bytes.len() && bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(bytes.len())
}

/// An open collection of a YAML document.
enum Collection {
    Sequence,
    /// The keys so far with the lines that set them first, and whether the next node is a key.
    Mapping {
        keys: HashMap<(String, bool), u32>,
        key_next: bool,
    },
}

pub(super) fn in_yaml(path: &str, text: &str) -> Vec<Mistake> {
    let mut open: Vec<Collection> = Vec::new();
    let mut mistakes = Vec::new();
    let mut key_line = 0;
    for event in Parser::new_from_str(text) {
        let Ok((event, span)) = event else { break };
        if mistakes.len() >= MAX_DUPLICATES {
            break;
        }
        let is_node = event.is_node();
        // A value behind its key cannot be another key, so a colon in it is part of the text.
        let mut is_behind_key = false;
        if is_node && let Some(Collection::Mapping { keys, key_next }) = open.last_mut() {
            if *key_next {
                key_line = span.start.line();
            } else {
                is_behind_key = span.start.line() == key_line;
            }
            if let (true, Event::Scalar { value: key, style, tag: None, .. }) = (*key_next, &event) {
                let at = position(span.start.line(), span.start.col());
                // `1` and `"1"` are different keys, `a` and `"a"` the same.
                let is_typed = matches!(style, ScalarStyle::Plain { .. }) && !is_surely_text(key);
                match keys.get(&(key.to_string(), is_typed)) {
                    // Several merges are allowed in practice.
                    _ if key == "<<" => {}
                    Some(first) => mistakes.push(duplicate(path, at, key, *first)),
                    None => drop(keys.insert((key.to_string(), is_typed), at.line)),
                }
            }
            *key_next = !*key_next;
        }
        if let Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, tag: None, .. } = &event
            && !is_behind_key
            && text.contains(":\u{a0}")
        {
            let at = position(span.start.line(), span.start.col());
            let message = "a no-break space follows the colon, so this is text and no key";
            mistakes.push(
                Mistake::at(path, at, message).with_hint("replace it by an ordinary space, or put the text in quotes"),
            );
        }
        match event {
            Event::SequenceStart { .. } => open.push(Collection::Sequence),
            Event::MappingStart { .. } => open.push(Collection::Mapping { keys: HashMap::new(), key_next: true }),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => drop(open.pop()),
            _ => {}
        }
    }
    mistakes
}

/// False for a plain scalar that may be a number, a boolean, null or a date.
fn is_surely_text(key: &str) -> bool {
    const WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    key.starts_with(|c: char| c.is_alphabetic() || c == '_') && !WORDS.contains(&key.to_ascii_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(mistakes: Vec<Mistake>) -> Vec<String> {
        mistakes.iter().map(|mistake| format!("{}:{}", mistake.line, mistake.column)).collect()
    }

    #[test]
    fn duplicate_json_keys_are_found_per_table() {
        let cases: &[(&str, &[&str])] = &[
            ("{\"a\": 1, \"b\": {\"a\": 2}, \"c\": [{\"a\": 1}, {\"a\": 1}]}", &[]),
            ("{\"a\": 1,\n \"a\": 2}", &["2:2"]),
            ("{\"a\": 1, \"\\u0061\": 2}", &["1:10"]),
            ("{\"a\": \"a\", \"b\": \"\\\"a\\\": 1\"}", &[]),
            ("[{\"x\": {}, \"x\" : 1, \"x\": []}]", &["1:12", "1:21"]),
        ];
        for (text, expected) in cases {
            assert_eq!(found(in_json("f", text)), *expected, "{text}");
        }
    }

    #[test]
    fn duplicate_yaml_keys_are_found_per_mapping() {
        let cases: &[(&str, &[&str])] = &[
            ("a: 1\nb:\n  a: 2\nc:\n- a: 1\n- a: 1\n", &[]),
            ("a: 1\nb: 2\na: 3\n", &["3:1"]),
            ("a: 1\n'a': 2\n", &["2:1"]),
            ("1: one\n'1': text\n", &[]),
            ("a: 1\n---\na: 2\n", &[]),
            ("x: &x {p: 1}\ny: &y {q: 1}\nz:\n  <<: *x\n  <<: *y\n", &[]),
            ("{a: [1, 2], a: {b: 1, b: 2}}\n", &["1:13", "1:23"]),
            ("? [a, b]\n: 1\n? [a, b]\n: 2\n", &[]),
            ("a: a\nb: a\n", &[]),
            ("a:\u{a0}1\n", &["1:1"]),
            ("a:\n  b:\u{a0}1\n", &["2:3"]),
            ("a: 10\u{a0}000\nb: 'x:\u{a0}y'\nc: Note:\u{a0}text\n", &[]),
        ];
        for (text, expected) in cases {
            assert_eq!(found(in_yaml("f", text)), *expected, "{text}");
        }
    }
}
