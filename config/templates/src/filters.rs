//! Filters that configuration files need beside Jinja's own: other formats, shells, network addresses. The
//! names are those of Ansible.

use minijinja::{Environment, Error, ErrorKind, Value};
use serde_json::Value as Json;

use super::addresses;
use ec_wire::text::shell_word;

pub(super) fn add(environment: &mut Environment<'_>) {
    environment.add_filter("to_json", |value: Value| Ok(json(value)?.to_string()));
    environment.add_filter("to_nice_json", |value: Value| {
        serde_json::to_string_pretty(&json(value)?).map_err(|error| failed("to_nice_json", &error))
    });
    environment.add_filter("to_toml", |value: Value| {
        toml::to_string(&json(value)?).map_err(|error| failed("to_toml", &error))
    });
    environment.add_filter("to_yaml", |value: Value| {
        let mut text = String::new();
        write_yaml(&mut text, &json(value)?, 0);
        Ok::<_, Error>(text)
    });
    environment.add_filter("quote", |value: Value| match json(value)? {
        Json::String(text) => Ok(shell_word(&text)),
        Json::Array(_) | Json::Object(_) => {
            Err(Error::new(ErrorKind::InvalidOperation, "quote: expected a single value, not a list or a table"))
        }
        other => Ok(shell_word(&other.to_string())),
    });
    addresses::add(environment);
}

fn failed(filter: &str, error: &dyn std::error::Error) -> Error {
    Error::new(ErrorKind::InvalidOperation, format!("{filter}: {error}"))
}

fn json(value: Value) -> Result<Json, Error> {
    if value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }
    serde_json::to_value(&value).map_err(|error| failed("the value has no such form", &error))
}

/// Writes block style. Every string is quoted as in JSON, which all versions of YAML read alike: `no`, `1e3`
/// and `0755` stay text.
fn write_yaml(out: &mut String, value: &Json, indent: usize) {
    let new_line = |out: &mut String| {
        if !out.is_empty() && !out.ends_with("- ") && !out.ends_with('\n') {
            out.push('\n');
        }
        if out.is_empty() || out.ends_with('\n') {
            out.extend(std::iter::repeat_n(' ', indent));
        }
    };
    match value {
        Json::Array(items) if !items.is_empty() => {
            for item in items {
                new_line(out);
                out.push_str("- ");
                write_yaml(out, item, indent + 2);
            }
        }
        Json::Object(entries) if !entries.is_empty() => {
            for (key, entry) in entries {
                new_line(out);
                out.push_str(&Json::from(key.as_str()).to_string());
                out.push(':');
                if !matches!(entry, Json::Array(items) if !items.is_empty())
                    && !matches!(entry, Json::Object(entries) if !entries.is_empty())
                {
                    out.push(' ');
                }
                write_yaml(out, entry, indent + 2);
            }
        }
        scalar => {
            out.push_str(&scalar.to_string());
            out.push('\n');
        }
    }
}
