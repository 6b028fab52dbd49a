//! Idempotency: a request that was retried under its key created one revision per repository. Requests have
//! unique messages, so a message that occurs twice in a repository means that one request was applied twice.

use super::super::oracle::Revision;
use super::Violation;

/// Checks new revisions against all older ones.
pub(crate) fn check<'a>(known: impl Iterator<Item = &'a Revision>, new: &[Revision]) -> Result<(), Violation> {
    for old in known {
        if let Some(again) = new.iter().find(|new| new.repo == old.repo && new.message == old.message) {
            return Err(Violation(format!("one request was applied twice: as {old:?} and as {again:?}")));
        }
    }
    Ok(())
}

/// The same in a node's own records, independently of the log.
pub(crate) fn check_node(node: u64, state: &crate::state::State) -> Result<(), Violation> {
    for (name, repo) in state.view().repos.iter() {
        let records = state.revisions(name, 1, repo.record.head.revision).map_err(|error| error.to_string())?;
        let mut seen = std::collections::BTreeMap::new();
        for record in records {
            if let Some(before) = seen.insert(record.message.clone(), record.revision) {
                let (message, again) = (record.message, record.revision);
                return Err(Violation(format!(
                    "n{node} applied {message:?} to {name} twice: as r{before} and as r{again}"
                )));
            }
        }
    }
    Ok(())
}
