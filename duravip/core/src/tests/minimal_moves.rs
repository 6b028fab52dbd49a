//! Failovers move no more addresses than necessary. Members fail one after the other in settled clusters on
//! bad networks: often the leader, with or without a guard's message, and also by short suspensions that
//! depose a leader and must not move any address.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::chaos::seeds;
use super::invariants::Owners;
use super::world::{Host, World, config, timing};
use crate::action::Notice;
use crate::rules::{Rule, broken};
use crate::*;

/// How a member fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Failure {
    Crash,
    Guard,
    Kill,
    Suspend,
    /// Shorter than a lease: a leader is deposed but keeps its addresses.
    ShortSuspend,
}

fn leader(world: &World) -> Option<usize> {
    let leads = |host: &Host| !host.paused && host.core.as_ref().is_some_and(|core| core.cluster.leader().is_some());
    world.hosts.iter().position(leads)
}

/// Runs until the leader has nothing left to move.
fn run_until_settled(world: &mut World) -> Result<(), String> {
    for _ in 0..300 {
        let settled = world.hosts.iter().enumerate().any(|(node, host)| {
            let core = host.core.as_ref().filter(|_| !host.paused);
            core.is_some_and(|core| core.is_converged(world.local(node)) == Some(true))
        });
        if settled {
            // The last decisions are still being executed.
            world.run_ms(100);
            return Ok(());
        }
        world.run_ms(20);
    }
    Err("the cluster never settles".to_owned())
}

/// Runs one cluster with its failures. Returns how many were checked: one in which the lease of a live member
/// expired is skipped.
fn failures(seed: u64, log: bool) -> (World, Result<usize, String>) {
    let mut dice = World::new(seed, 1, Arc::new(config(1, 1, 0, 1, timing(200, 25))));
    let members = [3, 3, 4, 5, 7][dice.range(0, 5) as usize];
    let witnesses = usize::from(members > 3 && dice.percent(25));
    let addresses = dice.range(4, 25) as usize;
    let (lease, beat) = [(200, 25), (300, 40), (1500, 187)][dice.range(0, 3) as usize];
    let config = Arc::new(config(1, members, witnesses, addresses, timing(lease, beat)));
    let mut world = World::new(seed, members, config.clone());
    world.log = log.then(Vec::new);
    world.kernel_delay_us = (50, 1000);
    (0..members).for_each(|node| world.start(node));
    world.run_ms(2_500 + lease * 2);
    let mut dead = BTreeSet::new();
    let mut checked = 0;
    // A quorum remains.
    for _ in 0..(members - 1) / 2 {
        match fail_member(&mut world, &config, lease, &mut dead) {
            Ok(true) => checked += 1,
            Ok(false) => break,
            Err(reason) => return (world, Err(reason)),
        }
    }
    (world, Ok(checked))
}

fn fail_member(world: &mut World, config: &Config, lease: u64, dead: &mut BTreeSet<usize>) -> Result<bool, String> {
    run_until_settled(world)?;
    let before: Owners = world.sole_owners(config.spec.vips.keys().copied())?;
    world.checker.changed.clear();
    world.notices.clear();
    world.net.loss_percent = [0, 0, 5, 20][world.range(0, 4) as usize];
    world.net.delay_us.1 = [400, 2_000, 15_000][world.range(0, 3) as usize];
    let alive: Vec<usize> = (0..world.hosts.len()).filter(|node| !dead.contains(node)).collect();
    let any = alive[world.range(0, alive.len() as u64) as usize];
    let leader = leader(world).ok_or("no leader")?;
    let victim = if world.percent(60) { leader } else { any };
    let how = [Failure::Crash, Failure::Guard, Failure::Guard, Failure::Kill, Failure::Suspend, Failure::ShortSuspend];
    let how = how[world.range(0, 6) as usize];
    world.trace(|| format!("== n{}: {how:?}", victim + 1));
    match how {
        Failure::Crash => world.crash(victim),
        Failure::Guard | Failure::Kill => world.kill(victim, how == Failure::Guard),
        Failure::Suspend | Failure::ShortSuspend => world.pause(victim),
    }
    if how == Failure::ShortSuspend {
        let suspend_us = world.range(lease * 450, lease * 800);
        world.run_us(suspend_us);
        world.resume(victim);
    } else {
        dead.insert(victim);
    }
    world.run_ms(lease * 2);
    world.net = super::world::Net::good();
    // Longer than the interval after which rebalancing considers everything again.
    world.run_ms(1_500 + lease);
    run_until_settled(world)?;
    world.verdict()?;
    let lost = |(_, id, notice): &(u64, MemberId, Notice)| {
        *notice == Notice::LeaseExpired && !dead.contains(&(id.0 as usize - 1))
    };
    if world.notices.iter().any(lost) {
        return Ok(false);
    }
    world.check_minimal_moves(&before, dead).map(|()| true)
}

/// The first seed with a violation, and the number of failures checked.
fn run_seeds(count: u64) -> (Option<String>, usize) {
    let mut all = 0;
    for seed in 0..count {
        match failures(seed, false).1 {
            Ok(checked) => all += checked,
            Err(reason) => return (Some(format!("seed {seed}: {reason}")), all),
        }
    }
    (None, all)
}

#[test]
fn first_seeds_move_only_the_failed_members_addresses() {
    assert_eq!(run_seeds(12).0, None);
}

#[test]
#[ignore = "release tier"]
fn failures_move_only_the_failed_members_addresses() {
    if let Some(seed) = tiers::setting("DURAVIP_SEED") {
        let (world, result) = failures(seed, true);
        world.log.unwrap_or_default().iter().for_each(|line| println!("{line}"));
        panic!("seed {seed}: {result:?}");
    }
    let count = seeds(300);
    let (found, all) = run_seeds(count);
    let replay = "replay it: DURAVIP_SEED=… cargo test -p duravip-core minimal_moves -- --include-ignored --nocapture";
    assert_eq!(found, None, "{replay}");
    assert!(all as u64 > count, "only {all} failures in {count} worlds mean anything");
}

#[test]
fn assigning_before_all_reports_is_detected() {
    let found = broken::with(Some(Rule::CollectReportsFirst), || run_seeds(seeds(300)).0);
    println!("detected by {found:?}");
    assert!(found.is_some(), "no seed detects that a leader assigns addresses before it has all reports");
}
