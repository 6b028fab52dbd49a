//! Names of repositories and nodes, validated when they are parsed: safe as a path component, a URL segment
//! and a table key.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A name becomes a directory, a certificate's subject and a label as in DNS, which has this limit.
const MAX_NAME_BYTES: usize = 63;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a name: one word of a-z, 0-9, '-' and '_', starting with a letter or digit, at most 63 characters"
)]
pub struct BadName(pub String);

/// `others` are allowed beside letters and digits, and not in front.
fn check(text: &str, others: &[u8]) -> Result<(), BadName> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let first = text.bytes().next().is_some_and(is_plain);
    let rest = text.bytes().all(|byte| is_plain(byte) || others.contains(&byte));
    if first && rest && text.len() <= MAX_NAME_BYTES { Ok(()) } else { Err(BadName(text.chars().take(80).collect())) }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $others:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = BadName;
            fn from_str(text: &str) -> Result<Self, BadName> {
                check(text, $others).map(|()| Self(text.to_owned()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = BadName;
            fn try_from(text: String) -> Result<Self, BadName> {
                check(&text, $others).map(|()| Self(text))
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(
    /// The name of a repository: `global`, or that of a subcluster.
    RepoName,
    b"-_"
);
name!(
    /// The name of a node, which may be a host name with its domain.
    NodeName,
    b"-_."
);

impl RepoName {
    /// The repository that is mounted in every working copy.
    pub fn global() -> Self {
        Self("global".into())
    }

    pub fn is_global(&self) -> bool {
        self.0 == "global"
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_safe_names_parse() {
        for good in ["default", "n1", "east-1", "a_b", "0"] {
            assert_eq!(good.parse::<RepoName>().unwrap().as_str(), good);
        }
        for bad in ["", "-a", "_a", "A", "a.b", "a/b", "..", "a b", "é", &"a".repeat(64)] {
            assert!(bad.parse::<RepoName>().is_err(), "{bad:?}");
        }
        assert_eq!("web4.example.com".parse::<NodeName>().unwrap().as_str(), "web4.example.com");
        for bad in ["..", ".git", "a/b", "-a", "A.b"] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad:?}");
        }
        assert!(serde_json::from_str::<NodeName>("\"..\"").is_err());
    }
}
