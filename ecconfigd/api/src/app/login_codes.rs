//! The codes with which a person completes an `eccfg login` in a browser.
//!
//! The client gets its token together with the code, and the token becomes valid when the person has logged in. So no
//! server stores a secret to hand out later, and the client can ask any server for the result.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ec_wire::logins::LoginCode;
use ecconfigd_replica::access::{CODE_LIFE, WaitingLogin};

use super::App;
use crate::accounts::throttle::Throttle;
use crate::accounts::{NO_ACCOUNT, token};
use crate::problem::{ApiError, Code};

/// Without vowels, so that a code is no word (RFC 8628, 6.1). Eight of them have 34 bits.
const LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
const CODE_LETTERS: usize = 8;

/// Each counts apart from the others and from failed passwords, so that one kind of attempt locks out no other.
#[derive(Default)]
pub(super) struct CodeThrottles {
    /// Every code that is asked for, because it takes memory.
    begun: Throttle,
    /// Wrong codes of `eccfg login`.
    guessed: Throttle,
    /// Codes of the provider that it has refused. Each has cost a request to it.
    pub(super) refused: Throttle,
}

impl App {
    /// Begins the login of a client. It lasts at most as long as `[oidc]` allows.
    pub(crate) fn new_login_code(&self, address: IpAddr, host: String, ttl: Duration) -> Result<LoginCode, ApiError> {
        let life = ttl.min(self.require_provider()?.settings.login_life.get());
        check_throttle(&self.code_throttles.begun, address)?;
        self.code_throttles.begun.record_failure(address, Instant::now());
        let fresh = token::new().map_err(|error| ApiError::internal_text(&error.to_string()))?;
        let code = random_code().map_err(|error| ApiError::internal_text(&error.to_string()))?;
        let waiting = WaitingLogin {
            address: address.to_canonical().to_string(),
            host,
            token_id: fresh.id,
            secret_sha256: fresh.secret_sha256,
            life_ms: life.as_millis() as u64,
        };
        self.core.login_codes().add(code.clone(), waiting)?;
        let (first, second) = code.split_at(CODE_LETTERS / 2);
        Ok(LoginCode {
            code: format!("{first}-{second}"),
            token: fresh.text.expose().to_owned(),
            expires_in_s: CODE_LIFE.as_secs(),
            console: self.console_addresses.clone(),
        })
    }

    /// Returns the code that a person has typed, with the login that waits for it.
    pub async fn find_login_code(&self, address: IpAddr, typed: &str) -> Result<(String, WaitingLogin), ApiError> {
        self.require_provider()?;
        check_throttle(&self.code_throttles.guessed, address)?;
        let letters = typed.chars().filter(char::is_ascii_alphanumeric).take(CODE_LETTERS + 1);
        let code = letters.collect::<String>().to_ascii_uppercase();
        match self.core.login_codes().find(&code).await? {
            Some(waiting) => Ok((code, waiting)),
            None => Err(self.wrong_code(address)),
        }
    }

    /// Uses up the code of a person who returns from the provider. It comes from a cookie, so it may be a guess too.
    pub(super) async fn take_login_code(&self, address: IpAddr, code: &str) -> Result<WaitingLogin, ApiError> {
        check_throttle(&self.code_throttles.guessed, address)?;
        let waiting = self.core.login_codes().take(code).await?;
        waiting.ok_or_else(|| self.wrong_code(address))
    }

    fn wrong_code(&self, address: IpAddr) -> ApiError {
        self.code_throttles.guessed.record_failure(address, Instant::now());
        let error = ApiError::new(Code::Forbidden, "this code is wrong, was used already, or has expired")
            .hint("run eccfg login again for a new code");
        self.refuse_login(address, NO_ACCOUNT, error)
    }
}

pub(super) fn check_throttle(throttle: &Throttle, address: IpAddr) -> Result<(), ApiError> {
    match throttle.wait(address, Instant::now()) {
        Some(wait) => Err(ApiError::new(Code::TooMany, "too many attempts from this address").retry_after(wait)),
        None => Ok(()),
    }
}

fn random_code() -> Result<String, getrandom::Error> {
    let mut random = getrandom::u64()?;
    let mut code = String::new();
    for _ in 0..CODE_LETTERS {
        code.push(char::from(LETTERS[(random % LETTERS.len() as u64) as usize]));
        random /= LETTERS.len() as u64;
    }
    Ok(code)
}
