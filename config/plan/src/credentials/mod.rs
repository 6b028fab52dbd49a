//! Finds what a committed file must not have: private keys, passwords, tokens, and secrets in units.
//!
//! Invariants: the search takes linear time, and a [`Credential`] does not contain its value, so no message can quote it.
//!
//! Non-goal: compressed files, and passwords in binary ones.

mod advice;
mod assignments;
mod literals;
mod names;
mod passwords;
#[cfg(test)]
mod tests;
mod units;

use std::borrow::Cow;
use std::collections::HashSet;

use config_templates::EXTENSION;
use ec_wire::text::encoding::utf16_of;
use sha2::{Digest as _, Sha256};

pub(crate) use self::advice::{note, secret_in_unit};
pub use self::names::SecretNames;
pub use self::passwords::Form;
pub(crate) use self::units::{has_unit_name, is_unit};
use crate::private_keys;

/// Like git, the search takes a file for binary if so many of its first bytes have a zero.
const SNIFFED_BYTES: usize = 8000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    PrivateKey,
    Password(Form),
    /// The template of a unit calls `secret()`.
    SecretInUnit,
}

#[derive(Debug, Clone)]
pub struct Credential {
    pub line: u32,
    pub kind: Kind,
    /// The key of its setting, if it has one.
    key: String,
    fingerprint: Fingerprint,
}

/// Identifies a credential or a line of a template in all files, whatever their indentation, line ends and encoding are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Fingerprint([u8; 32]);

/// What a change brings, and the search of the history has not found so far.
#[derive(Default)]
pub struct Unseen(HashSet<Fingerprint>);

/// Returns the credentials in a file, by line.
pub fn find(path: &str, data: &[u8]) -> Vec<Credential> {
    let mut found = Vec::new();
    for (line, characters) in private_keys::all(data) {
        let fingerprint = Fingerprint::of("private key", &characters);
        found.push(Credential { line, kind: Kind::PrivateKey, key: String::new(), fingerprint });
    }
    if let Some(text) = text_of(data) {
        found.extend(passwords_in(path, &text));
        found.extend(secrets_in_unit(path, &text));
    }
    found.sort_by_key(|credential| credential.line);
    found
}

impl Unseen {
    pub fn insert(&mut self, credential: &Credential) {
        self.0.insert(credential.fingerprint);
    }

    /// Adds the lines of a file through which a template could print a secret.
    pub(crate) fn insert_expressions(&mut self, path: &str, data: &[u8]) {
        self.0.extend(expressions(path, data));
    }

    /// Removes what a committed file has.
    pub fn remove_those_in(&mut self, path: &str, data: &[u8]) {
        let credentials = find(path, data).into_iter().map(|credential| credential.fingerprint);
        for fingerprint in credentials.chain(expressions(path, data)) {
            self.0.remove(&fingerprint);
        }
    }

    pub fn contains(&self, credential: &Credential) -> bool {
        self.0.contains(&credential.fingerprint)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

impl Fingerprint {
    fn of(label: &str, value: &[u8]) -> Self {
        Self(Sha256::new().chain_update(label).chain_update([0]).chain_update(value).finalize().into())
    }
}

/// Returns `None` for a binary file. The marks of credentials are ASCII, so Latin-1 needs no decoder.
fn text_of(data: &[u8]) -> Option<Cow<'_, str>> {
    if let Some(encoding) = utf16_of(data) {
        return Some(encoding.decode_with_bom_removal(data).0);
    }
    let is_binary = data[..data.len().min(SNIFFED_BYTES)].contains(&0);
    (!is_binary).then(|| String::from_utf8_lossy(data.trim_prefix(b"\xef\xbb\xbf")))
}

fn passwords_in(path: &str, text: &str) -> Vec<Credential> {
    let mut passwords = passwords::find(path, text);
    passwords.sort_by_key(|password| password.offset);
    let mut lines = private_keys::LineCounter::default();
    let mut found = Vec::new();
    for password in passwords {
        found.push(Credential {
            line: lines.line_at(text.as_bytes(), password.offset),
            kind: Kind::Password(password.form),
            key: password.key.to_owned(),
            fingerprint: Fingerprint::of(password.key, password.value.as_bytes()),
        });
    }
    found
}

/// A secret that comes from a variable or from another file is found only when the template is rendered.
fn secrets_in_unit(path: &str, text: &str) -> Vec<Credential> {
    let mut found = Vec::new();
    if !path.ends_with(EXTENSION) || !is_unit(path, text) {
        return found;
    }
    for (line, content) in (1..).zip(text.lines().map(str::trim)) {
        if content.contains("{{") && content.contains("secret(") && !content.starts_with("{#") {
            let fingerprint = Fingerprint::of("secret in a unit", content.as_bytes());
            found.push(Credential { line, kind: Kind::SecretInUnit, key: String::new(), fingerprint });
        }
    }
    found
}

/// A line that was safe in another kind of file is new in a unit.
fn expressions(path: &str, data: &[u8]) -> Vec<Fingerprint> {
    let label = if has_unit_name(path) { "expression in a unit" } else { "expression" };
    let text = text_of(data).unwrap_or_default();
    let lines = text.lines().filter(|line| line.contains("{{") || line.contains("{%"));
    lines.map(|line| Fingerprint::of(label, line.trim().as_bytes())).collect()
}
