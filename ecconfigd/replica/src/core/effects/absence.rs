//! Whether a deployment can do without its silent nodes.
//!
//! A node is absent if it was silent before it could get any change since the last healthy deployment. Its silence is then
//! no evidence against these changes. It is none for them either, so other nodes have to prove each changed service.
//!
//! Non-goal: judging the nodes that are heard. [`Effects::verdict`] does that.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_api::version::Feature;
use cluster_documents::schema::rollout_policy;

use super::Effects;
use crate::applied::Agent;
use crate::entry::{NodeRecord, RevisionRecord};
use crate::environment::now_ms;
use crate::error::Result;

/// A node with an agent, and what became of a deployment there.
pub(crate) struct Follower {
    pub(crate) node: Arc<NodeRecord>,
    pub(crate) agent: Agent,
    pub(crate) progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Healthy,
    /// The deployment has reached its ring, and its agent is not heard.
    Silent,
    /// It has failed, has not finished, or waits for its ring.
    Lagging,
}

impl Effects<'_> {
    /// `changes` are those since the last healthy deployment, oldest first.
    pub(crate) fn is_absent(self, follower: &Follower, changes: &[RevisionRecord]) -> bool {
        if follower.progress != Progress::Silent {
            return false;
        }
        let Some(change) = changes.first() else { return true };
        let tried = follower.agent.tried().and_then(|tried| tried.get(change.repo.as_str()));
        if tried.is_some_and(|head| head.revision >= change.revision) {
            return false;
        }
        let has_same_rings = !changes.iter().any(may_change_rings);
        (has_same_rings && self.reports_before_installing(follower)) || was_silent_at(&follower.agent, change.time_ms)
    }

    /// In a ring, an agent installs nothing before the servers have stored its report. Elsewhere, a change can silence a
    /// node before any report about it arrives.
    fn reports_before_installing(self, follower: &Follower) -> bool {
        let view = self.state.view();
        view.supports_service_verdicts()
            && view.rollouts.contains_key(&follower.node.subcluster)
            && follower.agent.known_version() >= Feature::ServiceVerdicts.version()
    }

    /// Returns a line for each service that has changed from `first_change` to `revision`, and that the silent nodes leave
    /// without enough evidence.
    pub(crate) fn unproven_services(
        self,
        followers: &[Follower],
        first_change: &RevisionRecord,
        revision: u64,
    ) -> Result<Vec<String>> {
        // The working copy has changed, even if no service has.
        if followers.iter().all(|follower| follower.progress != Progress::Healthy) {
            return Ok(vec!["no node has proven the change".to_owned()]);
        }
        let repo = &first_change.repo;
        let before = self.head_at(repo, first_change.revision - 1)?;
        let after = self.head_at(repo, revision)?;
        let mut changed_on: BTreeMap<String, Vec<&Follower>> = BTreeMap::new();
        for follower in followers {
            let mut to = self.state.view().target_heads(&follower.node.subcluster);
            let mut from = to.clone();
            to.insert(repo.clone(), after);
            from.insert(repo.clone(), before);
            for service in self.changed_services(&follower.node, &from, &to)? {
                changed_on.entry(service).or_default().push(follower);
            }
        }
        Ok(changed_on.iter().filter_map(|(service, changed)| lack_of_evidence(service, changed, followers)).collect())
    }
}

fn may_change_rings(change: &RevisionRecord) -> bool {
    change.paths_truncated || change.paths.iter().any(|path| path == rollout_policy::FILE)
}

fn was_silent_at(agent: &Agent, time_ms: u64) -> bool {
    agent.unheard_for().is_some_and(|unheard| unheard.as_millis() > u128::from(now_ms().saturating_sub(time_ms)))
}

/// `changed` are those of the followers on which the service changes.
fn lack_of_evidence(service: &str, changed: &[&Follower], followers: &[Follower]) -> Option<String> {
    let mut nodes = 0;
    let mut silent = 0;
    for follower in followers {
        let is_changed = changed.iter().any(|other| other.node.name == follower.node.name);
        if is_changed || follower.agent.services().contains_key(service) {
            nodes += 1;
            silent += usize::from(follower.progress == Progress::Silent);
        }
    }
    if silent == 0 {
        return None;
    }
    if !changed.iter().any(|follower| proves(follower, service)) {
        return Some(format!("no node has proven the change of {service}"));
    }
    (2 * silent > nodes).then(|| format!("{silent} of the {nodes} nodes with {service} are silent"))
}

/// A service that is failing, or whose steps were skipped, proves nothing about a change.
fn proves(follower: &Follower, service: &str) -> bool {
    let is_down = follower.agent.services().get(service).is_some_and(|state| state.needs_attention());
    follower.progress == Progress::Healthy && !is_down
}
