//! Membership of the Raft group: joining, voting and leaving.
//!
//! These operations only write records. The leader's [`reconciler`](super::reconciler) changes the group
//! accordingly.

use std::sync::Arc;

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::replicated::Replicated;
use crate::core::{Core, check_done};
use crate::entry::{MemberRecord, NodeName, NodeRecord, Op, Outcome};
use crate::error::{Error, Result};

/// A server's request to join the group.
#[derive(Debug, Clone)]
pub struct JoinMember {
    /// The node, with its address. Applying the entry assigns its Raft id.
    pub record: NodeRecord,
    /// Whether it becomes a voter once it has caught up.
    pub voter: bool,
    /// SHA-256 of its public key.
    pub key_sha256: [u8; 32],
    /// The one-time token's public part.
    pub token: String,
}

/// The records of the servers, and which of them is to lead.
#[derive(Clone, Copy)]
pub struct Members<'a> {
    replicated: Replicated<'a>,
}

impl Core {
    pub fn members(&self) -> Members<'_> {
        Members { replicated: self.replicated() }
    }
}

impl Members<'_> {
    pub fn get(self, node: &NodeName) -> Option<Arc<MemberRecord>> {
        self.replicated.view().members.get(node).cloned()
    }

    /// Makes a server a member and consumes its token, atomically. Idempotent for the same public key.
    pub async fn join(self, actor: &Actor, join: JoinMember) -> Result<Arc<MemberRecord>> {
        let node = join.record.name.clone();
        let JoinMember { record, voter, key_sha256, token } = join;
        self.replicated
            .propose_simple(actor, Op::Join { record, voter, key_sha256, token }, "node", node.as_str())
            .await?;
        self.get(&node).ok_or_else(|| Error::no_node(&node))
    }

    /// Promotes a member to a voter or demotes it to a learner. The group's configuration changes afterwards,
    /// as soon as that is safe.
    pub async fn set_voter(self, actor: &Actor, node: &NodeName, voter: bool) -> Result<()> {
        self.replicated.propose_simple(actor, Op::SetVoter { node: node.clone(), voter }, "member", node.as_str()).await
    }

    /// Removes a node for good, member or not.
    pub async fn remove_node(self, actor: &Actor, node: &NodeName) -> Result<()> {
        self.replicated.propose_simple(actor, Op::RemoveNode { node: node.clone() }, "node", node.as_str()).await
    }

    /// Pins the leadership to a node: it leads whenever it is healthy. Fails if another node is pinned.
    pub async fn pin_leader(self, actor: &Actor, node: &NodeName) -> Result<()> {
        match self.replicated.writer(actor).propose_one(Op::PinLeader { node: node.clone() }).await? {
            Outcome::Exists => {
                let name = self.replicated.view().pin.as_ref().map_or_else(String::new, ToString::to_string);
                Err(Error::Exists { kind: "an override to another node".into(), name })
            }
            outcome => check_done(outcome, "server node", node.as_str()),
        }
    }

    pub async fn unpin_leader(self, actor: &Actor, node: &NodeName) -> Result<()> {
        self.replicated
            .propose_simple(actor, Op::UnpinLeader { node: node.clone() }, "override to", node.as_str())
            .await
    }
}
