//! Accounts, their groups and tokens.

use std::sync::Arc;

use crate::actor::Actor;
use cluster::version::Feature;

use super::Core;
use crate::entry::{AccountRecord, GrantRecord, Op, TokenRecord, UserRecord};
use crate::error::{Error, Result};
use crate::state::Rights;

impl Core {
    pub fn user(&self, name: &str) -> Result<Option<UserRecord>> {
        Ok(self.inner.proposer.state.user(name)?)
    }

    /// All accounts by name.
    pub fn users(&self) -> Result<Vec<UserRecord>> {
        Ok(self.inner.proposer.state.users()?)
    }

    /// The limits and groups of an account.
    pub fn account(&self, name: &str) -> Result<AccountRecord> {
        Ok(self.inner.proposer.state.account(name)?)
    }

    /// What an account may do, or one of its tokens; `None` if one of them does not exist.
    pub fn rights(&self, user: &str, token: Option<&str>) -> Result<Option<Arc<Rights>>> {
        Ok(self.inner.proposer.state.rights(user, token)?)
    }

    /// Creates or replaces an account; the stored `generation` becomes one more than the old account's.
    pub async fn put_user(&self, actor: &Actor, user: UserRecord) -> Result<()> {
        let name = user.name.clone();
        self.propose_simple(actor, Op::PutUser(user), "user", &name).await
    }

    /// Creates an account, or changes everything of one except for its password.
    pub async fn put_account(
        &self,
        actor: &Actor,
        user: UserRecord,
        account: AccountRecord,
        create: bool,
    ) -> Result<()> {
        self.ensure_accounts()?;
        let name = user.name.clone();
        self.propose_simple(actor, Op::PutAccount { user, account, create }, "user", &name).await
    }

    /// Replaces the password of an account.
    pub async fn set_password(&self, actor: &Actor, user: &str, password_hash: String) -> Result<()> {
        if self.supports(Feature::Accounts) {
            let op = Op::SetPassword { user: user.to_owned(), password_hash };
            return self.propose_simple(actor, op, "user", user).await;
        }
        let record = self.user(user)?;
        let record = record.ok_or_else(|| Error::NotFound { kind: "user".into(), name: user.to_owned() })?;
        self.put_user(actor, UserRecord { password_hash, ..record }).await
    }

    /// Removes an account and its tokens.
    pub async fn delete_user(&self, actor: &Actor, name: &str) -> Result<()> {
        self.propose_simple(actor, Op::DeleteUser { name: name.to_owned() }, "user", name).await
    }

    /// The groups of accounts by name.
    pub fn account_groups(&self) -> Result<Vec<(String, GrantRecord)>> {
        Ok(self.inner.proposer.state.account_groups()?)
    }

    /// Creates or replaces a group of accounts.
    pub async fn put_account_group(&self, actor: &Actor, name: &str, grant: GrantRecord) -> Result<()> {
        self.ensure_accounts()?;
        self.propose_simple(actor, Op::PutGroup { name: name.to_owned(), grant }, "group", name).await
    }

    /// Removes a group; its members lose its rights.
    pub async fn delete_account_group(&self, actor: &Actor, name: &str) -> Result<()> {
        self.ensure_accounts()?;
        self.propose_simple(actor, Op::DeleteGroup { name: name.to_owned() }, "group", name).await
    }

    /// An unexpired token by its public part.
    pub fn token(&self, id: &str) -> Result<Option<TokenRecord>> {
        let now = self.clock_ms();
        Ok(self.inner.proposer.state.token(id)?.filter(|token| token.expires_clock_ms > now))
    }

    /// The unexpired tokens of a user, or of all users.
    pub fn tokens(&self, user: Option<&str>) -> Result<Vec<TokenRecord>> {
        let now = self.clock_ms();
        let mut tokens = self.inner.proposer.state.tokens()?;
        tokens.retain(|token| token.expires_clock_ms > now && user.is_none_or(|user| token.user == user));
        Ok(tokens)
    }

    /// What a token is limited to.
    pub fn token_limit(&self, id: &str) -> Result<Option<GrantRecord>> {
        Ok(self.inner.proposer.state.token_limit(id)?)
    }

    /// Creates a token; its user must exist.
    pub async fn put_token(&self, actor: &Actor, token: TokenRecord) -> Result<()> {
        let user = token.user.clone();
        self.propose_simple(actor, Op::PutToken(token), "user", &user).await
    }

    /// Creates a token that may do less than its user.
    pub async fn put_limited_token(&self, actor: &Actor, token: TokenRecord, limit: GrantRecord) -> Result<()> {
        self.ensure_accounts()?;
        let user = token.user.clone();
        self.propose_simple(actor, Op::PutLimitedToken { token, limit }, "user", &user).await
    }

    /// Revokes a token.
    pub async fn delete_token(&self, actor: &Actor, id: &str) -> Result<()> {
        self.propose_simple(actor, Op::DeleteToken { id: id.to_owned() }, "token", id).await
    }

    /// Incremented whenever an account or token changes: credentials cached under an older value are stale.
    pub fn accounts_version(&self) -> u64 {
        self.view().accounts
    }

    /// Servers of the first release would ignore limits, and let such an account do everything.
    fn ensure_accounts(&self) -> Result<()> {
        if self.supports(Feature::Accounts) {
            return Ok(());
        }
        let needed = Feature::Accounts.version();
        let obstacle = self.version().obstacle.map(|obstacle| format!("; {obstacle}")).unwrap_or_default();
        Err(Error::NotPossible(format!("this needs cluster version {needed}{obstacle}")))
    }
}
