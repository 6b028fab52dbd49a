//! Holds back the targets of servers that [went back in time](ec_daemon::continuity), and says so in the node's reports.
//! Drops the new targets of [older servers](crate::older_servers).
//! Ignores the targets of another subcluster: after a move, the agent renews its certificate and
//! [starts anew](ec_daemon::relocation).

use std::ops::ControlFlow;
use std::time::Duration;

use ec_daemon::client::ApiClient;
use ec_daemon::continuity::{TargetGuard, Withheld};
use ec_wire::AgentTarget;
use ec_wire::GLOBAL;
use ec_wire::error::Chain;
use tokio::time::Instant;

use super::older_servers::OlderServers;
use super::report::Reporter;

/// How often older servers are asked for their version. A new connection asks at once.
const VERSION_INTERVAL: Duration = Duration::from_secs(10);
/// When that question is repeated if it has failed, and a target waits for the answer.
const VERSION_RETRY: Duration = Duration::from_secs(1);

pub(crate) enum Decision {
    Follow(Box<AgentTarget>),
    Wait,
    /// The servers were upgraded. They have to send the current target, because it may have been dropped.
    RequestTarget,
}

pub(crate) struct Gatekeeper {
    client: ApiClient,
    guard: TargetGuard,
    reporter: Reporter,
    /// That of the certificate at the agent's start.
    subcluster: String,
    /// The newest target that was not admitted yet.
    offered: Option<AgentTarget>,
    /// There has been a connection, and its server has not confirmed this agent's cluster version.
    is_version_due: bool,
    /// When the servers are asked again.
    retry: Option<Instant>,
}

impl Gatekeeper {
    pub(crate) fn new(client: ApiClient, guard: TargetGuard, reporter: Reporter, subcluster: String) -> Self {
        Self { client, guard, reporter, subcluster, offered: None, is_version_due: false, retry: None }
    }

    /// The next target comes over another connection.
    pub(crate) fn reconnected(&mut self) {
        self.guard.reconnected();
        self.is_version_due = true;
        // A target that is held back keeps its pause, in which the new server may replace it.
        if self.offered.is_none() {
            self.retry = None;
        }
    }

    /// Takes the target that a server has sent. It replaces one that is held back.
    pub(crate) fn offer(&mut self, target: AgentTarget) {
        let is_own = target.target.repos.keys().all(|repo| repo == GLOBAL || *repo == self.subcluster);
        if !is_own {
            tracing::debug!("the target is of another subcluster, and waits for a new certificate");
        }
        self.offered = is_own.then_some(target);
        self.retry = None;
    }

    /// True from a new connection or the offer of a target to the first decision. Further events wait meanwhile: a stream
    /// of them would cancel the question to the servers time and again.
    pub(crate) fn is_deciding(&self) -> bool {
        self.has_work() && self.retry.is_none()
    }

    /// Waits until there is something to decide. Cancel safe.
    pub(crate) async fn decide(&mut self) -> Decision {
        if !self.has_work() {
            return std::future::pending().await;
        }
        if let Some(retry) = self.retry {
            tokio::time::sleep_until(retry).await;
        }
        if self.is_version_due
            && let ControlFlow::Break(decision) = self.check_version().await
        {
            return decision;
        }
        if let ControlFlow::Break(decision) = self.check_history().await {
            return decision;
        }
        self.retry = self.is_version_due.then(|| Instant::now() + VERSION_INTERVAL);
        self.offered.take().map_or(Decision::Wait, |target| Decision::Follow(Box::new(target)))
    }

    fn has_work(&self) -> bool {
        self.offered.is_some() || self.is_version_due
    }

    /// Drops a new target of older servers. The target that the node runs already stays, because its timers still count.
    async fn check_version(&mut self) -> ControlFlow<Decision> {
        let older = match OlderServers::ask(&self.client).await {
            Ok(older) => older,
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "the servers' cluster version is not known");
                return self.wait(if self.offered.is_some() { VERSION_RETRY } else { VERSION_INTERVAL });
            }
        };
        self.is_version_due = older.is_some();
        let were_older = self.reporter.set_older_servers(older).is_some();
        match older {
            Some(older) => {
                if !were_older {
                    tracing::warn!("{older}");
                }
                self.offered.take_if(|offered| !self.reporter.is_healthy_at(&offered.target));
            }
            None if were_older => {
                tracing::info!("the servers are upgraded; this node follows them again");
                self.offered = None;
                self.retry = None;
                return ControlFlow::Break(Decision::RequestTarget);
            }
            None => {}
        }
        ControlFlow::Continue(())
    }

    /// Holds the offered target back unless it continues the node's history.
    async fn check_history(&mut self) -> ControlFlow<Decision> {
        let Some(offered) = &self.offered else { return ControlFlow::Continue(()) };
        let Err(withheld) = self.guard.admit_unconfirmed(&offered.target, &offered.timers.unconfirmed).await else {
            if self.reporter.set_held(false) {
                tracing::info!("this node follows the servers again");
            }
            return ControlFlow::Continue(());
        };
        if matches!(withheld, Withheld::WentBack) && self.reporter.set_held(true) {
            tracing::error!("{withheld}");
        } else {
            tracing::debug!(why = %Chain(&withheld), "the target is not followed");
        }
        self.wait(withheld.retry_after())
    }

    fn wait(&mut self, pause: Duration) -> ControlFlow<Decision> {
        self.retry = Some(Instant::now() + pause);
        ControlFlow::Break(Decision::Wait)
    }
}
