//! Who sends a request: by its credentials, the certificate of its connection, or the cookie of a session.
//!
//! A browser sends the cookie with every request to this host, also when another site causes it. So a request
//! that changes something needs the session's token besides, in the header [`CSRF_HEADER`] or in the form.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use ecconfigd_replica::actor::Actor;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, header};
use subtle::ConstantTimeEq as _;

use super::App;
use crate::accounts::password::Secret;
use crate::accounts::{Caller, Principal, Session, claimed_login};
use crate::audit::Sender;
use crate::problem::{ApiError, Code};
use crate::transport::activity::connection;

/// The header with the session's token.
const CSRF_HEADER: &str = "x-csrf-token";

impl FromRequestParts<Arc<App>> for Caller {
    type Rejection = ApiError;

    /// Rejects requests without credentials.
    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, ApiError> {
        // The console calls on behalf of the user that it has authenticated.
        if let Some(caller) = parts.extensions.get::<Caller>() {
            return Ok(caller.clone());
        }
        if let Some(caller) = app.session_caller(parts).await? {
            return Ok(caller);
        }
        app.require_caller(parts).await
    }
}

impl App {
    /// Identifies the sender of a request; `None` without credentials.
    async fn authenticate(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Option<Caller>, ApiError> {
        let info = connection(extensions)?;
        let caller = self.accounts.authenticate(headers, info.peer.as_ref(), info.remote.ip()).await;
        // A certificate that is no longer valid will not become valid again: the client has to reconnect with
        // another one.
        if caller.is_err() && info.peer.is_some() && !headers.contains_key(header::AUTHORIZATION) {
            info.close();
        }
        let address = info.remote.ip();
        match &caller {
            Ok(Some(caller)) => {
                if matches!(caller.principal, Principal::User { .. }) {
                    self.events.login(&caller.actor().record());
                }
                Sender::identify(extensions, caller.actor());
            }
            Err(error) if matches!(error.code(), Code::Unauthorized | Code::TooMany) => {
                let client = Actor::anonymous(address).record();
                let claimed = self.accounts.recordable(&claimed_login(headers));
                self.events.denied(&client, "login", claimed, error.problem().detail.clone());
            }
            _ => {}
        }
        caller
    }

    /// The session of a request; `None` without a cookie, or with that of a session that has ended.
    pub async fn session(&self, parts: &Parts) -> Result<Option<Session>, ApiError> {
        let Some(secret) = cookie(&parts.headers, &self.cookie_name()) else { return Ok(None) };
        let session = self.accounts.session(secret, connection(&parts.extensions)?.remote.ip()).await?;
        if let Some(session) = &session {
            Sender::identify(&parts.extensions, session.caller.actor());
        }
        Ok(session)
    }

    /// Logs a user in to the console, and records that.
    pub async fn log_in(&self, parts: &Parts, user: &str, password: Secret) -> Result<Secret, ApiError> {
        let address = connection(&parts.extensions)?.remote.ip();
        let client = Actor::anonymous(address).record();
        let logged_in = self.accounts.log_in(user.to_owned(), password, address).await;
        match &logged_in {
            Ok(_) => self.events.login(&Actor::user(user, None, address).record()),
            Err(error) if matches!(error.code(), Code::Unauthorized | Code::TooMany) => {
                let claimed = self.accounts.recordable(user);
                self.events.denied(&client, "login", claimed, error.problem().detail.clone());
            }
            Err(_) => {}
        }
        logged_in
    }

    /// Browsers send a host's cookies to all of its ports, so clusters on one machine need different names.
    pub(super) fn cookie_name(&self) -> String {
        let ca = self.identity.current().default_ca_fingerprint().to_string();
        format!("__Host-eccluster-{}", &ca[..8])
    }

    /// The header that sets the cookie. `None` removes it.
    pub fn set_session(&self, secret: Option<&Secret>) -> HeaderValue {
        let (name, attributes) = (self.cookie_name(), "Path=/; Secure; HttpOnly; SameSite=Lax");
        let text = match secret {
            // Without an expiry the cookie ends with the browser, and the cluster ends the session.
            Some(secret) => format!("{name}={}; {attributes}", secret.expose()),
            None => format!("{name}=; {attributes}; Max-Age=0"),
        };
        let mut value = HeaderValue::from_str(&text).expect("name, secret and attributes are printable");
        value.set_sensitive(true);
        value
    }

    /// The caller of an API request that a page's script has sent.
    async fn session_caller(&self, parts: &Parts) -> Result<Option<Caller>, ApiError> {
        if parts.headers.contains_key(header::AUTHORIZATION) {
            return Ok(None);
        }
        let Some(session) = self.session(parts).await? else { return Ok(None) };
        if !parts.method.is_safe() {
            let sent = parts.headers.get(CSRF_HEADER).map(HeaderValue::as_bytes).unwrap_or_default();
            session.check_csrf(sent)?;
        }
        Ok(Some(session.caller))
    }

    /// Refuses a request for the metrics, which name nodes and their problems, unless it has a login or needs none.
    pub async fn authorize_scrape(self: &Arc<Self>, parts: &mut Parts) -> Result<(), ApiError> {
        let is_local = connection(&parts.extensions)?.remote.ip().to_canonical().is_loopback();
        if is_local || self.core.accounts().has_open_metrics()? {
            return Ok(());
        }
        match Caller::from_request_parts(parts, self).await {
            Err(error) if error.code() == Code::Unauthorized => {
                Err(error.hint("`eccfg token create NAME --metrics` creates a token for Prometheus"))
            }
            authenticated => authenticated.map(drop),
        }
    }

    /// The caller by the credentials of the request or by the certificate of its connection.
    pub async fn require_caller(&self, parts: &Parts) -> Result<Caller, ApiError> {
        let caller = self.authenticate(&parts.headers, &parts.extensions).await?;
        caller.ok_or_else(|| {
            let message = "the request came without a login";
            let error = ApiError::new(Code::Unauthorized, message);
            // A page of the console has its own form for that, and browsers would open a dialog besides.
            if parts.headers.contains_key(header::COOKIE) { error.without_challenge() } else { error }
        })
    }
}

/// The value of a request's cookie.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let values = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = values.flat_map(|value| value.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(known, _)| *known == name).map(|(_, value)| value)
}

impl Session {
    /// Refuses a request that changes something without the session's token.
    pub fn check_csrf(&self, sent: &[u8]) -> Result<(), ApiError> {
        if bool::from(self.csrf.as_bytes().ct_eq(sent)) {
            return Ok(());
        }
        Err(ApiError::new(Code::Forbidden, "the request does not come from a page of this session")
            .hint("reload the page and try again"))
    }
}
