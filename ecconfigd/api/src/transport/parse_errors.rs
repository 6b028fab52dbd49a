//! Problem documents for requests that hyper cannot parse.
//!
//! hyper itself responds to a header section that is malformed or too large, without a body, and cannot be configured
//! otherwise. So the byte stream between TLS and hyper replaces that response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use ec_daemon::telemetry::RequestId;
use ec_wire::{PROBLEM_JSON, Problem};
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::ConnectionInfo;
use crate::problem::{ApiError, Code};

/// A byte stream that replaces hyper's own responses.
pub(super) struct WithProblems<T> {
    io: T,
    info: Arc<ConnectionInfo>,
    /// The response that is written in place of hyper's own.
    replacement: Bytes,
    /// The number of requests so far when everything was last flushed and none was in flight. Data that is
    /// written before the next request starts can only be a response of hyper itself.
    quiet_since: u64,
}

impl<T> WithProblems<T> {
    pub(super) fn new(io: T, info: Arc<ConnectionInfo>) -> Self {
        Self { io, info, replacement: Bytes::new(), quiet_since: 0 }
    }

    /// The problem document for a response that hyper is about to write by itself.
    fn replacement_for(&self, data: &[u8]) -> Option<Bytes> {
        if self.info.served() != self.quiet_since {
            return None;
        }
        let status = data.strip_prefix(b"HTTP/1.1 ").or_else(|| data.strip_prefix(b"HTTP/1.0 "))?.get(..3)?;
        let error = match StatusCode::from_bytes(status).ok()? {
            StatusCode::URI_TOO_LONG => ApiError::new(Code::UriTooLong, "the request's path and query are too long"),
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => {
                ApiError::new(Code::HeadTooLarge, "the request's header section has too many or too large fields")
            }
            status if status.is_client_error() => {
                ApiError::bad_request("the request's header section cannot be parsed")
            }
            _ => return None,
        };
        Some(response_bytes(error.problem().clone()))
    }
}

/// A problem document as the bytes of a complete response, the last one of its connection.
pub(super) fn response_bytes(mut problem: Problem) -> Bytes {
    let id = RequestId::random();
    problem.request_id = Some(id.as_str().to_owned());
    let body = serde_json::to_string(&problem).expect("a problem has no map with keys that are not text");
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::BAD_REQUEST);
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_JSON}\r\ncontent-length: {}\r\ncache-control: no-store\r\nx-request-id: {id}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    response.into()
}

impl<T: AsyncWrite + Unpin> WithProblems<T> {
    fn poll_write_replacement(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.replacement.is_empty() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, &self.replacement))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.replacement.advance(count);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WithProblems<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WithProblems<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_replacement(cx))?;
        if let Some(replacement) = self.replacement_for(data) {
            self.replacement = replacement;
            return Poll::Ready(Ok(data.len()));
        }
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_replacement(cx))?;
        if let Some(replacement) = parts.first().and_then(|first| self.replacement_for(first)) {
            self.replacement = replacement;
            return Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()));
        }
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_replacement(cx))?;
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        if !self.info.busy() {
            self.quiet_since = self.info.served();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_replacement(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::activity::InFlight;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const OWN: &[u8] = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\n\r\n";

    async fn written(stream: &mut WithProblems<tokio::io::DuplexStream>, far: &mut tokio::io::DuplexStream) -> String {
        stream.write_all(OWN).await.unwrap();
        stream.flush().await.unwrap();
        let mut text = vec![0; 4096];
        let count = far.read(&mut text).await.unwrap();
        String::from_utf8_lossy(&text[..count]).into_owned()
    }

    #[tokio::test]
    async fn only_unsolicited_responses_are_replaced() {
        let info = ConnectionInfo::new(([127, 0, 0, 1], 1).into(), None);
        let (near, mut far) = tokio::io::duplex(4096);
        let mut stream = WithProblems::new(near, info.clone());
        let first = written(&mut stream, &mut far).await;
        assert!(first.starts_with("HTTP/1.1 431 ") && first.contains("\"code\":\"head_too_large\""), "{first}");

        // A file whose content looks like a response, in the response to a request.
        let request = InFlight::begin(&info);
        assert_eq!(written(&mut stream, &mut far).await.as_bytes(), OWN);
        drop(request);
        let request = InFlight::begin(&info);
        drop(request);
        assert_eq!(
            written(&mut stream, &mut far).await.as_bytes(),
            OWN,
            "a response may be written after its request has ended"
        );
        assert!(written(&mut stream, &mut far).await.contains("head_too_large"), "there was no request since");
    }
}
