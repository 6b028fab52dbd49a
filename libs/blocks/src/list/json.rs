//! Lists in JSON: every string that is an address or a block is an entry, whatever the keys above it.
//!
//! Providers nest their prefixes differently and change that from time to time, while no other string of
//! such a document looks like a block.

use serde_json::{Map, Value};

use super::range::{self, Range};
use super::{Builder, EntryError};
use crate::address::{Address, Block};

/// Fields whose values describe an entry. Others, such as dates, would only make texts distinct.
const TEXT_KEYS: &[&str] = &[
    "sblid",
    "name",
    "service",
    "region",
    "scope",
    "systemService",
    "asn",
    "cc",
    "country",
    "description",
    "reason",
    "tags",
];
const START_KEYS: &[&str] = &["start", "first", "from", "start_ip", "range_start"];
const END_KEYS: &[&str] = &["end", "last", "to", "end_ip", "range_end"];

const NETWORK_KEYS: &[&str] = &["network", "address", "addr", "ip", "subnet", "prefix"];
const LENGTH_KEYS: &[&str] = &["mask", "netmask", "mask_len", "masklen", "prefixlen", "prefix_len", "prefixLength"];
/// Fields with the address that an entry is about.
const SUBJECT_KEYS: &[&str] = &["ip", "ipAddress", "ip_address", "address", "value"];

pub(super) fn is_json(text: &str) -> bool {
    let mut characters = text.trim_start().chars();
    match characters.next() {
        Some('{') => true,
        // A bracket may also begin an IPv6 address or a heading.
        Some('[') => characters.find(|c| !c.is_whitespace()).is_some_and(|c| matches!(c, '"' | '{' | '[' | ']')),
        _ => false,
    }
}

/// Parses one document, or one per line.
pub(super) fn parse(text: &str, builder: &mut Builder) {
    let whole = serde_json::from_str::<Value>(text);
    if let Ok(document) = &whole {
        walk(document, "", builder);
        if builder.parsed.entries.is_empty() {
            builder.refuse(1, EntryError::NoEntries);
        }
        return;
    }
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    if let (Err(error), Err(_)) = (&whole, serde_json::from_str::<Value>(first)) {
        builder.refuse(error.line().max(1), EntryError::Json(reason(error)));
        return;
    }
    let (mut records, mut announced) = (0, None);
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        match serde_json::from_str::<Value>(line) {
            Ok(value) => {
                let before = builder.parsed.entries.len();
                walk(&value, "", builder);
                let metadata = value.get("records").and_then(Value::as_u64);
                records += u64::from(builder.parsed.entries.len() > before);
                match metadata {
                    Some(number) => announced = Some((index + 1, number)),
                    None if builder.parsed.entries.len() == before => {
                        builder.refuse(index + 1, range::no_block(line.trim()));
                    }
                    None => {}
                }
            }
            Err(error) => builder.refuse(index + 1, EntryError::Json(reason(&error))),
        }
    }
    if let Some((line, announced)) = announced.filter(|(_, announced)| *announced > records) {
        builder.refuse(line, EntryError::Truncated { announced, found: records });
    }
}

/// The message without the position, which the mistake has itself.
fn reason(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.split(" at line ").next().unwrap_or_default().to_owned()
}

/// Adds the blocks at and below a value. `text` describes the enclosing object.
fn walk(value: &Value, text: &str, builder: &mut Builder) {
    match value {
        Value::String(string) => {
            if let Some(range) = block_of(string) {
                let text = builder.text(text);
                builder.add(&range.blocks(), text, false);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| walk(item, text, builder)),
        Value::Object(object) => {
            let own = describe(object);
            let text = if own.is_empty() { text } else { &own };
            if let Some(range) = start_and_end(object).or_else(|| network_and_length(object)) {
                let text = builder.text(text);
                builder.add(&range.blocks(), text, false);
                return;
            }
            let subject = SUBJECT_KEYS.iter().find_map(|key| block_of(object.get(*key)?.as_str()?));
            // A network beside an address describes that address, and is not listed itself.
            let is_context = |value: &Value| {
                let range = value.as_str().and_then(block_of);
                range
                    .zip(subject)
                    .is_some_and(|(range, subject)| range.first < subject.first && subject.last <= range.last)
            };
            object.values().filter(|value| !is_context(value)).for_each(|value| walk(value, text, builder));
        }
        _ => {}
    }
}

/// Only complete addresses and blocks: a version such as `1.2` is a string, too.
fn block_of(text: &str) -> Option<Range> {
    let text = text.trim();
    match text.split_once('-') {
        Some((first, last)) => address_range(first.trim(), last.trim()),
        None => text.parse::<Block>().ok().map(Range::from),
    }
}

fn network_and_length(object: &Map<String, Value>) -> Option<Range> {
    let network = NETWORK_KEYS.iter().find_map(|key| block_of(object.get(*key)?.as_str()?))?;
    // nftables has `{"addr":"192.0.2.0","len":24}`; elsewhere, a length may be that of a packet.
    let of_nftables = || object.get("len").filter(|_| object.contains_key("addr"));
    let length = match LENGTH_KEYS.iter().find_map(|key| object.get(*key)).or_else(of_nftables)? {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    range::with_length(network, &length)
}

fn address_range(first: &str, last: &str) -> Option<Range> {
    (first.parse::<Address>().is_ok() && last.parse::<Address>().is_ok()).then(|| range::between(first, last).ok())?
}

fn start_and_end(object: &Map<String, Value>) -> Option<Range> {
    let find = |keys: &[&str]| keys.iter().find_map(|key| object.get(*key)?.as_str());
    address_range(find(START_KEYS)?, find(END_KEYS)?)
}

fn describe(object: &Map<String, Value>) -> String {
    let values = TEXT_KEYS.iter().filter_map(|key| object.get(*key));
    let texts = values.filter_map(|value| match value {
        Value::String(text) if !text.is_empty() && block_of(text).is_none() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Array(items) => items.first().and_then(Value::as_str).map(str::to_owned),
        _ => None,
    });
    texts.collect::<Vec<_>>().join(" ")
}
