//! The commits that need no rings, because they change no subject.
//!
//! The leader's [task](crate::steering) would find that out too, and need a second entry. So this only saves time, and leaves
//! every doubt to that task.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::rollout_policy;
use config_documents::{Files, Mounted};

use super::build::BatchBuilder;
use super::gate_check::Proposed;
use super::verdict::Verdict;
use crate::entry::{Author, Heads, Op, RepoName, versions};
use crate::revisions::trees::members_between;
use crate::tree_files::{LazyFiles, TreeFiles, in_working_copy};

/// All repositories of a batch, with the changes of its newest request.
type Trees<'a> = BTreeMap<RepoName, Proposed<'a>>;

impl BatchBuilder {
    /// Returns the operations that follow a commit which has not been accepted yet. `moved` are its revisions.
    pub(super) fn skip_rings(
        &self,
        author: &Author,
        trees: &Trees<'_>,
        moved: &Heads,
        verdict: Option<&Verdict>,
    ) -> Vec<Op> {
        let mut ops = Vec::new();
        if self.is_beside_queue {
            return ops;
        }
        let is_own = *author == Author::of_cluster(&self.view.cluster);
        for subcluster in self.view.targets.keys().filter(|name| self.is_at_rest(name)) {
            let mut from = self.view.target_heads(subcluster);
            let mut to = from.clone();
            for (repo, head) in &mut from {
                *head = self.pending.get(repo).map_or(*head, |pending| pending.head);
                to.insert(repo.clone(), *moved.get(repo).unwrap_or(head));
            }
            let leaves_plans = verdict.is_some_and(|verdict| verdict.leaves_plans_of(subcluster));
            if from != to && (is_own || (leaves_plans && self.has_only_plans(subcluster, trees))) {
                ops.push(Op::SkipRings { subcluster: subcluster.clone(), from, to });
            }
        }
        ops
    }

    fn is_at_rest(&self, subcluster: &RepoName) -> bool {
        let is_stable = self.view.targets[subcluster].record.repos == self.view.target_heads(subcluster);
        self.view.version >= versions::PINS && is_stable && self.view.rollouts[subcluster].is_quiet()
    }

    /// Whether a request can change subjects only through their plans.
    fn has_only_plans(&self, subcluster: &RepoName, trees: &Trees<'_>) -> bool {
        let global = RepoName::global();
        if !self.view.repos.contains_key(&global) {
            return false;
        }
        let (own_before, own_after) = self.sides(subcluster, trees);
        let (global_before, global_after) = self.sides(&global, trees);
        let before = Mounted { subcluster: &*own_before, global: &*global_before };
        let after = Mounted { subcluster: &*own_after, global: &*global_after };
        // With a policy, the files count too that no service declares.
        if !matches!(before.kind(rollout_policy::FILE), Ok(None)) {
            return false;
        }

        let mut paths = BTreeSet::new();
        for repo in [subcluster, &global] {
            let changes = trees.get(repo).into_iter().flat_map(|tree| tree.changes);
            paths.extend(changes.map(|change| in_working_copy(repo, &change.path)));
        }
        members_between(&self.view, subcluster, &before, &after, &paths).is_empty()
    }

    /// Returns the files of a repository before and after the request.
    fn sides<'a>(&self, repo: &RepoName, trees: &Trees<'a>) -> (Box<dyn Files + 'a>, Box<dyn Files + 'a>) {
        if let Some(Proposed { reader, before, tree, .. }) = trees.get(repo) {
            return (Box::new(TreeFiles::new(*reader, *before)), Box::new(TreeFiles::new(*reader, *tree)));
        }
        let known = &self.view.repos[repo];
        let files = || Box::new(LazyFiles::new(known.store.clone(), known.record.head.commit));
        (files(), files())
    }
}
