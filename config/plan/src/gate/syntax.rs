//! Validates the syntax of a file by its extension: TOML, JSON or YAML.

use granit_parser::{Event, Parser, ScanError};

use config_documents::parse::Lines;
use config_documents::text::{lookalike_hint, text_of};
use config_documents::{Document, Mistake, Mistakes, Position};

/// The formats with a syntax check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Language {
    Toml,
    Json,
    Yaml,
}

impl Language {
    /// By the extension.
    pub(super) fn of(path: &str) -> Option<Self> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let (stem, extension) = name.rsplit_once('.')?;
        match extension {
            _ if stem.is_empty() => None,
            "toml" => Some(Self::Toml),
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            _ => None,
        }
    }
}

/// Validates the syntax of a file by its extension; files with other extensions have no mistakes. Mistakes
/// have `path` as their file.
pub fn check_syntax(path: &str, data: &[u8]) -> Mistakes {
    let checked = match Language::of(path) {
        None => Ok(()),
        Some(Language::Toml) => Document::parse(path, data).map(|_| ()),
        Some(Language::Json) => text_of(path, data).and_then(|text| check_json(path, text)),
        Some(Language::Yaml) => text_of(path, data).and_then(|text| check_yaml(path, text)),
    };
    checked.err().unwrap_or_default()
}

fn check_json(path: &str, text: &str) -> Result<(), Mistakes> {
    let text = text.trim_prefix('\u{feff}');
    check_json_depth(path, text)?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).map(|_| ()).map_err(|error| {
        let line = error.line().max(1);
        let at = Position { line: line as u32, column: column_of(text, error.line(), error.column()) };
        let start: usize = text.split_inclusive('\n').take(line - 1).map(str::len).sum();
        let hint = lookalike_hint(text, start + error.column().saturating_sub(1));
        // The parser appends the position, which the mistake has in its own fields.
        let message = error.to_string();
        let message = message.split(" at line ").next().unwrap_or_default().to_owned();
        Mistake { hint, ..Mistake::at(path, at, message) }.into()
    })
}

/// serde_json's columns count bytes and point behind the last byte that was read.
fn column_of(text: &str, line: usize, bytes: usize) -> u32 {
    let line = text.split('\n').nth(line.saturating_sub(1)).unwrap_or_default();
    let before = line.as_bytes().get(..bytes.saturating_sub(1)).unwrap_or(line.as_bytes());
    let characters = before.iter().filter(|byte| *byte & 0xc0 != 0x80).count();
    u32::try_from(characters + 1).unwrap_or(u32::MAX)
}

/// Deeper nesting can only serve to overflow the stack of a program that reads the file.
const MAX_DEPTH: usize = 128;

/// The validation itself does not recurse, but programs that read the file later do.
fn check_json_depth(path: &str, text: &str) -> Result<(), Mistakes> {
    let (mut depth, mut in_string, mut escaped) = (0_usize, false, false);
    for (offset, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => depth += 1,
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(Mistake::at(path, Lines::new(text).position(offset), too_deep()).into());
        }
    }
    Ok(())
}

fn too_deep() -> String {
    format!("nested deeper than {MAX_DEPTH} levels")
}

fn check_yaml(path: &str, text: &str) -> Result<(), Mistakes> {
    let mut depth = 0_usize;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| Mistakes::from(yaml_mistake(path, &error)))?;
        match event {
            Event::SequenceStart { .. } | Event::MappingStart { .. } => depth += 1,
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_DEPTH {
            let at = position(span.start.line(), span.start.col());
            return Err(Mistake::at(path, at, too_deep()).into());
        }
    }
    Ok(())
}

fn yaml_mistake(path: &str, error: &ScanError) -> Mistake {
    let marker = error.marker();
    Mistake::at(path, position(marker.line(), marker.col()), error.info())
}

/// The parser counts lines from 1 and columns from 0.
pub(super) fn position(line: usize, column: usize) -> Position {
    Position {
        line: u32::try_from(line.max(1)).unwrap_or(u32::MAX),
        column: u32::try_from(column + 1).unwrap_or(u32::MAX),
    }
}
