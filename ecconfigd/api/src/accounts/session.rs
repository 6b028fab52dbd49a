//! Sessions of the console, and links that log in once.
//!
//! Both are records among the API tokens, so every server knows them, they end like those, and
//! their user can revoke them. The stored hash covers the generation of the account, besides the secret: a
//! new password ends all sessions, and a session is no API token.
//!
//! Without a quorum no record can be written, and that is when an operator needs the console. The server then
//! keeps the session in its memory, and no other server knows it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use ec_wire::sync::locked;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::entry::{TokenRecord, UserRecord};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Error;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq as _;

use super::password::Secret;
use super::{Accounts, Authentication, Caller, Principal, token};
use crate::problem::{ApiError, Code};

/// A working day.
const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);
const LINK_TTL: Duration = Duration::from_secs(600);
/// Sessions of one user. The oldest ends when there is another one.
const SESSIONS_MAX: usize = 100;
/// Sessions in the memory of this server.
const LOCAL_MAX: usize = 1_000;
/// How long a login waits for its record. After that the session is this server's alone.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request with an unknown session waits until this server has caught up, and for its turn.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// What a secret is for: the first letter of its record's id. The ids of API tokens are hexadecimal.
#[derive(Clone, Copy)]
enum Purpose {
    Session,
    /// Valid for one login from this address.
    Link(IpAddr),
}

impl Purpose {
    fn letter(self) -> char {
        match self {
            Self::Session => 's',
            Self::Link(_) => 'l',
        }
    }

    fn name(self) -> String {
        match self {
            Self::Session => "session of the console".into(),
            Self::Link(address) => format!("link to log in from {address}"),
        }
    }

    /// Splits a secret's text into the record's id and the secret itself.
    fn split(self, text: &str) -> Option<(&str, &str)> {
        let (id, secret) = text.split_once('_')?;
        (id.len() == 12 && id.starts_with(self.letter()) && secret.len() == 43).then_some((id, secret))
    }

    fn digest(self, secret: &str, generation: u64) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(self.name());
        hash.update([0]);
        hash.update(generation.to_be_bytes());
        hash.update(secret);
        hash.finalize().into()
    }
}

/// Sessions that could not be recorded.
#[derive(Default)]
pub(super) struct LocalSessions {
    records: Mutex<BTreeMap<String, TokenRecord>>,
    /// Held while this server catches up because of an unknown session: many of them cost no more than one.
    catching_up: tokio::sync::Mutex<()>,
}

/// A user who is logged in to the console.
#[derive(Debug, Clone)]
pub struct Session {
    pub caller: Caller,
    /// The token that forms have to send, which another site cannot know.
    pub csrf: String,
}

impl Accounts {
    /// Logs a user in. Returns the secret of the new session.
    pub async fn log_in(&self, user: String, password: Secret, address: IpAddr) -> Result<Secret, ApiError> {
        let caller = self.basic(user, password, address).await?;
        match (&caller.principal, &caller.authentication) {
            (Principal::User { name, .. }, Authentication::Password { generation }) => {
                self.begin_session(&caller.actor(), name, *generation).await
            }
            // It may have fewer permissions than its user, and a session has all.
            _ => Err(ApiError::new(Code::Unauthorized, "the console needs the password, not a token")),
        }
    }

    /// The caller of a session as one who has just logged in, after another look at the password.
    pub async fn confirm(&self, caller: &Caller, password: Secret, address: IpAddr) -> Result<Caller, ApiError> {
        let confirmed = self.basic(caller.name().to_owned(), password, address).await;
        match confirmed {
            Ok(caller) if matches!(caller.authentication, Authentication::Password { .. }) => Ok(caller),
            // Not `Unauthorized`, which would ask for a login.
            Ok(_) => Err(ApiError::new(Code::Forbidden, "this needs the password, not a token")),
            Err(error) if error.code() == Code::Unauthorized => {
                Err(ApiError::new(Code::Forbidden, "the old password is wrong"))
            }
            Err(error) => Err(error),
        }
    }

    /// The session with this secret; `None` if there is none, or it has ended.
    pub async fn session(&self, text: &str, address: IpAddr) -> Result<Option<Session>, ApiError> {
        let Some((id, secret)) = Purpose::Session.split(text) else { return Ok(None) };
        let mut record = self.session_record(id)?;
        if record.is_none() {
            // Another server may have begun it a moment ago.
            let caught_up = async {
                let _turn = self.sessions.catching_up.lock().await;
                self.core.linearize().await
            };
            drop(self.core.timing().within(CATCH_UP_TIMEOUT, caught_up).await);
            record = self.session_record(id)?;
        }
        let Some((record, user)) = record.map(|record| self.with_user(record)).transpose()?.flatten() else {
            return Ok(None);
        };
        if !matches(Purpose::Session, secret, &record, &user) {
            return Ok(None);
        }
        let generation = user.generation;
        let caller = self.user(user, Authentication::Session { id: record.id, generation }, address)?;
        let csrf = hex::encode(&Sha256::digest(format!("csrf {secret}"))[..16]);
        Ok(caller.map(|caller| Session { caller, csrf }))
    }

    /// Ends the session of this caller.
    pub async fn log_out(&self, caller: &Caller) -> Result<(), ApiError> {
        let Authentication::Session { id, .. } = &caller.authentication else { return Ok(()) };
        if locked(&self.sessions.records).remove(id).is_some() {
            return Ok(());
        }
        match self.core.accounts().delete_token(&caller.actor(), id).await {
            Err(Error::NotFound { .. }) => Ok(()),
            done => Ok(done?),
        }
    }

    /// Creates a secret that logs the caller in once, within ten minutes and from this address. Returns it
    /// with the time of its expiry.
    pub async fn new_login_link(&self, caller: &Caller, address: IpAddr) -> Result<(Secret, u64), ApiError> {
        let (Principal::User { name, .. }, Authentication::Password { generation }) =
            (&caller.principal, &caller.authentication)
        else {
            return Err(ApiError::new(Code::Forbidden, "a link to log in needs a login with the password"));
        };
        let (record, text) = self.new_record(Purpose::Link(address.to_canonical()), name, *generation, LINK_TTL)?;
        let expires = record.expires_time_ms;
        self.core.accounts().put_token(&caller.actor(), record).await?;
        Ok((text, expires))
    }

    /// Logs in with a secret of [`Accounts::new_login_link`]. Returns the secret of the new session.
    pub async fn follow_login_link(&self, text: &Secret, address: IpAddr) -> Result<Secret, ApiError> {
        let purpose = Purpose::Link(address.to_canonical());
        let refused = || {
            let message = "this link was used already, has expired, or was made for another machine";
            ApiError::new(Code::Unauthorized, message).hint("log in with the password")
        };
        let (id, secret) = purpose.split(text.expose()).ok_or_else(refused)?;
        if self.core.accounts().token(id)?.is_none() {
            self.catch_up().await?;
        }
        let record = self.core.accounts().token(id)?.ok_or_else(refused)?;
        let (record, user) = self.with_user(record)?.ok_or_else(refused)?;
        if !matches(purpose, secret, &record, &user) {
            return Err(refused());
        }
        let actor = Actor::user(&user.name, None, address);
        // Of several that follow the link, one deletes the record.
        match self.core.accounts().delete_token(&actor, id).await {
            Err(Error::NotFound { .. }) => return Err(refused()),
            deleted => deleted?,
        }
        self.begin_session(&actor, &user.name, user.generation).await
    }

    /// Makes the record and the secret of a session, which the login through the provider then stores. Such an account
    /// has no password, so its generation stays 0.
    pub(crate) fn new_provider_session(&self, user: &str, ttl: Duration) -> Result<(TokenRecord, Secret), ApiError> {
        self.new_record(Purpose::Session, user, 0, ttl)
    }

    /// The record of a session that has not ended.
    pub(super) fn session_record(&self, id: &str) -> Result<Option<TokenRecord>, ApiError> {
        let now = self.core.now();
        let local = locked(&self.sessions.records).get(id).cloned();
        let local = local.filter(|record| record.end().date_if_after(now).is_some());
        if local.is_some() { Ok(local) } else { Ok(self.core.accounts().token(id)?) }
    }

    fn with_user(&self, record: TokenRecord) -> Result<Option<(TokenRecord, UserRecord)>, ApiError> {
        Ok(self.core.accounts().user(&record.user)?.map(|user| (record, user)))
    }

    async fn begin_session(&self, actor: &Actor, user: &str, generation: u64) -> Result<Secret, ApiError> {
        let (record, text) = self.new_record(Purpose::Session, user, generation, SESSION_TTL)?;
        let recorded = match self.core.quorum().ensure_connected() {
            Ok(()) => self
                .core
                .timing()
                .within(RECORD_TIMEOUT, self.core.accounts().put_token(actor, record.clone()))
                .await
                .ok(),
            Err(_) => None,
        };
        match recorded {
            Some(Ok(())) => self.end_oldest_session(actor, user).await,
            Some(Err(error)) if !matches!(error, Error::Unavailable(_) | Error::NotDone(_)) => return Err(error.into()),
            _ => self.keep_local(record),
        }
        tracing::info!(user, "a user logged in to the console");
        Ok(text)
    }

    fn new_record(
        &self,
        purpose: Purpose,
        user: &str,
        generation: u64,
        ttl: Duration,
    ) -> Result<(TokenRecord, Secret), ApiError> {
        let fresh = token::new().map_err(|error| ApiError::internal_text(&error.to_string()))?;
        let (id, secret) = token::split(fresh.text.expose()).expect("a new token has the form of one");
        let id = format!("{}{}", purpose.letter(), &id[1..]);
        let text = Secret::new(format!("{id}_{secret}"));
        let ttl_ms = ttl.as_millis() as u64;
        let record = TokenRecord {
            id,
            secret_sha256: purpose.digest(secret, generation),
            user: user.to_owned(),
            name: purpose.name(),
            created_time_ms: now_ms(),
            expires_time_ms: now_ms() + ttl_ms,
            expires_clock_ms: self.core.clock_ms() + ttl_ms,
        };
        Ok((record, text))
    }

    fn keep_local(&self, record: TokenRecord) {
        let now = self.core.clock_ms();
        let mut records = locked(&self.sessions.records);
        records.retain(|_, record| record.expires_clock_ms > now);
        if records.len() >= LOCAL_MAX
            && let Some(oldest) =
                records.values().min_by_key(|record| record.expires_clock_ms).map(|old| old.id.clone())
        {
            records.remove(&oldest);
        }
        records.insert(record.id.clone(), record);
    }

    /// A script that logs in again and again must not fill the replicated state.
    pub(crate) async fn end_oldest_session(&self, actor: &Actor, user: &str) {
        let Ok(mut sessions) = self.core.accounts().tokens(Some(user)) else { return };
        sessions.retain(|record| record.id.starts_with(Purpose::Session.letter()));
        if sessions.len() > SESSIONS_MAX
            && let Some(oldest) = sessions.iter().min_by_key(|record| record.expires_clock_ms)
        {
            // The next login tries again.
            drop(self.core.accounts().delete_token(actor, &oldest.id).await);
        }
    }
}

fn matches(purpose: Purpose, secret: &str, record: &TokenRecord, user: &UserRecord) -> bool {
    purpose.digest(secret, user.generation).ct_eq(&record.secret_sha256).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn secret_serves_one_purpose_only() {
        let (here, there) = ("127.0.0.1".parse().unwrap(), "10.0.0.1".parse().unwrap());
        let digests = [
            Purpose::Session.digest("x", 1),
            Purpose::Session.digest("x", 2),
            Purpose::Session.digest("y", 1),
            Purpose::Link(here).digest("x", 1),
            Purpose::Link(there).digest("x", 1),
        ];
        let different: std::collections::BTreeSet<_> = digests.iter().collect();
        assert_eq!(different.len(), digests.len());
        let session = format!("s0123456789a_{}", "x".repeat(43));
        assert!(Purpose::Session.split(&session).is_some() && Purpose::Link(here).split(&session).is_none());
        assert!(token::split(&session).is_none(), "a session is no API token");
    }
}
