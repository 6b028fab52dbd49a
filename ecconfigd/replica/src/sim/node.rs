//! A node: the real state, log, state machine, Committer and openraft on a simulated machine.
//!
//! The loops of the product's `lifecycle/maintenance.rs` (checkpoints, compaction) are repeated here with virtual
//! timers; everything else is the product's code.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use ec_wire::sync::locked;
use futures::future::BoxFuture;

use super::cluster::Simulation;
use super::continuity;
use super::disk::Disk;
use super::mutants::{self, Mutant};
use super::net::{LinkFactory, Peer};
use super::rng::Rng;
use super::runtime::{Scope, SimConfig, now, sleep_us};
use crate::commit::{CommitQueue, Proposer};
use crate::continuity::Guard;
use crate::continuity::network::Guarded;
use crate::core::health::Component;
use crate::environment::Environment;
use crate::raft::election::Election;
use crate::raft::log::LogStore;
use crate::raft::{config, pacemaker};
use crate::state::{Raft, State, StateMachine};

/// The size of the log's segments: small, so that a run needs several.
const SEGMENT_BYTES: u64 = 16 << 10;
const MAX_WATCHERS: usize = 64;
/// The wall clock of a machine without skew at the start of a run: 2026-11-22.
const WALL_MS: u64 = 1_795_363_200_000;

/// The environment of a simulated node: its clocks, randomness and threads.
pub(super) struct SimEnvironment {
    id: u64,
    rng: Mutex<Rng>,
    /// The drift of its monotonic clock, in thousandths.
    drift_permille: i64,
    booted: Duration,
    conditions: Mutex<MachineConditions>,
    disk: Arc<Disk>,
    /// The disk's epoch when the node started. After a crash the node is dead and must not write any more.
    epoch: u64,
    sim: Simulation,
}

/// What the nemesis changes on a machine.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MachineConditions {
    pub(super) wall_skew_ms: i64,
    pub(super) sync_us: (u64, u64),
    /// What the hardware adds to every sync.
    pub(super) slower_us: u64,
}

impl SimEnvironment {
    fn sync_us(&self) -> u64 {
        let MachineConditions { sync_us: (low, high), slower_us, .. } = *locked(&self.conditions);
        slower_us + locked(&self.rng).between(low, high)
    }
}

impl Environment for SimEnvironment {
    fn monotonic(&self) -> Duration {
        let since = now().saturating_sub(self.booted).as_micros() as i64;
        Duration::from_micros((since + since * self.drift_permille / 1000).max(0) as u64)
    }

    fn wall_ms(&self) -> u64 {
        let right = WALL_MS + now().as_millis() as u64;
        right.saturating_add_signed(locked(&self.conditions).wall_skew_ms)
    }

    fn random(&self) -> io::Result<[u8; 16]> {
        let mut rng = locked(&self.rng);
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&rng.next().to_le_bytes());
        bytes[8..].copy_from_slice(&rng.next().to_le_bytes());
        Ok(bytes)
    }

    fn is_up(&self) -> bool {
        self.disk.volume().epoch() == self.epoch
    }

    /// Runs the work inline after some virtual time, and observes the node before any other task runs.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let us = locked(&self.rng).between(20, 400);
        let (sim, id) = (self.sim.clone(), self.id);
        Box::pin(async move {
            sleep_us(us).await;
            work();
            sim.observe(id);
        })
    }
}

/// A running node.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) scope: Arc<Scope>,
    pub(super) raft: Raft<SimConfig>,
    pub(super) state: Arc<State>,
    pub(super) log: LogStore,
    pub(super) guard: Arc<Guard>,
    pub(super) proposer: Proposer<SimConfig>,
    pub(super) queue: CommitQueue,
    pub(super) environment: Arc<SimEnvironment>,
    pub(super) disk: Arc<Disk>,
}

/// What a node is started with.
#[derive(Clone)]
pub(super) struct NodeConfig {
    pub(super) id: u64,
    pub(super) disk: Arc<Disk>,
    pub(super) rng: Rng,
    pub(super) drift_permille: i64,
    pub(super) conditions: MachineConditions,
    pub(super) compact_entries: u64,
}

impl Node {
    /// Starts a node on the contents of its disk, in a scope of its own. An error would end the product's
    /// process.
    pub(super) async fn start(setup: NodeConfig, scope: Arc<Scope>, sim: Simulation) -> anyhow::Result<Node> {
        let NodeConfig { id, disk, rng, drift_permille, conditions, compact_entries } = setup;
        let environment = Arc::new(SimEnvironment {
            id,
            rng: Mutex::new(rng.fork(1)),
            drift_permille,
            booted: now(),
            conditions: Mutex::new(conditions),
            disk: disk.clone(),
            epoch: disk.volume().epoch(),
            sim: sim.clone(),
        });
        let file = Arc::new(super::disk::SimDatabaseFile { disk: disk.clone() });
        let state = crate::state::open_with(file, &disk.dir, MAX_WATCHERS, environment.clone());
        let state = state.context("the state does not open")?;
        let opened = LogStore::open_without_writer(&disk.dir.join("raft"), SEGMENT_BYTES, environment.clone());
        let (log, writer, requests) = opened.context("the log does not open")?;
        let log_disk = LogDisk { disk: disk.clone(), environment: environment.clone() };
        scope.spawn(writer.run_simulated(requests, log_disk));
        let view = state.view();
        let others_vote = view.membership.membership().voter_ids().any(|voter| voter != id);
        log.check_covers(view.applied_index(), others_vote)?;
        log.check_reaches(view.applied_index())?;
        drop(view);
        let config = config("sim", compact_entries / 2)?;
        let election = Election::new(log.clone());
        let links = LinkFactory { net: sim.net(), from: id, election: election.clone() };
        let guard = Guard::new(id, rng.fork(40).next() ^ now().as_nanos() as u64, state.clone(), log.clone());
        let links = Guarded { network: links, guard: guard.clone() };
        let calls = links.clone();
        let raft = Raft::<SimConfig>::new(id, config, links, log.clone(), StateMachine::new(state.clone())).await;
        let raft = raft.context("raft does not start")?;
        scope.spawn(pacemaker::run(raft.clone(), election.clone(), calls));
        let proposer = Proposer { raft: raft.clone(), state: state.clone(), election };
        let (queue, committer) = CommitQueue::new(proposer.clone(), Default::default(), 64);
        scope.spawn(committer);
        let node = Node { id, scope: scope.clone(), raft, state, log, guard, proposer, queue, environment, disk };
        scope.spawn(continuity::run(sim.clone(), id, node.peer()));
        if sim.plan.objects || sim.plan.damage.is_some() {
            if !node.state.suspect_repos().is_empty() {
                // Replaying the log may restore the missing objects; until then nothing of them is served.
                node.leave_service(&sim, Component::Objects, "packs were damaged").await;
            }
            scope.spawn(node.clone().monitor_health(sim.clone(), rng.fork(3)));
        }
        scope.spawn(node.clone().maintain(compact_entries, rng.fork(2), sim));
        Ok(node)
    }

    pub(super) fn peer(&self) -> Peer {
        Peer {
            raft: self.raft.clone(),
            state: self.state.clone(),
            scope: self.scope.clone(),
            guard: self.guard.clone(),
            disk: self.disk.clone(),
            proposer: self.proposer.clone(),
            queue: self.queue.clone(),
        }
    }

    pub(super) fn set_conditions(&self, change: impl FnOnce(&mut MachineConditions)) {
        change(&mut locked(&self.environment.conditions));
    }

    /// Checkpoints and compaction, like the product's maintenance.
    async fn maintain(self, compact_entries: u64, mut rng: Rng, sim: Simulation) {
        let mut compacted = 0;
        loop {
            sleep_us(rng.between(50_000, 400_000)).await;
            let (_, entries) = self.state.durable();
            if entries > 0 {
                let state = self.state.clone();
                let done = self.state.environment().blocking(move || state.checkpoint().map(drop)).await;
                // The state accepts no more entries after this, which stops Raft and thereby the node.
                if !matches!(done, Ok(Ok(()))) {
                    sim.trace(|| format!("n{} checkpoint failed: {done:?}", self.id));
                }
            }
            if rng.chance(300) {
                self.merge_packs().await;
            }
            let durable = self.state.durable().0.map_or(0, |id| id.index);
            if durable >= compacted + compact_entries {
                compacted = durable;
                // Fails if the node is stopping.
                drop(self.raft.trigger().snapshot().await);
            }
        }
    }
}

impl Node {
    /// Merges packs like the product's consolidator, but already with two of them.
    async fn merge_packs(&self) {
        let (state, disk) = (self.state.clone(), self.disk.clone());
        let merged = self.state.environment().blocking(move || -> anyhow::Result<()> {
            for (name, repo) in state.view().repos.iter() {
                let options = repos::RepackOptions { min_packs: 2, ..Default::default() };
                let done = disk.merging(name, || repo.store.repack(&options, &repo.tips()));
                done.with_context(|| format!("packs of {name} could not be merged"))?;
            }
            Ok(())
        });
        if let Ok(Err(what)) = merged.await {
            self.environment.sim.fail(format!("n{}: {what:#}", self.id));
        }
    }
}

/// The disk as the log's writer uses it.
pub(super) struct LogDisk {
    disk: Arc<Disk>,
    environment: Arc<SimEnvironment>,
}

impl crate::raft::log::SimulatedDisk for LogDisk {
    fn sync(&self) -> BoxFuture<'static, ()> {
        let us = self.environment.sync_us();
        Box::pin(sleep_us(us))
    }

    fn synced(&self, segment: u64, end: u64) {
        self.disk.log_synced(segment, end);
    }

    fn acks_early(&self) -> bool {
        mutants::is_on(Mutant::AckBeforeSync)
    }
}
