//! Graceful shutdown: after a signal a program accepts no new work, drains its tasks with a deadline, and
//! logs whether they finished.
//!
//! A second SIGTERM or SIGINT during the drain ends it at once.

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::os::service_manager;

static WAS_SIGNALLED: AtomicBool = AtomicBool::new(false);

/// Whether this process has received SIGTERM or SIGINT, also after it had begun to stop by itself.
pub(crate) fn was_signalled() -> bool {
    WAS_SIGNALLED.load(Ordering::Relaxed)
}

/// What requested the shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Reason {
    #[display("SIGTERM")]
    Terminate,
    /// SIGINT, usually from Ctrl-C.
    #[display("SIGINT")]
    Interrupt,
    /// The program itself.
    #[display("requested by the program")]
    Requested,
}

/// The result of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[must_use]
pub enum Drained {
    /// All tracked tasks finished.
    #[display("all tasks finished")]
    Clean,
    /// The drain timed out.
    #[display("the deadline passed with {unfinished} unfinished tasks")]
    DeadlinePassed {
        /// The number of tasks that were still running.
        unfinished: usize,
    },
    /// A second signal ended the drain.
    #[display("a second signal ended the shutdown with {unfinished} unfinished tasks")]
    Hurried {
        /// The number of tasks that were still running.
        unfinished: usize,
    },
}

/// The shutdown state of a process, shared by its parts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Shutdown {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    stop: CancellationToken,
    force: CancellationToken,
    reason: OnceLock<Reason>,
    reloads: watch::Sender<u64>,
    tasks: TaskTracker,
}

impl Shutdown {
    /// Reacts to [`Shutdown::trigger`] only: for tests and for parts of a larger process.
    pub fn new() -> Self {
        let inner = Inner {
            stop: CancellationToken::new(),
            force: CancellationToken::new(),
            reason: OnceLock::new(),
            reloads: watch::Sender::new(0),
            tasks: TaskTracker::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Reacts to SIGTERM, SIGINT and SIGHUP. Must be called on a tokio runtime, once per process.
    pub fn on_signals() -> io::Result<Self> {
        let shutdown = Self::new();
        let signals = Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            is_stopping: false,
        };
        tokio::spawn(signals.serve(shutdown.clone()));
        Ok(shutdown)
    }

    /// Is cancelled when the shutdown begins.
    pub fn token(&self) -> CancellationToken {
        self.inner.stop.clone()
    }

    /// Changes with every SIGHUP (or [`Shutdown::reload`]).
    pub fn reloads(&self) -> watch::Receiver<u64> {
        self.inner.reloads.subscribe()
    }

    /// Notifies all parts to read their configuration again, as SIGHUP does.
    pub fn reload(&self) {
        self.inner.reloads.send_modify(|count| *count += 1);
    }

    /// Spawns a task that the drain waits for. The task must watch [`Shutdown::token`] unless it ends by
    /// itself.
    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.inner.tasks.spawn(task)
    }

    /// For tracking tasks that are spawned by other means.
    pub fn tracker(&self) -> &TaskTracker {
        &self.inner.tasks
    }

    /// Begins the shutdown. A second call ends the drain at once; the first reason remains.
    pub fn trigger(&self, reason: Reason) {
        WAS_SIGNALLED.fetch_or(reason != Reason::Requested, Ordering::Relaxed);
        if self.inner.reason.set(reason).is_ok() {
            self.inner.stop.cancel();
        } else {
            self.inner.force.cancel();
        }
    }

    /// Waits until the shutdown begins.
    pub async fn requested(&self) -> Reason {
        self.inner.stop.cancelled().await;
        *self.inner.reason.get().unwrap_or(&Reason::Requested)
    }

    /// Waits for the second signal, which ends the drain.
    pub async fn forced(&self) {
        self.inner.force.cancelled().await;
    }

    /// Waits for all tracked tasks until `deadline` has passed. The caller must have stopped accepting work.
    pub async fn drain(&self, deadline: Duration) -> Drained {
        self.inner.tasks.close();
        let drained = tokio::select! {
            biased;
            () = self.inner.tasks.wait() => Drained::Clean,
            () = self.inner.force.cancelled() => Drained::Hurried { unfinished: self.inner.tasks.len() },
            () = tokio::time::sleep(deadline) => Drained::DeadlinePassed { unfinished: self.inner.tasks.len() },
        };
        match drained {
            Drained::Clean => tracing::info!(outcome = %drained, "stopped"),
            _ => tracing::warn!(outcome = %drained, "stopped"),
        }
        drained
    }

    /// Waits until the shutdown begins, then drains: the end of most `main` functions.
    pub async fn run(&self, deadline: Duration) -> Drained {
        let reason = self.requested().await;
        tracing::info!(%reason, deadline_s = deadline.as_secs_f64(), "stopping");
        self.drain(deadline).await
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::new()
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    is_stopping: bool,
}

impl Signals {
    /// Also reports to the service manager, so that every daemon does.
    async fn serve(mut self, shutdown: Shutdown) {
        let mut watchdog = std::pin::pin!(service_manager::notify_watchdog());
        let stop = shutdown.token();
        loop {
            tokio::select! {
                () = &mut watchdog => {}
                () = stop.cancelled(), if !self.is_stopping => {
                    self.is_stopping = true;
                    service_manager::notify_stopping();
                }
                Some(()) = self.terminate.recv() => shutdown.trigger(Reason::Terminate),
                Some(()) = self.interrupt.recv() => shutdown.trigger(Reason::Interrupt),
                Some(()) = self.hangup.recv() => {
                    tracing::info!("SIGHUP: reloading the configuration");
                    shutdown.reload();
                }
                else => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn drain_waits_for_running_tasks() {
        let shutdown = Shutdown::new();
        let stop = shutdown.token();
        let task = shutdown.spawn(async move { stop.cancelled().await });
        shutdown.trigger(Reason::Requested);
        assert_eq!(shutdown.run(LONG).await, Drained::Clean);
        assert!(task.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn drain_times_out_and_counts_unfinished_tasks() {
        let shutdown = Shutdown::new();
        shutdown.spawn(std::future::pending::<()>());
        assert_eq!(shutdown.drain(LONG).await, Drained::DeadlinePassed { unfinished: 1 });
    }

    #[tokio::test]
    async fn second_signal_ends_drain_and_keeps_first_reason() {
        let shutdown = Shutdown::new();
        shutdown.spawn(std::future::pending::<()>());
        shutdown.trigger(Reason::Terminate);
        shutdown.trigger(Reason::Interrupt);
        assert_eq!(shutdown.requested().await, Reason::Terminate);
        assert_eq!(shutdown.drain(LONG).await, Drained::Hurried { unfinished: 1 });
    }

    #[tokio::test]
    async fn process_signals_are_handled() {
        let shutdown = Shutdown::on_signals().unwrap();
        let mut reloads = shutdown.reloads();
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGHUP).unwrap();
        reloads.changed().await.unwrap();
        assert!(!shutdown.token().is_cancelled());
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGTERM).unwrap();
        assert_eq!(shutdown.requested().await, Reason::Terminate);
    }
}
