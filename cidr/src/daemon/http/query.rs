//! Queries: `/query`, `/series`, `/count`.

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use cidr_engine::{Block, BlockError, Format};
use ec_daemon::http_server::HttpError;
use ec_wire::units::HumanDuration;
use futures::StreamExt as _;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio_stream::wrappers::ReceiverStream;

use super::App;
use crate::daemon::control;
use crate::daemon::queries::{self, Chunk, QueryFailure};
use crate::service::{Count, blocking_command};

impl From<QueryFailure> for HttpError {
    fn from(failure: QueryFailure) -> Self {
        let status = match failure {
            QueryFailure::Invalid(_) => StatusCode::BAD_REQUEST,
            QueryFailure::Unavailable(_) | QueryFailure::Busy => StatusCode::SERVICE_UNAVAILABLE,
            QueryFailure::Timeout { .. } => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, failure.failure())
    }
}

/// `/query?q=…&format=text|json|csv`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryParameters {
    q: String,
    format: Option<String>,
}

/// Runs a query and streams the response. A failure after the first rows aborts the body, which clients
/// detect.
pub(super) async fn query(
    State(app): State<App>,
    parameters: Result<Query<QueryParameters>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    let Query(QueryParameters { q, format }) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    run(&app, q, format, &headers).await
}

/// `/query?format=…` with the query as the body: one with thousands of addresses is too long for a URL.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PostedParameters {
    format: Option<String>,
}

pub(super) async fn posted(
    State(app): State<App>,
    parameters: Result<Query<PostedParameters>, QueryRejection>,
    headers: HeaderMap,
    query: String,
) -> Result<Response, HttpError> {
    let Query(PostedParameters { format }) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    run(&app, query, format, &headers).await
}

async fn run(app: &App, query: String, format: Option<String>, headers: &HeaderMap) -> Result<Response, HttpError> {
    let format = match format {
        Some(name) => {
            control::parse_format(&name).map_err(|failure| HttpError::new(StatusCode::BAD_REQUEST, failure))?
        }
        None => accepted_format(headers),
    };
    let complete_since = queries::complete_since(&app.service, &query).await;
    let mut chunks = queries::start(&app.service, query, format).await?;
    // The status depends on the first chunk.
    let first = match chunks.recv().await {
        Some(Err(failure)) => return Err(failure.into()),
        Some(Ok(bytes)) => bytes,
        None => Bytes::new(),
    };
    let rest = ReceiverStream::new(chunks).map(|chunk: Chunk| chunk.map_err(|failure| failure.failure()));
    let body = Body::from_stream(futures::stream::once(async { Ok(first) }).chain(rest));
    let coverage = complete_since.map(|since| [(crate::coverage::HEADER, since)]);
    // A header is ASCII, and a reason may name any path.
    let lacks = queries::lacks(&app.service).map(|why| why.replace(|c: char| !c.is_ascii_graphic(), " "));
    let lacks = lacks.map(|why| [(crate::arrivals::HEADER, why)]);
    Ok(([(CONTENT_TYPE, media_type(format))], coverage, lacks, body).into_response())
}

fn accepted_format(headers: &HeaderMap) -> Format {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match accept {
        _ if accept.contains("application/json") => Format::Json,
        _ if accept.contains("text/csv") => Format::Csv,
        _ => Format::Text,
    }
}

const fn media_type(format: Format) -> &'static str {
    match format {
        Format::Text => "text/plain; charset=utf-8",
        Format::Json => "application/json",
        Format::Csv => "text/csv; charset=utf-8",
    }
}

/// The series with their first and last windows, and their monitors.
pub(super) async fn series(State(app): State<App>) -> Result<Json<Value>, HttpError> {
    let series = blocking_command(move || Ok(control::series(&app.service))).await;
    series.map(Json).map_err(|failure| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure))
}

/// `/count?series=…&block=…&last=30m`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CountParameters {
    pub(super) series: String,
    block: String,
    last: String,
}

impl CountParameters {
    /// The block, and how many seconds back to count.
    pub(super) fn parse(&self) -> Result<(Block, u64), HttpError> {
        let block = self.block.parse().map_err(|error: BlockError| HttpError::bad_request(error.to_string()))?;
        let last: HumanDuration =
            self.last.parse().map_err(|error| HttpError::bad_request(format!("last: {error}")))?;
        Ok((block, last.as_millis().div_ceil(1_000)))
    }
}

/// The recent count of the whole cluster.
pub(super) async fn count(
    State(app): State<App>,
    parameters: Result<Query<CountParameters>, QueryRejection>,
) -> Result<Json<Count>, HttpError> {
    let Query(parameters) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let (block, last_s) = parameters.parse()?;
    let count = app.service.count(&parameters.series, &block, last_s).await;
    Ok(Json(count.map_err(|failure| HttpError::new(StatusCode::BAD_REQUEST, failure))?))
}
