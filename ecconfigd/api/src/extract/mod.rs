//! Extractors that parse requests. Every rejection is a problem document.

mod json_error;

use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::response::IntoResponse as _;
use bytes::{Bytes, BytesMut};
use ec_wire::RevisionSpec;
use ec_wire::sync::blocking;
use ec_wire::units::HumanSize;
use ecconfigd_replica::environment::INLINE_BYTES;
use futures::StreamExt as _;
use http::request::Parts;
use http::{HeaderMap, header};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::app::App;
use crate::limits::Limits;
use crate::problem::{ApiError, Code};
pub use crate::transport::activity::connection;

/// Parameters of the path. A value that cannot be parsed names nothing that exists, hence 404.
pub struct Path<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match axum::extract::Path::<T>::from_request_parts(parts, state).await {
            Ok(axum::extract::Path(value)) => Ok(Self(value)),
            Err(rejection) => Err(ApiError::not_found(in_plain_terms(&rejection.body_text()))),
        }
    }
}

/// Parameters of the query.
pub struct Query<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match axum::extract::Query::<T>::from_request_parts(parts, state).await {
            Ok(axum::extract::Query(value)) => Ok(Self(value)),
            Err(rejection) => Err(ApiError::bad_request(in_plain_terms(&rejection.body_text()))),
        }
    }
}

/// What is wrong with a parameter, without the terms of Rust.
fn in_plain_terms(rejection: &str) -> String {
    const TERMS: [(&str, &str); 7] = [
        ("Failed to deserialize query string: ", ""),
        ("Invalid URL: ", ""),
        ("invalid digit found in string", "expected a whole number"),
        ("cannot parse integer from empty string", "expected a whole number"),
        ("number too large to fit in target type", "the number is too large"),
        ("provided string was not `true` or `false`", "expected true or false"),
        ("duplicate field", "there is more than one"),
    ];
    TERMS.iter().fold(rejection.to_owned(), |text, (rust, plain)| text.replace(rust, plain))
}

/// A type that is read from a JSON body.
pub trait Payload: DeserializeOwned + Send + 'static {
    /// The largest body that is accepted.
    fn limit_bytes(limits: &Limits) -> usize {
        limits.body_bytes
    }
}

/// A JSON body.
pub struct Json<T>(pub T);

impl<T: Payload> FromRequest<Arc<App>> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, ApiError> {
        if !is_json(request.headers()) {
            return Err(ApiError::new(Code::MediaType, "the body must be application/json"));
        }
        let limits = app.limits.current();
        let body = read_body(request, T::limit_bytes(&limits), &limits).await?;
        parse(body).await.map(Self)
    }
}

/// Runs work on a request's bytes: in place if they are few, else on a blocking thread.
pub async fn work_on<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    if bytes <= INLINE_BYTES {
        return Ok(work());
    }
    blocking(work).await.map_err(|error| ApiError::internal(&error))
}

async fn parse<T: Payload>(body: Bytes) -> Result<T, ApiError> {
    work_on(body.len(), move || json_error::parse(&body)).await?
}

fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = value.split(';').next().unwrap_or_default().trim();
    essence.eq_ignore_ascii_case("application/json")
        || (essence.len() > 5 && essence[essence.len() - 5..].eq_ignore_ascii_case("+json"))
}

/// Reads a whole body within its size limit and the stall timeout.
pub async fn read_body(request: Request, limit_bytes: usize, limits: &Limits) -> Result<Bytes, ApiError> {
    let too_large = || {
        let limit = HumanSize::from_bytes(limit_bytes as u64);
        let error = ApiError::new(Code::TooLarge, format!("the body may have at most {limit}"));
        // The limit of other bodies is fixed.
        if limit_bytes != limits.commit_bytes {
            return error;
        }
        error.hint(
            "`git push` and `eccfg commit` take more; for the API, raise body_size under [limits] in ecconfigd.toml",
        )
    };
    let announced =
        request.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if announced.is_some_and(|length| length > limit_bytes as u64) {
        return Err(too_large());
    }
    let mut stream = request.into_body().into_data_stream();
    let mut body = BytesMut::new();
    while let Some(chunk) = next_chunk(&mut stream, limits).await? {
        if body.len() + chunk.len() > limit_bytes {
            return Err(too_large());
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// The next chunk of a body, within the stall timeout.
pub async fn next_chunk(stream: &mut axum::body::BodyDataStream, limits: &Limits) -> Result<Option<Bytes>, ApiError> {
    match tokio::time::timeout(limits.stall_timeout, stream.next()).await {
        Err(_) => Err(ApiError::new(Code::TooSlow, "the body stalled for too long")),
        Ok(None) => Ok(None),
        Ok(Some(Ok(chunk))) => Ok(Some(chunk)),
        Ok(Some(Err(error))) => Err(ApiError::bad_request(format!("the body was truncated: {error}"))),
    }
}

/// Deserializes `47` or `r47` from a query.
pub fn revision_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    match Option::<RevisionSpec>::deserialize(deserializer)? {
        None => Ok(None),
        Some(RevisionSpec::Number(number)) => Ok(Some(number)),
        Some(RevisionSpec::Commit(text)) => Err(serde::de::Error::custom(format!("{text} is not a revision number"))),
    }
}

/// Deserializes a number of the range that the API's description has: 63 bits, as most languages.
pub fn number<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let Some(number) = Option::<u64>::deserialize(deserializer)? else { return Ok(None) };
    let number = Some(number).filter(|number| i64::try_from(*number).is_ok()).and_then(|number| number.try_into().ok());
    number.map(Some).ok_or_else(|| serde::de::Error::custom("the number is too large"))
}

/// The waiting time in `Prefer: wait=SECONDS` (RFC 7240).
pub fn preferred_wait_s(headers: &HeaderMap) -> Option<u64> {
    let values = headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let mut tokens = values.flat_map(|value| value.split([',', ';'])).map(str::trim);
    tokens.find_map(|token| {
        let (name, value) = token.split_once('=')?;
        if !name.trim().eq_ignore_ascii_case("wait") {
            return None;
        }
        value.trim().trim_matches('"').parse().ok()
    })
}

/// Whether `Accept` names this media type. Wildcards do not count: JSON is the default.
pub fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut ranges = values.flat_map(|value| value.split(',')).map(|range| range.split(';').next().unwrap_or_default());
    ranges.any(|range| range.trim().eq_ignore_ascii_case(media_type))
}

/// The response for an unknown path.
pub async fn not_found(request: Request) -> axum::response::Response {
    ApiError::not_found(format!("there is nothing at {}", request.uri().path())).into_response()
}

/// The response for a method that a path does not support. axum adds `Allow`.
pub async fn method_not_allowed(request: Request) -> axum::response::Response {
    let message = format!("{} cannot be used on {}", request.method(), request.uri().path());
    ApiError::new(Code::MethodNotAllowed, message).into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn headers(name: &'static str, value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        headers
    }

    #[tokio::test]
    async fn wrong_parameters_are_named_in_plain_terms() {
        #[derive(Debug, Deserialize)]
        struct Wanted {
            #[serde(default, rename = "limit", deserialize_with = "number")]
            _limit: Option<u16>,
            #[serde(rename = "deep")]
            _deep: Option<bool>,
        }
        for (query, expected) in [
            ("limit=-1", "limit: expected a whole number"),
            ("limit=", "limit: expected a whole number"),
            ("limit=70000", "limit: the number is too large"),
            ("limit=9223372036854775808", "limit: the number is too large"),
            ("deep=yes", "deep: expected true or false"),
            ("limit=1&limit=2", "there is more than one `limit`"),
        ] {
            let request = http::Request::get(format!("/?{query}")).body(()).unwrap();
            let rejected = Query::<Wanted>::from_request_parts(&mut request.into_parts().0, &()).await.err().unwrap();
            assert_eq!(rejected.problem().detail, expected, "{query}");
        }
    }

    #[test]
    fn prefer_wait_is_parsed() {
        assert_eq!(preferred_wait_s(&headers("prefer", "respond-async, wait=10")), Some(10));
        assert_eq!(preferred_wait_s(&headers("prefer", "Wait=\"3\"")), Some(3));
        assert_eq!(preferred_wait_s(&headers("prefer", "wait=soon")), None);
        assert_eq!(preferred_wait_s(&HeaderMap::new()), None);
    }

    #[test]
    fn media_types_are_recognized() {
        assert!(accepts(&headers("accept", "text/html, text/event-stream;q=0.9"), "text/event-stream"));
        assert!(!accepts(&headers("accept", "*/*"), "text/event-stream"));
        assert!(is_json(&headers("content-type", "application/json; charset=utf-8")));
        assert!(is_json(&headers("content-type", "application/merge-patch+json")));
        assert!(!is_json(&headers("content-type", "text/plain")));
        assert!(!is_json(&HeaderMap::new()));
    }
}
