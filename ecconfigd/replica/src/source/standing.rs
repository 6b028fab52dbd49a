//! How a repository stands to its source: which deployment counts, and what has happened since.

use std::collections::BTreeSet;

use ec_wire::source::{DeployedCommit, DirectCommit, SourceStatus};
use repos::Draft;

use super::owned::{differences, is_owned};
use crate::entry::{DeploymentRecord, Head, RepoName, RevisionRecord, SourceRecord, rfc3339};
use crate::error::{Error, Result};
use crate::revisions;
use crate::revisions::history::{open_changes, why_reverted};
use crate::state::{State, View};

pub(crate) struct Standing {
    repo: RepoName,
    head: Head,
    /// The newest deployment that the cluster has not reverted.
    pub(crate) current: Option<DeploymentRecord>,
    /// The deployments after it, newest first.
    pub(super) reverted: Vec<DeploymentRecord>,
    /// The paths at which the head differs from the newest deployment.
    pub(crate) differences: BTreeSet<String>,
    /// The revisions since the current deployment in which users have changed files of the source. Oldest first.
    pub(super) direct_commits: Vec<RevisionRecord>,
}

impl Standing {
    pub(crate) fn read(state: &State, view: &View, repo: &RepoName) -> Result<Self> {
        let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
        let mut standing = Self {
            repo: repo.clone(),
            head: known.record.head,
            current: state.newest_deployment(repo)?,
            reverted: Vec::new(),
            differences: BTreeSet::new(),
            direct_commits: Vec::new(),
        };
        // The records may be newer than the view.
        let deployed = standing.current.as_ref().map(|newest| newest.head.revision);
        let Some(deployed) = deployed.filter(|revision| *revision < standing.head.revision) else {
            return Ok(standing);
        };

        while let Some(record) = &standing.current
            && is_taken_back(state, view, repo, record)?
        {
            let earlier = state.deployment_before(repo, record)?;
            standing.reverted.extend(std::mem::replace(&mut standing.current, earlier));
        }

        let draft = Draft::new(&known.store).map_err(Error::internal)?;
        let deployed_tree = revisions::tree_at(state, &draft, repo, deployed)?;
        let present = revisions::tree_at(state, &draft, repo, standing.head.revision)?;
        standing.differences = differences(&draft, repo, deployed_tree, present)?;

        // The revert of a deployment restores the direct commits before it.
        let oldest = standing.current.as_ref().or(standing.reverted.last());
        let since = oldest.map_or(deployed, |record| record.head.revision);
        standing.direct_commits = open_changes(state, view, repo, (since, u64::MAX))?;
        standing.direct_commits.retain(changes_source);
        Ok(standing)
    }

    /// The last deployment, even if the cluster has reverted it.
    pub(crate) fn newest(&self) -> Option<&DeploymentRecord> {
        self.reverted.first().or(self.current.as_ref())
    }

    /// The error for a commit that is older than the last deployment.
    pub(crate) fn refusal_of_older(&self, facts: String) -> Error {
        if self.reverted.is_empty() { Error::OlderCommit(facts) } else { Error::OlderThanReverted(facts) }
    }

    /// The newest revision of a user that has made the present files. 0 if none is known.
    pub(crate) fn last_change(&self) -> u64 {
        match self.direct_commits.last() {
            Some(direct) => direct.revision,
            None => self.current.as_ref().map_or(0, |current| current.brought_by),
        }
    }

    /// The revision from which on nodes have the present files of the source. `None` before the first deployment.
    pub(crate) fn revision_to_run(&self) -> Option<u64> {
        let deployed = self.newest()?.head.revision;
        let is_untouched = self.reverted.is_empty() && self.direct_commits.is_empty();
        Some(if is_untouched { deployed } else { self.head.revision })
    }

    /// The standing as the API shows it, without the nodes, the confirmations and the writer's permissions.
    pub(crate) fn status(&self, SourceRecord { account, url }: SourceRecord) -> SourceStatus {
        let direct_commits = self.direct_commits.iter().filter(|_| !self.differences.is_empty());
        SourceStatus {
            repo: self.repo.to_string(),
            account,
            url,
            current: self.current.as_ref().map(deployed_commit),
            reverted: self.reverted.iter().map(deployed_commit).collect(),
            differences: self.differences.iter().cloned().collect(),
            direct_commits: direct_commits.map(direct_commit).collect(),
            ..SourceStatus::default()
        }
    }
}

/// Whether the cluster has reverted a deployment, as it did up to version 6.
pub(super) fn is_taken_back(state: &State, view: &View, repo: &RepoName, record: &DeploymentRecord) -> Result<bool> {
    Ok(why_reverted(state, view, repo, record.brought_by)?.is_some())
}

/// Whether a revision changes a file that the cluster does not own.
pub(super) fn changes_source(record: &RevisionRecord) -> bool {
    record.paths_truncated || record.paths.iter().any(|path| !is_owned(&record.repo, path))
}

pub(super) fn deployed_commit(record: &DeploymentRecord) -> DeployedCommit {
    DeployedCommit {
        commit: record.commit.to_string(),
        title: record.title.clone(),
        author: record.author.clone(),
        directory: record.directory.clone(),
        revision: record.head.revision,
        time: rfc3339(record.time_ms),
    }
}

fn direct_commit(record: &RevisionRecord) -> DirectCommit {
    let title = record.message.lines().next().unwrap_or_default().to_owned();
    DirectCommit { revision: record.revision, author: record.author.clone(), title }
}
