//! Revisions that have failed, and that a waiting commit has corrected.
//!
//! The cluster commits no revert for them, and the nodes become healthy with the correction. So neither the history nor
//! the nodes' reports show the failure later, and the leader records it when the rollout stops.
//!
//! All of it blocks.

use std::collections::BTreeMap;

use cluster_api::version::Feature;
use cluster_api::{RolloutStage, SubclusterRollout};

use super::assessment::Halt;
use super::history::why_reverted;
use super::{stop_reasons, undoing};
use crate::entry::{CorrectionRecord, Op, RepoName, ReportRecord};
use crate::error::{Error, Result};
use crate::state::{State, View};

/// Records that are kept for one node, and so in memory. With one more, the oldest goes.
const KEPT: usize = 100;

/// Returns the operation that adds these records to those of the first failed node.
pub(super) fn record(view: &View, halt: &Halt, corrections: Vec<CorrectionRecord>) -> Result<Option<Op>> {
    if corrections.is_empty() || view.version < Feature::PartialUpdates.version() {
        return Ok(None);
    }
    let Some(node) = halt.failed.first() else { return Ok(None) };
    let mut records = view.corrections.get(&node.name).cloned().unwrap_or_default();
    for correction in corrections {
        records.retain(|known| known.repo != correction.repo || known.revision != correction.revision);
        records.push(correction);
    }
    records.drain(..records.len().saturating_sub(KEPT));
    let json = serde_json::to_vec(&records).map_err(Error::internal)?;
    let program = CorrectionRecord::NAME.to_owned();
    Ok(Some(Op::PutReport(ReportRecord { node: node.name.clone(), program, json })))
}

/// Returns the state of a revision in the subclusters in which it has failed and was corrected.
pub(super) fn stages(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
    let mut stages = BTreeMap::new();
    for (name, records) in view.corrections.iter() {
        let Some(node) = view.nodes.get(name) else { continue };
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
        at_once: false,
        rings: Vec::new(),
        hold_left: None,
        changes: Vec::new(),
        unconfirmed: Vec::new(),
        from: None,
        corrected_by: Some(record.by),
    })
}
