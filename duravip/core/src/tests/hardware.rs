//! Slow disks, far members, thin lines, and disks that return to a snapshot. Besides the invariants these tests
//! assert progress: once the faults end, every address has its owner within [`Hardware::bound_us`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::chaos::{Configs, Fault, run_seeds, seeds};
use super::world::{World, WorldEvent, address, config, timing};
use crate::*;

/// The file, and then its directory.
const SYNCS_PER_WRITE: u64 = 2;
/// The envelope, and the headers of UDP, IP and Ethernet.
const OVERHEAD_BYTES: u64 = 120;

/// A host's disk. Like the daemon, it writes one state at a time, and then the newest.
#[derive(Default)]
pub(crate) struct Disk {
    pub(super) sync_us: u64,
    pub(super) writing: Option<Arc<HardState>>,
    pub(super) waiting: Option<Arc<HardState>>,
    pub(super) snapshot: Option<HardState>,
}

/// What all links add to the delays of a local network.
#[derive(Default)]
pub(crate) struct Lines {
    round_trip_us: u64,
    bits_per_s: Option<u64>,
    busy_until: BTreeMap<(usize, usize), u64>,
}

impl Lines {
    /// Queues a message on a link, and returns when it arrives.
    pub(super) fn transmit(&mut self, now_us: u64, link: (usize, usize), message: &Message) -> u64 {
        let Some(bits_per_s) = self.bits_per_s else { return now_us };
        let bytes = postcard::to_vec(message).unwrap().len() as u64 + OVERHEAD_BYTES;
        let busy_until = self.busy_until.entry(link).or_default();
        *busy_until = now_us.max(*busy_until) + bytes * 8_000_000 / bits_per_s;
        *busy_until + self.round_trip_us / 2
    }
}

impl World {
    pub(super) fn write(&mut self, node: usize, state: Arc<HardState>) {
        let host = &mut self.hosts[node];
        if host.drive.writing.is_some() {
            host.drive.waiting = Some(state);
            return;
        }
        host.drive.writing = Some(state);
        let (boot, write_us) = (host.boot, host.drive.sync_us * SYNCS_PER_WRITE);
        self.at(self.now_us + write_us, WorldEvent::Written { node, boot });
    }

    pub(super) fn finish_write(&mut self, node: usize, boot: u64) {
        let host = &mut self.hosts[node];
        let Some(state) = host.drive.writing.take_if(|_| host.boot == boot) else { return };
        host.disk = Some((*state).clone());
        if let Some(next) = host.drive.waiting.take() {
            self.write(node, next);
        }
        self.event(node, Event::Persisted(state));
    }

    /// A number between two limits, with all orders of magnitude alike, and often a limit itself.
    fn magnitude(&mut self, least: u64, most: u64) -> u64 {
        let base = least << self.range(0, u64::from((most / least).ilog2()) + 3);
        self.range(base / 2, base).clamp(least, most)
    }

    fn leader_index(&self) -> usize {
        let leads = |core: &Member| core.cluster.leader().is_some();
        self.hosts.iter().position(|host| host.core.as_ref().is_some_and(leads)).unwrap()
    }

    fn lapses(&self) -> usize {
        self.notices.iter().filter(|(.., notice)| *notice == Notice::LeaseExpired).count()
    }

    /// Runs until the running members serve all addresses.
    fn settle_within(&mut self, bound_us: u64) -> Result<(), String> {
        let deadline = self.now_us + bound_us;
        loop {
            self.run_ms(20);
            self.verdict()?;
            let running: Vec<usize> = (0..self.hosts.len()).filter(|node| self.hosts[*node].core.is_some()).collect();
            let is_served = self.hosts[0].config.spec.vips.keys().all(|vip| self.owners(*vip).len() == 1);
            match self.covered(&running) {
                Ok(()) if is_served => return Ok(()),
                state if self.now_us >= deadline => return Err(format!("not served after {bound_us} µs: {state:?}")),
                _ => {}
            }
        }
    }
}

struct Hardware {
    sync_us: u64,
    round_trip_us: u64,
    bits_per_s: u64,
}

impl Hardware {
    /// The default, or what the manual asks for: five round trips.
    fn lease_ms(&self) -> u64 {
        300.max(self.round_trip_us * 5 / 1000)
    }

    fn bound_us(&self) -> u64 {
        6 * self.lease_ms() * 1000 + 12 * self.sync_us + 20 * self.round_trip_us
    }

    fn world(&self, seed: u64, members: usize) -> World {
        let timing = timing(self.lease_ms(), self.lease_ms() / 8);
        let mut world = World::new(seed, members, Arc::new(config(1, members, 0, 6, timing)));
        world.lines =
            Lines { round_trip_us: self.round_trip_us, bits_per_s: Some(self.bits_per_s), ..Lines::default() };
        for node in 0..members {
            world.hosts[node].drive.sync_us = self.sync_us;
            world.schedule(0, Fault::Start(node));
        }
        world
    }
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let mut dice = World::new(seed, 1, Arc::new(config(1, 1, 0, 1, timing(200, 25))));
    let hardware = Hardware {
        sync_us: dice.magnitude(100, 300_000),
        round_trip_us: dice.magnitude(100, 400_000),
        bits_per_s: dice.magnitude(1_000_000, 1_000_000_000),
    };
    let mut world = hardware.world(seed, [3, 3, 4, 5][dice.range(0, 4) as usize]);
    world.log = log.then(Vec::new);
    for host in world.hosts.iter_mut().filter(|_| dice.percent(30)) {
        host.drive.sync_us = 100;
    }
    let result = play(&mut world, &hardware);
    let Hardware { sync_us, round_trip_us, bits_per_s } = hardware;
    (
        world,
        result.map_err(|why| format!("sync {sync_us} µs, round trip {round_trip_us} µs, {bits_per_s} bit/s: {why}")),
    )
}

fn play(world: &mut World, hardware: &Hardware) -> Result<(), String> {
    let (members, lease_us) = (world.hosts.len(), hardware.lease_ms() * 1000);
    world.settle_within(hardware.bound_us()).map_err(|why| format!("at the start: {why}"))?;
    // Always the same members: no majority goes back.
    let first = world.range(0, members as u64) as usize;
    let minority: Vec<usize> = (first..first + (members - 1) / 2).map(|node| node % members).collect();
    minority.iter().for_each(|node| world.hosts[*node].drive.snapshot = world.hosts[*node].disk.clone());
    let newest = world.hosts[0].config.clone();
    for round in 0..3 {
        for _ in 0..world.range(2, 8) {
            world.random_fault(6 * lease_us, &mut Configs { newest: newest.clone(), members });
        }
        // A shorter lease or a drained member would rightly leave addresses without an owner.
        world.cancel_faults(|fault| {
            matches!(fault, Fault::Configure(..) | Fault::AdminCommand(_, AdminCommand::Drain(_)))
        });
        for node in &minority {
            let at = world.range(0, 10 * lease_us);
            world.schedule(at, Fault::Restore(*node));
        }
        world.run_us(7 * lease_us);
        world.heal(&newest);
        world.settle_within(hardware.bound_us()).map_err(|why| format!("after chaos {round}: {why}"))?;
    }
    world.crash(world.leader_index());
    world.settle_within(hardware.bound_us()).map_err(|why| format!("without the leader: {why}"))
}

#[test]
fn owners_follow_within_the_bound() {
    run_seeds(0, 24, run);
}

#[test]
#[ignore = "release tier"]
fn further_owners_follow_within_the_bound() {
    run_seeds(24, 24 + seeds(300), run);
}

#[test]
#[ignore = "release tier"]
fn changes_on_slow_disks_keep_invariants() {
    run_seeds(0, seeds(120), super::chaos::run_on_slow_disks);
}

const SLOW_DISKS: Hardware = Hardware { sync_us: 300_000, round_trip_us: 100, bits_per_s: 1_000_000_000 };

#[test]
fn slow_disks_cost_no_owner_its_lease() {
    for sync_us in [15_000, 300_000, 3_600_000_000] {
        let mut world = SLOW_DISKS.world(1, 3);
        world.run_ms(5000);
        // A member that has restarted must not slow down the next election.
        let follower = (world.leader_index() + 1) % 3;
        world.crash(follower);
        world.start(follower);
        world.run_ms(5000);
        world.hosts.iter_mut().for_each(|host| host.drive.sync_us = sync_us);
        world.event(0, Event::AdminCommand(1, AdminCommand::Move(address(2), MemberId(3))));
        world.run_ms(200);
        assert_eq!(world.owners(address(2)), [2]);
        world.crash(world.leader_index());
        world.settle_within(400_000).unwrap();
        world.run_ms(3000);
        assert_eq!(world.lapses(), 0, "with {sync_us} µs per sync");
    }
}

#[test]
fn new_voters_count_only_once_on_disk() {
    let mut world = SLOW_DISKS.world(1, 3);
    world.run_ms(5000);
    let larger = Arc::new(config(2, 4, 0, 6, timing(300, 37)));
    for node in 0..3 {
        world.hosts[node].drive.sync_us = 2_000_000;
        world.configure(node, larger.clone());
    }
    let voters = |world: &World| world.hosts[0].core.as_ref().unwrap().table().header.electorate.voters.len();
    world.run_ms(3900);
    assert_eq!(voters(&world), 3);
    world.run_ms(1000);
    assert_eq!((voters(&world), world.lapses()), (4, 0));
}

#[test]
fn terms_grow_although_unwritten_votes_are_lost() {
    let mut world = SLOW_DISKS.world(1, 3);
    world.run_ms(5000);
    world.crash(world.leader_index());
    world.settle_within(400_000).unwrap();
    let term = |world: &World| world.hosts[world.leader_index()].core.as_ref().unwrap().cluster_term();
    let unwritten = term(&world);
    assert!(world.hosts.iter().all(|host| host.disk.as_ref().unwrap().term < unwritten));
    (0..3).for_each(|node| world.crash(node));
    (0..3).for_each(|node| world.start(node));
    world.settle_within(SLOW_DISKS.bound_us()).unwrap();
    assert!(term(&world) > unwritten);
}

#[test]
fn a_member_with_earlier_memory_rejoins() {
    let mut world = SLOW_DISKS.world(1, 3);
    world.run_ms(5000);
    let follower = (world.leader_index() + 1) % 3;
    let memory = world.hosts[follower].core.clone();
    world.run_ms(60_000);
    world.hosts[follower].core = memory;
    world.run_ms(2000);
    assert!(world.hosts[follower].on.is_empty());
    world.run_ms(14_000);
    assert_eq!((world.hosts[follower].on.len(), world.verdict()), (2, Ok(())));
}
