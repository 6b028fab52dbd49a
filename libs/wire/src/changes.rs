//! Which commit changes which services of a node. From that an agent learns what has to stay with a failed service.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Head;

/// Stands for the working copy and the daemons' documents among services. No service has a space in its name.
pub const WORKING_COPY: &str = "working copy";

/// Whether revisions include all of `other`, and more.
pub fn is_later(heads: &BTreeMap<String, Head>, other: &BTreeMap<String, Head>) -> bool {
    let includes = |(repo, head): (&String, &Head)| heads.get(repo).is_some_and(|own| own.revision >= head.revision);
    heads != other && other.iter().all(includes)
}

/// Selects the revisions after `from` up to `to`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangesRequest {
    /// By repository.
    pub from: BTreeMap<String, Head>,
    /// By repository.
    pub to: BTreeMap<String, Head>,
}

/// What some revisions do to a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeChanges {
    /// Always true. Without it, an agent of the previous release could not join.
    pub partial: bool,
    /// Oldest first. Absent if the servers cannot tell, as for revisions that a restore has lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits: Option<Vec<CommitEffect>>,
}

/// What one commit does to a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommitEffect {
    /// One for each repository that it changes.
    pub parts: Vec<CommitPart>,
    /// The services whose plans it changes. `working copy` stands for what the daemons read.
    pub services: BTreeSet<String>,
}

/// The revision that a commit has made in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommitPart {
    pub repo: String,
    pub revision: u64,
    /// Present for a revert and for the revisions that it undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<UndoneSpan>,
}

/// A revert and what it undoes. Together they change nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UndoneSpan {
    /// The oldest revision that is undone.
    pub first: u64,
    /// The revision of the revert.
    pub revert: u64,
}

impl CommitEffect {
    /// Whether the commit makes a difference on the way between two sets of revisions, in either direction.
    pub fn lies_between(&self, one: &BTreeMap<String, Head>, other: &BTreeMap<String, Head>) -> bool {
        self.parts.iter().any(|part| match (one.get(&part.repo), other.get(&part.repo)) {
            (Some(one), Some(other)) => {
                part.counts_within(one.revision.min(other.revision), one.revision.max(other.revision))
            }
            _ => false,
        })
    }
}

impl CommitPart {
    fn counts_within(&self, after: u64, upto: u64) -> bool {
        let is_cancelled = self.undone.is_some_and(|span| after < span.first && span.revert <= upto);
        after < self.revision && self.revision <= upto && !is_cancelled
    }
}
