//! Trial runs: nodes check a change that is not committed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::RepoChanges;

/// A change for nodes to check. It goes to every node that both `nodes` and `label` select, as far as they are given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TrialRequest {
    /// The base and changes of each repository, by name. Others are tried as they are.
    pub repos: BTreeMap<String, RepoChanges>,
    /// The nodes. Default: all with an agent that have one of the repositories.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The nodes with this label in `cluster.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// How long the nodes may take, such as `5m`. Default: one minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
}
