//! A node's refs and heads at an index are the result of the log up to that index.

use super::super::oracle::AppliedEntry;
use super::Violation;
use crate::state::View;

pub(crate) fn check(node: u64, view: &View, entry: &AppliedEntry) -> Result<(), Violation> {
    let index = entry.id.index;
    if !view.repos.keys().eq(entry.repos.keys()) {
        let (has, says) = (view.repos.keys().collect::<Vec<_>>(), entry.repos.keys().collect::<Vec<_>>());
        return Err(Violation(format!("n{node} has the repositories {has:?} at index {index}, the log says {says:?}")));
    }
    for (name, expected) in entry.repos.iter() {
        let Some(found) = view.repos.get(name) else { continue };
        if found.record.head != expected.head {
            let (has, says) = (found.record.head, expected.head);
            return Err(Violation(format!("n{node} has {name} at {has:?} at index {index}, the log says {says:?}")));
        }
        if !found.refs.iter().eq(expected.refs.iter()) {
            let (has, says) = (&found.refs, &expected.refs);
            return Err(Violation(format!(
                "n{node} has other refs of {name} at index {index}: {has:?}, the log says {says:?}"
            )));
        }
    }
    Ok(())
}
