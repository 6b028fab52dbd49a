//! The trees that the cluster's own reverts would make of a proposed one.

use std::collections::{BTreeMap, BTreeSet};

use repos::{Change, Draft, Oid, Reader};

use super::build::BatchBuilder;
use super::gate_check::Proposed;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::revisions;
use crate::tree_files::in_working_copy;

/// Up to this many open revisions, every combination of their reverts is judged.
pub(super) const ALL_COMBINED: usize = 4;

pub(super) type Revisions = BTreeSet<(RepoName, u64)>;

/// A repository with a proposed change, in objects that are dropped afterwards.
pub(super) struct Scratch {
    pub(super) repo: RepoName,
    pub(super) draft: Draft,
    /// Without and with the changes that lack `control`.
    trees: [Oid; 2],
    /// The revisions that may still be reverted, each with its tree and the one before.
    open: BTreeMap<u64, (Oid, Oid)>,
    /// The newest revision that a running rollout has.
    rolling: u64,
    /// The revisions that wait for a confirmation.
    unconfirmed: BTreeSet<u64>,
}

impl Scratch {
    pub(super) fn new(
        builder: &BatchBuilder,
        subcluster: &RepoName,
        repo: &RepoName,
        proposed: Option<&Proposed<'_>>,
    ) -> Result<Self> {
        let (state, view) = (&builder.state, &builder.view);
        let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
        let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
        let tree_at = |revision| revisions::tree_at(state, &draft, repo, revision);
        let mut open = BTreeMap::new();
        for revision in revisions::revertible(state, view, subcluster, repo)? {
            open.insert(revision, (tree_at(revision)?, tree_at(revision - 1)?));
        }
        let head = tree_at(known.record.head.revision)?;
        let mut trees = [head; 2];
        if let Some(Proposed { reader, before, tree, changes, .. }) = proposed {
            let since = |tree| reader.changes(Some(head), tree).map_err(Error::internal);
            // Earlier commits of the same batch wait for a rollout, too.
            if *before != head && view.rollouts.contains_key(subcluster) {
                open.insert(known.record.head.revision + 1, (copy(&mut draft, reader, head, &since(*before)?)?, head));
            }
            let with = copy(&mut draft, reader, head, &since(*tree)?)?;
            let reverse = |change: &Change| Change { path: change.path.clone(), old: change.new, new: change.old };
            let lacking = changes.iter().filter(|change| !builder.client.controls(repo, change));
            trees = [copy(&mut draft, reader, with, &lacking.map(reverse).collect::<Vec<_>>())?, with];
        }
        let rolling = view.ahead.get(subcluster).and_then(|ahead| ahead.target.record.repos.get(repo));
        let rolling = rolling.map_or(0, |head| head.revision);
        let unconfirmed = view.reverts.confirmations.iter().filter_map(|waiting| waiting.revisions.get(repo));
        Ok(Self { repo: repo.clone(), draft, trees, open, rolling, unconfirmed: unconfirmed.copied().collect() })
    }

    /// Both trees after a revert of these revisions. `None` if the revert would conflict, and wait for an operator.
    pub(super) fn without(&mut self, reverted: &Revisions) -> Result<Option<[Oid; 2]>> {
        let [mut before, mut after] = self.trees;
        for (_, revision) in reverted.iter().rev().filter(|(repo, _)| *repo == self.repo) {
            let (with, without) = self.open[revision];
            let mut undo = |tree| revisions::undo(&mut self.draft, &self.repo, tree, (with, without));
            let Ok(tree) = undo(after)? else { return Ok(None) };
            // The change that ends a conflict answers for everything that was committed behind it.
            (before, after) = (undo(before)?.unwrap_or(without), tree);
        }
        Ok(Some([before, after]))
    }

    /// The paths that differ between two trees, as in a working copy.
    pub(super) fn difference(&self, [before, after]: [Oid; 2]) -> Result<Vec<String>> {
        let changes = self.draft.changes(Some(before), after).map_err(Error::internal)?;
        Ok(changes.iter().map(|change| in_working_copy(&self.repo, &change.path)).collect())
    }
}

/// Applies changes whose contents only `reader` has.
fn copy(draft: &mut Draft, reader: &Reader, tree: Oid, changes: &[Change]) -> Result<Oid> {
    draft.apply(tree, &revisions::with_contents(reader, changes)?).map_err(Error::internal)
}

/// The sets of revisions whose reverts are judged. `None` if too many revisions are unconfirmed.
///
/// Of many revisions, the sets are each one alone, those of the running rollout, those that wait for it, and all. These
/// groups are combined with every set of unconfirmed revisions. The leader judges any other set when it reverts that set
/// (`rollout/activation.rs`).
pub(super) fn combinations(repos: &[Scratch]) -> Option<BTreeSet<Revisions>> {
    let those = |counts: fn(&Scratch, u64) -> bool| -> Revisions {
        let all = repos.iter().flat_map(|scratch| scratch.open.keys().map(move |revision| (scratch, *revision)));
        let counted = all.filter(|(scratch, revision)| counts(scratch, *revision));
        counted.map(|(scratch, revision)| (scratch.repo.clone(), revision)).collect()
    };
    let all = those(|_, _| true);
    let unconfirmed = those(|scratch, revision| scratch.unconfirmed.contains(&revision));
    if unconfirmed.len() > ALL_COMBINED {
        return None;
    }
    let rolling = those(|scratch, revision| revision <= scratch.rolling);
    let waiting = &all - &rolling;
    let mut sets = BTreeSet::from([Revisions::new(), rolling, waiting]);
    let independent = if all.len() <= ALL_COMBINED { &all } else { &unconfirmed };
    for revision in independent {
        for mut set in sets.clone() {
            set.insert(revision.clone());
            sets.insert(set);
        }
    }
    sets.extend(all.iter().map(|revision| Revisions::from([revision.clone()])));
    sets.insert(all);
    sets.remove(&Revisions::new());
    Some(sets)
}
