//! The field with the time in lines of JSON and logfmt.
//!
//! Only keys of the line itself count, none within a value: clients choose these.

use serde_json::{Map, Value};

/// The names that logging libraries and web servers give the time, in any case.
const KEYS: [&str; 11] =
    ["time", "ts", "timestamp", "@timestamp", "@t", "t", "datetime", "date", "time_iso8601", "time_local", "startutc"];
/// Shorter values are durations, or a part of a time.
const MIN_BYTES: usize = 10;

/// The text of the time; `None` if the line has no such form or field.
pub fn time_field(line: &str) -> Option<String> {
    let fields = if line.starts_with('{') { of_json(line)? } else { of_logfmt(line) };
    let get = |wanted: &str| fields.iter().find(|(key, _)| key.eq_ignore_ascii_case(wanted)).map(|(_, value)| value);
    if let (Some(date), Some(time)) = (get("date"), get("time").filter(|time| time.find(':') == Some(2))) {
        return Some(format!("{date} {time}"));
    }
    KEYS.into_iter().filter_map(get).find(|value| value.len() >= MIN_BYTES).cloned()
}

fn of_json(line: &str) -> Option<Vec<(String, String)>> {
    let text = |(key, value)| match value {
        Value::String(text) => Some((key, text)),
        Value::Number(number) => Some((key, number.to_string())),
        _ => None,
    };
    Some(serde_json::from_str::<Map<String, Value>>(line).ok()?.into_iter().filter_map(text).collect())
}

/// The pairs with which a line begins.
fn of_logfmt(mut rest: &str) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    loop {
        let (key, behind) =
            rest.split_at(rest.find(|c: char| !c.is_ascii_alphanumeric() && !"_.@-".contains(c)).unwrap_or(0));
        let Some((value, behind)) = behind.strip_prefix('=').and_then(split_value) else { return fields };
        fields.push((key.to_owned(), value.to_owned()));
        rest = behind.trim_start();
    }
}

/// A word or a quoted text, and what follows it.
fn split_value(text: &str) -> Option<(&str, &str)> {
    let Some(quoted) = text.strip_prefix('"') else { return Some(text.split_once(' ').unwrap_or((text, ""))) };
    let mut is_escaped = false;
    let end = quoted.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    Some((&quoted[..end], &quoted[end + 1..]))
}
