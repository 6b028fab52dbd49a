//! Runs in which a minority of the machines returns from snapshots, under load.
//!
//! The product's comparison of histories and the reconciler's steps run on every node. A machine is restored at the
//! worst moment: another voter has just been cut off, so that the two could elect a leader which lacks commits.
//!
//! Non-goals: losing, in that same moment, the only members that remember. No protocol could keep the commits then.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt as _;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::cluster::Simulation;
use super::continuity::{call_timeout, stretched};
use super::net::NetworkConditions;
use super::node::Node;
use super::plan::Plan;
use super::progress;
use super::rng::Rng;
use super::run::run;
use super::runtime::{Scheduler, now, sleep_us};
use crate::commit::Propose as _;
use crate::entry::{MemberRecord, Op};
use crate::lifecycle::reconciler::{due_step, take_step};
use crate::peer::Target;

const ROUNDS: usize = 2;
const STEP_US: u64 = 50_000;
/// A rebuild takes at most this time for the timers of calls, comparisons and an election, …
const REBUILD_TIMERS: Duration = Duration::from_secs(12);
/// … and so many syncs and round trips.
const REBUILD_STEPS: u32 = 60;

/// The machines of a run. A rebuilt one has a new id, and keeps its name.
struct Fleet {
    sim: Simulation,
}

/// Gives the members their records, before the load begins.
pub(super) async fn prepare(sim: &Simulation) {
    if sim.plan.restores {
        Fleet::new(sim).record_members().await;
    }
}

/// Takes the place of the nemesis, and ends the load when it is done.
pub(super) async fn play(sim: &Simulation, dir: &Path) {
    let fleet = Fleet::new(sim);
    let mut rng = Rng::new(sim.plan.seed).fork(40);
    sim.running().into_iter().for_each(|node| fleet.spawn_reconciler(node));
    for _ in 0..ROUNDS {
        if !sim.stopping() {
            fleet.round(&mut rng, dir).await;
        }
    }
    sim.stop();
}

impl Fleet {
    fn new(sim: &Simulation) -> Self {
        Self { sim: sim.clone() }
    }

    async fn round(&self, rng: &mut Rng, dir: &Path) {
        let sim = &self.sim;
        let mut others = sim.machines();
        let count = rng.between(1, sim.plan.voters / 2);
        let victims: Vec<u64> =
            (0..count).map(|_| others.remove(rng.between(1, others.len() as u64) as usize - 1)).collect();
        Scheduler::sleep(stretched(sim, Duration::from_millis(rng.between(500, 900)), 4)).await;
        let mut snapshots = Vec::new();
        for id in &victims {
            sim.crash(*id);
            snapshots.push(sim.disk(*id).snapshot());
            self.start(*id).await;
        }
        // The victims vote and acknowledge, and the others see that. An ordinary crash must not look like a restore.
        let crashed = *rng.pick(&sim.machines()).expect("there are machines");
        sim.crash(crashed);
        self.start(crashed).await;
        self.commit(vec![Op::Tick]).await;
        if let Some(leader) = sim.leader().filter(|_| rng.chance(500)) {
            drop(leader.raft.trigger().transfer_leader(victims[0]).await);
        }
        Scheduler::sleep(stretched(sim, Duration::from_millis(2500), 12)).await;
        let laggard = *rng.pick(&others).expect("the victims are a minority");
        sim.net().block_links(sim.machines().into_iter().flat_map(|id| [(id, laggard), (laggard, id)]).collect());
        Scheduler::sleep(stretched(sim, Duration::from_millis(800), 3) * rng.between(0, 10) as u32 / 10).await;
        for (id, snapshot) in victims.iter().zip(snapshots) {
            sim.trace(|| format!("n{id} returns from its snapshot"));
            sim.remove_machine(*id);
            self.add_machine(*id, dir);
            sim.disk(*id).restore(snapshot);
        }
        sim.net().block_links(BTreeSet::new());
        for id in &victims {
            self.start(*id).await;
        }
        self.await_rebuilds(&victims, dir).await;
    }

    /// Progress: in time, all victims vote again under new ids. Safety: one at a time, and no other member.
    async fn await_rebuilds(&self, victims: &[u64], dir: &Path) {
        let sim = &self.sim;
        let bound = stretched(sim, REBUILD_TIMERS, REBUILD_STEPS) * victims.len() as u32;
        let end = now() + bound;
        while !sim.stopping() {
            for node in sim.running() {
                if !victims.contains(&node.id) && node.guard.trouble().is_some() {
                    return sim.fail(format!("n{} has left service, and did not go back", node.id));
                }
                if let Some(successor) = node.guard.successor().now_or_never() {
                    self.rebuild(node.id, successor, dir).await;
                }
            }
            if let Some(view) = sim.leader().map(|leader| leader.state.view()) {
                let voters: Vec<u64> = view.membership.voter_ids().collect();
                if view.members.values().filter(|member| !voters.contains(&member.raft_id)).count() > 1 {
                    return sim.fail("two members are rebuilt at the same time".into());
                }
                if voters == sim.machines() && !voters.iter().any(|id| victims.contains(id)) {
                    return self.commit(vec![Op::Tick]).await;
                }
            }
            if now() > end {
                return sim.fail(format!("{victims:?} are not rebuilt within {bound:?}"));
            }
            sleep_us(STEP_US).await;
        }
    }

    async fn rebuild(&self, former: u64, successor: u64, dir: &Path) {
        self.sim.trace(|| format!("n{former} is rebuilt as n{successor}"));
        self.sim.inherit_name(former, successor);
        self.sim.remove_machine(former);
        self.add_machine(successor, dir);
        self.start(successor).await;
    }

    /// Gives the members the records that a rebuild needs.
    async fn record_members(&self) {
        let record = |raft_id| {
            let Target { node, address, .. } = self.sim.target(raft_id);
            let node = node.parse().expect("it is a name");
            Op::PutMember(MemberRecord {
                node,
                raft_id,
                address,
                voter: true,
                key_sha256: [0; 32],
                token: String::new(),
                token_sha256: [0; 32],
                replacement_token: None,
            })
        };
        self.commit(self.sim.machines().into_iter().map(record).collect()).await;
    }

    async fn commit(&self, ops: Vec<Op>) {
        let bound = stretched(&self.sim, REBUILD_TIMERS, REBUILD_STEPS);
        let end = now() + bound;
        while now() < end {
            if let Some(leader) = self.sim.leader()
                && let Ok(Ok(_)) =
                    Scheduler::timeout(call_timeout(&self.sim), leader.proposer.propose(ops.clone(), Vec::new())).await
            {
                return;
            }
            sleep_us(STEP_US).await;
        }
        self.sim.fail(format!("nothing is committed within {bound:?}"));
    }

    /// It gets the run's slow disk and lines, too.
    fn add_machine(&self, id: u64, dir: &Path) {
        self.sim.add_machine(id, dir);
        progress::slow_down(&self.sim);
    }

    async fn start(&self, id: u64) {
        self.sim.start(id).await;
        self.sim.node(id).into_iter().for_each(|node| self.spawn_reconciler(node));
    }

    fn spawn_reconciler(&self, node: Node) {
        node.scope.spawn(reconcile(self.sim.clone(), node.clone()));
    }
}

/// The loop of the product's reconciler.
async fn reconcile(sim: Simulation, node: Node) {
    loop {
        sleep_us(2 * STEP_US).await;
        let metrics = node.raft.metrics().borrow_watched().clone();
        let view = node.state.view();
        let alive = sim.machines().into_iter().filter(|id| *id == node.id || node.guard.admit(*id).is_ok()).collect();
        let is_current = view.applied.is_some_and(|applied| applied.leader_id == metrics.vote.leader_id);
        if let Ok(Some(step)) = due_step(&view, &metrics, alive)
            && metrics.state.is_leader()
            && is_current
        {
            drop(Scheduler::timeout(call_timeout(&sim), take_step(&node.proposer, step)).await);
        }
    }
}

fn seeds_pass(seeds: std::ops::Range<u64>, draw: fn(u64) -> Plan) {
    let only = tiers::setting::<u64>("ECC_SIM_SEED");
    let mut acks = 0;
    for seed in only.map_or(seeds, |seed| seed..seed + 1) {
        let drawn = draw(seed);
        let plan = Plan {
            restores: true,
            verbose: only.is_some(),
            voters: if seed % 3 == 2 { 5 } else { 3 },
            clients: 2,
            think_us: (50_000, 8 * drawn.think_us.1),
            load_ms: 0,
            network: NetworkConditions { loss_permille: 0, ..drawn.network.clone() },
            membership: false,
            damage: None,
            ..drawn
        };
        let report = run(plan, None);
        assert_eq!(report.failure, None, "{}\nreplay it with ECC_SIM_SEED={seed}", report.lines.join("\n"));
        acks += report.acks;
    }
    // Not for each seed: on the slowest disks, clients time out before their commit is acknowledged.
    assert!(acks > 0, "no commit was acknowledged");
}

#[test]
fn restored_minority_is_rebuilt_and_loses_nothing() {
    seeds_pass(0..3, Plan::new);
}

#[test]
#[ignore = "release tier"]
fn more_seeds_with_restores_pass() {
    seeds_pass(3..15, Plan::new);
}

#[test]
#[ignore = "release tier"]
fn restores_on_slow_hardware_pass() {
    seeds_pass(0..6, progress::plan);
}

#[test]
#[ignore = "release tier"]
fn further_seeds_with_restores_pass() {
    seeds_pass(15..75, Plan::new);
}

#[test]
#[ignore = "release tier"]
fn further_restores_on_slow_hardware_pass() {
    seeds_pass(6..24, progress::plan);
}
