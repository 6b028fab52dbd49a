//! What the nodes said when a rollout stopped.
//!
//! A node's output may quote any file, and more accounts may read the history than the nodes' reports. So a revert's
//! message has only the node and the step, and the whole reason stands among the reports of the first failed node.

use serde::{Deserialize, Serialize};

use super::assessment::Halt;
use super::step::Ranges;
use crate::entry::{NodeName, Op, RepoName, ReportRecord, Rollout};
use crate::error::{Error, Result};
use crate::state::{State, View};

/// The name under which the reasons stand among a node's reports.
const NAME: &str = "+stops";
/// Reasons that are kept for one node. With one more, the oldest goes.
const KEPT: usize = 8;

/// JSON.
#[derive(Debug, Serialize, Deserialize)]
struct StopReason {
    /// What the rollout has brought.
    ranges: Ranges,
    /// As in the revert's message.
    summary: String,
    whole: String,
}

/// Returns the operation that records the reason of a stop, if a node has given one. Blocks.
pub(super) fn record(state: &State, rollout: &Rollout, halt: &Halt) -> Result<Option<Op>> {
    // The revert's message already has the whole reason.
    if halt.summary == halt.whole {
        return Ok(None);
    }
    let Some(node) = halt.failed.first() else { return Ok(None) };
    let mut reasons = of_node(state, &node.name)?;
    reasons.drain(..reasons.len().saturating_sub(KEPT - 1));
    let ranges = rollout.target.repos.keys().map(|repo| (repo.clone(), rollout.range(repo))).collect();
    reasons.push(StopReason { ranges, summary: halt.summary.clone(), whole: halt.whole.clone() });
    let json = serde_json::to_vec(&reasons).map_err(Error::internal)?;
    Ok(Some(Op::PutReport(ReportRecord { node: node.name.clone(), program: NAME.to_owned(), json })))
}

/// Returns the whole reason for which a revision was reverted, or `summary` if it is not on record. Blocks.
pub(crate) fn expand(state: &State, view: &View, repo: &RepoName, revision: u64, summary: String) -> Result<String> {
    for node in view.nodes.keys().filter(|node| summary.contains(node.as_str())) {
        for reason in of_node(state, node)?.into_iter().rev() {
            let is_its = reason.ranges.get(repo).is_some_and(|(after, upto)| *after < revision && revision <= *upto);
            if is_its && reason.summary == summary {
                return Ok(reason.whole);
            }
        }
    }
    Ok(summary)
}

fn of_node(state: &State, node: &NodeName) -> Result<Vec<StopReason>> {
    let stored = state.report(node, NAME)?;
    Ok(stored.and_then(|stored| serde_json::from_slice(&stored.json).ok()).unwrap_or_default())
}
