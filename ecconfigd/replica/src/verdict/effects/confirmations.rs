//! Whether a commit may be confirmed, as far as the nodes are concerned.
//!
//! A confirmation says that the change has done no harm. A commit that waits behind a failure has had no effect yet, and
//! once it is confirmed, it would arrive without a way back.

use std::collections::BTreeMap;

use ec_wire::{NodeHealth, RolloutNode};

use super::{Effects, Judged, Scope, Stages};
use crate::entry::{NodeName, RepoName};
use crate::error::{Error, Result};
use crate::verdict::evidence::{Contacts, NodeEvidence};
use crate::verdict::{Obstacle, Outcome};

impl Effects<'_> {
    /// Refuses a commit that a failure keeps from some node, unless another node that it changes runs it.
    pub(crate) fn check_confirmable(
        self,
        revisions: &BTreeMap<RepoName, u64>,
        contacts: &Contacts,
        stages_of: impl Fn(&RepoName, u64) -> Result<Stages>,
    ) -> Result<()> {
        let mut refusal = None;
        for (repo, &revision) in revisions {
            let followers = self.followers(repo, contacts)?;
            let has_stops = self.state.view().rollouts.values().any(|record| !record.stops.is_empty());
            if !has_stops && !followers.iter().any(|follower| follower.evidence.has_failed_or_holds()) {
                continue;
            }
            let stages = stages_of(repo, revision)?;
            for judged in self.verdicts(&followers, (repo, revision), &stages, Scope::Revision)? {
                let (node, change) = (&judged.follower.evidence, &judged.change);
                if change.subjects.is_empty() {
                    continue;
                }
                if change.subjects.iter().all(|subject| change.is_in(node.runs_of(subject.name()))) {
                    return Ok(());
                }
                let shown = self.shown(&judged, (repo, revision));
                if refusal.is_none() && is_behind_failure(&shown, &judged) {
                    refusal = Some(describe(&judged.follower.node.name, node, &shown, repo, revision));
                }
            }
        }
        refusal.map_or(Ok(()), |why| Err(Error::NotPossible(why)))
    }
}

fn is_behind_failure(shown: &RolloutNode, judged: &Judged<'_>) -> bool {
    if matches!(shown.state, NodeHealth::Failed | NodeHealth::Pinned) {
        let is_pinned = |outcome: &Outcome| matches!(outcome, Outcome::Blocked(Obstacle::Pin, _));
        return shown.failure.is_some() || judged.verdict.values().any(is_pinned);
    }
    // The node is silent, or has not finished with the commit.
    let node = &judged.follower.evidence;
    let has_failed_as_a_whole = node.failure().is_some() && node.held().is_none();
    has_failed_as_a_whole || judged.change.subjects.iter().any(|subject| is_left_behind(node, subject.name()))
}

/// Whether a service runs older revisions than the rest of its node. Unlike the failure that has caused that, it also shows
/// in the reports of a running update.
fn is_left_behind(agent: &NodeEvidence, service: &str) -> bool {
    let own = agent.runs_of(service);
    let rest = agent.runs_of_others();
    rest.iter().any(|(repo, head)| own.get(repo).is_none_or(|own| own.revision < head.revision))
}

/// Quotes no output of the node, because the client may not have the permission to read that.
fn describe(node: &NodeName, agent: &NodeEvidence, verdict: &RolloutNode, repo: &RepoName, revision: u64) -> String {
    let failure = agent.summary().unwrap_or_else(|| "the update failed".to_owned());
    let blamed = verdict.failure.as_ref().and_then(|failure| failure.blamed.as_ref());
    let since = blamed.map(|blamed| format!(" with {blamed}")).unwrap_or_default();
    format!(
        "no node runs r{revision} of {repo} yet: on {node}, {failure}{since}. `eccfg wait {revision} --repo {repo}` \
         names the remedy. Confirm the commit when it has arrived, or roll it back with \
         `eccfg rollout abort {revision} --repo {repo}`"
    )
}
