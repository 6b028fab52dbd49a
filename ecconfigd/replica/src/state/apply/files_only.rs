//! Accounts that are limited to the files.
//!
//! Invariant: no administrator has this limit. Neither has a person of the provider, whom a mapping can make one.

use ec_wire::logins::is_provider_account;

use super::Applying;
use crate::entry::{Outcome, Role, UserRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn set_files_only(&mut self, user: &str, is_files_only: bool) -> Result<Outcome, StateError> {
        let Some(record) = self.table.get::<UserRecord>(&keys::user(user))? else { return Ok(Outcome::NotFound) };
        if !is_files_only {
            self.end_files_only(user)?;
        } else if record.role == Role::Admin {
            return Ok(Outcome::Refused("an administrator has no limits".into()));
        } else if is_provider_account(user) {
            return Ok(Outcome::Refused(format!("{user} gets its rights from the provider's mappings")));
        } else {
            self.table.put_record(&keys::files_only(user), &true)?;
        }
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Writes nothing for an account without the limit, so entries of released servers keep their hashes.
    pub(super) fn end_files_only(&mut self, user: &str) -> Result<(), StateError> {
        let key = keys::files_only(user);
        if self.table.get::<bool>(&key)?.is_some() {
            self.table.remove(&key)?;
        }
        Ok(())
    }
}
