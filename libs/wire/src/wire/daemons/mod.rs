//! The answers of the daemons to their commands. A daemon, its command line, the console and the alerts share these
//! types, so that they cannot drift apart.
//!
//! Invariants: the names and the order of the fields are the output of `--json`. A reader may be older or newer than
//! the daemon, so missing fields get their defaults, and unknown fields and values are no error. A field of the type
//! `Option<Option<T>>` is missing in some answers (`None`) and null in others (`Some(None)`).
//!
//! Readers decide by codes and flags, never by the wording of a text.

pub mod cidr;
pub mod duravip;
pub mod logd;

use serde::{Deserialize, Deserializer};

/// Reads a field that is present, so that null becomes `Some(None)`.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests;
