//! Logins that have expired or logged out, while tokens that they have created are valid.
//!
//! Those tokens end only if their login is revoked. Without this record, a thief could keep them by logging out.
//!
//! Invariant: the record is no credential. It has its own key, and lacks the hash of the secret.

use ec_wire::LOGIN_TOKEN_PREFIX;

use super::Applying;
use crate::entry::{TokenRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// Keeps a token that has just ended on record, if it is the creator of others.
    pub(super) fn record_ended_login(&mut self, login: &TokenRecord) -> Result<(), StateError> {
        if self.view.version < versions::NARROW_CREDENTIALS || !self.is_creator(&login.id)? {
            return Ok(());
        }
        let expires_time_ms = login.expires_time_ms.min(self.proposal.time_ms);
        let record = TokenRecord { secret_sha256: [0; 32], expires_time_ms, ..login.clone() };
        self.table.put_record(&keys::ended_login(&login.id), &record)
    }

    /// Records the logins that have ended before the upgrade. Only their ids are known, so the rest is their tokens'.
    pub(super) fn record_earlier_ended_logins(&mut self) -> Result<(), StateError> {
        for (_, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            let Some(id) = self.table.get::<String>(&keys::token_creator(&token.id))? else { continue };
            if !self.table.contains(&keys::token(&id))? {
                let name = format!("{LOGIN_TOKEN_PREFIX}an unknown machine");
                self.record_ended_login(&TokenRecord { id, name, ..token })?;
            }
        }
        Ok(())
    }

    /// Removes the records of the logins whose last token has ended.
    pub(super) fn forget_ended_logins(&mut self) -> Result<(), StateError> {
        for (key, login) in self.table.scan::<TokenRecord>(keys::ENDED_LOGINS)? {
            if !self.is_creator(&login.id)? {
                self.table.remove(&key)?;
            }
        }
        Ok(())
    }

    fn is_creator(&self, id: &str) -> Result<bool, StateError> {
        Ok(self.table.scan::<String>(keys::TOKEN_CREATORS)?.iter().any(|(_, creator)| creator == id))
    }
}
