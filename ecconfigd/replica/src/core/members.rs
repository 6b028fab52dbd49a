//! Membership of the Raft group: joining, voting and leaving.
//!
//! These operations only write records. The leader's [`reconciler`](super::reconciler) changes the group
//! accordingly.

use std::path::Path;
use std::sync::Arc;

use crate::actor::Actor;

use super::Core;
use super::data_dir::{self, Identity};
use crate::entry::{MemberRecord, NodeName, NodeRecord, NodeTokenRecord, Op};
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

impl Core {
    pub fn member(&self, node: &NodeName) -> Option<Arc<MemberRecord>> {
        self.view().members.get(node).cloned()
    }

    /// Makes a server a member and consumes its token, atomically. Idempotent for the same public key.
    pub async fn join_member(&self, actor: &Actor, join: JoinMember) -> Result<Arc<MemberRecord>> {
        let node = join.record.name.clone();
        let JoinMember { record, voter, key_sha256, token } = join;
        self.propose_simple(actor, Op::Join { record, voter, key_sha256, token }, "node", node.as_str()).await?;
        self.member(&node).ok_or_else(|| Error::no_node(&node))
    }

    /// Promotes a member to a voter or demotes it to a learner. The group's configuration changes afterwards,
    /// as soon as that is safe.
    pub async fn set_voter(&self, actor: &Actor, node: &NodeName, voter: bool) -> Result<()> {
        self.propose_simple(actor, Op::SetVoter { node: node.clone(), voter }, "member", node.as_str()).await
    }

    /// Removes a node for good, member or not.
    pub async fn remove_node(&self, actor: &Actor, node: &NodeName) -> Result<()> {
        self.propose_simple(actor, Op::RemoveNode { node: node.clone() }, "node", node.as_str()).await
    }

    /// Allows a new machine with this token to replace the member and take over its name.
    pub async fn allow_replace(&self, actor: &Actor, node: &NodeName, token: NodeTokenRecord) -> Result<()> {
        self.propose_simple(actor, Op::AllowReplace { node: node.clone(), token }, "member", node.as_str()).await
    }

    /// Writes a joining node's identity into its empty data directory. Idempotent for the same Raft id;
    /// refuses a directory that belongs to another member.
    pub fn prepare_joined(data: &Path, node: &NodeName, raft_id: u64) -> Result<()> {
        data_dir::write_identity(data, &Identity { version: 1, raft_id, node: node.to_string() })
    }

    pub fn data_dir(&self) -> &Path {
        &self.inner.options.data
    }
}
