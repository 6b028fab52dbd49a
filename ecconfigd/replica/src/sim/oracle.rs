//! A reference model of the replicated state: a second, simpler interpretation of the log with a few maps.
//!
//! Every entry that any node applied is added once. Two nodes that applied different entries at one index are
//! detected at once; a node's state at an index is compared with the model's at that index.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::EntryPayload;
use repos::{Oid, RefName};

use super::invariants::{Violation, keys_are_idempotent, state_machine_safety};
use crate::entry::{ChangeSet, Head, Op, RepoName};
use crate::raft::{Entry, LogId};
use crate::state::State;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Repo {
    pub(super) refs: BTreeMap<RefName, Oid>,
    pub(super) head: Head,
    pub(super) main: RefName,
}

/// The repositories after an entry.
pub(super) type Repos = BTreeMap<RepoName, Repo>;

/// A revision that an entry created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) repo: RepoName,
    pub(super) head: Head,
    pub(super) message: String,
    pub(super) paths: Vec<String>,
}

/// An applied entry and the model's state after it.
pub(super) struct AppliedEntry {
    pub(super) id: LogId,
    pub(super) payload: Vec<u8>,
    pub(super) repos: Arc<Repos>,
    pub(super) revisions: Vec<Revision>,
    /// The running hash at this index, as reported by the first node that reached it.
    pub(super) hash: std::sync::OnceLock<(u64, [u8; 32])>,
}

#[derive(Default)]
pub(super) struct Oracle {
    entries: Vec<AppliedEntry>,
    keys: BTreeMap<(String, String), [u8; 16]>,
}

impl Oracle {
    /// The model at an index.
    pub(super) fn at(&self, index: u64) -> Option<&AppliedEntry> {
        self.entries.get(usize::try_from(index).ok()?)
    }

    /// The model at every index.
    pub(super) fn entries(&self) -> &[AppliedEntry] {
        &self.entries
    }

    /// All revisions in log order.
    pub(super) fn revisions(&self) -> impl Iterator<Item = &Revision> {
        self.entries.iter().flat_map(|entry| &entry.revisions)
    }

    /// The model at the last index.
    pub(super) fn newest(&self) -> Option<&AppliedEntry> {
        self.entries.last()
    }

    /// Adds an entry that a node has applied, or compares it with the known one.
    pub(super) fn add(&mut self, node: u64, entry: &Entry) -> Result<(), Violation> {
        let payload = match &entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Normal(command) => command.0.to_vec(),
            EntryPayload::Membership(members) => format!("{members:?}").into_bytes(),
        };
        if let Some(known) = self.at(entry.log_id.index) {
            return state_machine_safety::same_entry(node, entry.log_id, &payload, known);
        }
        if entry.log_id.index != self.entries.len() as u64 {
            let (index, expected) = (entry.log_id.index, self.entries.len());
            return Err(Violation(format!("n{node} applied index {index}, but no node has applied index {expected}")));
        }
        let mut repos = self.newest().map(|entry| entry.repos.clone()).unwrap_or_default();
        let mut revisions = Vec::new();
        if let EntryPayload::Normal(command) = &entry.payload {
            let proposal =
                command.decode().map_err(|error| format!("n{node} applied an entry that does not decode: {error}"))?;
            for op in &proposal.ops {
                self.op(op, Arc::make_mut(&mut repos), &mut revisions);
            }
        }
        keys_are_idempotent::check(self.revisions(), &revisions)?;
        let hash = std::sync::OnceLock::new();
        self.entries.push(AppliedEntry { id: entry.log_id, payload, repos, revisions, hash });
        Ok(())
    }

    fn op(&mut self, op: &Op, repos: &mut Repos, revisions: &mut Vec<Revision>) {
        match op {
            Op::CreateRepo { repo, head_ref } => {
                let head = Head { revision: 0, commit: Oid::NULL };
                repos.entry(repo.clone()).or_insert(Repo { refs: BTreeMap::new(), head, main: head_ref.clone() });
            }
            Op::Change(change) => self.change(change, repos, revisions),
            // Packs are valid here, and no other operation moves a ref.
            _ => {}
        }
    }

    fn change(&mut self, change: &ChangeSet, repos: &mut Repos, revisions: &mut Vec<Revision>) {
        let key = change.idempotency.as_ref().map(|key| (key.user.clone(), key.key.clone()));
        if key.as_ref().is_some_and(|key| self.keys.contains_key(key)) {
            return;
        }
        let holds = change.updates.iter().all(|update| {
            let Some(repo) = repos.get(&update.repo) else { return false };
            update.refs.iter().all(|one| *repo.refs.get(&one.name).unwrap_or(&Oid::NULL) == one.old)
        });
        if !holds {
            return;
        }
        for update in &change.updates {
            let Some(repo) = repos.get_mut(&update.repo) else { continue };
            for one in &update.refs {
                if one.new.is_null() {
                    repo.refs.remove(&one.name);
                } else {
                    repo.refs.insert(one.name.clone(), one.new);
                }
            }
            let Some(new) = &update.revision else { continue };
            let commit = repo.refs.get(&repo.main).copied().unwrap_or(Oid::NULL);
            repo.head = Head { revision: repo.head.revision + 1, commit };
            revisions.push(Revision {
                repo: update.repo.clone(),
                head: repo.head,
                message: new.message.clone(),
                paths: new.paths.clone(),
            });
        }
        if let Some(key) = key {
            let fingerprint = change.idempotency.as_ref().map(|key| key.fingerprint).unwrap_or_default();
            self.keys.insert(key, fingerprint);
        }
    }

    /// Compares a node's records of the revisions created after index `after` up to `upto` with the model.
    pub(super) fn check_records(
        &self,
        node: u64,
        state: &State,
        after: Option<u64>,
        upto: u64,
    ) -> Result<(), Violation> {
        let from = after.map_or(0, |after| after + 1);
        for index in from..=upto {
            for revision in self.at(index).into_iter().flat_map(|entry| &entry.revisions) {
                state_machine_safety::check_record(node, state, revision)?;
            }
        }
        Ok(())
    }
}
