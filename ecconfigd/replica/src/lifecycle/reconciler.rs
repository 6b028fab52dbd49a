//! The leader's reconciler: changes the configuration of the Raft group, one step at a time, until it matches
//! the members' records.
//!
//! Joining, promoting, demoting, replacing and removing only write records. So each of them is complete once
//! it is committed, is idempotent, and survives the crash of the client and of the leader: the next leader's
//! reconciler continues from the configuration that it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::error::Chain;
use openraft::ChangeMembers;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::actor::Actor;
use crate::commit::{Propose as _, Proposer};
use crate::core::ca_key::{self, CaKeyError, KeyHolder};
use crate::core::connectivity::Metrics;
use crate::core::options::CoreOptions;
use crate::core::{Core, peers};
use crate::entry::{MemberRecord, Op};
use crate::error::Error;
use crate::peer::{self, PeerError, Refusal, RefusalCode};
use crate::raft::{RaftNode, RaftTypes};
use crate::state::View;

/// How often the configuration is compared with the records.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often an isolated node, or one that knows a newer address of a member, calls all members; also the
/// timeout of these calls.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// A step that hangs, because the group lost its quorum, times out and is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a leader waits until it has applied what earlier leaders committed. A deposed one would wait
/// forever.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits for the step that it has begun.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A learner that lacks fewer entries than this has caught up: the rest takes milliseconds.
const MAX_LAG: u64 = 200;
/// A member that answered the leader within this time counts as alive.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a step was not taken. It is tried again with the next check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReconcileError {
    #[error(transparent)]
    QuorumAtRisk(#[from] QuorumAtRisk),
    #[error("no quorum of the remaining voters answers")]
    NoRemainingQuorum,
    #[error("this leader has not applied what earlier leaders committed")]
    Barrier(#[source] Error),
    #[error("the record could not be written")]
    Record(#[source] Error),
    #[error("the group's configuration could not be changed")]
    Change(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the step timed out")]
    TimedOut,
}

/// Removing this voter now would leave the group without a quorum of live voters.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{node} keeps its vote for now: without it no quorum of the voters would answer")]
pub(crate) struct QuorumAtRisk {
    node: String,
}

/// One change of the group's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner(u64, RaftNode),
    SetAddress(u64, RaftNode),
    Promote(u64),
    Demote(u64),
    Remove(u64),
    /// Completes a change whose leader crashed in joint consensus, where both the old and the new voters must
    /// agree.
    LeaveJointConsensus,
}

/// The records, and the group as the leader sees it.
pub(crate) struct GroupState<'a> {
    /// The target: members' records by Raft id.
    pub(crate) records: BTreeMap<u64, &'a MemberRecord>,
    pub(crate) voters: BTreeSet<u64>,
    /// Voters and learners.
    pub(crate) nodes: BTreeMap<u64, RaftNode>,
    /// The last log index that each member is known to have.
    pub(crate) matched: BTreeMap<u64, u64>,
    pub(crate) last_index: u64,
    /// Whether the group is in joint consensus.
    pub(crate) joint: bool,
    /// Members that answer the leader, including itself.
    pub(crate) alive: BTreeSet<u64>,
}

/// Whether a quorum of the voters other than this one is alive. Without it the removal could not be
/// committed, and neither could its reversal.
fn has_quorum_without(id: u64, voters: &BTreeSet<u64>, alive: &BTreeSet<u64>) -> bool {
    let rest = voters.iter().filter(|voter| **voter != id);
    let answering = rest.clone().filter(|voter| alive.contains(voter)).count();
    !voters.contains(&id) || answering > rest.count() / 2
}

/// The next step towards the records: `None` if the group matches them or has to wait for a learner, an error
/// if the only remaining step would cost the group its quorum.
///
/// Additions come before removals, so that a replacement never lowers the number of voters in between.
pub(crate) fn next_step(group: &GroupState<'_>) -> Result<Option<Step>, QuorumAtRisk> {
    if group.joint {
        return Ok(Some(Step::LeaveJointConsensus));
    }
    let target = |member: &MemberRecord| RaftNode { name: member.node.to_string(), address: member.address.clone() };
    for (id, member) in &group.records {
        match group.nodes.get(id) {
            None => return Ok(Some(Step::AddLearner(*id, target(member)))),
            Some(node) if *node != target(member) => return Ok(Some(Step::SetAddress(*id, target(member)))),
            Some(_) => {}
        }
    }
    let caught_up = |id: &u64| group.matched.get(id).is_some_and(|matched| matched + MAX_LAG >= group.last_index);
    let to_promote = |id: &u64, member: &MemberRecord| member.voter && !group.voters.contains(id);
    if let Some((id, _)) = group.records.iter().find(|(id, member)| to_promote(id, member) && caught_up(id)) {
        return Ok(Some(Step::Promote(*id)));
    }
    // Some voter has to remain: until a learner can be promoted, the old ones keep their votes.
    let stays_voter = |id: &u64| group.records.get(id).is_some_and(|member| member.voter);
    if !group.voters.iter().any(stays_voter) {
        return Ok(None);
    }
    let demoted = group.voters.iter().filter(|id| group.records.get(id).is_some_and(|member| !member.voter));
    let removed = group.nodes.iter().filter(|(id, _)| !group.records.contains_key(id));
    // A replaced node stays until its replacement, which has the same name, is a voter.
    let replaced = |name: &str| !group.records.iter().any(|(id, m)| m.node.as_str() == name && to_promote(id, m));
    let removed = removed.filter(|(_, node)| replaced(&node.name)).map(|(id, _)| id);
    let steps = demoted.map(|id| (*id, Step::Demote(*id))).chain(removed.map(|id| (*id, Step::Remove(*id))));
    // Prefer a step that keeps the quorum: removing a dead voter may make the next removal safe.
    let (safe, at_risk): (Vec<_>, Vec<_>) =
        steps.partition(|(id, _)| has_quorum_without(*id, &group.voters, &group.alive));
    match (safe.into_iter().next(), at_risk.first()) {
        (Some((_, step)), _) => Ok(Some(step)),
        (None, Some((id, _))) => {
            let node = group.nodes.get(id).map_or("a member", |node| &node.name).to_owned();
            Err(QuorumAtRisk { node })
        }
        (None, None) => Ok(None),
    }
}

/// Runs until the core stops. The leader changes the group; every node keeps its own address, its connections
/// and its copy of the CA's key up to date.
pub(crate) async fn run(core: Core) {
    let (proposer, raft_id) = (&core.inner.proposer, core.inner.raft_id);
    let (options, stopping) = (&core.inner.options, &core.inner.stopping);
    let client = core.inner.client.as_ref();
    let (mut group, mut key, mut address) = (FailureLog::default(), FailureLog::default(), FailureLog::default());
    let mut announced = tokio::time::Instant::now();
    while stopping.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let view = proposer.state.view();
        let work = async {
            if let Some(client) = client {
                keep_connections(client, proposer, &view);
                key.record("the CA's key", reconcile_ca_key(proposer, raft_id, options, client, &view).await);
            }
            let isolated = core.quorum().is_isolated();
            // The voters that rejected this server had outdated data, and know it again.
            if let Some(client) = client
                && client.has_left()
                && !isolated
            {
                client.rejoin();
                let may_lead = core.read_only().is_none() && core.out_of_service().is_none();
                proposer.election.stand(may_lead);
            }
            if let Some(client) = client
                && !client.has_left()
                && announced.elapsed() > ANNOUNCE_INTERVAL
                && (isolated || knows_newer_address(options, client, &view))
            {
                announce(&core, client).await;
                announced = tokio::time::Instant::now();
            }
            if !isolated && has_moved(options, raft_id, &view) && core.inner.guard.holds_seat() {
                address.record("this node's address", write_address(&core).await);
            }
            if proposer.raft.is_leader() {
                let done = proposer.timing().within(STEP_TIMEOUT, reconcile_group(proposer, raft_id, options)).await;
                group.record("the group's configuration", done.unwrap_or(Err(ReconcileError::TimedOut)));
            }
        };
        let mut work = std::pin::pin!(work);
        tokio::select! {
            () = &mut work => {}
            // If this leader stopped during a change of the voters, the group could need more live members until
            // the next leader completes the change.
            () = stopping.cancelled() => drop(tokio::time::timeout(core.timing().stretch(SHUTDOWN_TIMEOUT), work).await),
        }
    }
}

/// Logs a failure once per cause: the work is tried again several times a second.
#[derive(Default)]
struct FailureLog(String);

impl FailureLog {
    fn record<E: std::error::Error>(&mut self, what: &str, result: Result<(), E>) {
        let why = result.err().map(|error| Chain(&error).to_string()).unwrap_or_default();
        if !why.is_empty() && why != self.0 {
            tracing::warn!("{what} is not up to date yet: {why}");
        }
        self.0 = why;
    }
}

async fn reconcile_ca_key(
    proposer: &Proposer,
    raft_id: u64,
    options: &CoreOptions,
    client: &peer::Client,
    view: &View,
) -> Result<(), CaKeyError> {
    let metrics = proposer.raft.metrics().borrow_watched().clone();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let own = view.members.get(&options.node).filter(|own| own.raft_id == raft_id);
    let voter_by_record = own.is_some_and(|own| own.voter);
    let others =
        metrics.membership_config.membership().nodes().filter(|(id, _)| **id != raft_id && voters.contains(id));
    let holder = KeyHolder {
        data: &options.data,
        // The records of a server that was removed while it was off still call it a voter.
        is_voter: voter_by_record && voters.contains(&raft_id) && !client.has_left(),
        must_delete: (!voter_by_record && !view.members.is_empty()) || client.has_left(),
        voters: others.map(|(id, node)| peers::target(*id, node)).collect(),
        authority: view.authority.as_deref(),
    };
    ca_key::reconcile(&holder, client).await
}

fn keep_connections(client: &peer::Client, proposer: &Proposer, view: &View) {
    let metrics = proposer.raft.metrics().borrow_watched().clone();
    let members = metrics.membership_config.membership().nodes().chain(view.membership.membership().nodes());
    let targets: Vec<_> = members.map(|(id, node)| peers::target(*id, node)).collect();
    client.retain(&targets);
}

/// Work that is due for the leader.
enum Due {
    /// The cluster is older than members' records: the leader writes its own.
    FirstRecord(MemberRecord),
    Step(Step),
}

/// Takes the leader's next step, if one is due.
pub(crate) async fn reconcile_group(
    proposer: &Proposer,
    raft_id: u64,
    options: &CoreOptions,
) -> Result<(), ReconcileError> {
    if due_work(proposer, raft_id, options)?.is_none() {
        return Ok(());
    }
    // A new leader may not have applied everything that its predecessor committed. By outdated records it
    // would remove a member that has just joined. So it waits for a barrier and compares again.
    peers::confirmed(proposer, BARRIER_TIMEOUT).await.map_err(ReconcileError::Barrier)?;
    match due_work(proposer, raft_id, options)? {
        Some(Due::FirstRecord(first)) => {
            proposer.propose_one(Op::PutMember(first)).await.map(drop).map_err(ReconcileError::Record)
        }
        Some(Due::Step(step)) => {
            if let Step::Demote(id) | Step::Remove(id) = step {
                await_remaining_quorum(proposer, raft_id, id).await?;
            }
            take_step(proposer, step).await
        }
        None => Ok(()),
    }
}

/// Waits until a quorum of the remaining voters has answered since this call began: a voter that has just
/// died still counts as alive.
async fn await_remaining_quorum(proposer: &Proposer, raft_id: u64, leaving: u64) -> Result<(), ReconcileError> {
    let since = std::time::Instant::now();
    let quorum = move |metrics: &Metrics| {
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let answered = alive_members(metrics, raft_id, since.elapsed());
        has_quorum_without(leaving, &voters, &answered)
    };
    let answered = proposer
        .raft
        .wait(Some(proposer.timing().stretch(ALIVE_TIMEOUT)))
        .metrics(quorum, "the remaining voters answer")
        .await;
    answered.map(drop).map_err(|_| ReconcileError::NoRemainingQuorum)
}

/// Compares the group with the records that this node has applied.
fn due_work(proposer: &Proposer, raft_id: u64, options: &CoreOptions) -> Result<Option<Due>, QuorumAtRisk> {
    let view = proposer.state.view();
    let metrics = proposer.raft.metrics().borrow_watched().clone();
    if view.cluster.is_empty() {
        return Ok(None);
    }
    // Without any record the cluster is older than the records. If only the leader has none, it was removed,
    // and must not get one again.
    if view.members.is_empty() {
        return Ok(Some(Due::FirstRecord(first_member(options, raft_id))));
    }
    let alive = alive_members(&metrics, raft_id, proposer.timing().stretch(ALIVE_TIMEOUT));
    Ok(due_step(&view, &metrics, alive)?.map(Due::Step))
}

/// The next step of the leader with these metrics.
pub(crate) fn due_step<C: RaftTypes>(
    view: &View,
    metrics: &openraft::RaftMetrics<C>,
    alive: BTreeSet<u64>,
) -> Result<Option<Step>, QuorumAtRisk> {
    let membership = metrics.membership_config.membership();
    let mut matched: BTreeMap<u64, u64> =
        metrics.replication.iter().flatten().filter_map(|(id, at)| at.map(|at| (*id, at.index))).collect();
    let last_index = metrics.last_log_index.unwrap_or(0);
    matched.insert(metrics.id, last_index);
    let group = GroupState {
        records: view.members.values().map(|member| (member.raft_id, member.as_ref())).collect(),
        voters: membership.voter_ids().collect(),
        nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        matched,
        last_index,
        joint: membership.get_joint_config().len() > 1,
        alive,
    };
    // The former id of a rebuilt server never answers again, and would only enlarge the quorum.
    let can_go = |id: &u64| group.nodes.contains_key(id) && has_quorum_without(*id, &group.voters, &group.alive);
    match view.superseded().find(can_go) {
        Some(id) if !group.joint => Ok(Some(Step::Remove(id))),
        _ => next_step(&group),
    }
}

/// The members that answered this leader within this time, including itself.
fn alive_members(metrics: &Metrics, raft_id: u64, within: Duration) -> BTreeSet<u64> {
    let answers = metrics.heartbeat.iter().flatten();
    let recent = answers.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < within));
    recent.map(|(id, _)| *id).chain([raft_id]).collect()
}

/// Whether this node's address differs from its record.
fn has_moved(options: &CoreOptions, raft_id: u64, view: &View) -> bool {
    view.members.get(&options.node).is_some_and(|own| own.raft_id == raft_id && own.address != options.address)
}

/// Writes this node's address into its record. The members that it has called already know and use it.
async fn write_address(core: &Core) -> Result<(), ReconcileError> {
    let options = &core.inner.options;
    let (node, address) = (options.node.clone(), options.address.clone());
    tracing::info!(%address, "this node's address has changed");
    let op = Op::SetAddress { node, raft_id: core.inner.raft_id, address };
    core.writer(&Actor::Server).propose_one(op).await.map(drop).map_err(ReconcileError::Record)
}

/// Whether this node was configured with an address of a member that differs from the member's record, and
/// has not heard from that member: the others may not find it either.
fn knows_newer_address(options: &CoreOptions, client: &peer::Client, view: &View) -> bool {
    if options.peers.is_empty() {
        return false;
    }
    let announced = client.announced_addresses();
    let differs = |member: &MemberRecord| {
        options.peers.get(member.node.as_str()).is_some_and(|configured| *configured != member.address)
    };
    view.members.values().any(|member| differs(member) && !announced.contains_key(&member.raft_id))
}

/// Calls every member once, so that each learns this node's address: the leader may be using an old one. Both
/// sides exchange the addresses that they know, so one correctly configured node is enough after several have
/// moved. A member that no longer knows this node rejects the call. When a majority of the other voters does
/// so, this node was removed: one of them would know of a membership that is committed.
async fn announce(core: &Core, client: &peer::Client) {
    let targets = core.other_members();
    let calls =
        targets.iter().map(|target| peers::status(client, target, client.announced_addresses(), ANNOUNCE_INTERVAL));
    let voters: BTreeSet<u64> =
        core.inner.proposer.raft.metrics().borrow_watched().membership_config.voter_ids().collect();
    let (mut accepted, mut rejection, mut rejecting_voters) = (false, None, 0);
    for (target, status) in targets.iter().zip(futures::future::join_all(calls).await) {
        match status {
            Ok(status) => {
                accepted = true;
                client.add_relayed_addresses(status.addresses);
            }
            Err(error @ PeerError::Refused { refusal: Refusal { code: RefusalCode::NotMember, .. }, .. }) => {
                rejection = Some(error.to_string());
                rejecting_voters += usize::from(voters.contains(&target.raft_id));
            }
            Err(_) => {}
        }
    }
    core.inner.connectivity.record_round(accepted, rejection);
    let other_voters = voters.iter().filter(|id| **id != core.inner.raft_id).count();
    if core.inner.connectivity.is_rejected() && 2 * rejecting_voters > other_voters {
        tracing::info!("a majority of the voters has confirmed the removal: this server stops calling them");
        client.leave();
        core.inner.proposer.election.stand(false);
    }
}

/// The record of the node that founds the cluster.
pub(crate) fn first_member(options: &CoreOptions, raft_id: u64) -> MemberRecord {
    MemberRecord {
        node: options.node.clone(),
        raft_id,
        address: options.address.clone(),
        voter: true,
        key_sha256: [0; 32],
        token: String::new(),
        token_sha256: [0; 32],
        replacement_token: None,
    }
}

pub(crate) async fn take_step<C: RaftTypes>(proposer: &Proposer<C>, step: Step) -> Result<(), ReconcileError> {
    tracing::info!(?step, "changing the group's configuration");
    let raft = &proposer.raft;
    let (change, retain) = match step {
        Step::AddLearner(id, node) => (ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true),
        Step::SetAddress(id, node) => (ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true),
        Step::Promote(id) => (ChangeMembers::AddVoterIds(BTreeSet::from([id])), true),
        // An empty change completes the pending one.
        Step::LeaveJointConsensus => (ChangeMembers::AddVoterIds(BTreeSet::new()), true),
        Step::Demote(id) => (ChangeMembers::RemoveVoters(BTreeSet::from([id])), true),
        // Without `retain` the voter does not stay as a learner.
        Step::Remove(id) if raft.voter_ids().any(|voter| voter == id) => {
            (ChangeMembers::RemoveVoters(BTreeSet::from([id])), false)
        }
        Step::Remove(id) => (ChangeMembers::RemoveNodes(BTreeSet::from([id])), false),
    };
    raft.change_membership(change, retain).await.map(drop).map_err(|error| ReconcileError::Change(error.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn member(raft_id: u64, name: &str, voter: bool) -> MemberRecord {
        MemberRecord {
            node: name.parse().unwrap(),
            raft_id,
            address: format!("{name}:1"),
            voter,
            key_sha256: [0; 32],
            token: String::new(),
            token_sha256: [0; 32],
            replacement_token: None,
        }
    }

    fn node(name: &str) -> RaftNode {
        RaftNode { name: name.into(), address: format!("{name}:1") }
    }

    /// All steps until the group matches the records. Every learner catches up as soon as it is added.
    fn all_steps(members: &[MemberRecord], voters: &[u64], nodes: &[(u64, &str)]) -> Vec<Step> {
        let mut voters: BTreeSet<u64> = voters.iter().copied().collect();
        let mut nodes: BTreeMap<u64, RaftNode> = nodes.iter().map(|(id, name)| (*id, node(name))).collect();
        let mut steps = Vec::new();
        loop {
            let group = GroupState {
                records: members.iter().map(|member| (member.raft_id, member)).collect(),
                voters: voters.clone(),
                nodes: nodes.clone(),
                matched: nodes.keys().map(|id| (*id, 1000)).collect(),
                last_index: 1100,
                joint: false,
                alive: nodes.keys().copied().collect(),
            };
            let Some(step) = next_step(&group).unwrap() else { return steps };
            match step.clone() {
                Step::AddLearner(id, node) | Step::SetAddress(id, node) => drop(nodes.insert(id, node)),
                Step::Promote(id) => drop(voters.insert(id)),
                Step::Demote(id) => drop(voters.remove(&id)),
                Step::LeaveJointConsensus => unreachable!("the group is never joint here"),
                Step::Remove(id) => {
                    voters.remove(&id);
                    nodes.remove(&id);
                }
            }
            steps.push(step);
            assert!(steps.len() < 20, "the steps do not converge: {steps:?}");
        }
    }

    #[test]
    fn a_joining_voter_starts_as_a_learner() {
        let members = [member(1, "a", true), member(2, "b", true), member(3, "c", false)];
        let steps = all_steps(&members, &[1], &[(1, "a")]);
        assert_eq!(steps, [Step::AddLearner(2, node("b")), Step::AddLearner(3, node("c")), Step::Promote(2)]);
    }

    #[test]
    fn a_lagging_learner_is_not_promoted() {
        let (a, b) = (member(1, "a", true), member(2, "b", true));
        let group = GroupState {
            records: BTreeMap::from([(1, &a), (2, &b)]),
            voters: BTreeSet::from([1]),
            nodes: BTreeMap::from([(1, node("a")), (2, node("b"))]),
            matched: BTreeMap::from([(2, 10)]),
            last_index: 1000,
            joint: false,
            alive: BTreeSet::from([1, 2]),
        };
        assert_eq!(next_step(&group), Ok(None));
        // A change that an earlier leader left in joint consensus is completed first.
        assert_eq!(next_step(&GroupState { joint: true, ..group }), Ok(Some(Step::LeaveJointConsensus)));
    }

    /// With one of three voters dead, removing a live one would leave a group that can commit nothing, not
    /// even the reversal.
    #[test]
    fn a_removal_never_costs_the_quorum() {
        let (a, b, c) = (member(1, "a", true), member(2, "b", true), member(3, "c", true));
        let nodes = BTreeMap::from([(1, node("a")), (2, node("b")), (3, node("c"))]);
        let next = |members: &[&MemberRecord], alive: &[u64]| {
            next_step(&GroupState {
                records: members.iter().map(|member| (member.raft_id, *member)).collect(),
                voters: BTreeSet::from([1, 2, 3]),
                nodes: nodes.clone(),
                matched: BTreeMap::from([(1, 10), (2, 10), (3, 10)]),
                last_index: 10,
                joint: false,
                alive: alive.iter().copied().collect(),
            })
        };
        assert_eq!(next(&[&a, &b], &[1, 2]), Ok(Some(Step::Remove(3))));
        assert_eq!(next(&[&a, &c], &[1, 2]), Err(QuorumAtRisk { node: "b".into() }));
        let demoted = MemberRecord { voter: false, ..b.clone() };
        assert!(next(&[&a, &demoted, &c], &[1, 2]).is_err());
        // The dead voter is removed first, which makes the other removal safe.
        assert_eq!(next(&[&a], &[1, 2]), Ok(Some(Step::Remove(3))));
        assert_eq!(next(&[&a, &c], &[1, 2, 3]), Ok(Some(Step::Remove(2))));
    }

    #[test]
    fn a_replaced_node_stays_until_its_replacement_votes() {
        let members = [member(1, "a", true), member(4, "b", true)];
        let steps = all_steps(&members, &[1, 2], &[(1, "a"), (2, "b")]);
        assert_eq!(steps, [Step::AddLearner(4, node("b")), Step::Promote(4), Step::Remove(2)]);
    }

    #[test]
    fn the_last_voter_is_never_removed() {
        let members = [member(1, "a", false)];
        assert_eq!(all_steps(&members, &[1], &[(1, "a")]), []);
        let members = [member(2, "b", true)];
        let steps = all_steps(&members, &[1], &[(1, "a")]);
        assert_eq!(steps, [Step::AddLearner(2, node("b")), Step::Promote(2), Step::Remove(1)]);
    }

    #[test]
    fn a_demoted_voter_stays_as_a_learner() {
        let members = [member(1, "a", true), member(2, "b", false)];
        let steps = all_steps(&members, &[1, 2], &[(1, "a"), (2, "x")]);
        assert_eq!(steps, [Step::SetAddress(2, node("b")), Step::Demote(2)]);
    }
}
