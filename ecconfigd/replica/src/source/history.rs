//! What became of a commit of the source in a repository.

use ec_wire::text::names;
use repos::Oid;

use super::standing::{changes_source, is_taken_back};
use crate::entry::{DeploymentRecord, RepoName, RevisionRecord};
use crate::error::Result;
use crate::request::Deployment;
use crate::revisions;
use crate::revisions::history::open_changes;
use crate::state::{State, View};

/// A commit is looked for among so many deployments.
const SEARCHED_DEPLOYMENTS: usize = 1000;

pub(crate) struct History<'a> {
    state: &'a State,
    view: &'a View,
    repo: &'a RepoName,
    /// Newest first.
    deployments: Vec<DeploymentRecord>,
}

/// Why a repository is no proof that a commit works.
pub(super) enum Flaw {
    NotDeployed,
    Reverted,
    Pinned,
    /// The revision and the author of a later direct commit.
    ChangedBy(u64, String),
    /// This revision awaits its confirmation.
    Unconfirmed(u64),
    /// It was healthy only without these nodes.
    Absent(Vec<String>),
    Replaced,
    NotAccepted,
}

impl Flaw {
    pub(super) fn reason(&self) -> String {
        match self {
            Self::NotDeployed => "it was not deployed there".to_owned(),
            Self::Reverted => "the cluster has reverted it there".to_owned(),
            Self::Pinned => "its rollout has stopped there".to_owned(),
            Self::ChangedBy(revision, author) => {
                format!("the direct commit r{revision} by {author} has changed its files there")
            }
            Self::Unconfirmed(revision) => format!("r{revision} awaits its confirmation there"),
            Self::Absent(nodes) => {
                format!(
                    "it has not reached the silent {}",
                    names(&nodes.iter().map(String::as_str).collect::<Vec<_>>())
                )
            }
            Self::Replaced => {
                "a later deployment replaced it before it was healthy on all nodes and confirmed".to_owned()
            }
            Self::NotAccepted => "not all of its nodes have accepted it, or it has none".to_owned(),
        }
    }

    pub(super) fn remedy(&self, repo: &RepoName) -> String {
        match self {
            Self::Unconfirmed(revision) => format!("test it there, then run `eccfg confirm {revision} --repo {repo}`"),
            Self::Absent(_) => "start these nodes, or accept their absence with --allow-absent".to_owned(),
            Self::Replaced => "run the job of the newest commit".to_owned(),
            Self::NotDeployed | Self::Reverted | Self::Pinned | Self::ChangedBy(..) | Self::NotAccepted => {
                format!("deploy this commit to {repo} first")
            }
        }
    }
}

impl<'a> History<'a> {
    pub(crate) fn read(state: &'a State, view: &'a View, repo: &'a RepoName) -> Result<Self> {
        let mut deployments = Vec::new();
        let mut next = state.newest_deployment(repo)?;
        while let Some(record) = next.filter(|_| deployments.len() < SEARCHED_DEPLOYMENTS) {
            next = state.deployment_before(repo, &record)?;
            deployments.push(record);
        }
        Ok(Self { state, view, repo, deployments })
    }

    /// Returns the newest deployment, if this commit was deployed before it and is another one.
    pub(super) fn successor_of(&self, commit: Oid) -> Option<&DeploymentRecord> {
        let was_deployed = self.deployments.iter().any(|record| record.commit == commit);
        self.deployments.first().filter(|newest| was_deployed && newest.commit != commit)
    }

    /// Says why the repository is no proof that the commit works. `None` if it is one.
    pub(super) fn why_unproven(&self, deployment: &Deployment) -> Result<Option<Flaw>> {
        let mut newest_reason = None;
        for record in self.deployments.iter().filter(|record| record.commit == deployment.commit) {
            let Some(why) = self.flaw(record, deployment.extension.allows_absent)? else { return Ok(None) };
            newest_reason = newest_reason.or(Some(why));
        }
        Ok(Some(newest_reason.unwrap_or(Flaw::NotDeployed)))
    }

    fn flaw(&self, record: &DeploymentRecord, allows_absent: bool) -> Result<Option<Flaw>> {
        if is_taken_back(self.state, self.view, self.repo, record)? {
            return Ok(Some(Flaw::Reverted));
        }
        let mut stops = self.view.rollouts.values().flat_map(|rollouts| &rollouts.stops);
        if stops.any(|stop| stop.holds(self.repo, record.brought_by)) {
            return Ok(Some(Flaw::Pinned));
        }
        // Any direct commit may be the repair of what the deployment has broken.
        let later = open_changes(self.state, self.view, self.repo, (record.head.revision, u64::MAX))?;
        if let Some(direct) = later.iter().find(|later| changes_source(later) && !self.is_deployment(later)) {
            return Ok(Some(Flaw::ChangedBy(direct.revision, direct.author.clone())));
        }
        if record.was_healthy {
            return Ok(None);
        }
        if let Some(absent) = self.state.deployment_details(self.repo, record.number)?.healthy_without {
            return Ok(if allows_absent { None } else { Some(Flaw::Absent(absent)) });
        }
        // Only the newest deployment can still become healthy, and only while no confirmation is awaited.
        if self.deployments.first() != Some(record) {
            return Ok(Some(Flaw::Replaced));
        }
        let awaited = self.view.unconfirmed_revisions(self.repo).next();
        Ok(Some(awaited.map_or(Flaw::NotAccepted, Flaw::Unconfirmed)))
    }

    /// Returns the revisions in which users have changed files of the source since the last healthy deployment, oldest
    /// first, also the reverted ones. Without a healthy deployment, they begin with the first one.
    pub(crate) fn unproven_changes(&self) -> Result<Vec<RevisionRecord>> {
        let Some(proven) = self.last_proven_revision()? else { return Ok(Vec::new()) };
        let newest = self.view.head(self.repo).map_or(0, |head| head.revision);
        let mut changes = Vec::new();
        for number in proven + 1..=newest {
            let record = self.state.revision(self.repo, number)?;
            changes
                .extend(record.filter(|record| changes_source(record) && !revisions::is_by_cluster(self.view, record)));
        }
        Ok(changes)
    }

    /// `None` before the first deployment.
    fn last_proven_revision(&self) -> Result<Option<u64>> {
        for record in &self.deployments {
            if record.was_healthy || self.state.deployment_details(self.repo, record.number)?.healthy_without.is_some()
            {
                return Ok(Some(record.head.revision));
            }
        }
        let Some(first) = self.deployments.last() else { return Ok(None) };
        Ok(Some(first.brought_by.checked_sub(1).unwrap_or(first.head.revision)))
    }

    /// A deployment that changes no file has the head of another commit, whose message does not name it.
    pub(super) fn is_deployment(&self, revision: &RevisionRecord) -> bool {
        let mut at_revision = self.deployments.iter().filter(|record| record.head.revision == revision.revision);
        at_revision.any(|record| revision.message.contains(&record.commit.to_string()))
    }
}
