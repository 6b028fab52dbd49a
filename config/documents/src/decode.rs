//! Deserializes a document into a type; every mistake is reported with its location and a hint.
//!
//! Serde stops at the first mistake. Each mistake here holds the path of the offending value, so that
//! [`decode`] removes this value and deserializes the rest again, until one run has found all mistakes.
//! This requires that the type has only optional keys, as the raw form of every document does.

use std::fmt;

use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};

use super::hint;
use super::location::{KeyPath, Location, Segment, shortened};
use super::mistake::{Mistake, Mistakes};
use super::tree::{Item, Table, Value};

/// Mistakes reported per document; each of them costs another pass over it.
const MAX_MISTAKES: usize = 20;

/// Deserializes a table. `anchor` is the location of mistakes that concern the document as a whole.
pub fn decode<T: DeserializeOwned>(root: &Table, anchor: &Location) -> Result<T, Mistakes> {
    let first = match T::deserialize(TableDeserializer { table: root }) {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let mut mistakes = Mistakes::new();
    let mut rest = root.clone();
    let mut error = first;
    loop {
        let path = error.path();
        // `unset` gives a key without a value. That the value has the wrong type is no mistake then; that the
        // schema does not have the key is one.
        let about_absent = matches!(root.get(&path), Some(Item { value: Value::Absent, .. }));
        if error.in_key || !about_absent {
            let mistake = error.to_mistake(anchor);
            mistakes.push(if error.is_misspelt { mistake } else { with_quoted_name(mistake, root, &path) });
        }
        if mistakes.len() >= MAX_MISTAKES || !rest.remove(&path) {
            break;
        }
        match T::deserialize(TableDeserializer { table: &rest }) {
            Ok(value) => return mistakes.into_result(value),
            Err(next) => error = next,
        }
    }
    if mistakes.is_empty() {
        // All mistakes were about absent values, and the last of these could not be removed.
        mistakes.push(error.to_mistake(anchor));
    }
    Err(mistakes.sorted())
}

/// Adds a hint if the wrong key is the rest of a name that needs quotes: for TOML, `[node.web4.example.com]` is
/// a table `com` in `example` in `web4`.
fn with_quoted_name(mistake: Mistake, root: &Table, path: &KeyPath) -> Mistake {
    let keys = path.segments().iter().map(|segment| match segment {
        Segment::Key(key) => Some(key.as_str()),
        Segment::Index(_) => None,
    });
    let Some(mut name) = keys.skip(1).collect::<Option<Vec<&str>>>() else { return mistake };
    let mut inner = root.get(path).map(|item| &item.value);
    while let Some(Value::Table(table)) = inner
        && let Some((key, item @ Item { value: Value::Table(_), .. })) = table.entries.first()
        && table.entries.len() == 1
    {
        name.push(key);
        inner = Some(&item.value);
    }
    if name.len() < 2 || !matches!(inner, Some(Value::Table(_))) {
        return mistake;
    }
    mistake.with_hint(format!("a name with dots needs quotes: \"{}\"", shortened(&name.join("."))))
}

/// Validates one layer against a raw form: keys and types must be right and the keys of `unset` must exist in
/// the form; nothing needs to be complete.
pub fn check_layer<T: DeserializeOwned>(root: &Table, anchor: &Location) -> Mistakes {
    let with_unset = mark_absent(root);
    match decode::<T>(&with_unset, anchor) {
        Ok(_) => Mistakes::new(),
        Err(mistakes) => mistakes,
    }
}

/// Adds an absent value for each key that `unset` names and the same table does not set.
fn mark_absent(table: &Table) -> Table {
    let mut marked = Table::default();
    for (key, item) in &table.entries {
        let mut item = item.clone();
        if let Value::Table(inner) = &item.value {
            item.value = Value::Table(mark_absent(inner));
        }
        marked.entries.insert(key.clone(), item);
    }
    for (key, location) in &table.unset {
        marked.entries.entry(key.clone()).or_insert_with(|| Item {
            file: location.file.clone(),
            key_at: location.at,
            at: location.at,
            value: Value::Absent,
        });
    }
    marked
}

/// A mistake while it is passed up through the levels of the document; each level adds its key.
#[derive(Debug)]
struct DecodeError {
    message: String,
    hint: Option<String>,
    location: Option<Location>,
    /// Innermost first.
    path: Vec<Segment>,
    /// The key is wrong, not its value.
    in_key: bool,
    /// A known name is near the written one, and the hint has it.
    is_misspelt: bool,
}

impl DecodeError {
    fn new(message: impl Into<String>, hint: Option<String>) -> Self {
        Self { message: message.into(), hint, location: None, path: Vec::new(), in_key: false, is_misspelt: false }
    }

    fn inside(mut self, segment: Segment, location: Location) -> Self {
        self.location.get_or_insert(location);
        self.path.push(segment);
        self
    }

    fn of_key(mut self, key: &str, location: Location) -> Self {
        self.in_key = true;
        self.inside(Segment::Key(key.to_owned()), location)
    }

    fn path(&self) -> KeyPath {
        self.path.iter().rev().cloned().collect::<Vec<_>>().into()
    }

    fn to_mistake(&self, anchor: &Location) -> Mistake {
        let mistake =
            Mistake::at_location(self.location.as_ref().unwrap_or(anchor), self.message.clone()).with_key(&self.path());
        Mistake { hint: self.hint.clone(), ..mistake }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for DecodeError {}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message.to_string(), None)
    }

    fn invalid_type(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        let expected = expected.to_string();
        let hint = (expected == "a sequence").then(|| array_hint(found)).flatten();
        Self::new(format!("expected {}, found {}", toml_type_name(&expected), describe(found)), hint)
    }

    fn invalid_value(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self::invalid_type(found, expected)
    }

    fn unknown_variant(found: &str, expected: &'static [&'static str]) -> Self {
        let names: Vec<String> = expected.iter().map(|name| format!("\"{name}\"")).collect();
        let hint = hint::nearest(found, expected.iter().copied()).map(|name| format!("did you mean \"{name}\"?"));
        let message = format!("\"{}\" is not one of {}", shortened(found), names.join(", "));
        Self { is_misspelt: hint.is_some(), ..Self::new(message, hint) }
    }

    fn unknown_field(found: &str, expected: &'static [&'static str]) -> Self {
        if found == "unset" {
            return Self::new("\"unset\" must be an array with the keys to remove", None);
        }
        let message = format!("unknown key \"{}\"", shortened(found));
        let is_misspelt = hint::nearest(found, expected.iter().copied()).is_some();
        Self { is_misspelt, ..Self::new(message, hint::for_unknown(found, expected)) }
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(format!("the key \"{field}\" is missing"), None)
    }
}

/// How to write as an array what was written without its brackets.
fn array_hint(found: de::Unexpected<'_>) -> Option<String> {
    match found {
        de::Unexpected::Str(text) if text.contains(['"', '\'', '\\', '$', '|', '&', ';', '\n']) => {
            Some("write brackets around it, and each word as a string of its own".to_owned())
        }
        de::Unexpected::Str(text) => {
            let words = text.split([',', ' ']).filter(|word| !word.is_empty());
            Some(format!("write [{}]", words.map(|word| format!("\"{word}\"")).collect::<Vec<_>>().join(", ")))
        }
        de::Unexpected::Map => Some("write double brackets, as in [[service]], or [{ … }] on one line".to_owned()),
        _ => None,
    }
}

/// Translates serde's names of Rust types to TOML's.
fn toml_type_name(expected: &str) -> String {
    let number = |most: u64| format!("a whole number from 0 to {most}");
    match expected {
        "a sequence" => "an array".to_owned(),
        "a boolean" => "true or false".to_owned(),
        "path string" => "a path".to_owned(),
        "u8" => number(u8::MAX.into()),
        "u16" => number(u16::MAX.into()),
        "u32" => number(u32::MAX.into()),
        "u64" => "a whole number that is not negative".to_owned(),
        _ if expected.starts_with("struct ") || expected == "a map" => "a table".to_owned(),
        _ => expected.to_owned(),
    }
}

fn describe(found: de::Unexpected<'_>) -> String {
    match found {
        de::Unexpected::Str(text) => format!("the string \"{}\"", shortened(text)),
        de::Unexpected::Bool(boolean) => format!("{boolean}"),
        de::Unexpected::Unsigned(number) => format!("the number {number}"),
        de::Unexpected::Signed(number) => format!("the number {number}"),
        de::Unexpected::Float(number) => format!("the number {number}"),
        de::Unexpected::Seq => "an array".to_owned(),
        de::Unexpected::Map => "a table".to_owned(),
        other => other.to_string(),
    }
}

struct TableDeserializer<'a> {
    table: &'a Table,
}

impl<'de> de::Deserializer<'de> for TableDeserializer<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_map(Entries { entries: self.table.entries.iter(), current: None })
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

struct Entries<'a> {
    entries: indexmap::map::Iter<'a, String, Item>,
    current: Option<(&'a String, &'a Item)>,
}

impl<'de> de::MapAccess<'de> for Entries<'_> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.current = self.entries.next();
        let Some((key, item)) = self.current else { return Ok(None) };
        let deserializer: de::value::StrDeserializer<'_, DecodeError> = key.as_str().into_deserializer();
        seed.deserialize(deserializer).map(Some).map_err(|error| error.of_key(key, item.location()))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        let (key, item) = self.current.take().expect("serde reads a value only after its key");
        seed.deserialize(ItemDeserializer { item })
            .map_err(|error| error.inside(Segment::Key(key.clone()), item.value_location()))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.entries.len())
    }
}

struct Elements<'a> {
    items: std::iter::Enumerate<std::slice::Iter<'a, Item>>,
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, DecodeError> {
        let Some((index, item)) = self.items.next() else { return Ok(None) };
        seed.deserialize(ItemDeserializer { item })
            .map(Some)
            .map_err(|error| error.inside(Segment::Index(index), item.value_location()))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len())
    }
}

struct ItemDeserializer<'a> {
    item: &'a Item,
}

impl<'de> de::Deserializer<'de> for ItemDeserializer<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.item.value {
            Value::String(text) | Value::Datetime(text) => visitor.visit_str(text),
            Value::Integer(number) => visitor.visit_i64(*number),
            Value::Float(number) => visitor.visit_f64(*number),
            Value::Boolean(boolean) => visitor.visit_bool(*boolean),
            Value::Array(items) => visitor.visit_seq(Elements { items: items.iter().enumerate() }),
            Value::Table(table) => TableDeserializer { table }.deserialize_any(visitor),
            Value::Absent => TableDeserializer { table: &Table::default() }.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.item.value {
            Value::Absent => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match &self.item.value {
            Value::String(text) => visitor.visit_enum(text.as_str().into_deserializer()),
            other => Err(DecodeError::new(format!("expected a string, found {}", article(other.type_name())), None)),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

fn article(noun: &str) -> String {
    let vowel = noun.starts_with(['a', 'e', 'i', 'o', 'u']);
    format!("{} {noun}", if vowel { "an" } else { "a" })
}
