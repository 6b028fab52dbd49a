//! The list of the only accounts that may log in with a password. It is replicated, so that no server can lack it.
//!
//! Invariant: the list names only local accounts that exist, and at least one administrator.

use ec_wire::LOGIN_TOKEN_PREFIX;
use ec_wire::logins::is_provider_account;

use super::Applying;
use crate::entry::{Outcome, Role, TokenRecord, UserRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn limit_passwords(&mut self, only: Option<&[String]>) -> Result<Outcome, StateError> {
        let Some(only) = only else {
            self.table.remove(keys::PASSWORD_ACCOUNTS)?;
            self.accounts_changed()?;
            return Ok(Outcome::Done);
        };
        let users = self.local_users()?;
        if let Some(unknown) = only.iter().find(|name| !users.iter().any(|user| user.name == **name)) {
            return Ok(Outcome::Refused(format!("there is no local account {unknown}")));
        }
        if !users.iter().any(|user| user.role == Role::Admin && only.contains(&user.name)) {
            return Ok(Outcome::Refused("an administrator must keep a password, for an outage of the provider".into()));
        }
        for user in users.iter().filter(|user| !only.contains(&user.name)) {
            self.end_password_logins(user)?;
        }
        self.table.put_record(keys::PASSWORD_ACCOUNTS, &only.to_vec())?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Removes a deleted account from the list: a later account of the name would inherit its entry.
    pub(super) fn unlist_password_account(&mut self, name: &str) -> Result<(), StateError> {
        let Some(mut only) = self.password_accounts()? else { return Ok(()) };
        only.retain(|listed| listed != name);
        self.table.put_record(keys::PASSWORD_ACCOUNTS, &only)
    }

    pub(super) fn password_accounts(&self) -> Result<Option<Vec<String>>, StateError> {
        self.table.get(keys::PASSWORD_ACCOUNTS)
    }

    pub(super) fn local_users(&self) -> Result<Vec<UserRecord>, StateError> {
        let users = self.table.scan::<UserRecord>(keys::USERS)?.into_iter().map(|(_, user)| user);
        Ok(users.filter(|user| !is_provider_account(&user.name)).collect())
    }

    /// Ends the invitation, the sessions and the tokens of `eccfg login`. The tokens of programs stay.
    fn end_password_logins(&mut self, user: &UserRecord) -> Result<(), StateError> {
        self.end_invitations(|invitation| invitation.user == user.name)?;
        // The new generation also ends the sessions that a server has only in its memory.
        self.put_user(user)?;
        for (_, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.user == user.name && token.name.starts_with(LOGIN_TOKEN_PREFIX) {
                self.delete_token(&token.id)?;
            }
        }
        Ok(())
    }
}
