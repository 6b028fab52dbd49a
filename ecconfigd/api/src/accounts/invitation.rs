//! The secrets of invitations: `<id>_<secret>`.
//!
//! Their records are among the API tokens. The stored hash covers a mark besides the secret, so an invitation is no
//! login, and no token or session is an invitation.

use std::net::IpAddr;
use std::time::Duration;

use ec_wire::invitations::InvitationCreated;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::entry::{INVITATION_LETTER, TokenRecord, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Error;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq as _;

use super::login::LoginError;
use super::password::Secret;
use super::{Accounts, Caller, login_error, token};
use crate::problem::{ApiError, Code};

const INVITATION_TTL: Duration = Duration::from_secs(24 * 3600);

impl Accounts {
    /// Creates an invitation for a local account.
    pub(crate) async fn invite(&self, caller: &Caller, user: &str) -> Result<InvitationCreated, ApiError> {
        let fresh = token::new().map_err(|error| ApiError::internal_text(&error.to_string()))?;
        let (id, secret) = token::split(fresh.text.expose()).expect("a new token has the form of one");
        let id = format!("{INVITATION_LETTER}{}", &id[1..]);
        let ttl_ms = INVITATION_TTL.as_millis() as u64;
        let asked_ms = now_ms() + ttl_ms;
        let record = TokenRecord {
            id: id.clone(),
            secret_sha256: digest(secret),
            user: user.to_owned(),
            name: format!("invitation by {}", caller.name()),
            created_time_ms: now_ms(),
            expires_time_ms: asked_ms,
            expires_clock_ms: self.core.clock_ms() + ttl_ms,
        };
        self.core.accounts().invite(&caller.actor(), record).await?;
        // A parent may have shortened it.
        let expires_ms = self.core.accounts().token(&id)?.map_or(asked_ms, |stored| stored.expires_time_ms);
        Ok(InvitationCreated { secret: format!("{id}_{secret}"), id, expires: rfc3339(expires_ms) })
    }

    /// Sets the password of the invited account. A password that is refused leaves the invitation valid.
    pub(crate) async fn accept_invitation(
        &self,
        text: &Secret,
        password: Secret,
        address: IpAddr,
    ) -> Result<(), ApiError> {
        // The secret comes first, so that a stranger cannot make the server hash passwords.
        if self.find_invitation(text)?.is_none() {
            self.logins.check_throttle(address).map_err(login_error)?;
            self.catch_up().await?;
        }
        let invitation = self.find_invitation(text)?.ok_or_else(|| self.wrong_invitation(address))?;
        let hash = self.hash_password(password).await?;
        let actor = Actor::user(&invitation.user, None, address);
        match self.core.accounts().accept_invitation(&actor, &invitation, hash).await {
            Err(Error::NotFound { .. }) => Err(self.wrong_invitation(address)),
            accepted => Ok(accepted?),
        }
    }

    fn find_invitation(&self, text: &Secret) -> Result<Option<TokenRecord>, ApiError> {
        let Some((id, secret)) = text.expose().split_once('_') else { return Ok(None) };
        let record = self.core.accounts().token(id)?;
        Ok(record.filter(|record| digest(secret).ct_eq(&record.secret_sha256).into()))
    }

    /// Every kind of invalid invitation gets the same error, and counts as a failed login.
    fn wrong_invitation(&self, address: IpAddr) -> ApiError {
        match self.logins.record_failure(address) {
            LoginError::Wrong => {
                ApiError::new(Code::Forbidden, "the invitation was used already, has expired, or was revoked")
                    .hint("an administrator creates a new one with `eccfg user invite NAME`")
            }
            other => login_error(other),
        }
    }
}

fn digest(secret: &str) -> [u8; 32] {
    Sha256::new().chain_update("invitation\0").chain_update(secret).finalize().into()
}
