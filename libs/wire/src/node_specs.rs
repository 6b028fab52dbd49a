//! What a client has to know about nodes to preview a change for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::report::Partial;
use crate::spec::NodeSpec;

/// The nodes of a subcluster, for previews that a client makes from its own files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeSpecs {
    /// The cluster version, which `eccfg` of the previous release requires.
    pub cluster_version: u32,
    /// The enrolled nodes.
    pub nodes: Vec<NodeSpec>,
    /// If the request asks for it: what the nodes run that lack the newest revisions or have a failed service, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<String, Partial>,
}
