//! A token that a token has created ends with its parent.
//!
//! The parent is the token of the operation's actor, so no route can forget to name it. This holds for API tokens and
//! for the one-time tokens of nodes. A token of `eccfg login` is no parent: it stands for a person, whose next login
//! must not end the tokens of programs. A login through the provider is a parent, also as a session: what it creates
//! must not outlast the provider's word. Every token is the parent of its invitations.
//!
//! Only its name marks a token of `eccfg login`, and any client can choose that name. So such a token is recorded as the
//! *creator* of its tokens. They outlast its expiry and its logout, in which it revokes itself, but no other revocation.
//! It can still be revoked after it has ended (`ended_logins.rs`).

use std::collections::BTreeMap;

use ec_wire::logins::is_provider_account;
use ec_wire::{AuditResult, LOGIN_TOKEN_PREFIX};

use super::Applying;
use crate::entry::{INVITATION_LETTER, NodeTokenRecord, Outcome, TokenRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// Records the parent of a new token and returns it. Refuses the token if its creator was revoked meanwhile.
    pub(super) fn link_to_parent(&mut self, id: &str) -> Result<Result<Option<TokenRecord>, Outcome>, StateError> {
        let creator = self.origin.and_then(|origin| origin.token.as_deref());
        let Some(creator) = creator.filter(|_| self.view.version >= versions::TRUST) else { return Ok(Ok(None)) };
        let Some(creator) = self.table.get::<TokenRecord>(&keys::token(creator))? else {
            return Ok(Err(Outcome::Refused("the token of this request has ended".into())));
        };
        if self.is_password_login(&creator)? && !id.starts_with(INVITATION_LETTER) {
            if self.view.version >= versions::TOKEN_CREATORS {
                self.table.put_record(&keys::token_creator(id), &creator.id)?;
            }
            return Ok(Ok(None));
        }
        self.table.put_record(&keys::token_parent(id), &creator.id)?;
        Ok(Ok(Some(creator)))
    }

    /// Ends a token. Unless that is a logout, all tokens that it has created end too.
    pub(super) fn revoke_token(&mut self, id: &str) -> Result<Outcome, StateError> {
        if self.table.contains(&keys::ended_login(id))? {
            return self.revoke_ended_login(id);
        }
        let is_logout = self.origin.and_then(|origin| origin.token.as_deref()) == Some(id);
        if !is_logout && self.has_token(id)? {
            self.make_parent_of_created(id)?;
        }
        self.delete_token(id)
    }

    fn revoke_ended_login(&mut self, id: &str) -> Result<Outcome, StateError> {
        self.table.remove(&keys::ended_login(id))?;
        self.make_parent_of_created(id)?;
        self.end_orphans()?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Records the creators of the API tokens that exist, as far as the recent audit log names them.
    pub(super) fn record_earlier_creators(&mut self) -> Result<(), StateError> {
        for entry in self.recent_audit_entries()? {
            let is_creation = entry.action == "token.create" && entry.result == AuditResult::Done;
            let Some(creator) = entry.token.filter(|_| is_creation) else { continue };
            if self.has_token(&entry.on)? && self.table.get::<String>(&keys::token_parent(&entry.on))?.is_none() {
                self.table.put_record(&keys::token_creator(&entry.on), &creator)?;
            }
        }
        Ok(())
    }

    pub(super) fn forget_creators_of_ended_tokens(&mut self) -> Result<(), StateError> {
        for key in self.table.keys(keys::TOKEN_CREATORS)? {
            if !self.has_token(&String::from_utf8_lossy(&key[keys::TOKEN_CREATORS.len()..]))? {
                self.table.remove(&key)?;
            }
        }
        Ok(())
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

    /// A token that a token has created never counts as a login, whatever its name is.
    fn is_password_login(&self, token: &TokenRecord) -> Result<bool, StateError> {
        Ok(token.name.starts_with(LOGIN_TOKEN_PREFIX)
            && !is_provider_account(&token.user)
            && self.table.get::<String>(&keys::token_parent(&token.id))?.is_none()
            && self.table.get::<String>(&keys::token_creator(&token.id))?.is_none())
    }

    /// Makes a token the parent of those that it has created. Tokens from before that record may be creators themselves.
    fn make_parent_of_created(&mut self, id: &str) -> Result<(), StateError> {
        let mut created = self.table.scan::<String>(keys::TOKEN_CREATORS)?;
        let mut parents = vec![id.to_owned()];
        while let Some(parent) = parents.pop() {
            for (key, _) in created.extract_if(.., |(_, creator)| *creator == parent) {
                let child = String::from_utf8_lossy(&key[keys::TOKEN_CREATORS.len()..]).into_owned();
                self.table.put_record(&keys::token_parent(&child), &parent)?;
                parents.push(child);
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
