//! Durability: every acknowledged commit is in every member's history at the end, with the revision and the
//! commit id that the client got.

use super::super::history::Ack;
use super::Violation;
use crate::state::State;

pub(crate) fn check(node: u64, state: &State, acks: &[Ack]) -> Result<(), Violation> {
    for ack in acks {
        let found = state.revision(&ack.repo, ack.head.revision).map_err(|error| error.to_string())?;
        let found = found.map(|record| (record.commit, record.message));
        if found.as_ref() != Some(&(ack.head.commit, ack.message.clone())) {
            return Err(Violation(format!("n{node} lost {ack:?}, which was acknowledged: it has {found:?}")));
        }
    }
    Ok(())
}

/// The same for objects: the head reaches every acknowledged commit through its first parents.
pub(crate) fn check_objects(node: u64, state: &State, acks: &[Ack]) -> Result<(), Violation> {
    let missing = state.missing_objects();
    if !missing.is_empty() {
        return Err(Violation(format!("n{node} lacks objects that its refs name: {missing:?}")));
    }
    for (name, repo) in state.view().repos.iter() {
        let reader = repo.store.reader().map_err(|error| error.to_string())?;
        let mut chain = std::collections::BTreeSet::new();
        let mut at = repo.record.head.commit;
        while !at.is_null() && chain.insert(at) {
            let commit = reader.commit(at).map_err(|error| format!("n{node}, {name}, commit {at}: {error}"))?;
            at = commit.parents.first().copied().unwrap_or(repos::Oid::NULL);
        }
        let lost = acks.iter().find(|ack| ack.repo == *name && !chain.contains(&ack.head.commit));
        if let Some(lost) = lost {
            return Err(Violation(format!("n{node}: {lost:?} was acknowledged and is not in git's history of {name}")));
        }
    }
    Ok(())
}
