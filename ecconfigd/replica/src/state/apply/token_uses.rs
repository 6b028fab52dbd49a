//! The day on which each API token was last used. No permission depends on it, so cached logins stay valid.

use super::Applying;
use crate::entry::{Outcome, TokenRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// An earlier day replaces a later one, which a wrong clock may have recorded.
    pub(super) fn use_token(&mut self, id: &str, day: u64) -> Result<Outcome, StateError> {
        if self.table.get::<TokenRecord>(&keys::token(id))?.is_none() {
            return Ok(Outcome::NotFound);
        }
        self.table.put_record(&keys::token_use(id), &day)?;
        Ok(Outcome::Done)
    }

    pub(super) fn forget_uses_of_ended_tokens(&mut self) -> Result<(), StateError> {
        for key in self.table.keys(keys::TOKEN_USES)? {
            let id = String::from_utf8_lossy(&key[keys::TOKEN_USES.len()..]);
            if self.table.get::<TokenRecord>(&keys::token(&id))?.is_none() {
                self.table.remove(&key)?;
            }
        }
        Ok(())
    }
}
