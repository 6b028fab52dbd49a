//! A copy of a subcluster's rollouts, which the leader or an operator changes, and then proposes as a whole.

use crate::entry::{Heads, Op, Replacement, RepoName, Revisions, RolloutsRecord};
use crate::state::{State, View};

pub(super) struct Subcluster<'a> {
    pub(super) state: &'a State,
    pub(super) view: &'a View,
    pub(super) name: &'a RepoName,
    pub(super) clock_ms: u64,
    pub(super) stable: Heads,
    pub(super) record: RolloutsRecord,
    /// The fates that the change decides.
    pub(super) replacements: Vec<Replacement>,
}

impl<'a> Subcluster<'a> {
    /// Returns all subclusters.
    pub(super) fn all(state: &'a State, view: &'a View, clock_ms: u64) -> impl Iterator<Item = Self> {
        view.rollouts.iter().map(move |(name, record)| Self {
            state,
            view,
            name,
            clock_ms,
            stable: view.targets[name].record.repos.clone(),
            record: record.as_ref().clone(),
            replacements: Vec::new(),
        })
    }

    pub(super) fn heads(&self) -> Heads {
        self.view.target_heads(self.name)
    }

    pub(super) fn follows(&self, repo: &RepoName) -> bool {
        repo == self.name || repo.is_global()
    }

    /// Whether some heads include these revisions, apart from those of other subclusters.
    pub(super) fn includes(&self, heads: &Heads, revisions: &Revisions) -> bool {
        let mut own = revisions.iter().filter(|(repo, _)| self.follows(repo));
        own.all(|(repo, revision)| revision_in(heads, repo) >= *revision)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.record != *self.view.rollouts[self.name] || self.stable != self.view.targets[self.name].record.repos
    }

    /// Returns the operations that store it. None if nothing has changed.
    pub(super) fn into_changes(self) -> Vec<Op> {
        if self.has_changed() { self.into_ops() } else { Vec::new() }
    }

    pub(super) fn into_ops(self) -> Vec<Op> {
        let subcluster = self.name;
        let expected = self.record.version;
        let record = Box::new(self.record);
        let mut ops = vec![Op::SetRollouts { subcluster: subcluster.clone(), expected, record, stable: self.stable }];
        for record in self.replacements {
            ops.push(Op::PutReplacement { subcluster: subcluster.clone(), record });
        }
        ops
    }
}

/// A repository without commits is at revision 0.
pub(super) fn revision_in(heads: &Heads, repo: &RepoName) -> u64 {
    heads.get(repo).map_or(0, |head| head.revision)
}
