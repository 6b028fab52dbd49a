//! Logins through the provider, from the browser's first request to the session or token.
//!
//! Invariant: nothing is proposed to the log before the provider has identified a person. Refusals reach the audit log
//! within the budget of all denials.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::LOGIN_TOKEN_PREFIX;
use ecconfigd_replica::access::WaitingLogin;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::entry::{Claim, PersonRecord, ProviderLogin, TokenRecord};
use ecconfigd_replica::environment::now_ms;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, header};
use serde::Deserialize;

use super::App;
use super::authentication::cookie;
use super::login_codes::check_throttle;
use crate::accounts::NO_ACCOUNT;
use crate::accounts::password::Secret;
use crate::problem::{ApiError, Code};
use crate::provider::{Attempt, Identity, LoginFor, Provider, ProviderError, excerpt};
use crate::transport::activity::connection;

/// How long a person may take at the provider.
const ATTEMPT_LIFE: Duration = Duration::from_secs(600);
/// The cookie has the attempts of all tabs, newest first. Browsers store 4 KiB, so the oldest ones are dropped.
const MAX_COOKIE_BYTES: usize = 3000;
const ATTEMPT_SEPARATOR: &str = "~";

/// The way to the provider.
pub struct ProviderLink {
    pub url: String,
    /// For the header `Set-Cookie`. Without that cookie, the login cannot be completed.
    pub cookie: HeaderValue,
}

/// The query with which the provider sends the browser back.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ProviderReply {
    state: String,
    code: String,
    error: Option<String>,
    error_description: String,
}

/// A completed login.
pub enum LoggedIn {
    Console { session: Secret, next: String },
    Eccfg { account: String, host: String },
}

/// A browser that has returned from the provider.
struct Arrival {
    provider: Arc<Provider>,
    address: IpAddr,
    way_back: String,
    attempt: Attempt,
    reply: ProviderReply,
}

impl App {
    /// The provider's host name, if this server has `[oidc]`.
    pub fn provider_host(&self) -> Option<String> {
        self.provider.load_full().map(|provider| provider.host())
    }

    /// Begins a login in the browser that has sent this request.
    pub async fn begin_provider_login(&self, parts: &Parts, target: LoginFor) -> Result<ProviderLink, ApiError> {
        let provider = self.require_provider()?;
        let attempt = Attempt::new(target).map_err(|error| ApiError::internal_text(&error.to_string()))?;
        let url = provider.link(&self.outbound, &attempt, &way_back(parts)?).await?;
        let mut attempts = vec![attempt.cookie.as_str()];
        attempts.extend(self.sent_attempts(parts));
        Ok(ProviderLink { url, cookie: self.attempt_cookie(&attempts) })
    }

    /// Completes a login, or records its refusal.
    pub async fn finish_provider_login(&self, parts: &Parts, reply: ProviderReply) -> Result<LoggedIn, ApiError> {
        let address = connection(&parts.extensions)?.remote.ip();
        let provider = self.require_provider()?;
        let sent = self.sent_attempts(parts);
        let Some(attempt) = sent.into_iter().find_map(|sent| Attempt::resume(sent, &reply.state)) else {
            let message = "this browser has not begun this login, or that was too long ago";
            let error = ApiError::new(Code::Forbidden, message).hint("log in again");
            return Err(self.refuse_login(address, NO_ACCOUNT, error));
        };
        let arrival = Arrival { provider, address, way_back: way_back(parts)?, attempt, reply };
        match &arrival.attempt.target {
            LoginFor::Console { next } => self.log_in_console(&arrival, next).await,
            LoginFor::Eccfg { code } => {
                let waiting = self.take_login_code(address, code).await?;
                let logged_in = self.log_in_eccfg(&arrival, &waiting).await;
                if logged_in.is_err() {
                    self.core.login_codes().fail(&waiting).await?;
                }
                logged_in
            }
        }
    }

    /// The header that removes the attempt of this reply from the cookie of a [`ProviderLink`].
    pub fn end_provider_attempt(&self, parts: &Parts, reply: &ProviderReply) -> HeaderValue {
        let mut attempts = self.sent_attempts(parts);
        attempts.retain(|sent| Attempt::resume(sent, &reply.state).is_none());
        self.attempt_cookie(&attempts)
    }

    pub(super) fn require_provider(&self) -> Result<Arc<Provider>, ApiError> {
        let Some(provider) = self.provider.load_full() else {
            return Err(ApiError::not_found("this server has no [oidc] in its ecconfigd.toml"));
        };
        Ok(provider)
    }

    /// Records a failed login, and returns its error.
    pub(super) fn refuse_login(&self, address: IpAddr, account: &str, error: ApiError) -> ApiError {
        let client = Actor::anonymous(address).record();
        self.events.denied(&client, "login", account.to_owned(), error.problem().detail.clone());
        error
    }

    async fn log_in_console(&self, arrival: &Arrival, next: &str) -> Result<LoggedIn, ApiError> {
        let identity = self.identify(arrival).await?;
        let person = self.admit(&arrival.provider, &identity, arrival.address).await?;
        let life = arrival.provider.settings.login_life.get();
        let (token, session) = self.accounts.new_provider_session(&person.account, life)?;
        self.store_login(person, &identity, token, arrival.address).await?;
        Ok(LoggedIn::Console { session, next: next.to_owned() })
    }

    async fn log_in_eccfg(&self, arrival: &Arrival, waiting: &WaitingLogin) -> Result<LoggedIn, ApiError> {
        let identity = self.identify(arrival).await?;
        let person = self.admit(&arrival.provider, &identity, arrival.address).await?;
        let account = person.account.clone();
        let token = self.token_of(&account, waiting)?;
        self.store_login(person, &identity, token, arrival.address).await?;
        Ok(LoggedIn::Eccfg { account, host: waiting.host.clone() })
    }

    async fn store_login(
        &self,
        person: PersonRecord,
        identity: &Identity,
        token: TokenRecord,
        address: IpAddr,
    ) -> Result<(), ApiError> {
        let account = person.account.clone();
        let email = identity.author_address().unwrap_or_else(|| format!("{account}.{}", self.cluster));
        let login = ProviderLogin { person, full_name: identity.author_name(), email, token };
        let actor = Actor::user(&account, None, address);
        self.core.people().log_in(&actor, login).await?;
        self.accounts.end_oldest_session(&actor, &account).await;
        tracing::info!(user = account, "a user logged in through the provider");
        Ok(())
    }

    /// Returns who has logged in at the provider, or records the refusal.
    async fn identify(&self, arrival: &Arrival) -> Result<Identity, ApiError> {
        self.ask_provider(arrival).await.map_err(|error| self.refuse_login(arrival.address, NO_ACCOUNT, error))
    }

    async fn ask_provider(&self, arrival: &Arrival) -> Result<Identity, ApiError> {
        let Arrival { provider, address, way_back, attempt, reply } = arrival;
        if let Some(error) = &reply.error {
            let reason = excerpt(format!("{error} {}", reply.error_description).trim());
            return Err(ProviderError::Refused(reason).into());
        }
        // Any client can make up a cookie with its state, and so cause a request to the provider.
        check_throttle(&self.code_throttles.refused, *address)?;
        // Another server may have stored a mapping a moment ago.
        self.accounts.catch_up().await?;
        let identified =
            provider.identify(&self.outbound, attempt, way_back, &reply.code, &self.mapped_claims()?).await;
        if matches!(identified, Err(ProviderError::Refused(_))) {
            self.code_throttles.refused.record_failure(*address, Instant::now());
        }
        Ok(identified?)
    }

    fn mapped_claims(&self) -> Result<Vec<Claim>, ApiError> {
        Ok(self.core.people().mappings()?.into_iter().map(|mapping| mapping.claim).collect())
    }

    /// Returns the person with the claims that a mapping admits. A known person without any loses all logins.
    async fn admit(&self, provider: &Provider, identity: &Identity, address: IpAddr) -> Result<PersonRecord, ApiError> {
        // Another server may have stored a mapping, or this person, a moment ago.
        self.accounts.catch_up().await?;
        let issuer = &provider.settings.issuer;
        let people = self.core.people().all()?;
        let known = people.iter().find(|person| person.is(issuer, &identity.subject));
        let account = known.map_or_else(|| identity.new_account(&people), |person| person.account.clone());
        let sent = identity.claims();
        let mut mappings = self.core.people().mappings()?;
        let is_bound_to_other =
            mappings.iter().any(|mapping| sent.contains(&mapping.claim) && !mapping.admits(&account, &sent));
        mappings.retain(|mapping| mapping.admits(&account, &sent));
        let mut claims = Vec::new();
        let mut foreign = Vec::new();
        for mapping in mappings {
            match self.core.people().mapping_issuer(&mapping.claim)? {
                Some(other) if other != *issuer => foreign.push(format!("{} is mapped for {other}", mapping.claim)),
                _ => claims.push(mapping.claim),
            }
        }
        if !claims.is_empty() {
            return Ok(PersonRecord { account, issuer: issuer.clone(), subject: identity.subject.clone(), claims });
        }
        if known.is_some_and(|person| !person.claims.is_empty()) {
            self.core.people().exclude(&Actor::user(&account, None, address), &account).await?;
        }
        let sent = identity.describe(&provider.settings.groups_claim);
        let error = if !foreign.is_empty() {
            let message = format!("no mapping admits people of {issuer} with your claims: {}", foreign.join(", "));
            ApiError::new(Code::Forbidden, message)
                .hint("if the provider has changed, ask an administrator to repeat `eccfg provider map`")
        } else if is_bound_to_other {
            let message = format!("your mail address is bound to another account. The provider has sent {sent}");
            ApiError::new(Code::Forbidden, message)
                .hint("if the address is yours now, ask an administrator to unmap it, and to map it again")
        } else {
            let mut message = format!("no mapping admits you. The provider has sent {sent}");
            let missing = identity.missing_claims(&self.mapped_claims()?, &provider.settings.groups_claim);
            if !missing.is_empty() {
                message.push_str(&format!(". A mapping needs what is missing: {}", missing.join(" and ")));
            }
            ApiError::new(Code::Forbidden, message)
                .hint("ask an administrator for a mapping; if your groups are missing, they should check scopes and groups_claim of [oidc]")
        };
        Err(self.refuse_login(address, if known.is_some() { &account } else { NO_ACCOUNT }, error))
    }

    /// The record that makes the token of a waiting `eccfg login` valid.
    fn token_of(&self, account: &str, waiting: &WaitingLogin) -> Result<TokenRecord, ApiError> {
        self.accounts.check_token_count(account)?;
        Ok(TokenRecord {
            id: waiting.token_id.clone(),
            secret_sha256: waiting.secret_sha256,
            user: account.to_owned(),
            name: format!("{LOGIN_TOKEN_PREFIX}{}", waiting.host),
            created_time_ms: now_ms(),
            expires_time_ms: now_ms() + waiting.life_ms,
            expires_clock_ms: self.core.clock_ms() + waiting.life_ms,
        })
    }

    fn attempt_cookie_name(&self) -> String {
        format!("{}-login", self.cookie_name())
    }

    fn sent_attempts<'a>(&self, parts: &'a Parts) -> Vec<&'a str> {
        let sent = cookie(&parts.headers, &self.attempt_cookie_name()).unwrap_or_default();
        sent.split_terminator(ATTEMPT_SEPARATOR).collect()
    }

    fn attempt_cookie(&self, attempts: &[&str]) -> HeaderValue {
        let mut value = attempts.join(ATTEMPT_SEPARATOR);
        while value.len() > MAX_COOKIE_BYTES {
            value.truncate(value.rfind(ATTEMPT_SEPARATOR).unwrap_or_default());
        }
        let life = if value.is_empty() { Duration::ZERO } else { ATTEMPT_LIFE };
        let name = self.attempt_cookie_name();
        let text = format!("{name}={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={}", life.as_secs());
        let mut header = HeaderValue::from_str(&text).expect("name, value and attributes are printable");
        header.set_sensitive(true);
        header
    }
}

/// The redirect URI: under the name by which the browser has reached this server, because that name has the cookie.
/// The provider accepts only the URIs that are registered there.
fn way_back(parts: &Parts) -> Result<String, ApiError> {
    let of_header = parts.headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = parts.uri.authority().cloned().or(of_header);
    let host = host.ok_or_else(|| ApiError::bad_request("the request names no host"))?;
    Ok(format!("https://{host}/login/back"))
}
