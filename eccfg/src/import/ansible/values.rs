//! The values of variables, before they are evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};

use config_documents::Position;
use config_plan::templates::yaml::{read_variables, template_text, text_value};
use indexmap::IndexMap;
use minijinja::Value;
use minijinja::value::{Serde, ValueKind};

use super::Result;
use super::files::files_in;

pub(super) type Variables = IndexMap<String, Value>;
/// Files, each with the words in its tags.
pub(super) type Templates = BTreeMap<PathBuf, BTreeSet<String>>;

/// Ansible tries JSON first, in which `1e3` is a number.
pub(super) fn parse_variables(file: &str, text: &str) -> Result<Variables> {
    match serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(text) {
        Ok(table) => Ok(entries_of(&evaluable(&Serde(table).into()))),
        Err(_) => Ok(read_variables(file, text)?.into_iter().collect()),
    }
}

/// Marks the templates in a value as such.
pub(super) fn evaluable(value: &Value) -> Value {
    let Ok(marked) = map_leaves::<Infallible>(value, "", &mut |_, leaf| {
        Ok(leaf.as_str().map_or_else(|| leaf.clone(), |text| text_value("", Position::START, text.to_owned())))
    });
    marked
}

/// Copies a value, and replaces what is neither a list nor a table. `replace` also gets the path, such as `users.0.key`.
pub(super) fn map_leaves<E>(
    value: &Value,
    path: &str,
    replace: &mut dyn FnMut(&str, &Value) -> std::result::Result<Value, E>,
) -> std::result::Result<Value, E> {
    if !matches!(value.kind(), ValueKind::Map | ValueKind::Seq) {
        return replace(path, value);
    }
    let mut pairs = Vec::new();
    for (key, item) in pairs_of(value) {
        let item = map_leaves(&item, &format!("{path}.{key}"), replace)?;
        pairs.push((key, item));
    }
    if value.kind() == ValueKind::Map {
        return Ok(Value::from_pairs(pairs));
    }
    Ok(pairs.into_iter().map(|(_, item)| item).collect())
}

/// The keys and values of a table, or the positions and items of a list.
pub(super) fn pairs_of(value: &Value) -> Vec<(Value, Value)> {
    value.as_object().and_then(|object| object.try_iter_pairs()).into_iter().flatten().collect()
}

/// Empty unless the value is a table.
pub(super) fn entries_of(value: &Value) -> Variables {
    let pairs = if value.kind() == ValueKind::Map { pairs_of(value) } else { Vec::new() };
    pairs.into_iter().map(|(key, entry)| (key.to_string(), entry)).collect()
}

/// Empty unless the value is a list.
pub(super) fn items_of(value: &Value) -> Vec<Value> {
    let pairs = if value.kind() == ValueKind::Seq { pairs_of(value) } else { Vec::new() };
    pairs.into_iter().map(|(_, item)| item).collect()
}

/// Returns the text of a string or a template.
pub(super) fn text_of(value: &Value) -> Option<&str> {
    value.as_str().or_else(|| template_text(value))
}

/// Returns the words between the braces of a template. The variables that it uses are among them.
pub(super) fn words_in_tags(text: &str) -> BTreeSet<String> {
    // Only an attribute of `vars` or `hostvars` can be a variable.
    let parts = if text.contains("vars") { usize::MAX } else { 1 };
    let mut words = BTreeSet::new();
    for (open, close) in [("{{", "}}"), ("{%", "%}")] {
        for tag in text.split(open).skip(1).filter_map(|rest| rest.split(close).next()) {
            for dotted in tag.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '.') {
                words.extend(dotted.split('.').take(parts).map(str::to_owned));
            }
        }
    }
    words
}

/// Reads a template, or the templates below a directory.
pub(super) fn templates_in(path: &Path) -> Result<Templates> {
    let mut templates = Templates::new();
    for file in files_in(path, &|_| true)? {
        let words = words_in_tags(&String::from_utf8_lossy(&std::fs::read(&file).unwrap_or_default()));
        templates.insert(file, words);
    }
    Ok(templates)
}

/// Whether a variable has a password with which Ansible logs in. No template needs those.
pub(super) fn is_login(name: &str) -> bool {
    name.starts_with("ansible_") && (name.ends_with("_pass") || name.ends_with("_password"))
}

/// Joins names for a note.
pub(super) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(names.into_iter().map(|name| name.as_ref().to_owned())).join(", ")
}
