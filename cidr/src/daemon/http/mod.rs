//! The HTTP server on port 9000. Handlers only translate to [`crate::service::Service`], after `access` has
//! authorized the request.

mod access;
mod cluster;
mod events;
mod listen;
mod lists;
mod query;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::response::Response;
use axum::routing::{get, post};
use ec_daemon::client::accounts::Accounts;
use ec_daemon::http_server::{HttpError, metrics_response};
use http::{HeaderMap, StatusCode};
use tokio_util::sync::CancellationToken;

pub use listen::Listener;
pub use lists::lookup_lines;

use crate::delivery::MAX_DELIVERY_BYTES;
use crate::service::{Service, blocking_command};

/// The limit for events, bulk lookups and blocks.
const MAX_BODY_BYTES: usize = 16 << 20;

/// The state of the handlers.
#[derive(Clone)]
struct App {
    service: Arc<Service>,
    accounts: Option<Arc<Accounts>>,
    /// Ends the requests that wait.
    stop: CancellationToken,
}

pub fn router(service: Arc<Service>, accounts: Option<Accounts>, stop: CancellationToken) -> Router {
    let app = App { service, accounts: accounts.map(Arc::new), stop };
    let readers = Router::new()
        .route("/query", get(query::query).post(query::posted))
        .route("/series", get(query::series))
        .route("/count", get(query::count))
        .route("/lists", get(lists::lists))
        .route("/blocks", get(lists::blocks))
        .route("/lists/blocked", get(lists::blocked))
        .route("/lists/lookup", get(lists::lookup).post(lists::lookup_bulk))
        .route_layer(axum::middleware::from_fn_with_state(app.clone(), access::readers));
    let writers = Router::new()
        .route("/events", post(events::events))
        .route("/remove", post(events::remove))
        .route_layer(axum::middleware::from_fn_with_state(app.clone(), access::writers));
    let nodes = Router::new()
        .route("/cluster/windows", post(cluster::windows).layer(DefaultBodyLimit::max(MAX_DELIVERY_BYTES)))
        .route("/cluster/count", get(cluster::count))
        .route("/cluster/events", get(cluster::events))
        .route("/cluster/interfaces", get(cluster::interfaces))
        .route("/cluster/logins", get(cluster::logins).post(cluster::merge_logins))
        .route("/cluster/remove", post(cluster::remove))
        .route(
            "/cluster/blocked",
            get(cluster::blocked).post(cluster::merge_blocked).layer(DefaultBodyLimit::max(MAX_BODY_BYTES)),
        )
        .route_layer(axum::middleware::from_fn(access::nodes));
    let public = Router::new().route("/healthz", get(healthz)).route("/metrics", get(metrics));
    let guarded = readers.merge(writers).layer(DefaultBodyLimit::max(MAX_BODY_BYTES)).merge(nodes);
    let all =
        guarded.route_layer(axum::middleware::from_fn_with_state(app.clone(), access::no_former_members)).merge(public);
    all.fallback(|| async { HttpError::not_found("there is nothing at this path") }).with_state(app)
}

async fn healthz() -> &'static str {
    "ok\n"
}

async fn metrics(State(app): State<App>, headers: HeaderMap) -> Result<Response, HttpError> {
    // Rendering reads files in /proc.
    let text = blocking_command(move || Ok(app.service.metrics.registry.render())).await;
    let text = text.map_err(|failure| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, failure))?;
    Ok(metrics_response(&headers, text))
}
