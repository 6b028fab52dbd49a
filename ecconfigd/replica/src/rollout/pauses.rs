//! Which subclusters are paused. A pause is the phase of a running rollout, and is carried over if that rollout stops.

use std::collections::BTreeMap;

use super::changes::undone_spans;
use super::step::running;
use crate::entry::{NodeName, Phase, RepoName};
use crate::error::Result;
use crate::state::{State, View};

/// Why no further ring begins in a subcluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pause {
    /// Fits the sentence "… has paused it".
    pub by: String,
    /// The nodes whose silence has caused it.
    pub silent: Vec<NodeName>,
}

/// Returns the pauses by subcluster.
pub(crate) fn pauses(view: &View) -> BTreeMap<RepoName, Pause> {
    let mut pauses = BTreeMap::new();
    for (name, record) in view.rollouts.iter() {
        let by = match record.newest.as_ref().map(|rollout| &rollout.phase) {
            Some(Phase::Paused { by }) => Some(by.as_str()),
            _ => carried_pause(view, name),
        };
        let Some(by) = by else { continue };
        let silent = view.carried.get(name).map(|carried| carried.fallen_silent.clone()).unwrap_or_default();
        pauses.insert(name.clone(), Pause { by: by.to_owned(), silent });
    }
    pauses
}

/// Who has paused a subcluster whose rollout has stopped since.
pub(super) fn carried_pause<'a>(view: &'a View, subcluster: &RepoName) -> Option<&'a str> {
    view.carried.get(subcluster)?.paused_by.as_deref()
}

/// Returns the oldest revision that a revert undoes, if both wait behind a pause. No target has that revision, so the revert
/// needs no rollout. Blocks.
pub(crate) fn undone_during_pause(
    state: &State,
    view: &View,
    subcluster: &RepoName,
    repo: &RepoName,
    revert: u64,
) -> Result<Option<u64>> {
    let furthest = match view.rollouts.get(subcluster).and_then(|record| running(record)) {
        Some(rollout) if matches!(rollout.phase, Phase::Paused { .. }) => Some(&rollout.target),
        Some(_) => None,
        None => carried_pause(view, subcluster).and(view.targets.get(subcluster)).map(|usual| &usual.record),
    };
    let head = furthest.and_then(|target| target.repos.get(repo));
    let Some(head) = head.filter(|head| head.revision < revert) else { return Ok(None) };
    // A deployment stands for its whole tree, of which other changes may still wait.
    if state.newest_deployment(repo)?.is_some() {
        return Ok(None);
    }
    let spans = undone_spans(state, view, &state.revisions(repo, head.revision + 1, revert)?)?;
    Ok(spans.get(&revert).map(|span| span.first))
}
