//! The sources of repositories: setting them, and how far the nodes are with the newest deployment.

use ec_wire::NodeHealth;
use ec_wire::source::SourceStatus;
use ec_wire::sync::blocking;

use crate::actor::Actor;
use crate::commit::{CommitRequest, Propose as _, RepoChange, TriedDeployment, try_deployment};
use crate::core::Core;
use crate::entry::{Op, RepoName, SourceChange, SourceRecord};
use crate::error::{Error, Result};
use crate::source::{History, Standing, unconfirmed_revisions};
use crate::state::{Action, View};
use crate::verdict::effects::{Judged, Scope};
use crate::verdict::evidence::{Contacts, NodeEvidence};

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
    /// The operation that records the health of the newest deployment, unless it is on record already.
    new_health: Option<SourceChange>,
}

impl Sources<'_> {
    /// Whether an account exists, and has the permissions that every deployment needs.
    pub fn can_deploy(self, account: &str, repo: &RepoName) -> Result<bool> {
        let permissions = self.core.accounts().permissions(account, None)?;
        Ok(permissions.is_some_and(|permissions| {
            permissions.allow(Action::Commit(repo)) && permissions.allow(Action::Read(repo))
        }))
    }

    /// Makes an account the only writer of a repository.
    pub async fn set(self, actor: &Actor, repo: &RepoName, account: String, url: Option<String>) -> Result<()> {
        let op = Op::Source(SourceChange::Set { repo: repo.clone(), account, url });
        self.core.replicated().propose_simple(actor, op, "repository", repo.as_str()).await
    }

    pub async fn unset(self, actor: &Actor, repo: &RepoName) -> Result<()> {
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
        self.status(repo, &Standing::read(state, &self.core.view(), repo)?, record).map(Some)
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
        if let Some(healthy) = examined.new_health {
            // It is refused if another deployment was faster, and then this one has no evidence.
            self.core.writer(&Actor::Server).propose_one(Op::Source(healthy)).await?;
        }
        Ok(Some(examined.status))
    }

    /// Checks the repositories of a confirmed commit. Its job has ended, and nodes may be off when the next one asks.
    pub async fn check_confirmed(self, repos: Vec<RepoName>) {
        for repo in repos {
            if matches!(self.core.replicated().state().source(&repo), Ok(Some(_)))
                && let Err(error) = self.check(&repo).await
            {
                tracing::debug!(%repo, %error, "the health of a confirmed deployment is recorded later");
            }
        }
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
        let mut status = self.status(repo, &standing, state.source(repo)?.unwrap_or_default())?;
        status.unconfirmed = unconfirmed_revisions(state, &view, repo)?;
        let Some((newest, revision)) = standing.newest().zip(standing.revision_to_run()) else {
            return Ok(Examined { status, new_health: None });
        };

        let effects = self.core.effects();
        let followers = effects.followers(repo, contacts)?;
        let stages = self.core.rollouts().stages(repo, revision)?;
        // A deployment answers for all services.
        let judged = effects.verdicts(&followers, (repo, revision), &stages, Scope::WholeNodes)?;
        let lagging =
            judged.iter().filter(|judged| judged.health() != NodeHealth::Healthy).map(|judged| judged.follower);
        let to_come = followers.iter().filter(|follower| follower.is_to_come(&stages));
        status.lagging_nodes = lagging.chain(to_come.clone()).map(|follower| follower.node.name.to_string()).collect();
        status.lagging_nodes.sort();
        for follower in judged.iter().map(|judged| judged.follower).chain(to_come) {
            let files = edited_files(&follower.evidence, repo);
            if !files.is_empty() {
                status.edited.insert(follower.node.name.to_string(), files);
            }
        }
        if judged.iter().any(|judged| judged.health() == NodeHealth::Silent) {
            self.add_absence(repo, revision, &judged, &mut status)?;
        }

        if judged.is_empty() || newest.was_healthy || is_unconfirmed(&view, repo) {
            return Ok(Examined { status, new_health: None });
        }
        let new_health = self.new_health(repo, newest.number, &status)?;
        Ok(Examined { status, new_health })
    }

    fn status(self, repo: &RepoName, standing: &Standing, record: SourceRecord) -> Result<SourceStatus> {
        let mut status = standing.status(record);
        if let Some(account) = &status.account {
            status.lacks_writer = !self.can_deploy(account, repo)?;
        }
        Ok(status)
    }

    fn add_absence(
        self,
        repo: &RepoName,
        revision: u64,
        judged: &[Judged<'_>],
        status: &mut SourceStatus,
    ) -> Result<()> {
        let effects = self.core.effects();
        let view = self.core.view();
        let changes = History::read(self.core.replicated().state(), &view, repo)?.unproven_changes()?;
        let absent = judged.iter().filter(|judged| effects.is_absent(judged, &changes));
        status.absent_nodes = absent.map(|judged| judged.follower.node.name.to_string()).collect();
        status.absent_nodes.sort();
        // While other nodes lag, the deployment fails anyway, and the comparison of plans is saved.
        if let Some(first_change) = changes.first().filter(|_| status.absent_nodes == status.lagging_nodes) {
            status.unproven = effects.unproven_services(judged, first_change, revision)?;
        }
        Ok(())
    }

    fn new_health(self, repo: &RepoName, number: u64, status: &SourceStatus) -> Result<Option<SourceChange>> {
        if status.deviations().is_empty() {
            return Ok(Some(SourceChange::Healthy { repo: repo.clone(), number }));
        }
        let is_recorded = self.core.replicated().state().deployment_details(repo, number)?.healthy_without.is_some();
        if is_recorded || !status.deviations_without_absent().is_empty() {
            return Ok(None);
        }
        Ok(Some(SourceChange::HealthyWithout { repo: repo.clone(), number, absent: status.absent_nodes.clone() }))
    }
}

/// Installed files count only for the subcluster.
fn edited_files(agent: &NodeEvidence, repo: &RepoName) -> Vec<String> {
    let mut files = agent.edited();
    files.retain(|path| path.starts_with("global/") == repo.is_global());
    files
}

/// Whether a commit of the repository waits for its confirmation.
fn is_unconfirmed(view: &View, repo: &RepoName) -> bool {
    view.unconfirmed_revisions(repo).next().is_some()
}
