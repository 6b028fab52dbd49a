//! What reverts change between the accepted plan and a target.
//!
//! The servers decide which revisions are reverts. They are asked only if a commit's message calls it one, so other
//! updates wait for no further request. A target or a pin with a lower revision is a revert too.
//! So is the loss of commits in a restore, but not what has been committed since.
//!
//! Invariant: a revert counts only for the services whose own plans it changes, and only if they ran what it undoes.

use std::collections::BTreeSet;

use agent_core::{Entry, Heads, NodeRevisions, Reverted};
use ec_client::update::UpdateError;
use ec_wire::changes::WORKING_COPY;
use ec_wire::sync::blocking;
use ec_wire::{Head, Revert};

use super::Effects;
use super::driver::Servers;
use super::error::UpdaterError;
use super::tree::{Tree, commit_of};
use crate::install::{ChangedServices, changed_services};

/// With more new commits than this, asking takes less time than reading their messages.
const READ_COMMITS: usize = 64;

/// One revert, as a step between two trees of the node.
struct Undoing {
    repo: String,
    /// It undoes changes after this revision.
    after_revision: u64,
    before: Heads,
    after: Heads,
    /// It undoes commits that a restore has lost.
    is_fork: bool,
}

impl Effects {
    /// The target's objects must be in the working copy's stores.
    pub(super) async fn reverted(
        &mut self,
        accepted: &NodeRevisions,
        desired: &NodeRevisions,
        ways_back: &[Entry],
        servers: &impl Servers,
    ) -> Result<Reverted, UpdaterError> {
        let mut reverted = Reverted::default();
        let mut all_paths = BTreeSet::new();
        for (runs, target) in accepted.moves_to(desired) {
            let moves = |name: &str| accepted.of(name) == runs && desired.of(name) == target;
            for undoing in undoings(&self.tree, runs, target, servers).await? {
                if undoing.is_fork {
                    reverted.forked.insert(undoing.repo.clone());
                }
                let paths = self.tree.changed_paths(&undoing.before, &undoing.after)?;
                for (name, change) in self.changed_services(&undoing.before, &undoing.after).await? {
                    if moves(&name) {
                        let revert = reverted.services.entry(name).or_default();
                        revert.files.extend(change.files);
                        revert.withdraws |= change.withdraws;
                        revert.migrations.extend(change.migrations);
                    }
                }
                if moves(WORKING_COPY) {
                    reverted.paths.extend(paths.iter().cloned());
                }
                all_paths.extend(paths);
                let after = reverted.after.entry(undoing.repo).or_insert(undoing.after_revision);
                *after = undoing.after_revision.min(*after);
            }
        }
        for entry in ways_back.iter().filter(|_| !all_paths.is_empty()) {
            let before = entry.before();
            for from in before.distinct().into_iter().chain(before.is_empty().then_some(&entry.from)) {
                if !self.tree.changed_paths(from, &entry.to)?.is_disjoint(&all_paths) {
                    reverted.entries.insert(entry.number);
                }
            }
        }
        Ok(reverted)
    }

    /// Compares the node's plans in two trees.
    pub(super) async fn changed_services(
        &self,
        before: &Heads,
        after: &Heads,
    ) -> Result<ChangedServices, UpdaterError> {
        let spec = self.spec();
        let tree = self.tree.clone();
        let before = before.clone();
        let after = after.clone();
        let compare = move || {
            let paths = tree.changed_paths(&before, &after)?;
            // The objects of the former revisions may be missing, as after the store was made anew.
            let Ok(before) = tree.files_at(&before) else { return Ok(ChangedServices::new()) };
            Ok(changed_services(&before, &tree.files_at(&after)?, &paths, &spec)?)
        };
        blocking(compare).await.map_err(UpdateError::Died)?
    }
}

/// Returns the reverts on the way from `runs` to the target that undo something of `runs`.
async fn undoings(
    tree: &Tree,
    runs: &Heads,
    target: &Heads,
    servers: &impl Servers,
) -> Result<Vec<Undoing>, UpdaterError> {
    let mut undoings = Vec::new();
    if tree.is_foreign(runs) {
        return Ok(undoings);
    }
    for (repo, head) in target {
        let Some(mut running) = runs.get(repo) else { continue };
        let fork = fork(tree, repo, running, head);
        if let Some(fork) = &fork {
            let lost = Undoing::new(target, repo, fork.revision, &running.commit, &fork.commit);
            undoings.push(Undoing { is_fork: true, ..lost });
            running = fork;
        }
        if head.revision < running.revision {
            undoings.push(Undoing::new(target, repo, head.revision, &running.commit, &head.commit));
        } else if head.revision > running.revision && claims_revert(tree, repo, running, head)? {
            for revert in servers.reverts(repo, running.revision, head.revision).await? {
                if revert.after < running.revision {
                    undoings.push(Undoing::new(target, repo, revert.after, &revert.replaced, &revert.commit));
                }
            }
        }
    }
    Ok(undoings)
}

impl Undoing {
    /// The other repository is at the target on both sides.
    fn new(target: &Heads, repo: &str, after_revision: u64, replaced: &str, commit: &str) -> Self {
        let mut before = target.clone();
        before.insert(repo.to_owned(), Head { revision: 0, commit: replaced.to_owned() });
        let mut after = target.clone();
        after.insert(repo.to_owned(), Head { revision: 0, commit: commit.to_owned() });
        Self { repo: repo.to_owned(), after_revision, before, after, is_fork: false }
    }
}

/// Returns the last common commit, if a restore has lost commits of `running` and `target` has new ones.
///
/// Git does not know its revision, so that is the highest possible one: too little then counts as undone, never too much.
fn fork(tree: &Tree, repo: &str, running: &Head, target: &Head) -> Option<Head> {
    let reader = tree.wc.objects(repo).ok()?.reader().ok()?;
    let ours = commit_of(running).ok()?;
    let theirs = commit_of(target).ok()?;
    // A store that was fetched anew lacks lost commits.
    let common = reader.merge_base(ours, theirs).ok()??;
    let revision = running.revision.min(target.revision).saturating_sub(1);
    (common != ours && common != theirs).then(|| Head { revision, commit: common.to_string() })
}

/// False if no commit after `from` up to `to` calls itself a revert.
fn claims_revert(tree: &Tree, repo: &str, from: &Head, to: &Head) -> Result<bool, UpdaterError> {
    let reader = tree.wc.objects(repo).map_err(|error| tree.failed(error))?.reader()?;
    let from = commit_of(from)?;
    let mut next = Some(commit_of(to)?);
    for _ in 0..READ_COMMITS {
        let Some(id) = next.filter(|id| reader.contains(*id)) else { break };
        if id == from {
            return Ok(false);
        }
        let commit = reader.commit(id)?;
        // A merge may bring one from its other side.
        if Revert::is_claimed_by(&commit.message) || commit.parents.len() > 1 {
            break;
        }
        next = commit.parents.first().copied();
    }
    Ok(true)
}
