//! Filters that write and read other formats: JSON, YAML, TOML, Base64 and hashes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minijinja::Value;
use minijinja::value::{Serde, ValueKind};
use sha2::Digest as _;

use super::super::python::operators::sorted;
use super::super::python::{Result, copy, defined, error, items, pairs, repr, text};
use super::super::yaml;
use super::{Call, Entry};
use crate::secrets::Binary;

const JSON: &str = "indent sort_keys ensure_ascii separators";
const YAML: &str = "indent width sort_keys default_flow_style explicit_start explicit_end";

pub(super) const FILTERS: &[Entry] = &[
    ("to_json", JSON, |call| to_json(call, None, false).map(Value::from)),
    ("to_nice_json", JSON, |call| to_json(call, Some(4), true).map(Value::from)),
    ("tojson", "indent", |call| {
        let escape = |text: String, c: char| text.replace(c, &format!("\\u{:04x}", u32::from(c)));
        Ok("<>&'".chars().fold(to_json(call, None, true)?, escape).into())
    }),
    ("from_json", "", |call| {
        copy(&Serde(serde_json::from_str::<serde_json::Value>(&call.subject()?).map_err(error)?).into())
    }),
    ("to_yaml", YAML, |call| to_yaml(call, 2, None)),
    ("to_nice_yaml", YAML, |call| to_yaml(call, 4, Some(false))),
    ("from_yaml", "", |call| match call.value.as_str() {
        Some(text) => yaml::read_data(text).map_err(|mistake| error(format!("invalid YAML: {}", mistake.message))),
        None => Ok(call.value.clone()),
    }),
    ("to_toml", "", |call| {
        let data: serde_json::Value = serde_json::from_str(&to_json(call, None, false)?).map_err(error)?;
        toml::to_string(&data).map(Value::from).map_err(error)
    }),
    ("b64encode", "", |call| match call.value.downcast_object_ref::<Binary>() {
        Some(binary) => Ok(STANDARD.encode(&binary.bytes.0).into()),
        None => Ok(STANDARD.encode(call.subject()?).into()),
    }),
    ("b64decode", "", |call| {
        let bytes = STANDARD.decode(call.subject()?.replace(char::is_whitespace, "")).map_err(error)?;
        String::from_utf8(bytes)
            .map(Value::from)
            .map_err(|_| error("the result is no UTF-8; commit it as a plain file"))
    }),
    ("hash", "hashtype", |call| hash(call, &call.text_or("hashtype", "sha1")?)),
    ("checksum", "", |call| hash(call, "sha1")),
    ("sha1", "", |call| hash(call, "sha1")),
    ("md5", "", |call| hash(call, "md5")),
    ("to_uuid", "namespace", to_uuid),
];

fn hash(call: &Call<'_>, algorithm: &str) -> Result {
    let data = call.subject()?;
    Ok(Value::from(match algorithm {
        "md5" => hex::encode(md5::Md5::digest(data)),
        "sha1" => hex::encode(sha1::Sha1::digest(data)),
        "sha224" => hex::encode(sha2::Sha224::digest(data)),
        "sha256" => hex::encode(sha2::Sha256::digest(data)),
        "sha384" => hex::encode(sha2::Sha384::digest(data)),
        "sha512" => hex::encode(sha2::Sha512::digest(data)),
        _ => return Err(error("the hashes are md5, sha1, sha224, sha256, sha384 and sha512")),
    }))
}

/// A UUID of version 5, by default in Ansible's namespace.
fn to_uuid(call: &Call<'_>) -> Result {
    let namespace = call.text_or("namespace", "361E6D51-FAEC-444A-9079-341386DA8E2E")?.replace('-', "");
    let mut bytes = sha1::Sha1::digest([hex::decode(namespace).map_err(error)?, call.subject()?.into_bytes()].concat());
    bytes[6] = bytes[6] & 0x0f | 0x50;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Ok([0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex::encode(&bytes[part])).join("-").into())
}

fn to_yaml(call: &Call<'_>, indent: i64, is_flow: Option<bool>) -> Result {
    let style = yaml::Style {
        indent: call.integer_or("indent", indent)?.try_into().map_err(error)?,
        width: call.integer_or("width", 80)?.try_into().map_err(error)?,
        is_sorted: call.flag_or("sort_keys", true),
        is_flow: call.get("default_flow_style").map(Value::is_true).or(is_flow),
        has_start: call.flag("explicit_start"),
        has_end: call.flag("explicit_end"),
        marks_unsafe: false,
    };
    style.write(call.value).map(Value::from)
}

fn to_json(call: &Call<'_>, indent: Option<usize>, is_sorted: bool) -> Result<String> {
    let indent = if call.get("indent").is_some() { Some(call.count_or("indent", 0)?) } else { indent };
    let (comma, colon) = match call.get("separators") {
        Some(both) => (text(&both.get_item_by_index(0)?)?, text(&both.get_item_by_index(1)?)?),
        None => (if indent.is_some() { "," } else { ", " }.to_owned(), ": ".to_owned()),
    };
    let (is_sorted, is_ascii) = (call.flag_or("sort_keys", is_sorted), call.flag_or("ensure_ascii", true));
    Json { indent, comma, colon, is_sorted, is_ascii }.write(call.value, 0)
}

/// The options of Python's `json.dumps`.
struct Json {
    indent: Option<usize>,
    comma: String,
    colon: String,
    is_sorted: bool,
    is_ascii: bool,
}

impl Json {
    fn write(&self, value: &Value, depth: usize) -> Result<String> {
        match defined(value)?.kind() {
            ValueKind::None => Ok("null".to_owned()),
            ValueKind::Bool | ValueKind::Number => Ok(repr(value)?.to_lowercase()),
            ValueKind::Seq | ValueKind::Iterable => {
                self.enclose(['[', ']'], items(value)?.iter().map(|item| self.write(item, depth + 1)), depth)
            }
            ValueKind::Map => {
                let all = if self.is_sorted {
                    sorted(pairs(value)?, false, |pair| Ok(pair.0.clone()))?
                } else {
                    pairs(value)?
                };
                let entry = |(key, entry): &(Value, Value)| {
                    let key = self.write(key, 0)?;
                    let key = if key.starts_with('"') { key } else { self.string(&key) };
                    Ok(key + &self.colon + &self.write(entry, depth + 1)?)
                };
                self.enclose(['{', '}'], all.iter().map(entry), depth)
            }
            _ => Ok(self.string(&text(value)?)),
        }
    }

    fn enclose(
        &self,
        [open, close]: [char; 2],
        parts: impl Iterator<Item = Result<String>>,
        depth: usize,
    ) -> Result<String> {
        let parts = parts.collect::<Result<Vec<_>>>()?;
        let indent = self.indent.filter(|_| !parts.is_empty());
        let line = |depth: usize| indent.map(|indent| format!("\n{}", " ".repeat(indent * depth))).unwrap_or_default();
        let inner = parts.join(&format!("{}{}", self.comma, line(depth + 1)));
        Ok(format!("{open}{}{inner}{}{close}", line(depth + 1), line(depth)))
    }

    fn string(&self, text: &str) -> String {
        let quoted = serde_json::Value::from(text).to_string();
        if !self.is_ascii || quoted.is_ascii() {
            return quoted;
        }
        let unit = |unit: u16| if unit < 0x7f { char::from(unit as u8).to_string() } else { format!("\\u{unit:04x}") };
        quoted.encode_utf16().map(unit).collect()
    }
}
