//! Refuses TOML whose validation would take far more memory or time than its size suggests, before it is validated.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::syntax::Language;
use super::{ChangeKind, Collector, FilesError, Mistake, Proposal, nodes, rules};
use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::{Document, DocumentKind, Value};

/// Each takes up to a kilobyte while it is parsed. 10,240 addresses with all their settings need half of it.
const MAX_PARTS: usize = 500_000;
/// Each takes up to a megabyte in a daemon, and milliseconds in the gate.
const MAX_PATTERNS: usize = 1000;
/// The keys of our documents whose values are compiled.
const PATTERN_KEYS: [&str; 9] = [
    "pattern",
    "patterns",
    "series_include",
    "series_exclude",
    "exclude",
    "multiline",
    "skip_syntax",
    "allow_private_keys",
    "allow_passwords",
];

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        for change in &proposed.changes {
            let (ChangeKind::File { size }, Ok(path)) = (change.kind, std::str::from_utf8(&change.path)) else {
                continue;
            };
            let has_patterns = has_patterns(repo, path);
            let least = if has_patterns { MAX_PATTERNS } else { MAX_PARTS } as u64;
            if Language::of(path) != Some(Language::Toml)
                || size.is_some_and(|size| size < least || size > MAX_DOCUMENT_BYTES)
            {
                continue;
            }
            let Some(data) = proposed.files.read(path)? else { continue };
            if let Some(mistake) =
                too_dense(path, &data).or_else(|| has_patterns.then(|| too_many_patterns(path, &data))?)
            {
                collector.is_over_limit = true;
                collector.add(Mistake { repo: repo.clone(), ..mistake });
            }
        }
    }
    Ok(())
}

/// Whether a file may have keys whose values are compiled.
pub(super) fn has_patterns(repo: &str, path: &str) -> bool {
    match nodes::layer_of(repo, path) {
        Some((kind, _)) => !matches!(kind, DocumentKind::Cluster | DocumentKind::Duravip),
        None => path == rules::FILE,
    }
}

/// The mistake for a TOML file with too many keys and values.
pub(super) fn too_dense(path: &str, data: &[u8]) -> Option<Mistake> {
    use TokenKind::{Comma, Comment, Dot, Equals, Newline, RightCurlyBracket, RightSquareBracket, Whitespace};
    let text = std::str::from_utf8(data)
        .ok()
        .filter(|text| text.len() > MAX_PARTS && Language::of(path) == Some(Language::Toml))?;
    let (mut parts, mut marks) = (0, 0);
    for token in Source::new(text).lex() {
        match token.kind() {
            Whitespace | Comment | Newline => {}
            // Each of too many would be an error of its own.
            Comma | Dot | Equals | RightCurlyBracket | RightSquareBracket => marks += 1,
            _ => parts += 1,
        }
    }
    (parts > MAX_PARTS || marks > 2 * MAX_PARTS).then(|| {
        let mistake = Mistake::whole(path, format!("the file has more than {MAX_PARTS} keys and values"));
        mistake.with_hint("this limit is fixed; split the file, or keep such data as JSON")
    })
}

fn too_many_patterns(path: &str, data: &[u8]) -> Option<Mistake> {
    let count = patterns(&Value::Table(Document::parse(path, data).ok()?.root), false);
    (count > MAX_PATTERNS).then(|| {
        let mistake =
            Mistake::whole(path, format!("the document has {count} patterns; at most {MAX_PATTERNS} are allowed"));
        mistake.with_hint("this limit is fixed; one pattern can have several alternatives")
    })
}

fn patterns(value: &Value, is_pattern: bool) -> usize {
    match value {
        Value::Table(table) => table
            .entries
            .iter()
            .map(|(key, item)| patterns(&item.value, is_pattern || PATTERN_KEYS.contains(&key.as_str())))
            .sum(),
        Value::Array(items) => items.iter().map(|item| patterns(&item.value, is_pattern)).sum(),
        _ => usize::from(is_pattern),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_documents_with_patterns_are_counted() {
        for (path, expected) in
            [("cluster.toml", false), ("duravip.toml", false), ("logd.toml", true), (rules::FILE, true)]
        {
            assert_eq!(has_patterns("global", path), expected, "{path}");
        }
    }
}
