//! Revisions that have failed, and that a later commit has corrected.
//!
//! The cluster commits no revert for them, and the nodes become healthy with the correction. So neither the history nor
//! the nodes' reports show the failure later. It is recorded when a rollout stops, or when a failed node goes on to the
//! correction.
//!
//! All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::changes::{CommitEffect, CommitPart};
use ec_wire::{RolloutStage, SubclusterRollout};
use repos::{Draft, MergeMode};

use super::stop_reasons;
use crate::entry::{CorrectionRecord, NodeName, NodeRecord, Op, RepoName, ReportRecord, RevisionRecord};
use crate::error::{Error, Result};
use crate::revisions::changes::commit_effects;
use crate::revisions::history::why_reverted;
use crate::revisions::revert::tree_at;
use crate::revisions::trees::{Heads, heads_of, paths_of};
use crate::revisions::undoing;
use crate::state::{State, View};
use crate::verdict::evidence::NodeEvidence;

/// Records that are kept for one node, and so in memory. With one more, the oldest goes.
const KEPT: usize = 100;

/// Returns the operation that adds these records to those of a node. They count for its whole subcluster.
pub(super) fn record(view: &View, node: Option<&NodeName>, corrections: Vec<CorrectionRecord>) -> Result<Option<Op>> {
    if corrections.is_empty() {
        return Ok(None);
    }
    let Some(node) = node else { return Ok(None) };
    Ok(Some(Op::PutReport(added(view, node, corrections)?)))
}

/// Returns the records of a failed node with the revisions that `next` corrects. `None` if it corrects none that is not on
/// record. `compare` returns the services that differ between two targets.
pub(crate) fn corrected_on(
    state: &State,
    view: &View,
    node: &NodeRecord,
    agent: &NodeEvidence,
    next: &Heads,
    compare: impl Fn(&Heads, &Heads) -> Result<BTreeSet<String>>,
) -> Result<Option<ReportRecord>> {
    let Some(tried) = agent.tried().and_then(|tried| heads_of(node, tried)) else { return Ok(None) };
    let why = format!("{}: {}", node.name, agent.summary().unwrap_or_default());
    let arriving = commit_effects(state, view, &tried, next, &compare)?.unwrap_or_default();
    let mut corrections = Vec::new();
    for service in agent.failed_services() {
        let later = parts_that_change(&arriving, &service);
        if later.is_empty() {
            continue;
        }
        // A service that was never installed came after the revisions that all others have accepted.
        let Some(runs) = heads_of(node, agent.runs_of(&service)).or_else(|| heads_of(node, agent.runs())) else {
            continue;
        };
        let lacking = commit_effects(state, view, &runs, &tried, &compare)?.unwrap_or_default();
        for failed in parts_that_change(&lacking, &service).into_iter().take(KEPT) {
            let repo: RepoName = failed.repo.parse().map_err(Error::internal)?;
            if stages(state, view, &repo, failed.revision)?.contains_key(&node.subcluster) {
                continue;
            }
            if let Some(by) = correction_among(state, view, &repo, failed.revision, &later)? {
                corrections.push(CorrectionRecord { repo, revision: failed.revision, by, why: why.clone() });
            }
        }
    }
    if corrections.is_empty() {
        return Ok(None);
    }
    corrections.sort_by_key(|record| record.revision);
    added(view, &node.name, corrections).map(Some)
}

/// Returns the revisions of the commits that change a service and are not undone, newest first.
fn parts_that_change<'a>(commits: &'a [CommitEffect], service: &str) -> Vec<&'a CommitPart> {
    let changing = commits.iter().rev().filter(|commit| commit.services.contains(service));
    changing.flat_map(|commit| &commit.parts).filter(|part| part.undone.is_none()).collect()
}

/// Returns the newest of the `later` revisions that has changed a file in which lines of a revision are gone.
fn correction_among(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
    later: &[&CommitPart],
) -> Result<Option<u64>> {
    let later: Vec<u64> = later.iter().filter(|part| part.repo == repo.as_str()).map(|part| part.revision).collect();
    let Some(&newest) = later.first() else { return Ok(None) };
    let overwritten = overwritten_paths(state, view, repo, revision, newest)?;
    for candidate in later {
        let Some(record) = state.revision(repo, candidate)? else { continue };
        if paths_of(state, view, &record)?.iter().any(|path| overwritten.contains(path)) {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// Whether a revision has changed lines that an earlier one of its repository has written.
pub(super) fn corrects(state: &State, view: &View, record: &RevisionRecord, earlier: u64) -> Result<bool> {
    let overwritten_at = |revision| overwritten_paths(state, view, &record.repo, earlier, revision);
    let overwritten = overwritten_at(record.revision)?;
    Ok(!overwritten.is_empty() && !overwritten.is_subset(&overwritten_at(record.revision - 1)?))
}

/// Returns the files that would change if a revision were applied once more on a later one.
///
/// Unlike a conflict of its revert, that also finds a correction which restores the former lines.
fn overwritten_paths(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
    later: u64,
) -> Result<BTreeSet<String>> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let without = tree_at(state, &draft, repo, revision - 1)?;
    let with = tree_at(state, &draft, repo, revision)?;
    let present = tree_at(state, &draft, repo, later)?;
    // Lines that a revert can take out and put back are intact, even if a neighbouring variable has changed.
    if let Ok(undone) = crate::revisions::revert::undo(&mut draft, repo, present, (with, without))?
        && crate::revisions::revert::undo(&mut draft, repo, undone, (without, with))?
            .is_ok_and(|redone| redone == present)
    {
        return Ok(BTreeSet::new());
    }
    let merge = draft.merge(Some(without), present, with, &MergeMode::Theirs).map_err(Error::internal)?;
    let merged = merge.tree.expect("a merge that takes one side has a tree");
    let changes = draft.changes(Some(present), merged).map_err(Error::internal)?;
    Ok(changes.iter().map(|change| change.path.to_string()).collect())
}

/// Returns the records of a node together with these.
fn added(view: &View, node: &NodeName, corrections: Vec<CorrectionRecord>) -> Result<ReportRecord> {
    let mut records = view.corrections.get(node).cloned().unwrap_or_default();
    for correction in corrections {
        records.retain(|known| known.repo != correction.repo || known.revision != correction.revision);
        records.push(correction);
    }
    records.drain(..records.len().saturating_sub(KEPT));
    let json = serde_json::to_vec(&records).map_err(Error::internal)?;
    Ok(ReportRecord { node: node.clone(), program: CorrectionRecord::NAME.to_owned(), json })
}

/// Returns the state of a revision in the subclusters in which it has failed and was corrected.
pub(super) fn stages(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
    let mut stages: BTreeMap<RepoName, SubclusterRollout> = BTreeMap::new();
    for (name, records) in view.corrections.iter() {
        let Some(node) = view.nodes.get(name) else { continue };
        // Many nodes may have the same record.
        if stages.contains_key(&node.subcluster) {
            continue;
        }
        let Some(record) = records.iter().find(|record| record.repo == *repo && record.revision == revision) else {
            continue;
        };
        if is_in_effect(state, view, record)? {
            stages.insert(node.subcluster.clone(), stage(state, view, &node.subcluster, record)?);
        }
    }
    Ok(stages)
}

/// The revert of a correction gives the failed revision another try. A revert that is owed has a state of its own.
fn is_in_effect(state: &State, view: &View, record: &CorrectionRecord) -> Result<bool> {
    let repo = &record.repo;
    if view.reverts.reverts.iter().any(|revert| revert.includes(repo, record.revision)) {
        return Ok(false);
    }
    if why_reverted(state, view, repo, record.by)?.is_some() {
        return Ok(false);
    }
    Ok(undoing::why_undone(state, view, repo, record.by)?.is_none())
}

fn stage(state: &State, view: &View, subcluster: &RepoName, record: &CorrectionRecord) -> Result<SubclusterRollout> {
    let why = stop_reasons::expand(state, view, &record.repo, record.revision, record.why.clone())?;
    Ok(SubclusterRollout {
        subcluster: subcluster.to_string(),
        state: RolloutStage::Reverted,
        reason: Some(format!("{why}; the nodes get its correction r{} instead", record.by)),
        behind: None,
        blocked: false,
        at_once: !view.rollouts.contains_key(subcluster),
        rings: Vec::new(),
        hold_left: None,
        changes: Vec::new(),
        unconfirmed: Vec::new(),
        from: None,
        corrected_by: Some(record.by),
        running: Vec::new(),
        ahead_hold_left: None,
    })
}
