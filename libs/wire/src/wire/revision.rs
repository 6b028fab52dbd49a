//! Revisions of repositories, and how users refer to them.

use std::fmt;
use std::str::FromStr;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Serialize};

/// The head of a repository's `main`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Head {
    /// The revision: the number of moves of `main`.
    pub revision: u64,
    /// The commit id in hex.
    pub commit: String,
}

/// A reference to a revision: `47`, `r47`, or a commit id of at least seven hex digits.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::From)]
pub enum RevisionSpec {
    /// A revision number.
    #[from]
    Number(u64),
    /// A commit id or an unambiguous prefix, in lower case.
    Commit(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither a revision (47, r47) nor a commit id of 7 to 40 hex digits")]
pub struct BadRevision(pub String);

impl RevisionSpec {
    /// Writes a number as `r47`, because a bare number may be taken for an abbreviated commit id.
    pub fn unambiguous(&self) -> String {
        match self {
            Self::Number(number) => format!("r{number}"),
            Self::Commit(id) => id.clone(),
        }
    }
}

impl FromStr for RevisionSpec {
    type Err = BadRevision;

    /// Text that has only digits is a revision number, unless it has the full length of a commit id, or
    /// begins with a zero and has the length of an abbreviated one.
    fn from_str(text: &str) -> Result<Self, BadRevision> {
        let bad = || BadRevision(text.chars().take(64).collect());
        let hex = text.len() <= 40 && !text.is_empty() && text.bytes().all(|b| b.is_ascii_hexdigit());
        if let Some(number) = text.strip_prefix('r') {
            return digits(number).map(Self::Number).ok_or_else(bad);
        }
        let abbreviated_id = text.len() >= 7 && text.starts_with('0');
        if text.len() != 40
            && !abbreviated_id
            && let Some(number) = digits(text)
        {
            return Ok(Self::Number(number));
        }
        if hex && text.len() >= 7 { Ok(Self::Commit(text.to_ascii_lowercase())) } else { Err(bad()) }
    }
}

/// Like `u64::from_str`, but refuses signs.
fn digits(text: &str) -> Option<u64> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok().filter(|number| *number <= MAX_NUMBER)
}

/// Many languages have no larger integers, and no repository will have more revisions.
const MAX_NUMBER: u64 = i64::MAX as u64;

impl fmt::Display for RevisionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Commit(id) => f.write_str(id),
        }
    }
}

impl Serialize for RevisionSpec {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Number(number) => serializer.serialize_u64(*number),
            Self::Commit(id) => serializer.serialize_str(id),
        }
    }
}

impl<'de> Deserialize<'de> for RevisionSpec {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrText;

        impl Visitor<'_> for NumberOrText {
            type Value = RevisionSpec;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a revision (47, \"r47\") or a commit id")
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<RevisionSpec, E> {
                if number > MAX_NUMBER {
                    return Err(E::invalid_value(Unexpected::Unsigned(number), &self));
                }
                Ok(RevisionSpec::Number(number))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<RevisionSpec, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(NumberOrText)
    }
}

#[cfg(feature = "schema")]
impl utoipa::PartialSchema for RevisionSpec {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::schema::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, Schema, Type};
        let number = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0)).maximum(Some(MAX_NUMBER));
        let text = ObjectBuilder::new().schema_type(Type::String).pattern(Some("^(r?[0-9]{1,18}|[0-9a-fA-F]{7,40})$"));
        let both = OneOfBuilder::new().item(number).item(text);
        Schema::OneOf(
            both.description(Some("A revision: 47, \"r47\", or a commit id of at least seven hex digits.")).build(),
        )
        .into()
    }
}

#[cfg(feature = "schema")]
impl utoipa::ToSchema for RevisionSpec {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_spec_parses_numbers_and_commit_ids() {
        assert_eq!("47".parse(), Ok(RevisionSpec::Number(47)));
        assert_eq!("r47".parse(), Ok(RevisionSpec::Number(47)));
        assert_eq!("12345678".parse(), Ok(RevisionSpec::Number(12_345_678)));
        assert_eq!("0123456".parse(), Ok(RevisionSpec::Commit("0123456".into())));
        assert_eq!("ABCDEF0".parse(), Ok(RevisionSpec::Commit("abcdef0".into())));
        let full = "1".repeat(40);
        assert_eq!(full.parse(), Ok(RevisionSpec::Commit(full.clone())));
        for bad in ["", "r", "rr1", "-1", "+1", "abc", "main", "r1x", &"a".repeat(41), "é"] {
            assert_eq!(bad.parse::<RevisionSpec>(), Err(BadRevision(bad.into())), "{bad:?}");
        }
    }
}
