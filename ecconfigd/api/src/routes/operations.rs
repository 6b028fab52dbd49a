//! Endpoints for operators and their tools: liveness, readiness, metrics, the OpenAPI document.
//!
//! None of these needs a permit, and only the metrics need credentials: they must respond when nothing else does.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_daemon::http_server::metrics_response;
use ec_wire::sync::blocking;
use ec_wire::{Health, Problem};
use ecconfigd_replica::core::Readiness;
use http::request::Parts;
use http::{HeaderValue, header};
use utoipa_axum::router::OpenApiRouter;

use crate::app::App;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(healthz))
        .routes(routes!(readyz))
        .routes(routes!(metrics))
        .routes(routes!(openapi))
}

/// Reports that the process is alive.
#[utoipa::path(get, path = "/healthz", tag = "operations", operation_id = "healthz", security(()), responses(
    (status = 200, description = "Alive", body = Health),
))]
async fn healthz() -> JsonBody<Health> {
    JsonBody(Health { status: "ok".into() })
}

/// Reports whether the server has caught up with the log and serves requests.
#[utoipa::path(get, path = "/readyz", tag = "operations", operation_id = "readyz", security(()), responses(
    (status = 200, description = "Ready", body = Health),
    (status = 503, description = "Not ready, and why", body = Problem, content_type = "application/problem+json"),
))]
async fn readyz(State(app): State<Arc<App>>) -> Result<Response, ApiError> {
    let why = match app.core.readiness() {
        Readiness::Ready if !app.draining.is_cancelled() => {
            // For pages of another server that has ended: they look for one that is ready.
            let for_all_sites = [(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"))];
            return Ok((for_all_sites, JsonBody(Health { status: "ok".into() })).into_response());
        }
        Readiness::Ready | Readiness::Stopping => "the server is stopping".to_owned(),
        Readiness::Starting(why) => format!("starting: {why}"),
        Readiness::NotReady(why) | Readiness::Upgrading(why) => format!("not ready: {why}"),
        Readiness::ReadOnly(why) | Readiness::DiskFull(why) => format!("read-only: {why}"),
        Readiness::OutOfService(why) => why,
        Readiness::Failed(why) => format!("failed: {why}"),
    };
    Err(ApiError::new(Code::Unavailable, why))
}

/// Returns metrics for Prometheus, in OpenMetrics if `Accept` names it.
///
/// Needs a login, such as a token for metrics, except from a loopback address. A cluster from an earlier release needs
/// none until its first token for metrics is created.
#[utoipa::path(get, path = "/metrics", tag = "operations", operation_id = "metrics", security(("basic" = []), ("bearer" = []), ("node" = []), ()), responses(
    (status = 200, description = "The metrics", content(
        (String = "text/plain"), (String = "application/openmetrics-text"),
    )),
))]
async fn metrics(State(app): State<Arc<App>>, mut parts: Parts) -> Result<Response, ApiError> {
    app.authorize_scrape(&mut parts).await?;
    // Not on a reader's permit: metrics must be available when all readers are busy.
    let work = blocking(move || app.metrics.render(&app));
    let text = work.await.map_err(|error| ApiError::internal(&error))?;
    Ok(metrics_response(&parts.headers, text))
}

/// Returns this document.
#[utoipa::path(get, path = "/api/v1/openapi.json", tag = "operations", operation_id = "openapi", security(()), responses(
    (status = 200, description = "OpenAPI 3.1", body = Object),
))]
async fn openapi() -> Response {
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    ([content_type], super::openapi_json()).into_response()
}
