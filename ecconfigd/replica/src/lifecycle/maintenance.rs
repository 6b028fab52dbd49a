//! Background maintenance of this node: checkpoints, log compaction, merging and pruning of packs, the
//! cluster clock, and what crashes left of large commits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::commit::Propose as _;
use crate::core::large_commit::LostContents;
use crate::core::{Core, CoreLimits, Readiness, disk};
use crate::entry::{Op, RepoName};
use crate::state::{RepoView, State, StateError};

/// How often maintenance checks for due work.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A checkpoint takes about ten syncs, and commits wait for some of them. So a slow disk gets the time of this many
/// syncs between two checkpoints.
const CHECKPOINT_SYNCS: u32 = 300;
/// An idle cluster applies only ticks. A checkpoint writes many times as much as a tick, and the log has the ticks
/// already. So they wait until there are this many, which is an hour.
const CHECKPOINT_TICKS: u64 = 60;
/// Packs are checked after this many entries, and after each checkpoint.
const CONSOLIDATE_ENTRIES: u64 = 16;
/// While a history is indexed (after a start, and after large pushes), other work waits for so long at most.
const INDEX_TIME: Duration = Duration::from_secs(2);
/// The leader writes the cluster clock to the log at least this often; a restart loses no more of it.
const TICK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the pages of packs that a clone or a scrub has read stay mapped.
const UNMAP_INTERVAL: Duration = Duration::from_secs(600);

/// The readiness after a failed write: the disk filled up between two checks of the free space.
pub(crate) fn disk_full(message: String) -> Readiness {
    tracing::error!(
        "{message}; a write failed: this node serves reads only, and restarts its core once there is space"
    );
    Readiness::DiskFull(message)
}

/// Runs until the core stops.
pub(crate) async fn run(core: Core) {
    let proposer = &core.inner.proposer;
    let limits = &core.inner.options.limits;
    let mut dirty_since: Option<Instant> = None;
    let mut ticked = Instant::now();
    let mut unmapped = Instant::now();
    let mut lost = LostContents::default();
    let mut snapshot_index = 0;
    let mut consolidated = 0;
    let (consolidate, consolidator) = start_consolidator(proposer.state.clone(), limits);
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = core.inner.stopping.cancelled() => break,
        }
        let (durable, entries) = proposer.state.durable();
        let is_due = if proposer.state.has_changes() {
            let since = *dirty_since.get_or_insert_with(Instant::now);
            let interval = limits.checkpoint_interval.max(CHECKPOINT_SYNCS * core.timing().syncs().expected());
            entries >= limits.checkpoint_entries || since.elapsed() >= interval
        } else {
            dirty_since = None;
            entries >= CHECKPOINT_TICKS.min(limits.checkpoint_entries)
        };
        if is_due {
            dirty_since = None;
            core.checkpoint_or_stop().await;
            // It has written what was in memory as new packs.
            let _ = consolidate.try_send(());
        }
        let applied = proposer.state.view().applied_index();
        if applied >= consolidated + CONSOLIDATE_ENTRIES {
            consolidated = applied;
            // A full channel means that a pass is pending already.
            let _ = consolidate.try_send(());
        }
        // A snapshot allows openraft to purge the log below it, so it must not be ahead of the checkpoint.
        let durable = durable.map_or(0, |id| id.index);
        let excess = core.inner.log.excess(limits.compact_bytes).map_or(0, |index| index.min(durable));
        let compacted = if durable >= snapshot_index + limits.compact_entries || excess > snapshot_index {
            snapshot_index = durable;
            proposer.raft.trigger().snapshot().await
        } else if excess > 0 {
            // By itself openraft retains a number of entries, however large they are. It removes none that the
            // snapshot does not cover. If that is still being made, the next check repeats this.
            proposer.raft.trigger().purge_log(excess).await
        } else {
            Ok(())
        };
        if let Err(error) = compacted {
            tracing::warn!("the log could not be compacted: {error}");
        }
        if ticked.elapsed() >= TICK_INTERVAL {
            ticked = Instant::now();
            if proposer.raft.is_leader()
                && let Err(error) = proposer.propose_one(Op::Tick).await
            {
                tracing::debug!("the cluster clock could not be written to the log: {error}");
            }
            core.remove_lost_contents(&mut lost).await;
        }
        if unmapped.elapsed() >= UNMAP_INTERVAL {
            unmapped = Instant::now();
            let state = proposer.state.clone();
            let _ = blocking(move || unmap_packs(&state)).await;
        }
    }
    drop(consolidate);
    let _ = consolidator.await;
}

impl Core {
    /// Writes a checkpoint. After a failure the state accepts no more entries, which stops Raft and thereby
    /// the node.
    async fn checkpoint_or_stop(&self) {
        let (state, options) = (self.inner.proposer.state.clone(), &self.inner.options);
        match blocking(move || state.checkpoint().map(drop)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::error!("a checkpoint failed: {error}");
                if let Some(message) = disk::disk_full(&options.data, &options.limits, 0, &error.to_string()).await {
                    self.inner.readiness.send_replace(disk_full(message));
                }
            }
            Err(error) => tracing::error!("a checkpoint panicked: {error}"),
        }
    }
}

fn unmap_packs(state: &State) {
    for (name, repo) in state.view().repos.iter() {
        if let Err(error) = repo.store.unmap_packs() {
            tracing::debug!(repo = %name, "the packs stay mapped: {}", Chain(&error));
        }
    }
}

/// Starts the thread that merges and prunes the packs of all repositories, one after the other, on each signal.
fn start_consolidator(state: Arc<State>, limits: &CoreLimits) -> (mpsc::Sender<()>, JoinHandle<()>) {
    // One pending signal is enough: a pass covers all repositories.
    let (signal, mut signals) = mpsc::channel(1);
    let options = repos::RepackOptions { min_packs: limits.consolidate_packs, ..Default::default() };
    let mut pruner = Pruner { interval: limits.prune_interval, searched: HashMap::new() };
    let task = tokio::task::spawn_blocking(move || {
        while signals.blocking_recv().is_some() {
            let view = state.view();
            for (name, repo) in view.repos.iter() {
                match repo.store.repack(&options, &repo.tips()) {
                    Ok(done) if done.objects == 0 => {}
                    Ok(done) => tracing::debug!(repo = %name, ?done, "merged packs"),
                    Err(error) => tracing::error!(repo = %name, "packs could not be merged: {}", Chain(&error)),
                }
                let begin = std::time::Instant::now();
                let must_end = || signals.is_closed() || (!signals.is_empty() && begin.elapsed() >= INDEX_TIME);
                if let Err(error) = repo.store.index_commits(repo.record.head.commit, must_end) {
                    tracing::warn!(repo = %name, "the history could not be indexed: {}", Chain(&error));
                }
                match pruner.prune(&state, name, repo) {
                    Ok(0) => {}
                    Ok(objects) => tracing::info!(repo = %name, objects, "removed what no reference reaches"),
                    Err(error) => tracing::warn!(repo = %name, "unreachable objects were not removed: {error}"),
                }
            }
        }
    });
    (signal, task)
}

/// Removes unreachable objects, in two steps: see [`Store::prune`](repos::Store::prune).
struct Pruner {
    interval: Duration,
    /// When each repository was searched, and what was found. The first time only the clock starts.
    searched: HashMap<RepoName, (std::time::Instant, Option<repos::Unreachable>)>,
}

impl Pruner {
    /// Does nothing before the interval is over. Returns the number of removed objects.
    fn prune(&mut self, state: &State, name: &RepoName, repo: &RepoView) -> Result<usize, StateError> {
        let now = std::time::Instant::now();
        let (since, found) = self.searched.entry(name.clone()).or_insert((now, None));
        if since.elapsed() < self.interval {
            return Ok(0);
        }
        *since = now;
        let found = found.take();
        let failed = |source| StateError::Repo { repo: name.clone(), source };
        // Another member may begin with the newest snapshot, and fetch the objects of its refs here.
        let tips = [repo.tips(), state.snapshot_tips(name)?].concat();
        let removed = found.map_or(Ok(0), |found| repo.store.prune(&found, &tips)).map_err(failed)?;
        let unreachable = repo.store.find_unreachable(&tips).map_err(failed)?;
        self.searched.insert(name.clone(), (now, Some(unreachable)));
        Ok(removed)
    }
}
