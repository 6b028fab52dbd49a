//! Corruption of durable data: flipped bits in the log, the database, a snapshot or a pack, and a table row
//! that no entry wrote.
//!
//! At most one node per run is corrupted, once: a group of three tolerates one. The node has to detect the
//! corruption, leave service, and be equal to the others in the end. If its log is corrupt, it has to refuse
//! to start with a reason, and is then removed from the group.

use std::sync::atomic::Ordering;

use super::cluster::Simulation;
use super::disk::{Disk, files};
use super::faults::Fault;
use super::node::Node;
use super::rng::Rng;
use super::runtime::sleep_us;

/// What is corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    /// An extra row in the table of a running node.
    Row,
    /// A bit of the database file.
    Database,
    /// A bit of the log, before the group of records that was synced last.
    Log,
    /// A bit of the newest snapshot.
    Snapshot,
    /// One bit of the database and one of the newest snapshot.
    DatabaseAndSnapshot,
    /// A bit of a pack or its index.
    Pack,
}

impl Damage {
    /// `Pack` is the last one: runs without packs leave it out.
    pub(super) const ALL: [Damage; 6] =
        [Damage::Row, Damage::Database, Damage::Log, Damage::Snapshot, Damage::DatabaseAndSnapshot, Damage::Pack];

    /// The nodes that have the data to corrupt.
    fn candidates(self, sim: &Simulation) -> Vec<Node> {
        let leader = sim.leader().map(|node| node.id);
        let possible = |node: &Node| match self {
            // A leader that has not detected its extra row yet would replicate it in a snapshot.
            Damage::Row => Some(node.id) != leader,
            Damage::Snapshot | Damage::DatabaseAndSnapshot => node.disk.dir.join("snapshot").exists(),
            Damage::Database | Damage::Log | Damage::Pack => true,
        };
        let sound = sim.running().into_iter().filter(|node| !node.disk.volume().is_broken());
        sound.filter(possible).collect()
    }

    pub(super) fn fault(self) -> Fault {
        match self {
            Damage::Row => Fault::Row,
            Damage::Database => Fault::Database,
            Damage::Log => Fault::Log,
            Damage::Snapshot => Fault::Snapshot,
            Damage::DatabaseAndSnapshot => Fault::DatabaseAndSnapshot,
            Damage::Pack => Fault::Pack,
        }
    }

    /// The corruption in a run; most have none.
    pub(super) fn of(seed: u64, objects: bool) -> Option<Damage> {
        let mut rng = Rng::new(seed).fork(9);
        if !rng.chance(if objects { 500 } else { 120 }) {
            return None;
        }
        let all = Damage::ALL;
        rng.pick(if objects { &all } else { &all[..5] }).copied()
    }
}

/// Corrupts one node at a random time while the clients run.
pub(super) async fn inject(sim: Simulation) {
    let Some(damage) = sim.plan.damage else { return };
    let mut rng = Rng::new(sim.plan.seed).fork(6);
    sleep_us(rng.between(sim.plan.load_ms / 4, sim.plan.load_ms) * 1000).await;
    let victim = loop {
        if sim.stopping() {
            return;
        }
        if let Some(victim) = rng.pick(&damage.candidates(&sim)).cloned() {
            break victim;
        }
        sleep_us(20_000).await;
    };
    let (id, disk) = (victim.id, victim.disk.clone());
    if damage == Damage::Row {
        disk.corrupt.store(true, Ordering::Relaxed);
        victim.state.corrupt_table();
        sim.count(Fault::Row);
        return sim.trace(|| format!("n{id} has a corrupt table"));
    }
    drop(victim);
    sim.crash(id);
    let what = disk.flip(damage, &mut rng);
    if disk.is_corrupt() {
        sim.count(damage.fault());
    }
    sim.trace(|| format!("n{id}: {what}"));
    sleep_us(rng.between(5, 300) * 1000).await;
    if !sim.stopping() {
        sim.start(id).await;
    }
}

impl Disk {
    /// Flips a bit and returns its position.
    fn flip(&self, damage: Damage, rng: &mut Rng) -> String {
        let what = match damage {
            Damage::Row => None,
            Damage::Database => self.volume().flip(rng).map(|at| format!("the database at {at}")),
            Damage::Log => self.flip_log(rng),
            Damage::Snapshot => self.flip_snapshot(rng),
            Damage::DatabaseAndSnapshot => {
                let database = self.volume().flip(rng).map(|at| format!("the database at {at}"));
                let snapshot = self.flip_snapshot(rng);
                database.map(|database| [database].into_iter().chain(snapshot).collect::<Vec<_>>().join(" and "))
            }
            Damage::Pack => self.flip_pack(rng),
        };
        self.corrupt.store(what.is_some(), Ordering::Relaxed);
        what.map_or_else(|| "nothing to flip".into(), |what| format!("a bit flips in {what}"))
    }

    /// Only where a flipped bit can be distinguished from a torn write: a later group proves that this part
    /// was synced.
    fn flip_log(&self, rng: &mut Rng) -> Option<String> {
        let (segment, end) = self.log_synced_before();
        let path = self.dir.join("raft").join(format!("{segment:016}.seg"));
        let at = rng.between(32, end.checked_sub(1).filter(|last| *last > 32)?);
        flip_file(&path, at, rng)?;
        Some(format!("segment {segment} of the log at {at}"))
    }

    fn flip_snapshot(&self, rng: &mut Rng) -> Option<String> {
        let path = self.dir.join("snapshot");
        let at = rng.between(0, std::fs::metadata(&path).ok()?.len().checked_sub(1)?);
        flip_file(&path, at, rng)?;
        Some(format!("the snapshot at {at}"))
    }

    fn flip_pack(&self, rng: &mut Rng) -> Option<String> {
        let stores = files(&self.dir.join("repos"));
        let packs: Vec<_> = stores.iter().flat_map(|store| files(&store.join("objects/pack"))).collect();
        let path = rng.pick(&packs)?;
        let at = rng.between(0, std::fs::metadata(path).ok()?.len().checked_sub(1)?);
        flip_file(path, at, rng)?;
        Some(format!("{} at {at}", path.file_name()?.to_str()?))
    }
}

fn flip_file(path: &std::path::Path, at: u64, rng: &mut Rng) -> Option<()> {
    let mut bytes = std::fs::read(path).ok()?;
    *bytes.get_mut(usize::try_from(at).ok()?)? ^= 1 << rng.between(0, 7);
    // Write a new file: merged packs are hard links.
    std::fs::remove_file(path).ok()?;
    std::fs::write(path, bytes).ok()
}
