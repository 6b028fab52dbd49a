//! Accounts, their groups and tokens.
//!
//! Invariants: what an entry of the first release does, and which writes it hashes, stays as it was; a cluster of
//! accounts always has an administrator who may log in with a password.

use ec_wire::logins::is_provider_account;

use super::Applying;
use crate::entry::{AccountRecord, GrantRecord, Op, Outcome, RepoName, Role, TokenRecord, UserRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    /// Invalidates what readers have cached of accounts and tokens.
    pub(super) fn accounts_changed(&mut self) -> Result<(), StateError> {
        self.view.accounts += 1;
        self.table.put_record(keys::ACCOUNTS, &self.view.accounts)
    }

    pub(super) fn put_user(&mut self, user: &UserRecord) -> Result<Outcome, StateError> {
        let key = keys::user(&user.name);
        let before: Option<UserRecord> = self.table.get(&key)?;
        let generation = before.map_or(0, |before| before.generation + 1);
        if user.role == Role::Admin {
            self.end_files_only(&user.name)?;
        }
        self.table.put_record(&key, &UserRecord { generation, ..user.clone() })?;
        self.remove_sessions(&user.name)?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Removes the records of the sessions that a new generation of their account has ended.
    fn remove_sessions(&mut self, user: &str) -> Result<(), StateError> {
        if self.view.version < versions::PROVIDER_LOGINS {
            return Ok(());
        }
        for (_, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.user == user && token.is_session() {
                self.delete_token(&token.id)?;
            }
        }
        Ok(())
    }

    /// Keeps the password of an account that exists: another request may have changed it meanwhile.
    pub(super) fn put_account(
        &mut self,
        user: &UserRecord,
        account: &AccountRecord,
        create: bool,
    ) -> Result<Outcome, StateError> {
        if is_provider_account(&user.name) {
            return Ok(not_local(&user.name));
        }
        let before: Option<UserRecord> = self.table.get(&keys::user(&user.name))?;
        let password_hash = match before {
            Some(_) if create => return Ok(Outcome::Exists),
            None if !create => return Ok(Outcome::NotFound),
            Some(before)
                if before.role == Role::Admin && user.role != Role::Admin && self.is_last_admin(&user.name)? =>
            {
                return self.refuse_last_admin(&user.name);
            }
            Some(before) => before.password_hash,
            None => user.password_hash.clone(),
        };
        if user.role != Role::Admin {
            self.end_join_tokens(&user.name)?;
        }
        if create {
            self.record_creator(&user.name)?;
        }
        self.table.put_record(&keys::account(&user.name), account)?;
        self.put_user(&UserRecord { password_hash, ..user.clone() })
    }

    pub(super) fn set_password(&mut self, user: &str, password_hash: &str) -> Result<Outcome, StateError> {
        self.set_password_as(self.maker(), user, password_hash)
    }

    /// `setter` is the account that may know the new password.
    pub(super) fn set_password_as(
        &mut self,
        setter: Option<String>,
        user: &str,
        password_hash: &str,
    ) -> Result<Outcome, StateError> {
        let Some(before) = self.table.get::<UserRecord>(&keys::user(user))? else { return Ok(Outcome::NotFound) };
        if is_provider_account(user) {
            return Ok(not_local(user));
        }
        self.end_invitations(|invitation| invitation.user == user)?;
        self.record_password_setter(user, setter)?;
        self.put_user(&UserRecord { password_hash: password_hash.to_owned(), ..before })
    }

    pub(super) fn set_auditor(&mut self, user: &str, is_auditor: bool) -> Result<Outcome, StateError> {
        if self.table.get::<UserRecord>(&keys::user(user))?.is_none() {
            return Ok(Outcome::NotFound);
        }
        self.table.put_record(&keys::auditor(user), &is_auditor)?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    pub(super) fn delete_user(&mut self, name: &str) -> Result<Outcome, StateError> {
        if self.view.version >= versions::ACCOUNTS && self.is_last_admin(name)? {
            return self.refuse_last_admin(name);
        }
        if !self.table.remove(&keys::user(name))? {
            return Ok(Outcome::NotFound);
        }
        let account = keys::account(name);
        // Only what exists is removed: the hash covers attempts, too, and the first release makes none.
        if self.table.get::<AccountRecord>(&account)?.is_some() {
            self.table.remove(&account)?;
        }
        self.end_files_only(name)?;
        self.unlist_password_account(name)?;
        if self.table.get::<bool>(&keys::auditor(name))?.is_some() {
            self.table.remove(&keys::auditor(name))?;
        }
        for (key, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.user == name {
                self.table.remove(&key)?;
                self.remove_token_limit(&token.id)?;
            }
        }
        self.end_invitations(|invitation| invitation.user == name)?;
        self.end_join_tokens(name)?;
        self.end_orphans()?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Only those with a password count. The provider may be down, or stop admitting the others.
    fn is_last_admin(&self, name: &str) -> Result<bool, StateError> {
        let mut admins = self.local_users()?;
        admins.retain(|user| user.role == Role::Admin);
        if let Some(only) = self.password_accounts()? {
            admins.retain(|user| only.contains(&user.name));
        }
        Ok(matches!(&admins[..], [last] if last.name == name))
    }

    fn refuse_last_admin(&self, name: &str) -> Result<Outcome, StateError> {
        Ok(Outcome::Refused(match self.password_accounts()? {
            Some(_) => format!(
                "{name} is the last administrator who may log in with a password: first allow another one with \
                 `eccfg provider passwords`"
            ),
            None => format!("{name} is the last administrator: without one no account can be changed"),
        }))
    }

    pub(super) fn put_group(&mut self, name: &str, grant: &GrantRecord) -> Result<Outcome, StateError> {
        self.table.put_record(&keys::group(name), grant)?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Removes it from its members, too: a later group of the name would have them.
    pub(super) fn delete_group(&mut self, name: &str) -> Result<Outcome, StateError> {
        if !self.table.remove(&keys::group(name))? {
            return Ok(Outcome::NotFound);
        }
        for (key, mut account) in self.table.scan::<AccountRecord>(keys::ACCOUNT_RECORDS)? {
            if account.groups.iter().any(|group| group == name) {
                account.groups.retain(|group| group != name);
                self.table.put_record(&key, &account)?;
            }
        }
        self.unmap_group(name)?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    /// Removes a deleted repository from all limits: a later one of the name would inherit them.
    pub(super) fn end_permissions_for(&mut self, repo: &RepoName) -> Result<(), StateError> {
        if self.view.version < versions::NODE_MOVES {
            return Ok(());
        }
        for (key, account) in self.table.scan::<AccountRecord>(keys::ACCOUNT_RECORDS)? {
            let limits = account.limits.without(repo);
            if limits != account.limits {
                self.table.put_record(&key, &AccountRecord { limits, ..account })?;
            }
        }
        for prefix in [keys::GROUPS, keys::TOKEN_LIMITS] {
            for (key, grant) in self.table.scan::<GrantRecord>(prefix)? {
                let limits = grant.limits.without(repo);
                if limits != grant.limits {
                    self.table.put_record(&key, &GrantRecord { limits, ..grant })?;
                }
            }
        }
        self.accounts_changed()
    }

    pub(super) fn put_token(&mut self, token: &TokenRecord) -> Result<Outcome, StateError> {
        if self.table.get::<UserRecord>(&keys::user(&token.user))?.is_none() {
            return Ok(Outcome::NotFound);
        }
        let mut token = token.clone();
        match self.link_to_parent(&token.id)? {
            Err(refused) => return Ok(refused),
            Ok(Some(parent)) if parent.expires_clock_ms < token.expires_clock_ms => {
                token.expires_clock_ms = parent.expires_clock_ms;
                token.expires_time_ms = parent.expires_time_ms;
            }
            Ok(_) => {}
        }
        self.table.put_record(&keys::token(&token.id), &token)?;
        self.inherit_former_setters(&token)?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    pub(super) fn put_limited_token(
        &mut self,
        token: &TokenRecord,
        limit: &GrantRecord,
    ) -> Result<Outcome, StateError> {
        let outcome = self.put_token(token)?;
        if outcome != Outcome::Done {
            return Ok(outcome);
        }
        self.table.put_record(&keys::token_limit(&token.id), limit)?;
        if limit.is_metrics() && self.table.contains(keys::OPEN_METRICS)? {
            self.table.remove(keys::OPEN_METRICS)?;
        }
        Ok(Outcome::Done)
    }

    /// An upgrade must not end the monitoring of a cluster. A new cluster rises to its version in its first entry.
    pub(super) fn keep_metrics_open(&mut self) -> Result<(), StateError> {
        if self.proposal.ops.iter().any(|op| matches!(op, Op::InitCluster { .. })) {
            return Ok(());
        }
        self.table.put_record(keys::OPEN_METRICS, &())
    }

    pub(super) fn delete_token(&mut self, id: &str) -> Result<Outcome, StateError> {
        let token = self.table.get::<TokenRecord>(&keys::token(id))?;
        // The hash covers the attempt, also for a token that does not exist.
        self.table.remove(&keys::token(id))?;
        let Some(token) = token else { return Ok(Outcome::NotFound) };
        self.remove_token_limit(id)?;
        self.record_ended_login(&token)?;
        self.end_orphans()?;
        self.accounts_changed()?;
        Ok(Outcome::Done)
    }

    pub(super) fn remove_token_limit(&mut self, id: &str) -> Result<(), StateError> {
        let key = keys::token_limit(id);
        if self.table.get::<GrantRecord>(&key)?.is_some() {
            self.table.remove(&key)?;
        }
        Ok(())
    }
}

fn not_local(name: &str) -> Outcome {
    Outcome::Refused(format!("{name} has no password, and gets its rights and its name from the provider's mappings"))
}
