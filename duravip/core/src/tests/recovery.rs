//! The loss of a majority by seed: the survivors recover, suffer further faults, and the lost members boot again
//! without having been wiped.

use std::sync::Arc;

use super::chaos::{Fault, check, run_seeds, seeds};
use super::hooks::{hooks, required};
use super::world::{World, address, config, timing};
use crate::action::Notice;
use crate::rules::{Rule, broken};
use crate::*;

/// The wait of a recovery, an election, and the first tables.
const RECOVERY_MS: u64 = 4_000;

/// A settled cluster with hooks, whose provider asserts that fencing numbers grow.
fn settled(seed: u64, members: usize, log: bool) -> World {
    let hooks = hooks(HookSpec { released: None, ..required() }, (1..=4).map(|last| vec![last]));
    let mut world = World::new(seed, members, Arc::new(Config { hooks, ..config(1, members, 0, 4, timing(200, 25)) }));
    world.log = log.then(Vec::new);
    (0..members).for_each(|node| world.start(node));
    world.run_ms(3_000);
    world
}

/// Deletes all other members from the configuration of the survivors.
fn keep_only(world: &mut World, survivors: &[usize]) {
    let mut next = (*world.hosts[survivors[0]].config).clone();
    next.id = ConfigId { revision: 2, commit: [2; 32] };
    next.spec.members.retain(|member, _| survivors.contains(&(member.0 as usize - 1)));
    survivors.iter().for_each(|node| world.configure(*node, Arc::new(next.clone())));
}

fn links_between(some: &[usize], others: &[usize]) -> Vec<(usize, usize)> {
    some.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)])).collect()
}

fn served_by(world: &mut World, survivors: &[usize], when: &str) -> Result<(), String> {
    world.verdict()?;
    let owners = world.sole_owners((1..=4).map(address)).map_err(|why| format!("{when}: {why}"))?;
    match owners.values().all(|owner| survivors.contains(owner)) {
        true => world.covered(survivors).map_err(|why| format!("{when}: {why}")),
        false => Err(format!("{when}: a lost member is among the owners {owners:?}")),
    }
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let (members, left) = [(3, 1), (5, 2), (2, 1), (4, 2), (7, 3), (5, 1)][(seed % 6) as usize];
    let mut world = settled(seed, members, log);
    let first = world.range(0, members as u64) as usize;
    let all: Vec<usize> = (0..members).map(|turn| (first + turn) % members).collect();
    let result = lose_and_recover(&mut world, &all[..left], &all[left..]);
    (world, result)
}

fn lose_and_recover(world: &mut World, survivors: &[usize], lost: &[usize]) -> Result<(), String> {
    // The majority goes on alone for a while, so it has terms and numbers that the survivors never see.
    world.inject(Fault::Cut(links_between(survivors, lost)));
    for node in lost.iter().take(world.range(0, 3) as usize) {
        world.kill(*node, true);
        world.run_ms(50);
        world.start(*node);
        world.run_ms(1_000);
    }
    lost.iter().for_each(|node| world.crash(*node));
    keep_only(world, survivors);
    for node in survivors {
        if world.percent(40) {
            world.crash(*node);
            world.start(*node);
        }
    }
    world.run_ms(3_000);
    if let Some(host) = world.hosts.iter().find(|host| !host.on.is_empty()) {
        return Err(format!("{} serves after a mere change of the configuration", host.id));
    }

    // One survivor gets the command, or all do. Another may crash in the middle.
    let asked = if world.percent(25) { survivors } else { &survivors[..1] };
    asked.iter().for_each(|node| world.event(*node, Event::Recover));
    if let Some(other) = survivors.get(1).filter(|_| world.percent(50)) {
        let at_us = world.range(1_990_000, 2_300_000);
        world.schedule(at_us, Fault::Crash(*other));
        world.schedule(at_us + 20_000, Fault::Start(*other));
    }
    world.run_ms(RECOVERY_MS + 2_000);
    served_by(world, survivors, "after the recovery")?;

    // The lost members boot. Behind a partition they serve again, which is why the operator has to wipe them.
    let is_partitioned = world.percent(50);
    if !is_partitioned {
        world.net.cut.clear();
    }
    world.checker.overlap_allowed = is_partitioned;
    world.checker.undisturbed = world.sole_owners((1..=4).map(address))?;
    for node in lost {
        world.hosts[*node].config = Arc::new(Config { hooks: Arc::default(), ..(*world.hosts[*node].config).clone() });
        world.start(*node);
    }
    world.run_ms(2_000);
    world.net.cut.clear();
    world.run_ms(1_000);
    world.checker.overlap_allowed = false;
    served_by(world, survivors, "after the return")?;

    // A restart of all survivors does not hand the lead to a former member.
    world.checker.undisturbed.clear();
    survivors.iter().for_each(|node| world.crash(*node));
    survivors.iter().for_each(|node| world.start(*node));
    world.run_ms(4_000);
    served_by(world, survivors, "after a restart")
}

#[test]
fn survivors_recover_and_former_members_yield() {
    run_seeds(0, 12, run);
}

#[test]
#[ignore = "release tier"]
fn further_survivors_recover() {
    run_seeds(1_000, 1_000 + seeds(200), run);
}

#[test]
fn following_an_earlier_generation_is_detected() {
    assert!(broken::with(Some(Rule::DeposeEarlierGeneration), || (0..24).any(|seed| run(seed, false).1.is_err())));
}

#[test]
fn recovery_is_refused_while_not_needed() {
    let mut world = settled(1, 3, false);
    world.event(2, Event::Recover);
    (0..2).for_each(|node| world.crash(node));
    world.run_ms(1_000);
    world.event(2, Event::Recover);
    assert!(matches!(world.recoveries[..], [Err(RecoveryRefusal::HasLeader(_)), Err(RecoveryRefusal::NoneLost)]));
}

#[test]
fn recovery_ends_when_a_lost_member_answers() {
    let mut world = settled(1, 5, false);
    (0..4).for_each(|node| world.crash(node));
    keep_only(&mut world, &[4]);
    world.run_ms(1_000);
    world.event(4, Event::Recover);
    world.schedule(1_500_000, Fault::Start(1));
    world.run_ms(RECOVERY_MS);
    assert_eq!(world.recoveries, [Err(RecoveryRefusal::Answers(MemberId(2)))]);
    assert!(world.hosts[4].on.is_empty());
}

#[test]
fn abandoned_recovery_begins_no_generation() {
    let mut world = settled(1, 3, false);
    (0..2).for_each(|node| world.crash(node));
    keep_only(&mut world, &[2]);
    world.run_ms(1_000);
    world.event(2, Event::Recover);
    world.run_ms(1_000);
    world.event(2, Event::AbandonRecovery);
    world.run_ms(RECOVERY_MS);
    assert_eq!(world.recoveries, [Err(RecoveryRefusal::Abandoned)]);
    assert!(world.hosts[2].on.is_empty());
}

#[test]
fn recovery_waits_out_the_longest_lease() {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 4, timing(10_000, 1_000))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(40_000);
    (0..2).for_each(|node| world.crash(node));
    let mut shorter = config(2, 3, 0, 4, timing(200, 25));
    shorter.spec.members.retain(|member, _| member.0 == 3);
    world.run_ms(10_000);
    world.configure(2, Arc::new(shorter));
    world.event(2, Event::Recover);
    world.run_ms(10_000);
    assert_eq!(world.recoveries, []);
    world.run_ms(1_000);
    assert_eq!((world.recoveries.clone(), world.hosts[2].on.len()), (vec![Ok(())], 4));
}

#[test]
fn wiped_members_may_join_the_new_generation() {
    let mut world = settled(1, 3, false);
    let all = Config { id: ConfigId { revision: 4, commit: [4; 32] }, ..(*world.hosts[0].config).clone() };
    (0..2).for_each(|node| world.inject(Fault::LoseDisk(node)));
    keep_only(&mut world, &[2]);
    world.run_ms(1_000);
    world.event(2, Event::Recover);
    world.run_ms(RECOVERY_MS);
    // One at a time: two new members would be a majority of their own.
    let mut two = Config { id: ConfigId { revision: 3, commit: [3; 32] }, ..all.clone() };
    two.spec.members.remove(&MemberId(1));
    [1, 2].iter().for_each(|node| world.configure(*node, Arc::new(two.clone())));
    world.start(1);
    world.run_ms(2_000);
    world.heal(&Arc::new(all));
    world.run_ms(6_000);
    assert_eq!(check(&mut world, "at the end"), Ok(()));
    assert!(world.hosts.iter().all(|host| !host.on.is_empty()));
    assert!(!world.notices.iter().any(|(.., notice)| *notice == Notice::Superseded));
}
