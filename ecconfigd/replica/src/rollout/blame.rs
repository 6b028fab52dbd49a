//! What becomes of the commits of a rollout that has failed, or that a queued commit corrects.
//!
//! Invariants:
//! * Only commits that changed a failed service on a failed node are reverted. Where that cannot be told, or cannot be
//!   done, all are.
//! * A partial revert makes a tree that no user has committed. It activates no change that lacks `control`.
//!
//! All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::Overlay;
use config_plan::Planner;
use config_plan::inputs::Inputs;
use ec_wire::changes::CommitEffect;

use super::activation::lacks_control;
use super::assessment::{FailedNode, Halt};
use super::{confirm, corrections, deployments};
use crate::entry::{CorrectionRecord, NodeRecord, Phase, RepoName, RevisionRecord, Rollout};
use crate::error::{Error, Result};
use crate::request::RepoChange;
use crate::revisions::changes::{changed_services, commit_effects, is_partial};
use crate::revisions::history::open_changes;
use crate::revisions::overrides::FailedUpdate;
use crate::revisions::revert;
use crate::revisions::trees::{self, Heads};
use crate::revisions::undoing::{share_a_path, superseded};
use crate::state::{State, View};
use crate::tree_files::in_working_copy;

/// The revisions of one commit, by repository.
pub(super) type Parts = BTreeMap<RepoName, u64>;

/// Revisions by repository, oldest first.
type Records = BTreeMap<RepoName, Vec<RevisionRecord>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ToRevert {
    All,
    /// All, because these commits cannot be reverted alone.
    AllFor {
        blamed: Vec<Parts>,
    },
    /// The other commits begin again.
    Only {
        /// Oldest first. Empty if waiting commits correct all failures.
        blamed: Vec<Parts>,
        /// The failed revisions that waiting commits correct.
        corrected: Vec<CorrectionRecord>,
    },
}

/// How the blame treats the commits that a failed node [overrides](super::overrides).
#[derive(Clone, Copy)]
enum Overridden {
    Spared,
    Suspected,
}

/// A running rollout of a subcluster.
pub(super) struct Case<'a> {
    pub(super) state: &'a State,
    pub(super) view: &'a View,
    pub(super) subcluster: &'a RepoName,
    pub(super) rollout: &'a Rollout,
}

impl Case<'_> {
    pub(super) fn blame(&self, halt: &Halt) -> Result<ToRevert> {
        match self.blame_with(halt, Overridden::Spared)? {
            some @ ToRevert::Only { .. } => Ok(some),
            // Sparing one commit must not cost those of other services.
            ToRevert::All | ToRevert::AllFor { .. } => self.blame_with(halt, Overridden::Suspected),
        }
    }

    fn blame_with(&self, halt: &Halt, overridden: Overridden) -> Result<ToRevert> {
        let failed = &halt.failed;
        if failed.is_empty() || failed.iter().any(|node| node.services.is_empty()) {
            return Ok(ToRevert::All);
        }
        let mut blamed: Vec<Parts> = Vec::new();
        let mut corrected = Vec::new();
        for FailedNode { name, services, .. } in failed {
            let Some(node) = self.view.nodes.get(name) else { return Ok(ToRevert::All) };
            let brought = self.effects(node, &self.rollout.from, &self.rollout.target.repos)?;
            let waiting = self.effects(node, &self.rollout.target.repos, &self.view.target_heads(self.subcluster))?;
            for service in services {
                let update = FailedUpdate { node, service, from: &self.rollout.from, to: &self.rollout.target.repos };
                let commits = match overridden {
                    Overridden::Spared => {
                        self.open_commits(&update.suspects(self.state, self.view, &brought)?, service)?
                    }
                    Overridden::Suspected => self.open_commits(&brought, service)?,
                };
                if commits.is_empty() {
                    return Ok(ToRevert::All);
                }
                let suspects = self.records(&commits)?;
                let later = self.records(&self.open_commits(&waiting, service)?)?;
                if self.is_corrected(&suspects, &later)? {
                    corrected.extend(self.corrections(&suspects, &later, &halt.summary)?);
                } else {
                    blamed.extend(commits);
                }
            }
        }
        let deployments = deployments::brought_by(self.state, self.view, self.rollout)?;
        let deployments: Vec<Parts> = deployments.into_iter().map(|revision| Parts::from([revision])).collect();
        if deployments.iter().any(|deployment| blamed.contains(deployment)) {
            blamed.extend(deployments);
        }
        // Revisions of one repository keep their order.
        blamed.sort();
        blamed.dedup();
        if !blamed.is_empty() && !is_partial(self.state, self.view, self.subcluster, &self.rollout.from)? {
            Ok(ToRevert::All)
        } else if blamed.is_empty() || self.can_revert_only(&blamed)? {
            Ok(ToRevert::Only { blamed, corrected })
        } else {
            Ok(ToRevert::AllFor { blamed })
        }
    }

    /// Says why the rollout gives way to the next one: a queued revision reverts or corrects a part of it.
    pub(super) fn why_replaced(&self) -> Result<Option<String>> {
        match superseded(self.state, self.view, self.rollout)? {
            None => self.joining_correction(),
            why => Ok(why),
        }
    }

    /// Names a queued revision that changes the very lines of the rollout. That revision joins it, and all begin again.
    ///
    /// A rollout that has such a pair already is left alone, so that a series of corrections cannot hold it up for ever.
    fn joining_correction(&self) -> Result<Option<String>> {
        let Self { state, view, rollout, .. } = *self;
        if rollout.phase != Phase::Running
            || rollout.is_in_last_ring()
            || rollout.target.repos == view.target_heads(self.subcluster)
        {
            return Ok(None);
        }
        let mut found = None;
        let mut all_brought = Vec::new();
        for repo in rollout.target.repos.keys() {
            let (after, upto) = rollout.range(repo);
            let brought = open_changes(state, view, repo, (after, upto))?;
            found = found.or(self.first_correction(&brought, &open_changes(state, view, repo, (upto, u64::MAX))?)?);
            all_brought.push(brought);
        }
        for brought in all_brought.iter().filter(|_| found.is_some()) {
            let is_unconfirmed =
                |record: &RevisionRecord| confirm::confirm_within(view, &record.repo, record.revision).is_some();
            if brought.iter().any(is_unconfirmed) || self.first_correction(brought, brought)?.is_some() {
                return Ok(None);
            }
        }
        Ok(found)
    }

    /// Says which of the `later` revisions is the first to change lines of an earlier one among `records`.
    fn first_correction(&self, records: &[RevisionRecord], later: &[RevisionRecord]) -> Result<Option<String>> {
        for correction in later {
            let earlier = records.iter().filter(|record| record.revision < correction.revision);
            for record in earlier.filter(|record| share_a_path(record, correction)) {
                if corrections::corrects(self.state, self.view, correction, record.revision)? {
                    return Ok(Some(Phase::why_joined(&record.repo, record.revision, correction.revision)));
                }
            }
        }
        Ok(None)
    }

    fn effects(&self, node: &NodeRecord, from: &Heads, to: &Heads) -> Result<Vec<CommitEffect>> {
        let compare = |before: &Heads, after: &Heads| changed_services(self.view, node, before, after);
        Ok(commit_effects(self.state, self.view, from, to, compare)?.unwrap_or_default())
    }

    /// Returns the commits of users that change a service, and that nothing has undone.
    fn open_commits(&self, effects: &[CommitEffect], service: &str) -> Result<Vec<Parts>> {
        let mut commits = Vec::new();
        for effect in effects.iter().filter(|effect| effect.services.contains(service)) {
            let mut parts = Parts::new();
            for part in effect.parts.iter().filter(|part| part.undone.is_none()) {
                let repo: RepoName = part.repo.parse().map_err(Error::internal)?;
                if self.open_change(&repo, part.revision)?.is_some() {
                    parts.insert(repo, part.revision);
                }
            }
            commits.extend((!parts.is_empty()).then_some(parts));
        }
        Ok(commits)
    }

    fn open_change(&self, repo: &RepoName, revision: u64) -> Result<Option<RevisionRecord>> {
        Ok(open_changes(self.state, self.view, repo, (revision - 1, revision))?.pop())
    }

    /// Returns the revisions of these commits by repository, oldest first.
    fn records(&self, commits: &[Parts]) -> Result<Records> {
        let mut records = Records::new();
        for (repo, revision) in commits.iter().flatten() {
            records.entry(repo.clone()).or_default().extend(self.open_change(repo, *revision)?);
        }
        for of_repo in records.values_mut() {
            of_repo.sort_by_key(|record| record.revision);
        }
        Ok(records)
    }

    /// Whether a waiting commit has changed the same lines as the failed ones.
    fn is_corrected(&self, failed: &Records, waiting: &Records) -> Result<bool> {
        for (repo, records) in failed {
            if self.correction_of(repo, records, waiting)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns those of the revisions whose own lines are corrected. The others may be good.
    fn corrections(&self, failed: &Records, waiting: &Records, why: &str) -> Result<Vec<CorrectionRecord>> {
        let mut corrections = Vec::new();
        for record in failed.values().flatten() {
            let Some(by) = self.correction_of(&record.repo, std::slice::from_ref(record), waiting)? else { continue };
            let repo = record.repo.clone();
            corrections.push(CorrectionRecord { repo, revision: record.revision, by, why: why.to_owned() });
        }
        Ok(corrections)
    }

    /// Returns the newest waiting revision that has changed a file in which the revert of these revisions conflicts, or
    /// that has restored some of their former lines.
    fn correction_of(&self, repo: &RepoName, failed: &[RevisionRecord], waiting: &Records) -> Result<Option<u64>> {
        let Some(later) = waiting.get(repo) else { return Ok(None) };
        let Err(conflicts) = revert::reverted(self.state, self.view, repo, failed)? else {
            return self.restoration_of(failed, later);
        };
        let paths: BTreeSet<String> = conflicts.iter().map(|conflict| conflict.path.to_string()).collect();
        let correction = later.iter().rfind(|record| record.paths.iter().any(|path| paths.contains(path)));
        Ok(correction.map(|record| record.revision))
    }

    fn restoration_of(&self, failed: &[RevisionRecord], waiting: &[RevisionRecord]) -> Result<Option<u64>> {
        for later in waiting.iter().rev() {
            for record in failed.iter().filter(|record| share_a_path(record, later)) {
                let restored_at = |revision| revert::restored_paths(self.state, self.view, record, revision);
                if !restored_at(later.revision)?.is_subset(&restored_at(later.revision - 1)?) {
                    return Ok(Some(later.revision));
                }
            }
        }
        Ok(None)
    }

    fn can_revert_only(&self, blamed: &[Parts]) -> Result<bool> {
        let mut changes = BTreeMap::new();
        for (repo, records) in self.records(blamed)? {
            let Ok(change) = revert::reverted(self.state, self.view, &repo, &records)? else { return Ok(false) };
            changes.insert(repo, change);
        }
        // The same tree would fail again, for ever. A commit is not blamed if it changed a directory that the service did
        // not install at the time.
        if changes.values().all(|change| change.changes.is_empty()) {
            return Ok(false);
        }
        Ok(!self.activates(&changes, &self.kept_without_control(blamed)?)?)
    }

    /// Returns the paths that the other commits of the rollout have changed without `control`.
    fn kept_without_control(&self, blamed: &[Parts]) -> Result<BTreeSet<String>> {
        let mut paths = BTreeSet::new();
        for repo in self.rollout.target.repos.keys() {
            for record in open_changes(self.state, self.view, repo, self.rollout.range(repo))? {
                if blamed.iter().any(|parts| parts.get(repo) == Some(&record.revision)) {
                    continue;
                }
                let Some(vetting) = self.state.vetting(repo, record.commit)? else { continue };
                let changed = trees::paths_of(self.state, self.view, &record)?;
                let lacking = changed.iter().filter(|path| lacks_control(&vetting, path));
                paths.extend(lacking.map(|path| in_working_copy(repo, path)));
            }
        }
        Ok(paths)
    }

    /// Whether a service that can run commands depends on one of these paths once the changes are committed.
    fn activates(&self, changes: &BTreeMap<RepoName, RepoChange>, paths: &BTreeSet<String>) -> Result<bool> {
        if paths.is_empty() {
            return Ok(false);
        }
        // A commit to `global` reaches all subclusters.
        let reaches_all = changes.contains_key(&RepoName::global());
        for subcluster in self.view.targets.keys().filter(|name| reaches_all || *name == self.subcluster) {
            let own = changes.iter().filter(|(repo, _)| repo.is_global() || *repo == subcluster);
            let (written, changed) = revert::in_memory(own);
            let newest = trees::files(self.view, subcluster, &self.view.target_heads(subcluster))?;
            let files = Overlay::new(newest, written, changed.iter().map(String::as_str));
            let (Ok(planner), Ok(inputs)) = (Planner::new(&files), Inputs::new(&files, subcluster.as_str())) else {
                return Ok(true);
            };
            for node in self.view.specs(subcluster) {
                if planner.variable_inputs(&node).iter().any(|input| paths.contains(input)) {
                    return Ok(true);
                }
                for service in planner.services(&node).iter().filter(|service| service.declared.runs_commands) {
                    if !inputs.controlled(&node.name, &service.declared, paths).is_ok_and(|used| used.is_empty()) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }
}
