//! The properties of the system, one per file.

pub(super) mod acknowledged_commits_stay;
pub(super) mod cluster_clock_is_bounded;
pub(super) mod correct_nodes_stay_in_service;
pub(super) mod keys_are_idempotent;
pub(super) mod objects_are_complete;
pub(super) mod push_results_match_log;
pub(super) mod reads_are_linearizable;
pub(super) mod refs_match_log;
pub(super) mod rejected_commits_never_happen;
pub(super) mod replicas_are_equal;
pub(super) mod revisions_are_unique;
pub(super) mod state_machine_safety;
pub(super) mod watch_has_no_gaps;

/// What a run has observed that must never happen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation(pub(crate) String);

impl From<String> for Violation {
    fn from(what: String) -> Self {
        Self(what)
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}
