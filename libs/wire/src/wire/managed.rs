//! What the agent of a managed node asks the servers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Head;

/// The revisions whose services a node is about to use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClearanceRequest {
    /// By repository. Default: the newest.
    pub repos: BTreeMap<String, Head>,
    /// The names of the node's operating system, such as `debian`. Default: those that it has reported.
    pub systems: Vec<String>,
}

/// What keeps a managed node from using its services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Clearance {
    pub unreviewed: Vec<UnreviewedFile>,
    /// True if all later commits are judged with this node's services.
    pub is_final: bool,
}

/// A file that no account with `control` has changed last, or accepted for the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UnreviewedFile {
    /// As in a working copy.
    pub path: String,
    pub sha256: String,
    /// The service that uses it. Absent if the file declares services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

/// The facts of a machine that has just enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FirstFacts {
    /// The content of `NODE/facts.toml`.
    pub text: String,
}
