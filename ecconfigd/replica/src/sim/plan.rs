//! The plan of a run: everything that the seed decides before it begins.

use super::damage::Damage;
use super::net::NetworkConditions;
use super::progress::Hardware;
use super::rng::Rng;

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// Print the trace during the run.
    pub(super) verbose: bool,
    /// The number of voters at the beginning.
    pub(super) voters: u64,
    /// Real commits with objects through the Committer; otherwise change sets that name objects which do not
    /// exist.
    pub(super) objects: bool,
    pub(super) clients: u64,
    /// How long clients and faults run.
    pub(super) load_ms: u64,
    /// The range of a client's think time between two requests.
    pub(super) think_us: (u64, u64),
    pub(super) network: NetworkConditions,
    pub(super) sync_us: (u64, u64),
    /// Slow disks and lines on top of these.
    pub(super) hardware: Option<Hardware>,
    /// The log is compacted after this many entries.
    pub(super) compact_entries: u64,
    /// The range of the interval between two faults.
    pub(super) fault_interval_ms: (u64, u64),
    /// Whether members are added, changed and removed.
    pub(super) membership: bool,
    /// Machines return from snapshots, in place of other faults.
    pub(super) restores: bool,
    /// The corruption of one node's disk.
    pub(super) damage: Option<Damage>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Plan {
        let mut rng = Rng::new(seed).fork(1);
        let objects = rng.chance(80);
        let slow_net = rng.chance(200);
        let low_us = if slow_net { 2_000 } else { 200 };
        Plan {
            seed,
            verbose: false,
            voters: if rng.chance(150) { 5 } else { 3 },
            objects,
            clients: rng.between(2, 4),
            load_ms: rng.between(150, 900),
            think_us: (1_000, rng.between(20_000, 80_000)),
            network: NetworkConditions {
                loss_permille: *rng.pick(&[0, 0, 10, 50]).unwrap_or(&0),
                duplicate_permille: *rng.pick(&[0, 20, 200]).unwrap_or(&0),
                delay_us: (low_us, low_us * rng.between(2, 6)),
            },
            sync_us: (100, *rng.pick(&[500, 2_000, 10_000]).unwrap_or(&500)),
            hardware: None,
            compact_entries: rng.between(6, 40),
            fault_interval_ms: (20, rng.between(60, 300)),
            membership: rng.chance(350),
            restores: false,
            damage: Damage::of(seed, objects),
        }
    }
}
