//! A request for a page: who visits it, and how the page is to be returned.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use ecconfigd_api::accounts::{Action, Caller, Session, authorize};
use ecconfigd_api::extract::{accepts, connection};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::transport::activity::ConnectionInfo;
use http::request::Parts;
use http::{HeaderMap, header};

use super::Console;

/// A request of a user who is logged in.
#[derive(Clone)]
pub(super) struct Visit {
    pub(super) console: Arc<Console>,
    pub(super) connection: Arc<ConnectionInfo>,
    pub(super) caller: Caller,
    /// `None` for a program, which authenticates each request.
    pub(super) session: Option<Session>,
    /// The query of the address, as it was sent.
    pub(super) query: String,
    wants_json: bool,
}

impl FromRequestParts<Arc<Console>> for Visit {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> Result<Self, ApiError> {
        let app = &console.app;
        let has_credentials = parts.headers.contains_key(header::AUTHORIZATION);
        let session = if has_credentials { None } else { app.session(parts).await? };
        let caller = match &session {
            Some(session) => session.caller.clone(),
            None => app.require_caller(parts).await?,
        };
        Ok(Self {
            console: console.clone(),
            connection: connection(&parts.extensions)?,
            caller,
            session,
            query: parts.uri.query().unwrap_or_default().to_owned(),
            wants_json: wants_json(&parts.headers),
        })
    }
}

/// Browsers name HTML first, and programs name JSON or nothing in particular.
fn wants_json(headers: &HeaderMap) -> bool {
    accepts(headers, "application/json") && !accepts(headers, "text/html")
}

impl Visit {
    /// The token that a form has to send.
    pub(super) fn csrf(&self) -> &str {
        self.session.as_ref().map_or("", |session| &session.csrf)
    }

    /// Whether the user may do something: no page has a button that would be refused.
    pub(super) fn may(&self, action: Action<'_>) -> bool {
        self.session.is_some() && authorize(&self.caller, action).is_ok()
    }

    pub(super) fn wants_json(&self) -> bool {
        self.wants_json
    }
}
