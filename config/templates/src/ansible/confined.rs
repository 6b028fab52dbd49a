//! What the strings of a `services.toml` may see, also through a variable.
//!
//! A hidden name is an error and not undefined, so that no `default` takes its place unnoticed.

use minijinja::{Error, Value};

use super::python::error;

const NODE_KEYS: [&str; 2] = ["name", "groups"];
const FACTS: [&str; 6] = [
    "architecture",
    "distribution",
    "distribution_version",
    "distribution_major_version",
    "distribution_release",
    "os_family",
];

pub(super) const NO_SECRET: &str =
    "services.toml cannot contain a secret; install it as a file, or name it in a key `secret`";

/// Returns the visible part of the variable `node`.
pub(super) fn node(whole: &Value) -> Value {
    only(whole, &NODE_KEYS)
}

/// Returns the visible facts.
pub(super) fn facts(all: &Value) -> Value {
    only(all, &FACTS)
}

pub(super) fn is_hidden_fact(name: &str) -> bool {
    !FACTS.contains(&name) && crate::facts::is_known(name)
}

pub(super) fn hidden_fact(name: &str) -> Error {
    error(format!("services.toml cannot use the fact {name}, only the architecture and the distribution"))
}

/// The error for a name that shows other nodes.
pub(super) fn other_nodes(name: &str) -> Error {
    error(format!("services.toml cannot use {name}, which is about other nodes"))
}

fn only(table: &Value, keys: &[&'static str]) -> Value {
    let entries = keys.iter().filter_map(|key| Some((*key, table.get_attr(key).ok()?)));
    Value::from_pairs(entries.filter(|(_, value)| !value.is_undefined()))
}
