//! The revisions of one author that the cluster has reverted, and that the author has not answered with a commit yet.

use std::time::Duration;

use ec_wire::redo::OwnRevert;

use crate::entry::{RepoName, RevisionRecord};
use crate::environment::now_ms;
use crate::error::Result;
use crate::revisions::history::{is_by_cluster, reason_in, reverted_by};
use crate::state::{State, View};

/// Each `status` and `pull` asks, so few revisions are read.
const SEARCHED: u64 = 200;
/// After that, the author has given the change up.
const REMINDED_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Returns them as of the revision `upto`, oldest first. `author` is `Name <mail>`. Blocks.
pub(crate) fn own_reverts(
    state: &State,
    view: &View,
    repo: &RepoName,
    author: &str,
    upto: u64,
) -> Result<Vec<OwnRevert>> {
    let mut found = Vec::new();
    // The usual case: an author who has just committed.
    if state.revision(repo, upto)?.is_none_or(|newest| newest.author == author) {
        return Ok(found);
    }
    let records = state.revisions(repo, upto.saturating_sub(SEARCHED).max(1), upto)?;
    let is_recent =
        |record: &&RevisionRecord| Duration::from_millis(now_ms().saturating_sub(record.time_ms)) < REMINDED_FOR;
    let unanswered = records.iter().rev().take_while(|record| record.author != author).filter(is_recent);
    let reverts: Vec<_> = unanswered.filter(|record| is_by_cluster(view, record)).collect();
    for (before, record) in records.iter().zip(&records[1..]).filter(|(_, record)| record.author == author) {
        let revision = record.revision;
        let is_its = |revert: &&&RevisionRecord| reverted_by(revert).is_some_and(|range| range.contains(revision));
        let Some(revert) = reverts.iter().rfind(is_its) else { continue };
        found.push(OwnRevert {
            repo: repo.to_string(),
            revision,
            reverted_by: revert.revision,
            reason: reason_in(&revert.message).to_owned(),
            taken_along: view.carried.values().any(|carried| carried.taken_along.contains(&(repo.clone(), revision))),
            paths: record.paths.clone(),
            commits: format!("{:.10}..{:.10}", before.commit.to_string(), record.commit.to_string()),
        });
    }
    Ok(found)
}
