//! The earlier commits that are still on their way when `eccfg wait` begins without a revision.
//!
//! Its user waits for all that is committed. The newest revision can become healthy although an earlier one is
//! pinned or reverted meanwhile.

use std::collections::BTreeSet;

use ec_wire::{RolloutStage, RolloutSummary};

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
            hint: format!("`eccfg rollout REV --repo {repo}` shows more"),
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
    loss(summary).is_none()
        && (summary.unconfirmed || summary.subclusters.iter().any(|stage| stage.state.is_underway()))
}

/// Says why the nodes do not get a revision. `None` if they do.
fn loss(summary: &RolloutSummary) -> Option<String> {
    // A correction has what its author wants in place of a replaced revision.
    let mut stages = summary.subclusters.iter();
    let stage = stages.find(|stage| matches!(stage.state, RolloutStage::Stopped | RolloutStage::Reverted))?;
    let why = stage.reason.as_deref().map(|why| format!(": {}", one_line(why))).unwrap_or_default();
    Some(format!("r{} is {}{why}", summary.revision, stage.state))
}
