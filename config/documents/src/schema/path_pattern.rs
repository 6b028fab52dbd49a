//! Path templates for the files of `logd.toml`.

use std::fmt;
use std::str::FromStr;

use super::values::{ValueError, invalid, string_value};
use crate::location::shortened;

/// An absolute path with placeholders: POSIX strftime (`%Y`, `%m`, …), `%{l}` log, `%{n}` node, `%{s}`
/// subcluster, `%{m}` the manager that writes the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathPattern {
    pieces: Vec<PathPiece>,
}

/// A literal or a placeholder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathPiece {
    /// Literal text.
    Text(String),
    /// A strftime conversion: its optional modifier (`E`, `O`) and its letter.
    Time(Option<char>, char),
    Log,
    Node,
    Subcluster,
    /// The node that aggregates; only in a manager's `logfile`.
    Manager,
}

/// The conversions of POSIX strftime that are useful in a path, and those with the modifiers `E` and `O`.
const CONVERSIONS: &str = "aAbBcCdDeFgGhHIjklmMpPrRsSTuUVwWxXyYzZ";
const E_CONVERSIONS: &str = "cCxXyY";
const O_CONVERSIONS: &str = "deHImMSuUVwWy";

impl PathPattern {
    pub fn pieces(&self) -> &[PathPiece] {
        &self.pieces
    }

    /// True if the pattern contains a placeholder.
    pub fn has(&self, piece: &PathPiece) -> bool {
        self.pieces.contains(piece)
    }

    /// The pattern of one manager: with its name in place of `%{m}`.
    pub fn of_manager(&self, name: &str) -> Self {
        let mut pieces = Vec::new();
        for piece in &self.pieces {
            match piece {
                PathPiece::Text(text) => push_text(&mut pieces, text),
                PathPiece::Manager => push_text(&mut pieces, name),
                other => pieces.push(other.clone()),
            }
        }
        Self { pieces }
    }

    /// The pattern with names, but without times: two patterns can produce the same path if their stems are
    /// equal. `name_of` returns the value of a placeholder for a name; without one it stays.
    pub fn stem(&self, name_of: impl Fn(&PathPiece) -> Option<String>) -> String {
        let mut stem = String::new();
        for piece in &self.pieces {
            match (piece, name_of(piece)) {
                (PathPiece::Text(text), _) => stem.push_str(&text.replace('%', "%%")),
                (_, Some(name)) => stem.push_str(&name),
                // Conversions that stand for several others.
                (PathPiece::Time(_, 'F'), _) => stem.push_str("%Y-%m-%d"),
                (PathPiece::Time(_, 'D'), _) => stem.push_str("%m/%d/%y"),
                (PathPiece::Time(_, 'T'), _) => stem.push_str("%H:%M:%S"),
                (PathPiece::Time(_, 'R'), _) => stem.push_str("%H:%M"),
                (PathPiece::Time(_, 'h'), _) => stem.push_str("%b"),
                (PathPiece::Time(_, letter), _) => stem.extend(['%', *letter]),
                (name, None) => stem.push_str(&name.to_string()),
            }
        }
        stem
    }

    pub(super) fn default_logfile() -> Self {
        "/var/log/eccluster/%Y/%m/%d/%{l}/%{s}/%{n}"
            .parse()
            .expect("the default is a valid pattern, which a test checks")
    }
}

impl FromStr for PathPattern {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        const LONGEST: usize = 4_000;
        if !text.starts_with('/') {
            return Err(invalid(format!("\"{}\" is not an absolute path", shortened(text))));
        }
        if text.len() > LONGEST || text.contains(|c: char| c.is_control()) {
            return Err(invalid(format!("\"{}\" cannot be a path", shortened(text))));
        }
        if text.split('/').any(|part| part == "..") {
            return Err(invalid(format!("\"{}\" goes up with \"..\"", shortened(text))));
        }
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find('%') {
            push_text(&mut pieces, &rest[..at]);
            let (piece, after) = conversion(&rest[at + 1..], text)?;
            match piece {
                PathPiece::Text(text) => push_text(&mut pieces, &text),
                piece => pieces.push(piece),
            }
            rest = after;
        }
        push_text(&mut pieces, rest);
        Ok(Self { pieces })
    }
}

fn push_text(pieces: &mut Vec<PathPiece>, text: &str) {
    match pieces.last_mut() {
        _ if text.is_empty() => {}
        Some(PathPiece::Text(before)) => before.push_str(text),
        _ => pieces.push(PathPiece::Text(text.to_owned())),
    }
}

/// Parses the placeholder after a percent sign; returns it with the rest of the text.
fn conversion<'a>(rest: &'a str, whole: &str) -> Result<(PathPiece, &'a str), ValueError> {
    let unknown = |what: &str| {
        invalid(format!(
            "\"{}\" contains %{what}, which is unknown: strftime conversions, %{{l}} log, %{{n}} node, %{{s}} subcluster, %{{m}} manager",
            shortened(whole)
        ))
    };
    let mut chars = rest.chars();
    let first = chars
        .next()
        .ok_or_else(|| invalid(format!("\"{}\" ends with a single %; write %% for the character", shortened(whole))))?;
    match first {
        '%' => Ok((PathPiece::Text("%".into()), chars.as_str())),
        '{' => {
            let end =
                rest.find('}').ok_or_else(|| invalid(format!("\"{}\" contains %{{ without }}", shortened(whole))))?;
            let piece = match &rest[1..end] {
                "l" => PathPiece::Log,
                "n" => PathPiece::Node,
                "s" => PathPiece::Subcluster,
                "m" => PathPiece::Manager,
                other => return Err(unknown(&format!("{{{}}}", shortened(other)))),
            };
            Ok((piece, &rest[end + 1..]))
        }
        'n' => Err(invalid(format!("\"{}\" contains %n, a line break; the node's name is %{{n}}", shortened(whole)))),
        't' => Err(invalid(format!("\"{}\" contains %t, a tabulator", shortened(whole)))),
        modifier @ ('E' | 'O') => {
            let letters = if modifier == 'E' { E_CONVERSIONS } else { O_CONVERSIONS };
            match chars.next().filter(|letter| letters.contains(*letter)) {
                Some(letter) => Ok((PathPiece::Time(Some(modifier), letter), chars.as_str())),
                None => Err(unknown(&modifier.to_string())),
            }
        }
        letter if CONVERSIONS.contains(letter) => Ok((PathPiece::Time(None, letter), chars.as_str())),
        other => Err(unknown(&other.to_string())),
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pieces.iter().try_for_each(|piece| write!(f, "{piece}"))
    }
}

impl fmt::Display for PathPiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(&text.replace('%', "%%")),
            Self::Time(Some(modifier), letter) => write!(f, "%{modifier}{letter}"),
            Self::Time(None, letter) => write!(f, "%{letter}"),
            Self::Log => f.write_str("%{l}"),
            Self::Node => f.write_str("%{n}"),
            Self::Subcluster => f.write_str("%{s}"),
            Self::Manager => f.write_str("%{m}"),
        }
    }
}

string_value!(PathPattern, "an absolute path");

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn patterns_print_and_errors_name_the_mistake() {
        let default = PathPattern::default_logfile();
        assert_eq!(default.to_string(), "/var/log/eccluster/%Y/%m/%d/%{l}/%{s}/%{n}");
        assert_eq!(default.pieces().len(), 12);
        assert_eq!("/a/100%%/%Ey%Od%{m}".parse::<PathPattern>().unwrap().to_string(), "/a/100%%/%Ey%Od%{m}");
        for (text, expected) in [
            ("/a/%n", "%{n}"),
            ("/a/%", "single %"),
            ("/a/%{x}", "%{x}"),
            ("/a/%{l", "without }"),
            ("/a/%Q", "%Q"),
            ("/a/%EQ", "%E"),
            ("/a/../b", "goes up"),
            ("a", "absolute"),
        ] {
            let message = text.parse::<PathPattern>().unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }
    #[test]
    fn patterns_of_one_path_have_one_stem() {
        let stem = |text: &str| text.parse::<PathPattern>().unwrap().of_manager("m1").stem(|_| None);
        assert_eq!(stem("/a/%F/%{l}"), stem("/a/%Y-%Om-%d/%{l}"));
        assert_eq!(stem("/a/%{m}/%{n}%%"), "/a/m1/%{n}%%");
        assert_ne!(stem("/a/%d/%m"), stem("/a/%m/%d"));
    }
}
