//! A bulk stream: chunks in each direction on a connection of its own, so that TCP's window is the flow
//! control and nothing else queues behind it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::frame::{self, Frame};
use super::{MAX_CHUNK_BYTES, PeerError, Refusal};
use crate::timing::Timing;

/// How long a single chunk may take in either direction. Long transfers consist of chunks of 256 KiB at most.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A bulk stream; both ends use the same type.
pub struct BulkStream {
    io: BufStream<TlsStream<TcpStream>>,
    peer: String,
    raft_id: u64,
    timing: Arc<Timing>,
    timeout: Duration,
}

impl BulkStream {
    pub(super) fn new(io: BufStream<TlsStream<TcpStream>>, peer: String, raft_id: u64, timing: Arc<Timing>) -> Self {
        Self { io, peer, raft_id, timing, timeout: TIMEOUT }
    }

    pub fn peer(&self) -> &str {
        &self.peer
    }

    fn lost(&self, why: impl std::fmt::Display) -> PeerError {
        PeerError::Lost { peer: self.peer.clone(), why: why.to_string() }
    }

    async fn timed<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let stalled = || io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {} s", timeout.as_secs()));
        tokio::time::timeout(timeout, work).await.map_err(|_| stalled())?
    }

    /// Sends bytes, split into chunks of at most [`MAX_CHUNK_BYTES`].
    pub async fn send(&mut self, mut bytes: Bytes) -> Result<(), PeerError> {
        while !bytes.is_empty() {
            let chunk = Frame::Chunk(bytes.split_to(bytes.len().min(MAX_CHUNK_BYTES)));
            let sent = Self::timed(self.timeout, frame::write(&mut self.io, &chunk)).await;
            sent.map_err(|why| self.lost(why))?;
        }
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), PeerError> {
        Self::timed(self.timeout, self.io.flush()).await.map_err(|why| self.lost(why))
    }

    /// Ends this direction: [`BulkStream::next`] returns `None` at the other end.
    pub async fn finish(&mut self) -> Result<(), PeerError> {
        let sent = Self::timed(self.timeout, frame::write(&mut self.io, &Frame::End)).await;
        sent.map_err(|why| self.lost(why))?;
        self.flush().await
    }

    /// Ends the stream with a refusal.
    pub(super) async fn refuse(&mut self, refusal: Refusal) -> Result<(), PeerError> {
        let sent = Self::timed(self.timeout, frame::write(&mut self.io, &Frame::Refusal { id: 0, refusal })).await;
        sent.map_err(|why| self.lost(why))?;
        self.flush().await
    }

    /// The next chunk; `None` at the end, an error if the other end refuses.
    pub async fn next(&mut self) -> Result<Option<Bytes>, PeerError> {
        let timeout = self.timeout;
        self.next_with_timeout(timeout).await
    }

    /// [`BulkStream::next`] with another timeout: the other end may have to work for long before it responds.
    pub async fn next_with_timeout(&mut self, timeout: Duration) -> Result<Option<Bytes>, PeerError> {
        let moves = || self.timing.record_progress(self.raft_id);
        match Self::timed(timeout, frame::read_reporting(&mut self.io, moves)).await {
            Ok(Some(Frame::Chunk(bytes))) => Ok(Some(bytes)),
            Ok(Some(Frame::End)) => Ok(None),
            Ok(Some(Frame::Refusal { refusal, .. })) => Err(PeerError::Refused { peer: self.peer.clone(), refusal }),
            Ok(Some(other)) => Err(self.lost(format!("an unexpected frame: {other:?}"))),
            Ok(None) => Err(self.lost("the connection was closed")),
            Err(why) => Err(self.lost(why)),
        }
    }

    /// All chunks up to the end; an error beyond `limit_bytes`.
    pub async fn collect(&mut self, limit_bytes: usize) -> Result<Bytes, PeerError> {
        let mut all = bytes::BytesMut::new();
        while let Some(chunk) = self.next().await? {
            if all.len() + chunk.len() > limit_bytes {
                return Err(self.lost(format!("the response exceeds {limit_bytes} bytes")));
            }
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }
}
