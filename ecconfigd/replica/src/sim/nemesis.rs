//! Injects faults, and repairs everything at the end.
//!
//! The delayed end of a fault (a restart, a quiet network) does not happen once the run stops: [`heal`]
//! repairs everything then.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{AsyncRuntime as _, ChangeMembers, EntryPayload};

use super::cluster::Simulation;
use super::faults::Fault;
use super::node::Node;
use super::rng::Rng;
use super::runtime::{Scheduler, sleep_us};
use crate::raft::{RaftNode, joint_consensus};

/// Injects faults until the run stops.
pub(super) async fn faults(sim: Simulation) {
    let mut rng = Rng::new(sim.plan.seed).fork(3);
    let mut blocked = BTreeSet::new();
    while !sim.stopping() {
        let (low, high) = sim.plan.fault_interval_ms;
        sleep_us(rng.between(low, high) * 1000).await;
        if sim.stopping() {
            break;
        }
        let machines = sim.machines();
        let Some(victim) = rng.pick(&machines).copied() else { continue };
        match rng.between(0, 99) {
            0..=24 => crash(&sim, &mut rng, &[victim]),
            25..=31 => crash(&sim, &mut rng, &machines),
            32..=38 => {
                if let Some(leader) = sim.leader() {
                    crash(&sim, &mut rng, &[leader.id]);
                }
            }
            39..=52 => {
                blocked = split(&mut rng, &machines);
                sim.count(Fault::Partition);
                sim.trace(|| format!("partition {blocked:?}"));
                sim.net().block_links(blocked.clone());
            }
            53..=58 => {
                let other = *rng.pick(&machines).unwrap_or(&victim);
                sim.trace(|| format!("blocked n{victim} to n{other}"));
                blocked.insert((victim, other));
                sim.net().block_links(blocked.clone());
            }
            59..=68 => {
                blocked.clear();
                sim.trace(|| "the partition is healed".into());
                sim.net().block_links(BTreeSet::new());
            }
            69..=76 => pause(&sim, &mut rng, victim),
            77..=82 => slow_disk(&sim, &mut rng, victim),
            83..=87 => packet_loss(&sim, &mut rng),
            88..=91 => {
                let skew_ms = skew_ms(&mut rng);
                sim.count(if skew_ms < 0 { Fault::ClockBehind } else { Fault::ClockAhead });
                sim.trace(|| format!("n{victim} wall clock {skew_ms} ms"));
                sim.set_conditions(victim, move |conditions| conditions.wall_skew_ms = skew_ms);
            }
            92..=95 => failing_disk(&sim, &mut rng, victim),
            _ => {
                if let Some(leader) = sim.leader() {
                    sim.count(Fault::LeaderTransfer);
                    sim.trace(|| format!("n{} transfers the leadership to n{victim}", leader.id));
                    drop(leader.raft.trigger().transfer_leader(victim).await);
                }
            }
        }
    }
}

/// A random error of the wall clock: minutes, as after a suspend, a day, or the most that a clock can show.
fn skew_ms(rng: &mut Rng) -> i64 {
    const HOUR_MS: u64 = 3_600_000;
    let most_ms = *rng
        .pick(&[HOUR_MS / 30, HOUR_MS, 24 * HOUR_MS, 20 * 365 * 24 * HOUR_MS, 80 * 365 * 24 * HOUR_MS])
        .unwrap_or(&HOUR_MS);
    let ms = rng.between(0, most_ms) as i64;
    if rng.chance(500) { -ms } else { ms }
}

/// Repairs everything: no partitions, no losses, all machines up.
pub(super) async fn heal(sim: &Simulation) {
    sim.trace(|| "heal".into());
    sim.net().block_links(BTreeSet::new());
    let mut conditions = sim.plan.network.clone();
    (conditions.loss_permille, conditions.duplicate_permille) = (0, 0);
    sim.net().set_conditions(conditions);
    for id in sim.machines() {
        sim.set_conditions(id, |conditions| conditions.sync_us = (100, 500));
        if let Some(node) = sim.node(id) {
            node.scope.pause(false);
            // A node with a failed disk or a stopped Raft would end its process; a supervisor starts it
            // again.
            let stopped = node.raft.metrics().borrow_watched().running_state.is_err() || node.disk.volume().is_broken();
            drop(node);
            if stopped {
                sim.crash(id);
            }
        }
        sim.start(id).await;
    }
}

/// Removes machines whose nodes refuse to start on a corrupt disk from the group, like an operator.
pub(super) async fn remove_lost_machines(sim: &Simulation) {
    for id in sim.lost_machines() {
        // If this does not succeed, the run fails later, because the members do not converge.
        for _ in 0..100 {
            sleep_us(50_000).await;
            let Some(leader) = sim.leader() else { continue };
            let members = leader.raft.metrics().borrow_watched().membership_config.clone();
            let removed = match (members.voter_ids().any(|voter| voter == id), members.membership().get_node(&id)) {
                (true, _) => change(sim, &leader, ChangeMembers::RemoveVoters([id].into()), false).await,
                (false, Some(_)) => change(sim, &leader, ChangeMembers::RemoveNodes([id].into()), false).await,
                (false, None) => true,
            };
            if removed {
                sim.remove_machine(id);
                break;
            }
        }
    }
}

fn crash(sim: &Simulation, rng: &mut Rng, victims: &[u64]) {
    for id in victims {
        sim.crash(*id);
    }
    for id in victims {
        let (sim, id, after_ms) = (sim.clone(), *id, rng.between(5, 500));
        drop(Scheduler::spawn(async move {
            sleep_us(after_ms * 1000).await;
            if !sim.stopping() {
                sim.start(id).await;
            }
        }));
    }
}

/// Splits the machines into two groups that cannot reach each other, or only in one direction.
fn split(rng: &mut Rng, machines: &[u64]) -> BTreeSet<(u64, u64)> {
    let side: BTreeSet<u64> = machines.iter().copied().filter(|_| rng.chance(400)).collect();
    let both = rng.chance(700);
    let pairs = machines.iter().flat_map(|a| machines.iter().map(move |b| (*a, *b)));
    let crosses = |(a, b): &(u64, u64)| {
        (side.contains(a) && !side.contains(b)) || (both && side.contains(b) && !side.contains(a))
    };
    pairs.filter(crosses).collect()
}

fn pause(sim: &Simulation, rng: &mut Rng, victim: u64) {
    let Some(node) = sim.node(victim) else { return };
    let ms = rng.between(20, 900);
    sim.count(Fault::Pause);
    sim.trace(|| format!("n{victim} is paused for {ms} ms"));
    let scope = node.scope.clone();
    scope.pause(true);
    drop(Scheduler::spawn(async move {
        sleep_us(ms * 1000).await;
        scope.pause(false);
    }));
}

fn slow_disk(sim: &Simulation, rng: &mut Rng, victim: u64) {
    let (us, ms) = (rng.between(5_000, 120_000), rng.between(100, 800));
    sim.count(Fault::SlowDisk);
    sim.trace(|| format!("n{victim} syncs take up to {us} us"));
    let usual = sim.plan.sync_us;
    sim.set_conditions(victim, move |conditions| conditions.sync_us = (us / 4, us));
    let sim = sim.clone();
    drop(Scheduler::spawn(async move {
        sleep_us(ms * 1000).await;
        if !sim.stopping() {
            sim.set_conditions(victim, move |conditions| conditions.sync_us = usual);
        }
    }));
}

/// Raises the network's loss rate for a while.
fn packet_loss(sim: &Simulation, rng: &mut Rng) {
    let (permille, ms) = (rng.between(50, 500), rng.between(50, 400));
    sim.count(Fault::PacketLoss);
    sim.trace(|| format!("packet loss {permille}"));
    let usual = sim.plan.network.clone();
    let mut conditions = usual.clone();
    (conditions.loss_permille, conditions.duplicate_permille) = (permille, 200);
    sim.net().set_conditions(conditions);
    let sim = sim.clone();
    drop(Scheduler::spawn(async move {
        sleep_us(ms * 1000).await;
        if !sim.stopping() {
            sim.net().set_conditions(usual);
        }
    }));
}

/// Makes the database's disk fail after a few writes. The node ends soon after and is started again.
fn failing_disk(sim: &Simulation, rng: &mut Rng, victim: u64) {
    let Some(disk) = sim.node(victim).map(|node| node.disk) else { return };
    let (writes, ms) = (rng.between(0, 30), rng.between(50, 500));
    sim.count(Fault::FailingDisk);
    sim.trace(|| format!("n{victim} database disk fails after {writes} writes"));
    disk.volume().fail_after(writes);
    let sim = sim.clone();
    drop(Scheduler::spawn(async move {
        sleep_us(ms * 1000).await;
        if sim.stopping() {
            return;
        }
        sim.crash(victim);
        sleep_us(ms * 500).await;
        if !sim.stopping() {
            sim.start(victim).await;
        }
    }));
}

// ── membership ──────────────────────────────────────────────────────────────────────────────────────────

/// Adds, promotes, demotes, removes and replaces members while clients and faults go on.
pub(super) async fn membership(sim: Simulation, dir: PathBuf) {
    let mut rng = Rng::new(sim.plan.seed).fork(4);
    let mut next_id = sim.plan.voters + 1;
    while !sim.stopping() {
        sleep_us(rng.between(50, 400) * 1000).await;
        let Some(leader) = sim.leader() else { continue };
        if sim.stopping() {
            break;
        }
        let members = leader.raft.metrics().borrow_watched().membership_config.clone();
        let voters: Vec<u64> = members.voter_ids().collect();
        let learners: Vec<u64> = members.membership().non_write_voter_ids().collect();
        let total = voters.len() + learners.len();
        match rng.between(0, 4) {
            0 if total < 6 => {
                let id = next_id;
                next_id += 1;
                sim.add_machine(id, &dir);
                sim.start(id).await;
                let node = RaftNode { name: format!("n{id}"), address: format!("n{id}:1") };
                let added = succeeds_in_time(leader.raft.add_learner(id, node, false)).await;
                sim.trace(|| format!("n{id} joins: {added}"));
            }
            1 if voters.len() < 5 => {
                if let Some(id) = rng.pick(&learners).copied() {
                    change(&sim, &leader, ChangeMembers::AddVoterIds([id].into()), true).await;
                }
            }
            2 if voters.len() > 3 => {
                if let Some(id) = rng.pick(&voters).copied() {
                    change(&sim, &leader, ChangeMembers::RemoveVoters([id].into()), true).await;
                }
            }
            3 => {
                if let Some(id) = rng.pick(&learners).copied()
                    && change(&sim, &leader, ChangeMembers::RemoveNodes([id].into()), false).await
                {
                    sim.remove_machine(id);
                }
            }
            4 if total > 3 && learners.len() + voters.len() > 3 => {
                // A replacement: the machine is dead before it is removed from the group.
                let dead: Vec<u64> = voters.iter().copied().filter(|id| *id != leader.id).collect();
                if voters.len() > 3
                    && let Some(id) = rng.pick(&dead).copied()
                    && change(&sim, &leader, ChangeMembers::RemoveVoters([id].into()), false).await
                {
                    sim.remove_machine(id);
                }
            }
            _ => {}
        }
    }
}

async fn change(sim: &Simulation, leader: &Node, change: ChangeMembers<u64, RaftNode>, retain: bool) -> bool {
    let joint = leader.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1;
    if joint {
        // Like the reconciler: a change that an earlier leader left in joint consensus is completed first.
        let completed =
            succeeds_in_time(leader.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true)).await;
        sim.trace(|| format!("n{} leaves joint consensus: {completed}", leader.id));
        return false;
    }
    let what = format!("{change:?}");
    // Half of the runs change the voters as former releases do.
    let may_continue = sim.plan.seed.is_multiple_of(2) || enter_joint_consensus(leader, &change).await;
    let done = may_continue && succeeds_in_time(leader.raft.change_membership(change, retain)).await;
    sim.trace(|| format!("n{} {what}: {done}", leader.id));
    done
}

/// Commits the joint consensus before a change of the voters. Returns whether the change can continue.
async fn enter_joint_consensus(leader: &Node, change: &ChangeMembers<u64, RaftNode>) -> bool {
    let present = leader.raft.metrics().borrow_watched().membership_config.clone();
    let voters: BTreeSet<u64> = present.voter_ids().collect();
    let target = match change {
        ChangeMembers::AddVoterIds(added) => &voters | added,
        ChangeMembers::RemoveVoters(removed) => &voters - removed,
        _ => return true,
    };
    if target.iter().any(|id| present.membership().get_node(id).is_none()) {
        return false;
    }
    let joint = joint_consensus(present.membership(), target);
    succeeds_in_time(leader.raft.append_membership(joint, EntryPayload::Blank, [])).await
}

/// Whether the work succeeded before a timeout.
async fn succeeds_in_time<T: Send, E: Send>(work: impl Future<Output = Result<T, E>> + Send) -> bool {
    matches!(Scheduler::timeout(Duration::from_millis(800), work).await, Ok(Ok(_)))
}
