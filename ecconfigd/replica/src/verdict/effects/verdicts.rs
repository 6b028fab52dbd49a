//! The verdicts on one revision. This finds out what the revision means for each node, and has [`judge`] decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config_plan::Impact;
use ec_wire::report::Report;
use ec_wire::{NodeHealth, RolloutNode, RolloutStage, SubclusterRollout};
use jiff::Timestamp;

use super::Effects;
use crate::entry::{NodeName, NodeRecord, RepoName};
use crate::error::Result;
use crate::revisions::{self, Heads};
use crate::verdict::evidence::{Contacts, NodeEvidence, is_cut_off};
use crate::verdict::{self, Change, Outcome, Subject, Verdict, judge};

/// How far a revision is, by subcluster.
pub type Stages = BTreeMap<RepoName, SubclusterRollout>;

/// A node with an agent.
pub struct Follower {
    pub node: Arc<NodeRecord>,
    pub evidence: NodeEvidence,
    /// It is a pool's member whose proxy or gateway may have failed.
    is_cut_off: bool,
}

impl Follower {
    /// Whether a revision has not reached the node's ring.
    pub fn is_to_come(&self, stages: &Stages) -> bool {
        let Some(stage) = stages.get(&self.node.subcluster) else { return false };
        match stage.state {
            RolloutStage::Waiting => true,
            RolloutStage::Done
            | RolloutStage::Failed
            | RolloutStage::Stopped
            | RolloutStage::Reverted
            | RolloutStage::Replaced => false,
            // The nodes that are in no ring get the revision with the last one.
            RolloutStage::Running | RolloutStage::Paused => {
                let mut reached = stage.rings.iter().filter(|ring| ring.reached).flat_map(|ring| &ring.nodes);
                stage.rings.iter().any(|ring| !ring.reached) && !reached.any(|name| name == self.node.name.as_str())
            }
        }
    }
}

/// What a caller wants to know about a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only the states. No plans are compared for a node on which all is well, so its outcome is not exact.
    States,
    /// The outcome of what the revision changes.
    Revision,
    /// The same for all services and daemons, whichever revision has changed them.
    WholeNodes,
}

/// A revision on one node.
pub struct Judged<'f> {
    pub follower: &'f Follower,
    pub(crate) change: Change,
    pub(crate) verdict: Verdict,
}

impl Judged<'_> {
    pub fn health(&self) -> NodeHealth {
        verdict::health(&self.follower.evidence, &self.verdict)
    }

    /// Whether the node is a silent member of a pool whose silence does not count. It counts only against a revision that the
    /// member has never accepted: if it has fetched that revision, or if it is cut off and goes on serving without its change.
    fn is_excused_member(&self) -> bool {
        let Follower { evidence, is_cut_off, .. } = self.follower;
        if self.change.is_in(evidence.runs()) {
            return true;
        }
        let has_fetched = evidence.tried().is_some_and(|tried| self.change.is_in(tried));
        let serves_without_change = *is_cut_off && self.change.is_affecting();
        !has_fetched && !serves_without_change
    }
}

impl Effects<'_> {
    /// Returns the nodes that get a repository and have an agent, in the order of their names.
    pub fn followers(self, repo: &RepoName, contacts: &Contacts) -> Result<Vec<Follower>> {
        let mut reports: BTreeMap<NodeName, Vec<Report>> = BTreeMap::new();
        for record in self.state.all_reports()? {
            reports.entry(record.node).or_default().extend(Report::from_stored(&record.json));
        }
        let now = Timestamp::now();
        let view = self.state.view();
        let mut followers = Vec::new();
        for node in view.nodes.values().filter(|node| repo.is_global() || node.subcluster == *repo) {
            let evidence =
                NodeEvidence::new(&node.name, &reports.remove(&node.name).unwrap_or_default(), contacts, now);
            followers.extend(evidence.exists().then(|| self.follower(node, evidence, contacts)));
        }
        Ok(followers)
    }

    pub fn follower(self, node: &Arc<NodeRecord>, evidence: NodeEvidence, contacts: &Contacts) -> Follower {
        let is_cut_off = evidence.is_silent() && is_cut_off(&self.state.view(), &node.name, contacts);
        Follower { node: Arc::clone(node), evidence, is_cut_off }
    }

    /// Judges a revision on the followers whose rings it has reached, except for the excused members of pools.
    pub fn verdicts<'f>(
        self,
        followers: &'f [Follower],
        (repo, revision): (&RepoName, u64),
        stages: &Stages,
        scope: Scope,
    ) -> Result<Vec<Judged<'f>>> {
        let view = self.state.view();
        let mut all = Vec::new();
        let subclusters: BTreeSet<&RepoName> = followers.iter().map(|follower| &follower.node.subcluster).collect();
        for subcluster in subclusters {
            let stage = stages.get(subcluster);
            let own = followers.iter().filter(|follower| follower.node.subcluster == *subcluster);
            let reached: Vec<_> = own.filter(|follower| !follower.is_to_come(stages)).collect();
            let case = Case { effects: self, subcluster, repo, revision, stage, scope };
            let impacts = case.impacts(&reached);
            for follower in reached {
                let change = case.change_on(follower, impacts.get(&follower.node.name).map(AsRef::as_ref));
                let judged = Judged { follower, verdict: judge(&follower.evidence, &change), change };
                let is_silent_member =
                    judged.health() == NodeHealth::Silent && view.pool_members.contains_key(&follower.node.name);
                all.extend((!(is_silent_member && judged.is_excused_member())).then_some(judged));
            }
        }
        Ok(all)
    }

    /// Returns a verdict as clients get it, with the revision that is to blame for a failure.
    pub fn shown(self, judged: &Judged<'_>, (repo, revision): (&RepoName, u64)) -> RolloutNode {
        let Follower { node, evidence, .. } = judged.follower;
        let mut shown = verdict::shown(evidence, &judged.change, &judged.verdict, repo.as_str(), revision);
        let Some(failure) = shown.failure.take() else { return shown };
        let failed = failure.service.clone().unwrap_or_default();
        let broken = evidence.probations().get(&failed).and_then(|probation| probation.failure.as_ref());
        if broken.is_some() && !evidence.failed_services().contains(&failed) {
            let suspects = self.blame_broken_services(node, evidence).remove(&failed).unwrap_or_default();
            let own = suspects.iter().find(|suspect| suspect.repo == repo.as_str() && suspect.revision == revision);
            shown.failure = Some(ec_wire::NodeFailure { blamed: own.or(suspects.first()).cloned(), ..failure });
            return shown;
        }
        if let (Some(waiting), Some(reason)) = (waiting_for(&judged.verdict, &failed), &mut shown.reason) {
            let ties = self.ties(node, evidence, &failed).unwrap_or_default();
            reason.extend(ties.chain(waiting).iter().map(|tie| format!("; {tie}")));
        }
        RolloutNode { failure: Some(self.blame(node, evidence, failure)), ..shown }
    }

    /// Returns the targets of a subcluster without and with the commit of a revision. A commit to both repositories is judged
    /// as a whole.
    pub(super) fn step_of(self, subcluster: &RepoName, repo: &RepoName, revision: u64) -> Result<(Heads, Heads)> {
        let mut to = self.state.view().target_heads(subcluster);
        to.insert(repo.clone(), self.head_at(repo, revision)?);
        let mut from = to.clone();
        from.insert(repo.clone(), self.head_at(repo, revision.saturating_sub(1))?);
        for (other, part) in self.state.parts(repo, revision)? {
            if let Some(head) = to.get_mut(&other) {
                *head = part;
                from.insert(other.clone(), self.head_at(&other, part.revision - 1)?);
            }
        }
        Ok((from, to))
    }
}

/// A revision in one subcluster.
struct Case<'a> {
    effects: Effects<'a>,
    subcluster: &'a RepoName,
    repo: &'a RepoName,
    revision: u64,
    stage: Option<&'a SubclusterRollout>,
    scope: Scope,
}

impl Case<'_> {
    /// A node is missing if the scope does not need its impact, or if the plans cannot be compared.
    fn impacts(&self, followers: &[&Follower]) -> BTreeMap<NodeName, Arc<Impact>> {
        let targets = self.effects.state.view().targets_of(self.subcluster);
        let has_pins = |node: &NodeName| targets.as_ref().is_some_and(|targets| !targets.of(node).pins.is_empty());
        let is_needed = |follower: &&&Follower| {
            self.scope != Scope::States || !is_plain(&follower.evidence) || has_pins(&follower.node.name)
        };
        let nodes: Vec<&NodeRecord> = followers.iter().filter(is_needed).map(|follower| &*follower.node).collect();
        if nodes.is_empty() || self.revision == 0 {
            return BTreeMap::new();
        }
        let step = self.effects.step_of(self.subcluster, self.repo, self.revision);
        let impacts = step.and_then(|(from, to)| self.effects.impacts(&nodes, &from, &to)).unwrap_or_default();
        nodes.iter().map(|node| node.name.clone()).zip(impacts).collect()
    }

    fn change_on(&self, follower: &Follower, impact: Option<&Impact>) -> Change {
        let Follower { node, evidence, .. } = follower;
        let view = self.effects.state.view();
        let mut change = Change {
            ranges: [(self.repo.to_string(), (self.revision.saturating_sub(1), self.revision))].into(),
            target: view.targets_of(self.subcluster).map(|targets| targets.of(&node.name).api()),
            includes_all: impact.is_none(),
            had_failed: self.blames_other_revision(follower),
            outages: evidence.failed_before().clone(),
            stopped: self.why_stopped(node),
            ..Change::default()
        };
        if let Some(impact) = impact {
            add_impact(&mut change, impact);
            change.overridden.clone_from(&impact.overridden);
        }
        if self.scope == Scope::WholeNodes {
            self.widen(&mut change, follower);
        }
        change
    }

    /// Makes a change stand for all that a node has or lacks.
    fn widen(&self, change: &mut Change, Follower { node, evidence, .. }: &Follower) {
        if evidence.is_silent() {
            let lacking = revisions::heads_of(node, evidence.runs()).and_then(|runs| {
                let (_, to) = self.effects.step_of(self.subcluster, self.repo, self.revision).ok()?;
                self.effects.impacts(&[node], &runs, &to).ok()?.pop()
            });
            match lacking {
                Some(impact) => add_impact(change, &impact),
                None => change.includes_all = true,
            }
            return;
        }
        change.includes_all = true;
        // The failure of a later revision counts too.
        for (repo, head) in evidence.failure().and(evidence.tried()).into_iter().flatten() {
            let (_, upto) = change.ranges.entry(repo.clone()).or_insert((head.revision, head.revision));
            *upto = head.revision.max(*upto);
        }
    }

    fn blames_other_revision(&self, Follower { node, evidence, .. }: &Follower) -> bool {
        let of_services = evidence.failed_services().into_iter().filter_map(|service| evidence.failure_of(&service));
        let mut failures = of_services.map(|(failure, _)| failure).chain(evidence.failure());
        failures.any(|failure| {
            self.effects.blame(node, evidence, failure).blocker_of(self.repo.as_str(), self.revision).is_some()
        })
    }

    /// A node that has failed has its pin by now, so only the stop knows why.
    fn why_stopped(&self, node: &NodeRecord) -> Option<String> {
        let stage = self.stage?;
        if matches!(stage.state, RolloutStage::Reverted | RolloutStage::Replaced) {
            return Some(format!("the rollout has stopped: {}", stage.reason.as_deref().unwrap_or("it was reverted")));
        }
        let view = self.effects.state.view();
        let mut stops = view.rollouts.get(self.subcluster)?.stops.iter();
        let stop = stops.find(|stop| stage.stop.is_some() && stop.holds(self.repo, self.revision))?;
        stop.failures.iter().find(|failure| failure.node == node.name).map(|failure| failure.reason.clone())
    }
}

fn add_impact(change: &mut Change, impact: &Impact) {
    change.subjects.extend(impact.services.iter().map(|name| Subject::named(name)));
    change.subjects.extend(impact.daemons.iter().cloned().map(Subject::Daemon));
    change.idle_daemons.extend(impact.idle_daemons.iter().cloned());
    change.is_in_layers |= impact.is_in_layers;
}

/// Whether a node has the same state whatever a revision changes there.
fn is_plain(node: &NodeEvidence) -> bool {
    let are_daemons_well =
        node.daemons().values().all(|daemon| daemon.state == ec_wire::daemon_report::Uptake::InEffect);
    let is_uniform = !node.has_failed_or_holds() && node.pinned().next().is_none();
    !node.is_silent() && is_uniform && node.probations().is_empty() && are_daemons_well
}

/// Returns a changed service that waits for a failed one, unless the failed one is changed itself.
fn waiting_for<'v>(verdict: &'v Verdict, failed: &str) -> Option<&'v str> {
    if verdict.get(&Subject::named(failed)).is_some_and(|outcome| !outcome.is_accepted()) {
        return None;
    }
    let is_waiting = |outcome: &Outcome| matches!(outcome, Outcome::Blocked(_, failure) if failure.service.as_deref() == Some(failed));
    verdict.iter().find(|(_, outcome)| is_waiting(outcome)).map(|(subject, _)| subject.name())
}
