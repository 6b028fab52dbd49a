//! Names of references, and the map from references to objects.
//!
//! A [`RefName`] is always full (`refs/heads/main`) and is validated by git's rules once, when it is made.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Oid;
use crate::gix;

/// The references of a repository and the objects that they point to.
pub type RefMap = BTreeMap<RefName, Oid>;

/// The full name of a reference, like `refs/heads/main`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug)]
#[serde(try_from = "String", into = "String")]
#[debug("{self}")]
pub struct RefName(String);

/// A name that git would not accept for a reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("“{name}” is not a reference name: {reason}")]
pub struct RefNameError {
    /// The name as it was given, made printable.
    pub name: String,
    pub reason: RefNameProblem,
}

/// Why a name is not acceptable for a reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RefNameProblem {
    #[error("it must begin with refs/")]
    NotFull,
    #[error("longer than {MAX_LEN_BYTES} bytes")]
    TooLong,
    #[error("not UTF-8")]
    NotUtf8,
    /// It breaks a rule of git-check-ref-format(1); with gix's explanation.
    #[error("{0}")]
    Malformed(String),
}

/// Longer names fail on most file systems once git unpacks them.
const MAX_LEN_BYTES: usize = 240;

impl RefName {
    pub fn main() -> Self {
        RefName("refs/heads/main".into())
    }

    /// `refs/heads/<name>`.
    pub fn branch(name: &str) -> Result<Self, RefNameError> {
        RefName::try_from(format!("refs/heads/{name}"))
    }

    /// `refs/tags/<name>`.
    pub fn tag(name: &str) -> Result<Self, RefNameError> {
        RefName::try_from(format!("refs/tags/{name}"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name without `refs/heads/` or `refs/tags/`, for display.
    pub fn short(&self) -> &str {
        ["refs/heads/", "refs/tags/", "refs/"].iter().find_map(|prefix| self.0.strip_prefix(prefix)).unwrap_or(&self.0)
    }

    pub fn is_branch(&self) -> bool {
        self.0.starts_with("refs/heads/")
    }
}

fn check(name: &str) -> Result<(), RefNameProblem> {
    if !name.starts_with("refs/") {
        return Err(RefNameProblem::NotFull);
    }
    if name.len() > MAX_LEN_BYTES {
        return Err(RefNameProblem::TooLong);
    }
    let valid = gix::validate::reference::name(name.into());
    valid.map(|_| ()).map_err(|err| RefNameProblem::Malformed(err.to_string()))
}

impl TryFrom<String> for RefName {
    type Error = RefNameError;

    fn try_from(name: String) -> Result<Self, RefNameError> {
        match check(&name) {
            Ok(()) => Ok(RefName(name)),
            Err(reason) => Err(RefNameError { name: name.escape_debug().take(300).collect(), reason }),
        }
    }
}

impl TryFrom<&str> for RefName {
    type Error = RefNameError;

    fn try_from(name: &str) -> Result<Self, RefNameError> {
        RefName::try_from(name.to_owned())
    }
}

impl TryFrom<&[u8]> for RefName {
    type Error = RefNameError;

    fn try_from(name: &[u8]) -> Result<Self, RefNameError> {
        match std::str::from_utf8(name) {
            Ok(text) => RefName::try_from(text),
            Err(_) => Err(RefNameError { name: name.escape_ascii().to_string(), reason: RefNameProblem::NotUtf8 }),
        }
    }
}

impl std::str::FromStr for RefName {
    type Err = RefNameError;

    fn from_str(name: &str) -> Result<Self, RefNameError> {
        RefName::try_from(name)
    }
}

impl From<RefName> for String {
    fn from(name: RefName) -> String {
        name.0
    }
}

impl Borrow<str> for RefName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for RefName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RefName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_accepted() {
        for name in ["refs/heads/main", "refs/tags/v1.0", "refs/heads/a/b-c", "refs/notes/x", "refs/heads/ü"] {
            assert!(RefName::try_from(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn invalid_names_are_refused() {
        let long = format!("refs/heads/{}", "x".repeat(300));
        for name in [
            "",
            "HEAD",
            "main",
            "refs/",
            "refs/heads/",
            "refs/heads/.x",
            "refs/heads/x.lock",
            "refs/heads/a..b",
            "refs/heads/a b",
            "refs/heads/a~1",
            "refs/heads/a\\b",
            "refs/heads/a\0",
            "refs/heads/a\n",
            "refs/heads//a",
            "/refs/heads/a",
            "refs/heads/@{",
            "refs/../x",
            long.as_str(),
        ] {
            assert!(RefName::try_from(name).is_err(), "{name}");
        }
        assert!(RefName::try_from(&b"refs/heads/\xff"[..]).is_err());
    }

    #[test]
    fn short_name_omits_the_namespace() {
        assert_eq!(RefName::main().short(), "main");
        assert!(RefName::main().is_branch());
        assert_eq!(RefName::tag("v1").map(|name| name.short().to_owned()), Ok("v1".into()));
    }
}
