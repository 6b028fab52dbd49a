//! Timeouts that count silence, not duration: a transfer may take any time while its bytes move.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use reqwest::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use ec_wire::sync::locked;

/// The pieces in which a body is handed to a connection. Each one that it takes is progress.
pub(super) const PIECE_BYTES: usize = 32 << 10;
/// The rate at which the buffers on the way are assumed to drain, which cannot be observed, …
const DRAIN_BYTES_PER_S: f64 = 64_000.0;
/// … and how long that takes for the 8 MiB that two kernels may hold.
const LONGEST_DRAIN: Duration = Duration::from_secs(131);

/// Until when a transfer is known or assumed to move. Clones share that.
#[derive(Debug, Clone)]
pub struct Activity(Arc<Mutex<Instant>>);

/// Nothing has moved for the whole limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silent;

impl Default for Activity {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }
}

impl Activity {
    /// Runs `work` until nothing has moved for `limit`.
    pub async fn limit<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, Silent> {
        let (mut work, mut left) = (pin!(work), limit);
        while !left.is_zero() {
            if let Ok(result) = tokio::time::timeout(left, &mut work).await {
                return Ok(result);
            }
            left = limit.saturating_sub(locked(&self.0).elapsed());
        }
        Err(Silent)
    }

    /// The other side has sent something.
    pub fn received(&self) {
        self.sent(0);
    }

    /// A connection has taken so many bytes into its buffers.
    pub fn sent(&self, bytes: usize) {
        let (now, mut until) = (Instant::now(), locked(&self.0));
        let drained = now.max(*until) + Duration::from_secs_f64(bytes as f64 / DRAIN_BYTES_PER_S);
        *until = drained.min(now + LONGEST_DRAIN);
    }

    /// A body that is sent in pieces. The request has to state its length.
    pub fn upload(&self, bytes: Bytes) -> Body {
        let length = bytes.len();
        if length <= PIECE_BYTES {
            return bytes.into();
        }
        let piece = move |start: usize| Ok::<_, Infallible>(bytes.slice(start..length.min(start + PIECE_BYTES)));
        self.watch_body(Body::wrap_stream(futures::stream::iter((0..length).step_by(PIECE_BYTES).map(piece))))
    }

    pub(super) fn watch_body(&self, body: Body) -> Body {
        let activity = self.clone();
        Body::wrap(body.map_frame(move |frame| {
            activity.sent(frame.data_ref().map_or(0, Bytes::len));
            frame
        }))
    }

    /// A stream whose reads and writes count as progress.
    pub fn watch<S>(&self, stream: S) -> Watched<S> {
        Watched { stream, activity: self.clone() }
    }
}

/// See [`Activity::watch`].
#[derive(Debug)]
pub struct Watched<S> {
    stream: S,
    activity: Activity,
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.activity.received();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.activity.sent(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn a_trickle_lasts_until_it_falls_silent() {
        let (activity, begun) = (Activity::default(), Instant::now());
        let (mut sender, receiver) = tokio::io::duplex(1);
        let (mut receiver, mut received) = (activity.watch(receiver), Vec::new());
        let sending = async {
            for _ in 0..100 {
                sleep(Duration::from_secs(4)).await;
                sender.write_all(b"x").await.unwrap();
            }
        };
        let (result, ()) = tokio::join!(activity.limit(LIMIT, receiver.read_to_end(&mut received)), sending);
        assert_eq!((result.err(), received.len(), begun.elapsed().as_secs()), (Some(Silent), 100, 405));
    }

    #[tokio::test(start_paused = true)]
    async fn buffered_bytes_get_time_to_drain() {
        let activity = Activity::default();
        let body = activity.upload(vec![7; 4_000_000].into()).collect().await.unwrap();
        assert_eq!(body.to_bytes().len(), 4_000_000);
        let at_one_megabit = Duration::from_secs(32);
        assert_eq!(activity.limit(LIMIT, sleep(at_one_megabit)).await, Ok(()));
        assert_eq!(activity.limit(LIMIT, sleep(at_one_megabit * 2)).await, Err(Silent));
    }
}
