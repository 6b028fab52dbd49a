//! The codes with which a person completes an `eccfg login` in a browser.
//!
//! The client gets its token together with the code, and the token becomes valid when the person has logged in. So no
//! server stores a secret to hand out later, and the client can ask any server for the result.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use cluster_api::logins::LoginCode;
use ecconfigd_replica::core::{CODE_LIFE, WaitingLogin};

use super::App;
use crate::accounts::throttle::Throttle;
use crate::accounts::{NO_ACCOUNT, token};
use crate::problem::{ApiError, Code};

/// Without vowels, so that a code is no word (RFC 8628, 6.1). Eight of them have 34 bits.
const LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
const CODE_LETTERS: usize = 8;

/// Every attempt counts, and apart from failed passwords: neither kind of login can lock out the other.
#[derive(Default)]
pub(super) struct CodeThrottles {
    begun: Throttle,
    typed: Throttle,
}

impl App {
    /// Begins the login of a client. It lasts at most as long as `[oidc]` allows.
    pub(crate) fn new_login_code(&self, address: IpAddr, host: String, ttl: Duration) -> Result<LoginCode, ApiError> {
        let life = ttl.min(self.require_provider()?.settings.login_life.get());
        count_attempt(&self.code_throttles.begun, address)?;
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
        count_attempt(&self.code_throttles.typed, address)?;
        let letters = typed.chars().filter(char::is_ascii_alphanumeric).take(CODE_LETTERS + 1);
        let code = letters.collect::<String>().to_ascii_uppercase();
        match self.core.login_codes().find(&code).await? {
            Some(waiting) => Ok((code, waiting)),
            None => Err(self.refuse_login(address, NO_ACCOUNT, unknown_code())),
        }
    }
}

pub(super) fn unknown_code() -> ApiError {
    ApiError::new(Code::Forbidden, "this code is wrong, was used already, or has expired")
        .hint("run eccfg login again for a new code")
}

fn count_attempt(throttle: &Throttle, address: IpAddr) -> Result<(), ApiError> {
    let now = Instant::now();
    if let Some(wait) = throttle.wait(address, now) {
        return Err(ApiError::new(Code::TooMany, "too many login codes from this address").retry_after(wait));
    }
    throttle.record_failure(address, now);
    Ok(())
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
