//! Problems, as pages for browsers. Programs get the API's problem documents.

use std::sync::Arc;

use axum::extract::{FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::Problem;
use ecconfigd_api::extract::accepts;
use ecconfigd_api::problem::{ApiError, ProblemBody};
use http::request::Parts;
use http::{Method, StatusCode};
use maud::{Html, html};

use super::Console;
use super::frame::{Section, document, html_response};
use super::parts::with_code;
use super::visit::Visit;

/// Whether a browser asks for a page.
pub(crate) fn is_for_page(request: &Request) -> bool {
    !request.uri().path().starts_with("/api/") && accepts(request.headers(), "text/html")
}

/// Replaces a problem document by a page with the same status. A visitor without a login is led to the form.
pub(crate) async fn problem_as_page(console: &Arc<Console>, mut parts: Parts, response: Response) -> Response {
    let Some(ProblemBody(problem)) = response.extensions().get().cloned() else { return response };
    let status = response.status();
    if status == StatusCode::UNAUTHORIZED && parts.method == Method::GET {
        let wanted = parts.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        return Redirect::to(&format!("/login?next={}", escape(&wanted))).into_response();
    }
    let visit = Visit::from_request_parts(&mut parts, console).await.ok();
    let section = Section::of(parts.uri.path());
    let user = visit.as_ref().map(|visit| (visit, section));
    // The section itself may be what has failed.
    let way_out =
        if parts.method == Method::GET && status != StatusCode::NOT_FOUND { Section::Overview } else { section };
    let main = html! { (message(&problem)) p { a href=(way_out.address()) { "Go to " (way_out.name()) } } };
    let mut page = html_response(console, document(console, user, &problem.title, main));
    *page.status_mut() = status;
    page
}

/// A problem within a page that has its own heading.
pub(super) fn notice(error: &ApiError) -> Html {
    let problem = error.problem();
    html! {
        div.problem role="alert" {
            p { (with_code(&problem.detail)) }
            @if let Some(hint) = &problem.hint { p.hint { (with_code(hint)) } }
        }
    }
}

/// What went wrong, where, and the way out.
pub(super) fn message(problem: &Problem) -> Html {
    html! {
        div.problem role="alert" {
            h1 { (problem.title) }
            p { (with_code(&problem.detail)) }
            @if let Some(hint) = &problem.hint { p.hint { (with_code(hint)) } }
            @if !problem.mistakes.is_empty() {
                ul { @for mistake in &problem.mistakes { li { (with_code(&mistake.to_string())) } } }
            }
            @if !problem.paths.is_empty() {
                ul { @for path in &problem.paths { li { (path.repo) "/" (path.path) ": " (path.reason) } } }
            }
        }
    }
}
