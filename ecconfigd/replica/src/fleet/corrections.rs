//! What the servers derive from two consecutive reports of an agent: which failed revisions it leaves for their
//! corrections, and whether it was away.
//!
//! A report replaces the only evidence of the one before. So the server that receives it draws the conclusions first.
//! Applying the entries decides nothing.

use std::collections::BTreeMap;

use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::error::Chain;
use ec_wire::report::Report;
use ec_wire::sync::blocking;
use jiff::Timestamp;

use crate::core::Core;
use crate::entry::{NodeName, NodeRecord, ReportRecord};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads};
use crate::rollout;
use crate::verdict::evidence::{Contacts, NodeEvidence, follow_uptime};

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
        let Some(next) = revisions::heads_of(&node, next) else { return Ok(()) };
        let core = self.clone();
        let find = move || -> Result<Option<ReportRecord>> {
            let compare = |before: &Heads, after: &Heads| core.effects().changed_services(&node, before, after);
            let view = core.view();
            rollout::corrected_on(core.replicated().state(), &view, &node, &agent, &next, compare)
        };
        match blocking(find).await.map_err(Error::internal)?? {
            Some(record) => self.reports().store(record).await,
            None => Ok(()),
        }
    }
}
