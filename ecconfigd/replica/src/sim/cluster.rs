//! The state of one run: machines, network, trace, what clients saw, and the first violation.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::damage::Damage;
use super::disk::Disk;
use super::faults::{Counts, Fault};
use super::history::History;
use super::invariants::{Violation, cluster_clock_is_bounded, refs_match_log, replicas_are_equal};
use super::mutants::{self, Mutant};
use super::net::Network;
use super::node::{MachineConditions, Node, NodeConfig};
use super::oracle::Oracle;
use super::plan::Plan;
use super::rng::Rng;
use super::runtime::{Scope, now};
use crate::peer::Target;
use crate::raft::{Entry, LogId};

/// How many lines of the trace a failure's report has.
const MAX_TRACE_LINES: usize = 300;

/// A simulated cluster. Clones share it.
#[derive(Clone)]
pub(super) struct Simulation {
    inner: Arc<Mutex<Inner>>,
    net: Network,
    pub(super) plan: Arc<Plan>,
    /// The parent directory of all disks. Its name differs from run to run, so it is cut out of the trace.
    dir: Arc<str>,
}

struct Inner {
    machines: BTreeMap<u64, Machine>,
    /// The names of rebuilt nodes, by their new ids. They outlast the machines.
    inherited_names: BTreeMap<u64, String>,
    oracle: Oracle,
    history: History,
    failure: Option<String>,
    lines: VecDeque<String>,
    digest: u64,
    stopping: bool,
    rng: Rng,
    faults: Counts,
}

/// A machine, which may have a running node.
struct Machine {
    disk: Arc<Disk>,
    node: Option<Node>,
    starting: bool,
    conditions: MachineConditions,
    drift_permille: i64,
    starts: u64,
    /// Why its node can never start again: its disk is corrupt.
    lost: Option<String>,
    /// The applied index at the last observation.
    observed: Option<u64>,
    /// The index of the last checkpoint that was observed.
    durable: Option<u64>,
}

impl Simulation {
    pub(super) fn new(plan: Plan, net: Network, dir: &Path) -> Simulation {
        let rng = Rng::new(plan.seed).fork(11);
        let inner = Inner {
            machines: BTreeMap::new(),
            inherited_names: BTreeMap::new(),
            oracle: Oracle::default(),
            history: History::default(),
            failure: None,
            lines: VecDeque::new(),
            digest: 0,
            stopping: false,
            rng,
            faults: Counts::new(),
        };
        Simulation { inner: Arc::new(Mutex::new(inner)), net, plan: Arc::new(plan), dir: dir.to_string_lossy().into() }
    }

    pub(super) fn net(&self) -> Network {
        self.net.clone()
    }

    // ── trace and violations ─────────────────────────────────────────────────────────────────────────

    /// Adds a line to the trace, and to the run's digest.
    pub(super) fn trace(&self, line: impl FnOnce() -> String) {
        let mut inner = locked(&self.inner);
        let mut text = String::new();
        write!(text, "{:>9.3} ", now().as_micros() as f64 / 1000.0).expect("writing to a string cannot fail");
        text.push_str(&line().replace(&*self.dir, ""));
        for byte in text.bytes() {
            inner.digest = (inner.digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        if self.plan.verbose {
            println!("{text}");
        }
        if inner.lines.len() == MAX_TRACE_LINES {
            inner.lines.pop_front();
        }
        inner.lines.push_back(text);
    }

    /// Records a violation. The first one is reported.
    pub(super) fn fail(&self, what: String) {
        self.trace(|| format!("FAILED: {what}"));
        locked(&self.inner).failure.get_or_insert(what);
    }

    /// Records a violation outside the runtime, where there is no virtual time for the trace.
    pub(super) fn fail_outside_runtime(&self, what: String) {
        locked(&self.inner).failure.get_or_insert(what);
    }

    pub(super) fn check(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.fail(violation.to_string());
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        locked(&self.inner).failure.clone()
    }

    /// The last lines of the trace.
    pub(super) fn lines(&self) -> Vec<String> {
        locked(&self.inner).lines.iter().cloned().collect()
    }

    pub(super) fn digest(&self) -> u64 {
        let (messages, sent) = self.net.digest();
        locked(&self.inner).digest ^ sent.rotate_left(17) ^ messages
    }

    /// The requests and answers of the clients.
    pub(super) fn history<T>(&self, work: impl FnOnce(&mut History) -> T) -> T {
        work(&mut locked(&self.inner).history)
    }

    /// Counts an injected fault.
    pub(super) fn count(&self, fault: Fault) {
        *locked(&self.inner).faults.entry(fault).or_default() += 1;
    }

    pub(super) fn faults(&self) -> Counts {
        locked(&self.inner).faults.clone()
    }

    pub(super) fn oracle<T>(&self, work: impl FnOnce(&Oracle) -> T) -> T {
        work(&locked(&self.inner).oracle)
    }

    pub(super) fn stop(&self) {
        locked(&self.inner).stopping = true;
    }

    pub(super) fn stopping(&self) -> bool {
        let inner = locked(&self.inner);
        inner.stopping || inner.failure.is_some()
    }

    // ── machines ─────────────────────────────────────────────────────────────────────────────────────

    /// Adds a machine with an empty disk.
    pub(super) fn add_machine(&self, id: u64, dir: &Path) {
        let mut inner = locked(&self.inner);
        let dir = dir.join(format!("n{id}"));
        std::fs::create_dir_all(&dir).expect("the run's directory can be written");
        // A quartz drifts far less, but the clocks of some virtual machines drift more.
        let most = if inner.rng.chance(200) { 100 } else { 20 };
        let drift_permille = inner.rng.between(0, 2 * most) as i64 - most as i64;
        if drift_permille.abs() > 20 {
            *inner.faults.entry(Fault::ClockDrift).or_default() += 1;
        }
        let conditions = MachineConditions { wall_skew_ms: 0, sync_us: self.plan.sync_us, slower_us: 0 };
        let disk = Arc::new(Disk::new(dir));
        inner.machines.insert(
            id,
            Machine {
                disk,
                node: None,
                starting: false,
                conditions,
                drift_permille,
                starts: 0,
                lost: None,
                observed: None,
                durable: None,
            },
        );
    }

    /// Starts the node of a machine. A node that cannot start is a violation, unless its disk was corrupted.
    pub(super) async fn start(&self, id: u64) {
        let (config, starts) = {
            let mut inner = locked(&self.inner);
            let compact_entries = self.plan.compact_entries;
            let rng = Rng::new(self.plan.seed).fork(100 + id);
            let free = |machine: &&mut Machine| machine.node.is_none() && !machine.starting && machine.lost.is_none();
            let Some(machine) = inner.machines.get_mut(&id).filter(free) else { return };
            machine.starts += 1;
            machine.starting = true;
            let rng = rng.fork(machine.starts);
            let (disk, conditions, drift_permille) = (machine.disk.clone(), machine.conditions, machine.drift_permille);
            (NodeConfig { id, disk, rng, drift_permille, conditions, compact_entries }, machine.starts)
        };
        let sim = self.clone();
        let drift = config.drift_permille;
        let scope = Scope::new(drift, move |what| sim.fail(format!("a task of n{id} panicked: {what}")));
        let (sender, started) = tokio::sync::oneshot::channel();
        let sim = self.clone();
        let node_scope = scope.clone();
        // Started inside the scope, so that the tasks that openraft spawns belong to the node.
        scope.spawn(async move { drop(sender.send(Node::start(config, node_scope, sim).await)) });
        let started = started.await;
        if let Some(machine) = locked(&self.inner).machines.get_mut(&id) {
            machine.starting = false;
        }
        match started {
            Ok(Ok(node)) => {
                self.trace(|| format!("n{id} start {starts} at {:?}", node.state.view().applied.map(|id| id.index)));
                self.net.join(id, node.peer());
                let node_durable = node.state.durable().0.map(|id| id.index);
                if let Some(machine) = locked(&self.inner).machines.get_mut(&id) {
                    machine.node = Some(node);
                    machine.observed = None;
                    machine.durable = node_durable;
                }
                self.observe(id);
            }
            // A corrupt snapshot alone does not keep a node from starting: it writes a new one.
            Ok(Err(why))
                if self.plan.damage.is_some_and(|damage| !matches!(damage, Damage::Row | Damage::Snapshot))
                    && self.is_corrupt(id) =>
            {
                self.trace(|| format!("n{id} cannot start any more: {why:#}"));
                if let Some(machine) = locked(&self.inner).machines.get_mut(&id) {
                    machine.lost = Some(format!("{why:#}"));
                }
            }
            Ok(Err(why)) => self.fail(format!("n{id} cannot start: {why:#}")),
            Err(_) => self.fail(format!("n{id} crashed while it started")),
        }
    }

    /// Power loss: ends the node, and loses some of its unsynced writes.
    pub(super) fn crash(&self, id: u64) {
        let (node, disk, mut rng) = {
            let mut inner = locked(&self.inner);
            let draw = inner.rng.next();
            let Some(machine) = inner.machines.get_mut(&id) else { return };
            let Some(node) = machine.node.take() else { return };
            (node, machine.disk.clone(), Rng::new(draw))
        };
        self.trace(|| format!("n{id} crash at {}", node.state.view().applied_index()));
        self.net.leave(id);
        self.count(Fault::Crash);
        // The disk first: destructors of the node's tasks must not reach it any more.
        if disk.crash(&mut rng) {
            self.count(Fault::CrashInMerge);
            self.trace(|| format!("n{id} was merging packs"));
        }
        node.scope.kill();
    }

    /// Removes a machine for good.
    pub(super) fn remove_machine(&self, id: u64) {
        self.crash(id);
        let machine = locked(&self.inner).machines.remove(&id);
        drop(machine);
    }

    /// The name and the address of the member with this id.
    pub(super) fn target(&self, raft_id: u64) -> Target {
        let inherited = locked(&self.inner).inherited_names.get(&raft_id).cloned();
        let node = inherited.unwrap_or_else(|| format!("n{raft_id}"));
        Target { raft_id, address: format!("{node}:1"), node }
    }

    /// Gives a rebuilt node the name that it had under its former id. An id that was used before is a violation.
    pub(super) fn inherit_name(&self, former: u64, successor: u64) {
        let name = self.target(former).node;
        let was_inherited = locked(&self.inner).inherited_names.insert(successor, name).is_some();
        if was_inherited || successor <= self.plan.voters {
            self.fail(format!("the Raft id {successor} is used again"));
        }
    }

    pub(super) fn disk(&self, id: u64) -> Arc<Disk> {
        locked(&self.inner).machines[&id].disk.clone()
    }

    fn is_corrupt(&self, id: u64) -> bool {
        locked(&self.inner).machines.get(&id).is_some_and(|machine| machine.disk.is_corrupt())
    }

    /// Machines whose nodes refuse to start because their disks are corrupt.
    pub(super) fn lost_machines(&self) -> Vec<u64> {
        let inner = locked(&self.inner);
        inner.machines.iter().filter(|(_, machine)| machine.lost.is_some()).map(|(id, _)| *id).collect()
    }

    pub(super) fn node(&self, id: u64) -> Option<Node> {
        locked(&self.inner).machines.get(&id)?.node.clone()
    }

    pub(super) fn machines(&self) -> Vec<u64> {
        locked(&self.inner).machines.keys().copied().collect()
    }

    pub(super) fn running(&self) -> Vec<Node> {
        locked(&self.inner).machines.values().filter_map(|machine| machine.node.clone()).collect()
    }

    /// Changes a machine's clock or disk, also for later starts of its node.
    pub(super) fn set_conditions(&self, id: u64, change: impl Fn(&mut MachineConditions)) {
        let node = {
            let mut inner = locked(&self.inner);
            let Some(machine) = inner.machines.get_mut(&id) else { return };
            change(&mut machine.conditions);
            machine.node.clone()
        };
        if let Some(node) = node {
            node.set_conditions(change);
        }
    }

    /// The node that leads in the newest term, by its own account.
    pub(super) fn leader(&self) -> Option<Node> {
        let leads = |node: &Node| {
            let metrics = node.raft.metrics().borrow_watched().clone();
            (metrics.current_leader == Some(node.id)).then_some(metrics.current_term)
        };
        let leaders = self.running().into_iter().filter_map(|node| Some((leads(&node)?, node)));
        leaders.max_by_key(|(term, node)| (*term, node.id)).map(|(_, node)| node)
    }

    // ── observation ──────────────────────────────────────────────────────────────────────────────────

    /// Compares what a node has applied since the last observation with the log. Called after every piece of
    /// blocking work, before other tasks run.
    pub(super) fn observe(&self, id: u64) {
        let Some(node) = self.node(id) else { return };
        let view = node.state.view();
        let Some(applied) = view.applied else { return };
        let before = {
            let mut inner = locked(&self.inner);
            let Some(machine) = inner.machines.get_mut(&id) else { return };
            let durable = node.state.durable().0.map(|id| id.index);
            // A new durable index means a checkpoint or an installed snapshot. Both sync all packs and
            // uploads before they commit.
            if durable != machine.durable && !mutants::is_on(Mutant::UnsyncedPacks) {
                machine.disk.checkpointed();
            }
            machine.durable = durable;
            machine.observed.replace(applied.index)
        };
        if before == Some(applied.index) {
            return;
        }
        let result = (|| {
            if before.is_some_and(|before| before > applied.index) {
                return Err(Violation(format!("n{id} went back from index {before:?} to {}", applied.index)));
            }
            let entries = entries(&node, before.map_or(0, |before| before + 1), applied);
            let mut inner = locked(&self.inner);
            let oracle = &mut inner.oracle;
            entries.iter().try_for_each(|entry| oracle.add(id, entry))?;
            let entry = oracle
                .at(applied.index)
                .ok_or_else(|| format!("n{id} has applied index {}, which is in no observed log", applied.index))?;
            cluster_clock_is_bounded::check(id, &view, now())?;
            replicas_are_equal::check(id, &view, entry)?;
            refs_match_log::check(id, &view, entry)?;
            oracle.check_records(id, &node.state, before, applied.index)?;
            Ok(())
        })();
        if let Err(violation) = result {
            self.fail(violation.to_string());
        }
        self.trace(|| format!("n{id} applied {} {}", applied.index, hex::encode(&view.hash[..4])));
    }
}

/// The entries of this range, as the node applied them. None if it got there by a snapshot: its log may then
/// still hold entries that were never committed. By Raft's Log Matching property, a log that has the last
/// entry has all of them.
fn entries(node: &Node, first: u64, last: LogId) -> Vec<Entry> {
    let entries = node.log.read_now(first, last.index + 1).unwrap_or_default();
    if entries.last().is_some_and(|entry| entry.log_id == last) { entries } else { Vec::new() }
}
