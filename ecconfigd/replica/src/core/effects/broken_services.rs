//! Which revision has broken a service that was healthy before an accepted update, and fails since then.

use std::collections::BTreeMap;

use cluster_api::BlamedRevision;
use cluster_api::report::Probation;

use super::Effects;
use crate::applied::Agent;
use crate::entry::NodeRecord;
use crate::rollout;

impl Effects<'_> {
    /// Attributes each failed probation of a node to a revision, as [`blame`](Self::blame) does for a failed update.
    /// Returns the revisions by service.
    pub fn blame_broken_services(self, node: &NodeRecord, agent: &Agent) -> BTreeMap<String, BlamedRevision> {
        let mut revisions = BTreeMap::new();
        for (service, probation) in agent.probations().iter().filter(|(_, probation)| probation.failure.is_some()) {
            let Some(blamed) = self.blamed_for_probation(node, service, probation) else { continue };
            // A probation outlasts the return of its service to earlier revisions.
            let runs = agent.runs_of(service).get(&blamed.repo);
            if runs.is_none_or(|head| head.revision >= blamed.revision) {
                revisions.insert(service.clone(), blamed);
            }
        }
        revisions
    }

    fn blamed_for_probation(self, node: &NodeRecord, service: &str, probation: &Probation) -> Option<BlamedRevision> {
        let from = rollout::heads_of(node, &probation.from)?;
        let to = rollout::heads_of(node, &probation.to)?;
        // A report may name revisions that a restore has lost. The failure is true all the same.
        self.blame_between(node, Some(service), &from, &to).unwrap_or_default()
    }
}
