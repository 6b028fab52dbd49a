//! The hash of a password as PostgreSQL stores it: `SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY` (RFC 5803).

use std::borrow::Cow;
use std::num::NonZeroU32;

use agent_machine::error::{Error, Result};
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD, Engine as _};

const PREFIX: &str = "SCRAM-SHA-256$";
/// The defaults of PostgreSQL.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");
const SALT_BYTES: usize = 16;
/// A role may store any hash of its own. This many iterations take seconds, and AWS-LC panics from 2³¹ on.
const MAX_ITERATIONS: u32 = 10_000_000;

/// Returns a hash with a new salt. It has no character that SQL has to quote.
pub(super) fn hash(password: &[u8]) -> Result<String> {
    let mut salt = [0; SALT_BYTES];
    getrandom::fill(&mut salt).map_err(|error| Error::Service(format!("cannot make a salt: {error}")))?;
    Ok(hash_with(password, &salt, ITERATIONS))
}

/// False for a hash of another method, such as MD5, or with too many iterations.
pub(super) fn is_hash_of(stored: &str, password: &[u8]) -> bool {
    parameters(stored).is_some_and(|(salt, iterations)| hash_with(password, &salt, iterations) == stored)
}

fn parameters(stored: &str) -> Option<(Vec<u8>, NonZeroU32)> {
    let (parameters, _) = stored.strip_prefix(PREFIX)?.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let iterations: NonZeroU32 = iterations.parse().ok()?;
    if iterations.get() > MAX_ITERATIONS {
        return None;
    }
    Some((BASE64_STANDARD.decode(salt).ok()?, iterations))
}

fn hash_with(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> String {
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, &normalized(password), &mut salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let client_key = hmac::sign(&key, b"Client Key");
    let stored_key = BASE64_STANDARD.encode(digest::digest(&digest::SHA256, client_key.as_ref()));
    let server_key = BASE64_STANDARD.encode(hmac::sign(&key, b"Server Key"));
    format!("{PREFIX}{iterations}:{}${stored_key}:{server_key}", BASE64_STANDARD.encode(salt))
}

/// Like PostgreSQL's clients, it keeps a password that SASLprep refuses as it is.
fn normalized(password: &[u8]) -> Vec<u8> {
    let prepared = str::from_utf8(password).ok().and_then(|text| stringprep::saslprep(text).ok());
    prepared.map(Cow::into_owned).map_or_else(|| password.to_vec(), String::into_bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The password and the salt of RFC 7677.
    const PENCIL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:\
                          wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn scram_hash_matches_only_its_password() {
        assert!(is_hash_of(PENCIL, b"pencil"));
        assert!(is_hash_of(PENCIL, "pen\u{ad}cil".as_bytes()));
        assert!(!is_hash_of(PENCIL, b"pencil\n"));
        assert!(!is_hash_of("md50123456789abcdef0123456789abcdef", b"pencil"));
        assert!(is_hash_of(&hash(b"\xff").unwrap(), b"\xff"));
    }

    #[test]
    fn hash_with_too_many_iterations_matches_nothing() {
        assert!(!is_hash_of(&PENCIL.replace("$4096:", "$4294967295:"), b"pencil"));
    }
}
