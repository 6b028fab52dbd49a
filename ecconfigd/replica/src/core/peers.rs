//! What this node answers to the other members: Raft's messages, read-indexes, snapshots.
//!
//! Calls are accepted from members of the group, identified by the name in their certificate and their Raft
//! id. A node that has not heard from a leader for a while may itself be the one that missed changes of the
//! membership, because it was away or has just joined. So it also accepts Raft's messages from any server
//! with a certificate of the cluster's CA; terms and logs decide then, as in Raft.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::{NodeRole, Peer};
use ec_wire::MemberState;
use ec_wire::clock::lead_ms;
use ec_wire::error::{Chain, root_cause};
use ec_wire::released_texts::ServerTrouble;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::storage::Snapshot;
use serde::{Deserialize, Serialize};

use super::connectivity::LeaderContact;
use super::forward::RETRY_INTERVAL;
use super::health::Component;
use super::{Core, Inner, ca_key, catchup, health};
use crate::commit::Proposer;
use crate::continuity::Guard;
use crate::entry::SnapshotFile;
use crate::error::{Error, Result};
use crate::peer::{BulkStream, Caller, Client, Method, PeerError, Refusal, RefusalCode, Service, Target};
use crate::raft::election::{Election, Pulse};
pub(crate) use crate::raft::network::target;
use crate::raft::{RaftNode, wire};
use crate::state::{Raft, State};
use crate::timing::{Measurements, Timing};

/// Without contact for this long, this node's view of the membership may be outdated.
const OUTDATED_AFTER: Duration = Duration::from_secs(2);
/// How often the sender of a snapshot gets a sign of life while the snapshot is installed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a follower waits for the leader's read-index, and then for its own log to reach it.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const APPLIED_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers the other members.
pub(crate) struct PeerService {
    pub(crate) raft: Raft,
    pub(crate) raft_id: u64,
    pub(crate) state: Arc<State>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) data: PathBuf,
    /// The core, for everything beyond Raft's messages. Unset while the core starts, dangling after it
    /// stopped.
    pub(crate) core: std::sync::OnceLock<Weak<Inner>>,
    /// Why this node refuses writes, while its disk is full.
    disk_full: tokio::sync::watch::Receiver<Option<String>>,
    leader_contact: Arc<LeaderContact>,
    election: Arc<Election>,
    /// Held while the objects of a snapshot are fetched and it is installed.
    installing: tokio::sync::Mutex<()>,
}

/// The response to [`Method::STATUS`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    measured: Option<Measurements>,
    /// The wall clock. Unlike a checkup, a status needs no new connection, which a wrong clock prevents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wall_ms: Option<u64>,
    /// Why the node does not do everything that a member does, if so.
    #[serde(rename = "trouble", default, skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    #[serde(rename = "said", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) addresses: Addresses,
}

/// Addresses by Raft id. A node only passes on addresses that members have announced themselves, so that an
/// outdated one does not circulate forever.
pub(crate) type Addresses = BTreeMap<u64, String>;

/// The request of [`Method::STATUS`]. Builds that do not exchange addresses send an empty body.
#[derive(Debug, Default, Serialize, Deserialize)]
struct StatusRequest {
    #[serde(rename = "said", default, skip_serializing_if = "BTreeMap::is_empty")]
    addresses: Addresses,
}

/// What a member says about itself.
#[derive(Debug)]
pub struct MemberAnswer {
    pub state: MemberState,
    pub measured: Option<Measurements>,
    /// How far its wall clock is ahead of this server's. `None` without an answer.
    pub clock_lead_ms: Option<i64>,
}

impl Core {
    /// The state of every member: this node knows its own and asks the others, concurrently.
    pub async fn member_states(&self) -> Vec<MemberState> {
        self.measured_member_states().await.into_iter().map(|answer| answer.state).collect()
    }

    /// The same with what each has measured.
    pub async fn measured_member_states(&self) -> Vec<MemberAnswer> {
        let metrics = self.inner.proposer.raft.metrics().borrow_watched().clone();
        let members = metrics.membership_config.membership();
        let leader = self.inner.proposer.election.leader(&metrics);
        let states = members.nodes().map(|(id, node)| async {
            let (id, node) = (*id, node.clone());
            let asked_ms = self.now().time_ms;
            let answer = match &self.inner.client {
                _ if id == self.inner.raft_id => Status {
                    measured: Some(self.timing().measurements()),
                    wall_ms: Some(asked_ms),
                    problem: self.readiness().problem(),
                    ..Status::default()
                },
                Some(client) => match status(client, &target(id, &node), Addresses::new(), STATUS_TIMEOUT).await {
                    Ok(status) => status,
                    Err(error) => Status { problem: Some(ServerTrouble::Silent.text(error)), ..Status::default() },
                },
                None => Status::default(),
            };
            MemberAnswer {
                state: MemberState { node: node.name, leads: leader == Some(id), trouble: answer.problem },
                measured: answer.measured,
                clock_lead_ms: answer.wall_ms.map(|wall_ms| lead_ms(wall_ms, asked_ms..=self.now().time_ms)),
            }
        });
        futures::future::join_all(states).await
    }
}

/// Asks a member for its status, and exchanges addresses.
pub(crate) async fn status(
    client: &Client,
    target: &Target,
    addresses: Addresses,
    timeout: Duration,
) -> Result<Status, PeerError> {
    let body = serde_json::to_vec(&StatusRequest { addresses }).map(Bytes::from).unwrap_or_default();
    let answer = client.call(target, Method::STATUS, body, timeout).await?;
    serde_json::from_slice(&answer)
        .map_err(|error| PeerError::Lost { peer: target.node.clone(), why: error.to_string() })
}

/// Waits until this node has applied everything that was committed when the call began (Raft's ReadIndex). A
/// follower asks the leader for the index.
pub(crate) async fn linearize(proposer: &Proposer, raft_id: u64, client: Option<&Client>) -> Result<()> {
    let unavailable = |why: String| Error::Unavailable(why);
    let leader = proposer.raft.metrics().borrow_watched().current_leader;
    let leader = leader.ok_or_else(|| unavailable("there is no leader at the moment".into()))?;
    if leader == raft_id {
        if is_alone_and_idle(proposer) {
            return Ok(());
        }
        return confirmed(proposer, APPLIED_TIMEOUT).await;
    }
    let node = proposer.raft.metrics().borrow_watched().membership_config.membership().get_node(&leader).cloned();
    let (Some(node), Some(client)) = (node, client) else {
        return Err(unavailable("this node does not know the leader's address".into()));
    };
    let timeout = proposer.timing().stretch(READ_INDEX_TIMEOUT);
    let answer = client.call(&target(leader, &node), Method::READ_INDEX, Bytes::new(), timeout).await;
    let read = wire::decode_log_id(answer.map_err(|error| unavailable(error.to_string()))?).map_err(Error::internal)?;
    wait_applied(proposer, read.index, APPLIED_TIMEOUT).await
}

/// True if a leader is the only member, and has applied its whole log: there is no one to ask and nothing to wait for.
fn is_alone_and_idle(proposer: &Proposer) -> bool {
    let metrics = proposer.raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.running_state.is_ok()
        && metrics.membership_config.nodes().count() == 1
        && metrics.last_log_index.is_some_and(|last| last <= proposer.state.view().applied_index())
}

/// The leader's own ReadIndex: returns once a quorum has confirmed its leadership and everything committed
/// before is applied here. The timeout is for a leader that is deposed meanwhile, which would wait forever.
pub(crate) async fn confirmed(proposer: &Proposer, timeout: Duration) -> Result<()> {
    let confirmed = while_able(&proposer.election, proposer.raft.ensure_linearizable(ReadPolicy::ReadIndex).boxed());
    match proposer.timing().within(timeout, confirmed).await {
        Ok(done) => done.map(drop).map_err(Error::Unavailable),
        Err(_) => Err(Error::Unavailable("no quorum of the servers has answered".into())),
    }
}

/// Waits for a leader's confirmation by a quorum, unless the leader turns out to be unable to work.
async fn while_able<T, E: ToString>(election: &Election, mut work: BoxFuture<'_, Result<T, E>>) -> Result<T, String> {
    loop {
        election.obstacle().map_or(Ok(()), Err)?;
        if let Ok(done) = tokio::time::timeout(RETRY_INTERVAL, &mut work).await {
            return done.map_err(|error| error.to_string());
        }
    }
}

/// Waits until this entry is applied and visible to readers on this node.
pub(crate) async fn wait_applied(proposer: &Proposer, index: u64, timeout: Duration) -> Result<()> {
    let mut progress = proposer.state.hub().progress();
    let reached = async {
        while proposer.state.view().applied_index() < index {
            if progress.changed().await.is_err() {
                return Err(super::stopping());
            }
        }
        Ok(())
    };
    let timed_out = |_| Error::Unavailable(format!("this node has not applied entry {index} yet"));
    proposer.timing().within(timeout, reached).await.map_err(timed_out)?
}

fn raft_stopped(error: impl std::fmt::Display) -> Refusal {
    Refusal::failed(format!("this node's Raft has stopped: {error}"))
}

fn not_running() -> Refusal {
    Refusal::new(RefusalCode::Unavailable, "this node is starting or stopping")
}

fn unknown_method(method: Method) -> Refusal {
    Refusal::new(RefusalCode::UnknownMethod, format!("this build does not know {method}"))
}

impl PeerService {
    pub(crate) fn new(
        Proposer { raft, state, election }: Proposer,
        raft_id: u64,
        guard: Arc<Guard>,
        data: PathBuf,
        disk_full: tokio::sync::watch::Receiver<Option<String>>,
        leader_contact: Arc<LeaderContact>,
    ) -> Arc<Self> {
        let core = std::sync::OnceLock::new();
        Arc::new(Self {
            raft,
            raft_id,
            state,
            guard,
            data,
            core,
            disk_full,
            leader_contact,
            election,
            installing: Default::default(),
        })
    }

    fn core(&self) -> Result<Core, Refusal> {
        let inner = self.core.get().and_then(Weak::upgrade);
        inner.map(|inner| Core { inner }).ok_or_else(not_running)
    }

    /// Whether this node's state is about to be replaced by a snapshot, which has to be newer than its log.
    fn is_replacing_state(&self) -> bool {
        self.core().is_ok_and(|core| core.health().is_out_for(Component::State))
    }

    /// Refuses what a node with a wrong or damaged state must not do.
    fn ensure_in_service(&self) -> Result<(), Refusal> {
        self.core()?.out_of_service().map_or(Ok(()), |why| Err(Refusal::new(RefusalCode::Unavailable, why)))
    }

    /// Whether this node may have missed changes of the membership.
    fn may_be_outdated(&self) -> bool {
        !self.raft.is_leader()
            && (!self.leader_contact.is_established() || self.leader_contact.elapsed() > OUTDATED_AFTER)
    }

    fn is_member(&self, raft_id: u64, node: &str) -> bool {
        let named = |found: Option<&RaftNode>| found.is_some_and(|found| found.name == node);
        // In Raft a configuration counts as soon as it is in the log, so openraft's is ahead of the applied
        // one.
        named(self.raft.metrics().borrow_watched().membership_config.membership().get_node(&raft_id))
            || named(self.state.view().membership.membership().get_node(&raft_id))
    }

    async fn append(self: Arc<Self>, caller: u64, body: Bytes, from_member: bool) -> Result<Bytes, Refusal> {
        let request = wire::decode_append(body).map_err(Refusal::bad)?;
        self.guard.admit_append(caller, &request)?;
        if from_member {
            self.leader_contact.record();
        }
        self.election.hear(&request.vote);
        // Heartbeats are accepted in any case: a read-only node keeps following the leader.
        if let Some(why) = self.disk_full.borrow().clone().filter(|_| !request.entries.is_empty()) {
            return Err(Refusal::new(RefusalCode::Unavailable, why));
        }
        if !request.entries.is_empty() && self.is_replacing_state() {
            return Err(Refusal::new(RefusalCode::Unavailable, "this node's state is being replaced"));
        }
        let last = request.last_log_id();
        let result = self.raft.append_entries(request).await.map_err(raft_stopped)?;
        Ok(wire::encode_append_response(&wire::AppendResponse::new(result, last)))
    }

    /// Answers [`Method::STATUS`].
    fn status(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let core = self.core()?;
        let measured = Some(core.timing().measurements());
        let wall_ms = Some(core.now().time_ms);
        let mut status = Status { measured, wall_ms, problem: core.readiness().problem(), addresses: Addresses::new() };
        if let Some(client) = &core.inner.client {
            status.addresses = client.announced_addresses();
            client.add_relayed_addresses(serde_json::from_slice::<StatusRequest>(body).unwrap_or_default().addresses);
        }
        serde_json::to_vec(&status).map(Bytes::from).map_err(Refusal::failed)
    }

    async fn vote(self: Arc<Self>, caller: u64, body: Bytes, pre_vote: bool) -> Result<Bytes, Refusal> {
        let request = wire::decode_vote_request(body).map_err(Refusal::bad)?;
        self.guard.admit_vote(caller, &request)?;
        self.ensure_raft_runs()?;
        let admitted =
            if pre_vote { Err(self.election.answer_pre_vote(&request)) } else { self.election.admit_vote(request) };
        let response = match admitted {
            Ok(request) => self.raft.vote(request).await.map_err(raft_stopped)?,
            Err(response) => response,
        };
        Ok(wire::encode_vote_response(&response))
    }

    /// Answers [`Method::PULSE`].
    fn pulse(&self, caller: &Caller, body: &[u8]) -> Result<Bytes, Refusal> {
        let pulse: Pulse = postcard::from_bytes(body).map_err(|error| Refusal::bad(root_cause(&error)))?;
        self.ensure_raft_runs()?;
        if let Some(applied) = pulse.leads_at.filter(|_| self.is_member(caller.raft_id, &caller.peer.node)) {
            self.leader_contact.record();
            self.core()?.inner.keeping_up.mark(applied, self.election.timing.now());
        }
        postcard::to_vec(&self.election.answer_pulse(caller.raft_id, pulse)).map(Bytes::from).map_err(Refusal::failed)
    }

    fn ensure_raft_runs(&self) -> Result<(), Refusal> {
        self.raft.metrics().borrow_watched().running_state.clone().map_err(raft_stopped)
    }

    async fn transfer_leader(self: Arc<Self>, body: Bytes) -> Result<Bytes, Refusal> {
        let request = wire::decode_transfer(body).map_err(Refusal::bad)?;
        self.election.resign(request.from_leader());
        // A node that could not do a leader's work does not become one.
        if *request.to_node_id() == self.raft_id {
            if let Some(why) = self.disk_full.borrow().clone() {
                return Err(Refusal::new(RefusalCode::Unavailable, why));
            }
            self.ensure_in_service()?;
        }
        let response = self.raft.handle_transfer_leader(request).await.map_err(raft_stopped)?;
        serde_json::to_vec(&response).map(Bytes::from).map_err(Refusal::failed)
    }

    /// Answers [`Method::READ_INDEX`]. Fails unless a quorum confirms that this node is the leader.
    async fn read_index(self: Arc<Self>) -> Result<Bytes, Refusal> {
        let found = while_able(&self.election, self.raft.get_read_log_id(ReadPolicy::ReadIndex).boxed()).await;
        let (read, _) = found.map_err(|error| Refusal::new(RefusalCode::Unavailable, error))?;
        Ok(wire::encode_log_id(read.log_id()))
    }

    /// Receives a snapshot, fetches the objects of its refs, and installs it, in this order: an installed
    /// snapshot has all its objects.
    async fn install_snapshot(
        self: Arc<Self>,
        caller: u64,
        head: Bytes,
        stream: &mut BulkStream,
    ) -> Result<(), Refusal> {
        let (vote, meta) = wire::decode_snapshot_head(head).map_err(Refusal::bad)?;
        let receive = catchup::receive_file(&self.data, stream);
        let received = self.unless_disk_full(async { receive.await.map_err(|error| Refusal::failed(Chain(&error))) });
        let received = received.await?;
        let install = async {
            let file = received.try_clone().map_err(Refusal::failed)?;
            let (client, from) = self.sources(caller, meta.last_membership.membership())?;
            let fetch = catchup::fetch_for_snapshot(&self.state, &client, &from, file);
            self.unless_disk_full(async { fetch.await.map_err(|error| Refusal::failed(Chain(&error))) }).await?;
            let snapshot = Snapshot { meta, snapshot: SnapshotFile { file: received } };
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(raft_stopped)
        };
        let _turn = with_keepalive(stream, self.installing.lock().map(Ok)).await?;
        let mut install = std::pin::pin!(install);
        let response = match with_keepalive(stream, install.as_mut().map(Ok)).await {
            Ok(installed) => installed?,
            // The work outlasts a broken connection, and the leader's next attempt finds it done.
            Err(_) => return install.await.map(drop),
        };
        stream.send(wire::encode_vote(&response.vote)).await.map_err(Refusal::failed)?;
        stream.finish().await.map_err(Refusal::failed)
    }

    /// Aborts work that fills the disk when the free space falls below the reserve, which is kept for the
    /// log.
    async fn unless_disk_full<T>(&self, work: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        let mut disk_full = self.disk_full.clone();
        tokio::select! {
            biased;
            Ok(why) = disk_full.wait_for(Option::is_some) => {
                Err(Refusal::new(RefusalCode::Unavailable, why.clone().unwrap_or_default()))
            }
            done = work => done,
        }
    }

    /// The members to fetch objects from, the leader last: it has the most to do.
    fn sources(
        &self,
        leader: u64,
        members: &openraft::Membership<u64, RaftNode>,
    ) -> Result<(Client, Vec<Target>), Refusal> {
        let client = self.core()?.inner.client.clone().ok_or_else(not_running)?;
        let others = members.nodes().filter(|(id, _)| **id != self.raft_id);
        let (last, mut first): (Vec<_>, Vec<_>) = others.partition(|(id, _)| **id == leader);
        first.extend(last);
        Ok((client, first.into_iter().map(|(id, node)| target(*id, node)).collect()))
    }

    /// Answers [`Method::OBJECTS`].
    async fn objects(self: Arc<Self>, head: Bytes, stream: &mut BulkStream) -> Result<(), Refusal> {
        // A wrong state may name wrong refs. With damaged objects only, the service checks that it has what
        // is wanted.
        if self.is_replacing_state() {
            self.ensure_in_service()?;
        }
        let rate = self.core()?.inner.options.limits.catch_up_bytes_per_s.get();
        catchup::serve_objects(&self.state, head, stream, rate).await
    }
}

/// Does the work and sends a byte per second meanwhile, so that the caller does not time out. Fails when the
/// caller has disconnected.
async fn with_keepalive<T>(
    stream: &mut BulkStream,
    work: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_) => {
                stream.send(Bytes::from_static(b".")).await.map_err(Refusal::failed)?;
                stream.flush().await.map_err(Refusal::failed)?;
            }
        }
    }
}

impl Service for PeerService {
    fn raft_id(&self) -> u64 {
        self.raft_id
    }

    /// Not a member that has missed that another machine took over this node's name and address: it would
    /// believe that it was removed itself.
    fn is_former(&self, raft_id: u64, peer: &Peer) -> bool {
        (self.state.view().epoch() > 0 || self.is_superseded(raft_id, peer)) && !self.is_member(raft_id, &peer.node)
    }

    fn believes(&self, peer: &Peer) -> bool {
        self.state.view().believes_issuer(peer)
    }

    /// A server that has just renewed its certificate completes the calls that it has begun with the former key.
    fn still_believes(&self, peer: &Peer) -> bool {
        let view = self.state.view();
        view.believes_issuer(peer) || (view.is_ca_ending(&peer.issuer.0) && view.key_record(peer).is_some())
    }

    fn admit(&self, caller: &Caller, method: Option<Method>) -> Result<(), Refusal> {
        if let Some(decided) = self.admit_by_history(caller, method) {
            return decided;
        }
        let node = &caller.peer.node;
        let server = caller.peer.role != NodeRole::Client;
        if caller.is_former && !(server && method.is_none()) {
            let message = format!("node {node} is not a member: the cluster was restored from a backup without it");
            return Err(Refusal::new(RefusalCode::NotMember, message));
        }
        // The hello (no method) is open to every server of the CA: its calls are refused with a reason then,
        // which a removed node needs to know. It may also still ask about the CA's key, to delete its own
        // copy.
        if server && (self.is_member(caller.raft_id, node) || matches!(method, None | Some(Method::CA_KEY))) {
            return Ok(());
        }
        let of_raft = method.is_none_or(|method| {
            matches!(
                method,
                Method::APPEND
                    | Method::VOTE
                    | Method::PRE_VOTE
                    | Method::SNAPSHOT
                    | Method::TRANSFER_LEADER
                    | Method::CONTINUITY
            )
        });
        if server && (of_raft || method == Some(Method::PULSE)) && self.may_be_outdated() {
            return Ok(());
        }
        let message = format!("node {node} is not member {} of this cluster", caller.raft_id);
        Err(Refusal::new(RefusalCode::NotMember, message))
    }

    fn timing(&self) -> &Arc<Timing> {
        &self.election.timing
    }

    fn call(
        self: Arc<Self>,
        caller: Arc<Caller>,
        method: Method,
        body: Bytes,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        match method {
            Method::APPEND => {
                let from_member = self.is_member(caller.raft_id, &caller.peer.node);
                self.append(caller.raft_id, body, from_member).boxed()
            }
            Method::PULSE => futures::future::ready(self.pulse(&caller, &body)).boxed(),
            Method::VOTE => self.vote(caller.raft_id, body, false).boxed(),
            Method::PRE_VOTE => self.vote(caller.raft_id, body, true).boxed(),
            Method::TRANSFER_LEADER => self.transfer_leader(body).boxed(),
            Method::READ_INDEX => self.read_index().boxed(),
            Method::HASHES => async move { self.core()?.self_check().serve_hashes(&body) }.boxed(),
            Method::FORWARD => async move { self.core()?.serve_forwarded(body).await }.boxed(),
            Method::STATUS => futures::future::ready(self.status(&body)).boxed(),
            Method::CONTINUITY => async move { self.core()?.continuity().serve(&caller, &body).await }.boxed(),
            Method::SETTINGS => async move { self.core()?.backups().serve_settings(caller.raft_id).await }.boxed(),
            Method::CONTACTS => async move { self.core()?.agents().serve_contacts() }.boxed(),
            Method::RETRY_TARGET => async move { self.core()?.agents().serve_retry_target(&body) }.boxed(),
            Method::LOGIN_CODE => async move { self.core()?.login_codes().serve(&body) }.boxed(),
            Method::COMMANDS => async move { self.core()?.commands().serve(&body).await }.boxed(),
            Method::AUDIT_PART => async move { self.core()?.audit().serve_part(&body).await }.boxed(),
            Method::CERTIFY => async move { self.core()?.serve_certify(&caller, body).await }.boxed(),
            Method::CA_KEY => {
                let caller = self.is_member(caller.raft_id, &caller.peer.node).then_some(caller.raft_id);
                let voters = self.raft.voter_ids().collect();
                async move { ca_key::serve(&self.data, &body, caller, &voters).await }.boxed()
            }
            other => futures::future::ready(Err(unknown_method(other))).boxed(),
        }
    }

    fn bulk<'a>(
        self: Arc<Self>,
        caller: Arc<Caller>,
        method: Method,
        head: Bytes,
        stream: &'a mut BulkStream,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        match method {
            Method::SNAPSHOT => self.install_snapshot(caller.raft_id, head, stream).boxed(),
            Method::OBJECTS => self.objects(head, stream).boxed(),
            Method::EXAMINE => async move { self.core()?.self_check().serve_examination(head, stream).await }.boxed(),
            Method::FRESH_SNAPSHOT => {
                async move { health::state_transfer::serve(&self.core()?, head, stream).await }.boxed()
            }
            Method::FORWARD_PUSH => async move { self.core()?.serve_forwarded_stream(stream).await }.boxed(),
            other => futures::future::ready(Err(unknown_method(other))).boxed(),
        }
    }
}
