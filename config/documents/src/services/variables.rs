//! `variables = true`: which strings of a `services.toml` are templates, and where their results go.
//!
//! Invariants:
//! * The key counts only for the file that has it. Other layers keep their braces.
//! * Layers are merged first, so a string that another layer replaces is never rendered.
//! * A result is a string or a list of strings, so no value can add a key.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::FILE;
use crate::{ConfError, Document, Effective, Files, Item, Location, SearchPath, Table, Value, effective};

const KEY: &str = "variables";

/// The merged `services.toml` of a node, before its templates are rendered.
#[derive(Debug)]
pub struct Written {
    pub merged: Effective,
    /// In the order of the document.
    pub templates: Vec<Template>,
    /// The layers that have `variables = true`.
    with_variables: BTreeSet<Arc<str>>,
}

/// A string with tags, in a file that has `variables = true`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    pub location: Location,
    pub text: String,
}

/// The result of a [`Template`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Rendered {
    Text(String),
    /// Inside an array, its items take the place of the template.
    List(Vec<String>),
}

impl Written {
    pub fn read(files: &dyn Files, layers: &SearchPath) -> Result<Self, ConfError> {
        let merged = effective::document(files, layers, FILE)?;
        let mut with_variables = BTreeSet::new();
        for layer in merged.layers().iter().filter(|layer| layer.exists) {
            let document = Document::parse(&layer.path, &files.read(&layer.path)?.unwrap_or_default())?;
            if has_variables(&document.root) {
                with_variables.insert(document.file);
            }
        }
        Ok(Self::new(merged, with_variables))
    }

    /// Returns one layer by itself.
    pub fn of_layer(document: Document) -> Self {
        let with_variables = has_variables(&document.root).then(|| Arc::clone(&document.file));
        Self::new(Effective::from_document(document), with_variables.into_iter().collect())
    }

    fn new(merged: Effective, with_variables: BTreeSet<Arc<str>>) -> Self {
        let mut templates = Vec::new();
        replace_templates(&mut merged.root().clone(), &mut |template| {
            if with_variables.contains(&template.location.file) {
                templates.push(template);
            }
            None
        });
        Self { merged, templates, with_variables }
    }

    /// Returns the document with a result for each of its templates. A result has the location of its template.
    pub fn with_results(&self, results: &[Rendered]) -> Effective {
        assert_eq!(results.len(), self.templates.len(), "each template has one result");
        let mut results = results.iter().cloned();
        let mut root = self.merged.root().clone();
        replace_templates(&mut root, &mut |template| {
            if self.with_variables.contains(&template.location.file) { results.next() } else { None }
        });
        Effective::from_layers(FILE, self.merged.layers().to_vec(), [&Document { file: FILE.into(), root }])
    }
}

/// Takes the templates out of a layer, because their types are known only on a node. Their keys stay.
pub(super) fn remove_templates(layer: &mut Table) {
    if has_variables(layer) {
        layer.entries.values_mut().for_each(remove_from);
    }
}

fn remove_from(item: &mut Item) {
    match &mut item.value {
        Value::String(text) if has_tags(text) => item.value = Value::Absent,
        Value::Table(table) => table.entries.values_mut().for_each(remove_from),
        Value::Array(items) => {
            items.iter_mut().for_each(remove_from);
            items.retain(|item| item.value != Value::Absent);
        }
        _ => {}
    }
}

fn has_variables(layer: &Table) -> bool {
    layer.entries.get(KEY).is_some_and(|item| item.value == Value::Boolean(true))
}

/// `{#` alone makes no template, so that a shell's `${#name}` needs no escape.
fn has_tags(text: &str) -> bool {
    text.contains("{{") || text.contains("{%")
}

/// Returns the result for a string with tags, or `None` to leave it as it is.
type Replace<'r> = dyn FnMut(Template) -> Option<Rendered> + 'r;

fn replace_templates(table: &mut Table, replace: &mut Replace<'_>) {
    for item in table.entries.values_mut() {
        replace_in(item, replace);
    }
}

fn replace_in(item: &mut Item, replace: &mut Replace<'_>) {
    let location = item.value_location();
    match &mut item.value {
        Value::String(text) if has_tags(text) => {
            match replace(Template { location: location.clone(), text: text.clone() }) {
                Some(Rendered::Text(result)) => *text = result,
                Some(Rendered::List(results)) => item.value = list_at(&location, results),
                None => {}
            }
        }
        Value::Table(table) => replace_templates(table, replace),
        Value::Array(items) => {
            for mut element in std::mem::take(items) {
                let was_string = matches!(element.value, Value::String(_));
                replace_in(&mut element, replace);
                match element.value {
                    Value::Array(results) if was_string => items.extend(results),
                    _ => items.push(element),
                }
            }
        }
        _ => {}
    }
}

fn list_at(location: &Location, texts: Vec<String>) -> Value {
    let Location { file, at } = location;
    let items =
        texts.into_iter().map(|text| Item { file: file.clone(), key_at: *at, at: *at, value: Value::String(text) });
    Value::Array(items.collect())
}
