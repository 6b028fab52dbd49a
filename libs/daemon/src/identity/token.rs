//! The one-time token for joining or enrolling a node: an id for looking it up, a secret, and the fingerprint
//! of the CA to trust.
//!
//! The text form is `ecjoin_` followed by the unpadded base64url of the bytes below, which needs no quoting
//! in shells and is selected by a double click.
//!
//! ```text
//! offset  length  content
//!      0       1  version: 1, or 2 with an appendix
//!      1       8  id, random
//!      9      20  secret, random
//!     29      32  SHA-256 of the CA certificate's DER
//!     61       n  the appendix of an invitation, in UTF-8; servers get the token without it
//!   61+n       4  first bytes of the SHA-256 of all bytes before: detects truncated and mistyped tokens
//! ```
//! A server stores the id and the secret's SHA-256, never the secret. For a token that is bound to a node's name
//! the hash includes the name. So the stored record is the same as for any other token, and a server of a
//! version that does not know such tokens refuses them instead of ignoring the name. The same holds for a token
//! that admits only a client.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::ca::random;
use super::{Fingerprint, IdentityError};

pub(crate) const PREFIX: &str = "ecjoin_";
const VERSION: u8 = 1;
const VERSION_WITH_APPENDIX: u8 = 2;
const BODY_BYTES: usize = 61;
const CHECK_BYTES: usize = 4;

/// A join token. `Debug` shows only the id and the fingerprint; [`JoinToken::expose`] returns the text.
#[derive(Clone)]
pub struct JoinToken {
    id: [u8; 8],
    secret: TokenSecret,
    ca: Fingerprint,
}

/// The secret of a token, which `Debug` does not show.
#[derive(Clone, derive_more::Debug)]
#[debug("TokenSecret(…)")]
pub struct TokenSecret(Zeroizing<[u8; 20]>);

/// What a token is restricted to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenScope<'a> {
    /// The only name that it admits.
    pub node: Option<&'a str>,
    /// It admits no server.
    pub client_only: bool,
}

impl TokenSecret {
    /// The hash of a token with this scope. No name has a zero byte, so no name can stand in for the mark of clients.
    pub fn sha256_in(&self, scope: TokenScope<'_>) -> [u8; 32] {
        let mark = if scope.client_only { "\0client" } else { "" };
        self.sha256_for(&format!("{}{mark}", scope.node.unwrap_or_default()))
    }

    /// The hash that the server stores. It needs no salt or key stretching, because the secret has 160 random
    /// bits.
    pub fn sha256(&self) -> [u8; 32] {
        Sha256::digest(self.0.as_slice()).into()
    }

    /// The hash of a token that is valid for one node only. The secret's fixed length separates it from the
    /// name.
    pub fn sha256_for(&self, node: &str) -> [u8; 32] {
        Sha256::new().chain_update(self.0.as_slice()).chain_update(node).finalize().into()
    }
}

impl JoinToken {
    /// Generates a token for the cluster whose CA has this fingerprint.
    pub fn generate(ca: Fingerprint) -> Self {
        Self { id: random(), secret: TokenSecret(Zeroizing::new(random())), ca }
    }

    /// The public id in hex, by which the server finds the token; it may be logged.
    pub fn id(&self) -> String {
        hex::encode(self.id)
    }

    pub fn secret(&self) -> &TokenSecret {
        &self.secret
    }

    /// Whether `node` may use the token whose stored hash this is: any node, or the one that it is bound to.
    pub fn is_valid_for(&self, node: &str, stored_sha256: &[u8; 32]) -> bool {
        equal(&self.secret.sha256(), stored_sha256) | equal(&self.secret.sha256_for(node), stored_sha256)
    }

    /// The scope of the token whose stored hash this is; `None` if `node` may not use it at all.
    pub fn scope_for<'a>(&self, node: &'a str, stored_sha256: &[u8; 32]) -> Option<TokenScope<'a>> {
        let scopes = [(None, true), (Some(node), true), (None, false), (Some(node), false)];
        let scopes = scopes.map(|(node, client_only)| TokenScope { node, client_only });
        scopes.into_iter().find(|scope| equal(&self.secret.sha256_in(*scope), stored_sha256))
    }

    /// The fingerprint of the CA to which the server's certificate must chain.
    pub fn ca_fingerprint(&self) -> Fingerprint {
        self.ca
    }

    /// The text form, which includes the secret: to be shown once, to the user who requested the token.
    pub fn expose(&self) -> Zeroizing<String> {
        self.expose_with_appendix("")
    }

    pub(crate) fn expose_with_appendix(&self, appendix: &str) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(BODY_BYTES + appendix.len() + CHECK_BYTES));
        bytes.push(if appendix.is_empty() { VERSION } else { VERSION_WITH_APPENDIX });
        bytes.extend_from_slice(&self.id);
        bytes.extend_from_slice(self.secret.0.as_slice());
        bytes.extend_from_slice(&self.ca.0);
        bytes.extend_from_slice(appendix.as_bytes());
        let check = checksum(&bytes);
        bytes.extend_from_slice(&check);
        Zeroizing::new(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes.as_slice())))
    }

    pub(crate) fn parse_with_appendix(text: &str) -> Result<(Self, String), IdentityError> {
        let body = text.trim().strip_prefix(PREFIX).ok_or(IdentityError::Token("it does not begin with ecjoin_"))?;
        let damaged = || IdentityError::Token("it is truncated or mistyped");
        let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(body).map_err(|_| damaged())?);
        let (bytes, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or_else(damaged)?;
        if bytes.len() < BODY_BYTES || *check != checksum(bytes) {
            return Err(damaged());
        }
        if !matches!(bytes[0], VERSION | VERSION_WITH_APPENDIX) {
            return Err(IdentityError::Token("it was created by a newer version of eccluster"));
        }
        let (mut id, mut secret, mut ca) = ([0; 8], Zeroizing::new([0; 20]), [0; 32]);
        id.copy_from_slice(&bytes[1..9]);
        secret.copy_from_slice(&bytes[9..29]);
        ca.copy_from_slice(&bytes[29..BODY_BYTES]);
        let appendix = String::from_utf8(bytes[BODY_BYTES..].to_vec()).map_err(|_| damaged())?;
        Ok((Self { id, secret: TokenSecret(secret), ca: Fingerprint(ca) }, appendix))
    }
}

impl FromStr for JoinToken {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::parse_with_appendix(text).map(|(token, _)| token)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id()).field("ca", &self.ca).finish_non_exhaustive()
    }
}

/// Compares two hashes without an early exit, so that the duration does not depend on the position of the first
/// difference.
fn equal(a: &[u8; 32], b: &[u8; 32]) -> bool {
    a.iter().zip(b).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
}

fn checksum(bytes: &[u8]) -> [u8; CHECK_BYTES] {
    let digest = Sha256::digest(bytes);
    [digest[0], digest[1], digest[2], digest[3]]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn token() -> JoinToken {
        JoinToken::generate(Fingerprint([7; 32]))
    }

    #[test]
    fn text_round_trips_and_needs_no_quoting() {
        let token = token();
        let text = token.expose();
        assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'), "{}", *text);
        let back: JoinToken = format!("  {}\n", *text).parse().unwrap();
        assert_eq!((back.id(), back.ca_fingerprint()), (token.id(), token.ca_fingerprint()));
        assert!(back.is_valid_for("n1", &token.secret().sha256()));
        assert!(!back.is_valid_for("n1", &self::token().secret().sha256()));
    }

    #[test]
    fn bound_token_is_valid_for_one_node() {
        let token = token();
        let stored = token.secret().sha256_for("web1");
        assert!(token.is_valid_for("web1", &stored));
        assert!(!token.is_valid_for("web2", &stored) && !token.is_valid_for("", &stored));
        assert_ne!(stored, token.secret().sha256(), "a server that ignores names refuses the token");
    }

    #[test]
    fn changed_or_truncated_token_is_refused() {
        let text = token().expose().to_string();
        for position in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[position] = if damaged[position] == b'A' { b'B' } else { b'A' };
            let damaged = String::from_utf8(damaged).unwrap();
            assert!(damaged.parse::<JoinToken>().is_err(), "change at {position} was not detected");
            assert!(text[..position].parse::<JoinToken>().is_err(), "cut at {position} was not detected");
        }
    }

    #[test]
    fn debug_output_has_no_secret() {
        let token = token();
        let shown = format!("{token:?} {:?}", token.secret());
        assert!(shown.contains(&token.id()));
        assert!(!shown.contains(&hex::encode(token.secret.0.as_slice())));
        assert!(!shown.contains(token.expose().as_str()));
    }
}
