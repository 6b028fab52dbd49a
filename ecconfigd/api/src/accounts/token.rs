//! API tokens: `ect_<id>_<secret>`. Only a hash of the secret is stored.
//!
//! A plain SHA-256 is enough: unlike a password, 256 random bits cannot be guessed, so a slow hash would add
//! nothing.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq as _;

use super::password::Secret;

/// Prefix of every API token, so that secret scanners recognise a leaked one, and the server one in a
/// password field.
pub const PREFIX: &str = "ect_";
/// Live tokens per user. Stops a script that creates one per run and never revokes any.
pub(super) const MAX_PER_USER: usize = 500;

/// A new token with the parts that are stored.
#[derive(Debug)]
pub struct NewToken {
    /// The public part, by which the token is listed and revoked.
    pub id: String,
    /// The whole token: shown once, never stored.
    pub text: Secret,
    pub secret_sha256: [u8; 32],
}

/// Generates a token.
pub fn new() -> Result<NewToken, getrandom::Error> {
    let (mut id, mut secret) = ([0u8; 6], [0u8; 32]);
    getrandom::fill(&mut id)?;
    getrandom::fill(&mut secret)?;
    let (id, secret) = (hex::encode(id), URL_SAFE_NO_PAD.encode(secret));
    let text = Secret::new(format!("{PREFIX}{id}_{secret}"));
    Ok(NewToken { id, text, secret_sha256: sha256(&secret) })
}

/// Splits a token into its id and its secret; `None` for text that does not have the form of a token.
pub fn split(text: &str) -> Option<(&str, &str)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    (id.len() == 12 && secret.len() == 43).then_some((id, secret))
}

/// Whether this is the id of an API token. Those of sessions begin with another letter.
pub(crate) fn is_id(id: &str) -> bool {
    id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Compares the secret with the stored hash in constant time.
pub fn matches(secret: &str, stored: &[u8; 32]) -> bool {
    sha256(secret).ct_eq(stored).into()
}

fn sha256(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn token_matches_only_its_own_secret() {
        let (one, two) = (new().unwrap(), new().unwrap());
        let (id, secret) = split(one.text.expose()).unwrap();
        assert_eq!(id, one.id);
        assert!(matches(secret, &one.secret_sha256));
        assert!(!matches(secret, &two.secret_sha256));
        for bad in ["", "ect_", "ect_0123456789ab", "ect_0123456789ab_short", "a password with_underscores"] {
            assert_eq!(split(bad), None, "{bad:?}");
        }
    }
}
