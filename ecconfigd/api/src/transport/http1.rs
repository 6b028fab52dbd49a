//! HTTP/1.1: serves requests one after the other, and detaches long-lived responses from hyper.
//!
//! hyper keeps 16 KiB of buffers and its state machine for as long as a connection may carry a request. Ten
//! thousand idle watchers need neither, so hyper's connection is dropped while a watcher waits; what remains
//! is the TLS session and the watcher. An event stream is the last response of its connection. The response
//! of a long poll is written here, after which hyper takes over the connection again.

use std::convert::Infallible;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use cluster::sync::locked;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Version, header};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::Notify;

use super::activity::ConnectionInfo;
use super::connection::{Acceptor, DeferredResponse, FinalResponse, Handler, PausingClient, Reply, Tls, limit_pauses};
use super::liveness::{FollowAnswers, has_vanished};
use super::self_wake::in_place;
use super::stream;
use super::wire::WireStream;

/// A response that is detached from hyper.
enum Detached {
    /// The last response of the connection.
    Final(Response<Body>),
    /// A response that comes later, and whether the client has asked to close the connection after it.
    Deferred(DeferredResponse, bool),
}

/// Passes a detached response from the request's service to the connection's loop.
#[derive(Default)]
struct Slot {
    detached: Mutex<Option<Detached>>,
    filled: Notify,
}

impl Slot {
    fn put(&self, detached: Detached) {
        *locked(&self.detached) = Some(detached);
        self.filled.notify_one();
    }

    /// Waits for a detached response. Cancel safe: the slot is emptied only when this returns.
    async fn detached(&self) -> Detached {
        loop {
            self.filled.notified().await;
            if let Some(detached) = locked(&self.detached).take() {
                return detached;
            }
        }
    }
}

impl<H: Handler> Acceptor<H> {
    /// Serves requests until the connection ends.
    pub(super) async fn serve_http1(&self, stream: Box<Tls>, info: Arc<ConnectionInfo>) {
        let mut wire = WireStream::new(stream, info.clone());
        let stall = self.limits.current().stall_timeout;
        loop {
            // Boxed: otherwise the connection's task would reserve memory for hyper while it waits without
            // it.
            let Some((io, detached)) = in_place(Box::pin(self.run_hyper(wire, &info))).await else { return };
            wire = io;
            match detached {
                Detached::Final(response) => return Box::pin(send_final(wire, response, stall)).await,
                Detached::Deferred(deferred, last) => {
                    let Some((response, read)) = wait_for_response(&mut wire, deferred).await else { return };
                    let last = last || info.closing() || self.draining.is_cancelled();
                    if Box::pin(stream::send_with_length(&mut wire, response, last, stall)).await.is_none() || last {
                        return;
                    }
                    if let Some(byte) = read {
                        wire.put_back(&[byte]);
                    }
                }
            }
        }
    }

    /// Runs hyper until the connection ends (`None`) or a response is detached.
    async fn run_hyper(
        &self,
        wire: WireStream<Box<Tls>>,
        info: &Arc<ConnectionInfo>,
    ) -> Option<(WireStream<Box<Tls>>, Detached)> {
        let slot = Slot::default();
        let socket = wire.get_ref().get_ref().0.as_raw_fd();
        #[allow(unsafe_code)] // hyper gets the stream, and options need no exclusive access.
        // SAFETY: `connection` keeps the socket open, and is dropped or taken apart after the last use.
        let socket = unsafe { BorrowedFd::borrow_raw(socket) };
        let has_vanished = || has_vanished(socket, self.limits.current().stall_timeout);
        let service = service_fn(|request| self.respond(request, info, &slot, socket));
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .max_headers(self.limits.current().header_count)
            .max_buf_size(self.limits.current().header_bytes.max(8192))
            // One timer for all kinds of idleness: see `idle_timeout`.
            .header_read_timeout(None)
            .half_close(false);
        let mut connection = builder.serve_connection(TokioIo::new(wire), service);
        let mut draining = false;
        loop {
            tokio::select! {
                _ = &mut connection => return None,
                detached = slot.detached() => {
                    let parts = connection.into_parts();
                    let mut wire = parts.io.into_inner();
                    // Bytes of a pipelined next request, which hyper has read already.
                    wire.put_back(&parts.read_buf);
                    return Some((wire, detached));
                }
                () = self.draining.cancelled(), if !draining => {
                    draining = true;
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
                () = self.idle_timeout(info, has_vanished) => return None,
            }
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        info: &Arc<ConnectionInfo>,
        slot: &Slot,
        socket: BorrowedFd<'_>,
    ) -> Result<Response<Body>, Infallible> {
        let detachable =
            request.version() == Version::HTTP_11 && request.method() == Method::GET && request.body().is_end_stream();
        let last = asks_to_close(request.headers());
        // Boxed: hyper reserves memory for this future between requests.
        let detached = match Box::pin(self.handler.clone().handle(request, info.clone())).await {
            Reply::Ready(mut response) => match response.extensions_mut().remove::<FinalResponse>() {
                Some(FinalResponse) => Detached::Final(response),
                None => {
                    if let Some(PausingClient(timeout)) = response.extensions_mut().remove() {
                        limit_pauses(&socket, timeout);
                    }
                    return Ok(self.with_connection_header(response, info));
                }
            },
            Reply::Deferred(deferred) if detachable => Detached::Deferred(deferred, last),
            Reply::Deferred(deferred) => return Ok(self.with_connection_header(deferred.await, info)),
        };
        // An earlier response may have allowed git longer pauses. A watch ends soon after its client has vanished.
        limit_pauses(&socket, self.limits.current().stall_timeout);
        slot.put(detached);
        // The connection's loop takes over and drops this future.
        std::future::pending().await
    }

    fn with_connection_header(&self, mut response: Response<Body>, info: &ConnectionInfo) -> Response<Body> {
        if self.draining.is_cancelled() || info.closing() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// Sends the connection's last response. If it is an agent's target watch, also follows when the agent's machine
/// answers.
async fn send_final(mut wire: WireStream<Box<Tls>>, mut response: Response<Body>, stall: Duration) {
    let Some(answers) = response.extensions_mut().remove::<FollowAnswers>() else {
        return stream::send_until_close(wire, response, stall).await;
    };
    let socket = wire.get_ref().get_ref().0.as_raw_fd();
    #[allow(unsafe_code)] // The stream is borrowed for sending, and reading a socket's state needs no exclusive access.
    // SAFETY: `wire` keeps the socket open, and is dropped after the last use.
    let socket = unsafe { BorrowedFd::borrow_raw(socket) };
    tokio::select! {
        () = Box::pin(stream::send_until_close(&mut wire, response, stall)) => {}
        () = Box::pin(answers.run(socket)) => {}
    }
}

fn asks_to_close(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|option| option.trim().eq_ignore_ascii_case("close"))
}

/// Waits for the response while watching for a disconnect (`None`). If the client sends a first byte of its
/// next request instead, that byte is kept and nothing more is read: a disconnect is then noticed when the
/// response is written.
async fn wait_for_response(
    io: &mut (impl AsyncRead + Unpin),
    mut deferred: DeferredResponse,
) -> Option<(Response<Body>, Option<u8>)> {
    let mut byte = [0; 1];
    tokio::select! {
        response = &mut deferred => return Some((response, None)),
        read = io.read(&mut byte) => match read {
            Ok(1..) => {}
            _ => return None,
        },
    }
    Some((deferred.await, Some(byte[0])))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    #[test]
    fn connection_close_is_recognized() {
        let mut headers = HeaderMap::new();
        assert!(!asks_to_close(&headers));
        headers.append(header::CONNECTION, "keep-alive, Close".parse().unwrap());
        assert!(asks_to_close(&headers));
    }

    #[tokio::test]
    async fn disconnects_and_pipelined_requests_while_waiting() {
        let (client, mut server) = tokio::io::duplex(64);
        drop(client);
        assert!(wait_for_response(&mut server, Box::pin(std::future::pending())).await.is_none());

        let (mut client, mut server) = tokio::io::duplex(64);
        client.write_all(b"GET").await.unwrap();
        let deferred = async {
            tokio::task::yield_now().await;
            Response::new(Body::empty())
        };
        let (_, read) = wait_for_response(&mut server, Box::pin(deferred)).await.unwrap();
        let mut rest = [0; 2];
        server.read_exact(&mut rest).await.unwrap();
        assert_eq!((read, &rest), (Some(b'G'), b"ET"));
    }
}
