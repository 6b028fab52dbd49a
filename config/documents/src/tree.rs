//! The parsed value of a document; each part has the location it was written at.

use std::sync::Arc;

use indexmap::IndexMap;

use super::location::{KeyPath, Location, Position, Segment};

/// A value with its location.
#[derive(Debug, Clone, PartialEq)]
pub struct Item {
    pub file: Arc<str>,
    /// The position of the key; for an element of an array, that of the element.
    pub key_at: Position,
    /// The position of the value.
    pub at: Position,
    pub value: Value,
}

/// A TOML value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    String(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    /// A date, a time or both, as written.
    Datetime(String),
    Array(Vec<Item>),
    Table(Table),
    /// A key that `unset` names and the same table does not set. Occurs only while a single layer is
    /// validated: the key to remove must exist in the schema, but needs no value.
    Absent,
}

/// A table: its entries in the order of the file, and the keys that it removes from less specific layers.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Table {
    pub entries: IndexMap<String, Item>,
    /// The keys of `unset` with their locations.
    pub unset: Vec<(String, Location)>,
}

impl Item {
    /// The location of the key, which mistakes refer to.
    pub fn location(&self) -> Location {
        Location { file: self.file.clone(), at: self.key_at }
    }

    /// The location of the value.
    pub fn value_location(&self) -> Location {
        Location { file: self.file.clone(), at: self.at }
    }

    /// The value at one step below this one.
    pub fn step(&self, segment: &Segment) -> Option<&Item> {
        match (segment, &self.value) {
            (Segment::Key(key), Value::Table(table)) => table.entries.get(key),
            (Segment::Index(index), Value::Array(items)) => items.get(*index),
            _ => None,
        }
    }
}

impl Value {
    /// TOML's name of the type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::String(_) => "string",
            Value::Integer(_) => "integer",
            Value::Float(_) => "float",
            Value::Boolean(_) => "boolean",
            Value::Datetime(_) => "datetime",
            Value::Array(_) => "array",
            Value::Table(_) => "table",
            Value::Absent => "nothing",
        }
    }
}

impl Table {
    /// The value at a path.
    pub fn get(&self, path: &KeyPath) -> Option<&Item> {
        let (first, rest) = path.segments().split_first()?;
        let Segment::Key(key) = first else { return None };
        rest.iter().try_fold(self.entries.get(key)?, |item, segment| item.step(segment))
    }

    /// The location of a path, or of the innermost enclosing value that exists.
    pub fn nearest_location(&self, path: &KeyPath) -> Option<Location> {
        let (first, rest) = path.segments().split_first()?;
        let Segment::Key(key) = first else { return None };
        let mut item = self.entries.get(key)?;
        for segment in rest {
            match item.step(segment) {
                Some(inner) => item = inner,
                None => break,
            }
        }
        Some(item.location())
    }

    /// Removes the value at a path; for an element of an array, the whole array. True when something was
    /// removed.
    pub(crate) fn remove(&mut self, path: &KeyPath) -> bool {
        let is_key = |segment: &Segment| matches!(segment, Segment::Key(_));
        let Some(last) = path.segments().iter().rposition(is_key) else {
            return false;
        };
        let (outer, Segment::Key(key)) = (&path.segments()[..last], &path.segments()[last]) else {
            return false;
        };
        match self.table_at(outer) {
            Some(table) => table.entries.shift_remove(key).is_some(),
            None => false,
        }
    }

    fn table_at(&mut self, path: &[Segment]) -> Option<&mut Table> {
        let Some((first, rest)) = path.split_first() else {
            return Some(self);
        };
        let Segment::Key(key) = first else { return None };
        let mut item = self.entries.get_mut(key)?;
        for segment in rest {
            item = match (segment, &mut item.value) {
                (Segment::Key(key), Value::Table(table)) => table.entries.get_mut(key)?,
                (Segment::Index(index), Value::Array(items)) => items.get_mut(*index)?,
                _ => return None,
            };
        }
        match &mut item.value {
            Value::Table(table) => Some(table),
            _ => None,
        }
    }

    /// Visits every leaf (a value that is not a table, or an empty table) in order.
    pub fn leaves<'a>(&'a self, visit: &mut dyn FnMut(KeyPath, &'a Item)) {
        fn walk<'a>(table: &'a Table, path: &KeyPath, visit: &mut dyn FnMut(KeyPath, &'a Item)) {
            for (key, item) in &table.entries {
                let path = path.key(key);
                match &item.value {
                    Value::Table(inner) if !inner.entries.is_empty() => walk(inner, &path, visit),
                    _ => visit(path, item),
                }
            }
        }
        walk(self, &KeyPath::ROOT, visit);
    }
}
