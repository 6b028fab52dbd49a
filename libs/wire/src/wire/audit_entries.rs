//! Entries of the audit log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What became of an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AuditResult {
    /// It was done.
    Done,
    /// The caller had no permission to it, or no valid login.
    Denied,
    /// It was allowed and could not be done.
    Failed,
}

impl AuditResult {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Denied => "denied",
            Self::Failed => "failed",
        }
    }
}

/// An entry of the audit log. The order of the fields is that of the stored line, which its hash covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// Counts from 1 without gaps.
    pub number: u64,
    /// The leader's wall clock.
    pub time: String,
    /// The account, `node:NAME` for a node, or empty without a login.
    pub user: String,
    /// The id of the API token that the user logged in with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The client's address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from: String,
    /// The action, such as `commit`, `login` or `user.remove`.
    pub action: String,
    /// What it was done to: a repository, an account, a node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub on: String,
    /// The revisions that it created, by repository.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revisions: BTreeMap<String, u64>,
    pub result: AuditResult,
    /// The reason of a denial or failure, or further facts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// How often it happened, if equal events were summed up in one entry.
    #[serde(default = "once", skip_serializing_if = "is_once")]
    pub count: u32,
}

/// Entries that follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRange {
    pub first: u64,
    pub last: u64,
}

/// Names missing entries, for people; `None` if there are none.
pub fn missing_entries(ranges: &[EntryRange]) -> Option<String> {
    let ranges: Vec<String> = ranges.iter().map(|EntryRange { first, last }| format!("{first} to {last}")).collect();
    (!ranges.is_empty()).then(|| {
        let ranges = ranges.join(" and ");
        format!("entries {ranges} of the audit log are missing: no server that can be reached has them")
    })
}

fn once() -> u32 {
    1
}

fn is_once(count: &u32) -> bool {
    *count == 1
}
