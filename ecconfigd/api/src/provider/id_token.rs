//! The checks of an ID token (OpenID Connect Core 1.0, 3.1.3.7). They read no clock and make no request.
//!
//! Only a public key of the provider's own list verifies a token. Keys and URLs in the token's header are ignored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse, RSAKeyParameters};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Claims, excerpt};

/// How far the provider's clock may differ from this server's.
const CLOCK_SKEW_S: f64 = 60.0;
/// The bound of the standard.
const MAX_SUBJECT_BYTES: usize = 255;
/// More than a provider has during a change of keys. It bounds the time that one token takes.
const MAX_TRIED_KEYS: usize = 8;

/// The provider's keys. Those of an unknown kind are skipped.
#[derive(Deserialize)]
pub(super) struct KeySet {
    keys: Vec<Value>,
}

/// What a token has to say.
pub(super) struct Expected<'a> {
    pub(super) issuer: &'a str,
    pub(super) client_id: &'a str,
    pub(super) nonce: &'a str,
    pub(super) now_s: u64,
}

/// A token that has passed all checks.
pub(super) struct IdToken {
    pub(super) subject: String,
    pub(super) claims: Claims,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("it is no signed JSON Web Token")]
    Malformed,
    #[error("its algorithm {0:?} is not RS256, RS384, RS512, PS256, PS384, PS512, ES256 or ES384")]
    Algorithm(String),
    #[error("its header has a critical extension")]
    Critical,
    #[error("the provider lists no key for it")]
    UnknownKey,
    #[error("its signature is wrong")]
    Signature,
    #[error("it has no valid claim {0}")]
    Missing(&'static str),
    #[error("it is of another issuer")]
    Issuer,
    #[error("its audience is another client")]
    Audience,
    #[error("it was issued to another client")]
    AuthorizedParty,
    #[error("its nonce is that of another login")]
    Nonce,
    #[error("it has expired by this server's clock")]
    Expired,
    #[error("it is not valid yet by this server's clock")]
    NotYet,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

pub(super) fn verify(token: &str, keys: &KeySet, expected: &Expected<'_>) -> Result<IdToken, TokenError> {
    let claims = signed_claims(token, keys)?;
    if text(&claims, "iss")? != expected.issuer {
        return Err(TokenError::Issuer);
    }
    check_audience(&claims, expected.client_id)?;
    if text(&claims, "nonce")? != expected.nonce {
        return Err(TokenError::Nonce);
    }
    check_times(&claims, expected.now_s as f64)?;
    let subject = text(&claims, "sub")?.to_owned();
    if subject.is_empty() || subject.len() > MAX_SUBJECT_BYTES || subject.contains(char::is_control) {
        return Err(TokenError::Missing("sub"));
    }
    Ok(IdToken { subject, claims })
}

fn signed_claims(token: &str, keys: &KeySet) -> Result<Claims, TokenError> {
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let header: Header = decode(header)?;
    let algorithm = asymmetric(&header.alg).ok_or_else(|| TokenError::Algorithm(excerpt(&header.alg)))?;
    if header.crit.is_some() {
        return Err(TokenError::Critical);
    }
    let fitting = keys.keys.iter().filter_map(|key| public_key(key, header.kid.as_deref(), algorithm));
    let fitting: Vec<DecodingKey> = fitting.take(MAX_TRIED_KEYS).collect();
    if fitting.is_empty() {
        return Err(TokenError::UnknownKey);
    }
    for key in &fitting {
        let is_signer = jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, algorithm);
        if is_signer.map_err(|_| TokenError::Malformed)? {
            return decode(claims);
        }
    }
    Err(TokenError::Signature)
}

fn asymmetric(name: &str) -> Option<Algorithm> {
    use Algorithm::{ES256, ES384, PS256, PS384, PS512, RS256, RS384, RS512};
    name.parse().ok().filter(|algorithm| [RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384].contains(algorithm))
}

/// Returns a listed key if it is meant for a token with this key id and algorithm.
fn public_key(listed: &Value, id: Option<&str>, algorithm: Algorithm) -> Option<DecodingKey> {
    let key: Jwk = serde_json::from_value(listed.clone()).ok()?;
    let has_id = id.is_none() || key.common.key_id.as_deref() == id;
    let is_for_signatures = matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature));
    let has_algorithm = key.common.key_algorithm.is_none_or(|named| named == algorithm.into());
    if !(has_id && is_for_signatures && has_algorithm) {
        return None;
    }
    match (&key.algorithm, algorithm.family()) {
        (AlgorithmParameters::EllipticCurve(_), AlgorithmFamily::Ec) => DecodingKey::from_jwk(&key).ok(),
        (AlgorithmParameters::RSA(numbers), AlgorithmFamily::Rsa) => rsa_key(numbers),
        _ => None,
    }
}

/// Some providers put a zero byte before the modulus (RFC 7518, 6.3.1.1), with which the library verifies nothing.
fn rsa_key(numbers: &RSAKeyParameters) -> Option<DecodingKey> {
    let number = |text: &str| -> Option<Vec<u8>> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
    };
    Some(DecodingKey::from_rsa_raw_components(&number(&numbers.n)?, &number(&numbers.e)?))
}

/// A token for several clients has to say that it was issued to this one.
fn check_audience(claims: &Claims, client_id: &str) -> Result<(), TokenError> {
    let audience = match claims.get("aud").ok_or(TokenError::Missing("aud"))? {
        Value::Array(clients) => clients.as_slice(),
        client => std::slice::from_ref(client),
    };
    if !audience.iter().any(|client| client.as_str() == Some(client_id)) {
        return Err(TokenError::Audience);
    }
    let needs_party = audience.len() > 1 || claims.contains_key("azp");
    if needs_party && text(claims, "azp")? != client_id {
        return Err(TokenError::AuthorizedParty);
    }
    Ok(())
}

fn check_times(claims: &Claims, now_s: f64) -> Result<(), TokenError> {
    if seconds(claims, "exp")? <= now_s - CLOCK_SKEW_S {
        return Err(TokenError::Expired);
    }
    let mut begins_s = seconds(claims, "iat")?;
    if claims.contains_key("nbf") {
        begins_s = begins_s.max(seconds(claims, "nbf")?);
    }
    if begins_s > now_s + CLOCK_SKEW_S {
        return Err(TokenError::NotYet);
    }
    Ok(())
}

fn text<'a>(claims: &'a Claims, name: &'static str) -> Result<&'a str, TokenError> {
    claims.get(name).and_then(Value::as_str).ok_or(TokenError::Missing(name))
}

fn seconds(claims: &Claims, name: &'static str) -> Result<f64, TokenError> {
    claims.get(name).and_then(Value::as_f64).ok_or(TokenError::Missing(name))
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T, TokenError> {
    let bytes = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Malformed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::assert_matches;

    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::{KeyPair, KeySize, PublicKeyComponents};
    use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_SHA256};
    use serde_json::json;

    use super::*;

    #[test]
    fn rsa_modulus_may_begin_with_zero() {
        let key = KeyPair::generate(KeySize::Rsa2048).unwrap();
        let signed = [r#"{"alg":"RS256"}"#, r#"{"sub":"ann"}"#].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let mut signature = vec![0; key.public_modulus_len()];
        key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature).unwrap();
        let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(&signature));
        signature[9] ^= 1;
        let forged = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(&signature));

        let public = PublicKeyComponents::<Vec<u8>>::from(key.public_key());
        for modulus in [public.n.clone(), [&[0], &public.n[..]].concat()] {
            let keys =
                KeySet { keys: vec![json!({ "kty": "RSA", "n": URL_SAFE_NO_PAD.encode(modulus), "e": "AQAB" })] };
            assert_eq!(signed_claims(&token, &keys).unwrap()["sub"], "ann");
            assert_matches!(signed_claims(&forged, &keys), Err(TokenError::Signature));
        }
    }
}
