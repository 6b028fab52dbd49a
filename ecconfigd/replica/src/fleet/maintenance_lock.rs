//! The lock under which machines are maintained. The servers only keep it. The command line decides what it says.

use ec_wire::maintenance::{Maintenance, MaintenanceLock};

use crate::actor::Actor;
use crate::core::{Core, leadership};
use crate::entry::{MaintenanceRecord, Op};
use crate::error::{Error, Result};

impl Core {
    /// Blocks.
    pub fn maintenance_lock(&self) -> Result<MaintenanceLock> {
        let MaintenanceRecord { version, progress } = self.replicated().state().maintenance()?;
        let maintenance = progress.as_deref().map(serde_json::from_str).transpose().map_err(Error::internal)?;
        Ok(MaintenanceLock { version, maintenance })
    }

    /// Replaces the lock as it was read. Fails if another write has come in between.
    pub async fn replace_maintenance(
        &self,
        actor: &Actor,
        read: &MaintenanceLock,
        next: Option<&Maintenance>,
    ) -> Result<()> {
        let op = Op::SetMaintenance {
            expected: read.version,
            progress: next.map(serde_json::to_string).transpose().map_err(Error::internal)?,
            event: event(read.maintenance.as_ref(), next),
        };
        self.replicated().propose_simple(actor, op, "maintenance", "").await
    }

    /// Transfers the leadership to another voter, if this node has it. Returns false if nothing was begun.
    pub async fn step_down(&self) -> bool {
        leadership::transfer_away(&self.inner.proposer, "this node is about to be maintained", |_| true).await.is_some()
    }
}

/// Says what a write means for the audit log. A renewal means nothing.
fn event(before: Option<&Maintenance>, after: Option<&Maintenance>) -> Option<String> {
    let Some(after) = after else { return before.map(|_| "ended".to_owned()) };
    let Some(before) = before else {
        let names: Vec<&str> = after.nodes.iter().map(|node| node.name.as_str()).collect();
        return Some(format!("begun for {}", names.join(", ")));
    };
    if after.failure.is_some() && before.failure.is_none() {
        return Some("stopped after a failure".to_owned());
    }
    if after.driver != before.driver {
        return Some("resumed".to_owned());
    }
    let (node, _) = after.nodes.iter().zip(&before.nodes).find(|(now, then)| now.step != then.step)?;
    Some(format!("{} is {}", node.name, node.step))
}
