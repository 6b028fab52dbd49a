//! Forms: who sends one, its fields, and the proof that it comes from a page of the session.
//!
//! Nothing that a user has written is lost: when the session has ended meanwhile, the form for the login
//! keeps all fields, and sends them on afterwards. It keeps none from another site, which could otherwise have
//! its own form sent with the new session.

use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Response};
use ecconfigd_api::extract::{accepts, read_body, work_on};
use ecconfigd_api::problem::{ApiError, Code};
use http::request::Parts;

use super::visit::Visit;
use super::{Console, login};

/// In front of the names of fields that the form for the login keeps for another one.
pub(super) const KEPT: &str = "kept.";

/// The fields of a form in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(super) fn parse(body: &[u8]) -> Self {
        Self(form_urlencoded::parse(body).into_owned().collect())
    }

    /// A field's text; empty if there is none.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// The lines of a field's text, without empty ones.
    pub(super) fn lines(&self, name: &str) -> Vec<String> {
        self.get(name).lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// The values of all fields with this name.
    pub(super) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(known, _)| known == name).map(|(_, value)| value.clone()).collect()
    }

    /// Fields that a page may have: neither the token of a former session nor passwords.
    pub(super) fn without_secrets(&self) -> Self {
        Self(self.0.iter().filter(|(name, _)| name != "csrf" && !name.starts_with("password")).cloned().collect())
    }

    /// The fields of another form that this one keeps.
    pub(super) fn kept(&self) -> Self {
        let kept = |(name, value): &(String, String)| Some((name.strip_prefix(KEPT)?.to_owned(), value.clone()));
        Self(self.0.iter().filter_map(kept).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// A form that a user has sent from a page of the console.
pub(super) struct Submission {
    pub(super) visit: Visit,
    pub(super) fields: Fields,
}

impl FromRequest<Arc<Console>> for Submission {
    type Rejection = Response;

    async fn from_request(request: Request, console: &Arc<Console>) -> Result<Self, Response> {
        let (mut parts, body) = request.into_parts();
        let for_browser = accepts(&parts.headers, "text/html");
        let visit = Visit::from_request_parts(&mut parts, console).await;
        let limits = console.app.limits.current();
        // As over the API, only a user may send as much as a commit has.
        let limit_bytes = if visit.is_ok() { limits.commit_bytes } else { limits.body_bytes };
        let body = read_body(Request::from_parts(parts.clone(), body), limit_bytes, &limits).await;
        let body = body.map_err(ApiError::into_response)?;
        let fields = work_on(body.len(), move || Fields::parse(&body)).await.map_err(ApiError::into_response)?;
        let visit = match visit {
            Ok(visit) => visit,
            Err(error) if error.code() == Code::Unauthorized && for_browser => {
                return Err(login::session_ended(console, &parts, &fields));
            }
            Err(error) => return Err(error.into_response()),
        };
        if !is_check(&parts, &fields) {
            visit.check_csrf(fields.get("csrf")).map_err(ApiError::into_response)?;
        }
        Ok(Self { visit, fields })
    }
}

/// Whether a form only shows a text in the editor. It changes nothing, so it may come from anywhere: a page
/// whose server has ended sends its text to another one.
pub(super) fn is_check(parts: &Parts, fields: &Fields) -> bool {
    let path = parts.uri.path();
    path.starts_with("/configuration/") && path.ends_with("/edit") && fields.get("step") == "check"
}

impl Visit {
    fn check_csrf(&self, sent: &str) -> Result<(), ApiError> {
        match &self.session {
            Some(session) => session.check_csrf(sent.as_bytes()),
            None => Err(ApiError::new(Code::Forbidden, "forms need a login in the browser")
                .hint("programs use the API: /api/v1/openapi.json")),
        }
    }
}
