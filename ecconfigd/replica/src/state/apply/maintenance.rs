//! The lock for the maintenance of machines.

use super::Applying;
use crate::entry::{MaintenanceRecord, Outcome};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// A free lock keeps its version, so that a former driver never holds it again.
    pub(super) fn set_maintenance(&mut self, expected: u64, progress: Option<String>) -> Result<Outcome, StateError> {
        let present: MaintenanceRecord = self.table.get(keys::MAINTENANCE)?.unwrap_or_default();
        if present.version != expected {
            return Ok(Outcome::Refused("the maintenance has changed meanwhile".to_owned()));
        }
        self.table.put_record(keys::MAINTENANCE, &MaintenanceRecord { version: expected + 1, progress })?;
        Ok(Outcome::Done)
    }
}
