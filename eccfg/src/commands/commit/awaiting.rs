//! What a command does after its commit: it skips holds, waits for the nodes, and prints the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::{MultiCommitResponse, RevisionSpec, RolloutStage, SubclusterRollout, verdict};
use tokio::time::Instant;

use super::{Committed, Delivery, Stored, nothing_to_commit};
use crate::client::ConfigClient;
use crate::commands::wait::{self, Until};
use crate::context::Context;
use crate::error::CommandError;

/// How often `--skip-holds` asks whether the rollout has begun.
const SKIP_INTERVAL: Duration = Duration::from_millis(500);

/// Follows what [`store`](super::store) has committed, and prints the result.
pub(in crate::commands) async fn await_nodes(
    delivery: &Delivery,
    stored: Stored,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let wants_confirmation = delivery.confirm.is_some();
    let until = delivery.waiting.until(cx)?.map(|until| Until { wants_confirmation, ..until });
    let answer = match (stored, until) {
        (Stored::Now(answer), _) => answer,
        (Stored::Before(_), None) => return nothing_to_commit(cx),
        // A script repeats a command that has failed.
        (Stored::Before(paths), Some(until)) => {
            nothing_to_commit(cx)?;
            wait::until_live(client, &unfinished_revisions(client, &paths).await?, until, cx).await?;
            return Ok(0);
        }
    };
    let deadline = until.and_then(|until| until.deadline);
    let mut waited = if delivery.skip_holds { skip_holds(client, &answer, deadline, cx).await } else { Ok(()) };
    let mut rollouts = Vec::new();
    if let (Some(until), Ok(())) = (until, &waited) {
        let committed = answer.repos.iter().filter(|(_, committed)| !committed.unchanged);
        let revisions: Vec<_> = committed.map(|(repo, committed)| (repo.as_str(), committed.revision)).collect();
        waited = wait::until_all_done(client, &revisions, until, &mut rollouts, cx).await;
    }
    if cx.ui.json() {
        // Also when waiting has failed: the commit is durable.
        cx.ui.json_document(&Committed { answer: &answer, rollouts: &rollouts })?;
    }
    waited?;
    if let Some(until) = until {
        wait::conclude(rollouts, until, cx)?;
    }
    Ok(0)
}

/// Returns the last revisions of some paths, if they are pinned or on their way.
async fn unfinished_revisions(
    client: &ConfigClient,
    paths: &[(String, String)],
) -> Result<BTreeMap<String, Vec<u64>>, CommandError> {
    let mut revisions: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (repo, path) in paths {
        let last = match client.log(repo, Some(path), 1).await {
            // An account may write what it must not read.
            Err(error) if error.status() == Some(403) => continue,
            answer => answer?.pop().and_then(|entry| entry.revision),
        };
        let Some(last) = last else { continue };
        let mut stages =
            client.rollouts(repo, last - 1, last).await?.into_iter().flat_map(|summary| summary.subclusters);
        if stages.any(|stage| stage.state.is_underway() || stage.stop.is_some()) {
            revisions.entry(repo.clone()).or_default().push(last);
        }
    }
    Ok(revisions)
}

/// Names the commits that this one is queued behind.
pub(super) async fn queue_notes(client: &ConfigClient, answer: &MultiCommitResponse) -> Vec<String> {
    let mut notes = Vec::new();
    for (repo, committed) in answer.repos.iter().filter(|(_, committed)| !committed.unchanged) {
        let revision = committed.revision;
        for summary in client.rollouts(repo, revision - 1, revision).await.unwrap_or_default() {
            notes.extend(verdict::queue_notes(repo, revision, &summary.subclusters));
        }
    }
    notes
}

/// Ends the holds of the commit's rollouts. One that waits behind another has none yet.
async fn skip_holds(
    client: &ConfigClient,
    answer: &MultiCommitResponse,
    deadline: Option<Instant>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    for (repo, committed) in answer.repos.iter().filter(|(_, committed)| !committed.unchanged) {
        let failed = |error| CommandError::caused_by("the commit is stored, and keeps its holds", error);
        let mut shown = BTreeSet::new();
        loop {
            let rollout = client.rollout(repo, &RevisionSpec::Number(committed.revision)).await?;
            client.skip_holds(repo, committed.revision).await.map_err(failed)?;
            for note in rollout.subclusters.iter().filter_map(in_the_way) {
                if shown.insert(note.clone()) {
                    cx.ui.note(note);
                }
            }
            if rollout.subclusters.iter().all(|stage| stage.state != RolloutStage::Waiting) {
                break;
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(CommandError::failed("the commit is stored, still waits, and keeps its holds"));
            }
            tokio::time::sleep(SKIP_INTERVAL).await;
        }
    }
    Ok(())
}

/// Says what holds a commit up in a subcluster, apart from holds, and which commands end that.
fn in_the_way(stage: &SubclusterRollout) -> Option<String> {
    let subcluster = &stage.subcluster;
    let waits = format!("the commit waits in {subcluster}: {}", stage.reason.as_ref()?);
    // The name of the subcluster selects its rollout, also one that brings only revisions of `global`.
    let resume = format!("`eccfg rollout resume --repo {subcluster}` ends a pause");
    match stage.state {
        RolloutStage::Waiting => Some(format!(
            "{waits}; `eccfg rollout promote --repo {subcluster}` ends one ring of that rollout, \
             `eccfg rollout abort --repo {subcluster}` stops it, and {resume}"
        )),
        RolloutStage::Paused => Some(format!("{waits}; {resume}")),
        _ => None,
    }
}
