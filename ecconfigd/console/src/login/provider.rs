//! Logging in through the OpenID provider: for this browser, or for an `eccfg login` whose code the person types.
//!
//! Links lead to the provider, because the content policy lets no form leave the cluster. A code is read only from a
//! form of this site, so no link can make a person log in for another's machine.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ecconfigd_api::app::{LoggedIn, ProviderReply};
use ecconfigd_api::extract::{Query, connection};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::provider::LoginFor;
use http::request::Parts;
use http::{StatusCode, header};
use maud::{Html, html};

use super::{Form, Wanted, enter, local, problem, received, show, uncached};
use crate::Console;
use crate::submission::Fields;

/// The next page becomes part of a cookie, which has at most 4 KiB.
const MAX_NEXT_BYTES: usize = 2000;

/// The part of the login form that leads to the provider.
pub(super) fn offer(host: &str, form: &Form<'_>) -> Html {
    html! {
        @if form.kept.is_empty() {
            a.button href={ "/login/provider?next=" (escape(form.next)) } { "Log in with " (host) }
        } @else {
            // This page has what the user has written, so it has to stay.
            a.button href="/login/provider" target="_blank" { "Log in with " (host) " in a new tab" }
            button form="continue" name="step" value="continue" { "Then continue here" }
        }
    }
}

pub(crate) async fn begin(State(console): State<Arc<Console>>, Query(wanted): Query<Wanted>, parts: Parts) -> Response {
    let next = if wanted.next.len() <= MAX_NEXT_BYTES { local(&wanted.next) } else { "/" };
    // Any site can link here, and a new login would end the session with its tokens.
    if let Ok(Some(_)) = console.app.session(&parts).await {
        return Redirect::to(next).into_response();
    }
    match console.app.begin_provider_login(&parts, LoginFor::Console { next: next.to_owned() }).await {
        Ok(link) => ([(header::SET_COOKIE, link.cookie)], Redirect::to(&link.url)).into_response(),
        Err(error) => refused(&console, &error),
    }
}

/// The page to which the provider sends the browser back.
pub(crate) async fn finish(
    State(console): State<Arc<Console>>,
    Query(reply): Query<ProviderReply>,
    parts: Parts,
) -> Response {
    let other_attempts = console.app.end_provider_attempt(&parts, &reply);
    let mut response = match console.app.finish_provider_login(&parts, reply).await {
        Ok(LoggedIn::Console { session, next }) => enter(&console, &parts, &session, &next, &Fields::default()).await,
        Ok(LoggedIn::Eccfg { account, host }) => {
            let main = html! {
                div.login {
                    h1 { "eccfg is logged in" }
                    p { "eccfg on " b { (host) } " now acts as " b { (account) } ". You can close this page." }
                }
            };
            uncached(&console, StatusCode::OK, "eccfg is logged in", main)
        }
        Err(error) => return refused(&console, &error),
    };
    response.headers_mut().append(header::SET_COOKIE, other_attempts);
    response
}

pub(crate) async fn code_page(State(console): State<Arc<Console>>) -> Response {
    code_form(&console, None)
}

pub(crate) async fn check_code(State(console): State<Arc<Console>>, request: Request) -> Response {
    match question(&console, request).await {
        Ok(response) => response,
        Err(error) => code_form(&console, Some(&error)),
    }
}

/// Names who asks with the code that was typed, and offers the link that logs that client in.
async fn question(console: &Console, request: Request) -> Result<Response, ApiError> {
    let (parts, fields) = received(console, request).await?;
    let address = connection(&parts.extensions)?.remote.ip();
    let (code, waiting) = console.app.find_login_code(address, fields.get("code")).await?;
    let link = console.app.begin_provider_login(&parts, LoginFor::Eccfg { code }).await?;
    let main = html! {
        div.login {
            h1 { "Is this your eccfg?" }
            p { "The address " b { (waiting.address) } " asks for all your permissions. It calls itself " b { (waiting.host) } "." }
            p { "Behind a load balancer or NAT, other people have that address too." }
            p { b { "Continue only if you have just run eccfg login yourself." } " If you were sent this code, close this page." }
            a.button href=(link.url) { "Log this eccfg in" }
        }
    };
    let page = uncached(console, StatusCode::OK, "Log eccfg in", main);
    Ok(([(header::SET_COOKIE, link.cookie)], page).into_response())
}

fn code_form(console: &Console, error: Option<&ApiError>) -> Response {
    let main = html! {
        form.login method="post" action="/login/code" {
            h1 { "Log eccfg in" }
            @if let Some(error) = error { (problem(error)) }
            label for="code" { "The code that eccfg login has printed" }
            input #code name="code" autocomplete="off" autocapitalize="characters" spellcheck="false" required autofocus;
            button.primary { "Continue" }
        }
    };
    uncached(console, error.map_or(StatusCode::OK, |error| error.code().status()), "Log eccfg in", main)
}

fn refused(console: &Console, error: &ApiError) -> Response {
    show(console, error.code().status(), &Form { problem: Some(error), ..Form::default() })
}
