//! One run: clients and faults, then repair, convergence, and the comparison of everything.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ec_wire::sync::locked;
use lab::linear;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::clients::{Client, first_state};
use super::cluster::Simulation;
use super::damage::{self, Damage};
use super::executor::Executor;
use super::faults::Counts;
use super::invariants::{
    Violation, acknowledged_commits_stay, keys_are_idempotent, objects_are_complete, push_results_match_log,
    reads_are_linearizable, rejected_commits_never_happen, replicas_are_equal, revisions_are_unique, watch_has_no_gaps,
};
use super::mutants::{self, Mutant};
use super::net::Network;
use super::node::Node;
use super::plan::Plan;
use super::rng::Rng;
use super::runtime::{Scheduler, now, sleep_us};
use super::subscribers::{self, Inbox};
use super::{health, nemesis, progress};
use crate::commit::Propose as _;
use crate::entry::Op;
use crate::raft::RaftNode;

/// The virtual time within which a repaired cluster must converge.
const CONVERGENCE_TIMEOUT_MS: u64 = 30_000;

/// The result of a run.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) failure: Option<String>,
    /// A hash of the trace and of all messages with their times.
    pub(super) digest: u64,
    pub(super) lines: Vec<String>,
    pub(super) acks: usize,
    pub(super) reads: u64,
    pub(super) events: u64,
    pub(super) virtual_ms: u64,
    pub(super) faults: Counts,
}

/// Executes a plan, with or without a mutant.
pub(super) fn run(plan: Plan, mutant: Option<Mutant>) -> Report {
    let _on = mutants::switch_on(mutant);
    let base = Path::new("/dev/shm");
    let dir = if base.is_dir() { tempfile::tempdir_in(base) } else { tempfile::tempdir() };
    let dir = dir.expect("a temporary directory can be made");
    let seed = plan.seed;
    let net = Network::new(Rng::new(seed).fork(2), plan.network.clone());
    let sim = Simulation::new(plan, net, dir.path());
    let mut executor = Executor::new(seed);
    let cluster = run_cluster(sim.clone(), dir.path().to_owned());
    // The executor panics if a run deadlocks or loops without progress.
    let result = catch_unwind(AssertUnwindSafe(|| executor.block_on(cluster)));
    let virtual_ms = result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        sim.fail_outside_runtime(text.unwrap_or_else(|| "the run panicked".into()));
        0
    });
    // Tasks must be dropped while the executor exists.
    for id in sim.machines() {
        sim.remove_machine(id);
    }
    drop(executor);
    let (acks, reads, events) = sim.history(|history| (history.acks.len(), history.reads, history.events));
    let (failure, digest, lines) = (sim.failure(), sim.digest(), sim.lines());
    Report { seed, failure, digest, lines, acks, reads, events, virtual_ms, faults: sim.faults() }
}

/// Returns the elapsed virtual time in milliseconds.
async fn run_cluster(sim: Simulation, dir: PathBuf) -> u64 {
    let sim = &sim;
    let dir = dir.as_path();
    let members: BTreeMap<u64, RaftNode> = (1..=sim.plan.voters)
        .map(|id| (id, RaftNode { name: format!("n{id}"), address: format!("n{id}:1") }))
        .collect();
    for id in members.keys() {
        sim.add_machine(*id, dir);
        sim.start(*id).await;
    }
    if let Some(first) = sim.node(1) {
        let done = first.raft.initialize(members).await;
        sim.check(done.map_err(|error| Violation(format!("the group could not be initialized: {error}"))));
    }
    if first_state(sim).await {
        let inboxes = [subscribers::start(sim, 1, &[]), subscribers::start(sim, 2, &["a"])];
        if sim.plan.damage == Some(Damage::Row) {
            drop(Scheduler::spawn(health::ticks(sim.clone())));
        }
        super::restores::prepare(sim).await;
        progress::slow_down(sim);
        run_load(sim, dir).await;
        nemesis::heal(sim).await;
        progress::check(sim).await;
        nemesis::remove_lost_machines(sim).await;
        let members = await_convergence(sim).await;
        check_invariants(sim, &members);
        for inbox in &inboxes {
            await_subscriber(sim, inbox).await;
        }
    }
    now().as_millis() as u64
}

/// Waits until a subscriber has all events. It moves to another node at least once a second, and has them
/// soon after.
async fn await_subscriber(sim: &Simulation, inbox: &Inbox) {
    let check = || {
        let received = locked(inbox);
        sim.oracle(|oracle| watch_has_no_gaps::check(&received, oracle.revisions(), true))
    };
    for _ in 0..60 {
        if sim.failure().is_some() || check().is_ok() {
            return;
        }
        sleep_us(50_000).await;
    }
    sim.check(check());
}

/// Runs clients, faults and changes of the membership for the planned time.
async fn run_load(sim: &Simulation, dir: &Path) {
    let mut tasks = Vec::new();
    for number in 1..=sim.plan.clients {
        tasks.push(Scheduler::spawn(Client::new(sim.clone(), number).run()));
    }
    if sim.plan.restores {
        super::restores::play(sim, dir).await;
    }
    tasks.push(Scheduler::spawn(nemesis::faults(sim.clone())));
    tasks.push(Scheduler::spawn(damage::inject(sim.clone())));
    if sim.plan.membership {
        tasks.push(Scheduler::spawn(nemesis::membership(sim.clone(), dir.to_owned())));
    }
    let end = now() + Duration::from_millis(sim.plan.load_ms);
    while now() < end && sim.failure().is_none() {
        sleep_us(20_000).await;
    }
    sim.stop();
    for task in tasks {
        if task.await.is_err() {
            sim.fail("a task of the simulation panicked".into());
        }
    }
}

/// Waits until all members have applied the same index, and returns them.
async fn await_convergence(sim: &Simulation) -> Vec<Node> {
    let end = now() + Duration::from_millis(CONVERGENCE_TIMEOUT_MS);
    let mut barrier = None;
    let mut state = String::new();
    while sim.failure().is_none() {
        if now() > end {
            sim.fail(format!(
                "after {CONVERGENCE_TIMEOUT_MS} ms without faults the members have not converged: {state}"
            ));
            break;
        }
        let Some(leader) = sim.leader() else {
            sleep_us(20_000).await;
            continue;
        };
        if barrier.is_none() {
            // An entry of this leader commits all entries of earlier terms (Raft, section 5.4.2).
            let tick = Scheduler::timeout(Duration::from_millis(500), leader.proposer.propose_one(Op::Tick)).await;
            barrier = matches!(tick, Ok(Ok(_))).then(|| leader.state.view().applied_index());
            sleep_us(5_000).await;
            continue;
        }
        let membership = leader.raft.metrics().borrow_watched().membership_config.clone();
        let ids: Vec<u64> = membership.membership().nodes().map(|(id, _)| *id).collect();
        let nodes: Vec<Node> = ids.iter().filter_map(|id| sim.node(*id)).collect();
        let applied: Vec<_> = nodes.iter().map(|node| node.state.view().applied.map(|id| id.index)).collect();
        let in_service = nodes.iter().all(|node| node.disk.outage().is_none()) && !tables_differ(sim, &nodes);
        if in_service
            && nodes.len() == ids.len()
            && applied.iter().all(|index| *index == applied[0] && *index >= barrier)
        {
            sim.trace(|| format!("converged at {:?}: {ids:?}", applied[0]));
            return nodes;
        }
        let outages: Vec<_> = nodes.iter().filter_map(|node| Some((node.id, node.disk.outage()?))).collect();
        state = format!("members {ids:?}, indexes {applied:?}, outages {outages:?}");
        sleep_us(20_000).await;
    }
    Vec::new()
}

/// Whether a corrupt row has not been repaired yet.
fn tables_differ(sim: &Simulation, nodes: &[Node]) -> bool {
    sim.plan.damage == Some(Damage::Row) && nodes.windows(2).any(|two| two[0].state.dump() != two[1].state.dump())
}

/// Checks the invariants that can be checked only at the end.
fn check_invariants(sim: &Simulation, members: &[Node]) {
    let acks = sim.history(|history| history.acks.clone());
    sim.check(revisions_are_unique::check_acks(&acks));
    for node in members {
        sim.observe(node.id);
        sim.check(acknowledged_commits_stay::check(node.id, &node.state, &acks));
        sim.check(revisions_are_unique::check_node(node.id, &node.state));
        sim.check(keys_are_idempotent::check_node(node.id, &node.state));
        if sim.plan.objects {
            sim.check(acknowledged_commits_stay::check_objects(node.id, &node.state, &acks));
            sim.check(objects_are_complete::check(node.id, &node.state));
        }
        sim.check(replicas_are_equal::check_tables((members[0].id, &members[0].state), (node.id, &node.state)));
    }
    let rejected = sim.history(|history| history.rejected.clone());
    sim.check(sim.oracle(|oracle| rejected_commits_never_happen::check(&rejected, oracle.revisions())));
    let pushes = sim.history(|history| history.pushes.clone());
    for push in &pushes {
        sim.check(sim.oracle(|oracle| push_results_match_log::check(push, oracle.entries())));
    }
    add_unacknowledged_writes(sim);
    sim.check(sim.history(|history| reads_are_linearizable::check(history)));
}

/// Adds the unacknowledged writes that are in the log to the history of heads, as writes that may take effect
/// at any time after their request; the revisions of the first state, too.
fn add_unacknowledged_writes(sim: &Simulation) {
    let acked: std::collections::BTreeSet<_> =
        sim.history(|history| history.acks.iter().map(|ack| (ack.repo.clone(), ack.head.revision)).collect());
    let rest: Vec<_> = sim.oracle(|oracle| {
        oracle.revisions().filter(|r| !acked.contains(&(r.repo.clone(), r.head.revision))).cloned().collect()
    });
    sim.history(|history| {
        for revision in rest {
            let invoked = history.unknown.get(&revision.message).map_or(0, |at| at.as_nanos() as u64);
            let op = linear::Op::maybe(revision.head.revision, revision.head.commit, invoked);
            history.heads.push((revision.repo, op));
        }
    });
}
