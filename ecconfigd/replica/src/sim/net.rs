//! The network between nodes: delays, losses, duplicates and partitions, per link and direction.
//!
//! A call consists of a request and a response, which are delayed and lost independently. Duplicates arrive
//! with their own delay, so requests are reordered; a request that is in flight when its target restarts
//! reaches the new incarnation. The network does not interpret messages, except for snapshots, whose files
//! and objects it copies.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use ec_wire::sync::locked;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, AsyncRuntime as _, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, Snapshot};
use tokio::sync::oneshot;

use super::executor;
use super::health::Packs;
use super::mutants::{self, Mutant};
use super::rng::Rng;
use super::runtime::{Scheduler, Scope, SimConfig, now, sleep_us};
use crate::commit::{CommitQueue, Proposer};
use crate::core::health::Component;
use crate::entry::SnapshotFile;
use crate::raft::election::{Election, Pulse};
use crate::raft::pacemaker::Calls;
use crate::raft::shortcut::Shortcut;
use crate::raft::{RaftNode, SnapshotMeta, Vote, weight};
use crate::state::{Raft, State};

/// A lost message stands for a broken connection, which the caller notices after this time.
const LOSS_NOTICED: Duration = Duration::from_millis(100);
/// For the calls whose timeout openraft does not give.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest wait of a message behind a transfer.
const QUEUE: Duration = Duration::from_millis(300);

/// A slow line between two nodes, in each direction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Line {
    pub(super) delay_us: u64,
    pub(super) bits_per_s: u64,
}

/// A node as the receiver of calls.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) raft: Raft<SimConfig>,
    pub(super) state: Arc<State>,
    pub(super) scope: Arc<Scope>,
    pub(super) guard: Arc<crate::continuity::Guard>,
    pub(super) disk: Arc<super::disk::Disk>,
    pub(super) proposer: Proposer<SimConfig>,
    pub(super) queue: CommitQueue,
}

/// The present quality of the network.
#[derive(Debug, Clone)]
pub(super) struct NetworkConditions {
    pub(super) loss_permille: u64,
    pub(super) duplicate_permille: u64,
    pub(super) delay_us: (u64, u64),
}

/// The network. Clones share it.
#[derive(Clone)]
pub(super) struct Network {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    rng: Rng,
    peers: BTreeMap<u64, Peer>,
    /// Directed links that deliver nothing.
    blocked: BTreeSet<(u64, u64)>,
    conditions: NetworkConditions,
    /// Each with the time until which a transfer occupies it.
    lines: BTreeMap<(u64, u64), (Line, Duration)>,
    messages: u64,
    digest: u64,
}

/// Why a call has no response.
pub(super) enum CallError {
    Refused,
    Timeout(Duration),
}

impl Network {
    pub(super) fn new(rng: Rng, conditions: NetworkConditions) -> Network {
        let inner = Inner {
            rng,
            peers: BTreeMap::new(),
            blocked: BTreeSet::new(),
            conditions,
            lines: BTreeMap::new(),
            messages: 0,
            digest: 0,
        };
        Network { inner: Arc::new(Mutex::new(inner)) }
    }

    pub(super) fn join(&self, id: u64, peer: Peer) {
        locked(&self.inner).peers.insert(id, peer);
    }

    pub(super) fn leave(&self, id: u64) {
        let removed = locked(&self.inner).peers.remove(&id);
        drop(removed);
    }

    pub(super) fn set_conditions(&self, conditions: NetworkConditions) {
        locked(&self.inner).conditions = conditions;
    }

    pub(super) fn set_line(&self, one: u64, other: u64, line: Line) {
        locked(&self.inner).lines.extend([(one, other), (other, one)].map(|link| (link, (line, Duration::ZERO))));
    }

    pub(super) fn clear_lines(&self) {
        locked(&self.inner).lines.clear();
    }

    /// Takes the time that the line needs for these bytes. As in the product, both ends see a long transfer move.
    async fn transfer(&self, (from, to): (u64, u64), bytes: usize) {
        const STEP: Duration = Duration::from_millis(100);
        let occupy = |(line, until): &mut (Line, Duration)| {
            *until = now().max(*until) + Duration::from_micros(bytes as u64 * 8_000_000 / line.bits_per_s);
            *until
        };
        let until = locked(&self.inner).lines.get_mut(&(from, to)).filter(|_| bytes > 0).map(occupy);
        let Some(until) = until else { return };
        while now() + STEP < until {
            executor::sleep(STEP).await;
            for (end, other) in [(from, to), (to, from)] {
                if let Some(peer) = self.peer(end) {
                    peer.proposer.timing().record_progress(other);
                }
            }
        }
        executor::sleep(until.saturating_sub(now())).await;
    }

    /// Blocks exactly these links.
    pub(super) fn block_links(&self, links: BTreeSet<(u64, u64)>) {
        locked(&self.inner).blocked = links;
    }

    /// The number of messages, and a digest of their times and deliveries.
    pub(super) fn digest(&self) -> (u64, u64) {
        let inner = locked(&self.inner);
        (inner.messages, inner.digest)
    }

    /// The delay of a message between these two nodes; `None` if it is lost.
    fn delivery_delay_us(&self, from: u64, to: u64) -> Option<u64> {
        let mut inner = locked(&self.inner);
        inner.messages += 1;
        let (low, high) = inner.conditions.delay_us;
        let lost_permille = inner.conditions.loss_permille;
        let mut us = inner.rng.between(low, high);
        // One message in fifty takes ten times as long.
        if inner.rng.chance(20) {
            us *= 10;
        }
        if let Some((line, until)) = inner.lines.get(&(from, to)) {
            us += line.delay_us + until.saturating_sub(now()).min(QUEUE).as_micros() as u64;
        }
        let lost = inner.rng.chance(lost_permille) || inner.blocked.contains(&(from, to));
        let event = now().as_nanos() as u64 ^ (from << 56) ^ (to << 48) ^ u64::from(lost);
        inner.digest = (inner.digest.rotate_left(5) ^ event).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (!lost).then_some(us)
    }

    /// The delay of a client's message.
    pub(super) fn client_delay_us(&self) -> u64 {
        let mut inner = locked(&self.inner);
        let (low, high) = inner.conditions.delay_us;
        inner.rng.between(low, high)
    }

    fn duplicated(&self) -> bool {
        let mut inner = locked(&self.inner);
        let permille = inner.conditions.duplicate_permille;
        inner.rng.chance(permille)
    }

    fn peer(&self, id: u64) -> Option<Peer> {
        locked(&self.inner).peers.get(&id).cloned()
    }

    /// Calls a node: `work` runs there, sometimes a second time.
    pub(super) async fn call<T, W>(&self, link: (u64, u64), ttl: Duration, work: W) -> Result<T, CallError>
    where
        T: Send + 'static,
        W: FnOnce(Peer) -> BoxFuture<'static, Option<T>> + Clone + Send + 'static,
    {
        let copies = if self.duplicated() { 2 } else { 1 };
        self.call_with(copies, link, ttl, work).await
    }

    /// Calls a node at most once, as over a connection.
    pub(super) async fn call_once<T, W>(&self, link: (u64, u64), ttl: Duration, work: W) -> Result<T, CallError>
    where
        T: Send + 'static,
        W: FnOnce(Peer) -> BoxFuture<'static, Option<T>> + Clone + Send + 'static,
    {
        self.call_with(1, link, ttl, work).await
    }

    async fn call_with<T, W>(
        &self,
        copies: usize,
        (from, to): (u64, u64),
        ttl: Duration,
        work: W,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        W: FnOnce(Peer) -> BoxFuture<'static, Option<T>> + Clone + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let answer = Arc::new(Mutex::new(Some(answer)));
        for _ in 0..copies {
            let Some(us) = self.delivery_delay_us(from, to) else { continue };
            let (net, work, answer) = (self.clone(), work.clone(), answer.clone());
            // Not spawned in the sender's scope: a message in flight arrives even if its sender crashes.
            drop(executor::spawn(async move {
                sleep_us(us).await;
                let Some(peer) = net.peer(to) else {
                    // The machine refuses the connection.
                    let sender = locked(&answer).take();
                    drop(sender.map(|sender| sender.send(Err(CallError::Refused))));
                    return;
                };
                let scope = peer.scope.clone();
                scope.spawn(async move {
                    let Some(done) = work(peer).await else { return };
                    let Some(us) = net.delivery_delay_us(to, from) else { return };
                    // The response is in flight, too, and arrives even if its sender crashes.
                    drop(executor::spawn(async move {
                        sleep_us(us).await;
                        let sender = locked(&answer).take();
                        drop(sender.map(|sender| sender.send(Ok(done))));
                    }));
                });
            }));
        }
        drop(answer);
        match Scheduler::timeout(ttl, answered).await {
            Ok(Ok(done)) => done,
            // All copies are lost.
            Ok(Err(_)) => {
                Scheduler::sleep(LOSS_NOTICED).await;
                Err(CallError::Timeout(ttl))
            }
            Err(_) => Err(CallError::Timeout(ttl)),
        }
    }
}

/// Creates the links from one node to others.
#[derive(Clone)]
pub(super) struct LinkFactory {
    pub(super) net: Network,
    pub(super) from: u64,
    pub(super) election: Arc<Election>,
}

impl LinkFactory {
    /// A call that the other node's [`Election`] answers while its Raft runs.
    fn ask<T: Send + 'static>(
        &self,
        to: u64,
        answer: impl FnOnce(&Peer) -> Option<T> + Clone + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (net, link) = (self.net.clone(), (self.from, to));
        let work = move |peer: Peer| -> BoxFuture<'static, Option<T>> {
            let runs = peer.raft.metrics().borrow_watched().running_state.is_ok();
            Box::pin(std::future::ready(runs.then(|| answer(&peer)).flatten()))
        };
        Box::pin(async move { net.call_once(link, CALL_TIMEOUT, work).await.ok() })
    }
}

impl Calls<SimConfig> for LinkFactory {
    fn pulse(&self, to: u64, _: &RaftNode, pulse: Pulse) -> BoxFuture<'static, Option<Pulse>> {
        let from = self.from;
        self.ask(to, move |peer| Some(peer.proposer.election.answer_pulse(from, pulse)))
    }

    fn pre_vote(
        &self,
        to: u64,
        _: &RaftNode,
        request: VoteRequest<SimConfig>,
    ) -> BoxFuture<'static, Option<VoteResponse<SimConfig>>> {
        self.ask(to, move |peer| {
            peer.guard.admit_vote(request.vote.leader_id.node_id, &request).ok()?;
            Some(peer.proposer.election.answer_pre_vote(&request))
        })
    }
}

impl RaftNetworkFactory<SimConfig> for LinkFactory {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &RaftNode) -> Link {
        let (election, shortcut) = (self.election.clone(), Shortcut::new(&self.election));
        Link { net: self.net.clone(), from: self.from, to: target, election, shortcut }
    }
}

/// A link from one node to another.
pub(super) struct Link {
    net: Network,
    from: u64,
    to: u64,
    election: Arc<Election>,
    shortcut: Shortcut,
}

impl Link {
    fn error(&self, action: RPCTypes, error: CallError) -> RPCError<SimConfig> {
        match error {
            CallError::Refused => Unreachable::new(&AnyError::error("connection refused")).into(),
            CallError::Timeout(timeout) => Timeout { action, id: self.from, target: self.to, timeout }.into(),
        }
    }

    async fn append(
        &mut self,
        rpc: AppendEntriesRequest<SimConfig>,
    ) -> Result<AppendResult<SimConfig>, RPCError<SimConfig>> {
        let last = rpc.last_log_id();
        let bytes = rpc.entries.iter().map(weight).sum();
        self.net.transfer((self.from, self.to), bytes).await;
        let work = move |peer: Peer| -> BoxFuture<'static, _> {
            Box::pin(async move {
                peer.guard.admit_append(rpc.vote.leader_id.node_id, &rpc).ok()?;
                peer.proposer.election.hear(&rpc.vote);
                // As in the product: a node whose state is being replaced accepts no entries.
                if !rpc.entries.is_empty() && peer.disk.outage() == Some(Component::State) {
                    return None;
                }
                peer.raft.append_entries(rpc).await.ok()
            })
        };
        let done = self.net.call((self.from, self.to), CALL_TIMEOUT, work).await;
        match done {
            Err(_) if mutants::is_on(Mutant::AckBeforeQuorum) => Ok(Ok(last)),
            // As in the product, a conflict carries no hint.
            Ok(Err(AppendError::Conflict { log_id, .. })) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            done => done.map_err(|error| self.error(RPCTypes::AppendEntries, error)),
        }
    }
}

impl RaftNetworkV2<SimConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<SimConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<SimConfig>, RPCError<SimConfig>> {
        let rpc = self.shortcut.replace(&rpc).unwrap_or(rpc);
        let result = self.append(rpc).await?;
        self.shortcut.record(&result);
        Ok(result)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<SimConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<SimConfig>, RPCError<SimConfig>> {
        let work = move |peer: Peer| -> BoxFuture<'static, _> {
            Box::pin(async move {
                peer.guard.admit_vote(rpc.vote.leader_id.node_id, &rpc).ok()?;
                match peer.proposer.election.admit_vote(rpc) {
                    Ok(rpc) => peer.raft.vote(rpc).await.ok(),
                    Err(refusal) => Some(refusal),
                }
            })
        };
        let done = self.net.call((self.from, self.to), option.hard_ttl(), work).await;
        done.map_err(|error| self.error(RPCTypes::Vote, error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<SimConfig, SnapshotFile>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<SimConfig>, StreamingError<SimConfig>> {
        let bundle = Arc::new(SnapshotBundle::pack(snapshot, self.net.peer(self.from).as_ref()));
        let work = move |peer: Peer| -> BoxFuture<'static, _> { Box::pin(install_snapshot(peer, vote, bundle)) };
        let done = self.net.call((self.from, self.to), CALL_TIMEOUT, work).await;
        done.map_err(|error| match error {
            CallError::Refused => Unreachable::new(&AnyError::error("connection refused")).into(),
            CallError::Timeout(timeout) => {
                Timeout { action: RPCTypes::InstallSnapshot, id: self.from, target: self.to, timeout }.into()
            }
        })
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<SimConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<SimConfig>, RPCError<SimConfig>> {
        self.election.resign(req.from_leader());
        let work = move |peer: Peer| -> BoxFuture<'static, _> {
            peer.proposer.election.resign(req.from_leader());
            Box::pin(async move { peer.raft.handle_transfer_leader(req).await.ok() })
        };
        let done = self.net.call((self.from, self.to), option.hard_ttl(), work).await;
        done.map_err(|error| self.error(RPCTypes::TransferLeader, error))
    }
}

/// A snapshot as bytes, with the objects of its refs.
pub(super) struct SnapshotBundle {
    pub(super) meta: SnapshotMeta,
    snapshot_file: Vec<u8>,
    packs: Packs,
}

impl SnapshotBundle {
    pub(super) fn pack(
        mut snapshot: openraft::alias::SnapshotOf<SimConfig, SnapshotFile>,
        from: Option<&Peer>,
    ) -> SnapshotBundle {
        let mut snapshot_file = Vec::new();
        snapshot.snapshot.file.read_to_end(&mut snapshot_file).expect("the snapshot can be read");
        SnapshotBundle {
            meta: snapshot.meta,
            snapshot_file,
            packs: from.map(SnapshotBundle::packs).unwrap_or_default(),
        }
    }

    /// All packs of a node.
    pub(super) fn packs(from: &Peer) -> Packs {
        let mut packs = Vec::new();
        for (name, repo) in from.state.view().repos.iter() {
            repo.store.flush_memtable().expect("the simulated machine writes");
            for pack in repo.store.packs().expect("packs can be listed") {
                packs.push((name.clone(), std::fs::read(&pack.path).expect("a pack can be read")));
            }
        }
        packs
    }

    /// Installs and syncs packs. A snapshot's objects must be durable before it is installed.
    pub(super) fn install(packs: &Packs, peer: &Peer) -> anyhow::Result<()> {
        for (name, pack) in packs {
            let known = peer.state.view().repos.get(name).map(|repo| repo.store.clone());
            let store = known.unwrap_or_else(|| peer.state.open_store(name).expect("a store can be made"));
            store.install_pack(pack).context("a pack of another node")?;
            store.sync().expect("the simulated machine syncs");
            peer.disk.packs_synced(name);
        }
        Ok(())
    }

    /// Installs the objects and returns the snapshot.
    pub(super) fn unpack(&self, peer: &Peer) -> anyhow::Result<SnapshotFile> {
        SnapshotBundle::install(&self.packs, peer)?;
        let mut file = tempfile::tempfile_in(&peer.disk.dir).expect("a temporary file can be made");
        file.write_all(&self.snapshot_file).expect("the file can be written");
        std::io::Seek::rewind(&mut file).expect("a file can be rewound");
        Ok(SnapshotFile { file })
    }
}

async fn install_snapshot(peer: Peer, vote: Vote, bundle: Arc<SnapshotBundle>) -> Option<SnapshotResponse<SimConfig>> {
    peer.guard.admit(vote.leader_id.node_id).ok()?;
    let snapshot_file = bundle.unpack(&peer).ok()?;
    // As in the product, reading the snapshot for its objects detects corruption before openraft sees it.
    let file = snapshot_file.file.try_clone().ok()?;
    State::objects_needed_by(&file).ok()?;
    let snapshot = Snapshot { meta: bundle.meta.clone(), snapshot: snapshot_file };
    peer.raft.install_full_snapshot(vote, snapshot).await.ok()
}
