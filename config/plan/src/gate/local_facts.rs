//! Refuses a line end in a node's own facts. The node chooses them, and could add lines to the files of other nodes.
//!
//! Invariant: a text that the file had before is accepted, and so is a revert.

use std::collections::BTreeSet;

use config_templates::facts;
use serde_json::Value;

use super::credentials::content;
use super::{ChangeKind, Collector, FilesError, Mistake, Proposal, WasAccepted};
use crate::tree::name_in_layer;

pub(super) fn check(
    proposal: &Proposal<'_>,
    was_accepted: WasAccepted<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        for change in proposed.changes.iter().filter(|change| matches!(change.kind, ChangeKind::File { .. })) {
            let Ok(path) = str::from_utf8(&change.path) else { continue };
            if name_in_layer(path) != Some(facts::FILE) {
                continue;
            }
            let after = texts_with_line_ends(path, &content(proposed.files, path)?);
            if after.is_empty() {
                continue;
            }
            let former = proposed.before.map(|before| content(before, path)).transpose()?.unwrap_or_default();
            let before = texts_with_line_ends(path, &former);
            if let Some((name, _)) = after.difference(&before).next()
                && !was_accepted(repo, path)
            {
                let message = format!("the fact local.{name} has a line end, so it could add lines to other files");
                let hint = format!("on the node, change facts.d/{name}.fact so that it has a list of lines");
                collector.add(Mistake { repo: repo.clone(), ..Mistake::whole(path, message).with_hint(hint) });
            }
        }
    }
    Ok(())
}

/// Returns each such text with the name of its fact. No template can read a file with a mistake.
fn texts_with_line_ends(path: &str, data: &[u8]) -> BTreeSet<(String, String)> {
    let all = facts::parse(path, data).unwrap_or_default();
    let mut found = BTreeSet::new();
    for (name, fact) in all["local"].as_object().into_iter().flatten() {
        let broken = texts_in(fact).into_iter().filter(|text| text.contains(is_line_end));
        found.extend(broken.map(|text| (name.clone(), text.to_owned())));
    }
    found
}

/// Returns the keys too, because templates print them.
fn texts_in(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text.as_str()],
        Value::Array(items) => items.iter().flat_map(texts_in).collect(),
        Value::Object(table) => table.keys().map(String::as_str).chain(table.values().flat_map(texts_in)).collect(),
        _ => Vec::new(),
    }
}

/// Some programs also end a line at another control character, or at a separator of Unicode.
fn is_line_end(character: char) -> bool {
    (character.is_control() && character != '\t') || matches!(character, '\u{2028}' | '\u{2029}')
}
