//! The earlier commits that are still on their way when `eccfg wait` begins without a revision.
//!
//! Its user waits for all that is committed. The newest revision can become healthy although the cluster has reverted an
//! earlier one meanwhile.

use std::collections::BTreeSet;

use ec_wire::{RolloutStage, RolloutSummary, SubclusterRollout};

use crate::client::ConfigClient;
use crate::error::CommandError;
use crate::fleet::one_line;

#[derive(Debug)]
pub(super) struct Underway {
    repo: String,
    revisions: BTreeSet<u64>,
}

impl Underway {
    /// Finds them among the revisions before `newest`.
    pub(super) async fn before(client: &ConfigClient, repo: &str, newest: u64) -> Result<Self, CommandError> {
        let mut revisions = BTreeSet::new();
        let mut upto = newest.saturating_sub(1);
        while upto > 0 {
            let page = match client.rollouts(repo, 0, upto).await {
                // An account with limits may not get the list.
                Err(error) if error.status() == Some(403) => break,
                answer => answer?,
            };
            revisions.extend(page.iter().filter(|summary| is_underway(summary)).map(|summary| summary.revision));
            // Rollouts end in the order of their revisions.
            if page.last().is_some_and(is_done) {
                break;
            }
            upto = before_page(&page);
        }
        Ok(Self { repo: repo.to_owned(), revisions })
    }

    /// Returns the newest of them that a pause holds back. A later revert can be in effect before it.
    pub(super) async fn paused(&self, client: &ConfigClient, paused: &[String]) -> Result<Option<u64>, CommandError> {
        let Some(&upto) = self.revisions.last().filter(|_| !paused.is_empty()) else { return Ok(None) };
        let is_held = |stage: &SubclusterRollout| {
            paused.contains(&stage.subcluster) && matches!(stage.state, RolloutStage::Waiting | RolloutStage::Paused)
        };
        let page = client.rollouts(&self.repo, 0, upto).await?;
        Ok(page.iter().find(|summary| summary.subclusters.iter().any(is_held)).map(|summary| summary.revision))
    }

    /// Fails if the nodes do not get one of them any more, and names each.
    pub(super) async fn require_kept(&self, client: &ConfigClient) -> Result<(), CommandError> {
        let repo = &self.repo;
        let Some(&oldest) = self.revisions.first() else { return Ok(()) };
        let mut upto = self.revisions.last().copied().unwrap_or(oldest);
        let mut lines = Vec::new();
        while upto >= oldest {
            let page = client.rollouts(repo, oldest - 1, upto).await?;
            lines.extend(page.iter().filter(|summary| self.revisions.contains(&summary.revision)).filter_map(loss));
            upto = before_page(&page);
        }
        if lines.is_empty() {
            return Ok(());
        }
        lines.reverse();
        Err(CommandError::Unhealthy {
            message: format!("the nodes do not get all commits of {repo} that were on their way"),
            nodes: lines,
            hint: format!(
                "`eccfg rollout REV --repo {repo}` shows more, and `eccfg redo REV --repo {repo}` brings a change back"
            ),
        })
    }
}

/// Returns the revision before those of a page, which has the newest first.
fn before_page(page: &[RolloutSummary]) -> u64 {
    page.last().map_or(0, |oldest| oldest.revision.saturating_sub(1))
}

fn is_done(summary: &RolloutSummary) -> bool {
    summary.subclusters.iter().all(|stage| stage.state == RolloutStage::Done)
}

fn is_underway(summary: &RolloutSummary) -> bool {
    loss(summary).is_none() && (summary.unconfirmed || !is_done(summary))
}

/// Says why the nodes do not get a revision. `None` if they do.
fn loss(summary: &RolloutSummary) -> Option<String> {
    // A correction has what its author wants in place of the revision.
    let mut stages = summary.subclusters.iter().filter(|stage| stage.corrected_by.is_none());
    let stage = stages.find(|stage| matches!(stage.state, RolloutStage::Stopped | RolloutStage::Reverted))?;
    let why = stage.reason.as_deref().map(|why| format!(": {}", one_line(why))).unwrap_or_default();
    Some(format!("r{} is {}{why}", summary.revision, stage.state))
}
