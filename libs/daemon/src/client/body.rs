//! Request and response bodies: read whole up to a limit, streamed, or connected to blocking code.

use std::io::Read;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use http::{HeaderMap, StatusCode};
use reqwest::Body;
use serde::de::DeserializeOwned;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use ec_wire::{ClientError, ServerUrl, X_REVISION};

/// The longest JSON response; lists of 100,000 entries fit.
const JSON_LIMIT_BYTES: u64 = 64 << 20;

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Reply {
    server: ServerUrl,
    response: reqwest::Response,
    /// The longest pause within the body.
    silence: Duration,
}

impl Reply {
    pub(super) fn new(server: ServerUrl, response: reqwest::Response, silence: Duration) -> Self {
        Self { server, response, silence }
    }

    /// 2xx or 304.
    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    pub fn server(&self) -> &ServerUrl {
        &self.server
    }

    /// The value of a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().get(name)?.to_str().ok()
    }

    /// The revision (or serial) that the response was read at.
    pub fn revision(&self) -> Option<u64> {
        self.header(X_REVISION)?.parse().ok()
    }

    pub async fn json<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        let server = self.server.clone();
        let bytes = self.bytes(JSON_LIMIT_BYTES).await?;
        serde_json::from_slice(&bytes).map_err(|error| ClientError::answer(&server, error))
    }

    /// Reads the body; fails if it has more than `limit_bytes`.
    pub async fn bytes(mut self, limit_bytes: u64) -> Result<Bytes, ClientError> {
        let mut bytes = BytesMut::new();
        while let Some(chunk) = self.chunk().await? {
            if (bytes.len() + chunk.len()) as u64 > limit_bytes {
                return Err(ClientError::answer(&self.server, format!("it is longer than {limit_bytes} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.freeze())
    }

    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        let chunk = tokio::time::timeout(self.silence, self.response.chunk()).await;
        let chunk = chunk.map_err(|_| ClientError::TimedOut { server: self.server.clone(), after: self.silence })?;
        chunk.map_err(|error| ClientError::transport(&self.server, error))
    }

    pub fn into_stream(self) -> impl Stream<Item = std::io::Result<Bytes>> + Send + Unpin + 'static {
        let next = |mut reply: Self| async move {
            let piece = reply.chunk().await.map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>(piece.map(|piece| (piece, reply)))
        };
        futures::stream::try_unfold(self, next).boxed()
    }

    /// The body as a blocking reader. Must be called on the runtime, and read on a thread that may block
    /// (`spawn_blocking`): reading on a runtime thread panics.
    pub fn into_blocking_reader(self) -> impl Read + Send + 'static {
        SyncIoBridge::new(StreamReader::new(self.into_stream()))
    }
}

/// The writer of [`upload_pipe`]; dropping it ends the body.
pub type UploadWriter = SyncIoBridge<tokio::io::DuplexStream>;

/// A request body that blocking code writes while it is being sent. It buffers at most `buffer_bytes`; then
/// the writer blocks.
pub fn upload_pipe(buffer_bytes: usize) -> (UploadWriter, Body) {
    let (writer, reader) = tokio::io::duplex(buffer_bytes);
    (SyncIoBridge::new(writer), Body::wrap_stream(ReaderStream::new(reader)))
}
