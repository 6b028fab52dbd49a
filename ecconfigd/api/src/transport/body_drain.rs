//! Drains request bodies that no handler has read to the end, mostly because the request was refused.
//!
//! A client that is still sending must be able to read that response. Closing an HTTP/1.1 connection with
//! unread data resets it, and over HTTP/2 the stream is reset; clients then report the reset (curl: "Stream
//! error in the HTTP/2 framing layer") instead of the 413 that came before it. So the rest of the body is
//! read and discarded while the response is sent, within a limit of time and of size.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// As long as the header timeout's default.
const TIMEOUT: Duration = Duration::from_secs(10);
/// More than twice the largest JSON body that is accepted. The data passes through the connection's
/// flow-control window, so no more than that is held in memory.
const MAX_BYTES: u64 = 256 << 20;

/// A request's body that is drained when it is dropped before its end.
pub(crate) struct DrainedBody {
    body: Option<Incoming>,
    /// Whether the client waits for `100 Continue` before it sends the body: until a handler
    /// reads, there is nothing to drain.
    expects_continue: bool,
    draining: CancellationToken,
}

impl DrainedBody {
    pub(crate) fn wrap(request: Request<Incoming>, draining: &CancellationToken) -> Request<DrainedBody> {
        let expects_continue = request.headers().contains_key(header::EXPECT);
        request.map(|body| DrainedBody { body: Some(body), expects_continue, draining: draining.clone() })
    }
}

impl Drop for DrainedBody {
    fn drop(&mut self) {
        let Some(body) = self.body.take().filter(|body| !self.expects_continue && !body.is_end_stream()) else {
            return;
        };
        // Without a runtime the process is exiting, and its connections with it.
        if let Ok(runtime) = Handle::try_current() {
            let shutdown = self.draining.clone();
            runtime.spawn(async move {
                let draining = shutdown.run_until_cancelled(discard(body));
                let _ = tokio::time::timeout(TIMEOUT, draining).await;
            });
        }
    }
}

async fn discard(mut body: Incoming) {
    let mut left = MAX_BYTES;
    while let Some(Ok(frame)) = body.frame().await {
        left = match left.checked_sub(frame.data_ref().map_or(0, Bytes::len) as u64) {
            Some(left) => left,
            None => return,
        };
    }
}

impl HttpBody for DrainedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.expects_continue = false;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        if let Poll::Ready(None | Some(Err(_))) = &polled {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}
