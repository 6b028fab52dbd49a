//! A login between the link to the provider and the browser's return. It is stored in a cookie of that browser.
//!
//! ```text
//! <256 random bits>.console.<the next page, as base64>
//! <256 random bits>.eccfg.<the code, as base64>
//! ```
//!
//! The state, the nonce and the verifier of PKCE are different hashes of that whole text. The first two are public.
//! Only the browser with the cookie can complete the login, and only for what it has begun it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// What a person logs in to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginFor {
    /// This browser, which then goes to the page `next`.
    Console { next: String },
    /// The `eccfg login` that has printed this code.
    Eccfg { code: String },
}

pub(crate) struct Attempt {
    pub(crate) cookie: String,
    pub(crate) target: LoginFor,
}

impl Attempt {
    pub(crate) fn new(target: LoginFor) -> Result<Self, getrandom::Error> {
        let mut random = [0; 32];
        getrandom::fill(&mut random)?;
        let (kind, text) = match &target {
            LoginFor::Console { next } => ("console", next),
            LoginFor::Eccfg { code } => ("eccfg", code),
        };
        let cookie = format!("{}.{kind}.{}", hex::encode(random), URL_SAFE_NO_PAD.encode(text));
        Ok(Self { cookie, target })
    }

    /// Returns the attempt of a cookie, if the state that the provider has returned belongs to it.
    pub(crate) fn resume(cookie: &str, state: &str) -> Option<Self> {
        let (_, rest) = cookie.split_once('.')?;
        let (kind, encoded) = rest.split_once('.')?;
        let text = String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
        let target = match kind {
            "console" => LoginFor::Console { next: text },
            "eccfg" => LoginFor::Eccfg { code: text },
            _ => return None,
        };
        let attempt = Self { cookie: cookie.to_owned(), target };
        let is_own = bool::from(attempt.state().as_bytes().ct_eq(state.as_bytes()));
        is_own.then_some(attempt)
    }

    pub(super) fn state(&self) -> String {
        self.derive("state")
    }

    pub(super) fn nonce(&self) -> String {
        self.derive("nonce")
    }

    pub(super) fn verifier(&self) -> String {
        self.derive("verifier")
    }

    pub(super) fn challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(Sha256::digest(self.verifier()))
    }

    fn derive(&self, purpose: &str) -> String {
        URL_SAFE_NO_PAD.encode(Sha256::digest(format!("{purpose} {}", self.cookie)))
    }
}
