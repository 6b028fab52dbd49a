//! A repository's revision numbers are unique: no two clients got the same number for different commits, and
//! every node's records are numbered from 1 without gaps.

use std::collections::BTreeMap;

use super::super::history::Ack;
use super::Violation;
use crate::state::State;

pub(crate) fn check_acks(acks: &[Ack]) -> Result<(), Violation> {
    let mut by_revision = BTreeMap::new();
    for ack in acks {
        let before = by_revision.insert((&ack.repo, ack.head.revision), ack);
        if let Some(before) = before.filter(|before| before.message != ack.message) {
            return Err(Violation(format!("two commits got the same revision: {before:?} and {ack:?}")));
        }
    }
    Ok(())
}

pub(crate) fn check_node(node: u64, state: &State) -> Result<(), Violation> {
    for (name, repo) in state.view().repos.iter() {
        let head = repo.record.head;
        let records = state.revisions(name, 1, u64::MAX).map_err(|error| error.to_string())?;
        let numbers: Vec<u64> = records.iter().map(|record| record.revision).collect();
        if numbers != (1..=head.revision).collect::<Vec<_>>() {
            return Err(Violation(format!("n{node} has {name} at r{} with the revisions {numbers:?}", head.revision)));
        }
        if records.last().is_some_and(|last| last.commit != head.commit) {
            return Err(Violation(format!("n{node}: the newest record of {name} is not its head {head:?}")));
        }
    }
    Ok(())
}
