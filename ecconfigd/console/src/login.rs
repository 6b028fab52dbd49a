//! Logging in and out.
//!
//! The form needs no token, because there is no session yet. Another site that sends it, to have its victim
//! work in a foreign account, is recognized by the headers that browsers add. A new login ends the session
//! before it.

pub(super) mod provider;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use ecconfigd_api::accounts::password::Secret;
use ecconfigd_api::extract::{Query, connection, read_body};
use ecconfigd_api::problem::{ApiError, Code};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode, header};
use maud::{Html, html};
use serde::Deserialize;

use super::Console;
use super::frame::{document, html_response};
use super::submission::{Fields, KEPT, Submission, is_check};
use super::visit::Visit;

/// Where to go after the login.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    next: String,
}

/// What the form shows.
#[derive(Default)]
struct Form<'a> {
    user: &'a str,
    next: &'a str,
    problem: Option<&'a ApiError>,
    /// The fields of another form, which is sent to `next` after the login.
    kept: Fields,
}

pub(super) async fn page(
    State(console): State<Arc<Console>>,
    Query(wanted): Query<Wanted>,
    visit: Result<Visit, ApiError>,
) -> Response {
    match visit {
        Ok(visit) if visit.session.is_some() => Redirect::to(local(&wanted.next)).into_response(),
        _ => show(&console, StatusCode::OK, &Form { next: &wanted.next, ..Form::default() }),
    }
}

/// The form, in place of the page at `/`.
pub(super) fn instead_of_overview(console: &Console) -> Response {
    show(console, StatusCode::OK, &Form::default())
}

/// The form for a user whose session has ended while another form was filled in.
pub(super) fn session_ended(console: &Console, parts: &Parts, fields: &Fields) -> Response {
    if !is_same_origin(parts) && !is_check(parts, fields) {
        return foreign().into_response();
    }
    session_ended_form(console, parts.uri.path(), fields.without_secrets())
}

fn session_ended_form(console: &Console, next: &str, kept: Fields) -> Response {
    let problem = ApiError::new(Code::Unauthorized, "your session has ended")
        .hint("log in to continue; what you have written is kept");
    show(console, StatusCode::UNAUTHORIZED, &Form { next, problem: Some(&problem), kept, user: "" })
}

pub(super) async fn log_in(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (parts, fields) = match received(&console, request).await {
        Ok(received) => received,
        Err(error) => return error.into_response(),
    };
    let (user, next) = (fields.get("username"), fields.get("next"));
    let kept = fields.kept();
    // The user has logged in through the provider in another tab.
    if fields.get("step") == "continue" {
        return match console.app.session(&parts).await {
            Ok(Some(session)) => resume(&console, &session.csrf, next, &kept),
            _ => session_ended_form(&console, next, kept),
        };
    }
    let secret = Secret::new(fields.get("password").to_owned());
    match console.app.log_in(&parts, user, secret).await {
        Ok(session) => enter(&console, &parts, &session, next, &kept).await,
        Err(error) => {
            let form = Form { user, next, problem: Some(&error), kept };
            show(&console, error.code().status(), &form)
        }
    }
}

/// Logs in with the secret of a link, which the page's script has taken from the address.
pub(super) async fn follow_link(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (parts, fields) = match received(&console, request).await {
        Ok(received) => received,
        Err(error) => return error.into_response(),
    };
    let secret = Secret::new(fields.get("secret").to_owned());
    let logged_in = match connection(&parts.extensions) {
        Ok(info) => console.app.accounts.follow_login_link(&secret, info.remote.ip()).await,
        Err(error) => Err(error),
    };
    match logged_in {
        Ok(session) => enter(&console, &parts, &session, "/", &Fields::default()).await,
        Err(error) => show(&console, error.code().status(), &Form { problem: Some(&error), ..Form::default() }),
    }
}

pub(super) async fn log_out(Submission { visit, .. }: Submission) -> Response {
    let app = &visit.console.app;
    if let Err(error) = app.accounts.log_out(&visit.caller).await {
        return error.into_response();
    }
    // Pages that a browser keeps for a step back are gone, too, and so are the drafts.
    let clear = (HeaderName::from_static("clear-site-data"), HeaderValue::from_static("\"cache\", \"storage\""));
    ([(header::SET_COOKIE, app.set_session(None)), clear], Redirect::to("/login")).into_response()
}

async fn received(console: &Console, request: Request) -> Result<(Parts, Fields), ApiError> {
    let (parts, body) = request.into_parts();
    if !is_same_origin(&parts) {
        return Err(foreign());
    }
    let limits = console.app.limits.current();
    // Besides user and password, it may have the fields of a form that was interrupted.
    let body = read_body(Request::from_parts(parts.clone(), body), 2 * limits.body_bytes, &limits).await?;
    Ok((parts, Fields::parse(&body)))
}

fn foreign() -> ApiError {
    ApiError::new(Code::Forbidden, "the form comes from another site").hint("open this server's own address to log in")
}

/// Whether the form was sent from a page of this server. Programs send none of these headers.
fn is_same_origin(parts: &Parts) -> bool {
    let text = |name: &str| parts.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, None) => true,
        (None, Some(origin)) => {
            let host = parts.uri.authority().map(|authority| authority.as_str()).or(text("host"));
            host.is_some_and(|host| origin.split_once("://").is_some_and(|(_, of)| of.eq_ignore_ascii_case(host)))
        }
    }
}

/// Sets the cookie, and leads on: to a page, or back to the form that was interrupted.
async fn enter(console: &Console, parts: &Parts, secret: &Secret, next: &str, kept: &Fields) -> Response {
    let accounts = &console.app.accounts;
    if let Ok(Some(former)) = console.app.session(parts).await {
        drop(accounts.log_out(&former.caller).await);
    }
    let cookie = [(header::SET_COOKIE, console.app.set_session(Some(secret)))];
    if kept.is_empty() {
        return (cookie, Redirect::to(local(next))).into_response();
    }
    let session = async { accounts.session(secret.expose(), connection(&parts.extensions)?.remote.ip()).await };
    let csrf = session.await.ok().flatten().map(|session| session.csrf).unwrap_or_default();
    (cookie, resume(console, &csrf, next, kept)).into_response()
}

/// The page that sends an interrupted form on.
fn resume(console: &Console, csrf: &str, next: &str, kept: &Fields) -> Response {
    let main = html! {
        h1 { "You are logged in again" }
        form method="post" action=(local(next)) {
            input type="hidden" name="csrf" value=(csrf);
            (hidden("", kept))
            p { "Nothing was lost." }
            button.primary autofocus { "Continue" }
        }
    };
    html_response(console, document(console, None, "Continue", main))
}

fn hidden(prefix: &str, fields: &Fields) -> Html {
    html! { @for (name, value) in fields.iter() { input type="hidden" name={ (prefix) (name) } value=(value); } }
}

/// An address of this server. Anything else could lead a user to another site behind a login.
fn local(next: &str) -> &str {
    let is_local = next.starts_with('/') && !next.starts_with("//") && !next.contains(['\\', '\r', '\n', '\t']);
    if is_local && next.is_ascii() && !next.starts_with("/login") { next } else { "/" }
}

fn show(console: &Console, status: StatusCode, form: &Form<'_>) -> Response {
    let provider_host = console.app.provider_host();
    let main = html! {
        form.login method="post" action="/login" {
            h1 { "Log in" }
            @if let Some(error) = form.problem { (problem(error)) }
            @if let Some(host) = &provider_host { (provider::offer(host, form)) }
            label for="username" { "User" }
            input #username name="username" value=(form.user) autocomplete="username" autocapitalize="none"
                required autofocus[form.user.is_empty() && provider_host.is_none()];
            label for="password" { "Password" }
            input #password name="password" type="password" autocomplete="current-password" required
                autofocus[!form.user.is_empty()];
            input type="hidden" name="next" value=(form.next);
            (hidden(KEPT, &form.kept))
            button.primary { "Log in" }
        }
        @if provider_host.is_some() && !form.kept.is_empty() {
            // A form of its own, so that Enter in the password field still logs in.
            form id="continue" method="post" action="/login" {
                input type="hidden" name="next" value=(form.next);
                (hidden(KEPT, &form.kept))
            }
        }
    };
    uncached(console, status, "Log in", main)
}

fn problem(error: &ApiError) -> Html {
    html! {
        div.problem role="alert" {
            p { (error.problem().detail) }
            @if let Some(hint) = &error.problem().hint { p.hint { (hint) } }
        }
    }
}

/// A page without a user, which no cache keeps.
fn uncached(console: &Console, status: StatusCode, title: &str, main: Html) -> Response {
    let mut response = html_response(console, document(console, None, title, main));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn login_leads_to_this_server_only() {
        for good in ["/", "/nodes/n1?x=1", "/configuration/default/file/a%20b"] {
            assert_eq!(local(good), good);
        }
        for bad in ["", "nodes", "//evil.example", "/\\evil.example", "https://evil.example", "/\r\nx", "/login?next=/"]
        {
            assert_eq!(local(bad), "/", "{bad:?}");
        }
    }

    #[test]
    fn forms_of_other_sites_are_recognized() {
        let sent = |headers: &[(&str, &str)]| {
            let mut request = http::Request::post("/login");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            is_same_origin(&request.body(()).unwrap().into_parts().0)
        };
        let host = ("host", "n1:2027");
        for same in [
            &[host][..],
            &[host, ("sec-fetch-site", "same-origin"), ("origin", "https://n1:2027")],
            &[host, ("origin", "https://n1:2027")],
        ] {
            assert!(sent(same), "{same:?}");
        }
        for other in [
            &[host, ("sec-fetch-site", "cross-site")][..],
            &[host, ("sec-fetch-site", "same-site"), ("origin", "https://n1:2028")],
            &[host, ("origin", "https://n1:2028")],
            &[host, ("origin", "null")],
        ] {
            assert!(!sent(other), "{other:?}");
        }
    }
}
