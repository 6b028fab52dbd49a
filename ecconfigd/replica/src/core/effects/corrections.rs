//! Records which failed revisions a node leaves for their corrections.
//!
//! A node's next report replaces the only evidence of its failure. So the server that receives that report records the
//! corrections first. Applying the entries decides nothing.

use std::collections::BTreeMap;

use cluster_api::error::Chain;
use cluster_api::sync::blocking;
use cluster_api::version::Feature;
use time::OffsetDateTime;

use crate::applied::{Agent, Contacts};
use crate::core::Core;
use crate::entry::{NodeName, ReportRecord};
use crate::error::{Error, Result};
use crate::rollout::{self, Heads};

/// Revisions as a report names them.
type Named = BTreeMap<String, cluster_api::Head>;

impl Core {
    /// Call it before an agent's report about the revisions `next` is stored. It does not block, and fails only if the
    /// agent should send its report again.
    pub async fn record_corrections(&self, node: &NodeName, next: &Named) -> Result<()> {
        if !self.supports(Feature::ServiceVerdicts) {
            return Ok(());
        }
        let result = self.try_record_corrections(node, next).await;
        match result {
            Ok(()) | Err(Error::Unavailable(_) | Error::Overloaded { .. }) => result,
            Err(error) => {
                tracing::warn!(%node, "the correction of a failed revision is not recorded: {}", Chain(&error));
                Ok(())
            }
        }
    }

    async fn try_record_corrections(&self, node: &NodeName, next: &Named) -> Result<()> {
        let core = self.clone();
        let name = node.clone();
        let agent = blocking(move || core.last_reported(&name)).await.map_err(Error::internal)??;
        if agent.failed_services().is_empty() || agent.tried() == Some(next) {
            return Ok(());
        }
        // A server that lags would not know the revisions.
        self.catch_up().await?;
        let node = self.nodes().get(node)?;
        let Some(next) = rollout::heads_of(&node, next) else { return Ok(()) };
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

    /// Returns what the stored report of an agent says. Whether the agent is heard does not matter here.
    fn last_reported(&self, node: &NodeName) -> Result<Agent> {
        let report = self.report_of_agent(node)?;
        Ok(Agent::new(node, report.as_slice(), &Contacts::default(), OffsetDateTime::UNIX_EPOCH))
    }
}
