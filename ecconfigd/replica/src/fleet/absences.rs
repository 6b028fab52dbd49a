//! What the servers derive from two consecutive reports of an agent: whether it was away.
//!
//! A report replaces the only evidence of the one before. So the server that receives it draws the conclusion first.
//! Applying the entries decides nothing.

use ec_wire::report::Report;
use ec_wire::sync::blocking;

use crate::core::Core;
use crate::entry::NodeName;
use crate::error::{Error, Result};
use crate::verdict::evidence::follow_uptime;

impl Core {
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
        Ok(report)
    }

    async fn previous_report(&self, node: &NodeName) -> Result<Option<Report>> {
        let core = self.clone();
        let name = node.clone();
        blocking(move || core.report_of_agent(&name)).await.map_err(Error::internal)?
    }
}
