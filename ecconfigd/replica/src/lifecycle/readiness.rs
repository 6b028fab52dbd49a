//! Publishes whether this node serves requests: [`Readiness`].

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::maintenance::disk_full;
use crate::core::{Core, Readiness, catchup, disk, health, peers};

/// How often a node checks its readiness although nothing has changed.
const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// Runs until the core or Raft stops.
///
/// The node is ready once it has applied everything that was committed before it started, and while it is in
/// contact with the quorum and keeps up. It has failed when Raft stops by itself.
pub(crate) async fn run(core: Core, readiness: watch::Sender<Readiness>) {
    let (raft, raft_id, stopping) = (&core.inner.proposer.raft, core.inner.raft_id, &core.inner.stopping);
    let (mut full, mut outage) = (core.inner.disk_full.subscribe(), core.inner.health.subscribe());
    let metrics = raft.metrics();
    // The full metrics change several times per entry; the server metrics only with role, leader and
    // membership.
    let mut server = raft.server_metrics();
    let mut caught_up = false;
    let mut election_triggered = false;
    loop {
        server.borrow_and_update();
        let now = metrics.borrow_watched().clone();
        if let Err(fatal) = &now.running_state {
            if !stopping.is_cancelled() && !matches!(*readiness.borrow(), Readiness::Stopping) {
                readiness.send_replace(core.readiness_after_failure(fatal.to_string()).await);
            }
            return;
        }
        let only_voter = now.membership_config.voter_ids().eq([raft_id]);
        if only_voter && now.current_leader.is_none() && !election_triggered {
            // A single voter need not wait for the election timeout.
            election_triggered = true;
            if let Err(error) = raft.trigger().elect(false).await {
                tracing::warn!("an election could not be started: {error}");
            }
        }
        // The index of a leader with another history says nothing about this node's log.
        let is_compared = |leader: u64| leader == raft_id || core.inner.guard.admit(leader).is_ok();
        if !caught_up && now.current_leader.is_some_and(is_compared) {
            caught_up = stopping.run_until_cancelled(core.has_caught_up()).await.unwrap_or(false);
        }
        let isolation = core.quorum().isolation(&now);
        core.quorum().update(&now, isolation.clone());
        let out_of_service =
            outage.borrow_and_update().as_ref().map(health::Outage::message).or_else(|| core.quorum().removed());
        let out_of_service = core.continuity().outage().or(out_of_service);
        let read_only = full.borrow_and_update().clone();
        let next = match (out_of_service, read_only, caught_up, core.check_keeping_up().or(isolation)) {
            (Some(why), ..) => Readiness::OutOfService(why),
            (None, Some(why), ..) => Readiness::ReadOnly(why),
            (None, None, ..) if let Some(upgrading) = core.upgrade().readiness() => upgrading,
            (None, None, false, _) => Readiness::Starting("catching up with the log".into()),
            (None, None, true, Some(why)) => Readiness::NotReady(why),
            (None, None, true, None) => Readiness::Ready,
        };
        readiness.send_if_modified(|now| {
            // These are final until the core is opened again.
            let ended = matches!(now, Readiness::Stopping | Readiness::Failed(_) | Readiness::DiskFull(_));
            let changed = *now != next && !ended;
            if changed {
                *now = next;
            }
            changed
        });
        tokio::select! {
            // The channel closes together with Raft; the reason is in the full metrics, unless it was a panic.
            changed = server.changed() => if changed.is_err() && metrics.borrow_watched().running_state.is_ok() {
                return fail_by_panic(&readiness, "Raft");
            },
            changed = full.changed() => if changed.is_err() { return },
            changed = outage.changed() => if changed.is_err() { return },
            // Polling retries a read-index that the leader did not answer, and notices that Raft has stopped:
            // only the full metrics show that.
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = stopping.cancelled() => return,
        }
    }
}

/// Spawns a task that the node cannot do without: if it panics, the node fails, so that it is started again.
pub(crate) fn spawn_essential(readiness: &watch::Sender<Readiness>, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    let readiness = readiness.clone();
    tokio::spawn(AssertUnwindSafe(task).catch_unwind().map(move |ended| {
        ended.unwrap_or_else(|_| fail_by_panic(&readiness, "a background task"));
    }))
}

fn fail_by_panic(readiness: &watch::Sender<Readiness>, what: &str) {
    if *readiness.borrow() != Readiness::Stopping {
        readiness.send_replace(Readiness::Failed(format!("{what} has panicked")));
    }
}

impl Core {
    /// The readiness after Raft has stopped by itself.
    async fn readiness_after_failure(&self, why: String) -> Readiness {
        let options = &self.inner.options;
        match disk::disk_full(&options.data, &options.limits, self.unstored_bytes(), &why).await {
            Some(message) => disk_full(message),
            None => Readiness::Failed(why),
        }
    }

    /// Whether this node has applied everything that was committed when the call began, and has all objects
    /// of its refs. Fetches missing objects.
    async fn has_caught_up(&self) -> bool {
        let state = &self.inner.proposer.state;
        let missing = state.missing_objects();
        // Objects that are missing because of damage are fetched by `health::objects`.
        if !missing.is_empty() && state.suspect_repos().is_empty() {
            let names: Vec<_> = missing.iter().map(|(name, tips)| format!("{name} ({} refs)", tips.len())).collect();
            tracing::error!("objects are missing in {}", names.join(", "));
            let Some(client) = &self.inner.client else { return false };
            if let Err(error) = catchup::fetch_missing(state, client, &self.other_members()).await {
                tracing::error!("{}", ec_wire::error::Chain(&error));
                return false;
            }
        }
        let done = peers::linearize(&self.inner.proposer, self.inner.raft_id, self.inner.client.as_ref()).await;
        done.inspect_err(|error| tracing::debug!("not caught up yet: {error}")).is_ok()
    }
}
