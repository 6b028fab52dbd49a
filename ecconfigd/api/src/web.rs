//! Wraps every request: request id, log line, metrics, and recovery from panics in handlers.

use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use ec_daemon::telemetry::RequestId;
use ec_wire::X_REQUEST_ID;
use ec_wire::epoch::X_EPOCH;
use futures::FutureExt as _;
use http::{HeaderValue, Method, Request, Response, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::net::TcpListener;
use tower::ServiceExt as _;
use tracing::Instrument as _;

use crate::app::App;
use crate::app::diagnosis::date_refusals;
use crate::problem::{ApiError, Code};
use crate::routes::Route;
use crate::transport::activity::{ConnectionInfo, InFlight};
use crate::transport::body_drain::DrainedBody;
use crate::transport::connection::{Acceptor, Handler, add_request_id};

/// The router with the outermost layer.
pub struct Web {
    app: Arc<App>,
    router: Router,
}

impl Web {
    pub fn new(app: Arc<App>, router: Router) -> Arc<Self> {
        Arc::new(Self { app, router })
    }

    /// Serves a socket until the server drains. This is neither generic nor `async`, so that HTTP and the connections of
    /// peers are compiled in this crate, which is optimised for speed.
    #[inline(never)]
    pub fn spawn_listener(acceptor: Arc<Acceptor<Self>>, listener: TcpListener) {
        tokio::spawn(acceptor.listen(listener));
    }
}

impl Handler for Web {
    async fn handle(self: Arc<Self>, request: Request<Incoming>, info: Arc<ConnectionInfo>) -> Response<Body> {
        let id = RequestId::accept(request.headers().get(X_REQUEST_ID).and_then(|value| value.to_str().ok()));
        let span = id.span();
        let (method, path) = (request.method().clone(), request.uri().path().into());
        let mut context = RequestContext {
            in_flight: InFlight::begin(&info),
            id,
            method,
            path,
            remote: info.remote,
            started: Instant::now(),
            route: None,
        };
        // Boxed: a connection reserves memory for the largest future that it may ever hold.
        let mut response = Box::pin(self.route(request, info)).instrument(span.clone()).await;
        context.route = response.extensions_mut().remove::<Route>();
        span.in_scope(|| self.finish(response, context))
    }

    fn handshake_failed(&self, remote: IpAddr, error: &std::io::Error) {
        date_refusals::note(&self.app, remote, error);
    }
}

/// What is kept of a request until its response is complete.
struct RequestContext {
    in_flight: InFlight,
    id: RequestId,
    method: Method,
    path: Box<str>,
    remote: SocketAddr,
    started: Instant,
    route: Option<Route>,
}

impl Web {
    async fn route(&self, request: Request<Incoming>, info: Arc<ConnectionInfo>) -> Response<Body> {
        let too_large = self.too_large(&request);
        let mut request = DrainedBody::wrap(request, &self.app.draining).map(Body::new);
        if let Some(error) = too_large {
            return error.into_response();
        }
        request.extensions_mut().insert(info);
        let responding = AssertUnwindSafe(self.router.clone().oneshot(request)).catch_unwind();
        match responding.await {
            Ok(Ok(response)) => response,
            Ok(Err(never)) => match never {},
            Err(_) => panicked(),
        }
    }

    /// Limits on the header section that HTTP/2 enforces only without a response; for HTTP/1.1 hyper has
    /// checked them.
    fn too_large(&self, request: &Request<Incoming>) -> Option<ApiError> {
        let limits = self.app.limits.current();
        let fields = request.headers();
        // HTTP/2 counts 32 bytes for every field besides its name and value (RFC 9113, 6.5.2).
        let bytes: usize = fields.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
        let bytes = bytes + request.uri().path_and_query().map_or(0, |target| target.as_str().len());
        let too_large =
            request.version() == Version::HTTP_2 && (fields.len() > limits.header_count || bytes > limits.header_bytes);
        too_large
            .then(|| ApiError::new(Code::HeadTooLarge, "the request's header section has too many or too large fields"))
    }

    /// Adds request id and epoch, counts the response and logs it.
    fn finish(&self, mut response: Response<Body>, context: RequestContext) -> Response<Body> {
        let RequestContext { in_flight, id, method, path, remote, started, route } = context;
        add_request_id(&mut response, &id);
        // Clusters that were never restored have none.
        if let epoch @ 1.. = self.app.core.epoch() {
            response.headers_mut().insert(X_EPOCH, HeaderValue::from(epoch));
        }
        let (status, took) = (response.status(), started.elapsed());
        self.app.metrics.answered(&method, route.as_ref().map(|route| route.0.as_str()), status, took);
        tracing::debug!(%method, path, status = status.as_u16(), took_ms = took.as_secs_f64() * 1000.0, %remote, "answered");
        response.map(|body| Body::new(TrackedBody { body, _in_flight: in_flight }))
    }
}

fn panicked() -> Response<Body> {
    ApiError::internal_text("a handler panicked").into_response()
}

/// A response's body that keeps its request in flight until it is sent or dropped.
struct TrackedBody {
    body: Body,
    _in_flight: InFlight,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
