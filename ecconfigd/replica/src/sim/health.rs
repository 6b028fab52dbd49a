//! The loops of the product's `core/health/`, with virtual timers and the simulated network. Which node is
//! wrong is decided by the product's code, and so is how its data is replaced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use openraft::AsyncRuntime as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::storage::Snapshot;

use super::cluster::Simulation;
use super::mutants::{self, Mutant};
use super::net::{Peer, SnapshotBundle};
use super::node::Node;
use super::rng::Rng;
use super::runtime::{Scheduler, sleep_us};
use crate::commit::Propose as _;
use crate::core::health::objects::quarantine_damaged;
use crate::core::health::{Comparison, Component, HashesRequest, HashesResponse, compare_hashes};
use crate::entry::{Op, RepoName};
use crate::raft::Vote;

/// How long a member may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_millis(150);
/// Longer, because the leader has to write the snapshot first.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(2_000);
/// How many entries the leader writes at most to bring the snapshot past the requested index.
const MAX_TICKS: usize = 8;
/// The interval of the leader's ticks: longer than that of the comparisons, so that every node sees the
/// digest of each tick.
const TICK_US: u64 = 500_000;

/// All packs of a node, by repository.
pub(super) type Packs = Vec<(RepoName, Vec<u8>)>;

/// Makes the leader write ticks, after each of which all nodes compute the digest of their tables.
pub(super) async fn ticks(sim: Simulation) {
    while sim.failure().is_none() {
        sleep_us(TICK_US).await;
        if let Some(leader) = sim.leader() {
            let proposer = leader.proposer.clone();
            leader.scope.clone().spawn(async move { drop(proposer.propose_one(Op::Tick).await) });
        }
    }
}

impl Node {
    /// Compares and repairs this node until it ends.
    pub(super) async fn monitor_health(self, sim: Simulation, mut rng: Rng) {
        let mut previous = HashesRequest::default();
        loop {
            sleep_us(rng.between(50_000, 200_000)).await;
            self.compare(&sim, &mut previous).await;
            let Some(component) = self.disk.outage() else { continue };
            self.yield_leadership(component).await;
            let repaired = match component {
                Component::State => match self.replace_state(&sim).await {
                    Ok(()) => self.repair_objects(&sim, &mut rng).await,
                    other => other,
                },
                Component::Objects => self.repair_objects(&sim, &mut rng).await,
            };
            match repaired {
                Ok(()) => {
                    sim.trace(|| format!("n{} is back in service", self.id));
                    self.state.suspect_repos().iter().for_each(|repo| self.state.clear_suspect(repo));
                    self.disk.set_outage(None);
                    self.proposer.election.stand(true);
                }
                Err(why) => sim.trace(|| format!("n{} stays out of service: {why:#}", self.id)),
            }
        }
    }

    /// Takes this node out of service. The outage is on disk before the node acts on it.
    pub(super) async fn leave_service(&self, sim: &Simulation, component: Component, why: &str) {
        if self.disk.outage().is_some_and(|before| before == component || before == Component::State) {
            return;
        }
        sim.trace(|| format!("n{} is out of service: {why}", self.id));
        if component == Component::State {
            sim.check(super::invariants::correct_nodes_stay_in_service::check(self.id, &self.disk, &sim.running()));
        }
        self.disk.set_outage(Some(component));
        self.state.hub().disconnect_watchers();
        self.yield_leadership(component).await;
    }

    async fn yield_leadership(&self, component: Component) {
        if component == Component::State {
            self.proposer.election.stand(false);
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let next = metrics.membership_config.voter_ids().find(|id| *id != self.id);
        if let (true, Some(next)) = (metrics.current_leader == Some(self.id), next) {
            drop(self.raft.trigger().transfer_leader(next).await);
        }
    }

    // ── state ────────────────────────────────────────────────────────────────────────────────────────

    fn others(&self) -> Vec<u64> {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        members.membership().nodes().map(|(id, _)| *id).filter(|id| *id != self.id).collect()
    }

    /// One round of comparison, like the product's.
    async fn compare(&self, sim: &Simulation, previous: &mut HashesRequest) {
        let state = self.state.clone();
        drop(self.state.environment().blocking(move || state.compute_digest()).await);
        let (applied, digest) = (self.state.view().applied_index(), self.state.newest_digest());
        let mut request = std::mem::take(previous);
        request.hashes.push(applied);
        request.digests.extend(digest);
        request.hashes.dedup();
        request.digests.dedup();
        let own = HashesResponse::new(&self.state, &request, None);
        let calls = self.others().into_iter().map(|id| {
            let (request, net) = (request.clone(), sim.net());
            async move {
                let work = move |peer: Peer| -> futures::future::BoxFuture<'static, _> {
                    let outage = peer.disk.outage().map(|_| "out".to_owned());
                    Box::pin(async move { Some(HashesResponse::new(&peer.state, &request, outage)) })
                };
                Some((id, net.call((self.id, id), CALL_TIMEOUT, work).await.ok()?))
            }
        });
        let others: BTreeMap<u64, HashesResponse> =
            futures::future::join_all(calls).await.into_iter().flatten().collect();
        *previous = HashesRequest { hashes: vec![applied], digests: digest.into_iter().collect() };
        let voters: Vec<u64> = self.state.view().membership.voter_ids().collect();
        if let Comparison::Diverged(why) = compare_hashes(self.id, &voters, &own, &others)
            && !mutants::is_on(Mutant::IgnoresDivergence)
        {
            self.leave_service(sim, Component::State, &why).await;
        }
    }

    /// Replaces the whole state by a snapshot that the leader writes for it.
    async fn replace_state(&self, sim: &Simulation) -> anyhow::Result<()> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let leader = metrics.current_leader.filter(|leader| *leader != self.id).context("no other node leads")?;
        let min_index = metrics.last_log_index.unwrap_or(0) + 1;
        let work =
            move |peer: Peer| -> futures::future::BoxFuture<'static, _> { Box::pin(fresh_snapshot(peer, min_index)) };
        let fetched = sim.net().call((self.id, leader), SNAPSHOT_TIMEOUT, work).await;
        let (vote, bundle) = fetched.map_err(|_| anyhow!("the leader sent no snapshot"))?;
        let snapshot = bundle.unpack(&self.peer())?;
        self.state.rebuild_from_next_snapshot(true);
        let snapshot = Snapshot { meta: bundle.meta.clone(), snapshot };
        let installed = self.raft.install_full_snapshot(vote, snapshot).await;
        let ignored = self.state.awaits_rebuild();
        self.state.rebuild_from_next_snapshot(false);
        installed?;
        ensure!(!ignored, "the log has advanced in the meantime");
        Ok(())
    }

    // ── objects ──────────────────────────────────────────────────────────────────────────────────────

    /// Quarantines damaged packs and fetches missing objects, until all repositories are complete.
    async fn repair_objects(&self, sim: &Simulation, rng: &mut Rng) -> anyhow::Result<()> {
        if !sim.plan.objects {
            return Ok(());
        }
        // Replaying the log may restore the missing objects.
        sleep_us(100_000).await;
        let missing = self.examine().await?;
        if missing == 0 {
            return Ok(());
        }
        let others = self.others();
        let from = *rng.pick(&others).context("there is no other member")?;
        let work = move |peer: Peer| -> futures::future::BoxFuture<'static, _> {
            Box::pin(async move { peer.disk.outage().is_none().then(|| SnapshotBundle::packs(&peer)) })
        };
        let packs: Packs =
            sim.net().call((self.id, from), CALL_TIMEOUT, work).await.map_err(|_| anyhow!("no member sent objects"))?;
        SnapshotBundle::install(&packs, &self.peer())?;
        let missing = self.examine().await?;
        ensure!(missing == 0, "{missing} objects are missing");
        Ok(())
    }

    /// Quarantines damaged packs and returns the number of missing objects.
    async fn examine(&self) -> anyhow::Result<usize> {
        let state = self.state.clone();
        let work = move || -> anyhow::Result<usize> {
            let mut missing = 0;
            for (name, repo) in state.view().repos.iter() {
                missing += quarantine_damaged(&state, name, repo)?.len();
            }
            Ok(missing)
        };
        self.state.environment().blocking(work).await?
    }
}

/// The leader's part of replacing a node's state.
async fn fresh_snapshot(peer: Peer, min_index: u64) -> Option<(Vote, Arc<SnapshotBundle>)> {
    if peer.disk.outage().is_some() {
        return None;
    }
    for _ in 0..MAX_TICKS {
        if peer.state.view().applied_index() >= min_index {
            break;
        }
        Scheduler::timeout(CALL_TIMEOUT, peer.proposer.propose_one(Op::Tick)).await.ok()?.ok()?;
    }
    let metrics = peer.raft.metrics().borrow_watched().clone();
    if metrics.current_leader != Some(metrics.id) || peer.state.view().applied_index() < min_index {
        return None;
    }
    let state = peer.state.clone();
    let (meta, snapshot) = peer.state.environment().blocking(move || state.build_snapshot()).await.ok()?.ok()?;
    let bundle = SnapshotBundle::pack(Snapshot { meta, snapshot }, Some(&peer));
    Some((metrics.vote, Arc::new(bundle)))
}
