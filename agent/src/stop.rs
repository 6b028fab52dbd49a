//! The end of the agent while an update runs.
//!
//! A stop is no verdict about a revision. The running update may still come to its end for [`GRACE`]; then
//! its command is ended, the update stays pending, and the next start resumes it. Nor does a command count
//! that fails while the agent stops: a service manager often signals all processes of a unit at once, and
//! the services themselves stop when the machine does.

use std::time::Duration;

use agent_machine::systemd;
use ec_daemon::os::shutdown::Shutdown;
use tokio_util::sync::CancellationToken;

/// How long a running update may take after the stop was requested. Service managers wait 90 s by default
/// before they kill, and a reload rarely takes longer than this.
const GRACE: Duration = Duration::from_secs(10);
/// How much later than its commands the agent may receive the signal that ends both.
const SIGNAL_DELAY: Duration = Duration::from_millis(250);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Stop {
    requested: CancellationToken,
    expired: CancellationToken,
    signal_delay: Duration,
}

impl Stop {
    /// Must be called on a tokio runtime.
    pub(crate) fn new(shutdown: &Shutdown) -> Stop {
        let stop = Stop { requested: shutdown.token(), expired: CancellationToken::new(), signal_delay: SIGNAL_DELAY };
        let (shutdown, expired) = (shutdown.clone(), stop.expired.clone());
        tokio::spawn(async move {
            shutdown.requested().await;
            tokio::select! {
                () = tokio::time::sleep(GRACE) => {}
                // A second signal.
                () = shutdown.forced() => {}
            }
            expired.cancel();
        });
        stop
    }

    /// For one task that may have to end before the agent: [`Stop::end`] of it concerns no other.
    pub(crate) fn child(&self) -> Stop {
        Stop { requested: self.requested.child_token(), expired: self.expired.child_token(), ..*self }
    }

    /// Ends running commands now.
    pub(crate) fn end(&self) {
        self.requested.cancel();
        self.expired.cancel();
    }

    /// One that no signal reaches.
    #[cfg(test)]
    pub(crate) fn never() -> Stop {
        Stop { requested: CancellationToken::new(), expired: CancellationToken::new(), signal_delay: Duration::ZERO }
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested.is_cancelled()
    }

    /// True if the agent is stopping, or is about to: its signal may arrive just after a command has died of
    /// the same one.
    pub(crate) async fn is_imminent(&self) -> bool {
        tokio::time::timeout(self.signal_delay, self.requested.cancelled()).await.is_ok()
    }

    /// Whether the agent or the machine stops, so that a failure says nothing about a service.
    pub(crate) async fn is_interrupted(&self) -> bool {
        self.is_imminent().await || systemd::is_stopping().await
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.expired.is_cancelled()
    }

    /// Waits until running commands have to be ended.
    pub(crate) async fn expired(&self) {
        self.expired.cancelled().await;
    }
}
