//! The key `blocked.never`, which mixes networks and names.

use std::fmt;
use std::str::FromStr;

use super::AddressBlock;
use crate::Effective;
use crate::location::{KeyPath, Location};
use crate::schema::values::{ValueError, string_value};
use crate::tree::{Table, Value};
use ec_wire::names::item_name_error;

/// The name of all private networks.
pub(super) const PRIVATE: &str = "private";

/// Returns the lists that `blocked.never` names, and where it does. Compiles none of the document's patterns.
pub fn never_lists(document: &Effective) -> Vec<(&str, Location)> {
    let mut names = never_names(document.root());
    names.retain(|(name, _)| *name != PRIVATE);
    names
}

fn never_names(root: &Table) -> Vec<(&str, Location)> {
    let never = root.get(&KeyPath::keys(["blocked", "never"])).map(|item| &item.value);
    let Some(Value::Array(items)) = never else { return Vec::new() };
    let mut names = Vec::new();
    for item in items {
        if let Value::String(text) = &item.value
            && is_name(text)
        {
            names.push((text.as_str(), item.value_location()));
        }
    }
    names
}

/// A mistyped address is no name, because it begins with a digit or has a colon.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic()) && item_name_error(text).is_none()
}

/// An element of `never`.
#[derive(Debug, Clone, PartialEq)]
pub enum Element {
    Block(AddressBlock),
    /// `private`, or the name of a list.
    Name(String),
}

impl FromStr for Element {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if is_name(text) { Ok(Self::Name(text.to_owned())) } else { text.parse().map(Self::Block) }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Block(block) => block.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

string_value!(Element, "a network such as \"192.0.2.0/24\", \"private\", or the name of a list");
