//! Moving a node to another subcluster.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// The subcluster that the node belongs to from now on.
    pub subcluster: String,
}

/// A node that was moved. Its programs follow within seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MovedNode {
    pub node: String,
    /// The same as `to` if the node was there already.
    pub from: String,
    pub to: String,
    /// Why the node's entry in `global/cluster.toml` has not followed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}
