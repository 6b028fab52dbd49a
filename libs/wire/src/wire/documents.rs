//! Effective documents of a node, with the origin of each value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Head;

/// The effective document of a node: all layers along its search path, merged; the most specific one wins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EffectiveDocument {
    /// The node's subcluster.
    pub subcluster: String,
    /// The node.
    pub node: String,
    /// The name of the file, relative to each directory of the search path.
    pub file: String,
    /// The directories of the search path, most specific first.
    pub search_path: Vec<String>,
    /// The merged document. For a file that is no document, this is its text.
    #[cfg_attr(feature = "schema", schema(value_type = Value))]
    pub value: serde_json::Value,
    /// The origin of each value, by dotted key.
    pub origins: BTreeMap<String, Origin>,
    /// The revision that was read of each repository, by name.
    pub repos: BTreeMap<String, Head>,
}

/// The location that a value was read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Origin {
    /// The repository.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repo: String,
    /// The path in a working copy, such as `global/cluster.toml`.
    pub file: String,
    /// The line number, from 1.
    pub line: u32,
}

/// A file that a node's services install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RenderedFile {
    /// Its name on the node, relative to the directories of the search path, such as `nginx/nginx.conf`.
    pub name: String,
    /// The file of the layers that it comes from, such as `default/nginx/nginx.conf.j2`.
    pub path: String,
    /// True if it is rendered for the node.
    pub template: bool,
}
