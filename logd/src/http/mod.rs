//! Reading over HTTP, for the console and for scripts: the output of `logd logs`, `cat`, `grep` and `tail -f`
//! as JSON.
//!
//! It is served on the port of the log service, to clients that negotiate `http/1.1` instead of the log
//! protocol. All requests are read-only. A page is limited in lines, bytes and time, and tells whether there
//! is more.

mod access;
mod follow;
mod lines;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use ec_daemon::client::accounts::Accounts;
use ec_daemon::http_server::{HttpError, metrics_response, serve_http1};
use http::{HeaderMap, StatusCode};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::control::Control;
use crate::control::messages::LogsArgs;
use crate::wire::PeerIdentity;

/// Pages that are built concurrently: each reads files at the speed of the disk. Further requests wait.
const MAX_PAGES: usize = 2;
/// Concurrent followers; each checks its files four times a second.
const MAX_FOLLOWERS: usize = 32;

/// The state of the handlers.
#[derive(Clone)]
struct App {
    control: Control,
    accounts: Option<Arc<Accounts>>,
    pages: Arc<Semaphore>,
    followers: Arc<Semaphore>,
}

/// The routes, ready to serve connections.
#[derive(Clone, derive_more::Debug)]
#[debug("Http")]
pub struct Http(Router);

impl Http {
    /// Serves nodes, and the accounts of the cluster.
    pub fn new(control: Control, accounts: Option<Accounts>) -> Self {
        let app = App {
            control,
            accounts: accounts.map(Arc::new),
            pages: Arc::new(Semaphore::new(MAX_PAGES)),
            followers: Arc::new(Semaphore::new(MAX_FOLLOWERS)),
        };
        let readers = Router::new()
            .route("/logs", get(journals))
            .route("/logs/{log}/lines", get(lines::lines))
            .route("/logs/{log}/follow", get(follow::follow))
            .route_layer(axum::middleware::from_fn_with_state(app.clone(), access::readers));
        let public = Router::new().route("/healthz", get(|| async { "ok\n" })).route("/metrics", get(metrics));
        let all = readers.merge(public).fallback(|| async { HttpError::not_found("there is nothing at this path") });
        Self(all.with_state(app))
    }

    /// Serves one connection until it ends or `stop` is cancelled.
    pub(crate) async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        peer: Option<PeerIdentity>,
        stop: &CancellationToken,
    ) {
        // Responses in progress are bounded, except for followers, which reconnect.
        serve_http1(stream, self.0.clone(), access::Peer(peer), stop).await;
    }
}

/// `logd logs --json`, of this node or with `?all` of every node.
async fn journals(State(app): State<App>, request: Request) -> Result<Json<Value>, HttpError> {
    let all = request.uri().query().unwrap_or_default().split('&').any(|part| part == "all" || part == "all=true");
    let args = LogsArgs { all, nodes: Vec::new() };
    app.control.logs(args).await.map(Json).map_err(|failure| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure))
}

async fn metrics(State(app): State<App>, headers: HeaderMap) -> Result<Response, HttpError> {
    let text = app.control.metrics().await;
    let text = text.map_err(|failure| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, failure))?;
    Ok(metrics_response(&headers, text))
}
