//! What the daemons' HTTP servers share: accepting and serving connections, failures as problem documents (RFC 9457),
//! the login with an account of the cluster, and metrics; and the server of those that have nothing else to serve.
//!
//! Behind the feature `http-server`, so that a program that only follows the configuration does not build a
//! web framework.

mod revocation;

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::{TowerToHyperService, TowerToHyperServiceFuture};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::revocation::serve_while_logged_in;
use crate::client::accounts::Accounts;
use crate::control::Failure;
use crate::telemetry::Exposition;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::{PROBLEM_JSON, Problem, Whoami};

/// Concurrent connections for metrics: a few Prometheus servers. Further ones wait in the listen queue.
const MAX_SCRAPES: usize = 16;
/// The timeout of a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// On a thin line, a ping waits behind the megabytes of a response.
const PING_TIMEOUT: Duration = Duration::from_secs(90);

/// Why a request was not served.
#[derive(Debug)]
pub struct HttpError {
    status: StatusCode,
    failure: Failure,
}

impl HttpError {
    /// An error with this status.
    pub const fn new(status: StatusCode, failure: Failure) -> Self {
        Self { status, failure }
    }

    /// `400`: the request is malformed.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, Failure::new(message).code("request"))
    }

    /// `401`: a login is missing or unknown.
    pub fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, Failure::new(message).code("unauthorized"))
    }

    /// `403`: the caller is known and may not do this.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, Failure::new(message).code("forbidden"))
    }

    /// `404`.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, Failure::new(message).code("not_found"))
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let problem = Problem::of_failure(self.status, self.failure);
        let body = serde_json::to_vec(&problem).unwrap_or_default();
        let mut response = (self.status, [(CONTENT_TYPE, PROBLEM_JSON)], body).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            let basic = HeaderValue::from_static("Basic realm=\"eccluster\", charset=\"UTF-8\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, basic);
        }
        response
    }
}

/// The response to `GET /metrics` with what [`Metrics::render`](crate::telemetry::Metrics::render) returned.
pub fn metrics_response(request: &HeaderMap, openmetrics: String) -> Response {
    let format = Exposition::accepted(request);
    ([(CONTENT_TYPE, format.content_type())], format.encode(openmetrics)).into_response()
}

/// The option of daemons that have no HTTP server of their own.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct MetricsOptions {
    /// Serve /metrics for Prometheus at this address, over plain HTTP and without a login
    #[arg(long = "metrics", value_name = "ADDR:PORT")]
    pub address: Option<SocketAddr>,
}

impl MetricsOptions {
    /// Opens the socket; `None` without the option.
    pub async fn bind(self) -> Result<Option<MetricsServer>, MetricsError> {
        let Some(address) = self.address else { return Ok(None) };
        let listener = TcpListener::bind(address).await.map_err(|source| MetricsError { address, source })?;
        tracing::info!(address = %listener.local_addr().unwrap_or(address), "metrics are served");
        Ok(Some(MetricsServer(listener)))
    }
}

/// Serves metrics at the address of the command line, or else wherever the node's agent orders, until `stop` is
/// cancelled.
pub async fn serve_metrics(
    fixed: Option<MetricsServer>,
    order: crate::os::node_orders::Order,
    render: impl Fn() -> String + Clone + Send + Sync + 'static,
    stop: CancellationToken,
) {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
    if let Some(server) = fixed {
        return server.serve(render, stop).await;
    }
    let (mut served, mut refused) = (None, None);
    let mut serving = stop.child_token();
    while !stop.is_cancelled() {
        let address: Option<SocketAddr> = order.get().and_then(|text| text.parse().ok());
        if address != served {
            std::mem::replace(&mut serving, stop.child_token()).cancel();
            served = None;
            match (MetricsOptions { address }).bind().await {
                Ok(Some(server)) => {
                    tokio::spawn(server.serve(render.clone(), serving.clone()));
                    served = address;
                }
                Err(error) if refused != address => {
                    tracing::warn!(error = %ec_wire::error::Chain(&error), "it is tried again");
                    refused = address;
                }
                _ => {}
            }
        }
        stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
    }
}

/// The socket for metrics could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve metrics at {address}")]
pub struct MetricsError {
    address: SocketAddr,
    source: std::io::Error,
}

/// Serves `/metrics` and `/healthz`.
#[derive(Debug)]
pub struct MetricsServer(TcpListener);

impl MetricsServer {
    /// Serves until `stop` is cancelled. `render` returns OpenMetrics and may block.
    pub async fn serve(self, render: impl Fn() -> String + Clone + Send + Sync + 'static, stop: CancellationToken) {
        let metrics = move |headers: HeaderMap| {
            let rendered = blocking(render.clone());
            async move {
                match rendered.await {
                    Ok(text) => metrics_response(&headers, text),
                    Err(error) => {
                        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, Failure::of(&error)).into_response()
                    }
                }
            }
        };
        let router = Router::new().route("/metrics", get(metrics)).route("/healthz", get(|| ready("ok\n")));
        let router = router.fallback(|| ready(HttpError::not_found("there is nothing at this path")));
        let serve = |stream| {
            let (router, stop) = (router.clone(), stop.clone());
            async move { serve_http1(stream, router, (), &stop).await }
        };
        accept(&self.0, MAX_SCRAPES, "a connection for metrics", &stop, serve).await;
    }
}

/// Serves each connection in a task of its own until `stop` is cancelled, and then waits for these tasks. Connections
/// beyond `max_connections` wait in the listen queue. `what` names a connection in the log.
pub async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: &TcpListener,
    max_connections: usize,
    what: &str,
    stop: &CancellationToken,
    serve: impl Fn(TcpStream) -> F,
) {
    let permits = Arc::new(Semaphore::new(max_connections));
    let tasks = TaskTracker::new();
    while let Some(Ok(permit)) = stop.run_until_cancelled(Arc::clone(&permits).acquire_owned()).await {
        match stop.run_until_cancelled(listener.accept()).await {
            None => break,
            Some(Ok((stream, _))) => {
                let connection = serve(stream);
                tasks.spawn(async move {
                    connection.await;
                    drop(permit);
                });
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "{what} was not accepted");
                // Errors such as a lack of file descriptors last for a while.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    tasks.close();
    tasks.wait().await;
}

/// Serves HTTP/1 on a connection until it ends. `stop` ends it at once, also within a response. Each request gets
/// `client` as an extension.
pub async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    client: impl Clone + Send + Sync + 'static,
    stop: &CancellationToken,
) {
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    let connection = builder.serve_connection(TokioIo::new(stream), WithClient { router, client });
    let _ = stop.run_until_cancelled(connection).await;
}

/// The settings of a server's HTTP/2.
#[derive(Debug, Clone, Copy)]
pub struct Http2 {
    /// The interval of pings, which find clients that are gone.
    pub keep_alive: Duration,
    /// What a client may send in one request before the server has read it.
    pub stream_window_bytes: u32,
    /// The same for all requests of a connection.
    pub connection_window_bytes: u32,
}

/// Serves HTTP/1 or HTTP/2 on a connection until it ends. After `stop`, the requests in progress are finished. Each
/// request gets `client` as an extension.
pub async fn serve_gracefully(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    client: impl Clone + Send + Sync + 'static,
    http2: Http2,
    stop: &CancellationToken,
) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(http2.keep_alive)
        .keep_alive_timeout(PING_TIMEOUT)
        .initial_stream_window_size(http2.stream_window_bytes)
        .initial_connection_window_size(http2.connection_window_bytes);
    let connection = builder.serve_connection(TokioIo::new(stream), WithClient { router, client });
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        _ = connection.as_mut() => return,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

/// The routes of one connection, which add what is known about its client to each request.
struct WithClient<C> {
    router: Router,
    client: C,
}

impl<C: Clone + Send + Sync + 'static> Service<Request<Incoming>> for WithClient<C> {
    type Response = Response;
    type Error = Infallible;
    type Future = TowerToHyperServiceFuture<Router, Request<Incoming>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        request.extensions_mut().insert(self.client.clone());
        TowerToHyperService::new(self.router.clone()).call(request)
    }
}

/// The account behind a request's `Authorization` header; an error without the header, for an unknown login, and for an
/// account that may not read everything.
pub async fn authenticate(accounts: Option<&Accounts>, headers: &HeaderMap) -> Result<Whoami, HttpError> {
    let authorization = headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok());
    let authorization =
        authorization.ok_or_else(|| HttpError::unauthorized("log in with an account of the cluster"))?;
    let accounts =
        accounts.ok_or_else(|| HttpError::forbidden("this daemon follows a directory and knows no accounts"))?;
    let whoami = accounts.whoami(authorization).await.map_err(|error| {
        tracing::warn!(error = %Chain(&error), "no server is available to verify this login");
        let failure = Failure::new("no server of the cluster has verified this login").code("accounts");
        HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure)
    })?;
    let whoami = whoami.ok_or_else(|| HttpError::unauthorized("the cluster does not know this login"))?;
    if whoami.limited {
        return Err(HttpError::forbidden(format!(
            "{} may not read everything, which this daemon requires",
            whoami.name
        )));
    }
    Ok(whoami)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn missing_login_is_challenged() {
        let error = authenticate(None, &HeaderMap::new()).await.unwrap_err();
        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert!(response.headers()[WWW_AUTHENTICATE].to_str().unwrap().starts_with("Basic realm="));
        assert_eq!(response.headers()[CONTENT_TYPE], PROBLEM_JSON);
    }

    #[tokio::test]
    async fn login_without_accounts_is_forbidden() {
        let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("Bearer x"))]);
        let response = authenticate(None, &headers).await.unwrap_err().into_response();
        assert_eq!(response.status(), StatusCode::FORBIDDEN);
    }
}
