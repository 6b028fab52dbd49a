//! Answers of programs, which are JSON, as lines for people: in a terminal, and in the console.

use serde_json::{Map, Value};

use ec_wire::columns::columns;
use ec_wire::text::printable_keeping;

/// The longest line that a small object becomes.
const LINE_CHARS: usize = 110;
/// Objects with more keys are no table: their keys are data, and each has its own.
const COLUMNS: usize = 40;

/// A text has its own lines. A list of objects becomes a table, any other object a line for each key.
pub fn lines(value: &Value) -> Vec<String> {
    raw_lines(value).iter().map(|line| printable_keeping(line, &['\t'])).collect()
}

/// The same with the control characters that the program has sent. The caller makes them safe for a terminal.
pub fn raw_lines(value: &Value) -> Vec<String> {
    match value {
        Value::Null => vec!["done".to_owned()],
        Value::Array(items) if items.is_empty() => vec!["none".to_owned()],
        Value::Object(entries) if entries.is_empty() => vec!["none".to_owned()],
        Value::Array(items) => table(items).unwrap_or_else(|| items.iter().flat_map(raw_lines).collect()),
        Value::Object(entries) => on_one_line(entries).map_or_else(|| by_key(entries), |line| vec![line]),
        other => cell(other).split_terminator('\n').map(str::to_owned).collect(),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// A value without a structure worth showing.
fn is_plain(value: &Value) -> bool {
    match value {
        Value::String(text) => !text.contains('\n'),
        Value::Array(items) => items.iter().all(|item| !item.is_object() && !item.is_array()),
        Value::Object(entries) => entries.is_empty(),
        _ => true,
    }
}

/// Lists are written without brackets.
fn plain(value: &Value) -> String {
    match value {
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Object(entries) if entries.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        other => cell(other),
    }
}

fn on_one_line(entries: &Map<String, Value>) -> Option<String> {
    if !entries.values().all(is_plain) {
        return None;
    }
    let line = entries.iter().map(|(key, value)| format!("{key} {}", plain(value))).collect::<Vec<_>>().join(", ");
    (line.chars().count() <= LINE_CHARS).then_some(line)
}

fn by_key(entries: &Map<String, Value>) -> Vec<String> {
    let of_key = |(key, value): (&String, &Value)| {
        if is_plain(value) {
            return vec![format!("{key}: {}", plain(value))];
        }
        let below = raw_lines(value);
        match below.as_slice() {
            [line] => vec![format!("{key}: {line}")],
            _ => std::iter::once(format!("{key}:")).chain(below.into_iter().map(|line| format!("  {line}"))).collect(),
        }
    };
    entries.iter().flat_map(of_key).collect()
}

/// A table of objects whose values are plain; the first one has the columns.
fn table(items: &[Value]) -> Option<Vec<String>> {
    let rows: Vec<&Map<String, Value>> = items.iter().map(Value::as_object).collect::<Option<_>>()?;
    let mut names: Vec<&String> = rows.first()?.keys().collect();
    for name in rows.iter().flat_map(|row| row.keys()) {
        if !names.contains(&name) {
            names.push(name);
        }
        if names.len() > COLUMNS {
            return None;
        }
    }
    if !rows.iter().all(|row| row.values().all(is_plain)) {
        return None;
    }
    let heading = names.iter().map(|name| name.to_uppercase()).collect();
    let cells = |row: &&Map<String, Value>| {
        names.iter().map(|name| row.get(*name).map_or_else(|| "-".to_owned(), plain)).collect()
    };
    Some(columns(&std::iter::once(heading).chain(rows.iter().map(cells)).collect::<Vec<Vec<String>>>()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn answers_are_readable_lines() {
        for (value, expected) in [
            (json!(null), vec!["done"]),
            (json!("a\nb\u{1b}[31m"), vec!["a", "b[31m"]),
            (json!({"version": "0.1.0", "cluster_version": 2}), vec!["version 0.1.0, cluster_version 2"]),
            (json!([]), vec!["none"]),
            (
                json!([{"a": 1, "b": ["x", "y"]}, {"a": 22, "c": null}]),
                vec!["A   B     C", "1   x, y  -", "22  -     -"],
            ),
            (
                json!({"agent": {"version": "1"}, "vips": [{"address": "10.0.0.1"}], "checks": {}}),
                vec!["agent: version 1", "vips:", "  ADDRESS", "  10.0.0.1", "checks: -"],
            ),
        ] {
            assert_eq!(lines(&value), expected, "{value}");
        }
        let keys_are_data = (0..1000).map(|number| json!({ format!("n{number}"): number })).collect();
        assert_eq!(lines(&Value::Array(keys_are_data))[999], "n999 999");
    }
}
