//! The checks of an ID token (OpenID Connect Core 1.0, 3.1.3.7). They read no clock and make no request.
//!
//! Only a public key of the provider's own list verifies a token. Keys and URLs in the token's header are ignored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use biscuit::Empty;
use biscuit::jwa::{Algorithm, SignatureAlgorithm};
use biscuit::jwk::{AlgorithmParameters, JWK, PublicKeyUse};
use biscuit::jws::Secret;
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
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;
    let fitting = keys.keys.iter().filter_map(|key| public_key(key, header.kid.as_deref(), algorithm));
    let fitting: Vec<Secret> = fitting.take(MAX_TRIED_KEYS).collect();
    if fitting.is_empty() {
        return Err(TokenError::UnknownKey);
    }
    if !fitting.iter().any(|key| algorithm.verify(&signature, signed.as_bytes(), key).is_ok()) {
        return Err(TokenError::Signature);
    }
    decode(claims)
}

fn asymmetric(name: &str) -> Option<SignatureAlgorithm> {
    match name {
        "RS256" => Some(SignatureAlgorithm::RS256),
        "RS384" => Some(SignatureAlgorithm::RS384),
        "RS512" => Some(SignatureAlgorithm::RS512),
        "PS256" => Some(SignatureAlgorithm::PS256),
        "PS384" => Some(SignatureAlgorithm::PS384),
        "PS512" => Some(SignatureAlgorithm::PS512),
        "ES256" => Some(SignatureAlgorithm::ES256),
        "ES384" => Some(SignatureAlgorithm::ES384),
        _ => None,
    }
}

/// Returns a listed key if it is meant for a token with this key id and algorithm.
fn public_key(listed: &Value, id: Option<&str>, algorithm: SignatureAlgorithm) -> Option<Secret> {
    let key: JWK<Empty> = serde_json::from_value(listed.clone()).ok()?;
    let has_id = id.is_none() || key.common.key_id.as_deref() == id;
    let is_for_signatures = matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature));
    let has_algorithm = key.common.algorithm.is_none_or(|named| named == Algorithm::Signature(algorithm));
    if !(has_id && is_for_signatures && has_algorithm) {
        return None;
    }
    // The library panics for an RSA key with an algorithm of elliptic curves.
    let is_elliptic = matches!(algorithm, SignatureAlgorithm::ES256 | SignatureAlgorithm::ES384);
    match &key.algorithm {
        AlgorithmParameters::EllipticCurve(point) if is_elliptic => Some(point.jws_public_key_secret()),
        AlgorithmParameters::RSA(numbers) if !is_elliptic => Some(numbers.jws_public_key_secret()),
        _ => None,
    }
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
