//! Alerts of the replicated state.

use crate::commit::Propose as _;
use crate::core::Core;
use crate::entry::{AlertChanges, AlertRecord, Op};
use crate::error::Result;

/// The alerts that the leader has raised.
#[derive(Clone, Copy)]
pub struct Alerts<'a> {
    core: &'a Core,
}

impl Core {
    pub fn alerts(&self) -> Alerts<'_> {
        Alerts { core: self }
    }
}

impl Alerts<'_> {
    /// All alerts that have not ended, by their keys.
    pub fn all(self) -> Result<Vec<AlertRecord>> {
        Ok(self.core.inner.proposer.state.alerts()?)
    }

    /// Changes alerts.
    pub async fn change(self, changes: AlertChanges) -> Result<()> {
        if !changes.is_empty() {
            self.core.inner.proposer.propose_one(Op::Alerts(changes)).await?;
        }
        Ok(())
    }
}
