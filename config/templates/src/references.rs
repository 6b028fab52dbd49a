//! What a template may read, found in its text without rendering it.
//!
//! Invariant: it never finds less than a rendering reads. It may find more: a comment also counts.

use std::collections::BTreeSet;

use super::engine::joined;
use super::inputs::VARIABLES;
use config_documents::DocumentKind;
use config_documents::secrets::path_of;

/// Names in the layers; `None` if the template computes one.
pub(super) type Names = Option<BTreeSet<String>>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct References {
    /// Templates that are included, imported or extended.
    pub templates: Names,
    pub documents: Names,
}

impl References {
    /// `name` is that of the template in the layers.
    pub(super) fn of(name: &str, text: &str) -> Self {
        let cluster = DocumentKind::Cluster.file_name();
        let variables =
            [("vars", VARIABLES), ("vips", DocumentKind::Duravip.file_name()), ("node", cluster), ("nodes", cluster)];
        let variables = variables.into_iter().filter(|(variable, _)| after_word(text, variable).next().is_some());
        let named = after_word(text, "document").map(|call| Some(argument(call)?.to_owned()));
        let named = named.chain(secrets_in(text).map(|name| Some(path_of(name))));
        let documents = variables.map(|(_, file)| Some(file.to_owned())).chain(named).collect();
        let templates = text.match_indices("{%").filter_map(|(at, _)| included(&text[at + 2..]));
        let templates = templates.map(|included| Some(joined(included?, name))).collect();
        Self { templates, documents }
    }
}

/// The names in the calls of `secret()`.
pub(super) fn secrets_in(text: &str) -> impl Iterator<Item = &str> {
    after_word(text, "secret").filter_map(argument)
}

/// The rest of the text after each occurrence of a word.
fn after_word<'t>(text: &'t str, word: &'t str) -> impl Iterator<Item = &'t str> {
    text.match_indices(word).filter_map(move |(at, _)| {
        let (before, after) = (&text[..at], &text[at + word.len()..]);
        (!before.ends_with(is_word) && !after.starts_with(is_word)).then_some(after)
    })
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The only argument of a call, if it is a text: `("x.toml")`. `None` if it is computed, or if this is no
/// call.
fn argument(text: &str) -> Option<&str> {
    let (name, after) = literal(text.trim_start().strip_prefix('(')?)?;
    after.trim_start().starts_with(')').then_some(name)
}

/// The template that a tag reads: `Some(None)` if it computes the name, `None` if the tag reads none.
pub(super) fn included(tag: &str) -> Option<Option<&str>> {
    let tag = tag.trim_prefix(['-', '+']).trim_start();
    let word = tag.find(|character: char| !is_word(character)).unwrap_or(tag.len());
    if !["include", "import", "from", "extends"].contains(&&tag[..word]) {
        return None;
    }
    Some(literal(&tag[word..]).and_then(|(name, after)| {
        let after = after.trim_start();
        let ends = ["%}", "-%}", "+%}", "ignore", "import", "as", "with"];
        ends.iter().any(|end| after.starts_with(end)).then_some(name)
    }))
}

/// A text in quotes, and what follows it.
fn literal(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first))?;
    let (content, after) = text[1..].split_once(quote)?;
    (!content.contains('\\')).then_some((content, after))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn names(names: &Names) -> String {
        names.as_ref().map_or("any".to_owned(), |names| names.iter().cloned().collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn references_are_found_in_the_text() {
        for (text, templates, documents) in [
            ("plain text about documents and variants", "", ""),
            ("{{ vars.a }} {{node.name}} {% for v in vips %}", "", "cluster.toml duravip.toml vars.toml"),
            ("{{ document('a.toml').x }}{{document ( \"b/c.toml\" )}}", "", "a.toml b/c.toml"),
            ("{{ document('a' ~ '.toml') }}", "", "any"),
            ("{% set d = document %}{{ d('a.toml') }}", "", "any"),
            (r#"{{ document("\x61.toml") }}"#, "", "any"),
            ("{% include 'part.j2' %}{%- import \"/m.j2\" as m -%}", "app/part.j2 m.j2", ""),
            ("{%+from 'm.j2' import a%}{% extends\n'../base.j2'\n%}", "app/m.j2 base.j2", ""),
            ("{% include 'a' ignore missing %}{% include 'b' without context %}", "app/a app/b", ""),
            ("{% include 'part-' ~ x %}", "any", ""),
            ("{% include ['a', 'b'] %}", "any", ""),
            ("{% include 'a' if x else 'b' %}", "any", ""),
            ("{% included %}", "", ""),
        ] {
            let found = References::of("app/x.conf.j2", text);
            assert_eq!(
                (names(&found.templates), names(&found.documents)),
                (templates.into(), documents.into()),
                "{text}"
            );
        }
    }
}
