//! Which revisions may have broken a service that was healthy before an accepted update, and fails since then.

use std::collections::BTreeMap;

use ec_wire::BlamedRevision;
use ec_wire::report::Probation;

use super::Effects;
use crate::entry::NodeRecord;
use crate::environment::now_ms;
use crate::revisions::{self, Heads};
use crate::verdict::evidence::NodeEvidence;

/// A day, because holds may have kept a commit from the node for hours.
const RECENT_MS: u64 = 24 * 60 * 60 * 1000;
/// Each diagnosis asks about each failing service, so few revisions are read.
const RECENT_REVISIONS: u64 = 50;

impl Effects<'_> {
    /// Returns, by service, the revisions that can have caused each failed probation of a node. The first is the one that
    /// [`blame`](Self::blame) would choose for a failed update.
    pub fn blame_broken_services(
        self,
        node: &NodeRecord,
        agent: &NodeEvidence,
    ) -> BTreeMap<String, Vec<BlamedRevision>> {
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

    /// Returns, by service, the revisions that can have caused each failed update of a node.
    pub fn blame_failed_services(
        self,
        node: &NodeRecord,
        agent: &NodeEvidence,
    ) -> BTreeMap<String, Vec<BlamedRevision>> {
        let named = agent.failed_services().into_iter().chain(agent.failure().and_then(|failure| failure.service));
        // A report may name revisions that a restore has lost.
        named
            .map(|name| (name.clone(), self.suspects_of_update(node, agent, Some(&name)).unwrap_or_default()))
            .collect()
    }

    /// Returns the last commit that has changed a service on a node, if it is recent.
    pub fn recent_change(self, node: &NodeRecord, agent: &NodeEvidence, service: &str) -> Option<BlamedRevision> {
        let to = revisions::heads_of(node, agent.runs_of(service))?;
        let since_ms = now_ms().saturating_sub(RECENT_MS);
        let mut from = Heads::new();
        for (repo, head) in &to {
            let records = self.state.revisions(repo, head.revision.saturating_sub(RECENT_REVISIONS) + 1, head.revision);
            let oldest = records.ok()?.into_iter().find(|record| record.time_ms >= since_ms);
            from.insert(
                repo.clone(),
                self.head_at(repo, oldest.map_or(head.revision, |record| record.revision - 1)).ok()?,
            );
        }
        let commits = self.commit_effects(node, &from, &to).ok()??;
        let changing = commits.into_iter().rev().filter(|commit| commit.services.contains(service));
        let part = changing.flat_map(|commit| commit.parts).find(|part| part.undone.is_none())?;
        Some(BlamedRevision { repo: part.repo, revision: part.revision })
    }

    fn suspects_of_probation(
        self,
        node: &NodeRecord,
        service: &str,
        probation: &Probation,
    ) -> Option<Vec<BlamedRevision>> {
        let from = revisions::heads_of(node, &probation.from)?;
        let to = revisions::heads_of(node, &probation.to)?;
        // A report may name revisions that a restore has lost. The failure is true all the same.
        self.suspects(node, Some(service), &from, &to).ok()
    }
}
