//! Revisions for trial runs: built and validated like commits, but `main` does not move to them.

use std::collections::BTreeMap;

use repos::{Oid, RefName};

use super::build::{Batch, BatchBuilder, Decision};
use super::push::PushPack;
use super::types::{CommitRequest, PushOutcome, PushRequest};
use crate::entry::{Head, Op, RefUpdate, RepoName};
use crate::error::{Error, Result};

/// Revisions that are ready to be stored under a reference of their own.
pub struct Trial {
    /// As they would be if they were committed.
    pub heads: BTreeMap<RepoName, Head>,
    pub(crate) name: RefName,
    pub(crate) batch: Batch,
}

impl BatchBuilder {
    /// What a commit would make. `None` if that changes nothing.
    pub(crate) fn trial_of_commit(mut self, request: &CommitRequest, name: RefName) -> Result<Option<Trial>> {
        match self.commit(request, None) {
            Decision::Answered(answered) => answered.map(|_| None),
            decision => self.into_trial(&decision, name).map(Some),
        }
    }

    /// What a push to `main` would make, or why it is refused.
    pub(crate) fn trial_of_push(
        mut self,
        request: &PushRequest,
        pack: &PushPack,
        name: RefName,
    ) -> Result<std::result::Result<Trial, PushOutcome>> {
        match self.push(request, pack, None) {
            (Decision::Answered(answered), _) => answered.map(Err),
            (decision, _) => self.into_trial(&decision, name).map(Ok),
        }
    }

    fn into_trial<T>(self, decision: &Decision<T>, name: RefName) -> Result<Trial> {
        if !matches!(decision, Decision::Proposed(_)) {
            return Err(Error::Internal("the only request of a batch was deferred".into()));
        }
        let view = self.view.clone();
        let mut batch = self.finish()?;
        let mut heads = BTreeMap::new();
        batch.ops.retain(|op| matches!(op, Op::Pack { .. } | Op::Change(_)));
        for op in &mut batch.ops {
            let Op::Change(set) = op else { continue };
            (set.unchanged, set.idempotency) = (BTreeMap::new(), None);
            for update in &mut set.updates {
                let repo = view.repos.get(&update.repo).ok_or_else(|| Error::no_repo(&update.repo))?;
                let moved = update.refs.iter().find(|moved| moved.name == repo.record.head_ref);
                let new = moved.ok_or_else(|| Error::Invalid("only a change of main can be tried".into()))?.new;
                heads.insert(update.repo.clone(), Head { revision: repo.record.head.revision + 1, commit: new });
                update.refs = vec![RefUpdate { name: name.clone(), old: Oid::NULL, new }];
                update.revision = None;
            }
        }
        Ok(Trial { heads, name, batch })
    }
}
