//! The difference that a change makes to the plans of nodes.

use serde::{Deserialize, Serialize};

/// What a change does to the nodes that follow its repository.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ChangeEffect {
    /// The nodes whose services or daemons are affected, the largest group first.
    pub groups: Vec<EffectGroup>,
    /// The nodes that were not compared: the caller may not read all their files, or the time ran out.
    pub unknown: Vec<String>,
}

/// Nodes on which the same lines change.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EffectGroup {
    /// The nodes.
    pub nodes: Vec<String>,
    /// The affected services. A daemon is named by its document, such as `logd.toml`.
    pub services: Vec<String>,
    /// The difference of the rendered files and merged documents on the first node, in git's format.
    pub patch: String,
    /// True when the patch was left out because of the size of the response.
    pub truncated: bool,
    /// Why files cannot be rendered.
    pub problems: Vec<String>,
    /// What is not known about these nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}
