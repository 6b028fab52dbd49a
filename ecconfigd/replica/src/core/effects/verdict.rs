//! The verdict on a revision for a node, from the revision that each service runs there.
//!
//! Invariant: `wait`, `rollout`, `deploy`, `confirm` and the console all ask [`Effects::verdict`], so they agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_api::changes::WORKING_COPY;
use cluster_api::report::Report;
use cluster_api::{FailureCause, NodeHealth, RolloutNode, RolloutStage, SubclusterRollout, Target};
use time::OffsetDateTime;

use super::Effects;
use crate::applied::{AGENT, Agent, Contacts, first_line};
use crate::entry::{NodeName, NodeRecord, RepoName};
use crate::error::Result;
use crate::rollout;

impl Effects<'_> {
    /// Returns the nodes that get a repository and have an agent, in the order of their names.
    pub fn followers(self, repo: &RepoName, contacts: &Contacts) -> Result<Vec<(Arc<NodeRecord>, Agent)>> {
        let mut reports: BTreeMap<NodeName, Vec<Report>> = BTreeMap::new();
        for record in self.state.all_reports()? {
            // The reports of other programs say which program an unnamed watch may be of.
            if record.program == AGENT || contacts.unnamed.contains_key(&record.node) {
                reports.entry(record.node).or_default().extend(Report::from_stored(&record.json));
            }
        }
        let now = OffsetDateTime::now_utc();
        let mut followers = Vec::new();
        let view = self.state.view();
        for node in view.nodes.values().filter(|node| repo.is_global() || node.subcluster == *repo) {
            let mut agent = Agent::new(&node.name, &reports.remove(&node.name).unwrap_or_default(), contacts, now);
            agent.is_cut_off = agent.is_silent() && rollout::is_cut_off(&view, &node.name, contacts);
            if agent.exists() {
                followers.push((Arc::clone(node), agent));
            }
        }
        Ok(followers)
    }

    /// Says what became of a revision on a node. Returns `None` while the node's ring has not been reached, and for
    /// a node that [is excused](Self::is_excused).
    ///
    /// `stages` are [those of the revision](crate::core::Rollouts::stages).
    pub fn verdict(
        self,
        node: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
        stages: &BTreeMap<RepoName, SubclusterRollout>,
    ) -> Option<RolloutNode> {
        let stage = stages.get(&node.subcluster);
        if stage.is_some_and(|stage| is_still_to_come(stage, &node.name)) {
            return None;
        }
        let target = self.state.view().targets_of(&node.subcluster).map(|targets| targets.of(&node.name).api());
        let reported = agent.rollout(repo.as_str(), revision, target.as_ref());
        if let Some(stage) = stage
            && matches!(stage.state, RolloutStage::Stopped | RolloutStage::Reverted)
            && !self.is_corrected_elsewhere(node, stage, repo, revision)
        {
            let why = stage.reason.as_deref().unwrap_or("it was reverted");
            let reason = Some(format!("the rollout has stopped: {why}"));
            return Some(RolloutNode { state: NodeHealth::Failed, reason, failure: None, ..reported });
        }
        if self.is_excused(node, agent, repo, revision) {
            return None;
        }
        if let Some(target) = &target
            && let Ok(Some(verdict)) = self.judge_early_revert(node, agent, repo, revision, target)
        {
            return Some(verdict);
        }
        let judged = self.judge_failure(node, agent, repo, revision, reported);
        Some(self.judge_probations(node, agent, repo, revision, judged))
    }

    /// Whether a node is a silent member of a pool. Its silence counts only against a revision that it has never accepted:
    /// if it has fetched that revision, or if it is cut off and goes on serving without the revision's change.
    pub(crate) fn is_excused(self, node: &NodeRecord, agent: &Agent, repo: &RepoName, revision: u64) -> bool {
        let fetched = agent.tried().and_then(|tried| tried.get(repo.as_str()));
        let has_fetched = fetched.is_some_and(|head| head.revision >= revision);
        let has_accepted = agent.runs().get(repo.as_str()).is_some_and(|head| head.revision >= revision);
        if !agent.is_silent() || !self.state.view().pool_members.contains_key(&node.name) {
            return false;
        }
        if has_accepted || has_fetched {
            return has_accepted;
        }
        !agent.is_cut_off
            || matches!(self.changed_by(node, agent, repo, revision), Ok(Some(changed)) if changed.is_empty())
    }

    /// Judges a revert that a pause keeps from the node's target. It is in force once no service runs what it undoes.
    /// `None` for any other revision.
    fn judge_early_revert(
        self,
        node: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
        target: &Target,
    ) -> Result<Option<RolloutNode>> {
        let undone = rollout::undone_during_pause(self.state, &self.state.view(), &node.subcluster, repo, revision)?;
        let Some(undone) = undone else { return Ok(None) };
        let changed = self.changed_by(node, agent, repo, revision)?.unwrap_or_default();
        let mut verdict = agent.rollout(repo.as_str(), revision, Some(target));
        let (state, reason) = agent.health(Some(target));
        let has_other_failure = agent.tried() == Some(&target.repos)
            && agent.held().is_some_and(|held| held.keys().all(|name| !changed.contains(name)));
        verdict.state = if state == NodeHealth::Failed && has_other_failure { NodeHealth::Healthy } else { state };
        verdict.reason = reason.as_deref().map(first_line).filter(|_| verdict.state != NodeHealth::Healthy);
        if verdict.state == NodeHealth::Healthy && changed.iter().any(|service| runs(agent, service, repo, undone)) {
            verdict.state = NodeHealth::Pending;
            verdict.reason = Some(format!("it still runs revision {undone}"));
        }
        Ok(Some(verdict))
    }

    /// Without rings, a revision that was corrected after a failure may have run on other nodes.
    fn is_corrected_elsewhere(
        self,
        node: &NodeRecord,
        stage: &SubclusterRollout,
        repo: &RepoName,
        revision: u64,
    ) -> bool {
        let view = self.state.view();
        let mut own = view.corrections.get(&node.name).into_iter().flatten();
        stage.at_once
            && stage.corrected_by.is_some()
            && !own.any(|record| record.repo == *repo && record.revision == revision)
    }

    /// Judges a revision on a failed node by the services that it changes. The failure of another service is a warning.
    fn judge_failure(
        self,
        node: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
        mut verdict: RolloutNode,
    ) -> RolloutNode {
        let Some(mut failure) = verdict.failure.take() else { return verdict };
        // A report may name revisions that a restore has lost. The failure is true all the same.
        if let Ok(Some(blockers)) = self.blockers(node, agent, repo, revision) {
            if blockers.is_empty() {
                let reason = verdict.reason.as_deref().unwrap_or("");
                verdict.warnings.push(format!("another change has failed: {reason}"));
                verdict.state = NodeHealth::Healthy;
            } else if let Some((failed, waiting)) = blockers.first_key_value()
                && let Some((other, reason)) = agent.failure_of(failed)
            {
                failure = other;
                let mut parts = vec![reason];
                if waiting != failed {
                    let ties = self.ties(node, agent, failed).unwrap_or_default();
                    parts.extend(ties.chain(waiting).iter().map(ToString::to_string));
                }
                verdict.reason = Some(parts.join("; "));
            }
        }
        RolloutNode { failure: Some(self.blame(node, agent, failure)), ..verdict }
    }

    /// Returns the failed services that keep a revision from a node. `None` if the failure of the whole node does.
    ///
    /// Each comes with a service that the revision changes: itself, or else one that waits for it.
    fn blockers(
        self,
        node: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
    ) -> Result<Option<BTreeMap<String, String>>> {
        let Some(changed) = self.changed_by(node, agent, repo, revision)? else { return Ok(None) };
        let Some(held) = agent.held() else {
            return Ok(has_failed_later(agent, &changed, repo, revision).then(BTreeMap::new));
        };
        let mut blockers = BTreeMap::new();
        for (name, service) in held {
            if changed.contains(name) && !ran_before_failure(agent, name, repo, revision) {
                let failed = service.behind.as_ref().unwrap_or(name);
                if failed == name || !blockers.contains_key(failed) {
                    blockers.insert(failed.clone(), name.clone());
                }
            }
        }
        Ok(Some(blockers))
    }

    /// Returns the services of a node whose plans the commit of a revision changes. `None` if that is not known.
    pub(super) fn changed_by(
        self,
        node: &NodeRecord,
        agent: &Agent,
        repo: &RepoName,
        revision: u64,
    ) -> Result<Option<BTreeSet<String>>> {
        let tried = agent.tried().and_then(|tried| rollout::heads_of(node, tried));
        let Some(mut to) = tried.filter(|_| revision > 0) else { return Ok(None) };
        to.insert(repo.clone(), self.head_at(repo, revision)?);
        let mut from = to.clone();
        from.insert(repo.clone(), self.head_at(repo, revision - 1)?);
        // A commit to both repositories is judged as a whole.
        for (other, part) in self.state.parts(repo, revision)? {
            if let Some(head) = to.get_mut(&other) {
                *head = part;
                from.insert(other.clone(), self.head_at(&other, part.revision - 1)?);
            }
        }
        self.changed_services(node, &from, &to).map(Some)
    }
}

/// Whether a service runs a revision, or a later one.
pub(super) fn runs(agent: &Agent, service: &str, repo: &RepoName, revision: u64) -> bool {
    agent.runs_of(service).get(repo.as_str()).is_some_and(|head| head.revision >= revision)
}

/// Whether a service runs a revision, and the node has failed with other revisions than those of the service.
fn ran_before_failure(agent: &Agent, service: &str, repo: &RepoName, revision: u64) -> bool {
    runs(agent, service, repo, revision) && Some(agent.runs_of(service)) != agent.tried()
}

/// Whether a node has failed as a whole with a later update, which has left the `changed` services intact.
fn has_failed_later(agent: &Agent, changed: &BTreeSet<String>, repo: &RepoName, revision: u64) -> bool {
    let cause = agent.failure().map(|failure| failure.cause);
    if matches!(cause, Some(FailureCause::RollbackFailed | FailureCause::WentBack | FailureCause::ServersWentBack)) {
        return false;
    }
    if changed.is_empty() {
        return ran_before_failure(agent, WORKING_COPY, repo, revision);
    }
    changed.iter().all(|service| ran_before_failure(agent, service, repo, revision))
}

fn is_still_to_come(stage: &SubclusterRollout, node: &NodeName) -> bool {
    match stage.state {
        RolloutStage::Waiting => true,
        RolloutStage::Done => false,
        RolloutStage::Running | RolloutStage::Paused | RolloutStage::Stopped | RolloutStage::Reverted => {
            let mut later = stage.rings.iter().filter(|ring| !ring.reached).flat_map(|ring| &ring.nodes);
            later.any(|name| name == node.as_str())
        }
    }
}
