//! `no_quorum = "serve"` and `"probe"`: partitions serve, and after the network heals each address has one
//! owner again.

use std::sync::Arc;

use super::single_faults::{owned, run_until_owned, settled};
use super::world::{World, address, config, timing};
use crate::*;

fn policy(members: usize, no_quorum: NoQuorum) -> Config {
    let mut config = config(1, members, 0, 6, timing(200, 25));
    config.spec.no_quorum = no_quorum;
    config
}

fn all() -> Vec<std::net::IpAddr> {
    (1..=6).map(address).collect()
}

fn split(world: &mut World, side: &[usize]) {
    for a in 0..world.hosts.len() {
        for b in 0..world.hosts.len() {
            if side.contains(&a) != side.contains(&b) {
                world.net.cut.insert((a, b));
            }
        }
    }
}

/// Checks that exactly one of these hosts answers for each address.
fn served_by(world: &World, part: &[usize]) -> Result<(), String> {
    for address in all() {
        let here: Vec<usize> = world.owners(address).into_iter().filter(|node| part.contains(node)).collect();
        if here.len() != 1 {
            return Err(format!("{address} has {here:?} in {part:?}"));
        }
    }
    Ok(())
}

#[test]
fn all_partitions_serve_until_the_network_heals() {
    for seed in 0..12 {
        for (members, side) in [(4, vec![0, 1]), (5, vec![1, 3]), (2, vec![0]), (3, vec![2])] {
            let mut world = settled(seed, policy(members, NoQuorum::Serve));
            world.checker.overlap_allowed = true;
            let other: Vec<usize> = (0..members).filter(|node| !side.contains(node)).collect();
            split(&mut world, &side);
            world.run_ms(1_500);
            served_by(&world, &side).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            served_by(&world, &other).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            assert!(world.checker.overlaps > 0, "both sides should serve");
            let serving = (0..members).filter(|node| world.hosts[*node].core.as_ref().unwrap().partition().is_some());
            assert!(serving.count() >= side.len().min(other.len()), "the status reports that two owners are possible");
            world.net.cut.clear();
            world.run_ms(1_500);
            let all_members: Vec<usize> = (0..members).collect();
            world.covered(&all_members).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            world.checker.overlap_allowed = false;
            world.run_ms(2_000);
            world.verdict().unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        }
    }
}

#[test]
fn a_survivor_keeps_its_addresses_without_interruption() {
    let mut world = settled(3, policy(2, NoQuorum::Serve));
    let own = owned(&world, 0);
    world.crash(1);
    world.checker.changed.clear();
    run_until_owned(&mut world, &all());
    assert!(
        !world.checker.changed.iter().any(|(_, address)| own.contains(address)),
        "its own addresses were never removed"
    );
    world.verdict().unwrap();
}

/// Advances the time while these hosts receive answers from other stations.
fn run_with_network(world: &mut World, ms: u64, connected: &[usize]) {
    for _ in 0..ms / 20 {
        for node in connected {
            world.event(*node, Event::NetworkAlive);
        }
        world.run_ms(20);
    }
}

#[test]
fn with_probe_the_survivor_takes_unanswered_addresses() {
    for seed in 0..12 {
        let mut world = settled(seed, policy(2, NoQuorum::Probe));
        let own = owned(&world, 0);
        world.checker.changed.clear();
        world.crash(1);
        run_with_network(&mut world, 1_000, &[0]);
        served_by(&world, &[0]).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        assert!(
            !world.checker.changed.iter().any(|(_, address)| own.contains(address)),
            "its own addresses were never removed"
        );
        world.start(1);
        run_with_network(&mut world, 4_000, &[0, 1]);
        world.covered(&[0, 1]).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        world.verdict().unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
    }
}

#[test]
fn address_without_next_owner_delays_leaving_briefly() {
    for leaver in 0..2 {
        let mut config = config(1, 2, 0, 1, timing(20_000, 1_000));
        config.spec.no_quorum = NoQuorum::Serve;
        config.spec.members.get_mut(&MemberId(leaver as u64 + 1)).unwrap().labels.insert("edge".into());
        config.spec.vips.get_mut(&address(1)).unwrap().labels.insert("edge".into());
        let mut world = World::steady(2, Arc::new(config));
        (0..2).for_each(|node| world.start(node));
        world.run_ms(200_000);
        assert_eq!(world.owners(address(1)), [leaver]);

        world.event(leaver, Event::Leave);
        world.run_ms(9_000);
        assert!(world.hosts[leaver].core.is_none(), "{leaver} does not exit before the daemon gives up");
    }
}

#[test]
fn either_of_two_members_hands_over_before_leaving() {
    for seed in 0..12 {
        for no_quorum in [NoQuorum::Probe, NoQuorum::Serve] {
            for (leaver, survivor) in [(0, 1), (1, 0)] {
                let mut world = settled(seed, policy(2, no_quorum));
                world.event(leaver, Event::Leave);
                // A tenth of the lease, and less than the survivor needs to notice that it is alone.
                run_with_network(&mut world, 20, &[survivor]);
                assert!(world.hosts[leaver].core.is_none(), "seed {seed}: {leaver} does not exit");
                served_by(&world, &[survivor]).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));

                world.checker.changed.clear();
                run_with_network(&mut world, 1_000, &[survivor]);
                assert!(world.checker.changed.is_empty(), "seed {seed}: the survivor has removed an address");
                world.verdict().unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            }
        }
    }
}

#[test]
fn with_probe_disconnected_peers_keep_their_addresses() {
    let mut world = settled(7, policy(2, NoQuorum::Probe));
    let (first, second) = (owned(&world, 0), owned(&world, 1));
    // Their protocol packets are lost, but each answers for its addresses on the segment.
    world.net.cut = [(0, 1), (1, 0)].into();
    world.probes_cross_cuts = true;
    run_with_network(&mut world, 2_000, &[0, 1]);
    assert_eq!((owned(&world, 0), owned(&world, 1)), (first, second));
    world.net.cut.clear();
    run_with_network(&mut world, 2_000, &[0, 1]);
    world.covered(&[0, 1]).unwrap();
    world.verdict().unwrap();
}

#[test]
fn an_isolated_member_releases_everything() {
    let mut world = settled(9, policy(2, NoQuorum::Probe));
    world.net.cut = [(0, 1), (1, 0)].into();
    run_with_network(&mut world, 1_500, &[1]);
    assert!(world.hosts[0].on.is_empty(), "it receives no answers");
    served_by(&world, &[1]).unwrap();
    world.verdict().unwrap();
}

#[test]
fn partitions_do_not_serve_by_default() {
    let mut world = settled(11, policy(4, NoQuorum::Stop));
    split(&mut world, &[0, 1]);
    world.run_ms(2_000);
    assert!(world.hosts.iter().all(|host| host.on.is_empty()));
    let mut one = World::new(1, 1, Arc::new(policy(1, NoQuorum::Stop)));
    one.start(0);
    one.run_ms(2_000);
    served_by(&one, &[0]).unwrap();
}
