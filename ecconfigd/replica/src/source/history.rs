//! What became of a commit of the source in a repository.

use repos::Oid;

use super::standing::changes_source;
use crate::entry::{DeploymentRecord, RepoName, RevisionRecord};
use crate::error::Result;
use crate::rollout;
use crate::state::{State, View};

/// A commit is looked for among so many deployments.
const SEARCHED_DEPLOYMENTS: usize = 1000;

pub(super) struct History<'a> {
    state: &'a State,
    view: &'a View,
    repo: &'a RepoName,
    /// Newest first.
    deployments: Vec<DeploymentRecord>,
}

impl<'a> History<'a> {
    pub(super) fn read(state: &'a State, view: &'a View, repo: &'a RepoName) -> Result<Self> {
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
    pub(super) fn why_unproven(&self, commit: Oid) -> Result<Option<String>> {
        let mut newest_reason = None;
        for record in self.deployments.iter().filter(|record| record.commit == commit) {
            let Some(why) = self.flaw(record)? else { return Ok(None) };
            newest_reason = newest_reason.or(Some(why));
        }
        Ok(Some(newest_reason.unwrap_or_else(|| "it was not deployed there".to_owned())))
    }

    fn flaw(&self, record: &DeploymentRecord) -> Result<Option<String>> {
        if rollout::is_taken_back(self.state, self.view, self.repo, record)? {
            return Ok(Some("the cluster has reverted it there".to_owned()));
        }
        // Any direct commit may be the repair of what the deployment has broken.
        let later = rollout::changes_after(self.state, self.view, self.repo, record.head.revision)?;
        if let Some(direct) = later.iter().find(|later| changes_source(later) && !self.is_deployment(later)) {
            let RevisionRecord { revision, author, .. } = direct;
            return Ok(Some(format!("the direct commit r{revision} by {author} has changed its files there")));
        }
        Ok((!record.was_healthy).then(|| "not all of its nodes have accepted it, or it has none".to_owned()))
    }

    /// A deployment that changes no file has the head of another commit, whose message does not name it.
    fn is_deployment(&self, revision: &RevisionRecord) -> bool {
        let mut at_revision = self.deployments.iter().filter(|record| record.head.revision == revision.revision);
        at_revision.any(|record| revision.message.contains(&record.commit.to_string()))
    }
}
