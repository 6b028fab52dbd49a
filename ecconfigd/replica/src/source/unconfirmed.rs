//! The confirmations that a repository awaits before it keeps the files of its source.

use std::collections::BTreeSet;

use ec_wire::source::UnconfirmedRevision;

use super::history::History;
use super::standing::changes_source;
use crate::entry::{Deadline, RepoName};
use crate::error::Result;
use crate::rollout;
use crate::state::{State, View};

/// Returns the unconfirmed revisions that change files of the source, oldest first.
pub(crate) fn unconfirmed_revisions(state: &State, view: &View, repo: &RepoName) -> Result<Vec<UnconfirmedRevision>> {
    let mut unconfirmed = Vec::new();
    for revision in BTreeSet::from_iter(view.unconfirmed_revisions(repo)) {
        let Some(record) = state.revision(repo, revision)?.filter(changes_source) else { continue };
        let direct = !History::read(state, view, repo)?.is_deployment(&record);
        let is_paused =
            rollout::waiting_in(view, repo, revision).is_some_and(|waiting| waiting.deadline == Deadline::Paused);
        let within = if is_paused { None } else { rollout::confirm_within(view, repo, revision) };
        unconfirmed.push(UnconfirmedRevision { revision, direct, within });
    }
    Ok(unconfirmed)
}
