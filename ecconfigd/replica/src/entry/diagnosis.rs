//! What the diagnosis keeps in the replicated state. The order of variants and fields is the format.

use serde::{Deserialize, Serialize};

use super::NodeName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosisChange {
    /// A finding that has a record keeps it. Ended ones are named by their ids.
    Findings {
        begun: Vec<FindingRecord>,
        ended: Vec<String>,
    },
    /// Replaces the silence with the same selector.
    Silence(SilenceRecord),
    EndSilence(Selector),
    /// A client has received a whole backup.
    BackupTaken,
}

/// Since when a finding holds, so that all servers name the same time, also after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingRecord {
    pub id: String,
    pub node: Option<String>,
    pub since_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilenceRecord {
    pub selector: Selector,
    /// By the wall clock.
    pub until_ms: u64,
    pub reason: String,
    pub by: String,
}

/// Selects findings. An absent field matches all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    pub code: Option<String>,
    pub node: Option<NodeName>,
    pub subject: Option<String>,
}

/// `CODE/NODE/SUBJECT`, with `*` for what is absent. This is also the key of a silence.
impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [self.code.as_deref(), self.node.as_ref().map(NodeName::as_str), self.subject.as_deref()];
        f.write_str(&parts.map(|part| part.unwrap_or("*")).join("/"))
    }
}
