//! What the probations of services mean for a client that follows a revision.
//!
//! Non-goal: stopping a rollout. A ring has its hold for that.

use cluster_api::{BlamedRevision, FailureCause, NodeFailure, NodeHealth, RolloutNode};

use super::Effects;
use crate::applied::Agent;
use crate::entry::{NodeRecord, RepoName};
use crate::error::Result;
use crate::rollout;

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
                node.reason = Some(format!("{service} has not passed its health since the update"));
                continue;
            };
            // A report may name revisions that a restore has lost. The failure is true all the same.
            if self.is_changed_by(record, agent, repo, revision, service).unwrap_or(true) {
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

    /// An update may bring several revisions, of which only some change the service. `revision` is not 0.
    fn is_changed_by(
        self,
        record: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
        service: &str,
    ) -> Result<bool> {
        let Some(mut to) = agent.tried().and_then(|tried| rollout::heads_of(record, tried)) else { return Ok(true) };
        let mut from = to.clone();
        from.insert(repo.clone(), self.head_at(repo, revision - 1)?);
        to.insert(repo.clone(), self.head_at(repo, revision)?);
        Ok(self.changed_services(record, &from, &to)?.contains(service))
    }
}
