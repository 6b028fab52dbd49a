//! Runs on slow disks and far, thin lines, which must make progress besides being safe.
//!
//! A *round* is one sync of the slowest disk and one round trip of the longest line. A leader and a commit follow
//! within [`AFTER_FAULTS`] once faults end, and within [`AFTER_CRASH`] once the leader of a quiet cluster crashes.
//! In between, a large entry causes no election.

use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::cluster::Simulation;
use super::net::Line;
use super::plan::Plan;
use super::rng::Rng;
use super::runtime::{Scheduler, now, sleep_us};
use crate::commit::Propose as _;
use crate::entry::Op;

/// A time and a number of rounds. The time has the longest wait that failed elections leave.
const AFTER_FAULTS: (Duration, u32) = (Duration::from_secs(12), 20);
const AFTER_CRASH: (Duration, u32) = (Duration::from_millis(1200), 10);
const LARGE_BYTES: usize = 400_000;

/// The worst disk and line of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hardware {
    sync_us: u64,
    round_trip_us: u64,
    bits_per_s: u64,
}

impl Hardware {
    pub(super) fn round(self) -> Duration {
        Duration::from_micros(self.sync_us + self.round_trip_us)
    }
}

/// The seed's plan on hardware between the best and the limits, with faults that last long enough for it.
pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = Rng::new(seed).fork(40);
    let mut draw = |all: &[u64]| *rng.pick(all).expect("there is a choice");
    let hardware = Hardware {
        sync_us: draw(&[100, 10_000, 100_000, 300_000, 1_000_000]),
        round_trip_us: draw(&[100, 10_000, 80_000, 200_000, 400_000]),
        bits_per_s: draw(&[1_000_000, 4_000_000, 1_000_000_000]),
    };
    let (plan, scale) = (Plan::new(seed), 2 + hardware.round().as_millis() as u64 / 70);
    Plan {
        hardware: Some(hardware),
        load_ms: plan.load_ms * scale,
        think_us: (plan.think_us.0, plan.think_us.1 * scale),
        fault_interval_ms: (plan.fault_interval_ms.0, plan.fault_interval_ms.1 * scale),
        damage: None,
        membership: false,
        ..plan
    }
}

/// Gives most disks and lines the worst speed, and the others a better one.
pub(super) fn slow_down(sim: &Simulation) {
    let Some(hardware) = sim.plan.hardware else { return };
    sim.trace(|| format!("{hardware:?}"));
    let mut rng = Rng::new(sim.plan.seed).fork(41);
    let mut up_to = |worst: u64| worst / rng.pick(&[1, 1, 1, 2, 100]).expect("there is a choice");
    for id in sim.machines() {
        let slower_us = up_to(hardware.sync_us);
        sim.set_conditions(id, |conditions| conditions.slower_us = slower_us);
        for other in 1..id {
            let line = Line { delay_us: up_to(hardware.round_trip_us) / 2, bits_per_s: hardware.bits_per_s };
            sim.net().set_line(id, other, line);
        }
    }
}

/// Checks the bounds in a cluster whose faults have just ended, and gives it good hardware again.
pub(super) async fn check(sim: &Simulation) {
    let Some(hardware) = sim.plan.hardware else { return };
    // What every run has comes on top.
    let round = hardware.round() + Duration::from_micros(2 * sim.plan.network.delay_us.1 + 500);
    let bound = |(time, rounds): (Duration, u32)| time + rounds * round;
    commit_within(sim, "after the faults", 0, bound(AFTER_FAULTS)).await;
    // An election that the faults have caused may still be under way.
    Scheduler::sleep(bound(AFTER_CRASH)).await;
    let term = || sim.running().iter().map(|node| node.raft.metrics().borrow_watched().current_term).max();
    let before = term();
    let sending = Duration::from_micros(LARGE_BYTES as u64 * 8_000_000 / hardware.bits_per_s);
    commit_within(sim, "of a large entry", LARGE_BYTES, sending + bound(AFTER_CRASH)).await;
    // Until the followers no longer expect a crowded line.
    sleep_us(6_000_000).await;
    if term() != before {
        sim.fail(format!("an election without a fault on {hardware:?}"));
    }
    if let Some(leader) = sim.leader().map(|leader| leader.id) {
        sim.crash(leader);
        commit_within(sim, "after the leader's crash", 0, bound(AFTER_CRASH)).await;
        sim.start(leader).await;
    }
    sim.net().clear_lines();
    sim.machines().into_iter().for_each(|id| sim.set_conditions(id, |conditions| conditions.slower_us = 0));
}

async fn commit_within(sim: &Simulation, what: &str, bytes: usize, bound: Duration) {
    let begun = now();
    let attempts = async {
        while !commit(sim, bytes).await {
            sleep_us(20_000).await;
        }
    };
    match Scheduler::timeout(bound, attempts).await {
        Ok(()) => sim.trace(|| format!("a commit {what} took {:?} of {bound:?}", now() - begun)),
        Err(_) => sim.fail(format!("no commit {what} within {bound:?} on {:?}", sim.plan.hardware)),
    }
}

/// One attempt at the present leader, which ends when another one is elected.
async fn commit(sim: &Simulation, bytes: usize) -> bool {
    let Some(leader) = sim.leader() else { return false };
    let mut proposed = std::pin::pin!(leader.proposer.propose(vec![Op::Tick], vec![Bytes::from(vec![7; bytes])]));
    while sim.leader().is_some_and(|present| present.id == leader.id) {
        if let Ok(result) = Scheduler::timeout(Duration::from_millis(100), &mut proposed).await {
            return result.is_ok();
        }
    }
    false
}
