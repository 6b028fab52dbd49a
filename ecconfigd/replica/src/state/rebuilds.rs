//! What the state says about servers that were rebuilt, and about revisions of another history.

use std::collections::BTreeMap;

use super::{State, StateError, View};
use crate::entry::{Head, NodeName, RebuildRecord, RepoName};

impl View {
    /// The rebuild that has given a member its present Raft id.
    pub(crate) fn rebuild_of(&self, node: &str) -> Option<&RebuildRecord> {
        let (node, rebuild) = self.rebuilds.iter().find(|(name, _)| name.as_str() == node)?;
        self.members.get(node).filter(|member| member.raft_id == rebuild.raft_id).map(|_| rebuild)
    }

    /// The former ids of rebuilt servers that are still in the Raft group.
    pub(crate) fn superseded(&self) -> impl Iterator<Item = u64> {
        let nodes = self.membership.nodes();
        nodes.filter(|(id, node)| self.rebuild_of(&node.name).is_some_and(|new| new.raft_id > **id)).map(|(id, _)| *id)
    }

    /// Whether another server than this one was rebuilt, and has not got its vote back yet.
    pub(crate) fn is_rebuilding_other(&self, node: &NodeName) -> bool {
        let voters = self.members.values().filter(|member| member.voter && member.node != *node);
        let mut rebuilds = voters.filter_map(|member| self.rebuild_of(member.node.as_str()));
        rebuilds.any(|rebuild| !self.membership.voter_ids().any(|id| id == rebuild.raft_id))
    }
}

impl State {
    /// Those of these heads whose revision is missing here, or has another commit. Blocks.
    pub(crate) fn lacking(
        &self,
        heads: impl IntoIterator<Item = (RepoName, Head)>,
    ) -> Result<BTreeMap<RepoName, Head>, StateError> {
        let mut lacking = BTreeMap::new();
        for (repo, head) in heads.into_iter().filter(|(_, head)| head.revision > 0) {
            if self.revision(&repo, head.revision)?.is_none_or(|known| known.commit != head.commit) {
                lacking.insert(repo, head);
            }
        }
        Ok(lacking)
    }
}
