//! Keeps servers that went back in time from acting on what they have forgotten.
//!
//! The lost history may have confirmed any commit that waits in a snapshot. Only the nodes can tell. So such a commit
//! is not reverted before they had time to connect, and it is paused as soon as one of them is ahead of the servers.
//! A node's word counts for its own subcluster and `global` only. Later commits keep their timers.

use ec_wire::clock::is_of_the_future;

use super::step::{Observed, set_reverts};
use crate::entry::{ConfirmationRecord, Op, RepoName};
use crate::error::Result;
use crate::state::{State, View};

/// Pauses the confirmations of commits from before a node was found to be ahead. Blocks.
pub(super) fn pause(state: &State, view: &View, observed: &Observed) -> Result<Option<Op>> {
    for (subcluster, since_ms) in &observed.ahead_since_ms {
        let is_followed = |repo: &RepoName| repo == subcluster || repo.is_global();
        for (at, confirmation) in view.reverts.confirmations.iter().enumerate() {
            let runs = confirmation.is_pending() && !confirmation.is_paused();
            if runs
                && confirmation.revisions.keys().any(is_followed)
                && is_older(state, observed, confirmation, *since_ms)?
            {
                let mut record = view.reverts.as_ref().clone();
                record.confirmations[at].pause();
                return Ok(Some(set_reverts(view, record)));
            }
        }
    }
    Ok(None)
}

/// The confirmations whose time does not end yet, since the nodes may know better. Blocks.
pub(super) fn spared<'a>(state: &State, view: &'a View, observed: &Observed) -> Result<Vec<&'a ConfirmationRecord>> {
    let mut spared = Vec::new();
    let Some(started_ms) = observed.unverified_before_ms else { return Ok(spared) };
    for confirmation in &view.reverts.confirmations {
        if is_older(state, observed, confirmation, started_ms)? {
            spared.push(confirmation);
        }
    }
    Ok(spared)
}

/// Whether the commit is from before `time_ms`. One that is dated in the future may be, so it counts as such.
fn is_older(state: &State, observed: &Observed, confirmation: &ConfirmationRecord, time_ms: u64) -> Result<bool> {
    let Some((repo, revision)) = confirmation.revisions.first_key_value() else { return Ok(false) };
    let Some(record) = state.revision(repo, *revision)? else { return Ok(false) };
    Ok(record.time_ms < time_ms || observed.time_ms.is_some_and(|now_ms| is_of_the_future(record.time_ms, now_ms)))
}
