//! Alerts of the replicated state.

use super::Core;
use crate::commit::Propose as _;
use crate::entry::{AlertChanges, AlertRecord, Op};
use crate::error::Result;

impl Core {
    /// Whether this server leads at the moment. Another one may do so already.
    pub fn is_leader(&self) -> bool {
        self.inner.proposer.raft.is_leader()
    }

    /// All alerts that have not ended, by their keys.
    pub fn alerts(&self) -> Result<Vec<AlertRecord>> {
        Ok(self.inner.proposer.state.alerts()?)
    }

    /// Changes alerts. Only for a cluster that supports them.
    pub async fn change_alerts(&self, changes: AlertChanges) -> Result<()> {
        if !changes.is_empty() {
            self.inner.proposer.propose_one(Op::Alerts(changes)).await?;
        }
        Ok(())
    }
}
