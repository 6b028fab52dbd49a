//! Which subclusters are paused. A pause is the phase of a running rollout, and is carried over if that rollout stops.

use std::collections::BTreeMap;

use crate::entry::{NodeName, Phase, RepoName};
use crate::state::View;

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
            _ => view.carried_pause(name),
        };
        let Some(by) = by else { continue };
        let silent = view.carried.get(name).map(|carried| carried.fallen_silent.clone()).unwrap_or_default();
        pauses.insert(name.clone(), Pause { by: by.to_owned(), silent });
    }
    pauses
}
