//! HTTP/1.1: serves the requests of a connection one after the other.

use std::convert::Infallible;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};

use super::activity::ConnectionInfo;
use super::connection::{Acceptor, FinalResponse, Handler, PausingClient, Tls, limit_pauses};
use super::liveness::{self, FollowAnswers};
use super::parse_errors::WithProblems;

/// What the requests of a connection share.
struct Connection<'a> {
    info: Arc<ConnectionInfo>,
    socket: BorrowedFd<'a>,
    /// Set by the target watch of an agent, which is the last response of its connection.
    agent: OnceLock<FollowAnswers>,
}

/// How the server ends a connection.
enum Ending {
    /// After the response in flight.
    Graceful,
    Immediate,
}

impl<H: Handler> Acceptor<H> {
    /// Serves requests until the connection ends.
    pub(super) async fn serve_http1(&self, stream: Box<Tls>, info: Arc<ConnectionInfo>) {
        #[allow(unsafe_code)] // hyper gets the stream, and options need no exclusive access.
        // SAFETY: `serving` keeps the socket open until this function returns, and nothing uses it when it is dropped.
        let socket = unsafe { BorrowedFd::borrow_raw(stream.get_ref().0.as_raw_fd()) };
        let stream = TokioIo::new(WithProblems::new(stream, info.clone()));
        let connection = Connection { info, socket, agent: OnceLock::new() };
        // Boxed: hyper reserves memory for this future between requests.
        let service = service_fn(|request| Box::pin(self.respond(request, &connection)));
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .max_headers(self.limits.current().header_count)
            .max_buf_size(self.limits.current().header_bytes.max(8192))
            // One timer for all kinds of idleness: see `idle_timeout`.
            .header_read_timeout(None)
            .half_close(false);
        let mut serving = pin!(builder.serve_connection(stream, service));
        // In a set, each is polled only when it was woken, and not for every event that the connection sends.
        let mut endings = FuturesUnordered::from_iter([
            self.draining.cancelled().map(|()| Ending::Graceful).boxed(),
            self.idle_timeout(&connection.info).map(|()| Ending::Immediate).boxed(),
            self.client_lost(&connection).map(|()| Ending::Immediate).boxed(),
        ]);
        loop {
            tokio::select! {
                biased;
                _ = serving.as_mut() => return,
                Some(ending) = endings.next() => match ending {
                    Ending::Graceful => serving.as_mut().graceful_shutdown(),
                    Ending::Immediate => return,
                },
            }
        }
    }

    /// Returns when the client has gone during a request.
    async fn client_lost(&self, Connection { info, socket, agent }: &Connection<'_>) {
        loop {
            tokio::time::sleep(liveness::INTERVAL).await;
            if info.busy() && !liveness::is_alive(*socket, self.limits.current().stall_timeout, agent.get()) {
                return;
            }
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        connection: &Connection<'_>,
    ) -> Result<Response<Body>, Infallible> {
        let Connection { info, socket, agent } = connection;
        let version = request.version();
        let mut response = self.handler.clone().handle(request, info.clone()).await;
        let extensions = response.extensions_mut();
        let is_final = extensions.remove::<FinalResponse>().is_some();
        if let Some(PausingClient(timeout)) = extensions.remove() {
            limit_pauses(socket, timeout);
        } else if is_final {
            // An earlier response may have allowed git longer pauses. A watch ends soon after its client has vanished.
            limit_pauses(socket, self.limits.current().stall_timeout);
        }
        if let Some(answers) = extensions.remove::<FollowAnswers>() {
            drop(agent.set(answers));
        }
        if is_final || self.draining.is_cancelled() || info.closing() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            // Otherwise hyper adds `keep-alive` for a client of HTTP/1.0 that has asked for it.
            *response.version_mut() = version;
        }
        Ok(response)
    }
}
