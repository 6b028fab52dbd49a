//! What a node has said about a history that the servers have forgotten.
//!
//! The record is replicated, so it also counts while the node is away. It outlasts the new epoch, because the node's
//! repositories still have the commits then.

use std::collections::BTreeMap;

use ec_wire::Head;
use serde::{Deserialize, Serialize};

use crate::entry::ReportRecord;

/// JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AheadRecord {
    /// The programs that wait for a new epoch, each with the epoch that it is in.
    pub held: BTreeMap<String, u64>,
    /// When the first of them said so.
    pub held_time_ms: u64,
    /// The heads in the node's working copy that the cluster lacks.
    pub lost: BTreeMap<String, Head>,
    pub lost_time_ms: u64,
}

impl AheadRecord {
    /// The name under which the record stands among a node's reports.
    pub const NAME: &'static str = "+history";

    pub fn parse(stored: Option<ReportRecord>) -> Self {
        stored.and_then(|stored| serde_json::from_slice(&stored.json).ok()).unwrap_or_default()
    }

    /// Whether a program still waits when the cluster is in this epoch.
    pub fn is_held(&self, epoch: u64) -> bool {
        self.held.values().any(|held_in| *held_in >= epoch)
    }
}
