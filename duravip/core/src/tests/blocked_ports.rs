//! Where an address goes whose port 80 is blocked on the preferred member.

use std::sync::Arc;

use super::world::{World, address, config, timing};
use crate::*;

fn start() -> World {
    let mut config = config(1, 3, 0, 1, timing(200, 25));
    config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Preferred(MemberId(1));
    let mut world = World::new(1, 3, Arc::new(config));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3_000);
    report(&mut world, 0, blocked());
    world
}

fn blocked() -> Access {
    Access { blocked: Some(80), ..Access::default() }
}

fn reached(port: u16) -> Access {
    Access { reached: [port].into(), ..Access::default() }
}

fn silent() -> Event {
    Event::Impaired([(address(1), Impairment::Silent)].into())
}

/// Returns the owners afterwards.
fn report(world: &mut World, node: usize, access: Access) -> Vec<usize> {
    owners_after(world, node, Event::Access(Arc::new([(address(1), access)].into())))
}

fn owners_after(world: &mut World, node: usize, event: Event) -> Vec<usize> {
    world.event(node, event);
    world.run_ms(2_000);
    assert_eq!(world.verdict(), Ok(()));
    world.owners(address(1))
}

#[test]
fn address_returns_only_where_its_port_was_reached() {
    let mut world = start();
    assert_eq!(report(&mut world, 1, reached(443)), [0]);
    assert_eq!(report(&mut world, 2, reached(80)), [2]);
    assert_eq!(report(&mut world, 2, blocked()), [2]);
    assert_eq!(owners_after(&mut world, 0, Event::AdminCommand(1, AdminCommand::Move(address(1), MemberId(2)))), [1]);
}

#[test]
fn drained_member_serves_until_it_leaves() {
    let mut world = start();
    assert_eq!(report(&mut world, 2, reached(80)), [2]);
    assert_eq!(owners_after(&mut world, 0, Event::AdminCommand(1, AdminCommand::Drain(MemberId(3)))), [1]);
    assert_eq!(report(&mut world, 1, blocked()), [2]);
    assert_eq!(owners_after(&mut world, 2, Event::Leave), [0]);
}

#[test]
fn only_rebalance_retries_blocked_ports() {
    let mut world = start();
    for (command, retries) in [(AdminCommand::Undrain(MemberId(1)), 0), (AdminCommand::Rebalance, 1)] {
        owners_after(&mut world, 1, Event::AdminCommand(1, command));
        assert_eq!(world.notices.iter().filter(|(.., notice)| *notice == Notice::RetryingPorts).count(), retries);
    }
}

#[test]
fn cut_off_member_gets_nothing_back() {
    let mut world = start();
    owners_after(&mut world, 1, silent());
    assert_eq!(report(&mut world, 1, reached(80)), [0]);
}

#[test]
fn blocked_owner_fails_over_when_cut_off() {
    assert_eq!(owners_after(&mut start(), 0, silent()), [1]);
}

#[test]
fn address_returns_to_its_preferred_member_first() {
    let mut config = config(1, 3, 0, 1, timing(200, 25));
    config.spec.rebalance = Rebalance::Manual;
    config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Preferred(MemberId(2));
    let mut world = World::new(1, 3, Arc::new(config));
    (0..3).for_each(|node| world.start(node));
    report(&mut world, 0, reached(80));
    report(&mut world, 1, reached(80));
    assert_eq!(owners_after(&mut world, 0, Event::AdminCommand(1, AdminCommand::Move(address(1), MemberId(3)))), [2]);
    assert_eq!(report(&mut world, 2, blocked()), [1]);
}

#[test]
fn unreachable_member_vouches_for_no_address_of_the_unit() {
    let mut config = config(1, 3, 0, 3, timing(200, 25));
    config.spec.vips.get_mut(&address(2)).unwrap().placement = Placement::Follows(address(1));
    let mut world = World::new(1, 3, Arc::new(config));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3_000);
    report(&mut world, 0, blocked());
    owners_after(&mut world, 1, silent());
    let servable = |node: usize| Vec::from_iter(world.hosts[node].core.as_ref().unwrap().servable());
    assert_eq!(servable(0), [address(3)]);
    assert_eq!(servable(1), [address(3)]);
    assert_eq!(servable(2), [address(1), address(2), address(3)]);
}
