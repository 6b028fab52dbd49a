//! The terms of join tokens, and revoking such a token.

use super::Applying;
use crate::entry::{JoinTokenChange, NodeTokenRecord, Outcome};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_join_token(&mut self, change: &JoinTokenChange) -> Result<Outcome, StateError> {
        let (JoinTokenChange::Describe { id, .. } | JoinTokenChange::Revoke { id }) = change;
        if !self.has_join_token(id)? {
            return Ok(Outcome::NotFound);
        }
        match change {
            JoinTokenChange::Describe { terms, .. } => self.table.put_record(&keys::node_token_terms(id), terms)?,
            JoinTokenChange::Revoke { .. } => {
                self.table.remove(&keys::node_token(id))?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Removes the terms of the tokens that are gone, so that none of the ways in which a token ends has to.
    pub(super) fn remove_unused_terms(&mut self) -> Result<(), StateError> {
        for key in self.table.keys(keys::NODE_TOKEN_TERMS)? {
            let id = String::from_utf8_lossy(&key[keys::NODE_TOKEN_TERMS.len()..]);
            if !self.has_join_token(&id)? {
                self.table.remove(&key)?;
            }
        }
        Ok(())
    }

    fn has_join_token(&self, id: &str) -> Result<bool, StateError> {
        Ok(self.table.get::<NodeTokenRecord>(&keys::node_token(id))?.is_some())
    }
}
