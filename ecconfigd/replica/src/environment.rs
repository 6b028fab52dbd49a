//! The environment of the replicated core: clocks, randomness, and threads for blocking work.
//!
//! A simulation has its own environment and so replays a run by its seed.
//!
//! Invariants: `state/`, `commit/`, `watch/` and `raft/` get the time, random bytes and threads from here
//! only, and applying an entry uses none of them: the leader's proposal carries the results.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use tokio::sync::oneshot;

pub(crate) trait Environment: Send + Sync + 'static {
    /// The time since an arbitrary point. Never decreases.
    fn monotonic(&self) -> Duration;

    /// The wall clock in milliseconds since 1970. It may be wrong and jump.
    fn wall_ms(&self) -> u64;

    /// Cryptographically secure random bytes.
    fn random(&self) -> io::Result<[u8; 16]>;

    /// False after a simulated crash, when nothing may reach the disk any more.
    fn is_up(&self) -> bool {
        true
    }

    /// Runs blocking work on a thread of its own. The work completes even if the returned future is dropped.
    fn run(&self, work: Work) -> BoxFuture<'static, ()>;

    /// Runs work on the caller's thread, where two thread switches would take as long as the work.
    ///
    /// The work takes less than a millisecond, and waits for no lock that is held for longer: a blocked async
    /// thread can delay the sockets and timers of all others.
    fn run_inline(&self, work: Work) -> BoxFuture<'static, ()> {
        self.run(work)
    }
}

/// The wall clock of this machine, for timestamps that people read outside of the replicated core.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Up to this size, processing a request's bytes takes less time than passing them to another thread.
pub const INLINE_BYTES: usize = 256 << 10;

pub(crate) type Work = Box<dyn FnOnce() + Send>;

impl dyn Environment {
    /// Runs blocking work and returns its result; an error if it panicked or the runtime is shutting down.
    pub(crate) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        self.result_of(work, |work| self.run(work)).await
    }

    /// The same on the caller's thread, under the conditions of [`Environment::run_inline`].
    pub(crate) async fn inline<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        self.result_of(work, |work| self.run_inline(work)).await
    }

    /// Runs work that takes time in proportion to `bytes`: on the caller's thread if they are few.
    pub(crate) async fn inline_if_small<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if bytes <= INLINE_BYTES { Ok(work()) } else { self.blocking(work).await }
    }

    async fn result_of<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        run: impl FnOnce(Work) -> BoxFuture<'static, ()> + Send,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        // Sending fails if the caller was cancelled.
        run(Box::new(move || drop(done.send(work())))).await;
        result.await.map_err(|_| io::Error::other("blocking work panicked, or the runtime is shutting down"))
    }
}

/// The operating system's clocks and randomness, and tokio's threads.
pub(crate) struct SystemEnvironment {
    start: Instant,
}

impl SystemEnvironment {
    /// An environment whose monotonic clock starts now.
    pub(crate) fn shared() -> Arc<dyn Environment> {
        Arc::new(SystemEnvironment { start: Instant::now() })
    }
}

impl Environment for SystemEnvironment {
    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        now_ms()
    }

    fn random(&self) -> io::Result<[u8; 16]> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(bytes)
    }

    fn run(&self, work: Work) -> BoxFuture<'static, ()> {
        let work = tokio::task::spawn_blocking(work);
        // If the work panics, its sender is dropped, and `result_of` returns the error.
        Box::pin(async move { drop(work.await) })
    }

    fn run_inline(&self, work: Work) -> BoxFuture<'static, ()> {
        // A panic is handled as in `run`. It is unwind safe to the same degree as on another thread.
        drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)));
        Box::pin(std::future::ready(()))
    }
}
