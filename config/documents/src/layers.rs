//! Merges layers into one value: tables merge, arrays and scalars replace, `unset` removes.
//!
//! Merging is associative. To this end a merged layer keeps the keys that it removes from less specific
//! layers, including those where a table replaced a scalar.

use super::parse::Document;
use super::tree::{Item, Table, Value};

/// The file of one directory of a search path.
pub type Layer = Document;

/// Merges the more specific table `above` into `below`.
pub fn merge(below: &mut Table, above: &Table) {
    for (key, location) in &above.unset {
        below.entries.shift_remove(key);
        below.unset.push((key.clone(), location.clone()));
    }
    for (key, item) in &above.entries {
        match below.entries.get_mut(key) {
            Some(existing) => merge_item(existing, item, key, &mut below.unset),
            None => {
                below.entries.insert(key.clone(), item.clone());
            }
        }
    }
}

fn merge_item(existing: &mut Item, item: &Item, key: &str, unset: &mut Vec<(String, super::location::Location)>) {
    match (&mut existing.value, &item.value) {
        (Value::Table(inner), Value::Table(above)) => {
            merge(inner, above);
            // Several layers may define a table; its location is that of the most specific one.
            existing.file = item.file.clone();
            existing.key_at = item.key_at;
            existing.at = item.at;
        }
        (_, Value::Table(_)) => {
            // The scalar replaced whatever less specific layers have here, so a table of theirs must not
            // merge with this one.
            unset.push((key.to_owned(), item.location()));
            *existing = item.clone();
        }
        _ => *existing = item.clone(),
    }
}

/// Drops the removed keys of a value that no further layer is merged below.
pub(crate) fn clear_unset(table: &mut Table) {
    table.unset = Vec::new();
    for item in table.entries.values_mut() {
        if let Value::Table(inner) = &mut item.value {
            clear_unset(inner);
        }
    }
}

/// Merges layers, least specific first.
pub fn merged<'a>(layers: impl IntoIterator<Item = &'a Table>) -> Table {
    let mut layers = layers.into_iter();
    let mut result = layers.next().cloned().unwrap_or_default();
    for layer in layers {
        merge(&mut result, layer);
    }
    clear_unset(&mut result);
    result
}
