//! The key `blocked.never`, which mixes networks and names.
//!
//! The released type of [`RawBlocked::never`] holds only networks. So the table is read as [`WrittenBlocked`], and the key
//! is then split.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{AddressBlock, RawBlocked};
use crate::Effective;
use crate::location::{KeyPath, Location};
use crate::schema::values::{ValueError, string_value};
use crate::tree::{Table, Value};
use cluster_api::names::item_name_error;

/// The name of all private networks.
pub(super) const PRIVATE: &str = "private";

/// Returns the lists that `blocked.never` names, and where it does. Compiles none of the document's patterns.
#[doc(hidden)]
pub fn never_lists(document: &Effective) -> Vec<(&str, Location)> {
    let mut names = never_names(document.root());
    names.retain(|(name, _)| *name != PRIVATE);
    names
}

pub(in crate::schema) fn never_names(root: &Table) -> Vec<(&str, Location)> {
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

enum Element {
    Block(AddressBlock),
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

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenBlocked {
    never: Option<Vec<Element>>,
    max_blocks: Option<u32>,
    max_watched: Option<u32>,
    nftables: Option<String>,
    firewall: Option<bool>,
    ports: Option<Vec<u16>>,
    drop_open: Option<bool>,
    drop_forwarded: Option<bool>,
}

impl From<WrittenBlocked> for RawBlocked {
    fn from(written: WrittenBlocked) -> Self {
        let has_never = written.never.is_some();
        let mut blocks = Vec::new();
        let mut never_names = Vec::new();
        for element in written.never.into_iter().flatten() {
            match element {
                Element::Block(block) => blocks.push(block),
                Element::Name(name) => never_names.push(name),
            }
        }
        Self {
            never: has_never.then_some(blocks),
            never_names,
            max_blocks: written.max_blocks,
            max_watched: written.max_watched,
            nftables: written.nftables,
            firewall: written.firewall,
            ports: written.ports,
            drop_open: written.drop_open,
            drop_forwarded: written.drop_forwarded,
        }
    }
}

impl From<RawBlocked> for WrittenBlocked {
    fn from(raw: RawBlocked) -> Self {
        let has_never = raw.never.is_some() || !raw.never_names.is_empty();
        let blocks = raw.never.into_iter().flatten().map(Element::Block);
        let names = raw.never_names.into_iter().map(Element::Name);
        Self {
            never: has_never.then(|| blocks.chain(names).collect()),
            max_blocks: raw.max_blocks,
            max_watched: raw.max_watched,
            nftables: raw.nftables,
            firewall: raw.firewall,
            ports: raw.ports,
            drop_open: raw.drop_open,
            drop_forwarded: raw.drop_forwarded,
        }
    }
}
