//! The sources of repositories: setting them, and how far the nodes are with the newest deployment.

use cluster_api::NodeHealth;
use cluster_api::source::SourceStatus;
use cluster_api::sync::blocking;
use cluster_api::version::Feature;

use super::Core;
use crate::actor::Actor;
use crate::applied::Contacts;
use crate::commit::{CommitRequest, Propose as _, RepoChange, TriedDeployment, try_deployment};
use crate::entry::{Op, RepoName, SourceChange};
use crate::error::{Error, Result};
use crate::source::{Standing, unconfirmed_revisions};
use crate::state::View;

#[derive(Clone, Copy)]
pub struct Sources<'a> {
    core: &'a Core,
}

impl Core {
    pub fn sources(&self) -> Sources<'_> {
        Sources { core: self }
    }
}

/// A repository with a source, and its nodes.
struct Examined {
    status: SourceStatus,
    /// The number of the newest deployment, if it is healthy and that is not on record yet.
    newly_healthy: Option<u64>,
}

impl Sources<'_> {
    /// Refuses deployments and emergencies while servers of a former release are in the cluster.
    pub fn require(self) -> Result<()> {
        self.core.replicated().require(Feature::Sources)
    }

    /// Makes an account the only writer of a repository.
    pub async fn set(self, actor: &Actor, repo: &RepoName, account: String, url: Option<String>) -> Result<()> {
        self.require()?;
        let op = Op::Source(SourceChange::Set { repo: repo.clone(), account, url });
        self.core.replicated().propose_simple(actor, op, "repository", repo.as_str()).await
    }

    pub async fn unset(self, actor: &Actor, repo: &RepoName) -> Result<()> {
        self.require()?;
        let op = Op::Source(SourceChange::Unset { repo: repo.clone() });
        self.core.replicated().propose_simple(actor, op, "source", repo.as_str()).await
    }

    /// What a deployment would do, validated on the state of this server. `global` is the tree that the same commit of
    /// the source has for that repository.
    pub async fn dry_run(
        self,
        reader: &Actor,
        request: CommitRequest,
        global: Option<RepoChange>,
    ) -> Result<TriedDeployment> {
        let proposer = &self.core.inner.proposer;
        let state = proposer.state.clone();
        let time_ms = proposer.wall_ms();
        let gate = self.core.inner.options.limits.gate;
        let reader = reader.clone();
        blocking(move || try_deployment(state, gate, time_ms, &request, global.as_ref(), reader))
            .await
            .map_err(Error::internal)?
    }

    /// How a repository stands to its source, without its nodes. `None` if it has no source. Blocks.
    pub fn standing(self, repo: &RepoName) -> Result<Option<SourceStatus>> {
        let state = self.core.replicated().state();
        let Some(record) = state.source(repo)? else { return Ok(None) };
        Ok(Some(Standing::read(state, &self.core.view(), repo)?.status(record)))
    }

    /// The same with the nodes and the confirmations, for those of these repositories that have a source.
    pub async fn statuses(self, repos: Vec<RepoName>) -> Result<Vec<SourceStatus>> {
        Ok(self.examine_all(repos).await?.into_iter().map(|examined| examined.status).collect())
    }

    /// Returns the status of a repository, and records if its newest deployment is healthy. Once other commits follow,
    /// the nodes' reports no longer show that.
    pub async fn check(self, repo: &RepoName) -> Result<Option<SourceStatus>> {
        self.core.catch_up().await?;
        self.core.repos().get(repo)?;
        let Some(examined) = self.examine_all(vec![repo.clone()]).await?.pop() else { return Ok(None) };
        if let Some(number) = examined.newly_healthy {
            // It is refused if another deployment was faster, and then this one has no evidence.
            let healthy = SourceChange::Healthy { repo: repo.clone(), number };
            self.core.writer(&Actor::Server).propose_one(Op::Source(healthy)).await?;
        }
        Ok(Some(examined.status))
    }

    async fn examine_all(self, mut repos: Vec<RepoName>) -> Result<Vec<Examined>> {
        let state = self.core.replicated().state();
        repos.retain(|repo| !matches!(state.source(repo), Ok(None)));
        if repos.is_empty() {
            return Ok(Vec::new());
        }
        let contacts = self.core.agents().contacts().await;
        let core = self.core.clone();
        let examine = move || -> Result<Vec<Examined>> {
            repos.iter().map(|repo| core.sources().examine(repo, &contacts)).collect()
        };
        blocking(examine).await.map_err(Error::internal)?
    }

    /// Blocks.
    fn examine(self, repo: &RepoName, contacts: &Contacts) -> Result<Examined> {
        let state = self.core.replicated().state();
        let view = self.core.view();
        let standing = Standing::read(state, &view, repo)?;
        let mut status = standing.status(state.source(repo)?.unwrap_or_default());
        status.unconfirmed = unconfirmed_revisions(state, &view, repo)?;
        let Some(revision) = standing.revision_to_run() else { return Ok(Examined { status, newly_healthy: None }) };

        let stages = self.core.rollouts().stages(repo, revision)?;
        let mut has_healthy_node = false;
        for (node, agent) in self.core.effects().followers(repo, contacts)? {
            if self.core.effects().is_excused(&node, &agent, repo, revision) {
                continue;
            }
            let verdict = self.core.effects().verdict(&node, &agent, repo, revision, &stages);
            let is_in_force = verdict.is_some_and(|verdict| verdict.state == NodeHealth::Healthy);
            // An earlier deployment may have broken it, whose change this one contains.
            let has_broken_service = agent.probations().values().any(|probation| probation.failure.is_some());
            if is_in_force && agent.failure().is_none() && !has_broken_service {
                has_healthy_node = true;
            } else {
                status.lagging_nodes.push(node.name.to_string());
            }
        }

        let is_healthy = has_healthy_node && status.deviations().is_empty() && !may_be_reverted(&view, repo);
        let newly_healthy = standing.newest().filter(|newest| is_healthy && !newest.was_healthy);
        Ok(Examined { status, newly_healthy: newly_healthy.map(|newest| newest.number) })
    }
}

/// Whether a revert of the repository is due, or a commit waits for its confirmation.
fn may_be_reverted(view: &View, repo: &RepoName) -> bool {
    view.reverts.reverts.iter().any(|revert| revert.ranges.contains_key(repo))
        || view.reverts.confirmations.iter().any(|waiting| waiting.revisions.contains_key(repo))
}
