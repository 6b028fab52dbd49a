//! What the probations of services mean for a client that follows a revision.

use cluster_api::{BlamedRevision, FailureCause, NodeFailure, NodeHealth, RolloutNode};

use super::Effects;
use crate::applied::Agent;
use crate::entry::{NodeRecord, RepoName};

impl Effects<'_> {
    /// A node that runs a revision is pending while a changed service is on probation, and has failed if the revision
    /// has broken that service.
    pub(super) fn judge_probations(
        self,
        record: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
        mut node: RolloutNode,
    ) -> RolloutNode {
        if node.state != NodeHealth::Healthy {
            return node;
        }
        for (service, probation) in agent.probations() {
            if !probation.covers(repo.as_str(), revision) {
                continue;
            }
            let Some(why) = &probation.failure else {
                node.state = NodeHealth::Pending;
                node.reason = Some(format!("the health check of {service} is pending"));
                continue;
            };
            // A report may name revisions that a restore has lost. The failure is true all the same.
            let changed = self.changed_by(record, agent, repo, revision).ok().flatten();
            if changed.is_none_or(|changed| changed.contains(service)) {
                let blamed = Some(BlamedRevision { repo: repo.to_string(), revision });
                node.state = NodeHealth::Failed;
                node.reason = Some(format!("{service} fails since the update, which stays in use: {why}"));
                node.failure =
                    Some(NodeFailure { service: Some(service.clone()), blamed, ..FailureCause::Change.into() });
                break;
            }
        }
        node
    }
}
