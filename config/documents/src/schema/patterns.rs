//! Compiles the globs and regular expressions of documents. Anyone who may commit chooses their text, so each is
//! checked for what the libraries cannot bear before they see it.

use globset::{Glob, GlobBuilder, GlobSet};
use regex::{Regex, RegexBuilder};

use super::values::{ValueError, invalid};
use crate::location::shortened;

/// More than fits into a compiled pattern.
const MAX_BYTES: usize = 256 << 10;
/// Classes such as `\w` in a regular expression. Each takes up to 25 KB before the size of the whole is known.
const MAX_CLASSES: usize = 2000;

/// A glob whose `*` does not match `/`, and the matcher for it.
pub(super) fn glob(text: &str) -> Result<(Glob, GlobSet), ValueError> {
    let refused = |reason: String| invalid(format!("\"{}\" is not a pattern: {reason}", shortened(text)));
    if text.len() > MAX_BYTES {
        return Err(refused(too_long()));
    }
    let glob = GlobBuilder::new(text).literal_separator(true).backslash_escape(true).build();
    let glob = glob.map_err(|error| refused(error.kind().to_string()))?;
    // Unlike the matcher of one glob, a set does not panic when it is too large.
    let matcher = GlobSet::new([&glob]).map_err(|_| refused("it is too large; split it into several".into()))?;
    Ok((glob, matcher))
}

pub(super) fn regex(text: &str) -> Result<Regex, ValueError> {
    let refused = |reason: &str| invalid(format!("\"{}\" is not a regular expression: {reason}", shortened(text)));
    if text.len() > MAX_BYTES {
        return Err(refused(&too_long()));
    }
    let is_class = |pair: &&[u8]| pair[0] == b'\\' && b"wWdDpP".contains(&pair[1]);
    if text.as_bytes().windows(2).filter(is_class).count() > MAX_CLASSES {
        return Err(refused(&format!("it has more than {MAX_CLASSES} classes such as \\w")));
    }
    RegexBuilder::new(text).size_limit(1 << 20).dfa_size_limit(1 << 20).nest_limit(64).build().map_err(|error| {
        let message = error.to_string();
        let last = message.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
        refused(&shortened(last.trim_prefix("error: ")))
    })
}

fn too_long() -> String {
    format!("it is longer than {}KiB", MAX_BYTES >> 10)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn oversized_patterns_are_refused_with_their_limit() {
        let nested = |open: &str| format!("{}b{}", open.repeat(20_000), "}".repeat(20_000));
        for (text, reason) in [
            (nested("{a,"), "nested too deeply"),
            (nested("{\\},"), "nested too deeply"),
            (nested("{[]}],"), "nested too deeply"),
            ("*a".repeat(100_000), "too large"),
            ("a".repeat(300_000), "longer than 256KiB"),
        ] {
            let error = glob(&text).unwrap_err().to_string();
            assert!(error.contains(reason) && error.len() < 300, "{error:.400}");
        }
        for (text, reason) in [(r"\W".repeat(3000), "more than 2000 classes"), ("a".repeat(300_000), "256KiB")] {
            let error = regex(&text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error:.400}");
        }
    }

    #[test]
    fn deepest_allowed_glob_matches() {
        let (glob, matcher) = glob(&format!("{}b{}", "{a,".repeat(100), "}".repeat(100))).unwrap();
        assert!(matcher.is_match("b") && glob.compile_matcher().is_match("b"));
    }
}
