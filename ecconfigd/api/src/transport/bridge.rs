//! Connects asynchronous request and response bodies with blocking threads, where git's protocol reads and
//! writes streams.
//!
//! Both directions pass through channels of a few chunks, so that a slow end exerts back-pressure and memory
//! stays bounded. An end that makes no progress within the stall timeout, or a transfer that exceeds its
//! deadline, fails with an error that git shows to its user.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::body::{Body, BodyDataStream};
use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

/// Chunks in the channel, each of at most [`CHUNK_BYTES`]: a transfer buffers at most 256 KiB here. The
/// writer blocks when it is full.
const CHUNKS: usize = 8;
/// Bytes that are collected before they are sent as one chunk.
const CHUNK_BYTES: usize = 32 << 10;

/// The time limits of one transfer.
#[derive(Debug, Clone, Copy)]
pub struct TransferLimits {
    /// The longest pause without progress.
    pub stall_timeout: Duration,
    /// When the whole transfer must be finished.
    pub deadline: Instant,
}

impl TransferLimits {
    fn remaining(&self) -> Duration {
        self.stall_timeout.min(self.deadline.saturating_duration_since(Instant::now()))
    }
}

fn too_slow() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the transfer was too slow; try again")
}

/// Reads a request's body on a blocking thread.
pub struct BodyReader {
    body: BodyDataStream,
    chunk: Bytes,
    runtime: Handle,
    limits: TransferLimits,
}

impl BodyReader {
    pub fn new(body: Body, limits: TransferLimits) -> Self {
        Self { body: body.into_data_stream(), chunk: Bytes::new(), runtime: Handle::current(), limits }
    }

    /// Reads ahead until the body ends or `max_bytes` are here, so that no thread waits for them. Returns the whole
    /// body if it has ended.
    pub async fn read_ahead(&mut self, max_bytes: usize) -> io::Result<Option<Bytes>> {
        let mut ahead = BytesMut::from(&*self.chunk);
        let mut has_ended = false;
        while !has_ended && ahead.len() < max_bytes {
            match self.next_chunk().await? {
                Some(chunk) => ahead.extend_from_slice(&chunk),
                None => has_ended = true,
            }
        }
        self.chunk = ahead.freeze();
        Ok(has_ended.then(|| self.chunk.clone()))
    }

    async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        match tokio::time::timeout(self.limits.remaining(), self.body.next()).await {
            Err(_) => {
                // The rest is discarded after an error, which must not take as long again.
                self.limits.deadline = Instant::now();
                Err(too_slow())
            }
            Ok(next) => next.transpose().map_err(io::Error::other),
        }
    }
}

impl Read for BodyReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let runtime = self.runtime.clone();
            match runtime.block_on(self.next_chunk())? {
                None => return Ok(0),
                Some(chunk) => self.chunk = chunk,
            }
        }
        let count = buf.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buf[..count]);
        Ok(count)
    }
}

/// Writes a response's body on a blocking thread.
pub struct BodyWriter {
    /// Resolves the response's head: sent once, with the first data or with the error that came before any.
    head: Option<oneshot::Sender<io::Result<()>>>,
    chunk: BytesMut,
    sender: mpsc::Sender<io::Result<Bytes>>,
    /// Set by [`finish`](Self::finish). The body ends with an error otherwise: a client that is too slow has a full
    /// channel, through which none can be sent.
    is_complete: Arc<AtomicBool>,
    runtime: Handle,
    limits: TransferLimits,
}

impl BodyWriter {
    /// Returns the writer, and a future for the response's body. The future resolves when the first chunk is
    /// written, or to the error if the writer fails before that.
    pub fn new(limits: TransferLimits) -> (Self, impl Future<Output = io::Result<Body>>) {
        let (sender, mut receiver) = mpsc::channel(CHUNKS);
        let (head, started) = oneshot::channel();
        let is_complete = Arc::new(AtomicBool::new(false));
        let has_ended = is_complete.clone();
        let body = Body::from_stream(futures::stream::poll_fn(move |cx| {
            receiver.poll_recv(cx).map(|item| match item {
                None if !has_ended.swap(true, Ordering::AcqRel) => {
                    Some(Err(io::Error::other("the transfer was aborted")))
                }
                item => item,
            })
        }));
        let runtime = Handle::current();
        let writer = Self { head: Some(head), chunk: BytesMut::new(), sender, is_complete, runtime, limits };
        let response = async {
            let started = started
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the writer was dropped before it sent anything")));
            started.map(|()| body)
        };
        (writer, response)
    }

    /// Sends the remaining data and ends the body.
    pub fn finish(mut self) -> io::Result<()> {
        self.start(Ok(()));
        self.flush()?;
        self.is_complete.store(true, Ordering::Release);
        Ok(())
    }

    /// Aborts the response, so that the client does not take a truncated body for a complete one. If nothing
    /// was sent yet, the error becomes the response instead.
    pub fn fail(mut self, error: io::Error) {
        if let Some(error) = self.start(Err(error)).and_then(Result::err) {
            let _ = self.send(Err(error));
        }
    }

    /// Resolves the response's head; returns `started` back if that had happened before.
    fn start(&mut self, started: io::Result<()>) -> Option<io::Result<()>> {
        let Some(sender) = self.head.take() else { return Some(started) };
        // Fails if the client has disconnected; the next send notices that, too.
        let _ = sender.send(started);
        None
    }

    fn send(&mut self, item: io::Result<Bytes>) -> io::Result<()> {
        self.start(Ok(()));
        // In the runtime's context, which threads of their own lack, such as that of a backup.
        let sending = async { tokio::time::timeout(self.limits.remaining(), self.sender.send(item)).await };
        match self.runtime.block_on(sending) {
            Err(_) => Err(too_slow()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client has disconnected")),
            Ok(Ok(())) => Ok(()),
        }
    }
}

impl Write for BodyWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let count = data.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&data[..count]);
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = self.chunk.split().freeze();
        self.send(Ok(chunk))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http_body_util::BodyExt as _;

    fn limits(stall_ms: u64) -> TransferLimits {
        TransferLimits {
            stall_timeout: Duration::from_millis(stall_ms),
            deadline: Instant::now() + Duration::from_secs(60),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn data_passes_in_both_directions() {
        let data: Vec<u8> = (0..1_000_000u32).map(|number| (number % 251) as u8).collect();
        let (mut writer, response) = BodyWriter::new(limits(60_000));
        let sent = data.clone();
        let writing = tokio::task::spawn_blocking(move || {
            writer.write_all(&sent).unwrap();
            writer.finish().unwrap();
        });
        let mut reader = BodyReader::new(response.await.unwrap(), limits(60_000));
        let reading = tokio::task::spawn_blocking(move || {
            let mut got = Vec::new();
            reader.read_to_end(&mut got).unwrap();
            got
        });
        writing.await.unwrap();
        assert_eq!(reading.await.unwrap(), data);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn bodies_are_read_ahead_up_to_a_limit() {
        let chunks = |count| futures::stream::iter((0..count).map(|_| Ok::<_, io::Error>("four")));
        let body = |count: usize| Body::from_stream(chunks(count));
        let mut whole = BodyReader::new(body(2), limits(60_000));
        assert_eq!(whole.read_ahead(100).await.unwrap().unwrap(), "fourfour");
        let mut long = BodyReader::new(body(1000), limits(60_000));
        assert_eq!(long.read_ahead(100).await.unwrap(), None);
        for (mut reader, length) in [(whole, 8), (long, 4000)] {
            let reading = tokio::task::spawn_blocking(move || io::copy(&mut reader, &mut io::sink()));
            assert_eq!(reading.await.unwrap().unwrap(), length);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn writer_works_on_any_thread() {
        let (mut writer, response) = BodyWriter::new(limits(60_000));
        let writing = std::thread::spawn(move || {
            writer.write_all(&vec![7; 2 * CHUNK_BYTES]).unwrap();
            writer.finish().unwrap();
        });
        assert_eq!(response.await.unwrap().collect().await.unwrap().to_bytes().len(), 2 * CHUNK_BYTES);
        writing.join().unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stalled_client_fails_the_writer() {
        let (mut writer, response) = BodyWriter::new(limits(20));
        let writing = tokio::task::spawn_blocking(move || writer.write_all(&vec![0; 1 << 20]));
        let body = response.await.unwrap();
        assert_eq!(writing.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(body);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stalled_sender_fails_the_reader() {
        let body = Body::from_stream(futures::stream::pending::<io::Result<Bytes>>());
        let mut reader = BodyReader::new(body, limits(20));
        let reading = tokio::task::spawn_blocking(move || reader.read(&mut [0; 10]));
        assert_eq!(reading.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn aborted_response_is_not_complete() {
        let (mut writer, response) = BodyWriter::new(limits(60_000));
        tokio::task::spawn_blocking(move || {
            writer.write_all(b"half").unwrap();
            writer.flush().unwrap();
            writer.fail(io::Error::other("broken"));
        });
        assert!(response.await.unwrap().collect().await.is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn response_to_a_slow_client_is_not_complete() {
        let (mut writer, response) = BodyWriter::new(limits(20));
        let writing = tokio::task::spawn_blocking(move || {
            let error = writer.write_all(&vec![0; 1 << 20]).unwrap_err();
            writer.fail(error);
        });
        let body = response.await.unwrap();
        writing.await.unwrap();
        assert!(body.collect().await.is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failure_before_first_data_replaces_response() {
        let (writer, response) = BodyWriter::new(limits(60_000));
        tokio::task::spawn_blocking(move || writer.fail(io::Error::other("broken")));
        assert_eq!(response.await.unwrap_err().to_string(), "broken");
        let (writer, response) = BodyWriter::new(limits(60_000));
        drop(writer);
        assert!(response.await.is_err());
        let (writer, response) = BodyWriter::new(limits(60_000));
        tokio::task::spawn_blocking(move || writer.finish().unwrap());
        assert_eq!(response.await.unwrap().collect().await.unwrap().to_bytes().len(), 0);
    }
}
