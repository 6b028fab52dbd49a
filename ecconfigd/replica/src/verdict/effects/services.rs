//! Which revisions each service of a node runs, and whether newer ones would change it.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::changes::WORKING_COPY;
use ec_wire::remedies::remedy_for;
use ec_wire::verdict::{self, Lag};
use ec_wire::{NodeHealth, RolloutNode, RolloutStage, ServiceRevisions, SubclusterRollout};

use super::{Effects, Follower, Scope, Stages};
use crate::entry::{NodeRecord, RepoName};
use crate::error::{Error, Result};
use crate::revisions;
use crate::verdict::evidence::NodeEvidence;

impl Effects<'_> {
    /// Returns the revisions of each service and of the working copy, as far as they are known. It compares no plans, so
    /// `up_to_date` is absent.
    pub fn service_revisions(self, agent: &NodeEvidence) -> BTreeMap<String, ServiceRevisions> {
        let mut names: BTreeSet<String> = agent.services().into_keys().collect();
        names.extend(agent.held().into_iter().flat_map(BTreeMap::keys).cloned());
        names.insert(WORKING_COPY.to_owned());
        let mut services = BTreeMap::new();
        for name in names {
            let runs = agent.runs_of(&name);
            if runs.is_empty() && !is_held(agent, &name) {
                continue;
            }
            let revisions = runs.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
            services.insert(name, ServiceRevisions { revisions, ..ServiceRevisions::default() });
        }
        services
    }

    /// Whether the newest revisions give a service the plan that it runs. `None` if that is not known.
    pub fn is_up_to_date(self, node: &NodeRecord, agent: &NodeEvidence, service: &str) -> Option<bool> {
        let runs = agent.runs_of(service);
        if runs.is_empty() && is_held(agent, service) {
            // It was never installed.
            return Some(false);
        }
        let runs = revisions::heads_of(node, runs)?;
        let newest = self.state.view().target_heads(&node.subcluster);
        if runs == newest {
            return Some(true);
        }
        // A report may name revisions that a restore has lost.
        let changed = self.changed_services(node, &runs, &newest).ok()?;
        Some(!changed.contains(service))
    }

    /// Says which revision a service lacks, and why. `None` if it lacks none, or that is not known.
    pub fn lag(
        self,
        follower: &Follower,
        service: &str,
        stages_of: impl Fn(&RepoName, u64) -> Result<Stages>,
    ) -> Result<Option<Lag>> {
        let Follower { node, evidence, .. } = follower;
        let view = self.state.view();
        // A service that was never installed came after the revisions that all others have accepted.
        let runs =
            revisions::heads_of(node, evidence.runs_of(service)).or_else(|| revisions::heads_of(node, evidence.runs()));
        let Some(runs) = runs else { return Ok(None) };
        let commits = self.commit_effects(node, &runs, &view.target_heads(&node.subcluster))?.unwrap_or_default();
        let changing = commits.into_iter().filter(|commit| commit.services.contains(service));
        let Some(first) = changing.flat_map(|commit| commit.parts).find(|part| part.undone.is_none()) else {
            return Ok(None);
        };

        let repo: RepoName = first.repo.parse().map_err(Error::internal)?;
        let revision = (&repo, first.revision);
        let stages = stages_of(&repo, first.revision)?;
        let judged = self.verdicts(std::slice::from_ref(follower), revision, &stages, Scope::Revision)?.pop();
        let (reason, remedy) = match (judged, stages.get(&node.subcluster)) {
            (None, Some(stage)) if stage.state != RolloutStage::Done => why_not_reached(stage),
            (Some(judged), _) => why_not_run(node, &self.shown(&judged, revision), &repo, first.revision),
            (None, _) => return Ok(None),
        };
        Ok(Some(Lag { repo: first.repo, revision: first.revision, reason, remedy }))
    }
}

/// Returns the reason and the remedy for a node whose ring has not begun.
fn why_not_reached(stage: &SubclusterRollout) -> (String, String) {
    let subcluster = &stage.subcluster;
    if let Some(queue) = verdict::queue(stage) {
        return (queue, verdict::ways_out(subcluster));
    }
    if stage.state != RolloutStage::Running {
        let reason = stage.reason.clone().unwrap_or_else(|| "its rollout is about to begin".to_owned());
        return (reason, format!("`eccfg rollout --repo {subcluster}` shows how it goes on"));
    }
    let ring = stage.rings.iter().rfind(|ring| ring.reached).map_or("", |ring| &ring.name);
    let hold = stage.hold_left.map(|left| format!(", whose hold lasts another {left}")).unwrap_or_default();
    let remedy = format!("wait, or begin the next ring with `eccfg rollout promote --repo {subcluster}`");
    (format!("its rollout is in the ring {ring}{hold}"), remedy)
}

/// The same for a node that has the revision in its target.
fn why_not_run(node: &NodeRecord, shown: &RolloutNode, repo: &RepoName, revision: u64) -> (String, String) {
    let name = &node.name;
    let remedy = match (shown.state, &shown.failure) {
        (NodeHealth::Failed, Some(failure)) => remedy_for(failure, name.as_str(), shown.reason.as_deref()),
        (NodeHealth::Silent, _) => format!("start {name} and its agent, which then catches up"),
        (NodeHealth::Manual, _) => format!("run `eccfg pull` on {name}"),
        _ => format!("`eccfg wait {revision} --repo {repo}` shows how it ends"),
    };
    (verdict::result(shown), remedy)
}

fn is_held(agent: &NodeEvidence, service: &str) -> bool {
    agent.held().is_some_and(|held| held.contains_key(service))
}
