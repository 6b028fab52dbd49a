//! Commands that were sent to nodes.

use super::Applying;
use crate::entry::{CommandRecord, Outcome};
use crate::state::db::StateError;
use crate::state::keys;

/// Recorded commands; the oldest are removed first. Part of the format: all replicas must remove alike.
const MAX_COMMANDS: usize = 1000;

impl Applying<'_, '_> {
    pub(super) fn record_command(&mut self, command: &CommandRecord) -> Result<Outcome, StateError> {
        self.table.put_record(&keys::command(command.id), command)?;
        let recorded = self.table.keys(keys::COMMANDS)?;
        for oldest in recorded.iter().take(recorded.len().saturating_sub(MAX_COMMANDS)) {
            self.table.remove(oldest)?;
        }
        Ok(Outcome::Done)
    }
}
