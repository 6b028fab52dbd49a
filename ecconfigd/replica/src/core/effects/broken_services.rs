//! Which revisions may have broken a service that was healthy before an accepted update, and fails since then.

use std::collections::BTreeMap;

use cluster_api::BlamedRevision;
use cluster_api::report::Probation;

use super::Effects;
use crate::applied::Agent;
use crate::entry::NodeRecord;
use crate::rollout;

impl Effects<'_> {
    /// Returns, by service, the revisions that can have caused each failed probation of a node. The first is the one that
    /// [`blame`](Self::blame) would choose for a failed update.
    pub fn blame_broken_services(self, node: &NodeRecord, agent: &Agent) -> BTreeMap<String, Vec<BlamedRevision>> {
        let mut revisions = BTreeMap::new();
        for (service, probation) in agent.probations().iter().filter(|(_, probation)| probation.failure.is_some()) {
            let Some(mut suspects) = self.suspects_of_probation(node, service, probation) else { continue };
            // A probation outlasts the return of its service to earlier revisions.
            let runs = agent.runs_of(service);
            suspects.retain(|suspect| runs.get(&suspect.repo).is_none_or(|head| head.revision >= suspect.revision));
            revisions.insert(service.clone(), suspects);
        }
        revisions
    }

    fn suspects_of_probation(
        self,
        node: &NodeRecord,
        service: &str,
        probation: &Probation,
    ) -> Option<Vec<BlamedRevision>> {
        let from = rollout::heads_of(node, &probation.from)?;
        let to = rollout::heads_of(node, &probation.to)?;
        // A report may name revisions that a restore has lost. The failure is true all the same.
        self.suspects(node, Some(service), &from, &to).ok()
    }
}
