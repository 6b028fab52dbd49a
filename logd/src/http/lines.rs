//! A page of lines, as `cat` and `grep` select them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse as _, Response};
use config_documents::schema::logd::PathPattern;
use ec_daemon::control::Failure;
use ec_daemon::http_server::HttpError;
use ec_daemon::typed_time::Moment;
use ec_wire::sync::blocking;
use http::StatusCode;
use percent_encoding::percent_decode_str;

use super::App;
use crate::notes::CONFIGURATION;
use crate::read::Filter;
use crate::read::known::{Files, check_names};
use crate::read::matcher::Options;
use crate::read::page::{PAGE_LINES, Selection};
use crate::read::position::Cursor;

/// The parameters of a request.
#[derive(Debug)]
pub(super) struct Query(pub(super) Selection);

impl Query {
    /// Runs [`Self::parse`] on the blocking pool, because compiling a regular expression can take long.
    pub(super) async fn of(log: String, query: Option<String>) -> Result<Self, HttpError> {
        let query = blocking(move || Self::parse(log, query.as_deref())).await;
        query.unwrap_or_else(|_| Err(unavailable("an internal error of logd")))
    }

    /// Parses the query: `node`, `subcluster` (both repeatable), `since`, `until`, `limit`, `grep`,
    /// `ignore_case`, `invert`, `word`, `fixed`.
    fn parse(log: String, query: Option<&str>) -> Result<Self, HttpError> {
        let mut filter = Filter { log, ..Filter::default() };
        let (mut limit, mut cursor) = (PAGE_LINES.0, None);
        let mut regex_options = BTreeMap::new();
        for part in query.unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            let value = percent_decode(value)
                .ok_or_else(|| HttpError::bad_request(format!("{key} is not URL-encoded text")))?;
            let time = |value: &str| {
                let moment = value.parse::<Moment>().map_err(|error| HttpError::bad_request(error.to_string()));
                moment.map(|moment| moment.us)
            };
            match key {
                "node" => filter.nodes.push(value),
                "subcluster" => filter.subclusters.push(value),
                "since" => {
                    // A client that passes `more` unchanged has not encoded the `+` of its zone.
                    let value =
                        Some(value.replace(' ', "+")).filter(|text| Cursor::parse(text).is_some()).unwrap_or(value);
                    (filter.since_us, cursor) = (Some(time(&value)?), Cursor::parse(&value));
                }
                "until" => filter.until_us = Some(time(&value)?),
                "limit" => {
                    let parsed = value.parse().ok().filter(|limit| (1..=PAGE_LINES.1).contains(limit));
                    limit = parsed
                        .ok_or_else(|| HttpError::bad_request(format!("limit is between 1 and {}", PAGE_LINES.1)))?;
                }
                "grep" | "ignore_case" | "invert" | "word" | "fixed" => drop(regex_options.insert(key, value)),
                _ => return Err(HttpError::bad_request(format!("there is no parameter {key}"))),
            }
        }
        let is = |key: &str| regex_options.get(key).is_some_and(|value| value != "false");
        let options =
            Options { ignore_case: is("ignore_case"), invert: is("invert"), word: is("word"), fixed: is("fixed") };
        let refusal = |error: regex::Error| HttpError::bad_request(error.to_string());
        let mut selection = Selection::new(filter, limit, None).map_err(refusal)?;
        let matcher = regex_options.get("grep").map(|pattern| Selection::matcher(pattern, options));
        selection.matcher = matcher.transpose().map_err(refusal)?;
        selection.continue_at(cursor);
        Ok(Self(selection))
    }
}

/// Decodes percent and plus signs; `None` if an escape is incomplete or the result is not UTF-8.
fn percent_decode(value: &str) -> Option<String> {
    // The library would take an incomplete escape literally, and the client would search for something else.
    let is_complete = |escape: &str| escape.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !value.split('%').skip(1).all(is_complete) {
        return None;
    }
    percent_decode_str(&value.replace('+', " ")).decode_utf8().ok().map(Cow::into_owned)
}

pub(super) async fn lines(
    State(app): State<App>,
    Path(log): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, HttpError> {
    let mut query = Query::of(log, query).await?;
    let (pattern, configured) = aggregated(&app)?;
    let _permit = app.pages.acquire().await.map_err(|_| unavailable("the daemon is stopping"))?;
    let page = blocking(move || {
        configured.complete(&mut query.0.filter);
        check_known(&pattern, &query, &configured)?;
        let page = query.0.page(&pattern).map_err(|error| unavailable(&error.to_string()))?;
        // Serialized here as well, because a page has megabytes.
        Ok(Json(page).into_response())
    });
    page.await.unwrap_or_else(|_| Err(unavailable("an internal error of logd")))
}

fn unavailable(what: &str) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, Failure::new(what))
}

/// The pattern of this node's aggregated files, and the names in them.
pub(super) fn aggregated(app: &App) -> Result<(PathPattern, Files), HttpError> {
    let found = app.control.pattern().zip(app.control.files().ok());
    found.ok_or_else(|| match app.control.notes().text_about(CONFIGURATION) {
        Some(refusal) => unavailable(&refusal),
        None => HttpError::not_found("aggregated files are on managers; this node is not one"),
    })
}

/// Refuses logs, nodes and subclusters that do not exist, and those that the files do not separate.
pub(super) fn check_known(pattern: &PathPattern, query: &Query, configured: &Files) -> Result<(), HttpError> {
    check_names(pattern, &query.0.filter, configured).map_err(|failure| match failure.code.as_str() {
        "not_found" => HttpError::new(StatusCode::NOT_FOUND, failure),
        _ => HttpError::new(StatusCode::BAD_REQUEST, failure.code("request")),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn queries_are_parsed_or_refused() {
        let of = |query: &str| Query::parse("mainlog".into(), Some(query));
        let query =
            of("node=n1&node=n2&since=2026-01-01T00:00:00Z&limit=5&grep=a%2Bb+c&ignore_case&invert=false").unwrap();
        assert_eq!((query.0.filter.nodes.len(), query.0.limit), (2, 5));
        assert!(query.0.matches(b"xAAB C") && !query.0.matches(b"ab"));
        let word = of("grep=a.b&word&fixed").unwrap().0;
        assert!(word.matches(b"(a.b)") && !word.matches(b"a.bc") && !word.matches(b"axb"));
        assert!(of("").unwrap().0.matches(b"anything"));
        for invalid in ["limit=0", "limit=10001", "since=soon", "grep=(", "grep=%zz", "grep=%f", "nodes=n1"] {
            assert!(of(invalid).is_err(), "{invalid}");
        }
    }
}
