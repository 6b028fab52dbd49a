//! Holds back the targets of servers that [went back in time](cluster_daemon::continuity), and says so in the node's reports.
//! Ignores the targets of another subcluster: after a move, the agent renews its certificate and
//! [starts anew](cluster_daemon::relocation).

use cluster_api::GLOBAL;
use cluster_api::changes::Assignment;
use cluster_api::error::Chain;
use cluster_daemon::continuity::{TargetGuard, Withheld};
use tokio::time::Instant;

use super::report::Reporter;

pub(crate) struct Gatekeeper {
    guard: TargetGuard,
    reporter: Reporter,
    /// That of the certificate at the agent's start.
    subcluster: String,
    /// The newest target that was not admitted yet.
    offered: Option<Assignment>,
    /// When it is tried again.
    retry: Option<Instant>,
}

impl Gatekeeper {
    pub(crate) fn new(guard: TargetGuard, reporter: Reporter, subcluster: String) -> Self {
        Self { guard, reporter, subcluster, offered: None, retry: None }
    }

    /// The next target comes over another connection.
    pub(crate) fn reconnected(&mut self) {
        self.guard.reconnected();
    }

    /// Takes the target that a server has sent. It replaces one that is held back.
    pub(crate) fn offer(&mut self, target: Assignment) {
        let is_own = target.timed.target.repos.keys().all(|repo| repo == GLOBAL || *repo == self.subcluster);
        if !is_own {
            tracing::debug!("the target is of another subcluster, and waits for a new certificate");
        }
        self.offered = is_own.then_some(target);
        self.retry = None;
    }

    /// True from the offer of a target to the first decision about it. Further events wait meanwhile: a stream of them
    /// would cancel the question to the servers time and again.
    pub(crate) fn is_deciding(&self) -> bool {
        self.offered.is_some() && self.retry.is_none()
    }

    /// Waits for a target that the node may follow. `None` when a target begins to be held back. Cancel safe.
    pub(crate) async fn admitted(&mut self) -> Option<Assignment> {
        let Some(Assignment { timed: offered, .. }) = self.offered.clone() else { return std::future::pending().await };
        loop {
            if let Some(retry) = self.retry {
                tokio::time::sleep_until(retry).await;
            }
            let Err(withheld) = self.guard.admit_unconfirmed(&offered.target, &offered.timers.unconfirmed).await else {
                break;
            };
            if matches!(withheld, Withheld::WentBack) && self.reporter.set_held(true) {
                tracing::error!("{withheld}");
            } else {
                tracing::debug!(why = %Chain(&withheld), "the target is not followed");
            }
            self.retry.replace(Instant::now() + withheld.retry_after())?;
        }
        if self.reporter.set_held(false) {
            tracing::info!("this node follows the servers again");
        }
        self.offered.take()
    }
}
