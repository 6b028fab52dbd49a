//! State Machine Safety: if a node has applied an entry at an index, no other node applies a different one
//! there. The same holds for the records of revisions.

use super::super::oracle::{AppliedEntry, Revision};
use super::Violation;
use crate::raft::LogId;
use crate::state::State;

/// Compares a node's entry with the one that another node applied at this index.
pub(crate) fn same_entry(node: u64, id: LogId, payload: &[u8], known: &AppliedEntry) -> Result<(), Violation> {
    if id == known.id && payload == known.payload {
        return Ok(());
    }
    Err(Violation(format!("n{node} applied {id}, another node applied {}", known.id)))
}

/// Compares a node's record of a revision with the log.
pub(crate) fn check_record(node: u64, state: &State, expected: &Revision) -> Result<(), Violation> {
    let (repo, number) = (&expected.repo, expected.head.revision);
    let found = state.revision(repo, number).map_err(|error| error.to_string())?;
    let found = found.map(|record| Revision {
        repo: record.repo,
        head: crate::entry::Head { revision: record.revision, commit: record.commit },
        message: record.message,
        paths: record.paths,
    });
    if found.as_ref() == Some(expected) {
        return Ok(());
    }
    Err(Violation(format!("n{node} has {found:?} as r{number} of {repo}, the log says {expected:?}")))
}
