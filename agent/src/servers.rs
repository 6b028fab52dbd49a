//! The servers as the agent's updates use them, and whether the node still hears their leader.

use std::time::{Duration, Instant};

use agent_core::{GRACE, is_owed};
use ec_daemon::client::escape;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::error::Chain;
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ec_wire::{ClientError, Revert, RevisionSpec, SecretBytes, SecretFetch, Target};
use repos::worktree::{Targets, WorkingCopy};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::effects::driver::Servers;
use super::effects::uplink::Uplink;
use super::follow;
use crate::report::Reporter;
use ec_client::client::{ConfigClient, random_key};
use ec_client::update::{self, UpdateError};

/// Between two questions for the leader, once a deadline has passed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// An update, and the report of a failure, wait this long for the servers to say what ties the services.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(10);
/// After so long without the acknowledgement of its report, the agent looks for a newer target before it waits again.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Cluster {
    pub(super) client: ConfigClient,
    pub(super) stop: CancellationToken,
    /// True once the node has heard no leader for [`GRACE`] after a deadline.
    pub(super) cut_off: watch::Receiver<bool>,
    pub(super) targets: follow::Targets,
}

impl Cluster {
    /// Runs a request until the agent stops, or has to go back: a request that is never answered must delay neither.
    pub(super) async fn unless_urgent<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let mut cut_off = self.cut_off.clone();
        tokio::select! {
            biased;
            answer = request => Some(answer),
            () = self.stop.cancelled() => None,
            Ok(()) = async { cut_off.changed().await?; cut_off.wait_for(|is_cut_off| *is_cut_off).await.map(drop) } => None,
        }
    }
}

impl Servers for Cluster {
    async fn fetch(&self, wc: &WorkingCopy, targets: &Targets) -> Result<bool, UpdateError> {
        Ok(self.unless_urgent(update::fetch(&self.client, wc, targets)).await.transpose()?.is_some())
    }

    async fn reverts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<Revert>, UpdateError> {
        Ok(self.client.reverts(repo, after, upto).await?)
    }

    async fn commit(&self, repo: &str, revision: u64) -> Result<String, UpdateError> {
        Ok(self.client.commit(repo, &RevisionSpec::Number(revision)).await?.commit.commit)
    }

    async fn clearance(&self, node: &str, request: &ClearanceRequest) -> Result<Clearance, ClientError> {
        let path = format!("/api/v1/nodes/{}/clearance", escape(node));
        self.client.api().post_json_idempotent(&path, request, &random_key()).await
    }

    async fn send_facts(&self, node: &str, facts: &FirstFacts) -> Result<bool, ClientError> {
        let path = format!("/api/v1/nodes/{}/facts", escape(node));
        self.client.api().post_json_idempotent(&path, facts, &random_key()).await
    }

    async fn current_target(&self, node: &str) -> Result<Option<Target>, UpdateError> {
        let path = format!("/api/v1/nodes/{}/target?fresh=true", escape(node));
        Ok(self.unless_urgent(self.client.api().get_json(&path)).await.transpose()?)
    }

    async fn acknowledge(&self, reporter: &Reporter, serial: u64) -> bool {
        let stored = tokio::time::timeout(ACKNOWLEDGE_TIMEOUT, reporter.until_stored(serial));
        self.unless_urgent(stored).await.is_some_and(|stored| stored.is_ok())
    }

    async fn changes(&self, node: &str, request: &ChangesRequest) -> Option<NodeChanges> {
        let path = format!("/api/v1/nodes/{}/changes", escape(node));
        let key = random_key();
        let asked = tokio::time::timeout(CHANGES_TIMEOUT, self.client.api().post_json_idempotent(&path, request, &key));
        match self.unless_urgent(asked).await?.ok()? {
            Ok(changes) => Some(changes),
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "the servers do not say which commit changes which service");
                None
            }
        }
    }

    async fn secret(&self, node: &str, request: &SecretFetch) -> Option<Result<SecretBytes, ClientError>> {
        let path = format!("/api/v1/nodes/{}/secret", escape(node));
        self.unless_urgent(self.client.api().post_json_idempotent(&path, request, &random_key())).await
    }

    async fn superseded(&self, serial: u64) {
        let mut targets = self.targets.clone();
        let later = targets.wait_for(|newest| newest.as_ref().is_some_and(|newest| newest.target.serial > serial));
        self.unless_urgent(later).await;
    }
}

/// Asks for the leader from each deadline on, and says when none was heard for [`GRACE`]. An open stream proves nothing:
/// a firewall may spare it, and keep the node from fetching the revert. A leader that still owes a revert does not
/// count either, since later commits may have made the revert impossible. Ends when `deadlines` is closed.
pub(super) async fn listen(
    uplink: Uplink,
    targets: follow::Targets,
    mut deadlines: watch::Receiver<Option<Instant>>,
    cut_off: watch::Sender<bool>,
) {
    let set = |value: bool| cut_off.send_if_modified(|known| std::mem::replace(known, value) != value);
    loop {
        set(false);
        let deadline = *deadlines.borrow_and_update();
        let probing = async {
            let Some(deadline) = deadline else { return std::future::pending().await };
            tokio::time::sleep_until(deadline.into()).await;
            let mut heard = Instant::now();
            loop {
                let owes_revert = targets.borrow().iter().flat_map(|newest| &newest.timers.unconfirmed).any(is_owed);
                if !owes_revert && uplink.hears_leader().await {
                    heard = Instant::now();
                }
                set(heard.elapsed() >= GRACE);
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            () = probing => {}
            changed = deadlines.changed() => if changed.is_err() { return },
        }
    }
}
