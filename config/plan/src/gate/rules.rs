//! `.gate.toml` at the root of a repository: files whose text the gate does not check, and what it does about
//! credentials.
//!
//! It is a file of the repository, so it has the same editors and the same history as the files that it
//! exempts. It never covers the documents of our own programs, nor anything
//! that protects nodes: sizes, names and links.

use globset::{GlobSet, GlobSetBuilder};
use serde::Deserialize;

use super::Files;
use crate::credentials::Kind;
use config_documents::decode::decode;
use config_documents::location::{Location, Position};
use config_documents::schema::values::PathGlob;
use config_documents::{Document, FilesError, Mistake, Mistakes};

/// Its path in a repository.
pub const FILE: &str = ".gate.toml";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    skip_syntax: Option<Vec<PathGlob>>,
    private_keys: Option<Policy>,
    allow_private_keys: Option<Vec<PathGlob>>,
    passwords: Option<Policy>,
    allow_passwords: Option<Vec<PathGlob>>,
}

/// What the gate does about a new credential.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Policy {
    Note,
    #[default]
    Refuse,
}

/// The parsed file.
#[derive(Debug, Default)]
pub(super) struct GateRules {
    skip_syntax: GlobSet,
    pub(super) private_keys: Policy,
    allow_private_keys: GlobSet,
    pub(super) passwords: Policy,
    allow_passwords: GlobSet,
}

impl GateRules {
    /// The rules of a tree. A file with mistakes has no effect; they are reported when it changes.
    pub(super) fn read(files: &dyn Files) -> Result<Self, FilesError> {
        let data = files.read(FILE)?;
        Ok(data.and_then(|data| Self::parse(&data).ok()).unwrap_or_default())
    }

    pub(super) fn parse(data: &[u8]) -> Result<Self, Mistakes> {
        let document = Document::parse(FILE, data)?;
        let anchor = Location { file: document.file.clone(), at: Position::START };
        let raw: Raw = decode(&document.root, &anchor)?;
        Ok(Self {
            skip_syntax: glob_set(raw.skip_syntax)?,
            private_keys: raw.private_keys.unwrap_or_default(),
            allow_private_keys: glob_set(raw.allow_private_keys)?,
            passwords: raw.passwords.unwrap_or_default(),
            allow_passwords: glob_set(raw.allow_passwords)?,
        })
    }

    /// Whether the text of a file is exempt from checks.
    pub(super) fn skips_syntax(&self, path: &str) -> bool {
        self.skip_syntax.is_match(path)
    }

    /// Whether such a credential is meant to be at this path.
    pub(super) fn allows(&self, kind: Kind, path: &str) -> bool {
        match kind {
            Kind::PrivateKey => self.allow_private_keys.is_match(path),
            Kind::Password(_) => self.allow_passwords.is_match(path),
            Kind::SecretInUnit => false,
        }
    }

    pub(super) fn policy(&self, kind: Kind) -> Policy {
        match kind {
            Kind::PrivateKey => self.private_keys,
            Kind::Password(_) => self.passwords,
            Kind::SecretInUnit => Policy::Refuse,
        }
    }
}

fn glob_set(patterns: Option<Vec<PathGlob>>) -> Result<GlobSet, Mistakes> {
    let mut globs = GlobSetBuilder::new();
    for pattern in patterns.iter().flatten() {
        globs.add(pattern.glob().clone());
    }
    globs.build().map_err(|error| Mistake::whole(FILE, error.to_string()).into())
}
