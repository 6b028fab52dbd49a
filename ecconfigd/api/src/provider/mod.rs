//! The OpenID provider: the code flow with PKCE, from the link to the provider to the identity of a person.
//!
//! Invariants:
//! * Every request goes through [`crate::outbound`], and only a login waits for one. So an outage of the provider affects
//!   nothing else.
//! * A server keeps nothing about a login that has begun. The browser has it ([`Attempt`]), so any server completes it.
//! * The provider's keys are fetched for each login. A new key counts at once, and so does the withdrawal of one.
//!
//! Non-goals: refresh tokens, the provider's device flow, and deciding what a person may do.

mod attempt;
mod id_token;
mod identity;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config_documents::schema::oidc::Oidc;
use ec_wire::sync::{blocking, locked};
use ecconfigd_replica::entry::Claim;
use ecconfigd_replica::environment::now_ms;
use http::{HeaderMap, HeaderValue, header};
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::{Semaphore, SemaphorePermit};
use zeroize::Zeroizing;

pub(crate) use self::attempt::Attempt;
pub use self::attempt::LoginFor;
use self::id_token::{Expected, KeySet, TokenError};
pub(crate) use self::identity::Identity;
use crate::outbound::{Answer, Outbound, OutboundError};
use crate::problem::{ApiError, Code};

/// How long the provider's endpoints are remembered. Clients without a login can make a server ask for them.
const ENDPOINTS_LIFE: Duration = Duration::from_secs(60);
/// How long the result of [`Provider::check`] counts.
const CHECK_LIFE: Duration = Duration::from_secs(60);
/// Concurrent logins that wait for the provider. Further ones are refused at once.
const MAX_CONCURRENT: usize = 64;

/// What the provider says about a person, by the name of the claim.
type Claims = Map<String, Value>;

/// The provider of one `[oidc]`.
pub(crate) struct Provider {
    pub(crate) settings: Oidc,
    endpoints: Mutex<Option<(Instant, Arc<Endpoints>)>>,
    permits: Semaphore,
    last_check: Mutex<Option<Check>>,
    has_needed_userinfo: AtomicBool,
}

struct Check {
    time: Instant,
    /// The discovery document, or why a login would fail.
    result: Result<Endpoints, String>,
}

/// The provider's discovery document.
#[derive(Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: String,
}

/// Why the provider has not identified a person. No variant has a token or the client's secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error("too many logins wait for the provider")]
    Busy,
    #[error("the provider cannot be reached: {0}")]
    Unreachable(#[from] OutboundError),
    #[error("the provider's {endpoint} is not usable: {why}")]
    Answer { endpoint: &'static str, why: String },
    #[error("the provider calls itself {0:?}, which is not the issuer of [oidc] in ecconfigd.toml")]
    OtherIssuer(String),
    #[error("the secret_file of [oidc] cannot be read: {0}")]
    Secret(String),
    #[error("the provider has refused the login: {0}")]
    Refused(String),
    #[error("the provider's ID token is refused: {0}")]
    Token(#[from] TokenError),
    #[error("the provider's userinfo is about another subject than its ID token")]
    OtherSubject,
    #[error("this login needs userinfo, because the ID token lacks {missing}: {why}")]
    NoUserinfo { missing: String, why: Box<ProviderError> },
}

impl From<ProviderError> for ApiError {
    fn from(error: ProviderError) -> Self {
        let message = error.to_string();
        match error {
            ProviderError::Busy => Self::new(Code::Overloaded, message),
            ProviderError::Refused(_) | ProviderError::Token(_) | ProviderError::OtherSubject => {
                Self::new(Code::Forbidden, message)
            }
            ProviderError::Unreachable(_)
            | ProviderError::Answer { .. }
            | ProviderError::OtherIssuer(_)
            | ProviderError::NoUserinfo { .. }
            | ProviderError::Secret(_) => {
                Self::new(Code::Unavailable, message).hint("existing logins, tokens and local accounts still work")
            }
        }
    }
}

impl Provider {
    pub(crate) fn new(settings: Oidc) -> Self {
        Self {
            settings,
            endpoints: Mutex::default(),
            permits: Semaphore::new(MAX_CONCURRENT),
            last_check: Mutex::default(),
            has_needed_userinfo: AtomicBool::new(false),
        }
    }

    /// Tries the steps of a login that need no person, unless that was done recently.
    pub(crate) async fn check(&self, outbound: &Outbound) {
        if locked(&self.last_check).as_ref().is_some_and(|check| check.time.elapsed() < CHECK_LIFE) {
            return;
        }
        let tried = tokio::try_join!(self.client_secret(), self.discover(outbound));
        let result = tried.map(|(_, endpoints)| endpoints).map_err(|error| error.to_string());
        *locked(&self.last_check) = Some(Check { time: Instant::now(), result });
    }

    /// Why logins fail, by the last check.
    ///
    /// Only a login shows whether the ID token suffices. So the host of userinfo is not missed once a person has logged
    /// in, until a login needs it.
    pub(crate) fn failure(&self, outbound: &Outbound, has_person_logged_in: bool) -> Option<String> {
        let may_need_userinfo = !has_person_logged_in || self.has_needed_userinfo.load(Ordering::Relaxed);
        match &locked(&self.last_check).as_ref()?.result {
            Ok(endpoints) => endpoints.unlisted_hosts(outbound, may_need_userinfo),
            Err(failure) => Some(failure.clone()),
        }
    }

    /// The host name by which people know the provider.
    pub(crate) fn host(&self) -> String {
        let url = Url::parse(&self.settings.issuer).ok();
        url.as_ref().and_then(Url::host_str).unwrap_or_default().to_owned()
    }

    /// The address at which the person logs in. The provider then sends the browser to `way_back`.
    pub(crate) async fn link(
        &self,
        outbound: &Outbound,
        attempt: &Attempt,
        way_back: &str,
    ) -> Result<String, ProviderError> {
        let _permit = self.permit()?;
        let endpoints = self.endpoints(outbound).await?;
        let url = Url::parse(&endpoints.authorization_endpoint).ok().filter(|url| url.scheme() == "https");
        let mut url = url.ok_or_else(|| unusable("authorization endpoint", "it is no https:// URL"))?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", way_back)
            .append_pair("scope", &self.settings.scopes.join(" "))
            .append_pair("state", &attempt.state())
            .append_pair("nonce", &attempt.nonce())
            .append_pair("code_challenge", &attempt.challenge())
            .append_pair("code_challenge_method", "S256");
        Ok(url.into())
    }

    /// Exchanges the code that the browser has brought back for the identity of the person. `mapped` are the claims that
    /// mappings name.
    pub(crate) async fn identify(
        &self,
        outbound: &Outbound,
        attempt: &Attempt,
        way_back: &str,
        code: &str,
        mapped: &[Claim],
    ) -> Result<Identity, ProviderError> {
        let _permit = self.permit()?;
        let endpoints = self.endpoints(outbound).await?;
        let tokens = self.redeem(outbound, &endpoints, attempt, way_back, code).await?;
        let keys: KeySet = parse("list of keys", &outbound.get(&endpoints.jwks_uri, json_headers()).await?)?;
        let expected = Expected {
            issuer: &self.settings.issuer,
            client_id: &self.settings.client_id,
            nonce: &attempt.nonce(),
            now_s: now_ms() / 1000,
        };
        let token = id_token::verify(&tokens.id_token, &keys, &expected)?;
        let groups_claim = &self.settings.groups_claim;
        let of_token = Identity::new(token.subject.clone(), std::slice::from_ref(&token.claims), groups_claim);
        let missing = of_token.missing_claims(mapped, groups_claim);
        let Some(url) = endpoints.userinfo_endpoint.as_ref().filter(|_| !missing.is_empty()) else {
            return Ok(of_token);
        };

        // Going on without these claims would take the permissions that depend on them from the person's other logins.
        self.has_needed_userinfo.store(true, Ordering::Relaxed);
        let userinfo = userinfo(outbound, url, &tokens.access_token).await;
        let userinfo =
            userinfo.map_err(|why| ProviderError::NoUserinfo { missing: missing.join(" and "), why: why.into() })?;
        if userinfo.get("sub").and_then(Value::as_str) != Some(&token.subject) {
            return Err(ProviderError::OtherSubject);
        }
        Ok(Identity::new(token.subject, &[token.claims, userinfo], groups_claim))
    }

    fn permit(&self) -> Result<SemaphorePermit<'_>, ProviderError> {
        self.permits.try_acquire().map_err(|_| ProviderError::Busy)
    }

    async fn endpoints(&self, outbound: &Outbound) -> Result<Arc<Endpoints>, ProviderError> {
        let known = locked(&self.endpoints).clone();
        if let Some((_, endpoints)) = known.filter(|(fetched, _)| fetched.elapsed() < ENDPOINTS_LIFE) {
            return Ok(endpoints);
        }
        let endpoints = Arc::new(self.discover(outbound).await?);
        *locked(&self.endpoints) = Some((Instant::now(), endpoints.clone()));
        Ok(endpoints)
    }

    async fn discover(&self, outbound: &Outbound) -> Result<Endpoints, ProviderError> {
        let url = format!("{}/.well-known/openid-configuration", self.settings.issuer.trim_end_matches('/'));
        let endpoints: Endpoints = parse("discovery document", &outbound.get(&url, json_headers()).await?)?;
        if endpoints.issuer != self.settings.issuer {
            return Err(ProviderError::OtherIssuer(excerpt(&endpoints.issuer)));
        }
        Ok(endpoints)
    }

    async fn redeem(
        &self,
        outbound: &Outbound,
        endpoints: &Endpoints,
        attempt: &Attempt,
        way_back: &str,
        code: &str,
    ) -> Result<Tokens, ProviderError> {
        let client_id = self.settings.client_id.as_str();
        let secret = self.client_secret().await?;
        let verifier = attempt.verifier();
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", way_back),
            ("code_verifier", verifier.as_str()),
        ];
        let mut headers = json_headers();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        if endpoints.takes_basic_login() {
            headers.insert(header::AUTHORIZATION, basic_login(client_id, &secret));
        } else {
            fields.extend([("client_id", client_id), ("client_secret", secret.as_str())]);
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let answer = outbound.post(&endpoints.token_endpoint, headers, body.into()).await?;
        if answer.status.is_client_error() {
            return Err(ProviderError::Refused(reason_of(&answer)));
        }
        parse("token endpoint", &answer)
    }

    /// Reads the file for each login, so that a new secret needs no reload.
    async fn client_secret(&self) -> Result<Zeroizing<String>, ProviderError> {
        let file = self.settings.secret_file.clone();
        let read = blocking(move || ec_daemon::os::files::read_text(&file)).await;
        let read = read.map_err(|error| ProviderError::Secret(error.to_string()))?;
        let text = Zeroizing::new(read.map_err(|error| ProviderError::Secret(error.to_string()))?);
        match text.lines().next().unwrap_or_default().trim() {
            "" => Err(ProviderError::Secret("its first line is empty".into())),
            secret => Ok(Zeroizing::new(secret.to_owned())),
        }
    }
}

impl Endpoints {
    /// Names the hosts that a login needs and `[outbound]` lacks. Only browsers visit the authorization endpoint.
    fn unlisted_hosts(&self, outbound: &Outbound, with_userinfo: bool) -> Option<String> {
        let mut needed = vec![("token endpoint", &self.token_endpoint), ("signing keys", &self.jwks_uri)];
        if let Some(url) = self.userinfo_endpoint.as_ref().filter(|_| with_userinfo) {
            needed.push(("userinfo, for claims that the ID token lacks", url));
        }
        let mut unlisted = Vec::new();
        for (name, url) in needed.into_iter().filter(|(_, url)| !outbound.lists(url)) {
            let parsed = Url::parse(url).ok().filter(|url| url.scheme() == "https");
            let Some(host) = parsed.as_ref().and_then(Url::host_str) else {
                return Some(format!("the provider has no https:// URL for its {name}"));
            };
            unlisted.push(format!("{} ({name})", excerpt(host.trim_matches(['[', ']']))));
        }
        let hosts = unlisted.join(", ");
        (!hosts.is_empty()).then(|| format!("logins need hosts that [outbound] in ecconfigd.toml lacks: {hosts}"))
    }

    fn takes_basic_login(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_ref();
        methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"))
    }
}

/// The beginning of a text that the provider or a browser has chosen, for a message.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(200).collect()
}

async fn userinfo(outbound: &Outbound, url: &str, access_token: &str) -> Result<Claims, ProviderError> {
    let bearer = HeaderValue::try_from(format!("Bearer {access_token}"));
    let mut bearer = bearer.map_err(|_| unusable("token endpoint", "its access token is not printable"))?;
    bearer.set_sensitive(true);
    let mut headers = json_headers();
    headers.insert(header::AUTHORIZATION, bearer);
    parse("userinfo", &outbound.get(url, headers).await?)
}

fn json_headers() -> HeaderMap {
    HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static("application/json"))])
}

/// Both parts are encoded as in a form first (RFC 6749, 2.3.1).
fn basic_login(client_id: &str, secret: &str) -> HeaderValue {
    let client_id: String = form_urlencoded::byte_serialize(client_id.as_bytes()).collect();
    let secret: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
    let login = format!("Basic {}", STANDARD.encode(format!("{client_id}:{secret}")));
    let mut value = HeaderValue::try_from(login).expect("base64 is valid in a header");
    value.set_sensitive(true);
    value
}

fn parse<T: DeserializeOwned>(endpoint: &'static str, answer: &Answer) -> Result<T, ProviderError> {
    if !answer.status.is_success() {
        return Err(unusable(endpoint, &reason_of(answer)));
    }
    // The parser's message could quote a token.
    serde_json::from_slice(&answer.body).map_err(|_| unusable(endpoint, "the answer is not the JSON of OpenID Connect"))
}

/// The status of a refusal, with its `error` and `error_description` (RFC 6749, 5.2).
fn reason_of(answer: &Answer) -> String {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let mut parts = vec![format!("status {}", answer.status.as_u16())];
    for field in ["error", "error_description"] {
        parts.extend(body[field].as_str().map(excerpt));
    }
    parts.join(", ")
}

fn unusable(endpoint: &'static str, why: &str) -> ProviderError {
    ProviderError::Answer { endpoint, why: why.to_owned() }
}
