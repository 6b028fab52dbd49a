//! A token that a token has created ends with its parent.
//!
//! The parent is the token of the operation's actor, so no route can forget to name it. This holds for API tokens and
//! for the one-time tokens of nodes. A token of `eccfg login` is no parent: it stands for a person, whose next login
//! must not end the tokens of programs. A login through the provider is a parent, also as a session: what it creates
//! must not outlast the provider's word.

use std::collections::BTreeMap;

use cluster_api::LOGIN_TOKEN_PREFIX;
use cluster_api::logins::is_provider_account;

use super::Applying;
use crate::entry::{NodeTokenRecord, Outcome, TokenRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// Records the parent of a new token and returns it. Refuses the token if its creator was revoked meanwhile.
    pub(super) fn link_to_parent(&mut self, id: &str) -> Result<Result<Option<TokenRecord>, Outcome>, StateError> {
        let creator = self.origin.and_then(|origin| origin.token.as_deref());
        let Some(creator) = creator.filter(|_| self.view.supports_trust()) else { return Ok(Ok(None)) };
        let Some(creator) = self.table.get::<TokenRecord>(&keys::token(creator))? else {
            return Ok(Err(Outcome::Refused("the token of this request has ended".into())));
        };
        // A token with a parent never counts as a login, whatever its name is.
        let is_child = self.table.get::<String>(&keys::token_parent(&creator.id))?.is_some();
        if !is_child && creator.name.starts_with(LOGIN_TOKEN_PREFIX) && !is_provider_account(&creator.user) {
            return Ok(Ok(None));
        }
        self.table.put_record(&keys::token_parent(id), &creator.id)?;
        Ok(Ok(Some(creator)))
    }

    /// Removes all descendants of the tokens that have ended. Writes nothing in a cluster without parents.
    pub(super) fn end_orphans(&mut self) -> Result<(), StateError> {
        let mut children: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, parent) in self.table.scan::<String>(keys::TOKEN_PARENTS)? {
            let child = String::from_utf8_lossy(&key[keys::TOKEN_PARENTS.len()..]).into_owned();
            if self.has_token(&child)? {
                children.entry(parent).or_default().push(child);
            } else {
                self.table.remove(&key)?;
            }
        }
        let mut ended = Vec::new();
        for parent in children.keys() {
            if !self.has_token(parent)? {
                ended.push(parent.clone());
            }
        }
        while let Some(parent) = ended.pop() {
            for child in children.remove(&parent).unwrap_or_default() {
                for key in [keys::token, keys::token_limit, keys::node_token, keys::token_parent] {
                    self.table.remove(&key(&child))?;
                }
                ended.push(child);
            }
        }
        Ok(())
    }

    /// The ids of the two kinds differ in length.
    fn has_token(&self, id: &str) -> Result<bool, StateError> {
        Ok(self.table.get::<TokenRecord>(&keys::token(id))?.is_some()
            || self.table.get::<NodeTokenRecord>(&keys::node_token(id))?.is_some())
    }
}
