//! What the servers derive from two consecutive reports of an agent: which failed revisions it leaves for their
//! corrections, and whether it was away.
//!
//! A report replaces the only evidence of the one before. So the server that receives it draws the conclusions first.
//! Applying the entries decides nothing.

use std::collections::BTreeMap;

use ec_wire::changes::{ChangesRequest, CommitEffect, CommitPart, NodeChanges};
use ec_wire::error::Chain;
use ec_wire::report::Report;
use ec_wire::sync::blocking;
use jiff::Timestamp;

use crate::commit::Propose as _;
use crate::core::Core;
use crate::entry::{NodeName, NodeRecord, Op, Replacement, RepoName};
use crate::error::{Error, Result};
use crate::revisions::corrections::correction_of;
use crate::revisions::{self, Heads};
use crate::verdict::evidence::{Contacts, NodeEvidence, follow_uptime};

/// The most revisions of one service that a report can mark as corrected.
const RECORDED: usize = 100;

/// Revisions as a report names them.
type Named = BTreeMap<String, ec_wire::Head>;

impl Core {
    /// Says which commits change which services of a node. Blocks.
    pub fn node_changes(&self, node: &NodeRecord, request: &ChangesRequest) -> Result<NodeChanges> {
        self.effects().node_changes(node, request)
    }

    /// Returns an agent's report as it is to be stored. It does not block, and fails only if the agent should send its report
    /// again.
    pub async fn follow_report(&self, node: &NodeName, mut report: Report) -> Result<Report> {
        let mut previous = self.previous_report(node).await?;
        let boot = |report: &Report| report.uptime.as_ref().map(|uptime| uptime.boot.clone());
        if previous.as_ref().and_then(boot).is_some_and(|former| Some(former) != boot(&report)) {
            // A server that lags would miss the announcement of the stop, and take a reboot for a crash.
            self.catch_up().await?;
            previous = self.previous_report(node).await?;
        }
        follow_uptime(&mut report, previous.as_ref(), self.view().clock_now_ms());
        // Whether the agent is heard does not matter here.
        let before = NodeEvidence::new(node, previous.as_slice(), &Contacts::default(), Timestamp::UNIX_EPOCH);
        self.record_corrections(node, before, &report.progress.repos).await?;
        Ok(report)
    }

    async fn previous_report(&self, node: &NodeName) -> Result<Option<Report>> {
        let core = self.clone();
        let name = node.clone();
        blocking(move || core.report_of_agent(&name)).await.map_err(Error::internal)?
    }

    async fn record_corrections(&self, node: &NodeName, agent: NodeEvidence, next: &Named) -> Result<()> {
        let result = self.try_record_corrections(node, agent, next).await;
        match result {
            Ok(()) | Err(Error::Unavailable(_) | Error::Overloaded { .. }) => result,
            Err(error) => {
                tracing::warn!(%node, "the correction of a failed revision is not recorded: {}", Chain(&error));
                Ok(())
            }
        }
    }

    async fn try_record_corrections(&self, node: &NodeName, agent: NodeEvidence, next: &Named) -> Result<()> {
        if agent.failed_services().is_empty() || agent.tried() == Some(next) {
            return Ok(());
        }
        // A server that lags would not know the revisions.
        self.catch_up().await?;
        let node = self.nodes().get(node)?;
        // With rollouts, the end of a stop decides that.
        if self.view().rollouts.contains_key(&node.subcluster) {
            return Ok(());
        }
        let Some(next) = revisions::heads_of(&node, next) else { return Ok(()) };
        let core = self.clone();
        let ops = blocking(move || core.corrections_on(&node, &agent, &next)).await.map_err(Error::internal)??;
        if !ops.is_empty() {
            self.inner.proposer.propose(ops, Vec::new()).await?;
        }
        Ok(())
    }

    /// Returns the operations that record which failed revisions of a node `next` corrects. Blocks.
    fn corrections_on(&self, node: &NodeRecord, agent: &NodeEvidence, next: &Heads) -> Result<Vec<Op>> {
        let state = self.replicated().state();
        let view = self.view();
        let mut ops = Vec::new();
        let Some(tried) = agent.tried().and_then(|tried| revisions::heads_of(node, tried)) else { return Ok(ops) };
        let reason = format!("{}: {}", node.name, agent.summary().unwrap_or_default());
        let arriving = self.effects().commit_effects(node, &tried, next)?.unwrap_or_default();
        for service in agent.failed_services() {
            let later = parts_that_change(&arriving, &service);
            // A service that was never installed came after the revisions that all others have accepted.
            let runs =
                revisions::heads_of(node, agent.runs_of(&service)).or_else(|| revisions::heads_of(node, agent.runs()));
            let Some(runs) = runs.filter(|_| !later.is_empty()) else { continue };
            let lacking = self.effects().commit_effects(node, &runs, &tried)?.unwrap_or_default();
            for failed in parts_that_change(&lacking, &service).into_iter().take(RECORDED) {
                let repo: RepoName = failed.repo.parse().map_err(Error::internal)?;
                let candidates = later.iter().filter(|part| part.repo == failed.repo).map(|part| part.revision);
                if let Some(by) = correction_of(state, &view, &repo, failed.revision, candidates)? {
                    let record = Replacement { repo, revision: failed.revision, by, reason: reason.clone() };
                    if state
                        .replacement(&node.subcluster, &record.repo, record.revision)?
                        .is_none_or(|known| known.by != by)
                    {
                        ops.push(Op::PutReplacement { subcluster: node.subcluster.clone(), record });
                    }
                }
            }
        }
        Ok(ops)
    }
}

/// Returns the revisions of the commits that change a service and are not undone, newest first.
fn parts_that_change<'a>(commits: &'a [CommitEffect], service: &str) -> Vec<&'a CommitPart> {
    let changing = commits.iter().rev().filter(|commit| commit.services.contains(service));
    changing.flat_map(|commit| &commit.parts).filter(|part| part.undone.is_none()).collect()
}
