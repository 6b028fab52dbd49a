//! Consensus: openraft with this project's types, log and network.
//!
//! Invariants:
//! * An entry is durable on a member before that member counts towards its quorum.
//! * The log is the durable copy of every git object until a checkpoint has synced the repositories.
//! * An entry carries results (packs, ref targets, times), which every replica applies alike.
//!
//! Messages between members: [`network`] makes openraft's calls, [`wire`] encodes them, [`crate::peer`] has
//! the connections. `pacemaker` times heartbeats and elections. The state machine is in `state/`.

mod codec;
pub(crate) mod election;
pub mod log;
pub mod network;
pub(crate) mod pacemaker;
pub(crate) mod shortcut;
pub mod wire;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::entry::{Applied, Command};

/// A member of the group, as in membership entries. Stored and sent as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftNode {
    pub name: String,
    /// `host:port`, for the other members.
    pub address: String,
}

openraft::declare_raft_types!(
    /// The types that openraft is instantiated with.
    pub TypeConfig:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// The membership with the log id of its entry.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// [`TypeConfig`], or one that differs from it in the async runtime alone, as the simulation's does.
pub trait RaftTypes:
    openraft::RaftTypeConfig<
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>,
        Term = u64,
        Vote = Vote,
        Membership = openraft::Membership<u64, RaftNode>,
        MembershipEdit = openraft::ChangeMembers<u64, RaftNode>,
        Entry = Entry,
        Responder<openraft::raft::ClientWriteResult<Self>> = openraft::impls::ProgressResponder<
            Self,
            openraft::raft::ClientWriteResult<Self>,
        >,
    >
{
}

impl RaftTypes for TypeConfig {}

/// A follower that lacks more entries than this is far behind, and gets them at a limited rate, so that the
/// other members keep their latency.
pub(crate) const FAR_BEHIND: u64 = 256;

pub fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId { leader_id: openraft::impls::leader_id_adv::LeaderId { term, node_id: node }, index }
}

/// An entry's approximate size, to bound batches.
pub(crate) fn weight(entry: &Entry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(command) => command.0.len(),
        _ => 0,
    }
}

/// The membership with which a leader of a former release begins a change of the voters. openraft needs no joint
/// consensus for a single voter, but the next leader may find the group in it.
#[cfg(test)]
pub(crate) fn joint_consensus(
    present: &openraft::Membership<u64, RaftNode>,
    target: std::collections::BTreeSet<u64>,
) -> openraft::Membership<u64, RaftNode> {
    let nodes: std::collections::BTreeMap<_, _> = present.nodes().map(|(id, node)| (*id, node.clone())).collect();
    openraft::Membership::new(vec![present.voter_ids().collect(), target], nodes).expect("all voters are members")
}

/// openraft's settings.
///
/// openraft never takes snapshots by its own policy: the log may only lose what a checkpoint has made
/// durable.
pub fn config(cluster: &str, keep_entries: u64) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
    let config = openraft::Config {
        cluster_name: cluster.to_owned(),
        // The pacemaker triggers heartbeats and elections. What is left of these times is how long openraft waits
        // for the answers to heartbeats, votes and reads, and that must not be what ends a wait.
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        heartbeat_interval: 30_000,
        election_timeout_min: 60_000,
        election_timeout_max: 61_000,
        // The committed log id is written without a sync of its own, so a restarted leader must win an
        // election to know it.
        enable_leader_restore: Some(false),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: keep_entries,
        // Followers write entries concurrently with this node.
        broadcast_submitted_on_append: Some(true),
        // The log's reader bounds a request. Without a bound here, a probe covers whatever `shortcut` finds.
        max_payload_entries: u64::from(u32::MAX),
        ..Default::default()
    };
    config.validate().map(Arc::new)
}
