//! The confirmations that a repository awaits before it keeps the files of its source.

use ec_wire::source::UnconfirmedRevision;

use super::history::History;
use super::standing::changes_source;
use crate::entry::RepoName;
use crate::error::Result;
use crate::rollout;
use crate::state::{State, View};

/// Returns the unconfirmed revisions that change files of the source, oldest first.
pub(crate) fn unconfirmed_revisions(state: &State, view: &View, repo: &RepoName) -> Result<Vec<UnconfirmedRevision>> {
    let mut unconfirmed = Vec::new();
    for waiting in &view.reverts.confirmations {
        let Some(&revision) = waiting.revisions.get(repo) else { continue };
        let Some(record) = state.revision(repo, revision)?.filter(changes_source) else { continue };
        let direct = !History::read(state, view, repo)?.is_deployment(&record);
        let within = rollout::confirm_within(view, repo, revision).filter(|_| !waiting.is_paused());
        unconfirmed.push(UnconfirmedRevision { revision, direct, within });
    }
    unconfirmed.sort_by_key(|waiting| waiting.revision);
    Ok(unconfirmed)
}
