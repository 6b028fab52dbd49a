//! What a backup is encrypted to, and what opens it: keys of age, or a passphrase.
#![expect(deprecated, reason = "users have X25519 keys, and release 0.6.0 restores with no others")]

use std::path::Path;

use age::scrypt;
use age::secrecy::{ExposeSecret as _, SecretString};
use age::x25519::{Identity, Recipient};
use config_documents::schema::ecconfigd::backup_recipient;
use zeroize::Zeroizing;

use crate::os::files::{self, FileError};

/// The work for trying a passphrase: that of the program age. Its 2^18 rounds take 256 MiB and about a second.
const WORK_FACTOR: u8 = 18;
/// Files of other programs may need more; 2^20 rounds take 1 GiB.
const MAX_WORK_FACTOR: u8 = 20;
/// A file of keys has a few lines.
const KEY_FILE_LIMIT_BYTES: u64 = 1 << 20;

/// What a backup is encrypted to.
#[derive(Clone)]
pub enum Encryption {
    /// Any of these keys opens it. The server that writes it cannot.
    Recipients(Vec<Recipient>),
    Passphrase(Zeroizing<String>),
}

/// What opens a backup.
#[derive(Clone)]
pub enum Decryption {
    Keys(Vec<Identity>),
    Passphrase(Zeroizing<String>),
}

/// A text or a file that is no key.
#[derive(Debug, thiserror::Error)]
pub enum BadKey {
    #[error("{0:?} is not a public key of age: one begins with age1")]
    Recipient(String),
    #[error("a private key was given in place of the public one, which begins with age1")]
    PrivateKey,
    /// Never shows the text: it may be a key with a typing mistake.
    #[error("{file}, line {line}: not a key of age: one begins with AGE-SECRET-KEY-1")]
    Key { file: String, line: usize },
    #[error("{0} has no key of age")]
    NoKey(String),
    #[error("the passphrase is empty")]
    EmptyPassphrase,
    #[error("a backup is encrypted to public keys or to a passphrase, not to both")]
    Both,
    #[error("a backup is always encrypted: it needs a public key or a passphrase")]
    Neither,
    #[error(transparent)]
    File(#[from] FileError),
}

impl Encryption {
    /// Encrypts to public keys of age, or to a passphrase.
    pub fn new(recipients: &[String], passphrase: Option<&str>) -> Result<Self, BadKey> {
        match (recipients, passphrase) {
            ([], None) => Err(BadKey::Neither),
            ([], Some("")) => Err(BadKey::EmptyPassphrase),
            ([], Some(passphrase)) => Ok(Self::Passphrase(Zeroizing::new(passphrase.to_owned()))),
            (_, Some(_)) => Err(BadKey::Both),
            (recipients, None) => {
                let is_private = |text: &str| text.to_ascii_uppercase().contains("AGE-SECRET-KEY");
                let parse = |text: &String| match backup_recipient(text) {
                    None if is_private(text) => Err(BadKey::PrivateKey),
                    parsed => parsed.ok_or_else(|| BadKey::Recipient(text.clone())),
                };
                recipients.iter().map(parse).collect::<Result<_, _>>().map(Self::Recipients)
            }
        }
    }

    pub(super) fn encryptor(&self) -> Result<age::Encryptor, age::EncryptError> {
        match self {
            Self::Recipients(recipients) => {
                age::Encryptor::with_recipients(recipients.iter().map(|recipient| recipient as &dyn age::Recipient))
            }
            Self::Passphrase(passphrase) => {
                let mut recipient = scrypt::Recipient::new(secret(passphrase));
                recipient.set_work_factor(WORK_FACTOR);
                age::Encryptor::with_recipients(std::iter::once(&recipient as &dyn age::Recipient))
            }
        }
    }
}

impl Decryption {
    pub fn passphrase(text: &str) -> Self {
        Self::Passphrase(Zeroizing::new(text.to_owned()))
    }

    /// Reads a file of keys as age-keygen and [`new_key`] write it: a key a line, and comments with `#`.
    pub fn from_key_file(path: &Path) -> Result<Self, BadKey> {
        let file = path.display().to_string();
        let text = files::read_limited(path, KEY_FILE_LIMIT_BYTES)?.map(Zeroizing::new);
        let text = text.ok_or_else(|| BadKey::NoKey(file.clone()))?;
        let mut text = Zeroizing::new(String::from_utf8_lossy(&text).into_owned());
        // A key is Bech32, so it may be written in small letters.
        text.make_ascii_uppercase();
        let mut keys = Vec::new();
        for (at, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            keys.push(line.parse::<Identity>().map_err(|_| BadKey::Key { file: file.clone(), line: at + 1 })?);
        }
        if keys.is_empty() { Err(BadKey::NoKey(file)) } else { Ok(Self::Keys(keys)) }
    }

    pub(super) fn identities(&self) -> Vec<Box<dyn age::Identity>> {
        match self {
            Self::Keys(keys) => keys.iter().map(|key| Box::new(key.clone()) as Box<dyn age::Identity>).collect(),
            Self::Passphrase(passphrase) => {
                let mut identity = scrypt::Identity::new(secret(passphrase));
                identity.set_max_work_factor(MAX_WORK_FACTOR);
                vec![Box::new(identity)]
            }
        }
    }
}

fn secret(text: &str) -> SecretString {
    SecretString::from(text.to_owned())
}

/// Generates a key: the content of its file, and the public key that backups are encrypted to.
pub fn new_key() -> (Zeroizing<String>, String) {
    let key = Identity::generate();
    let public = key.to_public().to_string();
    (Zeroizing::new(format!("# public key: {public}\n{}\n", key.to_string().expose_secret())), public)
}
