//! Which server makes the scheduled backup.

use std::sync::Arc;

use super::Applying;
use crate::entry::{BackupRecord, NodeName, Outcome};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn begin_backup(&mut self, node: &NodeName, every_ms: u64, retry: bool) -> Result<Outcome, StateError> {
        let clock_ms = self.view.clock_ms;
        if !self.view.backup.is_due(node, every_ms, retry, clock_ms) {
            return Ok(Outcome::Refused("no backup is due".into()));
        }
        self.put_backup(self.view.backup.begun(node, every_ms, clock_ms))
    }

    pub(super) fn end_backup(&mut self, node: &NodeName, failure: &str) -> Result<Outcome, StateError> {
        if self.view.backup.node.as_ref() != Some(node) || self.view.backup.ended {
            return Ok(Outcome::NotFound);
        }
        self.put_backup(self.view.backup.ended(failure, self.proposal.time_ms))
    }

    /// Records whether a server makes scheduled backups. The last one that ends them takes their record with it: a
    /// backup that no server is set to make is not late.
    pub(super) fn schedule_backups(&mut self, node: &NodeName, has_schedule: bool) -> Result<Outcome, StateError> {
        let mut servers = self.view.backup_servers.as_ref().clone();
        let is_new = if has_schedule { servers.insert(node.clone()) } else { servers.remove(node) };
        if !is_new {
            return Ok(Outcome::Done);
        }
        if servers.is_empty() {
            self.put_backup(BackupRecord::default())?;
        }
        self.table.put_record(keys::BACKUP_SERVERS, &servers)?;
        self.view.backup_servers = Arc::new(servers);
        Ok(Outcome::Done)
    }

    fn put_backup(&mut self, record: BackupRecord) -> Result<Outcome, StateError> {
        self.table.put_record(keys::BACKUP, &record)?;
        self.view.backup = Arc::new(record);
        Ok(Outcome::Done)
    }
}
