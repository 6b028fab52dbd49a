//! Deployments from a repository's source: a project on a git host, whose job sends the tree of one commit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::text::names;
use crate::units::HumanDuration;
use crate::{ChangeEffect, ChangeRequest, Mistake, RepoChanges, RevisionSpec};

/// The most ancestors that a [`DeployRequest`] names.
pub const MAX_ANCESTORS: usize = 10_000;
/// The root of the source, as the `directory` of a deployment.
pub const ROOT: &str = ".";

/// The tree of a commit of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeployRequest {
    /// Any revision of the repository. It only keeps the request small: nothing is merged.
    pub base: RevisionSpec,
    /// The changes that turn the tree of `base` into the tree of the source.
    pub changes: Vec<ChangeRequest>,
    /// The id of the source's commit.
    pub commit: String,
    /// The first line of its message.
    pub title: String,
    pub author_name: String,
    pub author_email: String,
    /// The date of its committer, in seconds since 1970. Without it, a diverged commit is never refused as late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed_s: Option<u64>,
    /// The directory of the source that has the tree. The root is `.`.
    pub directory: String,
    /// The ids of the commit's newest ancestors, children before their parents. At most 10,000.
    #[serde(default)]
    pub ancestors: Vec<String>,
    /// Those of the commit and its ancestors whose messages call them reverts.
    #[serde(default)]
    pub reverts: Vec<String>,
    /// True if the checkout lacks older commits.
    #[serde(default)]
    pub shallow: bool,
    /// Refuse the commit unless it has been healthy in this repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// For `after`, it is enough that the commit has been healthy on all nodes that were not absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_absent: bool,
    /// Deploy files again that the cluster has reverted.
    #[serde(default)]
    pub retry: bool,
    /// Deploy although that drops direct commits, deletes files for the first time, is late, or may be the wrong tree.
    #[serde(default)]
    pub force: bool,
    /// The tree that the same commit has for `global`. Only for the dry run of a subcluster, which then assumes that
    /// this tree is deployed first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub global: Option<RepoChanges>,
}

/// What a deployment would do. Nothing was committed.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeploymentPreview {
    /// The paths of the repository that would be added.
    pub added: Vec<String>,
    /// Those that would get another content or mode.
    pub modified: Vec<String>,
    /// Those that would be deleted.
    pub deleted: Vec<String>,
    /// Why the servers or nodes would refuse the deployment.
    #[serde(rename = "findings")]
    pub mistakes: Vec<Mistake>,
    /// What would be accepted, and may be a mistake.
    pub notes: Vec<Mistake>,
    /// The difference of the nodes' plans. Absent if the gate refuses the tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<ChangeEffect>,
}

/// Makes one account the only writer of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SourceRequest {
    pub account: String,
    /// Where people find the project. The servers never contact it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// Which commit of its source a repository runs, and what differs from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SourceStatus {
    pub repo: String,
    /// The only account that may commit, if there is one.
    pub account: Option<String>,
    /// True if that account was removed, or has lost the permissions to deploy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_writer: bool,
    pub url: Option<String>,
    /// The newest deployment that the cluster has not reverted.
    pub current: Option<DeployedCommit>,
    /// The deployments after it, all of which the cluster has reverted. Newest first.
    pub reverted: Vec<DeployedCommit>,
    /// The paths at which the repository differs from the newest deployment, reverted or not.
    pub differences: Vec<String>,
    /// The commits since the current deployment, if something differs. Oldest first.
    pub direct_commits: Vec<DirectCommit>,
    /// The nodes with an agent that are not healthy with these files.
    pub lagging_nodes: Vec<String>,
    /// Those of them that were silent before they could get any change since the last healthy deployment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent_nodes: Vec<String>,
    /// The files that were edited or deleted by hand, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub edited: BTreeMap<String, Vec<String>>,
    /// A line for each changed service that the other nodes cannot prove without the absent ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unproven: Vec<String>,
    /// The revisions with files of the source that the nodes roll back unless they are confirmed. Oldest first.
    #[serde(default)]
    pub unconfirmed: Vec<UnconfirmedRevision>,
}

/// A commit of the source that was deployed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeployedCommit {
    /// Its id in the source.
    pub commit: String,
    pub title: String,
    /// `Name <mail>`.
    pub author: String,
    pub directory: String,
    /// The revision that has its tree.
    pub revision: u64,
    /// The time of the deployment.
    pub time: String,
}

/// A revision that is neither a deployment nor the cluster's own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DirectCommit {
    pub revision: u64,
    /// `Name <mail>`.
    pub author: String,
    pub title: String,
}

/// A revision that awaits its confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UnconfirmedRevision {
    pub revision: u64,
    /// True if it is a direct commit, and no deployment.
    pub direct: bool,
    /// The time that is left. Absent while that time does not run.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub within: Option<HumanDuration>,
}

impl UnconfirmedRevision {
    /// Says in a line what happens to the revision, and which command keeps it.
    pub fn describe(&self, repo: &str) -> String {
        let revision = self.revision;
        let kind = if self.direct { "direct commit" } else { "deployment" };
        let within = self.within.map(|left| format!(" in {left}")).unwrap_or_default();
        format!(
            "the {kind} r{revision} awaits its confirmation: the nodes roll it back{within} unless \
             `eccfg confirm {revision} --repo {repo}` keeps it"
        )
    }
}

impl DeployedCommit {
    /// Such as `0a1b2c3d4e (More workers)`.
    pub fn name(&self) -> String {
        format!("{:.10} ({})", self.commit, self.title)
    }
}

impl SourceStatus {
    /// The last deployment, even if the cluster has reverted it.
    pub fn newest(&self) -> Option<&DeployedCommit> {
        self.reverted.first().or(self.current.as_ref())
    }

    /// Says in a line which commit runs.
    pub fn headline(&self) -> String {
        let repo = &self.repo;
        let Some(current) = &self.current else { return format!("{repo} runs no commit of its source") };
        let verb = if self.lagging_nodes.is_empty() && self.edited.is_empty() { "runs" } else { "has" };
        format!("{repo} {verb} commit {} of its source, by {}", current.name(), current.author)
    }

    /// A line for each node with edits by hand.
    pub fn edits(&self) -> Vec<String> {
        self.edited.iter().map(|(node, files)| format!("edited by hand on {node}: {}", files.join(", "))).collect()
    }

    /// Says in a line that no account can deploy, if that is so.
    pub fn writer_warning(&self) -> Option<String> {
        let account = self.account.as_ref().filter(|_| self.lacks_writer)?;
        Some(format!(
            "no account can deploy to {}: its only writer {account} was removed or lacks the permissions",
            self.repo
        ))
    }

    /// Says why the repository differs from the newest deployment, and where. Empty if it does not.
    pub fn causes(&self) -> Vec<String> {
        let Some(newest) = self.newest().filter(|_| !self.differences.is_empty()) else { return Vec::new() };
        let mut lines = vec![format!("it differs from {:.10} in {}", newest.commit, listed(&self.differences))];
        for reverted in &self.reverted {
            lines.push(format!("the cluster has reverted {}", reverted.name()));
        }
        for DirectCommit { revision, author, title } in &self.direct_commits {
            lines.push(format!("r{revision} ({title}) is a direct commit by {author}"));
        }
        lines
    }

    /// All that keeps the nodes from running the newest deployment. Empty if they do.
    pub fn deviations(&self) -> Vec<String> {
        self.causes_with(&self.lagging_nodes)
    }

    /// The same for a caller that allows absent nodes.
    pub fn deviations_without_absent(&self) -> Vec<String> {
        let mut present = self.lagging_nodes.clone();
        present.retain(|node| !self.absent_nodes.contains(node));
        let mut lines = self.causes_with(&present);
        lines.extend_from_slice(&self.unproven);
        lines
    }

    fn causes_with(&self, lagging_nodes: &[String]) -> Vec<String> {
        let mut lines = self.causes();
        if !lagging_nodes.is_empty() {
            lines.push(format!("it is not healthy on {}", listed(lagging_nodes)));
        }
        lines
    }
}

fn listed(all: &[String]) -> String {
    names(&all.iter().map(String::as_str).collect::<Vec<_>>())
}
