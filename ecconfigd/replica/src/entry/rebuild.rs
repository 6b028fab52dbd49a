//! The record of a server that was rebuilt, because its log did not continue the cluster's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::model::Head;
use super::names::RepoName;

/// The newest rebuild of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildRecord {
    /// Its new Raft id.
    pub raft_id: u64,
    /// The only run of the server that may take that id. Another one may come from an older snapshot.
    pub run: u64,
    pub time_ms: u64,
    /// The heads that only this server had. They are in its quarantine.
    pub lost: BTreeMap<RepoName, Head>,
}
